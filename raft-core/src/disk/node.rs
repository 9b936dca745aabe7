//! A running node whose state machine is on disk.

use std::ops::Deref;
use std::panic::resume_unwind;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::timeout_at;

use super::store::Store;
use super::{DiskError, DiskStateMachine};
use crate::config::Config;
use crate::consensus::apply::Machine;
use crate::consensus::pending::Applied;
use crate::error::{ProposeError, ReadError, WaitError};
use crate::failure::StartError;
use crate::machine::Stamper;
use crate::node::{RaftNode, StateChanges};
use crate::sessions::{CommandId, SessionError, SessionId, SessionProposer};

/// Far below tokio's 512 threads for blocking work, which the node needs too.
const MAX_CONCURRENT_READS: usize = 64;

/// Like [`Node`](crate::Node), for a [`DiskStateMachine`], and always with sessions. The methods for read barriers,
/// membership, backups and stopping are in [`RaftNode`].
pub struct DiskNode<M> {
    node: RaftNode,
    store: Arc<Store<M>>,
    reads: Arc<Semaphore>,
}

impl<M> Deref for DiskNode<M> {
    type Target = RaftNode;

    fn deref(&self) -> &RaftNode {
        &self.node
    }
}

impl<M: DiskStateMachine> DiskNode<M> {
    /// Starts a node, like [`Node::open`](crate::Node::open).
    ///
    /// `open_machine` opens the machine's files in a directory, or creates an empty state if there are none. The node
    /// calls it now, and after each [`restore`](DiskStateMachine::restore). The directory is below `state` in the data
    /// directory.
    ///
    /// # Errors
    /// Also [`DataFault::Damaged`](crate::DataFault::Damaged) if the machine's files are missing, belong to another node
    /// or cluster, or are older than the start of the log.
    pub async fn open(
        config: Config,
        listener: TcpListener,
        open_machine: impl Fn(&Path) -> Result<M, DiskError> + Send + Sync + 'static,
        stamper: impl Stamper,
    ) -> Result<Self, StartError> {
        let store = Arc::new(Store::new(&config.data_directory, Box::new(open_machine)));
        let machine = Machine::OnDisk(store.clone());
        let node = RaftNode::start(config, listener.into(), machine, Box::new(stamper)).await?;
        let reads = Arc::new(Semaphore::new(MAX_CONCURRENT_READS));
        Ok(Self { node, store, reads })
    }

    /// Proposes a command without a session, like [`Node::propose`](crate::Node::propose).
    pub async fn propose(
        &self,
        command: M::Command,
        deadline: Instant,
    ) -> Result<Applied<M::Response>, ProposeError> {
        self.sessions().without_session(command, deadline).await
    }

    /// See [`Node::open_session`](crate::Node::open_session).
    pub async fn open_session(&self, deadline: Instant) -> Result<SessionId, ProposeError> {
        self.sessions().open(M::SESSION_LIMIT, deadline).await
    }

    /// See [`Node::propose_in_session`](crate::Node::propose_in_session).
    pub async fn propose_in_session(
        &self,
        id: CommandId,
        command: M::Command,
        deadline: Instant,
    ) -> Result<Applied<M::Response>, SessionError> {
        self.sessions().in_session(id, command, deadline).await
    }

    /// See [`Node::close_session`](crate::Node::close_session).
    pub async fn close_session(
        &self,
        session: SessionId,
        deadline: Instant,
    ) -> Result<(), ProposeError> {
        self.sessions().close(session, deadline).await
    }

    fn sessions(&self) -> SessionProposer<'_, M::Command> {
        SessionProposer {
            node: self,
            priority: M::priority,
            version_of: M::version_of,
        }
    }

    /// Calls `read` with this node's machine, on a thread that may block. The read is linearizable only after a
    /// [`read_barrier`](RaftNode::read_barrier). It runs beside `apply`, so the machine must hide unfinished batches.
    ///
    /// # Errors
    /// [`ReadError::Behind`] if the read cannot begin before the deadline, because the node is installing a snapshot,
    /// or because 64 reads are running. The deadline does not limit `read` itself.
    pub async fn read<T: Send + 'static>(
        &self,
        deadline: Instant,
        read: impl FnOnce(&M) -> T + Send + 'static,
    ) -> Result<T, ReadError> {
        let store = self.store.clone();
        let turn = async {
            let permit = self.reads.clone().acquire_owned().await;
            (permit, store.readable.clone().read_owned().await)
        };
        let turn = timeout_at(deadline.into(), turn).await;
        let (permit, machine) = turn.map_err(|_| ReadError::Behind)?;
        let reading = tokio::task::spawn_blocking(move || {
            let result = machine.as_deref().map(read);
            // The store keeps the directory locked, so it goes last.
            drop((machine, permit, store));
            result
        });
        match reading.await {
            Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
            result => result.ok().flatten().ok_or(ReadError::Behind),
        }
    }

    /// Like [`Node::wait_for_state`](crate::Node::wait_for_state). Each call of `find` is a [`read`](Self::read), and no
    /// thread is used between two calls.
    pub async fn wait_for_state<T: Send + 'static>(
        &self,
        deadline: Instant,
        mut find: impl FnMut(&M) -> Option<T> + Send + 'static,
    ) -> Result<T, WaitError> {
        let mut changes = StateChanges::new(self, deadline);
        loop {
            changes.next().await?;
            match self.read(deadline, |machine| (find(machine), find)).await {
                Ok((Some(found), _)) => return Ok(found),
                Ok((None, returned)) => find = returned,
                // The machine of a failed installation is gone before the node knows why.
                Err(_) if Instant::now() < deadline => return Err(WaitError::Stopped),
                Err(_) => return Err(changes.timeout_error()),
            }
        }
    }
}
