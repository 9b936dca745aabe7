//! Lets the leader end its replication to one follower, however well it progresses.
//!
//! openraft has no call for this. It releases the entries of a stream of appends, and chooses between entries and a snapshot
//! again, only after the network has returned an error. So [`Interruptible`] wraps the network, and returns one.

use std::future::pending;

use futures::{Stream, StreamExt, stream};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;

use crate::network::NetworkFactory;
use crate::storage::snapshots::SnapshotData;
use crate::types::{Member, NodeId, TypeConfig, Vote};

/// More than the followers of a cluster.
const QUEUE: usize = 256;

type C = TypeConfig;
type RpcResult<T> = Result<T, RPCError<C>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flow {
    Appends,
    Copy,
}

#[derive(Clone)]
pub(crate) struct Interruptions(broadcast::Sender<(NodeId, Flow)>);

impl Default for Interruptions {
    fn default() -> Self {
        Self(broadcast::Sender::new(QUEUE))
    }
}

impl Interruptions {
    /// Affects only what is running now.
    pub(super) fn interrupt(&self, follower: NodeId, flow: Flow) {
        // Without a receiver, nothing is running.
        let _ = self.0.send((follower, flow));
    }

    /// Waits for an interruption that comes after this call.
    fn next(&self, follower: NodeId, flow: Flow) -> BoxFuture<'static, NetworkError<C>> {
        let mut interruptions = self.0.subscribe();
        Box::pin(async move {
            loop {
                match interruptions.recv().await {
                    Ok(it) if it == (follower, flow) => break,
                    Ok(_) | Err(RecvError::Lagged(_)) => {}
                    Err(RecvError::Closed) => pending().await,
                }
            }
            let why = "this node's disk has no room to keep the log for a follower that is so slow";
            tracing::warn!(peer = %follower, "{why}; it gets the newest snapshot instead");
            NetworkError::from_string(why)
        })
    }
}

pub(crate) struct Interruptible {
    pub network: NetworkFactory,
    pub interruptions: Interruptions,
}

impl RaftNetworkFactory<C> for Interruptible {
    type Network = Client;

    async fn new_client(&mut self, target: NodeId, node: &Member) -> Client {
        Client {
            inner: self.network.new_client(target, node).await,
            target,
            interruptions: self.interruptions.clone(),
        }
    }

    /// Heartbeats hold nothing, so nobody can interrupt them.
    async fn new_heartbeat_client(&mut self, target: NodeId, node: &Member) -> Client {
        Client {
            inner: self.network.new_heartbeat_client(target, node).await,
            target,
            interruptions: Interruptions::default(),
        }
    }

    async fn new_snapshot_client(&mut self, target: NodeId, node: &Member) -> Client {
        Client {
            inner: self.network.new_snapshot_client(target, node).await,
            target,
            interruptions: self.interruptions.clone(),
        }
    }
}

pub(crate) struct Client {
    inner: <NetworkFactory as RaftNetworkFactory<C>>::Network,
    target: NodeId,
    interruptions: Interruptions,
}

impl RaftNetworkV2<C> for Client {
    type SnapshotData = SnapshotData;

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<C>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<C>> + Send + Unpin + 'static,
    {
        let mut interrupted = self.interruptions.next(self.target, Flow::Appends);
        Box::pin(async move {
            let replies = tokio::select! {
                biased;
                error = &mut interrupted => return Err(error.into()),
                replies = self.inner.stream_append(input, option) => replies?,
            };
            let replies = stream::unfold(Some((replies, interrupted)), async |running| {
                let (mut replies, mut interrupted) = running?;
                tokio::select! {
                    biased;
                    error = &mut interrupted => Some((Err(error.into()), None)),
                    reply = replies.next() => Some((reply?, Some((replies, interrupted)))),
                }
            });
            Ok(replies.boxed())
        })
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<C, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<C>, StreamingError<C>> {
        tokio::select! {
            biased;
            error = self.interruptions.next(self.target, Flow::Copy) => Err(error.into()),
            sent = self.inner.full_snapshot(vote, snapshot, cancel, option) => sent,
        }
    }

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<C>,
        option: RPCOption,
    ) -> RpcResult<AppendResult<C>> {
        self.inner.append_entries(request, option).await
    }

    async fn vote(
        &mut self,
        request: VoteRequest<C>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<C>> {
        self.inner.vote(request, option).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<C>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<C>> {
        self.inner.pre_vote(request, option).await
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<C>,
        option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<C>> {
        self.inner.transfer_leader(request, option).await
    }
}
