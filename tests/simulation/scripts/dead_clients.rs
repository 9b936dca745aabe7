//! Clients and nodes disappear while requests wait. They must leave nothing behind that delays the other clients.

use lock_model::WAIT_WITHOUT_CLIENT_MS;

use crate::scripted::*;

#[test]
fn dead_waiters_do_not_delay_the_next() {
    const DEAD: usize = 300;
    script(3, async |cluster| {
        let client = cluster.at(0);
        let held = client.granted(&Acquire::new("job")).await;
        let connect = |number: usize| {
            let client = cluster.at(number % 3);
            tokio::spawn(async move { client.acquire(&Acquire::waiting("job")).await })
        };
        let connections: Vec<_> = (0..DEAD).map(connect).collect();
        let all_wait = async || client.waiters("job").await.len() == DEAD;
        until("all requests are queued", all_wait).await;
        let alive = cluster.at(1).queue_up(&Acquire::waiting("job")).await;
        connections.iter().for_each(|connection| connection.abort());
        // The nodes have not noticed the dead clients yet, so one of them may get the lock for a moment.
        client.release(&held).await;
        let next = within(seconds(3), "the grant", alive).await.unwrap();
        client.release(&next).await;
        client.acquire(&Acquire::new("job")).await.expect(200);
    });
}

#[test]
fn client_that_dies_before_its_grant_leaves_no_lock() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        // While the other nodes are paused, nothing is granted.
        cluster.pause(others(leader)).await;
        let client = cluster.at(leader);
        let connection =
            tokio::spawn(async move { client.acquire(&Acquire::waiting("job")).await });
        sleep(millis(100)).await;
        connection.abort();
        sleep(millis(50)).await;
        cluster.run(others(leader)).await;

        let client = cluster.among(others(leader));
        until("the dead client has the lock", async || {
            !client.is_free("job").await
        })
        .await;
        let freed = until("the lock is free", async || client.is_free("job").await);
        within(seconds(3), "the grant ends", freed).await;
        client.acquire(&Acquire::new("job")).await.expect(200);
    });
}

#[test]
fn lost_report_does_not_hold_up_the_next_reports() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let ([follower, _], client) = (others(leader), cluster.at(leader));
        let held = client.granted(&Acquire::new("job")).await;
        let through = cluster.at(follower);
        let first = through.queue_once(&Acquire::waiting("job")).await;
        let partition = cluster.disturb_from(follower, Disturbance::HoldsBack);
        first.abort();
        sleep(millis(100)).await;
        cluster.reset_connections(follower);
        drop(partition);
        // The first proposal of the report times out after 2 s.
        sleep(seconds(3)).await;

        // The follower cannot report this client before it gets the lock.
        let second = cluster
            .at(follower)
            .queue_once(&Acquire::waiting("job"))
            .await;
        let partition = cluster.disturb_from(follower, Disturbance::HoldsBack);
        second.abort();
        client.release(&held).await;
        drop(partition);
        let freed = until("the lock is free", async || client.is_free("job").await);
        within(seconds(3), "the grant ends", freed).await;
    });
}

#[test]
fn dead_clients_leave_the_queue() {
    script(3, async |cluster| {
        let client = cluster.at(0);
        let held = client.granted(&Acquire::new("job")).await;
        client.queue_once(&Acquire::waiting("job")).await.abort();
        // The node that receives this request will die, and only that node knows the request's ids.
        let unnamed = Acquire::waiting("job").without_ids();
        cluster.at(2).queue_once(&unnamed).await;
        let request = Acquire::waiting("job");
        let alive = cluster.at(1).queue_up(&request).await;
        cluster.kill([2]).await;

        sleep(millis(WAIT_WITHOUT_CLIENT_MS) + seconds(5)).await;
        let waiters = client.waiters("job").await;
        assert_eq!(waiters.len(), 1, "{waiters:?}");
        assert_eq!(waiters[0]["request_id"], request.body["request_id"]);
        client.release(&held).await;
        within(seconds(1), "the grant", alive).await.unwrap();
    });
}

#[test]
fn stopped_node_cancels_waits_without_ids() {
    script(3, async |cluster| {
        let [follower, _] = others(cluster.leader().await);
        stop_with_waiters(cluster, follower).await;
        cluster.restart([follower]).await;
        stop_with_waiters(cluster, cluster.leader().await).await;
    });
}

async fn stop_with_waiters(cluster: &Cluster, stopped: usize) {
    let (through, client) = (cluster.at(stopped), cluster.among(others(stopped)));
    let held = client.granted(&Acquire::new("job")).await;
    let mut unnamed = Vec::new();
    for _ in 0..3 {
        unnamed.push(
            through
                .queue_once(&Acquire::waiting("job").without_ids())
                .await,
        );
    }
    let named = Acquire::waiting("job");
    let named_waits = through.queue_once(&named).await;
    cluster.stop(stopped).await;
    for waits in unnamed {
        let problem = waits
            .await
            .unwrap()
            .unwrap()
            .expect_problem(503, "no_leader");
        assert_eq!(problem["outcome"], "not_applied", "{problem}");
    }
    let waited = named_waits.await.unwrap().unwrap();
    let problem = waited.expect_problem(409, "still_waiting");
    let waiters = client.waiters("job").await;
    assert_eq!(waiters.len(), 1, "{waiters:?}");
    assert_eq!(
        waiters[0]["queued_position"],
        problem["queue"][0]["queued_position"]
    );
    client.release(&held).await;
    let granted = client.granted(&named).await;
    client.release(&granted).await;
}
