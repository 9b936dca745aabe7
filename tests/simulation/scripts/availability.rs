//! Requests while nodes are missing. The answer must report the true outcome: success, failure, or unknown.

use std::time::Duration;

use futures::future::join_all;
use lock_api::path;

use crate::scripted::*;

const TIMEOUT: Duration = millis(1_500);
/// A node sends its waiters away when it has not heard a leader for a second, and then for 400 ms more.
const TIME_TO_NOTICE: Duration = seconds(2);

/// Sends a request with a timeout, which the node must keep.
async fn ask(client: &Client, path: &str, body: &Value) -> Response {
    let client = client.clone().with_timeout(TIMEOUT);
    within(TIMEOUT + millis(50), path, client.post(path, body)).await
}

/// Checks the answer of a node without a quorum, and returns whether the outcome is unknown.
fn is_unknown(response: &Response) -> bool {
    assert_eq!(response.body["retryable"], true, "{}", response.body);
    match (
        response.status,
        response.text("code"),
        response.text("outcome"),
    ) {
        (503, "no_leader", "not_applied") => {
            assert!(response.headers.contains_key("retry-after"));
            false
        }
        (504, "deadline_exceeded", "unknown") => true,
        _ => panic!("{}", response.body),
    }
}

#[test]
fn leader_that_has_just_lost_its_quorum_answers_unknown() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let client = cluster.at(leader);
        let mut held = client.take("held", 5).await;
        let [released, in_doubt] = [(); 2].map(|()| held.pop().unwrap());
        client.release(&released).await;
        client.give_up(&in_doubt);

        cluster.kill(others(leader)).await;
        // The leader has not noticed yet that the other nodes are gone, and still writes requests to its log.
        let open = Acquire::new("open");
        let requests = [
            (path::ACQUIRE, open.body.clone()),
            (path::ACQUIRE, json!({"lock": "anonymous"})),
            (path::RENEW, json!({"lease": held[0].lease})),
            (
                path::RELEASE,
                json!({"lease": in_doubt.lease, "token": in_doubt.token}),
            ),
        ];
        let answers = join_all(requests.iter().map(|(path, body)| ask(&client, path, body))).await;
        assert!(answers.iter().all(is_unknown), "{answers:?}");
        for field in ["lease", "request_id"] {
            assert_eq!(answers[0].body[field], open.body[field]);
            assert!(answers[1].body[field].is_string());
        }

        cluster.restart(NODES).await;
        // Repeating a request resolves its unknown outcome. In both cases, there is exactly one grant.
        held.push(cluster.at(others(leader)[0]).granted(&open).await);
        client.release(&in_doubt).await;
        for client in NODES.map(|node| cluster.at(node)) {
            for grant in &held {
                client.assert_holds(grant).await;
            }
            for grant in [&released, &in_doubt] {
                assert!(client.is_free(grant.lock).await);
            }
        }
    });
}

#[test]
fn leader_without_a_quorum_refuses_all_but_stale_reads() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let client = cluster.at(leader);
        let held = client.granted(&Acquire::new("held")).await;
        cluster.kill(others(leader)).await;
        sleep(TIME_TO_NOTICE).await;

        let never = ask(&client, path::ACQUIRE, &Acquire::new("never").body).await;
        assert!(!is_unknown(&never));
        let read = async |path| ask(&client, path, &Value::Null).await;
        for path in [
            "/v1/locks?name=held",
            path::READYZ,
            path::LEASES,
            "/v1/fence?lock=held&token=1",
        ] {
            read(path).await.expect_problem(503, "no_leader");
        }
        let transfer = ask(&client, path::TRANSFER, &json!({})).await;
        transfer.expect_problem(503, "no_leader");
        read(path::HEALTHZ).await.expect(200);
        assert_eq!(client.view().await["leader"], Value::Null);
        let members = client.members().await;
        assert_eq!(
            members.iter().filter(|it| it["reachable"] == true).count(),
            1
        );
        let stale = read("/v1/locks?name=held&consistency=stale")
            .await
            .expect(200);
        assert_eq!(holder(&stale)["token"], held.token);
        assert!(stale["stale_by_ms"].as_u64() >= Some(2_000), "{stale}");

        cluster.restart(NODES).await;
        assert!(client.is_free("never").await);
    });
}

#[test]
fn request_forwarded_to_a_hanging_node_is_unknown() {
    script(3, async |cluster| {
        let [follower, _] = others(cluster.leader().await);
        let client = cluster.at(follower);
        // A follower keeps its connection to the leader.
        client.granted(&Acquire::new("earlier")).await;
        cluster.pause(others(follower)).await;
        let request = Acquire::new("job");
        assert!(is_unknown(
            &ask(&client, path::ACQUIRE, &request.body).await
        ));
        cluster.restart(NODES).await;
        let granted = client.granted(&request).await;
        for client in NODES.map(|node| cluster.at(node)) {
            assert_eq!(client.granted(&request).await.token, granted.token);
            client.assert_holds(&granted).await;
        }
    });
}

/// Acquires and releases a lock on one connection, whatever the node answers. Never returns.
async fn lock_repeatedly(client: Client, lock: String) {
    let insist = async |path, body: &Value| loop {
        let response = client.post(path, body).await;
        assert!(!response.headers.contains_key("connection"), "{response:?}");
        match response.status {
            503 | 504 => sleep(millis(20)).await,
            _ => return response.expect(200),
        }
    };
    loop {
        let grant = insist(path::ACQUIRE, &Acquire::new(&lock).body).await;
        insist(
            path::RELEASE,
            &json!({"lease": grant["lease"], "token": grant["token"]}),
        )
        .await;
    }
}

#[test]
fn living_node_answers_every_request() {
    script(3, async |cluster| {
        let alive = cluster.leader().await;
        let clients = (0..4).map(|number| {
            let client = cluster.at(alive).with_timeout(seconds(1));
            lock_repeatedly(client, format!("job-{number}"))
        });
        let until_locks_are_granted = async || {
            let grants = async || cluster.at(alive).metric("palisade_grants_total").await;
            let enough = grants().await.unwrap_or(0.0) + 20.0;
            until("locks are granted", async || grants().await > Some(enough)).await;
        };
        let faults = async {
            until_locks_are_granted().await;
            cluster.pause([alive]).await;
            cluster.leader_after(alive).await;
            cluster.restart([alive]).await;
            until_locks_are_granted().await;
            for _ in 0..2 {
                cluster.kill(others(alive)).await;
                sleep(seconds(3)).await;
                cluster.restart(NODES).await;
                until_locks_are_granted().await;
            }
        };
        tokio::select! {
            _ = join_all(clients) => {}
            () = faults => {}
        }
    });
}

#[test]
fn waits_and_watches_end_on_a_node_that_loses_its_leader() {
    script(3, async |cluster| {
        let [node, _] = others(cluster.leader().await);
        let client = cluster.at(node);
        let held = client.granted(&Acquire::new("a")).await;
        let requests = [(); 2].map(|()| Acquire::waiting("a"));
        let waits = [
            client.queue_once(&requests[0]).await,
            client.queue_once(&requests[1]).await,
        ];
        let watcher = cluster.at(node);
        let events = tokio::spawn(async move { watcher.get("/v1/events?lock=a").await });
        sleep(seconds(1)).await;
        assert!(!events.is_finished());

        cluster.pause(others(node)).await;
        let ends = async { tokio::join!(join_all(waits), events) };
        let (answers, events) = within(TIME_TO_NOTICE, "all end", ends).await;
        events.unwrap().expect(200);
        for (request, answer) in requests.iter().zip(answers) {
            let problem = answer.unwrap().unwrap().expect_problem(503, "no_leader");
            assert_eq!(problem["outcome"], "unknown");
            assert_eq!(problem["lease"], request.body["lease"]);
        }

        // The requests keep their places, whichever comes back first.
        cluster.restart(NODES).await;
        let first = async {
            sleep(millis(200)).await;
            let first = client.granted(&requests[0]).await;
            client.release(&first).await;
            first
        };
        let release = async {
            sleep(millis(400)).await;
            client.release(&held).await;
        };
        let (second, first, ()) = tokio::join!(client.granted(&requests[1]), first, release);
        assert!(first.token < second.token);
    });
}

/// The leader may have granted the request, and then the lock lies idle until the client asks another node.
#[test]
fn proposal_of_a_wait_ends_soon_without_a_leader() {
    script(3, async |cluster| {
        let [node, _] = others(cluster.leader().await);
        let client = cluster.at(node).with_timeout(seconds(30));
        client.granted(&Acquire::new("earlier")).await;
        cluster.pause(others(node)).await;
        // The first request arrives before the node has noticed the loss, and the second one afterwards.
        for (status, code) in [(503, "no_leader"), (504, "deadline_exceeded")] {
            let request = Acquire::waiting("a");
            let answer = within(TIME_TO_NOTICE, "an answer", client.acquire(&request)).await;
            let problem = answer.expect_problem(status, code);
            assert_eq!(problem["outcome"], "unknown");
            assert_eq!(problem["lease"], request.body["lease"]);
        }
    });
}
