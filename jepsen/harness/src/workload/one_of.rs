//! The workload `one-of`: workers take any free lock of a pool, and use the resource of that lock.

use jepsen_checker::Value;
use rand::RngExt;
use rand::seq::SliceRandom;

use super::Workload;
use super::client::{Acquired, Client};
use super::resources::use_resources;
use super::slots::LOCKS;
use crate::system::{Lease, LockRequest};

/// How often a worker sends its request at most, each time to another node.
const ATTEMPTS: usize = 3;

pub(super) async fn use_pool(client: &mut Client) {
    let locks = choose_list(client);
    // Some workers need one certain lock, or all on their list.
    let is_one_of = locks.len() > 1 && client.chance(0.9);
    let lease = Lease::random(&mut client.rng);
    let request_id = client.shared.new_request_id();
    let wait_ms = if client.chance(0.2) { 0 } else { 3_000 };
    let mut held = None;
    for _ in 0..ATTEMPTS {
        let more = Vec::from_iter(is_one_of.then_some(("one_of", Value::Bool(true))));
        let acquired = client.try_acquire(&locks, &lease, wait_ms, &request_id, more);
        match acquired.await {
            Acquired::Granted(grant) => held = Some(grant),
            Acquired::Held | Acquired::Failed | Acquired::Done => break,
            Acquired::Pending => {}
        }
        // Sometimes ask again as if the grant was lost on its way. The repeat must get the same lock.
        if client.should_stop() || (held.is_some() && client.chance(0.8)) {
            break;
        }
        client.switch_node();
    }
    let Some(grant) = held else {
        return client.cancel_sometimes(None, &lease, &request_id).await;
    };
    use_resources(client, &grant).await;
    // The other workers crash, and their leases expire.
    if client.chance(0.98) {
        client.release(&grant).await;
    }
}

/// Chooses some locks of the pool in a random order, like workers of different versions in a rolling deployment.
fn choose_list(client: &mut Client) -> Vec<LockRequest> {
    let mut slots: Vec<u64> = (0..LOCKS).collect();
    slots.shuffle(&mut client.rng);
    if client.chance(0.5) {
        slots.truncate(client.rng.random_range(1..slots.len()));
    }
    let lock = |slot| client.shared.use_lock(Workload::OneOf, slot);
    slots
        .into_iter()
        .map(|slot| LockRequest::exclusive(&lock(slot)))
        .collect()
}
