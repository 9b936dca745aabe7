//! On a connection for replication, the follower reports how many bytes it has read, even in the middle of a frame.
//!
//! With these *receipts*, the leader keeps its transfer within a [`Window`], and both sides tell a slow transfer from one that
//! has stalled. A peer of 0.8.0 sends none, so a transfer to it has no window, and a fixed timeout.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::io::AsyncWrite;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::channel::WriteHalf;
use super::messages::Reply;
use super::server::Replies;
use super::window::{RECEIPT_BYTES, RECEIPT_INTERVAL, Window};
use crate::types::NodeId;

/// A frame is slow if it is still arriving this long after its first bytes. That is half the time after which replication has
/// stalled.
const SLOW_FRAME: Duration = Duration::from_millis(1_500);

/// Counts each step of a slow frame, such as a large entry on a thin link. That progress shows in no log index.
///
/// Fast frames do not count, because a leader sends them again and again to a follower that stores nothing.
#[derive(Debug, Default)]
pub(crate) struct SlowFrames {
    sent: Mutex<BTreeMap<NodeId, u64>>,
    received: AtomicU64,
}

impl SlowFrames {
    pub fn steps_sent_to(&self, member: NodeId) -> u64 {
        self.sent.lock().get(&member).copied().unwrap_or(0)
    }

    pub fn steps_received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }
}

/// The sender's side of one connection.
pub(super) struct Outflow {
    to: NodeId,
    slow_frames: Arc<SlowFrames>,
    window: Mutex<Window>,
    writer: AtomicWaker,
    receipts: Notify,
}

impl Outflow {
    pub fn new(to: NodeId, slow_frames: Arc<SlowFrames>) -> Self {
        Self {
            to,
            slow_frames,
            window: Mutex::default(),
            writer: AtomicWaker::new(),
            receipts: Notify::new(),
        }
    }

    pub fn window_bytes(&self) -> u64 {
        self.window.lock().bytes()
    }

    pub fn record_receipt(&self, bytes: u64) {
        self.window.lock().record_receipt(bytes, Instant::now());
        self.writer.wake();
        self.receipts.notify_waiters();
    }

    /// Returns when these bytes of the connection have arrived, except for a rest that causes no receipt. Returns `false`
    /// if no receipt comes for `silence` before that.
    pub async fn until_received(&self, frame: Range<u64>, silence: Duration) -> bool {
        let mut began = None;
        loop {
            let receipt = self.receipts.notified();
            let received = self.window.lock().received();
            if received + RECEIPT_BYTES > frame.end {
                return true;
            }
            if received > frame.start {
                began.get_or_insert_with(Instant::now);
            }
            if timeout(silence, receipt).await.is_err() {
                return false;
            }
            if began.is_some_and(|began| began.elapsed() >= SLOW_FRAME) {
                *self.slow_frames.sent.lock().entry(self.to).or_default() += 1;
            }
        }
    }

    /// Makes `write` wait for room in the window.
    pub fn pace(self: Arc<Self>, write: WriteHalf) -> WriteHalf {
        Box::new(Paced { flow: self, write })
    }
}

struct Paced {
    flow: Arc<Outflow>,
    write: WriteHalf,
}

impl AsyncWrite for Paced {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Self { flow, write } = self.get_mut();
        flow.writer.register(context.waker());
        let room = flow.window.lock().room().min(data.len() as u64) as usize;
        if room == 0 && !data.is_empty() {
            // TLS may still hold the bytes whose receipt would make room.
            ready!(Pin::new(write).poll_flush(context))?;
            return Poll::Pending;
        }
        // The connection's task also reads the receipts, so none is recorded before its write.
        let now = Instant::now();
        let written = ready!(Pin::new(write).poll_write(context, &data[..room]))?;
        flow.window.lock().record_write(written as u64, now);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.write).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.write).poll_shutdown(context)
    }
}

/// The receiver's side of one connection.
pub(super) struct Inflow {
    slow_frames: Arc<SlowFrames>,
    unreported: AtomicU64,
    receipt_is_due: Notify,
}

impl Inflow {
    pub fn new(slow_frames: Arc<SlowFrames>) -> Self {
        Self {
            slow_frames,
            unreported: AtomicU64::new(0),
            receipt_is_due: Notify::new(),
        }
    }

    /// Records that `bytes` more were read of a frame whose first bytes came at `began`.
    pub fn record_read(&self, bytes: u64, began: Instant) {
        if self.unreported.fetch_add(bytes, Ordering::Relaxed) + bytes >= RECEIPT_BYTES {
            self.receipt_is_due.notify_one();
        }
        if began.elapsed() >= SLOW_FRAME {
            self.slow_frames.received.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Runs until the connection fails.
    pub async fn send_receipts(&self, replies: Replies) -> io::Result<()> {
        loop {
            while self.unreported.load(Ordering::Relaxed) < RECEIPT_BYTES {
                self.receipt_is_due.notified().await;
            }
            let bytes = self.unreported.swap(0, Ordering::Relaxed);
            replies.send(0, &Reply::Receipt { bytes }).await?;
            sleep(RECEIPT_INTERVAL).await;
        }
    }
}
