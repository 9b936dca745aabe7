//! Serves the other members: passes their requests to openraft and to the node's tasks.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use futures::StreamExt;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;

use super::divergence::Divergence;
use super::divergence::log_check::{Refusal, log_ids};
use super::membership_coordinator::MembershipCoordinator;
use super::questions::Questions;
use super::snapshot_receiver::{QueuedPart, receive_snapshots};
use crate::consensus::reads::confirm_read_index;
use crate::error::ProposeError;
use crate::liveness::votes::{answer_pre_vote, answer_vote, take_over};
use crate::membership::{MembershipChange, MembershipRequest};
use crate::network::{Caller, Received, Replies, Reply, Request};
use crate::storage::erased_store::ErasedStore;
use crate::storage::log::LogStore;
use crate::storage::snapshots::SnapshotStore;
use crate::trace::{LeaderStep, Trace, Tracer};
use crate::types::{LogId, NodeId, TypeConfig, Vote};

/// The maximum number of appends in one pipeline that wait for openraft.
const APPEND_QUEUE: usize = 64;

pub(crate) struct PeerRequests {
    pub coordinator: Arc<MembershipCoordinator>,
    pub snapshots: SnapshotStore,
    /// The machine, if it is on disk.
    pub store: Option<Arc<dyn ErasedStore>>,
    pub tracer: Option<Arc<dyn Tracer>>,
    pub log: LogStore,
    pub divergence: Arc<Divergence>,
    pub questions: Arc<Questions>,
}

struct Connection {
    node: Arc<PeerRequests>,
    from: NodeId,
    replies: Replies,
    /// The tasks that handle requests. They are aborted when the connection ends.
    tasks: JoinSet<()>,
    /// The newest pipeline of appends, if the member has sent any.
    appends: Option<Pipeline>,
    /// The queue of the task that receives snapshots, if the member has sent any.
    snapshot_parts: Option<mpsc::Sender<QueuedPart>>,
    /// The member's vote when this node last began to compare its log with the member's.
    checked_vote: Option<Vote>,
}

struct Pipeline {
    session: u64,
    requests: mpsc::Sender<QueuedAppend>,
}

/// The request's number, the append, and its share of the connection's memory.
type QueuedAppend = (u64, AppendEntriesRequest<TypeConfig>, OwnedSemaphorePermit);

impl PeerRequests {
    pub async fn serve(self: Arc<Self>, member: Caller) -> io::Result<()> {
        let from = member.from;
        let (mut requests, replies, writer) = member.open();
        let mut connection = Connection {
            node: self.clone(),
            from,
            replies,
            tasks: JoinSet::new(),
            appends: None,
            snapshot_parts: None,
            checked_vote: None,
        };
        let reader = async {
            loop {
                let (request, memory) = requests.next().await?;
                connection.handle_request(request, memory).await?;
            }
        };
        let ended = tokio::select! {
            biased;
            ended = writer => ended,
            ended = reader => ended,
        };
        let has_appended = connection.appends.is_some();
        drop(connection);
        if has_appended {
            let metrics = self.coordinator.router.metrics.borrow_watched();
            self.coordinator
                .liveness
                .record_closed_connection(from, &metrics);
        }
        ended
    }

    async fn answer_request(&self, request: Request) -> Reply {
        let (raft, liveness) = (&self.coordinator.raft, &self.coordinator.liveness);
        let reply = match request {
            Request::Vote(request) => answer_vote(raft, liveness, request).await.map(Reply::Vote),
            Request::PreVote(request) => {
                let (last_log_id, view) = (self.log.last_log_id(), self.coordinator.view());
                let health = &self.coordinator.health;
                let answer = answer_pre_vote(raft, liveness, request, last_log_id, health, &view);
                answer.await.map(Reply::Vote)
            }
            Request::TransferLeader(request) => {
                let handled =
                    take_over(raft, liveness, &self.coordinator.router.peers, request).await;
                handled.map(Reply::TransferLeader).map_err(Into::into)
            }
            Request::ReadIndex => {
                let index = confirm_read_index(raft, self.coordinator.timing());
                Ok(Reply::ReadIndex(index.await))
            }
            Request::HasSpace => Ok(Reply::Failed("this request is obsolete".to_owned())),
            Request::Status => Ok(Reply::Status {
                progress: self.coordinator.status().progress,
                distance: self.coordinator.health.distance(),
            }),
            Request::Membership(call) => {
                Ok(Reply::MembershipReply(self.coordinator.serve(call).await))
            }
            Request::Entry { vote, index } => Ok(
                match self.divergence.leaders_entry(&self.log, vote, index).await {
                    Ok(entry) => Reply::Entry(entry),
                    Err(error) => Reply::Failed(error.to_string()),
                },
            ),
            Request::ComparisonEntry => {
                Ok(match self.coordinator.comparisons.append_entry().await {
                    Ok(index) => Reply::ComparisonEntry { index },
                    Err(error) => Reply::Failed(error.to_string()),
                })
            }
            Request::StateHash { index, build } => {
                Ok(self.coordinator.comparisons.answer_hash(index, build).await)
            }
            // Otherwise the leader would wait for a hash that never comes.
            Request::CommandVersion if self.divergence.is_found() => {
                Ok(Reply::Failed(Refusal::Diverged.to_string()))
            }
            Request::CommandVersion => {
                let version = self.coordinator.machine.command_version();
                Ok(Reply::CommandVersion(version))
            }
            Request::Question(question) => Ok(match self.questions.answer(question).await {
                Some(answer) => Reply::Answer(answer),
                None => Reply::Failed("the application returned no response".to_owned()),
            }),
            _ => Ok(Reply::Failed("unexpected request type".to_owned())),
        };
        reply.unwrap_or_else(|error| Reply::Failed(error.to_string()))
    }
}

impl Connection {
    /// Handles appends and snapshots in the order of their arrival, and all other requests concurrently.
    async fn handle_request(
        &mut self,
        received: Received<Request>,
        memory: OwnedSemaphorePermit,
    ) -> io::Result<()> {
        while self.tasks.try_join_next().is_some() {}
        let number = received.number;
        if !is_question_of_non_member(&received.body)
            && let Some(why) = self.node.coordinator.rejects_all_peers()
        {
            return self.replies.send(number, &Reply::Failed(why)).await;
        }
        match received.body {
            Request::Append { session, request } => {
                if let Err(refusal) = self.check_leader(request.vote, log_ids(&request)) {
                    let refusal = Reply::Failed(refusal.to_string());
                    return self.replies.send(number, &refusal).await;
                }
                let coordinator = &self.node.coordinator;
                coordinator
                    .liveness
                    .record_message(request.vote, &coordinator.router.metrics.borrow_watched());
                let append = (number, request, memory);
                // The pipeline may have ended with a conflict. The sender expects that later appends are then dropped.
                let _ = self.pipeline_of(session).send(append).await;
            }
            Request::SnapshotBegin { .. }
            | Request::SnapshotChunk { .. }
            | Request::SnapshotEnd { .. } => {
                let parts = self.snapshot_parts.get_or_insert_with(|| {
                    let (parts, queue) = mpsc::channel(1);
                    let (node, replies) = (self.node.clone(), self.replies.clone());
                    self.tasks.spawn(receive_snapshots(node, queue, replies));
                    parts
                });
                let queued = parts.send((number, received.body, memory)).await;
                queued.map_err(|_| io::ErrorKind::BrokenPipe)?;
            }
            Request::Propose(proposal) => {
                let step = LeaderStep::queue(Trace {
                    context: received.trailer.trace,
                    tracer: self.node.tracer.clone(),
                });
                let replies = self.replies.clone();
                let not_proposed = Box::new(move || replies.send_not_proposed(number));
                let router = &self.node.coordinator.router;
                let is_routine = received.trailer.is_routine;
                let queued = router.queue_forwarded(proposal, is_routine, step, not_proposed);
                let refusal = match queued {
                    Ok(()) => return Ok(()),
                    Err(ProposeError::DiskFull) => Reply::DiskFull,
                    Err(_) => Reply::Overloaded,
                };
                self.replies.send(number, &refusal).await?;
            }
            Request::Diverged => {
                self.node.divergence.note_peer(self.from);
                self.replies.send(number, &Reply::Noted).await?;
            }
            request => {
                let (node, replies) = (self.node.clone(), self.replies.clone());
                self.tasks.spawn(async move {
                    let reply = node.answer_request(request).await;
                    // A lost connection also ends the reader.
                    let _ = replies.send(number, &reply).await;
                    drop(memory);
                });
            }
        }
        Ok(())
    }

    /// Checks that the log of the leader with `vote`, which has `log_ids`, agrees with what this node has committed.
    fn check_leader(
        &mut self,
        vote: Vote,
        log_ids: impl Iterator<Item = LogId>,
    ) -> Result<(), Refusal> {
        if let Some(committed) = self.node.divergence.check_message(vote, log_ids)?
            && self.checked_vote.replace(vote) != Some(vote)
        {
            let node = self.node.clone();
            self.tasks.spawn(async move {
                let checked = node.divergence.check_entries(&node.log, vote, committed);
                checked.await;
            });
        }
        Ok(())
    }

    /// Returns the queue for the appends of `session`. A new session replaces the pipeline of the previous session.
    fn pipeline_of(&mut self, session: u64) -> &mpsc::Sender<QueuedAppend> {
        let current = self
            .appends
            .take()
            .filter(|current| current.session == session);
        let pipeline = current.unwrap_or_else(|| {
            let (requests, queue) = mpsc::channel(APPEND_QUEUE);
            let (node, replies) = (self.node.clone(), self.replies.clone());
            self.tasks.spawn(serve_appends(node, queue, replies));
            Pipeline { session, requests }
        });
        &self.appends.insert(pipeline).requests
    }
}

/// Whether a node may need this request to learn that it cannot join, or that it was removed.
fn is_question_of_non_member(request: &Request) -> bool {
    let Request::Membership(asked) = request else {
        return false;
    };
    matches!(
        asked.what,
        MembershipRequest::Committed
            | MembershipRequest::Change {
                change: MembershipChange::AddLearner { .. },
                ..
            }
    )
}

/// Feeds one pipeline of appends to openraft and sends its results back in order.
async fn serve_appends(
    node: Arc<PeerRequests>,
    queue: mpsc::Receiver<QueuedAppend>,
    replies: Replies,
) {
    // The numbers of the requests that openraft has taken.
    let taken = Arc::new(Mutex::new(VecDeque::new()));
    let take = {
        let taken = taken.clone();
        move |(number, request, _memory)| {
            taken.lock().push_back(number);
            request
        }
    };
    let requests = ReceiverStream::new(queue).map(take);
    let mut results = node.coordinator.raft.stream_append(requests).boxed();
    // The results end with a conflict or a higher vote.
    while let Some(result) = results.next().await {
        let Some(number) = taken.lock().pop_front() else {
            return;
        };
        let reply = match result {
            Ok(result) => Reply::Append(result),
            Err(fatal) => Reply::Failed(fatal.to_string()),
        };
        if replies.send(number, &reply).await.is_err() {
            return;
        }
    }
}
