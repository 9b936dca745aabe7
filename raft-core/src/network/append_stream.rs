//! Pipelines the appends to one follower.

use futures::{Stream, StreamExt, stream};
use openraft::base::BoxStream;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendResult};

use crate::types::TypeConfig;

/// The maximum number of appends in flight to one follower. Each append has at most about 1 MB. With a window of 1, an
/// entry would wait for the reply to the append that announces the previous commit.
const APPEND_WINDOW: usize = 8;

type AppendReply = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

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
    stop_after_refusal(requests.then(send).buffered(APPEND_WINDOW))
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
