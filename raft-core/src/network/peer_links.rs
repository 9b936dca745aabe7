//! Keeps one connection to each peer, shared by proposals, reads and status requests. Replication uses separate links.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout, timeout_at};

use super::connection::{CallError, Connection, Dialer};
use super::frame::Trailer;
use super::messages::{ForwardedProposal, Reply, Request};
use super::receipts::SlowFrames;
use crate::error::ProposeError;
use crate::status::NodeProgress;
use crate::timing::Timing;
use crate::types::NodeId;

/// More than fits into one packet, even on networks with jumbo frames.
const LARGE_REQUEST_BYTES: usize = 10_000;

/// A connection to one member. It is opened when it is first needed, and opened again after it is lost.
pub(crate) struct PeerLink {
    dialer: Dialer,
    to: NodeId,
    /// The address to use if the newest known membership does not include the node.
    address: String,
    state: tokio::sync::Mutex<LinkState>,
}

#[derive(Default)]
struct LinkState {
    open: Option<Arc<Connection>>,
    /// Connecting is a task of its own, so that it continues when a call times out. If every call began to connect
    /// again, calls with a short deadline would never reach a distant peer.
    connecting: Option<JoinHandle<io::Result<Connection>>>,
}

impl PeerLink {
    /// Returns the open connection, or opens one. Cancellation safe.
    pub async fn connection(&self) -> Result<Arc<Connection>, CallError> {
        let mut state = self.state.lock().await;
        if let Some(open) = &state.open
            && open.is_usable(
                self.dialer
                    .timing
                    .for_member(self.to)
                    .dead_connection_timeout,
            )
        {
            return Ok(open.clone());
        }
        state.open = None;
        let connecting = state.connecting.get_or_insert_with(|| {
            let (dialer, to) = (self.dialer.clone(), self.to);
            let address = dialer
                .addresses
                .address_of(to)
                .unwrap_or_else(|| self.address.clone());
            tokio::spawn(async move { dialer.connect(&address, to).await })
        });
        let connected = connecting.await;
        state.connecting = None;
        let connected = connected.map_err(io::Error::other).flatten();
        let connection = Arc::new(connected.map_err(CallError::NotSent)?);
        Ok(state.open.insert(connection).clone())
    }

    /// Calls the peer within `limit`, after connecting if necessary.
    pub async fn call(&self, request: &Request, limit: Duration) -> Result<Reply, CallError> {
        let end = Instant::now() + limit;
        let connection = timeout_at(end, self.connection())
            .await
            .map_err(|_| CallError::NotSent(io::ErrorKind::TimedOut.into()))??;
        let called = timeout_at(end, connection.call(request, limit)).await;
        called.unwrap_or(Err(CallError::TimedOut(limit)))
    }

    /// Whether the peer answers a request that fills whole packets, within `limit`.
    pub async fn answers_large_request(&self, limit: Duration) -> bool {
        let answered = async {
            let connection = self.connection().await.ok()?;
            let sent = connection.send_padded(&Request::Status, LARGE_REQUEST_BYTES);
            sent.await.ok()?.wait().await
        };
        matches!(timeout(limit, answered).await, Ok(Some(_)))
    }
}

pub(crate) struct PeerLinks {
    dialer: Dialer,
    links: Mutex<BTreeMap<NodeId, Arc<PeerLink>>>,
}

impl PeerLinks {
    pub fn new(dialer: Dialer) -> Self {
        Self {
            dialer,
            links: Mutex::default(),
        }
    }

    pub fn timing(&self) -> Timing {
        self.dialer.timing.get()
    }

    pub fn slow_frames(&self) -> &SlowFrames {
        &self.dialer.slow_frames
    }

    /// How long `member` has for a reply.
    pub fn reply_timeout(&self, member: NodeId) -> Duration {
        self.dialer
            .timing
            .for_member(member)
            .dead_connection_timeout
    }

    /// The link to a member or to the leader; `None` for other nodes.
    pub fn link_to(&self, node: NodeId) -> Option<Arc<PeerLink>> {
        match self.dialer.addresses.address_of(node) {
            Some(address) => Some(self.shared_link(node, &address)),
            // A leader that removes itself leads for two more commits.
            None if self.dialer.addresses.leader() == Some(node) => {
                self.links.lock().get(&node).cloned()
            }
            None => None,
        }
    }

    /// Sends a proposal to `leader`. Drops `held` when the proposal has left this node's memory.
    ///
    /// If the result is `None`, or the outer future is dropped, the proposal was certainly not sent. The inner future
    /// returns the leader's rejection of a proposal that is in no log and never will be, or `None` if the connection is
    /// lost. The leader does not confirm a proposal: this node learns the outcome when it applies the entry.
    pub async fn forward(
        &self,
        leader: NodeId,
        proposal: ForwardedProposal,
        trailer: Trailer,
        held: Arc<dyn Send + Sync>,
    ) -> Option<impl Future<Output = Option<ProposeError>> + use<>> {
        let connection = self.link_to(leader)?.connection().await.ok()?;
        let request = Request::Propose(proposal);
        let sent = connection.send_proposal(&request, trailer, held);
        let mut answer = sent.await.ok()?;
        Some(async move {
            // Keeps the connection open for the answer.
            let _connection = connection;
            match answer.wait().await? {
                Reply::NotProposed => Some(ProposeError::NotProposed),
                Reply::Overloaded => Some(ProposeError::Overloaded),
                Reply::DiskFull => Some(ProposeError::DiskFull),
                _ => None,
            }
        })
    }

    /// Asks a member for its progress. `None` if it does not answer within `limit`.
    pub async fn progress_of(&self, member: NodeId, limit: Duration) -> Option<NodeProgress> {
        match self.link_to(member)?.call(&Request::Status, limit).await {
            Ok(Reply::Status { progress, .. }) => Some(progress),
            _ => None,
        }
    }

    /// Calls a member on a new connection. Use it for a request whose answer takes long, or that an older build may not
    /// know: such a build closes the connection.
    pub async fn call_apart(
        &self,
        member: NodeId,
        request: &Request,
        limit: Duration,
    ) -> Result<Reply, CallError> {
        self.link_apart(member)?.call(request, limit).await
    }

    /// Like [`call_apart`](Self::call_apart), with [`Connection::call_while_responsive`].
    pub async fn call_apart_while_responsive(
        &self,
        member: NodeId,
        request: &Request,
        silence: Duration,
    ) -> Result<Reply, CallError> {
        let connection = self.link_apart(member)?.connection().await?;
        connection.call_while_responsive(request, silence).await
    }

    fn link_apart(&self, member: NodeId) -> Result<PeerLink, CallError> {
        let no_member = || CallError::NotSent(io::Error::other("the node is not a member"));
        let address = self
            .dialer
            .addresses
            .address_of(member)
            .ok_or_else(no_member)?;
        Ok(self.new_link(member, &address))
    }

    /// Returns the shared link to a node. `address` is used if the membership does not include the node.
    pub fn shared_link(&self, node: NodeId, address: &str) -> Arc<PeerLink> {
        let mut links = self.links.lock();
        let link = links.entry(node);
        link.or_insert_with(|| Arc::new(self.new_link(node, address)))
            .clone()
    }

    /// Creates a link for appends and snapshots.
    pub(super) fn new_replication_link(&self, node: NodeId, address: &str) -> PeerLink {
        PeerLink {
            dialer: self.dialer.for_replication(),
            ..self.new_link(node, address)
        }
    }

    /// Creates a link that is not shared with other callers.
    pub fn new_link(&self, node: NodeId, address: &str) -> PeerLink {
        PeerLink {
            dialer: self.dialer.clone(),
            to: node,
            address: address.to_owned(),
            state: tokio::sync::Mutex::default(),
        }
    }
}
