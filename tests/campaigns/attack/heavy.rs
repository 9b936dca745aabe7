//! Attacks with requests that are a thousand times the work of an ordinary one.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use lock_api::path;
use serde_json::{Value, json};
use tests::new_secret;
use tests::raw::{RawConnection, get, post};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::attacks::{OPENED_AT_ONCE, Target, WAIT_MS, ask_forever, queue_up};

/// As many as one request may name.
const LOCKS: usize = 1_000;
const JSON: &str = "content-type: application/json\r\n";

fn lock_list(prefix: &str, mode: &str) -> Value {
    let lock = |number| json!({"name": format!("{prefix}/{number}"), "mode": mode});
    (0..LOCKS).map(lock).collect()
}

fn acquire(locks: &Value) -> Value {
    json!({"locks": locks, "lease": new_secret(), "request_id": "r", "wait_ms": WAIT_MS, "ttl_ms": WAIT_MS})
}

fn post_json(path: &str, body: &Value) -> Vec<u8> {
    post(path, JSON, body.to_string().as_bytes())
}

/// Repeats a request until a node has applied it. Returns the response.
async fn insist(connection: &mut RawConnection, request: &[u8]) -> io::Result<Value> {
    loop {
        let reply = connection.call(request).await?;
        let body: Value = serde_json::from_slice(&reply.body)?;
        match reply.status {
            500.. => {}
            _ if reply.status < 300 || body["code"] == "still_waiting" => return Ok(body),
            _ => return Err(io::Error::other(body.to_string())),
        }
    }
}

/// Calls `send` with the numbers up to `count`, on many connections.
async fn send_all<F>(target: &Target, count: usize, send: F)
where
    F: AsyncFn(&mut RawConnection, usize) -> io::Result<()>,
{
    let (count, send) = (count / target.divisor, &send);
    let client = async |first| {
        let mut connection = RawConnection::open(target.node(first)).await?;
        for number in (first..count).step_by(OPENED_AT_ONCE) {
            send(&mut connection, number).await?;
        }
        io::Result::Ok(())
    };
    let sent = futures::future::try_join_all((0..OPENED_AT_ONCE).map(client)).await;
    sent.expect("the nodes accept the requests");
}

async fn ask(node: SocketAddr, path: &str, body: &Value) -> Value {
    let mut connection = RawConnection::open(node).await.expect("a connection");
    let response = insist(&mut connection, &post_json(path, body)).await;
    response.expect("the node accepts the request")
}

fn repeat(target: &Target, clients: usize, requests: &[Vec<u8>]) -> JoinSet<()> {
    let numbered = (0..clients).zip(requests.iter().cycle());
    let client =
        |(number, request): (_, &Vec<u8>)| ask_forever(target.node(number), request.clone());
    numbered.map(client).collect()
}

/// Renews leases in one request, until the tasks are dropped.
fn keep_alive(node: SocketAddr, leases: &[String]) -> JoinSet<()> {
    let body = json!({"leases": leases});
    JoinSet::from_iter([async move {
        loop {
            ask(node, path::RENEW, &body).await;
            sleep(Duration::from_secs(5)).await;
        }
    }])
}

/// Queues 1,000 requests for the same 1,000 locks, and then lists these locks repeatedly.
pub async fn list_long_queues(target: Target, clients: usize) -> JoinSet<()> {
    let locks = lock_list("listed", "exclusive");
    ask(target.node(0), path::ACQUIRE, &acquire(&locks)).await;
    let leases = Vec::from_iter((0..1_000).map(|_| new_secret()));
    let _renewing = keep_alive(target.node(0), &leases);
    send_all(&target, leases.len(), async |connection, number| {
        let mut body = acquire(&locks);
        body["lease"] = json!(leases[number]);
        insist(connection, &queue_up(&body)).await.map(drop)
    })
    .await;
    let list = get(&format!("{}?prefix=listed/", path::LOCKS), "");
    repeat(&target, clients, &[list])
}

/// Each client acquires its own 1,000 locks, and frees them with a request that names only the lease.
pub async fn cycle_many_locks(target: Target, clients: usize) -> JoinSet<()> {
    let client = |number| {
        let (node, locks) = (
            target.node(number),
            lock_list(&format!("many/{number}"), "exclusive"),
        );
        async move {
            loop {
                let body = acquire(&locks);
                ask(node, path::ACQUIRE, &body).await;
                ask(node, path::REVOKE_LEASE, &json!({"lease": body["lease"]})).await;
            }
        }
    };
    (0..clients).map(client).collect()
}

/// Lets 500 readers wait for the same 1,000 locks. One release grants them all, and their leases expire 5 s later.
pub async fn grant_and_expire_together(target: Target) -> JoinSet<()> {
    let writer = acquire(&lock_list("shared", "exclusive"));
    ask(target.node(0), path::ACQUIRE, &writer).await;
    let locks = lock_list("shared", "shared");
    let readers = Vec::from_iter((0..500 / target.divisor).map(|_| new_secret()));
    let _renewing = keep_alive(target.node(0), &readers);
    let mut attackers = JoinSet::new();
    for (number, lease) in readers.iter().enumerate() {
        let mut body = acquire(&locks);
        (body["lease"], body["ttl_ms"]) = (json!(lease), json!(5_000));
        let node = target.node(number);
        attackers.spawn(async move {
            while ask(node, path::ACQUIRE, &body).await["granted"] != true {}
        });
        sleep(Duration::from_millis(20)).await;
    }
    let release_at = Instant::now() + Duration::from_secs(2);
    let node = target.node(0);
    attackers.spawn(async move {
        sleep_until(release_at).await;
        ask(node, path::REVOKE_LEASE, &json!({"lease": writer["lease"]})).await;
        // A request that names one of the locks meets all expired readers.
        let request = post_json(path::ACQUIRE, &json!({"lock": "shared/0", "ttl_ms": 2_000}));
        ask_forever(node, request).await;
    });
    attackers
}

/// Renews the same 1,000 leases all the time.
pub async fn renew_many_leases(target: Target, clients: usize) -> JoinSet<()> {
    let leases = Vec::from_iter((0..1_000).map(|_| new_secret()));
    send_all(&target, leases.len(), async |connection, number| {
        let body = json!({"lock": format!("renewed/{number}"), "lease": leases[number], "request_id": "r", "ttl_ms": WAIT_MS});
        insist(connection, &post_json(path::ACQUIRE, &body)).await.map(drop)
    })
    .await;
    repeat(
        &target,
        clients,
        &[post_json(path::RENEW, &json!({"leases": leases}))],
    )
}

/// Names one large lease as often as a renewal allows.
pub async fn renew_many_locks(target: Target, clients: usize) -> JoinSet<()> {
    let held = acquire(&lock_list("", "exclusive"));
    ask(target.node(0), path::ACQUIRE, &held).await;
    let renewal = json!({"leases": vec![&held["lease"]; 250]});
    repeat(&target, clients, &[post_json(path::RENEW, &renewal)])
}

/// Runs a job that has not run before, so that its lock gets a history.
async fn run_job(connection: &mut RawConnection, lock: String) -> io::Result<()> {
    let lease = new_secret();
    let start =
        json!({"lock": lock, "lease": lease, "request_id": "r", "once": "1", "ttl_ms": WAIT_MS});
    let started = insist(connection, &post_json(path::START, &start)).await?;
    let finish =
        json!({"lock": lock, "lease": lease, "token": started["token"], "result": "succeeded"});
    insist(connection, &post_json(path::FINISH, &finish))
        .await
        .map(drop)
}

pub async fn create_histories(target: Target, clients: usize) -> JoinSet<()> {
    let client = |client| {
        let node = target.node(client);
        async move {
            let mut connection = RawConnection::open(node).await.expect("a connection");
            for job in 0..u64::MAX {
                // Once the histories are full, the nodes refuse, and the client goes on.
                let _ = run_job(&mut connection, format!("jobs/{client}/{job}")).await;
            }
        }
    };
    (0..clients).map(client).collect()
}

/// Lists many jobs in all three ways.
pub async fn list_jobs(target: Target, clients: usize, jobs: usize) -> JoinSet<()> {
    send_all(&target, jobs, async |connection, number| {
        run_job(connection, format!("jobs/{}/{number}", number % 10)).await
    })
    .await;
    let scrape = format!("{}?prefix=jobs/0/", path::JOB_METRICS);
    // Four requests, so that each of the three nodes gets each kind.
    let paths = [
        "/console/jobs",
        path::HISTORIES,
        &scrape,
        "/console/jobs?text=9",
    ];
    repeat(&target, clients, &paths.map(|path| get(path, "")))
}
