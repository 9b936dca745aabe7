//! Turns requests into commands and outcomes into responses.
//!
//! Each change takes the same three steps. Its route makes an [`Operation`]. [`Service::propose_for`] waits until the
//! command is replicated and applied. Then the route makes the response body from the [`EntryOutcome`]. `raft-core`
//! retries a proposal internally and never applies a command twice. Some requests do more, and have modules here. For
//! example, an acquire can wait in a queue.

mod acquire;
mod agenda;
mod authenticate;
mod compare;
mod delayed_requests;
mod deliveries;
mod heavy;
mod memory_limit;
mod open_delivery;
mod renew;

use std::sync::Arc;
use std::time::Instant;

use lock_api::{Consistency, ErrorCode, Position, Problem};
use lock_model::{Command, EntryOutcome, LockTable, ModelVersion, Operation, Response};
use parking_lot::Mutex;
use raft_core::{Node, ProposeError, TraceContext};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, info_span};

pub use self::acquire::{Asker, Denial};
pub use self::authenticate::invalid_token;
#[cfg(test)]
pub use self::compare::Holder;
pub use self::compare::{Decision, SeenLock, Taker};
use self::deliveries::Agendas;
pub use self::memory_limit::MemoryLimit;
pub use self::renew::RenewalPace;
use crate::cluster_clock::whole_ms;
use crate::events::{EventBroadcaster, Filter, Watch};
use crate::http::problem::{Failure, refused};
use crate::replica::machine::LockMachine;
use crate::replica::model_raise::LOWEST_SERVED;
use crate::replica::waiters::Waiters;
use crate::telemetry::metrics::AcquireMetrics;
use crate::telemetry::traces::current_context;
use crate::throttle::{Throttles, is_heavy};

/// How many backups a node can write at the same time. Each backup keeps a frozen state in memory.
const MAX_BACKUPS: usize = 2;

/// Returns the internal error for an outcome that the proposed command cannot have.
pub fn unexpected(what: &dyn std::fmt::Debug) -> Failure {
    Failure::internal(&format_args!(
        "unexpected outcome in the lock table: {what:?}"
    ))
}

fn fail_if_refused(outcome: EntryOutcome) -> Result<EntryOutcome, Failure> {
    match &outcome.response {
        Response::Refused(refusal) => Err(refused(refusal, outcome.position)),
        _ => Ok(outcome),
    }
}

pub struct Service {
    node: Arc<Node<LockMachine>>,
    /// HTTP requests that wait on this node for their grant.
    pub waiters: Waiters,
    agendas: Agendas,
    pub throttles: Arc<Throttles>,
    pub events: EventBroadcaster,
    /// The time at which the last successful linearizable read began.
    confirmed_at: Mutex<Option<Instant>>,
    /// The time at which the last tick for [`Service::change_locks`] was proposed. Locked while a tick is in flight.
    ticked_at: tokio::sync::Mutex<Option<Instant>>,
    last_catch_up: tokio::sync::Mutex<Option<authenticate::CatchUp>>,
    pub backups: Arc<Semaphore>,
    pub memory_limit: MemoryLimit,
    acquire_metrics: AcquireMetrics,
    stopping: CancellationToken,
}

impl Service {
    /// Creates the service. When `stopping` is cancelled, requests stop waiting for locks on this node. A request keeps
    /// its place in the queue if its client chose `lease` and `request_id`, because that client can repeat it on
    /// another node. All other waiting requests are withdrawn, because only this node knows their ids.
    pub fn new(
        node: Arc<Node<LockMachine>>,
        waiters: Waiters,
        events: EventBroadcaster,
        memory_limit: MemoryLimit,
        throttles: Arc<Throttles>,
        stopping: CancellationToken,
    ) -> Self {
        Self {
            node,
            waiters,
            agendas: Agendas::default(),
            throttles,
            events,
            confirmed_at: Mutex::new(None),
            ticked_at: tokio::sync::Mutex::new(None),
            last_catch_up: tokio::sync::Mutex::new(None),
            backups: Arc::new(Semaphore::new(MAX_BACKUPS)),
            memory_limit,
            acquire_metrics: AcquireMetrics::default(),
            stopping,
        }
    }

    pub fn node(&self) -> &Arc<Node<LockMachine>> {
        &self.node
    }

    /// Fails until this node may serve clients: it has the lock table, with a model version that it serves. That never
    /// changes back.
    pub fn check_open(&self) -> Result<(), Failure> {
        let detail = match self.read(LockTable::model_version) {
            Some(version) if version >= LOWEST_SERVED => return Ok(()),
            Some(version) => &format!(
                "this node has model version {}, and serves no client until a majority has stored the increase to {}; retry in \
                 a moment, or ask another node",
                u32::from(version),
                u32::from(LOWEST_SERVED)
            ),
            None => {
                "this node has not received the lock table yet; retry in a moment, or ask another node"
            }
        };
        let mut problem = Problem::new(ErrorCode::NoLeader, detail);
        problem.retry_after_ms = Some(200);
        Err(problem.into())
    }

    /// Calls `read` with this node's lock table. The table cannot change during the call.
    pub fn read<T>(&self, read: impl FnOnce(&LockTable) -> T) -> T {
        self.node.read(|machine| read(&machine.table))
    }

    /// Returns a copy of this node's lock table. Copying takes a microsecond, and reading the copy blocks nobody.
    pub fn table(&self) -> LockTable {
        self.read(LockTable::clone)
    }

    /// Watches the events after the position `after`. This node must have applied that position already.
    pub fn watch(&self, filter: Filter, after: Position) -> Watch {
        let node = self.node().clone();
        let copy = Arc::new(move || node.read(|machine| machine.table.clone()));
        Watch::new(self.events.clone(), copy, filter, after)
    }

    /// Returns a future that completes when this node loses its leader or stops. Clients must then continue their event
    /// streams on another node.
    pub fn end_of_streams(&self) -> impl Future<Output = ()> + Send + use<> {
        let (mut losses, stopping) = (self.node.watch_leader_losses(), self.stopping.clone());
        async move {
            tokio::select! {
                _ = losses.changed() => {}
                () = stopping.cancelled() => {}
            }
        }
    }

    /// After a restore from a backup, the cluster grants no locks for some time. Returns how many milliseconds of this
    /// time are left, or `None` if no time is left.
    pub fn restore_hold_ms(&self) -> Option<u64> {
        self.read(|table| Some(table.clock().ms_until(table.restore_hold_until()?)))
    }

    /// Proposes an operation of this node, and waits until it is applied. Returns an error if the lock table refuses it.
    pub async fn propose(
        &self,
        operation: Operation,
        deadline: Instant,
    ) -> Result<EntryOutcome, Failure> {
        fail_if_refused(self.commit(&operation.into(), deadline).await?)
    }

    /// Like [`Self::propose`], but a refusal is an outcome like any other.
    async fn commit(&self, command: &Command, deadline: Instant) -> Result<EntryOutcome, Failure> {
        let _reserved = self.reserve_memory(command, deadline).await?;
        Ok(self.submit(command, deadline, current_context()).await?)
    }

    /// Passes a command to Raft. No application waits for the routine commands of idle clients, so they share entries.
    async fn submit(
        &self,
        command: &Command,
        deadline: Instant,
        trace: Option<TraceContext>,
    ) -> Result<EntryOutcome, ProposeError> {
        let operation = &command.operation;
        let is_routine =
            |table: &LockTable| table.is_routine(operation) && !is_heavy(table.work_of(operation));
        let applied = if self.read(is_routine) {
            self.node.propose_routine(command, deadline, trace).await
        } else {
            self.node.propose_traced(command, deadline, trace).await
        };
        Ok(applied?.response)
    }

    /// Checks that the lock table has model version `needed` or newer. A command must not be proposed before the table
    /// has the model version of that command, because a node with an older build would stop.
    async fn require_version(
        &self,
        needed: ModelVersion,
        deadline: Instant,
    ) -> Result<(), Failure> {
        if self.read(|table| table.has_version(needed)) {
            return Ok(());
        }
        // This node may not have applied the newest model version yet.
        self.node.read_barrier(deadline).await?;
        let (checked, position) =
            self.read(|table| (table.check_version(needed), table.last_position()));
        checked.map_err(|refusal| refused(&refusal, position))
    }

    /// Waits until this node's state is as fresh as requested.
    ///
    /// For a stale read, returns the maximum age of the state in milliseconds, if this age is known.
    pub async fn wait_for_consistency(
        &self,
        consistency: Consistency,
        min_position: Option<Position>,
        deadline: Instant,
    ) -> Result<Option<u64>, Failure> {
        if let Some(position) = min_position {
            self.node.wait_applied(position.index, deadline).await?;
        }
        match consistency {
            Consistency::Linearizable => {
                let began = Instant::now();
                let confirmed = self.node.read_barrier(deadline);
                confirmed.instrument(info_span!("confirm leader")).await?;
                let mut confirmed_at = self.confirmed_at.lock();
                *confirmed_at = (*confirmed_at).max(Some(began));
                Ok(None)
            }
            Consistency::Stale => {
                let confirmed_at = *self.confirmed_at.lock();
                Ok(confirmed_at.map(|at| whole_ms(at.elapsed())))
            }
        }
    }
}

/// With a shorter TTL, a lease can expire during a failover, which takes about a second.
const SHORT_TTL_MS: u64 = 5_000;

pub fn ttl_warning(ttl_ms: u64) -> Option<String> {
    (ttl_ms < SHORT_TTL_MS).then(|| {
        format!(
            "with a TTL below {SHORT_TTL_MS} ms, the lease can expire while the cluster elects a new \
             leader"
        )
    })
}

#[cfg(test)]
pub mod tests {
    use lock_api::{LeaseSecret, Metadata};
    use lock_model::{ClusterId, FencingToken, Owner, Settings};
    use raft_core::{Config, Member, Start};
    use tokio::net::TcpListener;

    use super::*;
    use crate::cluster_clock::ClusterClock;
    use crate::replica::node_context::NodeContext;

    pub const PATIENCE: std::time::Duration = std::time::Duration::from_secs(30);

    pub async fn cluster(folder: &std::path::Path, model_version: ModelVersion) -> Arc<Service> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let member = Member::new("n1", listener.local_addr().unwrap().to_string());
        raft_core::bootstrap_alone(folder, member.clone())
            .await
            .unwrap();
        let context = NodeContext::default();
        let machine = LockMachine::new(context.clone());
        let clock = ClusterClock::new(context.clock.clone());
        let config = Config::new(folder, member, Start::Existing);
        let node = Node::open(config, listener, machine, clock).await.unwrap();
        let bootstrap = Operation::Bootstrap {
            cluster_id: ClusterId([1; 16]),
            token_floor: FencingToken(0),
            settings: Settings::default(),
            model_version,
        };
        node.propose(&bootstrap.into(), Instant::now() + PATIENCE)
            .await
            .unwrap();
        let events = EventBroadcaster::new(context.new_events, context.event_notes, "");
        let (node, stopping) = (Arc::new(node), CancellationToken::new());
        let (waiters, no_limit) = (context.waiters, MemoryLimit::new(0));
        Arc::new(Service::new(
            node,
            waiters,
            events,
            no_limit,
            context.throttles,
            stopping,
        ))
    }

    /// Creates a lease that can exist without locks.
    pub async fn open_lease(service: &Service, ttl_ms: u64) -> LeaseSecret {
        let secret = LeaseSecret::from_bytes(rand::random());
        let open = Operation::OpenLease {
            lease: secret.id(),
            ttl_ms,
            owner: Owner::default(),
            metadata: Metadata::default(),
        };
        let deadline = Instant::now() + PATIENCE;
        service.propose(open, deadline).await.unwrap();
        secret
    }
}
