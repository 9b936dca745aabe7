//! The workload `once`: candidates compete for a run until one of them has recorded a success.
//!
//! In the history, a start is an `acquire` with `once`, and a finish is a `release` with `result`. So all checks on
//! locks apply to them.

use jepsen_checker::{EventKind, Value};

use super::Workload;
use super::client::{Acquired, Client};
use crate::history::number;
use crate::system::{Lease, LockRequest};

/// How many candidates a run gets.
const CANDIDATES: u64 = 4;
/// How often a candidate sends its result at most, each time to another node.
const FINISH_TRIES: usize = 3;

pub(super) async fn run_jobs(client: &mut Client) {
    let lock = client.choose_lock(Workload::Once, 1);
    let run = client
        .shared
        .slots
        .count_use("runs", 0, CANDIDATES)
        .to_string();
    while !client.should_stop() && !try_run(client, &lock, &run).await {
        client.pause(10, 100).await;
    }
}

/// Returns whether the run has succeeded, by anybody's attempt.
async fn try_run(client: &mut Client, lock: &str, run: &str) -> bool {
    let locks = [LockRequest::exclusive(lock)];
    let lease = Lease::random(&mut client.rng);
    let request_id = client.shared.new_request_id();
    let more = vec![
        ("once", Value::text(run)),
        ("max_attempts", number(u32::MAX.into())),
        ("retry_failed", Value::Bool(true)),
    ];
    let acquired = client.try_acquire(&locks, &lease, 3_000, &request_id, more);
    let token = match acquired.await {
        Acquired::Granted(grant) => grant.locks[0].1,
        Acquired::Done => return true,
        Acquired::Held | Acquired::Failed => return false,
        Acquired::Pending => {
            client
                .cancel_sometimes(Some(lock), &lease, &request_id)
                .await;
            return false;
        }
    };
    client.pause(0, 100).await;
    // Some candidates crash, and their leases expire.
    if client.chance(0.05) {
        return false;
    }
    let is_success = client.chance(0.6);
    let finish = lease.finish(lock, token, if is_success { "succeeded" } else { "failed" });
    for _ in 0..FINISH_TRIES {
        if client.send(&finish).await.kind == EventKind::Ok {
            return is_success;
        }
        client.switch_node();
    }
    false
}
