//! Draws the sizes and the delays of one run, up to the limits of the handbook.

use std::time::Duration;

use lock_api::{DEFAULT_TTL_MS, MAX_HTTP_WAIT_MS};
use lock_model::{Quota, Settings};
use raft_core::testbed::random;

use crate::scripted::{NODES, millis};

/// The longest sync or round trip in the table of failovers.
const MAX_DELAY_MS: u64 = 1_000;
/// Up to this delay, twice the default TTL is twice what the table asks for a crash.
const MAX_DELAY_OF_CRASH_MS: u64 = 300;
/// The handbook promises no more leases and clients for the slowest machines.
const MAX_LEASES: u64 = 20_000;
const MAX_CLIENTS: u64 = 500;

/// A number of leases or requests, and the number of locks of each.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    pub count: u64,
    pub locks: u64,
}

#[derive(Debug)]
pub struct Plan {
    pub sync_ms: u64,
    pub trip_ms: u64,
    pub slow_nodes: Vec<usize>,
    /// Whether the leader is killed while the machines are slow.
    pub has_crash: bool,
    pub ttl: Duration,
    pub leases: Size,
    /// How many clients share the leases.
    pub clients: u64,
    /// The requests at the front of the queue, whose waits end together.
    pub leavers: Size,
    /// The requests behind them, which wait until the end.
    pub waiters: Size,
    pub nodes_of_waiters: Vec<usize>,
    /// After this time, a waiter gets `still_waiting` and repeats its request.
    pub repeat_after: Duration,
}

impl Plan {
    pub fn random() -> Self {
        let (settings, quota) = (Settings::default(), Quota::default());
        let delay_ms = draw_up_to(MAX_DELAY_MS);
        let sync_ms = random::one_of(&[0, delay_ms / 2, delay_ms, delay_ms]);
        let has_crash = delay_ms <= MAX_DELAY_OF_CRASH_MS && random::chance(0.3);
        let leases = Size::random(MAX_LEASES, quota.locks_max);
        let waiters = Size::random(settings.queue_max - 1, quota.queue_places_max);
        Self {
            sync_ms,
            trip_ms: delay_ms - sync_ms,
            slow_nodes: draw_nodes(0.8),
            has_crash,
            ttl: millis(DEFAULT_TTL_MS * if has_crash { 2 } else { 1 }),
            leases,
            clients: random::one_of(&[1, draw_up_to(leases.count.min(MAX_CLIENTS))]),
            leavers: Size::random(settings.queue_max - waiters.count, quota.queue_places_max),
            waiters,
            nodes_of_waiters: draw_nodes(0.3),
            repeat_after: millis(random::one_of(&[20_000, MAX_HTTP_WAIT_MS])),
        }
    }

    /// The value of `max_in_flight_proposals` that the handbook asks for; `None` if the default is enough.
    pub fn max_in_flight(&self) -> Option<usize> {
        let senders = self.clients + self.leavers.count + self.waiters.count;
        (senders > 1_000).then_some(4 * senders as usize)
    }
}

impl Size {
    fn random(max_count: u64, max_locks_in_all: u64) -> Self {
        let locks = draw_up_to(Settings::default().locks_per_lease_max);
        let count = draw_up_to(max_count.min(max_locks_in_all / locks));
        Self { count, locks }
    }
}

/// Returns the limit itself in a fifth of the draws. Otherwise any order of magnitude, and the higher ones more often.
fn draw_up_to(limit: u64) -> u64 {
    let exponent = (rand::random::<f64>() * 1.25).sqrt().min(1.0);
    (limit as f64).powf(exponent).round() as u64
}

/// Returns all nodes, or one.
fn draw_nodes(chance_of_all: f64) -> Vec<usize> {
    if random::chance(chance_of_all) {
        NODES.to_vec()
    } else {
        vec![random::one_of(&NODES)]
    }
}
