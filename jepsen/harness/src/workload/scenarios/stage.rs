//! The building blocks of a script: requests for its lock, and faults that affect a single client.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use faults::{End, Proxies, Rule, Rules};
use jepsen_checker::lock_operation::Mode;

use crate::system::LockRequest;
use crate::workload::client::{Acquired, Client, TIMEOUT};
use crate::workload::grant::{Grant, TTL_MS};

/// A delay extends the client's timeout by this many round trips.
const DELAYED_TRIPS: u32 = 8;

/// The link rules of all teams.
pub(super) struct Links<'n> {
    network: &'n Proxies,
    rules: RefCell<Rules>,
}

impl<'n> Links<'n> {
    pub(super) fn new(network: &'n Proxies) -> Self {
        Links {
            network,
            rules: RefCell::default(),
        }
    }

    fn set(&self, client: &Client, outage: Outage, rule: Rule) {
        let mut rules = self.rules.borrow_mut();
        for node in client.shared.members() {
            let (node, client) = (End::Node(node), End::Client(client.number));
            let direction = match outage {
                Outage::DelayRequests(_) => (client, node),
                _ => (node, client),
            };
            rules.insert(direction, rule);
        }
        self.network.set(&rules);
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Outage {
    Pause,
    Disconnect,
    /// Delays responses, which widens the gaps between the round trips of one library call.
    Delay(Duration),
    /// Delays requests, so that one which the client sent in time arrives too late.
    DelayRequests(Duration),
}

pub(super) struct Stage<'s> {
    lock: String,
    /// The mode of the first holder.
    pub(super) mode: Mode,
    /// A mode that conflicts with `mode` and with itself.
    pub(super) rival_mode: Mode,
    pub(super) ttl_ms: Cell<u64>,
    /// Set by a script that wants to be repeated.
    pub(super) is_suspicious: Cell<bool>,
    links: &'s Links<'s>,
}

impl<'s> Stage<'s> {
    pub(super) fn new(lock: String, mode: Mode, links: &'s Links<'s>) -> Self {
        let rival_mode = if mode == Mode::Shared {
            Mode::Exclusive
        } else {
            mode
        };
        Stage {
            lock,
            mode,
            rival_mode,
            ttl_ms: Cell::new(TTL_MS),
            is_suspicious: Cell::new(false),
            links,
        }
    }

    /// Makes one attempt. Kills a client that blocks far longer than `wait_ms`.
    pub(super) async fn acquire(
        &self,
        client: &mut Client,
        mode: Mode,
        wait_ms: u64,
    ) -> Option<Grant> {
        let request = LockRequest {
            lock: self.lock.clone(),
            mode,
        };
        client
            .crash_after
            .get_or_insert(Duration::from_millis(wait_ms) + 3 * TIMEOUT);
        match client.request(request, self.ttl_ms.get(), wait_ms).await {
            Acquired::Granted(grant) => Some(grant),
            _ => None,
        }
    }

    /// Tries to take the lock from its holder, at least once, and for up to `limit`.
    pub(super) async fn poll(&self, client: &mut Client, limit: Duration) -> Option<Grant> {
        let began = Instant::now();
        loop {
            let grant = self.acquire(client, self.rival_mode, 0).await;
            if grant.is_some() || began.elapsed() >= limit {
                return grant;
            }
            client.pause(40, 60).await;
        }
    }

    /// Runs `work` while the client suffers an outage.
    pub(super) async fn during<T>(
        &self,
        outage: Outage,
        client: &mut Client,
        work: impl AsyncFnOnce(&mut Client) -> T,
    ) -> T {
        let delay = |least| Rule::Delay {
            least,
            jitter: Duration::ZERO,
        };
        let (name, rule) = match outage {
            Outage::Pause => ("pause-client", None),
            Outage::Disconnect => ("disconnect-client", Some(Rule::Reset)),
            Outage::Delay(least) => ("delay-client", Some(delay(least))),
            Outage::DelayRequests(least) => ("delay-requests", Some(delay(least))),
        };
        let switch = |client: &Client, is_on: bool| {
            let process = &client.shared.processes[client.number];
            let error = match rule {
                Some(rule) => {
                    self.links
                        .set(client, outage, if is_on { rule } else { Rule::Pass });
                    None
                }
                None if is_on => process.pause().err(),
                None => process.resume().err(),
            };
            let name = format!("{}{name}", if is_on { "" } else { "heal-" });
            let (target, error) = (
                format!("client {}", client.number),
                error.map(|it| it.to_string()),
            );
            client
                .shared
                .recorder
                .nemesis_on(Some(&self.lock), &name, &target, error.as_deref());
        };
        let timeout = client.timeout;
        if let Outage::Delay(trip) | Outage::DelayRequests(trip) = outage {
            client.timeout += trip * DELAYED_TRIPS;
        }
        switch(client, true);
        let result = work(client).await;
        switch(client, false);
        client.timeout = timeout;
        result
    }
}
