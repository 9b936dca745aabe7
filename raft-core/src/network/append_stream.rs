//! Pipelines the appends to one follower: decides which requests are sent, and which replies openraft sees.
//!
//! A reply tells the leader that the follower still accepted it after the request was sent. Linearizable reads rely on
//! this. So openraft must never take a reply for the reply to a later request: see [`Unanswered`].

use std::collections::VecDeque;
use std::future::ready;
use std::sync::Arc;

use futures::{Stream, StreamExt, stream};
use openraft::base::BoxStream;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, StreamAppendResult};
use parking_lot::Mutex;

use crate::types::{LogId, TypeConfig};

/// The maximum number of appends in flight to one follower. Each append has at most about 1 MB. With a window of 1, an
/// entry would wait for the reply to the append that announces the previous commit.
const APPEND_WINDOW: usize = 8;

type AppendReply = Result<StreamAppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// Sends openraft's requests, and returns the replies for openraft. `send` begins to send one request. Its first future
/// ends when the next request may be sent, and returns the future of the reply.
pub(crate) fn pipeline_appends<Sending, Replying>(
    requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static,
    send: impl FnMut(AppendEntriesRequest<TypeConfig>) -> Sending + Send + 'static,
) -> BoxStream<'static, AppendReply>
where
    Sending: Future<Output = Replying> + Send + 'static,
    Replying: Future<Output = AppendReply> + Send + 'static,
{
    let unanswered = Unanswered::default();
    // This comes first, because openraft also remembers a request that is never sent.
    let requests = requests.inspect({
        let unanswered = unanswered.clone();
        move |request| unanswered.add(request)
    });
    let replies = stop_before_late_commit(requests)
        .then(send)
        .buffered(APPEND_WINDOW)
        .filter(move |reply| {
            ready(match reply {
                Ok(Ok(matching)) => unanswered.acknowledge_oldest(*matching),
                _ => true,
            })
        });
    stop_after_refusal(replies)
}

/// The last log ids of the requests that were taken from openraft and have no reply yet, oldest first.
///
/// openraft 0.10.0-alpha.37 notes the time at which a request is taken. It counts an acknowledgement of the log id `L`
/// for *all* requests that end at `L`. These include later requests without entries, which only announce a commit. So
/// an old acknowledgement could confirm a leader that has been replaced since.
///
/// Therefore openraft sees only the last of the acknowledgements of `L`, which says all that the others say. It comes
/// soon: a request without entries needs a new commit, and only the entries up to `L` can cause one. If it never comes,
/// the stream ends, and openraft sends the entries again.
#[derive(Clone, Default)]
struct Unanswered(Arc<Mutex<VecDeque<Option<LogId>>>>);

impl Unanswered {
    fn add(&self, request: &AppendEntriesRequest<TypeConfig>) {
        let last_entry = request.entries.last().map(|entry| entry.log_id);
        self.0.lock().push_back(last_entry.or(request.prev_log_id));
    }

    /// Removes the oldest request. Returns whether openraft may see its acknowledgement of `matching`.
    fn acknowledge_oldest(&self, matching: Option<LogId>) -> bool {
        let mut last_log_ids = self.0.lock();
        last_log_ids.pop_front();
        last_log_ids.iter().all(|last| *last > matching)
    }
}

/// Ends the stream before a request whose commit index is from a later term than the request itself. Such a request
/// must not be sent, but openraft 0.10.0-alpha.37 can create it as the last request of a term.
fn stop_before_late_commit(
    requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>>,
) -> impl Stream<Item = AppendEntriesRequest<TypeConfig>> {
    requests.take_while(|request| {
        let committed = request.leader_commit;
        let committed_in = committed.map(|committed| committed.leader_id.term);
        ready(committed_in <= Some(request.vote.leader_id().term))
    })
}

/// Ends the stream after a conflict, a higher vote or an error, because the requests after it no longer apply.
fn stop_after_refusal(
    replies: impl Stream<Item = AppendReply> + Send + 'static,
) -> BoxStream<'static, AppendReply> {
    let replies = stream::unfold(Some(replies.boxed()), |replies| async {
        let mut replies = replies?;
        let reply = replies.next().await?;
        let continues = matches!(reply, Ok(Ok(_)));
        Some((reply, continues.then_some(replies)))
    });
    Box::pin(replies)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use openraft::EntryPayload;
    use openraft::errors::NetworkError;
    use openraft::raft::StreamAppendError;
    use tokio::sync::oneshot;

    use super::*;
    use crate::types::{NodeId, Vote};

    const TERM: u64 = 2;

    fn log_id(index: u64) -> LogId {
        LogId::new(TERM.into(), index)
    }

    /// A request with the entries after `previous`, up to `last`.
    fn request(previous: u64, last: u64) -> AppendEntriesRequest<TypeConfig> {
        let entry = |index| openraft::Entry {
            log_id: log_id(index),
            payload: EntryPayload::Blank,
        };
        AppendEntriesRequest {
            vote: Vote::new_committed(TERM, NodeId(1)),
            prev_log_id: Some(log_id(previous)),
            entries: (previous + 1..=last).map(entry).collect(),
            leader_commit: None,
        }
    }

    /// A pipeline to a follower whose replies the test gives.
    struct Pipeline {
        replies: BoxStream<'static, AppendReply>,
        sent: Arc<Mutex<VecDeque<oneshot::Sender<AppendReply>>>>,
    }

    impl Pipeline {
        fn start(requests: Vec<AppendEntriesRequest<TypeConfig>>) -> Self {
            let sent = Arc::<Mutex<VecDeque<_>>>::default();
            let follower = sent.clone();
            let mut replies = pipeline_appends(stream::iter(requests), move |_| {
                let (answer, reply) = oneshot::channel();
                follower.lock().push_back(answer);
                ready(reply.map(Result::unwrap))
            });
            assert!(replies.next().now_or_never().is_none());
            Self { replies, sent }
        }

        /// Answers the oldest request, and returns what openraft then sees.
        fn answer(&mut self, reply: AppendReply) -> Option<AppendReply> {
            self.sent.lock().pop_front().unwrap().send(reply).unwrap();
            self.replies.next().now_or_never().flatten()
        }

        /// Like `answer`, for an acknowledgement of the entries up to `index`.
        fn acknowledge(&mut self, index: u64) -> Option<u64> {
            let seen = self.answer(Ok(Ok(Some(log_id(index)))))?;
            Some(seen.unwrap().unwrap().unwrap().index)
        }
    }

    #[test]
    fn pipeline_appends_passes_each_new_acknowledgement() {
        let mut pipeline = Pipeline::start(vec![request(4, 4), request(4, 6), request(6, 7)]);
        assert_eq!(pipeline.sent.lock().len(), 3, "all are in flight");
        for index in [4, 6, 7] {
            assert_eq!(pipeline.acknowledge(index), Some(index));
        }
    }

    #[test]
    fn pipeline_appends_passes_the_last_of_equal_replies() {
        let requests = vec![request(4, 6), request(6, 6), request(6, 6), request(6, 7)];
        let mut pipeline = Pipeline::start(requests);
        let seen = [6, 6, 6, 7].map(|index| pipeline.acknowledge(index));
        assert_eq!(seen, [None, None, Some(6), Some(7)]);
    }

    #[test]
    fn pipeline_appends_confirms_nothing_before_a_failure() {
        let higher_vote = StreamAppendError::HigherVote(Vote::new(TERM + 1, NodeId(2)));
        let lost = NetworkError::from_string("lost");
        for failure in [Ok(Err(higher_vote)), Err(lost.into())] {
            let mut pipeline = Pipeline::start(vec![request(4, 6), request(6, 6), request(6, 7)]);
            assert_eq!(pipeline.acknowledge(6), None);
            assert_eq!(pipeline.answer(failure.clone()), Some(failure));
            assert_eq!(pipeline.replies.next().now_or_never(), Some(None));
        }
    }

    #[test]
    fn pipeline_appends_confirms_no_unsent_request() {
        let late_commit = AppendEntriesRequest {
            leader_commit: Some(LogId::new((TERM + 1).into(), 7)),
            ..request(6, 6)
        };
        let mut pipeline = Pipeline::start(vec![request(4, 6), late_commit]);
        assert_eq!(pipeline.sent.lock().len(), 1);
        assert_eq!(pipeline.acknowledge(6), None);
    }

    #[tokio::test]
    async fn stop_before_late_commit_ends_the_stream() {
        let request = |commit_term: Option<u64>| AppendEntriesRequest {
            leader_commit: commit_term.map(|term| LogId::new(term.into(), 5)),
            ..request(5, 5)
        };
        let requests = [None, Some(1), Some(2), Some(3), None].map(request);
        let sent = stop_before_late_commit(stream::iter(requests));
        assert_eq!(sent.count().await, 3);
    }
}
