//! Nodes are paused, stop or die while clients wait. What such a node does later must take no lock from its holder, and
//! no place from a client that still waits.

use std::time::Duration;

use lock_api::{TokenHash, path};

use crate::scripted::*;

/// After this time, a node that can reach its leader has reported all that it has noticed.
const REPORT_TIME: Duration = seconds(5);

async fn until_one_waiter_is_away(client: &Client) {
    until("a client is away", async || {
        let waiters = client.waiters("job").await;
        waiters.iter().filter(|it| it["away"] == true).count() == 1
    })
    .await;
}

#[test]
fn removed_access_token_ends_no_known_grant() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let ([paused, other], admin) = (others(leader), cluster.at(leader));
        let app = json!({"name": "app", "sha256": TokenHash::of("app"), "role": "lock"});
        admin.post(path::TOKENS, &app).await.expect(200);
        cluster.until_ready(NODES).await;
        let held = admin.granted(&Acquire::new("job")).await;
        let request = Acquire::waiting("job");
        let old_delivery = cluster
            .at(paused)
            .with_token("app")
            .queue_once(&request)
            .await;
        cluster.pause([paused]).await;
        admin.release(&held).await;
        let granted = cluster.at(other).with_token("app").granted(&request).await;
        admin
            .post(path::REMOVE_TOKEN, &json!({"name": "app"}))
            .await
            .expect(200);
        cluster.run([paused]).await;
        assert_eq!(old_delivery.await.unwrap().unwrap().status, 401);
        sleep(REPORT_TIME).await;
        admin.assert_holds(&granted).await;
    });
}

#[test]
fn stopping_node_ends_no_grant_of_a_repeat() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let ([stopping, _], client) = (others(leader), cluster.at(leader));
        let held = client.granted(&Acquire::new("job")).await;
        let unnamed = Acquire::waiting("job").without_ids();
        let first = cluster.at(stopping).queue_once(&unnamed).await;
        // What the follower proposes is held back. The leader's own connections to it still work.
        let held_back = cluster.disturb_from(stopping, Disturbance::HoldsBackRequests);
        cluster.stop(stopping).await;
        let problem = first.await.unwrap().unwrap().body;
        assert_eq!(problem["outcome"], "unknown", "{problem}");
        let repeat = unnamed
            .with("lease", problem["lease"].clone())
            .with("request_id", problem["request_id"].clone());
        let (_, granted) = tokio::join!(client.release(&held), client.granted(&repeat));
        drop(held_back);
        sleep(REPORT_TIME).await;
        client.assert_holds(&granted).await;
    });
}

#[test]
fn late_copies_of_a_report_do_not_end_the_hold_of_a_client_that_has_returned() {
    script(3, async |cluster| {
        let record = tempfile::NamedTempFile::new().unwrap();
        let count_reports = || {
            let applied = std::fs::read_to_string(&record).unwrap();
            applied.matches("ReportAttempts").count()
        };
        cluster.configure(0, |own| own.record_applied = Some(record.path().into()));
        cluster.kill([0]).await;
        cluster.restart([0]).await;
        let leader = cluster.leader().await;
        let ([follower, _], client) = (others(leader), cluster.at(leader));
        let held = client.granted(&Acquire::new("job")).await;
        let request = Acquire::waiting("job");
        let first = cluster.at(follower).queue_once(&request).await;
        let partition = cluster.disturb_from(follower, Disturbance::HoldsBack);
        first.abort();
        // The follower notices the disconnection before the grant.
        sleep(millis(100)).await;
        client.release(&held).await;
        let grant = client.granted(&request).await;

        // The follower repeats its report after 2 s, and both copies arrive when the partition ends.
        sleep(seconds(3)).await;
        assert_eq!(count_reports(), 0);
        drop(partition);
        sleep(REPORT_TIME).await;
        assert!(count_reports() >= 2, "{} reports", count_reports());
        client.assert_holds(&grant).await;
    });
}

#[test]
fn disconnect_ends_no_grant_that_a_renewal_named() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let ([follower, _], client) = (others(leader), cluster.at(leader));
        let held = client.granted(&Acquire::new("job")).await;
        let request = Acquire::waiting("job").with("request_id", Value::Null);
        let waiting = cluster.at(follower).queue_once(&request).await;
        // The client disconnects, and the follower's report of this is held back.
        let held_back = cluster.disturb_from(follower, Disturbance::HoldsBackRequests);
        waiting.abort();
        sleep(millis(100)).await;
        client.release(&held).await;
        let renewal = json!({"lease": request.body["lease"]});
        let renewed = client.post(path::RENEW, &renewal).await.expect(200);
        assert_eq!(renewed["holds"][0]["lock"], "job", "{renewed}");
        drop(held_back);
        sleep(REPORT_TIME).await;
        assert_eq!(
            holder(&client.lock("job").await)["token"],
            renewed["holds"][0]["token"]
        );
    });
}

/// Gives the lock a shared holder, and queues an exclusive request at `first_at` before a shared one at the leader.
async fn queue_writer_and_reader(cluster: &Cluster, first_at: usize) -> Acquire {
    let client = cluster.at(cluster.leader().await);
    let shared = || Acquire::waiting("job").with("mode", "shared");
    client.granted(&shared()).await;
    let writer = Acquire::waiting("job");
    cluster.at(first_at).queue_up(&writer).await;
    client.queue_up(&shared()).await;
    writer
}

#[test]
fn lost_node_costs_no_place_at_another_node() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let ([healthy, lost], client) = (others(leader), cluster.at(leader));
        queue_writer_and_reader(cluster, healthy).await;
        cluster.at(lost).queue_once(&Acquire::waiting("job")).await;
        cluster.kill([lost]).await;
        within(
            seconds(3),
            "the loss counts",
            until_one_waiter_is_away(&client),
        )
        .await;
        sleep(REPORT_TIME).await;
        assert_eq!(client.lock("job").await["holder_count"], 1);
    });
}

#[test]
fn delayed_duplicate_of_a_request_costs_no_place() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let ([healthy, late], client) = (others(leader), cluster.at(leader));
        let writer = queue_writer_and_reader(cluster, healthy).await;
        // The duplicate has a short timeout, and nobody repeats it.
        let duplicate = cluster
            .at(late)
            .with_timeout(millis(500))
            .acquire(&writer)
            .await;
        assert_eq!(duplicate.text("outcome"), "unknown", "{}", duplicate.body);
        sleep(REPORT_TIME).await;
        let lock = client.lock("job").await;
        assert_eq!(lock["holder_count"], 1, "{lock}");
        assert_ne!(lock["queue"][0]["away"], true, "{lock}");
    });
}

#[test]
fn restarted_node_reports_its_old_deliveries() {
    script(1, async |cluster| {
        let client = cluster.at(0);
        client.granted(&Acquire::new("job")).await;
        client.queue_once(&Acquire::waiting("job")).await;
        cluster.kill([0]).await;
        cluster.restart([0]).await;
        // The node searches every 3 s, and reports what it has found twice.
        within(seconds(7), "the report", until_one_waiter_is_away(&client)).await;
    });
}
