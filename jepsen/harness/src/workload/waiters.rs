//! Workloads whose clients follow docs/reference/write-a-client.md: they wait for seconds, repeat their requests at
//! other nodes, and hold their locks long enough for a late message to hit them.

use std::time::Duration;

use jepsen_checker::lock_operation::Mode;
use jepsen_checker::{EventKind, Value};
use rand::RngExt;
use serde_json::json;
use tokio::time::Instant;

use super::Workload;
use super::client::Client;
use super::grant::Grant;
use crate::history::{Completion, Invocation, map, number};
use crate::system::palisade::Patience;
use crate::system::{Lease, LockRequest, NOT_SERVED};

/// The longest TTL of any workload. It outlasts most faults, so a holder still counts on its lock when they end.
pub(crate) const LONG_TTL_MS: u64 = 4_000;
const RENEW_AFTER: Duration = Duration::from_millis(LONG_TTL_MS / 3);
const WAIT_MS: u64 = 6_000;
/// How long a request is repeated. The cluster remembers an ended lease for much longer.
const REPEAT_FOR: Duration = Duration::from_millis(WAIT_MS + 2_000);
/// With so few locks, several clients wait for each.
const LOCKS_OF_LONG_WAITS: u64 = 2;
const RELEASE_ATTEMPTS: usize = 4;

/// The lease and the request id of an acquire.
type Ids = (Lease, String);

pub(super) async fn failover(client: &mut Client) {
    let lock = client.choose_contended_lock(Workload::Failover);
    let ids = client.chance(0.6).then(|| new_ids(client));
    let hold = Duration::from_millis(client.rng.random_range(100..1_500));
    use_lock(
        client,
        LockRequest::exclusive(&lock),
        ids,
        random_patience,
        hold,
    )
    .await;
}

pub(super) async fn long_waits(client: &mut Client) {
    let lock = client.choose_lock(Workload::LongWaits, LOCKS_OF_LONG_WAITS);
    let (mode, most_ms) = if client.chance(0.65) {
        (Mode::Shared, 2_000)
    } else {
        (Mode::Exclusive, 200)
    };
    let hold = Duration::from_millis(client.rng.random_range(most_ms / 4..most_ms));
    let ids = Some(new_ids(client));
    client.switch_node();
    use_lock(
        client,
        LockRequest { lock, mode },
        ids,
        |_| Patience::Full,
        hold,
    )
    .await;
}

fn new_ids(client: &mut Client) -> Ids {
    (
        Lease::random(&mut client.rng),
        client.shared.new_request_id(),
    )
}

fn random_patience(client: &mut Client) -> Patience {
    let limit = Duration::from_millis(client.rng.random_range(300..1_200));
    match client.rng.random_range(0..5) {
        _ if client.shared.is_healed() => Patience::Full,
        0 => Patience::Full,
        1 => Patience::Splits(limit),
        2 => Patience::Disconnects(limit),
        _ => Patience::Vanishes(limit),
    }
}

async fn use_lock(
    client: &mut Client,
    lock: LockRequest,
    ids: Option<Ids>,
    patience: fn(&mut Client) -> Patience,
    hold: Duration,
) {
    let began = Instant::now();
    if let Some(grant) = acquire(client, lock, ids, patience).await
        && keep(client, &grant, began, hold).await
    {
        release(client, &grant).await;
    }
}

/// Repeats one request until it is decided. A request without ids is repeated only if an answer has told its ids.
async fn acquire(
    client: &mut Client,
    lock: LockRequest,
    mut ids: Option<Ids>,
    patience: fn(&mut Client) -> Patience,
) -> Option<Grant> {
    let locks = [lock];
    let fields = [
        ("ttl_ms", number(LONG_TTL_MS)),
        ("wait_ms", number(WAIT_MS)),
    ];
    let began = Instant::now();
    let until = began + REPEAT_FOR;
    loop {
        let request = match &ids {
            Some((lease, request_id)) => Invocation {
                options: vec![("patience", json!(patience(client)).to_string())],
                ..lease.acquire(&locks, request_id, fields.to_vec())
            },
            None => Invocation::new("acquire", Some(&locks[0].lock), map(fields.clone())),
        };
        let answer = client.send(&request).await;
        if let Some(chosen) = &answer.chosen_ids {
            ids = Some((Lease::chosen_by_node(chosen), chosen.request_id.clone()));
        }
        let (lease, request_id) = ids.as_ref()?;
        let still_waits = answer.value.field("granted") == Some(&Value::Bool(false));
        if answer.kind == EventKind::Ok && !still_waits {
            return Some(Grant::new(
                lease.clone(),
                &locks,
                (began.into_std(), LONG_TTL_MS),
                &answer.value,
            ));
        }
        if answer.kind == EventKind::Fail && !is_temporary(&answer) {
            return None;
        }
        if client.should_stop() || Instant::now() >= until {
            client
                .send(&lease.cancel(Some(&locks[0].lock), request_id))
                .await;
            return None;
        }
        if answer.kind == EventKind::Fail {
            client.pause(20, 200).await;
        }
    }
}

/// Whether the same request may succeed later, at another node or with a new access token.
fn is_temporary(failure: &Completion) -> bool {
    failure.code().is_some_and(|it| NOT_SERVED.contains(&it))
}

/// Holds a lock for `hold`, and renews its lease when that is due. Returns false if the lease has ended.
async fn keep(client: &mut Client, grant: &Grant, requested: Instant, hold: Duration) -> bool {
    let until = Instant::now() + hold;
    let mut renewed = requested;
    while Instant::now() < until && !client.should_stop() {
        if renewed.elapsed() >= RENEW_AFTER {
            let sent = Instant::now();
            let answer = client.send(&grant.lease.renew()).await;
            match answer.kind {
                EventKind::Ok => renewed = sent,
                EventKind::Fail if !is_temporary(&answer) => return false,
                _ => {}
            }
        }
        client.pause(50, 100).await;
    }
    true
}

async fn release(client: &mut Client, grant: &Grant) {
    for _ in 0..RELEASE_ATTEMPTS {
        let answer = client.send(&grant.lease.release(&grant.locks)).await;
        if answer.kind != EventKind::Info && !is_temporary(&answer) || client.should_stop() {
            return;
        }
        client.pause(20, 400).await;
    }
}
