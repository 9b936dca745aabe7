//! Lends clients to trials. It adds spare clients while the machine has room, and warms each client up before its next trial.

use std::time::Duration;

use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use itertools::Itertools;
use tokio::time::{Instant, timeout_at};

use super::{Trial, try_other_lock};
use crate::workload::Client;
use crate::workload::client::{START_TIMEOUT, TIMEOUT};

/// How long a client retries to acquire a free lock. A JVM on a busy machine can need half of this.
const WARM_UP_LIMIT: Duration = Duration::from_secs(60);
/// So many spare clients start at once, and none while twice as many clients are warming up.
const GROWTH: usize = 6;

pub(super) struct Pool {
    pub(super) idle: Vec<Client>,
    warming: FuturesUnordered<LocalBoxFuture<'static, Result<Client, Client>>>,
    /// The spare clients that have no process.
    stopped: Vec<Client>,
    unusable: Vec<Client>,
    /// The clients with a lower number are no spares. Trials may always use so many.
    regular: usize,
    lent: usize,
    running_spares: usize,
    has_room: bool,
    deadline: Instant,
}

impl Pool {
    pub(super) fn new(clients: Vec<Client>, deadline: Instant) -> Self {
        let regular = clients.first().map_or(0, |it| it.shared.workload_clients);
        let (spares, others): (Vec<_>, Vec<_>) =
            clients.into_iter().partition(|it| it.number >= regular);
        let mut pool = Pool {
            idle: Vec::new(),
            warming: FuturesUnordered::new(),
            stopped: spares.into_iter().rev().collect(),
            unusable: Vec::new(),
            regular,
            lent: 0,
            running_spares: 0,
            has_room: false,
            deadline,
        };
        pool.warm_up(others);
        pool
    }

    pub(super) fn is_warming(&self) -> bool {
        !self.warming.is_empty()
    }

    pub(super) fn has_running_spares(&self) -> bool {
        self.running_spares > 0
    }

    /// Before an outage, the machine's load comes from the reconnections after the last one, so it does not count.
    pub(super) fn lend(&mut self, trial: Trial) -> Option<Vec<Client>> {
        let (count, has_room) = (trial.clients(), self.has_room || trial.hits_server());
        if count > self.idle.len() || self.lent + count > self.regular && !has_room {
            return None;
        }
        self.lent += count;
        self.idle.sort_by_key(|it| it.number);
        Some(self.idle.drain(..count).collect())
    }

    pub(super) fn take_back(&mut self, clients: Vec<Client>) {
        self.lent -= clients.len();
        self.warm_up(clients);
    }

    /// Call this when the server has restarted, because the idle clients have lost their connections too.
    pub(super) fn reconnect(&mut self) {
        let idle = std::mem::take(&mut self.idle);
        self.warm_up(idle);
    }

    fn warm_up(&mut self, clients: Vec<Client>) {
        let warming = clients
            .into_iter()
            .map(|it| warm_up(it, self.deadline).boxed_local());
        self.warming.extend(warming);
    }

    /// Waits until a client has warmed up, or has given up. This is cancel safe.
    pub(super) async fn next_warm_up(&mut self) {
        match self.warming.next().await {
            Some(Ok(client)) => self.idle.push(client),
            Some(Err(client)) => {
                self.running_spares -= usize::from(client.number >= self.regular);
                self.unusable.push(client);
            }
            None => std::future::pending().await,
        }
    }

    /// Starts spare clients if the machine has room, and if they are wanted.
    pub(super) async fn grow(&mut self, has_room: bool, is_wanted: bool) {
        self.has_room = has_room;
        if has_room && is_wanted && self.idle.len() < GROWTH && self.warming.len() < 2 * GROWTH {
            let mut spares = self
                .stopped
                .split_off(self.stopped.len().saturating_sub(GROWTH));
            for spare in &mut spares {
                spare.start().await;
            }
            self.running_spares += spares.len();
            self.warm_up(spares);
        }
    }

    pub(super) async fn stop_idle_spares(&mut self) {
        for mut spare in self.idle.extract_if(.., |it| it.number >= self.regular) {
            spare.stop().await;
            self.running_spares -= 1;
            self.stopped.push(spare);
        }
    }

    /// Waits for the warm-ups, stops the spare clients, and returns the others in the order of their numbers.
    pub(super) async fn finish(mut self) -> Vec<Client> {
        while self.is_warming() {
            // A client may be waiting for a connection that a spare one occupies.
            self.stop_idle_spares().await;
            self.next_warm_up().await;
        }
        self.stop_idle_spares().await;
        let clients = self.idle.into_iter().chain(self.unusable);
        let regular = clients.filter(|it| it.number < self.regular);
        regular.sorted_by_key(|it| it.number).collect()
    }
}

/// Returns `Ok` once the client has no leases, and is connected to a node that grants locks.
#[expect(clippy::result_large_err, reason = "both variants are the client")]
async fn warm_up(mut client: Client, deadline: Instant) -> Result<Client, Client> {
    if client.is_waiting() || client.shared.open_leases.lock().has_any(client.number) {
        client.crash().await;
    }
    client.timeout = START_TIMEOUT;
    client.take_turn();
    let attempts = async {
        let mut failures = Vec::new();
        while try_other_lock(&mut client).await.is_none() {
            failures.push(Instant::now());
            if failures[0].elapsed() > WARM_UP_LIMIT || client.shared.failed_clients().is_some() {
                return false;
            }
            // An adapter may never replace its broken connection or expired session.
            if failures.len() == 10 {
                client.crash().await;
            }
            client.switch_node();
            client.pause(100, 300).await;
        }
        true
    };
    let is_warm = timeout_at(deadline, attempts).await == Ok(true);
    client.timeout = TIMEOUT;
    if is_warm {
        return Ok(client);
    }
    client.stop().await;
    if client.number < client.shared.workload_clients {
        client.start().await;
    }
    Err(client)
}
