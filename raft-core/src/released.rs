//! Names of released builds that have been replaced. They are hidden from the documentation, and stay so that programs
//! written against those builds keep working.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::net::TcpListener;

use crate::cluster::backup::BackupInfo;
use crate::cluster::bootstrap::bootstrap_alone;
use crate::config::Config;
use crate::error::{BackupError, ReadError};
use crate::failure::StartError;
use crate::inspection::{self, Inspection};
use crate::liveness::Liveness;
use crate::machine::{Stamper, StateMachine};
use crate::membership::{Membership, MembershipChange, MembershipError, MembershipVersion};
use crate::node::{Node, RaftNode};
use crate::status::{MetricsReceiver, NodeProgress, Status};
use crate::types::{ClusterId, Member, NodeId};

pub use crate::cluster::bootstrap::Bootstrapped as Founded;

/// Replaced by [`bootstrap_alone`].
pub async fn found_alone(
    data_directory: impl Into<PathBuf>,
    member: Member,
) -> Result<Founded, StartError> {
    bootstrap_alone(data_directory, member).await
}

/// Like [`Config::check`], but fails like [`Node::start`].
pub fn check_start(config: &Config) -> Result<Option<String>, StartError> {
    config.check().map_err(StartError::into_general)
}

/// Like [`verify`](crate::verify), but does not check that a state machine can read the commands and the snapshot.
pub fn inspect(directory: &Path) -> Result<Inspection, StartError> {
    inspection::verify_with(directory, &mut |_, _| Ok(()), &mut |_| Ok(()))
}

/// Follows what Raft knows of a node's status. [`RaftNode::status`] also has the node's health and all its failures.
#[derive(Clone)]
pub struct StatusWatch {
    metrics: MetricsReceiver,
    liveness: Arc<Liveness>,
}

impl StatusWatch {
    /// The status now.
    pub fn current(&self) -> Status {
        self.liveness.status(&self.metrics.borrow_watched())
    }

    /// Waits for a change since the last call. Returns `false` when the node is gone. Cancellation safe.
    pub async fn changed(&mut self) -> bool {
        self.metrics.changed().await.is_ok()
    }
}

/// Gives [`Node`] methods that have moved to [`RaftNode`]. `Deref` finds `node.id()` there, but not `Node::id`.
macro_rules! forward {
    ($(fn $name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {$(
        #[doc(hidden)]
        pub fn $name(&self, $($argument: $type),*) -> $result {
            RaftNode::$name(self, $($argument),*)
        }
    )*};
}

impl RaftNode {
    /// Like [`wait_for_failure`](Self::wait_for_failure), but returns only the message.
    #[doc(hidden)]
    pub async fn failed(&self) -> String {
        self.wait_for_failure().await.to_string()
    }
}

impl<M: StateMachine> Node<M> {
    /// Like [`open`](Self::open), but reports a situation only as [`StartError::Configuration`],
    /// [`StartError::NotAMember`] or [`StartError::Raft`], with its message.
    #[doc(hidden)]
    pub async fn start(
        config: Config,
        listener: TcpListener,
        machine: M,
        stamper: impl Stamper,
    ) -> Result<Self, StartError> {
        Self::open(config, listener, machine, stamper)
            .await
            .map_err(StartError::into_general)
    }

    #[doc(hidden)]
    pub fn watch(&self) -> StatusWatch {
        StatusWatch {
            metrics: self.raft.metrics(),
            liveness: self.liveness.clone(),
        }
    }

    forward! {
        fn id() -> NodeId;
        fn cluster_id() -> ClusterId;
        fn status() -> Status;
        fn is_leader() -> bool;
        fn membership() -> Membership;
        fn failed() -> impl Future<Output = String> + Send;
        fn progress_of(member: NodeId, limit: Duration) -> impl Future<Output = Option<NodeProgress>> + Send;
        fn read_barrier(deadline: Instant) -> impl Future<Output = Result<(), ReadError>> + Send;
        fn wait_applied(index: u64, deadline: Instant) -> impl Future<Output = Result<(), ReadError>> + Send;
        fn change_membership(change: MembershipChange, expected: Option<MembershipVersion>, deadline: Instant)
            -> BoxFuture<'_, Result<Membership, MembershipError>>;
        fn transfer_leadership(to: Option<NodeId>, deadline: Instant) -> BoxFuture<'_, Result<NodeId, MembershipError>>;
        fn resign() -> BoxFuture<'_, ()>;
        fn backup(out: impl Write + Send + 'static, taken_unix_ms: u64, deadline: Instant)
            -> BoxFuture<'_, Result<BackupInfo, BackupError>>;
        fn trigger_snapshot() -> BoxFuture<'_, Result<(), String>>;
        fn stop() -> BoxFuture<'_, io::Result<()>>;
    }
}
