//! Cuts the appends to one follower to the size of its link, and pipelines them.

use futures::{Stream, StreamExt, stream};
use openraft::base::BoxStream;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendResult};

use crate::storage::log::entry_size;
use crate::types::TypeConfig;

/// The maximum number of appends in flight to one follower. Each append has at most about 1 MB. With a window of 1, an
/// entry would wait for the reply to the append that announces the previous commit.
const APPEND_WINDOW: usize = 8;
/// Smaller appends would cost the follower many syncs.
const MIN_PIECE_BYTES: u64 = 16 << 10;

type Append = AppendEntriesRequest<TypeConfig>;
type AppendReply = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// Cuts each request between its entries, into pieces of about `window_bytes`. The follower stores and applies each piece, so
/// a broken connection loses little of a slow transfer. openraft accepts any number of replies to a request.
///
/// If the follower has not acknowledged where the stream begins, openraft only probes its log. It then sends everything after
/// the first piece again, so the stream ends with that piece.
pub(crate) fn split_appends(
    requests: impl Stream<Item = Append> + Send + Unpin + 'static,
    window_bytes: impl Fn() -> u64 + Send + 'static,
    is_probe: impl FnOnce(&Append) -> bool + Send + 'static,
) -> impl Stream<Item = Append> + Send + 'static {
    let start = Some((requests, None::<Append>, window_bytes, Some(is_probe)));
    stream::unfold(start, |state| async move {
        let (mut requests, rest, window_bytes, mut is_probe) = state?;
        let mut piece = match rest {
            Some(rest) => rest,
            None => requests.next().await?,
        };
        let rest = split_off(&mut piece, window_bytes().max(MIN_PIECE_BYTES));
        let ends = is_probe
            .take()
            .is_some_and(|it| rest.is_some() && it(&piece));
        let next = (!ends).then_some((requests, rest, window_bytes, is_probe));
        Some((piece, next))
    })
}

/// Leaves the entries that begin within `limit` bytes in `request`, and returns the append of the others.
fn split_off(request: &mut Append, limit: u64) -> Option<Append> {
    let mut bytes = 0;
    let last = request.entries.iter().position(|entry| {
        bytes += entry_size(entry) as u64;
        bytes >= limit
    })?;
    let entries = request.entries.split_off(last + 1);
    (!entries.is_empty()).then(|| Append {
        vote: request.vote,
        prev_log_id: Some(request.entries[last].log_id),
        entries,
        leader_commit: request.leader_commit,
    })
}

/// Sends openraft's requests, and returns the replies for openraft. `send` begins to send one request. Its first future
/// ends when the next request may be sent, and returns the future of the reply.
pub(crate) fn pipeline_appends<Sending, Replying>(
    requests: impl Stream<Item = Append> + Send + 'static,
    send: impl FnMut(Append) -> Sending + Send + 'static,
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
