//! Opens connections to peers, and sends requests on them.
//!
//! Calls are multiplexed by number. If the connection is lost, all its calls fail, and their effect
//! is unknown.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::io::{AsyncWriteExt, BufWriter};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::channel::{Channel, Stream, WriteHalf};
use super::frame::{self, MAX_FRAME_BYTES, MAX_HANDSHAKE_BYTES};
use super::log_throttle::LogThrottle;
use super::messages::{Hello, MAGIC, Reply, Request, VERSION, Welcome};
use super::spare_connections::SpareConnections;
use super::tls;
use crate::metrics::count_failed_connection;
use crate::trace::TraceContext;
use crate::types::{ClusterId, NodeId};

/// A connection is closed if the peer owes a reply for longer than this. It limits stalls, not
/// elections: heartbeats have a shorter deadline.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// Frames waiting to be written to one peer.
const WRITE_QUEUE: usize = 1024;
/// Time limit for a connection with its handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long this node tries to open a connection before it also tries one that the peer has opened.
const HEAD_START: Duration = Duration::from_millis(200);
/// How long to wait for an answer on a connection that the peer has opened. After that, its next
/// connection is tried.
const SPARE_TIMEOUT: Duration = Duration::from_millis(800);

#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    /// The request was not sent.
    #[error("cannot reach the peer: {0}")]
    NotSent(io::Error),
    /// The request may have reached the peer.
    #[error("the connection was lost before the answer")]
    Lost,
    #[error("no answer within {0:?}")]
    TimedOut(Duration),
}

#[derive(Clone)]
pub(crate) struct Dialer {
    pub(super) me: NodeId,
    cluster: Option<ClusterId>,
    channel: Channel,
    refusals: Arc<LogThrottle>,
    pub spares: Arc<SpareConnections>,
}

impl Dialer {
    /// For node `me` of `cluster`; `None` during the bootstrap.
    pub fn new(me: NodeId, cluster: Option<ClusterId>, channel: Channel) -> Self {
        Self {
            me,
            cluster,
            channel,
            refusals: Arc::default(),
            spares: Arc::default(),
        }
    }

    /// Connects to node `to` at `address`. If that fails or takes long, uses a connection that `to` has opened.
    pub async fn connect(&self, address: &str, to: NodeId) -> io::Result<Connection> {
        let use_spares = async {
            sleep(HEAD_START).await;
            loop {
                if let Ok(connection) = self.use_spare(address, to).await {
                    return connection;
                }
            }
        };
        tokio::select! {
            biased;
            opened = self.open(address, Some(to)) => match opened {
                Err(error) if self.spares.has_connection(to) => {
                    self.use_next_spare(address, to).await.map_err(|_| error)
                }
                opened => opened,
            },
            connection = use_spares => Ok(connection),
        }
    }

    /// Opens a connection to `address`, after resolving the name again. Fails if the node there is not `to`.
    pub async fn open(&self, address: &str, to: Option<NodeId>) -> io::Result<Connection> {
        let opened = self.open_stream(address, to, false).await;
        if let Err(error) = &opened
            // Logged only if the peer rejects the connection, not if it is down.
            && error.get_ref().is_some()
            && self.refusals.should_log(&format!("{address} {error}"))
        {
            tracing::warn!(peer = address, "cannot connect to a peer: {error}");
        }
        let (node, stream) = opened?;
        Ok(Connection::start(node, stream))
    }

    /// Calls the node at `address` on a connection of its own, and closes it. Without `to`, any node may be there.
    pub async fn call(
        &self,
        address: &str,
        to: Option<NodeId>,
        request: &Request,
        limit: Duration,
    ) -> Result<Reply, CallError> {
        let called = async {
            let connection = match to {
                Some(to) => self.connect(address, to).await,
                None => self.open(address, None).await,
            };
            let connection = connection.map_err(CallError::NotSent)?;
            connection.call(request, limit).await
        };
        let called = timeout(limit, called).await;
        called.unwrap_or(Err(CallError::TimedOut(limit)))
    }

    /// Opens a connection for requests of node `to`.
    pub(super) async fn open_spare(&self, address: &str, to: NodeId) -> io::Result<Stream> {
        let (_, stream) = self.open_stream(address, Some(to), true).await?;
        Ok(stream)
    }

    async fn open_stream(
        &self,
        address: &str,
        to: Option<NodeId>,
        is_spare: bool,
    ) -> io::Result<(NodeId, Stream)> {
        let open = async {
            let stream = self.channel.connect(address).await?;
            self.greet(stream, address, to, is_spare).await
        };
        let opened = timeout(CONNECT_TIMEOUT, open).await;
        let opened = opened.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        if let (Err(_), Some(peer)) = (&opened, to) {
            count_failed_connection(peer);
        }
        opened.map_err(tls::with_explanation)
    }

    /// Like [`use_spare`](Self::use_spare), within a short time.
    pub(super) async fn use_next_spare(&self, address: &str, to: NodeId) -> io::Result<Connection> {
        timeout(SPARE_TIMEOUT, self.use_spare(address, to)).await?
    }

    /// Waits for a connection that node `to` has opened, and uses it as if this node had. Each is tried once.
    async fn use_spare(&self, address: &str, to: NodeId) -> io::Result<Connection> {
        let stream = self.spares.take_connection(to).await;
        stream.check_host(address)?;
        let greeted = timeout(SPARE_TIMEOUT, self.greet(stream, address, Some(to), false));
        let (node, stream) = greeted.await??;
        tracing::debug!(peer = %node, "uses a connection that the peer has opened");
        Ok(Connection::start(node, stream))
    }

    /// Does the handshake as the node that will send requests, or with `is_spare` as the one that will answer them.
    async fn greet(
        &self,
        mut stream: Stream,
        address: &str,
        to: Option<NodeId>,
        is_spare: bool,
    ) -> io::Result<(NodeId, Stream)> {
        let hello = Hello {
            magic: MAGIC,
            version: VERSION,
            cluster: self.cluster,
            from: self.me,
            to,
            is_spare,
        };
        stream.write.write_all(&frame::encode(0, &hello)?).await?;
        stream.write.flush().await?;
        let welcome = frame::read(&mut stream.read, &mut Vec::new(), MAX_HANDSHAKE_BYTES).await?;
        match welcome.body {
            Welcome::Accepted { node } if to.is_none_or(|to| to == node) => Ok((node, stream)),
            Welcome::Accepted { node } => Err(io::Error::other(format!(
                "{address} is node {node}, not the node expected there"
            ))),
            Welcome::Refused { why } => Err(io::Error::new(io::ErrorKind::ConnectionRefused, why)),
        }
    }
}

type Waiting = HashMap<u64, oneshot::Sender<Reply>>;

#[derive(Default)]
struct Calls {
    /// `None` once the connection is lost.
    waiting: Option<Waiting>,
    /// Replies that the peer owes, also for calls that were given up. Proposals do not count.
    owed: usize,
    /// Since when the peer has owed a reply.
    owed_since: Option<Instant>,
}

impl Calls {
    fn take_waiter(&mut self, number: u64, reply: &Reply) -> Option<oneshot::Sender<Reply>> {
        let refuses = matches!(
            reply,
            Reply::NotProposed | Reply::Overloaded | Reply::DiskFull
        );
        if !refuses {
            self.owed = self.owed.saturating_sub(1);
            self.owed_since = (self.owed > 0).then(Instant::now);
        }
        self.waiting.as_mut()?.remove(&number)
    }
}

/// A frame and a value to drop with it.
struct Holding<H> {
    frame: Bytes,
    _held: H,
}

impl<H> AsRef<[u8]> for Holding<H> {
    fn as_ref(&self) -> &[u8] {
        &self.frame
    }
}

/// An open connection to a peer. Closed when dropped.
pub(crate) struct Connection {
    frames: mpsc::Sender<Bytes>,
    calls: Arc<Mutex<Calls>>,
    next: AtomicU64,
    _task: AbortOnDropHandle<()>,
}

/// The reply to one call. Dropping it forgets the call.
pub(crate) struct Answer {
    number: u64,
    calls: Arc<Mutex<Calls>>,
    reply: oneshot::Receiver<Reply>,
}

impl Answer {
    /// Waits for the reply; `None` if the connection is lost. Cancellation safe.
    pub async fn wait(&mut self) -> Option<Reply> {
        (&mut self.reply).await.ok()
    }
}

impl Drop for Answer {
    fn drop(&mut self) {
        if let Some(waiting) = &mut self.calls.lock().waiting {
            waiting.remove(&self.number);
        }
    }
}

impl Connection {
    fn start(node: NodeId, stream: Stream) -> Self {
        let Stream {
            mut read, write, ..
        } = stream;
        let calls = Arc::new(Mutex::new(Calls {
            waiting: Some(HashMap::new()),
            ..Calls::default()
        }));
        let (frames, queue) = mpsc::channel(WRITE_QUEUE);
        let waiting = calls.clone();
        let task = tokio::spawn(async move {
            let reader = async {
                let mut buffer = Vec::new();
                loop {
                    let reply = frame::read::<Reply>(&mut read, &mut buffer, MAX_FRAME_BYTES);
                    let reply = reply.await?;
                    let waiter = waiting.lock().take_waiter(reply.number, &reply.body);
                    if let Some(waiter) = waiter {
                        // The caller may have given up.
                        let _ = waiter.send(reply.body);
                    }
                }
            };
            let ended: io::Result<()> = tokio::select! {
                ended = reader => ended,
                ended = write_frames(write, queue) => ended,
            };
            tracing::debug!(peer = %node, ?ended, "a peer connection ended");
            waiting.lock().waiting = None;
        });
        Self {
            frames,
            calls,
            next: AtomicU64::new(1),
            _task: AbortOnDropHandle::new(task),
        }
    }

    /// Whether it can be used: not lost, and no reply overdue by `limit`.
    pub fn is_usable(&self, limit: Duration) -> bool {
        let calls = self.calls.lock();
        calls.waiting.is_some() && calls.owed_since.is_none_or(|since| since.elapsed() < limit)
    }

    /// Sends a request that the peer always answers. Requests are sent in the order of the calls.
    pub async fn send(&self, request: &Request) -> Result<Answer, CallError> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let frame = frame::encode(number, request).map_err(CallError::NotSent)?;
        self.send_frame(number, frame, true).await
    }

    /// Like [`send`](Self::send) for a proposal. `held` is dropped when the frame has left this
    /// node's memory.
    pub async fn send_proposal<H: Send + 'static>(
        &self,
        request: &Request,
        trace: Option<TraceContext>,
        held: H,
    ) -> Result<Answer, CallError> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let frame = match trace {
            None => frame::encode(number, request),
            // Follows the request, where peers that do not know it ignore it.
            Some(trace) => frame::encode(number, &(request, trace)),
        };
        let frame = frame.map_err(CallError::NotSent)?;
        let frame = Bytes::from_owner(Holding { frame, _held: held });
        self.send_frame(number, frame, false).await
    }

    /// `owes_reply`: the peer always answers.
    async fn send_frame(
        &self,
        number: u64,
        frame: Bytes,
        owes_reply: bool,
    ) -> Result<Answer, CallError> {
        let lost = || CallError::NotSent(io::ErrorKind::ConnectionAborted.into());
        let permit = self.frames.reserve().await.map_err(|_| lost())?;
        let (done, reply) = oneshot::channel();
        {
            let mut calls = self.calls.lock();
            let waiting = calls.waiting.as_mut().ok_or_else(lost)?;
            waiting.insert(number, done);
            if owes_reply {
                calls.owed += 1;
                calls.owed_since.get_or_insert_with(Instant::now);
            }
        }
        permit.send(frame);
        Ok(Answer {
            number,
            calls: self.calls.clone(),
            reply,
        })
    }

    /// Sends a request and waits for its reply within `limit`.
    pub async fn call(&self, request: &Request, limit: Duration) -> Result<Reply, CallError> {
        let called = async {
            let mut answer = self.send(request).await?;
            answer.wait().await.ok_or(CallError::Lost)
        };
        let called = timeout(limit, called).await;
        called.unwrap_or(Err(CallError::TimedOut(limit)))
    }
}

/// Writes queued frames. Flushes when the queue is empty.
pub(super) async fn write_frames(
    write: WriteHalf,
    mut queue: mpsc::Receiver<Bytes>,
) -> io::Result<()> {
    let mut write = BufWriter::with_capacity(64 << 10, write);
    while let Some(frame) = queue.recv().await {
        write.write_all(&frame).await?;
        while let Ok(frame) = queue.try_recv() {
            write.write_all(&frame).await?;
        }
        write.flush().await?;
    }
    Ok(())
}
