//! The workload `fence-checks`: locks change hands, while resources ask whether a fencing token is current.
//!
//! A stale read needs a write at the new leader, and then a read at the old one, both within two seconds of a fault.
//! So these clients give up quickly, and ask all nodes in turn, also those that have just failed.

use std::time::Duration;

use rand::RngExt;

use super::Workload;
use super::client::{Client, TIMEOUT};
use super::slots::LOCKS;
use crate::history::{Invocation, map, number};
use crate::system::{Lease, LockRequest};

pub(super) async fn fence_checks(client: &mut Client) {
    if client.chance(0.5) {
        hold_lock(client).await;
    } else {
        check_tokens(client).await;
    }
}

async fn hold_lock(client: &mut Client) {
    let lock = client.choose_lock(Workload::FenceChecks, LOCKS);
    let lease = Lease::random(&mut client.rng);
    let request = [LockRequest::exclusive(&lock)];
    move_on(client);
    let Some(grant) = client.acquire(&request, &lease, 0, None).await else {
        return;
    };
    if let Some(token) = grant.locks[0].1 {
        client.shared.newest_tokens.add(lock, token);
    }
    client.pause(50, 500).await;
    move_on(client);
    client.release(&grant).await;
}

async fn check_tokens(client: &mut Client) {
    for _ in 0..client.rng.random_range(3..12) {
        let newest = client.shared.newest_tokens.choose(&mut client.rng);
        let Some((lock, token)) = newest.filter(|_| !client.should_stop()) else {
            return;
        };
        move_on(client);
        let check = Invocation::new("fence", Some(&lock), map([("token", number(token))]));
        client.send(&check).await;
        client.pause(0, 60).await;
    }
}

/// Chooses the node and the timeout of the next request.
fn move_on(client: &mut Client) {
    client.switch_node();
    client.timeout = if client.shared.is_healed() {
        TIMEOUT
    } else {
        Duration::from_millis(client.rng.random_range(100..800))
    };
}
