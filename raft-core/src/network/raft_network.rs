//! Implements openraft's network traits. Votes use the shared connection to a member, and replication uses its own.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt, TryFutureExt, stream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::append_stream::{pipeline_appends, split_appends};
use super::connection::{CallError, Connection, PendingReply};
use super::log_throttle::LogThrottle;
use super::lost_entries::LostEntries;
use super::messages::{Reply, Request};
use super::peer_links::{PeerLink, PeerLinks};
use super::silence::Silence;
use super::snapshot_sender::{SendError, send_snapshot};
use super::snapshot_transfers::SnapshotTransfers;
use crate::storage::snapshots::SnapshotData;
use crate::types::{Member, NodeId, TypeConfig, Vote};

/// The time until the next attempt to connect. openraft itself would try again at once.
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);
/// The shortest and the longest pause after a snapshot has failed for a reason that lasts, such as a follower's full disk.
const SNAPSHOT_PAUSE: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(30));

type C = TypeConfig;
type RpcResult<T> = Result<T, RPCError<C>>;
type RaftFuture<'a, T> = openraft::base::BoxFuture<'a, T>;
type BoxStream<'a, T> = openraft::base::BoxStream<'a, T>;
type Snapshot = openraft::type_config::alias::SnapshotOf<C, SnapshotData>;

#[derive(Clone)]
pub(crate) struct NetworkFactory {
    pub links: Arc<PeerLinks>,
    pub transfers: SnapshotTransfers,
    pub unanswered: Arc<LogThrottle>,
    pub lost_entries: Arc<LostEntries>,
    pub silence: Silence,
    /// When a stream of appends is no longer needed, openraft still waits for its replies, and keeps the log open. So the
    /// streams end when the node does.
    pub node_stops: CancellationToken,
    /// For how long no leader has sent anything to this node.
    pub leader_silent_for: Arc<dyn Fn() -> Duration + Send + Sync>,
}

impl RaftNetworkFactory<C> for NetworkFactory {
    type Network = Network;

    async fn new_client(&mut self, target: NodeId, node: &Member) -> Network {
        Network {
            target,
            shared: self.links.shared_link(target, &node.peer_address),
            replication: self.links.new_replication_link(target, &node.peer_address),
            factory: self.clone(),
            session: 0,
            snapshot_pause: SNAPSHOT_PAUSE.0,
        }
    }
}

pub(crate) struct Network {
    target: NodeId,
    /// For votes. openraft makes a new `Network` for each election, and a connection may take longer
    /// to open than an election lasts.
    shared: Arc<PeerLink>,
    /// For appends and snapshots.
    replication: PeerLink,
    factory: NetworkFactory,
    /// Numbers the streams of appends on this connection.
    session: u64,
    snapshot_pause: Duration,
}

fn unreachable_error(error: impl std::fmt::Display) -> Unreachable<C> {
    Unreachable::from_string(error.to_string())
}

fn network_error(error: impl std::fmt::Display) -> NetworkError<C> {
    NetworkError::from_string(error.to_string())
}

fn rpc_error(error: CallError) -> RPCError<C> {
    match error {
        CallError::NotSent(_) => unreachable_error(error).into(),
        CallError::Lost | CallError::TimedOut(_) => network_error(error).into(),
    }
}

fn unexpected_reply(reply: Reply) -> RPCError<C> {
    match reply {
        Reply::Failed(why) => network_error(format!("the peer responded: {why}")).into(),
        other => network_error(format!("the peer sent an unexpected reply type: {other:?}")).into(),
    }
}

impl Network {
    async fn connection(&self) -> Result<Arc<Connection>, Unreachable<C>> {
        let connected = self.replication.connection().await;
        if connected.is_err() {
            sleep(RECONNECT_PAUSE).await;
        }
        connected.map_err(unreachable_error)
    }

    fn reply_timeout(&self) -> Duration {
        self.factory.links.reply_timeout(self.target)
    }

    async fn ask_for_vote(&self, request: Request) -> RpcResult<VoteResponse<C>> {
        let reply = self.shared.call(&request, self.reply_timeout()).await;
        if let Err(CallError::TimedOut(limit)) = reply
            && self.factory.unanswered.should_log(&self.target.to_string())
        {
            tracing::warn!(peer = %self.target, waited_ms = limit.as_millis(), "no response to a vote request");
        }
        match reply.map_err(rpc_error)? {
            Reply::Vote(response) => Ok(response),
            other => Err(unexpected_reply(other)),
        }
    }
}

impl RaftNetworkV2<C> for Network {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<C>,
        option: RPCOption,
    ) -> RpcResult<AppendResult<C>> {
        let request = stream::iter([request]);
        let mut replies = self.stream_append(request, option).await?;
        let reply = replies.next().await;
        reply.unwrap_or_else(|| Err(rpc_error(CallError::Lost)))
    }

    #[expect(
        clippy::async_yields_async,
        reason = "requests are sent one by one, and their replies are awaited together"
    )]
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _: RPCOption,
    ) -> RaftFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<C>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<C>> + Send + Unpin + 'static,
    {
        Box::pin(async move {
            let node_stops = self.factory.node_stops.clone();
            let connected = node_stops.run_until_cancelled(self.connection()).await;
            let connection = connected.ok_or_else(|| unreachable_error("this node stops"))??;
            self.session += 1;
            let session = self.session;
            let (follower, lost_entries) = (self.target, self.factory.lost_entries.clone());
            let (silence, links) = (self.factory.silence.clone(), self.factory.links.clone());
            let (measured, known) = (connection.clone(), lost_entries.clone());
            let is_probe = move |first: &AppendEntriesRequest<C>| {
                let (term, before) = (first.vote.leader_id().term, first.prev_log_id);
                !before.is_some_and(|it| known.has_acknowledged(follower, term, it.index))
            };
            let input = split_appends(input, move || measured.window_bytes(), is_probe);
            let replies = pipeline_appends(input, move |request| {
                let (connection, lost_entries) = (connection.clone(), lost_entries.clone());
                let term = request.vote.leader_id().term;
                let (is_silent, limit) = (silence.is_silent(term), links.reply_timeout(follower));
                async move {
                    let sent = if is_silent {
                        let why = io::Error::other("this node steps down as leader");
                        Err(CallError::NotSent(why))
                    } else {
                        let request = Request::Append { session, request };
                        let sent = timeout(limit, connection.send(&request)).await;
                        sent.unwrap_or(Err(CallError::TimedOut(limit)))
                    };
                    append_reply(sent, limit).and_then(move |reply| async move {
                        if lost_entries.observe(follower, term, &reply) {
                            return Err(unreachable_error("the follower has lost entries").into());
                        }
                        Ok(reply)
                    })
                }
            });
            Ok(replies.take_until(node_stops.cancelled_owned()).boxed())
        })
    }

    async fn vote(&mut self, request: VoteRequest<C>, _: RPCOption) -> RpcResult<VoteResponse<C>> {
        self.ask_for_vote(Request::Vote(request.into())).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<C>,
        _: RPCOption,
    ) -> RpcResult<VoteResponse<C>> {
        let asked_at = Instant::now();
        let mut response = self.ask_for_vote(Request::PreVote(request.into())).await?;
        // If the network has just become slow, the leader's next heartbeat arrives before this answer. It stays the leader.
        response.vote_granted &= asked_at.elapsed() <= (self.factory.leader_silent_for)();
        Ok(response)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<C>, StreamingError<C>> {
        if matches!(&snapshot.snapshot, SnapshotData::OnDemand(store) if store.has_failed_to_copy())
        {
            return Err(unreachable_error("this node cannot copy its state").into());
        }
        let last = snapshot.meta.last_log_id.map_or(0, |last| last.index);
        let (peer, transfers) = (self.target, self.factory.transfers.clone());
        let _sending = transfers.begin_transfer(peer, last);
        let connection = self.connection().await?;
        tracing::info!(%peer, index = last, "sending a snapshot");
        let send = async {
            let sent = send_snapshot(&connection, peer, vote, snapshot.snapshot, &transfers).await;
            match &sent {
                Ok(_) => tracing::info!(%peer, index = last, "snapshot sent"),
                Err(error) => {
                    tracing::warn!(%peer, index = last, %error, "a snapshot was not sent")
                }
            }
            match sent {
                Ok(vote) => Ok(SnapshotResponse::new(vote)),
                Err(SendError::Call(error)) => Err(rpc_error(error)),
                Err(error) => {
                    sleep(self.snapshot_pause).await;
                    self.snapshot_pause = (2 * self.snapshot_pause).min(SNAPSHOT_PAUSE.1);
                    Err(network_error(error).into())
                }
            }
        };
        let response = tokio::select! {
            biased;
            closed = cancel => return Err(closed.into()),
            sent = send => sent?,
        };
        if response.vote == vote {
            let (term, installed) = (vote.leader_id().term, Ok(snapshot.meta.last_log_id));
            self.factory.lost_entries.observe(peer, term, &installed);
        }
        Ok(response)
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<C>,
        _: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<C>> {
        let request = Request::TransferLeader(request);
        let reply = self.shared.call(&request, self.reply_timeout()).await;
        match reply.map_err(rpc_error)? {
            Reply::TransferLeader(response) => Ok(response),
            other => Err(unexpected_reply(other)),
        }
    }
}

async fn append_reply(
    sent: Result<PendingReply, CallError>,
    limit: Duration,
) -> RpcResult<AppendResult<C>> {
    let answer = sent.map_err(rpc_error)?;
    match answer.wait_while_moving(limit).await.map_err(rpc_error)? {
        Reply::Append(result) => Ok(result),
        other => Err(unexpected_reply(other)),
    }
}
