//! The workload `events`: clients subscribe to events, and move their subscriptions from node to node.

use std::time::Duration;

use jepsen_checker::lock_operation::Mode;
use rand::RngExt;

use super::Workload;
use super::client::Client;
use super::locks::use_lock;
use crate::system::WatchEnd;

/// Uses a lock, or receives events for a while and continues the subscription at other nodes.
pub(super) async fn events(client: &mut Client) {
    if client.chance(0.4) {
        use_lock(client, Workload::Events, Mode::Exclusive).await;
        return;
    }
    let shared = client.shared.clone();
    let current = client.subscription.take().filter(|_| !client.chance(0.3));
    let mut subscription = current.unwrap_or_else(|| {
        let from_now = client.chance(0.3);
        shared.streams.subscribe(from_now, &mut client.rng)
    });
    for _ in 0..client.rng.random_range(1..4) {
        let duration = Duration::from_millis(client.rng.random_range(100..1_500));
        let watched = client.watch(subscription.cursor.as_deref(), duration).await;
        shared.streams.add(&mut subscription, &watched);
        if watched.end == WatchEnd::CursorGone {
            return;
        }
        client.switch_node();
        client.pause(0, 1_000).await;
        if client.should_stop() {
            break;
        }
    }
    client.subscription = Some(subscription);
}
