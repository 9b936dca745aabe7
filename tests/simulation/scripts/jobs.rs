//! Runs and their histories outlast the faults of a cluster.

use lock_api::path;
use tokio::time::timeout;

use crate::scripted::delays::{for_each_delay, hold_up};
use crate::scripted::*;

const LOCK: &str = "nightly";
const NEXT_DUE: u64 = 4_000_000_000_000;

fn start(run: &str) -> Value {
    Acquire::new(LOCK).with("once", run).body
}

/// Starts an attempt, and returns the request that records its success.
async fn begin(client: &Client, start: &Value) -> Value {
    let grant = client.repeat(path::START, start).await.expect(200);
    json!({"lock": LOCK, "lease": grant["lease"], "token": grant["token"], "result": "succeeded"})
}

async fn succeed(client: &Client, run: &str) {
    let mut start = start(run);
    start["next_due_unix_ms"] = json!(NEXT_DUE);
    let finish = begin(client, &start).await;
    client.repeat(path::FINISH, &finish).await.expect(200);
}

async fn assert_done(client: &Client, run: &str) {
    let answer = client.repeat(path::START, &start(run)).await;
    answer.expect_problem(409, "run_done");
}

async fn history(client: &Client) -> Value {
    let path = format!("{}?lock={LOCK}", path::HISTORY);
    client.repeat(&path, &Value::Null).await.expect(200)
}

#[test]
fn run_stays_done_after_failover_and_restart() {
    script(3, async |cluster| {
        let (leader, client) = (cluster.leader().await, cluster.among(NODES));
        succeed(&cluster.at(leader), "monday").await;
        let holds = history(&client).await["holds"].take();
        cluster.kill([leader]).await;
        assert_done(&client, "monday").await;
        cluster.kill(NODES).await;
        cluster.restart(NODES).await;
        assert_done(&client, "monday").await;
        let history = history(&client).await;
        assert_eq!(
            (&history["holds"], &history["due_unix_ms"]),
            (&holds, &json!(NEXT_DUE))
        );
    });
}

#[test]
fn restore_keeps_the_runs_of_its_backup_and_forgets_later_ones() {
    script(3, async |cluster| {
        let client = cluster.among(NODES);
        succeed(&client, "monday").await;
        let limits = json!({"ttl_max_ms": 20_000});
        client.post(path::SETTINGS, &limits).await.expect(200);
        sleep(seconds(1)).await;
        let backup = cluster.back_up(cluster.leader().await);
        let tuesday = Acquire::waiting(LOCK).with("ttl_ms", 5_000);
        let tuesday = tuesday.with("once", "tuesday").body;
        let finish = begin(&client, &tuesday).await;
        client.repeat(path::FINISH, &finish).await.expect(200);
        cluster.kill(NODES).await;
        NODES.into_iter().for_each(|node| cluster.wipe(node));

        cluster.restore(&backup, 0);
        cluster.restart(NODES).await;
        let monday = Acquire::new(LOCK)
            .with("ttl_ms", 5_000)
            .with("once", "monday");
        let answer = client.repeat(path::START, &monday.body).await;
        answer.expect_problem(409, "run_done");
        assert_eq!(history(&client).await["last_success"]["run"], "monday");
        let state = format!("{}?lock={LOCK}&run=tuesday", path::HISTORY);
        assert_eq!(client.get(&state).await.expect(200)["run"], Value::Null);
    });
}

#[test]
fn late_success_does_not_count_after_a_takeover() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let ([slow, _], client) = (others(leader), cluster.at(leader));
        let first = Acquire::new(LOCK).with("ttl_ms", 3_000).with("once", "v2");
        let late = begin(&cluster.at(slow), &first.body).await;
        let held_back = cluster.disturb_from(slow, Disturbance::HoldsBackRequests);
        let at_slow = cluster.at(slow);
        let finish = timeout(seconds(1), at_slow.send(path::FINISH, &late));
        assert!(finish.await.is_err());

        let second = Acquire::waiting(LOCK).with("once", "v2");
        let grant = client.repeat(path::START, &second.body).await.expect(200);
        assert_eq!(grant["attempt"], 2);
        assert_eq!(grant["previous_attempt"], "unfinished");
        drop(held_back);
        sleep(seconds(3)).await;
        let repeat = client.post(path::FINISH, &late).await;
        repeat.expect_problem(409, "lease_ended");
        assert_eq!(history(&client).await["last_success"], Value::Null);
        assert_eq!(holder(&client.lock(LOCK).await)["token"], grant["token"]);
    });
}

#[test]
fn late_forget_deletes_no_later_success() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let ([slow, _], client) = (others(leader), cluster.at(leader));
        let at_slow = cluster.at(slow);
        succeed(&at_slow, "v2").await;
        sleep(seconds(1)).await;
        let held_back = cluster.disturb_from(slow, Disturbance::HoldsBackRequests);
        let forget = json!({"lock": LOCK, "run": "v2"});
        let delayed = timeout(seconds(1), at_slow.send(path::FORGET, &forget));
        assert!(delayed.await.is_err());
        client.post(path::FORGET, &forget).await.expect(200);
        succeed(&client, "v2").await;
        drop(held_back);
        sleep(seconds(3)).await;
        assert_done(&client, "v2").await;
    });
}

#[test]
fn late_forget_of_old_histories_deletes_no_later_success() {
    for_each_delay(async |cluster, delay, slow, client| {
        // A history with a due date would be kept anyway.
        let succeed_without_date = async |run: &str| {
            let finish = begin(client, &start(run)).await;
            client.post(path::FINISH, &finish).await.expect(200);
        };
        let run = format!("{delay:?}");
        succeed_without_date(&run).await;
        let forget = json!({"prefix": LOCK, "ended_before_unix_ms": NEXT_DUE});
        let at_slow = cluster.at(slow);
        let delayed = at_slow.post(path::FORGET_OLD, &forget);
        hold_up((cluster, delay, slow), delayed, async {
            client.post(path::FORGET_OLD, &forget).await.expect(200);
            succeed_without_date(&run).await;
        })
        .await;
        assert_done(client, &run).await;
    });
}

#[test]
fn late_retire_keeps_the_due_date_of_a_later_run() {
    for_each_delay(async |cluster, delay, slow, client| {
        succeed(client, &format!("before-{delay:?}")).await;
        let (retire, at_slow) = (json!({"lock": LOCK}), cluster.at(slow));
        let delayed = at_slow.post(path::RETIRE, &retire);
        hold_up((cluster, delay, slow), delayed, async {
            client.post(path::RETIRE, &retire).await.expect(200);
            succeed(client, &format!("after-{delay:?}")).await;
        })
        .await;
        assert_eq!(history(client).await["due_unix_ms"], NEXT_DUE, "{delay:?}");
    });
}

#[test]
fn late_note_replaces_no_newer_note() {
    for_each_delay(async |cluster, delay, slow, client| {
        let finish = begin(client, &start(&format!("{delay:?}"))).await;
        let (lease, token) = (&finish["lease"], &finish["token"]);
        let [old, new] = ["old", "new"]
            .map(|note| json!({"lock": LOCK, "lease": lease, "token": token, "note": note}));
        let at_slow = cluster.at(slow);
        let delayed = at_slow.post(path::NOTE, &old);
        let meanwhile = client.post(path::NOTE, &new);
        hold_up((cluster, delay, slow), delayed, meanwhile)
            .await
            .expect(200);
        assert_eq!(
            history(client).await["holds"][0]["note"],
            "new",
            "{delay:?}"
        );
        client.post(path::FINISH, &finish).await.expect(200);
    });
}

#[test]
fn dates_include_an_outage_that_cluster_time_leaves_out() {
    script(3, async |cluster| {
        let client = cluster.among(NODES);
        let request = Acquire::new(LOCK).with("ttl_ms", 10_000).with("once", "v2");
        begin(&client, &request.body).await;
        cluster.kill(NODES).await;
        sleep(seconds(120)).await;
        cluster.restart(NODES).await;
        let hold = eventually("the lease expires", async || {
            let hold = history(&client).await["holds"][0].take();
            (hold["end"] == "lease_expired").then_some(hold)
        })
        .await;
        let number = |field: &str| hold[field].as_u64().unwrap();
        let between_dates = number("ended_unix_ms") - number("began_unix_ms");
        assert!((125_000..140_000).contains(&between_dates), "{hold}");
        assert!(number("duration_ms") < 15_000, "{hold}");
    });
}

#[test]
fn date_that_goes_back_repeats_no_run() {
    script(3, async |cluster| {
        let client = cluster.among(NODES);
        succeed(&client, "monday").await;
        set_date_back(seconds(7 * 86_400));
        succeed(&client, "tuesday").await;
        assert_done(&client, "monday").await;
        assert_eq!(history(&client).await["last_success"]["run"], "tuesday");
    });
}
