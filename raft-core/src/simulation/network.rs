//! The simulated network. The seed determines delays, losses and partitions. Appends keep their order, as over TCP.
//!
//! A sender notices a lost message only when its timeout expires.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{Stream, StreamExt, stream};
use openraft::Raft;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::TypeConfigExt;
use tokio::sync::{Mutex, oneshot};

use super::virtual_time::{C, Simulated};
use super::world::{Endpoint, REPLY_TIMEOUT, World};
use crate::consensus::apply::{Applier, install_snapshot};
use crate::consensus::proposal_router::ProposalRouter;
use crate::error::ProposeError;
use crate::network::append_stream::pipeline_appends;
use crate::network::{Forward, ForwardedProposal};
use crate::storage::snapshots::SnapshotData;
use crate::trace::TraceContext;
use crate::types::{Member, NodeId, Vote};

const RECONNECT_PAUSE: Duration = Duration::from_millis(20);
const LOSS: f64 = 0.003;
/// The probability that a message is slow. Some slow messages take longer than an election timeout.
const SLOW: f64 = 0.01;

type BoxStream<'a, T> = openraft::base::BoxStream<'a, T>;
type RpcResult<T> = Result<T, RPCError<C>>;
type Snapshot = openraft::type_config::alias::SnapshotOf<C, SnapshotData>;

/// The parts of a process that answer messages.
pub(super) struct Host {
    pub endpoint: Endpoint,
    pub raft: Raft<C, Applier<Simulated>>,
    pub router: ProposalRouter<Wire, Simulated>,
}

/// The hosts that run.
pub(super) type Hosts = Arc<parking_lot::Mutex<BTreeMap<NodeId, Arc<Host>>>>;

/// The network, as one process sees it.
#[derive(Clone)]
pub(super) struct Wire {
    pub world: Arc<World>,
    pub hosts: Hosts,
    pub from: Endpoint,
}

impl Wire {
    fn host(&self, node: NodeId) -> Option<Arc<Host>> {
        self.hosts.lock().get(&node).cloned()
    }

    /// Delays a message, and returns the process that it reaches; `None` if it is lost.
    async fn deliver(&self, to: NodeId, what: &(dyn Display + Sync)) -> Option<Arc<Host>> {
        let (world, from) = (&self.world, self.from);
        if !world.is_running(from) {
            return None;
        }
        if world.is_cut(from.node, to) || world.chance(LOSS) {
            world.note(format_args!("{from} -> n{} lost: {what}", to.0));
            return None;
        }
        world.note(format_args!("{from} -> n{}: {what}", to.0));
        let delay = if world.chance(SLOW) {
            world.millis(10..300)
        } else {
            world.micros(50..2_000)
        };
        C::sleep(delay).await;
        let target = self.host(to);
        let Some(target) = target.filter(|_| !world.is_cut(from.node, to)) else {
            world.note(format_args!("{from} -> n{} lost on its way: {what}", to.0));
            return None;
        };
        world.note(format_args!("{} <- {from}: {what}", target.endpoint));
        Some(target)
    }

    /// Delivers an answer, unless the process that asked has restarted.
    async fn reply(&self, from: &Host, what: &(dyn Display + Sync)) -> Option<()> {
        let reply = Wire {
            from: from.endpoint,
            ..self.clone()
        };
        let reached = reply.deliver(self.from.node, what).await?;
        (reached.endpoint == self.from).then_some(())
    }

    /// Sends a request to `to`. Fails if there is no answer in time. The request is delivered even
    /// if the caller gives up.
    async fn call<T: Debug + Send + 'static, F: Future<Output = Option<T>> + Send>(
        &self,
        to: NodeId,
        what: String,
        serve: impl FnOnce(Arc<Host>) -> F + Send + 'static,
    ) -> RpcResult<T> {
        let (done, answer) = oneshot::channel();
        let wire = self.clone();
        C::spawn(async move {
            let target = wire.deliver(to, &what).await?;
            let result = serve(target.clone()).await?;
            let what = format!("{result:?}");
            wire.reply(&target, &what).await?;
            done.send(result).ok()
        });
        let lost_after = C::now() + REPLY_TIMEOUT;
        if let Ok(Ok(result)) = C::timeout_at(lost_after, answer).await {
            return Ok(result);
        }
        C::sleep_until(lost_after).await;
        Err(network_error())
    }

    /// Sends one append of a pipeline. Each append is sent when the previous append has arrived.
    async fn append(
        self,
        to: NodeId,
        request: AppendEntriesRequest<C>,
        line: Arc<Mutex<()>>,
    ) -> RpcResult<StreamAppendResult<C>> {
        let turn = line.lock_owned().await;
        if self.world.is_running(self.from) {
            let term = request.vote.leader_id().term;
            self.world.record_leader(term, self.from.node);
        }
        let reply = self
            .call(to, format!("append {request}"), |target| async move {
                drop(turn);
                let results = target.raft.stream_append(stream::iter([request]));
                results.boxed().next().await?.ok()
            })
            .await;
        while self
            .world
            .state()
            .held_replies
            .contains(&(to, self.from.node))
        {
            C::sleep(Duration::from_millis(1)).await;
        }
        reply
    }
}

fn network_error() -> RPCError<C> {
    NetworkError::from_string("no answer in time").into()
}

impl RaftNetworkFactory<C> for Wire {
    type Network = Peer;

    async fn new_client(&mut self, target: NodeId, _member: &Member) -> Peer {
        Peer {
            wire: self.clone(),
            to: target,
        }
    }
}

pub(super) struct Peer {
    wire: Wire,
    to: NodeId,
}

impl RaftNetworkV2<C> for Peer {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<C>,
        option: RPCOption,
    ) -> RpcResult<AppendEntriesResponse<C>> {
        let request = stream::iter([request]);
        let mut replies = self.stream_append(request, option).await?;
        let reply = replies.next().await.ok_or_else(network_error)?;
        Ok(reply?.into())
    }

    fn stream_append<'s, Requests>(
        &'s mut self,
        input: Requests,
        _: RPCOption,
    ) -> openraft::base::BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<StreamAppendResult<C>>>>>
    where
        Requests: Stream<Item = AppendEntriesRequest<C>> + Send + Unpin + 'static,
    {
        Box::pin(async move {
            let (wire, to) = (self.wire.clone(), self.to);
            let leader = wire.host(wire.from.node);
            if leader.is_none() || wire.host(to).is_none() {
                // Pause like the real transport, because openraft itself would retry immediately.
                C::sleep(RECONNECT_PAUSE).await;
                return Err(Unreachable::from_string("connection refused").into());
            }
            let line = Arc::default();
            Ok(pipeline_appends(input, move |request| {
                ready(wire.clone().append(to, request, Arc::clone(&line)))
            }))
        })
    }

    async fn vote(&mut self, request: VoteRequest<C>, _: RPCOption) -> RpcResult<VoteResponse<C>> {
        let what = format!("vote {request}");
        let vote = |target: Arc<Host>| async move { target.raft.vote(request).await.ok() };
        self.wire.call(self.to, what, vote).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<C>,
        _: RPCOption,
    ) -> RpcResult<VoteResponse<C>> {
        let what = format!("pre-vote {request}");
        let vote = |target: Arc<Host>| async move { target.raft.pre_vote(request).await.ok() };
        self.wire.call(self.to, what, vote).await
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<C>,
        _: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<C>> {
        let what = format!("transfer {request}");
        let transfer = |target: Arc<Host>| async move {
            target.raft.handle_transfer_leader(request).await.ok()
        };
        self.wire.call(self.to, what, transfer).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<C>, StreamingError<C>> {
        let what = format!("snapshot {}", snapshot.meta);
        let sent = self.wire.call(self.to, what, move |target| async move {
            install_snapshot(&target.raft, vote, snapshot).await.ok()
        });
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            sent = sent => Ok(sent?),
        }
    }
}

impl Forward for Wire {
    fn forward(
        &self,
        leader: NodeId,
        proposal: ForwardedProposal,
        _trace: Option<TraceContext>,
        _held: Arc<dyn Send + Sync>,
    ) -> BoxFuture<'_, Option<BoxFuture<'static, ProposeError>>> {
        Box::pin(async move {
            // A stopped process rejects the connection. A partitioned process does not answer.
            self.host(leader)?;
            let (refuse, refused) = oneshot::channel();
            C::spawn(deliver_proposal(self.clone(), leader, proposal, refuse));
            let refused: BoxFuture<'static, ProposeError> = Box::pin(async {
                match refused.await {
                    Ok(refusal) => refusal,
                    Err(_) => std::future::pending().await,
                }
            });
            Some(refused)
        })
    }
}

/// Delivers a proposal to a leader. If the leader rejects it, delivers the rejection to the sender.
async fn deliver_proposal(
    wire: Wire,
    leader: NodeId,
    proposal: ForwardedProposal,
    refuse: oneshot::Sender<ProposeError>,
) {
    let what = format!("propose {}/{:x}", proposal.id.node, proposal.id.sequence);
    let Some(target) = wire.deliver(leader, &what).await else {
        return;
    };
    let (not_proposed, is_not_proposed) = oneshot::channel();
    let not_proposed = Box::new(move || drop(not_proposed.send(ProposeError::NotProposed)));
    let queued = target.router.queue_forwarded(proposal, None, not_proposed);
    let refusal = match queued {
        Ok(()) => is_not_proposed.await,
        Err(refusal) => Ok(refusal),
    };
    if let Ok(refusal) = refusal
        && wire.reply(&target, &refusal).await.is_some()
    {
        // The caller may have given up.
        let _ = refuse.send(refusal);
    }
}
