//! Turns requests into commands and outcomes into responses.
//!
//! Each change takes the same three steps. Its route makes a [`Command`]. [`Service::propose`] waits until the command
//! is replicated and applied. Then the route makes the response body from the [`EntryOutcome`]. `raft-core` retries a
//! proposal internally and never applies a command twice. Some requests do more, and have modules here. For example, an
//! acquire can wait in a queue.

mod acquire;
mod attempts;
mod compare;
mod leader_loss;
mod lost_nodes;
mod renew;

use std::sync::Arc;
use std::time::{Duration, Instant};

use lock_api::{Consistency, Position};
use lock_model::{Command, EntryOutcome, LockTable, ModelVersion, Refusal, Response};
use parking_lot::Mutex;
use raft_core::Node;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, info_span};

pub use self::acquire::cancel_command;
use self::attempts::EndedAttempts;
#[cfg(test)]
pub use self::compare::Holder;
pub use self::compare::{SeenLock, Taker};
use crate::cluster_clock::whole_ms;
use crate::events::{EventBroadcaster, Filter, Watch};
use crate::machine::LockMachine;
use crate::planted_bugs::{ServiceBug, is_planted};
use crate::problem::{Failure, refused};
use crate::traces::current_context;
use crate::waiters::Waiters;

/// Backups that a node writes at the same time. Each keeps a frozen state in memory.
const MAX_BACKUPS: usize = 2;
/// How long a node checks whether an access token that it does not know is new.
const TOKENS_TIMEOUT: Duration = Duration::from_secs(2);

/// An outcome that does not belong to its command.
pub fn unexpected(what: &dyn std::fmt::Debug) -> Failure {
    Failure::internal(&format_args!(
        "unexpected outcome in the lock table: {what:?}"
    ))
}

pub struct Service {
    node: Arc<Node<LockMachine>>,
    /// HTTP requests that wait on this node for their grant.
    pub waiters: Waiters,
    ended_attempts: EndedAttempts,
    pub events: EventBroadcaster,
    /// When the last successful linearizable read began.
    confirmed_at: Mutex<Option<Instant>>,
    /// A permit for each backup that this node can write at the same time.
    pub backups: Arc<Semaphore>,
    stopping: CancellationToken,
    leader_losses: watch::Sender<()>,
}

impl Service {
    /// `stopping` is cancelled when this node stops. Then, clients that wait for locks continue on another node, in the
    /// same places, if they chose the ids of their requests. Other requests are cancelled, because nobody else knows
    /// their ids.
    pub fn new(
        node: Arc<Node<LockMachine>>,
        waiters: Waiters,
        events: EventBroadcaster,
        stopping: CancellationToken,
    ) -> Self {
        Self {
            node,
            waiters,
            ended_attempts: EndedAttempts::default(),
            events,
            confirmed_at: Mutex::new(None),
            backups: Arc::new(Semaphore::new(MAX_BACKUPS)),
            stopping,
            leader_losses: watch::Sender::new(()),
        }
    }

    pub fn node(&self) -> &Arc<Node<LockMachine>> {
        &self.node
    }

    /// Reads this node's lock table, which cannot change meanwhile.
    pub fn read<T>(&self, read: impl FnOnce(&LockTable) -> T) -> T {
        self.node.read(|machine| read(&machine.table))
    }

    /// A copy of this node's lock table. It takes a microsecond, and nobody has to wait while it is read.
    pub fn table(&self) -> LockTable {
        self.read(LockTable::clone)
    }

    /// Watches the events after a position, which this node must have applied.
    pub fn watch(&self, filter: Filter, after: Position) -> Watch {
        let node = self.node.clone();
        let copy = Arc::new(move || node.read(|machine| machine.table.clone()));
        Watch::new(self.events.clone(), copy, filter, after)
    }

    /// For how long this node's state grants no lock because the cluster was restored from a backup, in
    /// milliseconds.
    pub fn restore_hold_ms(&self) -> Option<u64> {
        self.read(|table| Some(table.clock().ms_until(table.restore_hold_until()?)))
    }

    /// Has the command replicated and applied. A refusal by the lock table is a failure.
    pub async fn propose(
        &self,
        command: &Command,
        deadline: Instant,
    ) -> Result<EntryOutcome, Failure> {
        let proposed = self
            .node
            .propose_traced(command, deadline, current_context());
        let outcome = proposed.await?.response;
        match &outcome.response {
            Response::Refused(refusal) => Err(refused(refusal, outcome.position)),
            _ => Ok(outcome),
        }
    }

    /// Fails unless the state accepts the commands of this model version. Others must not be proposed: a
    /// node with an older build would stop.
    pub async fn require(&self, needed: ModelVersion, deadline: Instant) -> Result<(), Failure> {
        if self.read(LockTable::model_version) >= Some(needed) {
            return Ok(());
        }
        // This node may be behind.
        self.node.read_barrier(deadline).await?;
        let (version, position) = self.read(|table| (table.model_version(), table.last_position()));
        let needed: Refusal = match version {
            Some(version) if version >= needed => return Ok(()),
            Some(_) => Refusal::NeedsModelVersion {
                needed: needed.into(),
            },
            None => Refusal::NotBootstrapped,
        };
        Err(refused(&needed, position))
    }

    /// Waits until this node has applied every change of the access tokens that was acknowledged before.
    pub async fn catch_up_with_tokens(&self) -> Result<(), Failure> {
        let version = self.read(LockTable::model_version);
        if version.is_none_or(|version| version >= ModelVersion::V6) {
            let deadline = Instant::now() + TOKENS_TIMEOUT;
            self.node.read_barrier(deadline).await?;
        }
        Ok(())
    }

    /// Waits until this node's state is as fresh as requested.
    ///
    /// For a stale read, returns how old the state can be, in milliseconds, if that is known.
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
            Consistency::Linearizable if is_planted(ServiceBug::ReadsWithoutReadIndex) => Ok(None),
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
    use lock_model::{ClusterId, Owner, Settings, Token};
    use raft_core::{Config, Member, Start};
    use tokio::net::TcpListener;

    use super::*;
    use crate::cluster_clock::ClusterClock;
    use crate::node_context::NodeContext;

    pub const PATIENCE: Duration = Duration::from_secs(30);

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
        let node = Node::start(config, listener, machine, clock).await.unwrap();
        let bootstrap = Command::Bootstrap {
            cluster_id: ClusterId([1; 16]),
            token_floor: Token(0),
            settings: Settings::default(),
            model_version,
        };
        node.propose(&bootstrap, Instant::now() + PATIENCE)
            .await
            .unwrap();
        let events = EventBroadcaster::new(context.new_events, "");
        let (node, stopping) = (Arc::new(node), CancellationToken::new());
        Arc::new(Service::new(node, context.waiters, events, stopping))
    }

    /// Creates a lease that can exist without locks.
    pub async fn open_lease(service: &Service, ttl_ms: u64) -> LeaseSecret {
        let secret = LeaseSecret::from_bytes(rand::random());
        let open = Command::OpenLease {
            lease: secret.id(),
            ttl_ms,
            owner: Owner::default(),
            metadata: Metadata::default(),
        };
        let deadline = Instant::now() + PATIENCE;
        service.propose(&open, deadline).await.unwrap();
        secret
    }
}
