//! Decides where a stream of append requests or replies must end. Used by the real and the simulated network.

use std::future::ready;

use futures::{Stream, StreamExt, stream};
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, StreamAppendResult};

use crate::runtime::Runtime;
use crate::types::TypeConfig;

/// The maximum number of appends in flight to one follower. Each append has at most about 1 MB. With a window of 1, a
/// single client does 0.7 times as many lock cycles (an acquire and a release).
pub(crate) const APPEND_WINDOW: usize = 8;

type AppendReply<R> = Result<StreamAppendResult<TypeConfig<R>>, RPCError<TypeConfig<R>>>;

/// Ends the stream before a request whose commit index is from a later term than the request itself. Such a request
/// must not be sent, but openraft 0.10.0-alpha.37 can create it as the last request of a term.
pub(crate) fn stop_before_late_commit<R: Runtime>(
    requests: impl Stream<Item = AppendEntriesRequest<TypeConfig<R>>>,
) -> impl Stream<Item = AppendEntriesRequest<TypeConfig<R>>> {
    requests.take_while(|request| {
        let committed = request.leader_commit;
        let committed_in = committed.map(|committed| committed.leader_id.term);
        ready(committed_in <= Some(request.vote.leader_id().term))
    })
}

/// Ends the stream after a conflict, a higher vote or an error, because the requests after it no longer apply.
pub(crate) fn stop_after_refusal<R: Runtime>(
    replies: impl Stream<Item = AppendReply<R>> + Send + 'static,
) -> openraft::base::BoxStream<'static, AppendReply<R>> {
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
    use super::*;
    use crate::runtime::Tokio;
    use crate::types::{LogId, Vote};

    #[tokio::test]
    async fn stop_before_late_commit_ends_the_stream() {
        let request = |commit_term: Option<u64>| AppendEntriesRequest::<TypeConfig> {
            vote: Vote::new_committed(2, crate::types::NodeId(1)),
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: commit_term.map(|term| LogId::new(term.into(), 5)),
        };
        let requests = [None, Some(1), Some(2), Some(3), None].map(request);
        let sent = stop_before_late_commit::<Tokio>(stream::iter(requests));
        assert_eq!(sent.count().await, 3);
    }
}
