//! Opens connections to peers, and sends requests on them.
//!
//! A [`Dialer`] opens a [`Connection`]. Many calls share one connection: each request has a number, and its reply has
//! the same number. If the connection is lost, all its calls fail, and their effect is unknown.
//!
//! A *spare connection* is a connection that one node opens so that the other node can send requests on it. This helps
//! if a firewall lets connections through in only one direction: see `spare_connections`.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::select_ok;
use parking_lot::Mutex;
use raft_core_shared::host_names::HostNames;
use tokio::io::{AsyncWriteExt, BufWriter};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::addresses::AddressResolver;
use super::channel::{Channel, Stream, WriteHalf};
use super::detours::Detours;
use super::frame::Trailer;
use super::frame::{self, MAX_FRAME_BYTES};
use super::log_throttle::LogThrottle;
use super::messages::{
    Hello, MAGIC, Process, Rejection, Reply, Request, TOO_OLD, VERSION, Welcome,
};
use super::processes::{Permit, Processes};
use super::receipts::{Outflow, SlowFrames};
use super::spare_connections::SpareConnections;
use super::tls;
use crate::metrics::count_failed_connection;
use crate::timing::SharedTiming;
use crate::types::{ClusterId, NodeId};

/// The maximum number of frames that wait to be written to one connection.
const WRITE_QUEUE: usize = 1024;
/// How long this node tries to open its own connection before it also tries the peer's spare connection.
const SPARE_DELAY: Duration = Duration::from_millis(200);
/// So a peer that stops responding to a long call is noticed a tenth later than with a fixed timeout.
const STATUS_REQUESTS_PER_SILENCE: u32 = 10;

#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    /// The request was not sent.
    #[error("cannot reach the peer: {0}")]
    NotSent(io::Error),
    /// The request may have reached the peer.
    #[error("the connection was lost before the response")]
    Lost,
    #[error("no response within {0:?}")]
    TimedOut(Duration),
}

/// How a connection has reached a node. This decides how the process that responds is checked.
#[derive(Clone, Copy)]
enum Route {
    /// Through the member's address.
    Address(NodeId),
    /// Through another address at which a process of the member was found, or through its former one. It may be an old copy.
    Detour(NodeId),
    /// Through a spare connection that the member has opened.
    Spare(NodeId),
    /// Through any other address. Such a connection carries no Raft messages, so the process is not checked.
    Unverified(Option<NodeId>),
}

impl Route {
    fn node(self) -> Option<NodeId> {
        match self {
            Self::Address(node) | Self::Detour(node) | Self::Spare(node) => Some(node),
            Self::Unverified(node) => node,
        }
    }
}

/// A stream after a successful handshake.
struct Established {
    node: NodeId,
    stream: Stream,
    permit: Arc<Permit>,
    /// Set if the peer sends receipts.
    outflow: Option<Arc<Outflow>>,
}

/// Opens connections to other nodes, in the name of this node.
#[derive(Clone)]
pub(crate) struct Dialer {
    pub(super) me: NodeId,
    pub(super) cluster: Option<ClusterId>,
    channel: Channel,
    refusals: Arc<LogThrottle>,
    pub addresses: AddressResolver,
    pub names: Arc<HostNames>,
    pub spares: Arc<SpareConnections>,
    pub detours: Arc<Detours>,
    pub timing: SharedTiming,
    pub processes: Arc<Processes>,
    pub slow_frames: Arc<SlowFrames>,
    is_starting: bool,
    wants_receipts: bool,
}

impl Dialer {
    /// Creates the dialer of node `me`. `cluster` is `None` during the bootstrap.
    pub fn new(me: NodeId, cluster: Option<ClusterId>, channel: Channel) -> Self {
        Self::with_timing(me, cluster, channel, SharedTiming::default())
    }

    pub fn with_timing(
        me: NodeId,
        cluster: Option<ClusterId>,
        channel: Channel,
        timing: SharedTiming,
    ) -> Self {
        Self {
            me,
            cluster,
            channel,
            refusals: Arc::default(),
            addresses: AddressResolver::default(),
            names: Arc::default(),
            spares: Arc::default(),
            detours: Arc::default(),
            processes: Arc::new(Processes::new(timing.clone())),
            timing,
            slow_frames: Arc::default(),
            is_starting: false,
            wants_receipts: false,
        }
    }

    /// Returns a dialer whose connections get receipts.
    pub(super) fn for_replication(&self) -> Self {
        Self {
            wants_receipts: true,
            ..self.clone()
        }
    }

    /// Returns a dialer for the checks at start-up. Its connections must carry no Raft messages.
    pub fn for_start_up(&self) -> Self {
        Self {
            is_starting: true,
            ..self.clone()
        }
    }

    /// Connects to node `to` at `address`. If opening a connection fails or is slow, uses a spare connection from `to`.
    pub async fn connect(&self, address: &str, to: NodeId) -> io::Result<Connection> {
        let use_spares = async {
            sleep(SPARE_DELAY).await;
            loop {
                if let Ok(connection) = self.use_spare(address, to).await {
                    return connection;
                }
            }
        };
        tokio::select! {
            biased;
            opened = self.open_route(address, Route::Address(to)) => match opened {
                Err(error) if self.spares.has_connection(to) => {
                    self.try_spare(address, to).await.map_err(|_| error)
                }
                opened => opened,
            },
            connection = use_spares => Ok(connection),
        }
    }

    /// Resolves the host name in `address` and opens a connection. If `to` is set, the node there must have this id.
    /// Unlike [`connect`](Self::connect), this does not assume that `address` is the member's, and accepts any process.
    pub async fn open(&self, address: &str, to: Option<NodeId>) -> io::Result<Connection> {
        self.open_route(address, Route::Unverified(to)).await
    }

    async fn open_route(&self, address: &str, route: Route) -> io::Result<Connection> {
        let opened = self.open_stream(address, route, false).await;
        if let Err(error) = &opened
            // Only errors with an explanation are logged, such as a rejection. A peer that is down causes no such
            // error.
            && error.get_ref().is_some()
            && self.refusals.should_log(&format!("{address} {error}"))
        {
            tracing::warn!(peer = address, "cannot connect to a peer: {error}");
        }
        opened.map(Connection::start)
    }

    /// Opens a new connection, makes one call on it, and closes it. If `to` is `None`, any node may be at `address`.
    pub async fn call(
        &self,
        address: &str,
        to: Option<NodeId>,
        request: &Request,
        limit: Duration,
    ) -> Result<Reply, CallError> {
        let called = async {
            let opened = match to {
                Some(to) => self.connect(address, to).await,
                None => self.open(address, None).await,
            };
            let connection = opened.map_err(CallError::NotSent)?;
            connection.call(request, limit).await
        };
        let called = timeout(limit, called).await;
        called.unwrap_or(Err(CallError::TimedOut(limit)))
    }

    /// Opens a spare connection, on which node `to` can send requests to this node.
    pub(super) async fn open_spare(&self, address: &str, to: NodeId) -> io::Result<Stream> {
        let opened = self.open_stream(address, Route::Address(to), true).await?;
        Ok(opened.stream)
    }

    async fn open_stream(
        &self,
        address: &str,
        route: Route,
        is_spare: bool,
    ) -> io::Result<Established> {
        let step = self.timing.get().connect_step_timeout;
        let open = async |address: &str, route: Route| {
            let connect = self.channel.connect(address, &self.names);
            let stream = within(2 * step, connect).await?;
            within(step, self.handshake(stream, address, route, is_spare)).await
        };
        let opened = if let Route::Address(to) = route
            && let Some(detour) = self.detours.address_of(to, address)
        {
            // The detour may lead to an old copy. Spare connections are the regular check of the member's address, so for
            // them, a nearer copy must not win.
            let around = async {
                sleep(if is_spare { step } else { Duration::ZERO }).await;
                open(&detour, Route::Detour(to)).await
            };
            let first = select_ok([open(address, route).boxed(), around.boxed()]).await;
            first.map(|(established, _)| established)
        } else {
            open(address, route).await
        };
        if let (Err(_), Some(peer)) = (&opened, route.node()) {
            count_failed_connection(peer);
        }
        opened.map_err(tls::with_explanation)
    }

    fn spare_timeout(&self, to: NodeId) -> Duration {
        self.timing.for_member(to).spare_timeout
    }

    /// Like [`use_spare`](Self::use_spare), but fails after the spare timeout.
    pub(super) async fn try_spare(&self, address: &str, to: NodeId) -> io::Result<Connection> {
        timeout(self.spare_timeout(to), self.use_spare(address, to)).await?
    }

    /// Waits for a spare connection from node `to`, and prepares it for the requests of this node. If that fails, the
    /// spare connection is closed.
    async fn use_spare(&self, address: &str, to: NodeId) -> io::Result<Connection> {
        let stream = self.spares.take_connection(to).await;
        stream.check_host(address)?;
        let handshake = self.handshake(stream, address, Route::Spare(to), false);
        let established = timeout(self.spare_timeout(to), handshake).await??;
        tracing::debug!(peer = %to, "uses a connection that the peer has opened");
        Ok(Connection::start(established))
    }

    /// A member can move while a connection opens. The process at its former address is then checked like any other.
    fn current_route(&self, route: Route, address: &str) -> Route {
        let has_moved = |to| {
            self.addresses
                .address_of(to)
                .is_some_and(|it| it != address)
        };
        match route {
            Route::Address(to) if has_moved(to) => Route::Detour(to),
            route => route,
        }
    }

    /// Sends the [`Hello`] and checks the reply. `is_spare` tells the peer that
    /// this node will answer requests on the connection, and will send none.
    async fn handshake(
        &self,
        mut stream: Stream,
        address: &str,
        route: Route,
        is_spare: bool,
    ) -> io::Result<Established> {
        let route = self.current_route(route, address);
        let (to, sent_at, source) = (route.node(), Instant::now(), stream.source);
        let hello = Hello {
            magic: MAGIC,
            version: VERSION,
            cluster: self.cluster,
            from: self.me,
            to: to.filter(|_| !matches!(route, Route::Detour(_))),
            is_spare,
            process: self.processes.own(),
            is_starting: self.is_starting,
            may_readmit: matches!(route, Route::Address(to) if self.processes.may_readmit(to)),
            wants_receipts: self.wants_receipts,
        };
        stream.write.write_all(&frame::encode(0, &hello)?).await?;
        stream.write.flush().await?;
        let welcome = frame::read_handshake(&mut stream.read).await?;
        let welcome =
            welcome.ok_or_else(|| io::Error::new(io::ErrorKind::ConnectionRefused, TOO_OLD))?;
        let admit = |process: Process| -> Result<Arc<Permit>, Rejection> {
            match self.current_route(route, address) {
                Route::Address(to) if !self.is_starting => {
                    self.processes.admit_at_address(to, process, sent_at)
                }
                Route::Detour(to) | Route::Spare(to) => {
                    self.processes.admit_caller(to, process, source)
                }
                Route::Address(_) | Route::Unverified(_) => Ok(Arc::default()),
            }
        };
        match welcome {
            Welcome::Accepted {
                node,
                process,
                sends_receipts,
            } if to.is_none_or(|to| to == node) => {
                let permit = admit(process).map_err(io::Error::other)?;
                Ok(Established {
                    node,
                    stream,
                    permit,
                    outflow: sends_receipts
                        .then(|| Arc::new(Outflow::new(node, self.slow_frames.clone()))),
                })
            }
            Welcome::Accepted { node, .. } => Err(io::Error::other(format!(
                "{address} is node {node}, not the node expected there"
            ))),
            Welcome::Refused { why, rejection } => {
                // A clone can have outdated addresses, so only the judgement of a process in use counts.
                if let Some((rejection, process)) = rejection
                    && admit(process).is_ok()
                {
                    self.processes.record_rejection(rejection);
                }
                Err(io::Error::new(io::ErrorKind::ConnectionRefused, why))
            }
        }
    }
}

/// Like [`timeout`], with an error that has no text, because a peer that is down is not logged here.
async fn within<T>(limit: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let done = timeout(limit, work).await;
    done.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

type Waiting = BTreeMap<u64, oneshot::Sender<Reply>>;

#[derive(Default)]
struct Calls {
    /// The callers that wait for a reply, by request number. `None` after the connection is lost.
    waiting: Option<Waiting>,
    /// The number of unanswered requests, even if their callers no longer wait. Proposals do not count, because the
    /// peer answers a proposal only to reject it.
    unanswered: usize,
    /// Since when this node has waited for the next reply. `None` if no request is unanswered.
    waiting_since: Option<Instant>,
    /// The size of all frames so far.
    queued_bytes: u64,
}

impl Calls {
    /// Whether several callers forward proposals. Then further ones are probably about to.
    fn has_several_proposals(&self) -> bool {
        let waiting = self.waiting.as_ref().map_or(0, Waiting::len);
        waiting > self.unanswered + 1
    }

    /// Counts a reply that has arrived, and returns the channel to the caller that waits for it, if any.
    fn take_waiter(&mut self, number: u64, reply: &Reply) -> Option<oneshot::Sender<Reply>> {
        let rejects_proposal = matches!(
            reply,
            Reply::NotProposed | Reply::Overloaded | Reply::DiskFull
        );
        if !rejects_proposal {
            self.unanswered = self.unanswered.saturating_sub(1);
            self.waiting_since = (self.unanswered > 0).then(Instant::now);
        }
        self.waiting.as_mut()?.remove(&number)
    }
}

/// A frame, together with a value that must live as long as the frame is in memory.
struct GuardedFrame<H> {
    frame: Bytes,
    _held: H,
}

impl<H> AsRef<[u8]> for GuardedFrame<H> {
    fn as_ref(&self) -> &[u8] {
        &self.frame
    }
}

/// An open connection to a peer. Closed when dropped.
pub(crate) struct Connection {
    frames: mpsc::Sender<Bytes>,
    calls: Arc<Mutex<Calls>>,
    next: AtomicU64,
    /// Weak, so that a lost connection does not count as open.
    permit: Weak<Permit>,
    outflow: Option<Arc<Outflow>>,
    _task: AbortOnDropHandle<()>,
}

/// The future reply to one request. If this value is dropped, the reply is discarded when it arrives.
pub(crate) struct PendingReply {
    number: u64,
    calls: Arc<Mutex<Calls>>,
    reply: oneshot::Receiver<Reply>,
    outflow: Option<Arc<Outflow>>,
    /// Where the request is in the connection's bytes.
    bytes: Range<u64>,
}

impl PendingReply {
    /// Waits for the reply; `None` if the connection is lost. Cancellation safe.
    pub async fn wait(&mut self) -> Option<Reply> {
        (&mut self.reply).await.ok()
    }

    /// Waits as long as the request is arriving at the peer, and then for the reply. Fails after `silence` without either.
    pub async fn wait_while_moving(mut self, silence: Duration) -> Result<Reply, CallError> {
        let stalled = async {
            if let Some(outflow) = &self.outflow
                && !outflow.until_received(self.bytes.clone(), silence).await
            {
                return;
            }
            sleep(silence).await;
        };
        tokio::select! {
            biased;
            reply = &mut self.reply => reply.map_err(|_| CallError::Lost),
            () = stalled => Err(CallError::TimedOut(silence)),
        }
    }
}

impl Drop for PendingReply {
    fn drop(&mut self) {
        if let Some(waiting) = &mut self.calls.lock().waiting {
            waiting.remove(&self.number);
        }
    }
}

impl Connection {
    /// Starts the task that writes requests to `stream`, and passes each reply to its caller.
    fn start(established: Established) -> Self {
        let Established {
            node,
            stream,
            permit,
            outflow,
        } = established;
        let weak_permit = Arc::downgrade(&permit);
        let Stream {
            mut read, write, ..
        } = stream;
        let calls = Arc::new(Mutex::new(Calls {
            waiting: Some(BTreeMap::new()),
            ..Calls::default()
        }));
        let (frames, queue) = mpsc::channel(WRITE_QUEUE);
        let (waiting, receipts) = (calls.clone(), outflow.clone());
        let write = match outflow.clone() {
            Some(outflow) => outflow.pace(write),
            None => write,
        };
        let task = tokio::spawn(async move {
            let reader = async {
                let mut buffer = Vec::new();
                loop {
                    let reply =
                        frame::read::<Reply>(&mut read, &mut buffer, MAX_FRAME_BYTES).await?;
                    if let (Reply::Receipt { bytes }, Some(outflow)) = (&reply.body, &receipts) {
                        outflow.record_receipt(*bytes);
                        continue;
                    }
                    let waiter = waiting.lock().take_waiter(reply.number, &reply.body);
                    if let Some(waiter) = waiter {
                        // The caller may have given up.
                        let _ = waiter.send(reply.body);
                    }
                }
            };
            let expects_more = || waiting.lock().has_several_proposals();
            let ended: io::Result<()> = tokio::select! {
                biased;
                () = permit.revoked.cancelled() => Ok(()),
                ended = reader => ended,
                ended = write_frames(write, queue, expects_more) => ended,
            };
            tracing::debug!(peer = %node, ?ended, "a peer connection closed");
            waiting.lock().waiting = None;
        });
        Self {
            frames,
            calls,
            next: AtomicU64::new(1),
            permit: weak_permit,
            outflow,
            _task: AbortOnDropHandle::new(task),
        }
    }

    /// Returns `false` if the connection is lost, or if this node has waited `limit` or longer for the next reply.
    pub fn is_usable(&self, limit: Duration) -> bool {
        let calls = self.calls.lock();
        let is_recent = |since: Instant| since.elapsed() < limit;
        calls.waiting.is_some() && calls.waiting_since.is_none_or(is_recent)
    }

    /// How many bytes may be on their way now.
    pub fn window_bytes(&self) -> u64 {
        self.outflow
            .as_ref()
            .map_or(u64::MAX, |it| it.window_bytes())
    }

    /// Sends a request that the peer always answers. Requests are written in the order in which they are queued here.
    pub async fn send(&self, request: &Request) -> Result<PendingReply, CallError> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let frame = frame::encode(number, request).map_err(CallError::NotSent)?;
        self.send_frame(number, frame, true).await
    }

    /// Like [`send`](Self::send), with `bytes` zeros after the request. The peer ignores them.
    pub async fn send_padded(
        &self,
        request: &Request,
        bytes: usize,
    ) -> Result<PendingReply, CallError> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let frame = frame::encode(number, &(request, vec![0_u8; bytes]));
        self.send_frame(number, frame.map_err(CallError::NotSent)?, true)
            .await
    }

    /// Sends a proposal, which the peer answers only to reject it. `held` is dropped together with the encoded frame.
    pub async fn send_proposal<H: Send + 'static>(
        &self,
        request: &Request,
        trailer: Trailer,
        held: H,
    ) -> Result<PendingReply, CallError> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let encoded = trailer.encode_after(number, request);
        let frame = encoded.map_err(CallError::NotSent)?;
        let frame = Bytes::from_owner(GuardedFrame { frame, _held: held });
        self.send_frame(number, frame, false).await
    }

    /// Queues a frame for writing. `expects_reply` is `true` if the peer always answers this kind of request.
    async fn send_frame(
        &self,
        number: u64,
        frame: Bytes,
        expects_reply: bool,
    ) -> Result<PendingReply, CallError> {
        let lost = || CallError::NotSent(io::ErrorKind::ConnectionAborted.into());
        let permit = self.frames.reserve().await.map_err(|_| lost())?;
        let (done, reply) = oneshot::channel();
        let mut calls = self.calls.lock();
        let waiting = calls.waiting.as_mut().ok_or_else(lost)?;
        waiting.insert(number, done);
        if expects_reply {
            calls.unanswered += 1;
            calls.waiting_since.get_or_insert_with(Instant::now);
        }
        let bytes = calls.queued_bytes..calls.queued_bytes + frame.len() as u64;
        calls.queued_bytes = bytes.end;
        drop(calls);
        permit.send(frame);
        Ok(PendingReply {
            number,
            calls: self.calls.clone(),
            reply,
            outflow: self.outflow.clone(),
            bytes,
        })
    }

    /// Sends a request and waits for its reply within `limit`.
    pub async fn call(&self, request: &Request, limit: Duration) -> Result<Reply, CallError> {
        let called = async {
            let sent_at = Instant::now();
            let mut answer = self.send(request).await?;
            let reply = answer.wait().await.ok_or(CallError::Lost)?;
            if let Some(permit) = self.permit.upgrade() {
                permit.record_response(sent_at);
            }
            Ok(reply)
        };
        let called = timeout(limit, called).await;
        called.unwrap_or(Err(CallError::TimedOut(limit)))
    }

    /// Like [`call`](Self::call), with [`PendingReply::wait_while_moving`].
    pub async fn call_while_moving(
        &self,
        request: &Request,
        silence: Duration,
    ) -> Result<Reply, CallError> {
        let sent = timeout(silence, self.send(request)).await;
        let answer = sent.unwrap_or(Err(CallError::TimedOut(silence)))?;
        answer.wait_while_moving(silence).await
    }

    /// Like [`call`](Self::call), for work whose time grows with the state. Waits as long as the peer responds to status
    /// requests on this connection, each with [`Self::call_while_moving`].
    pub async fn call_while_responsive(
        &self,
        request: &Request,
        silence: Duration,
    ) -> Result<Reply, CallError> {
        let unresponsive = async {
            loop {
                sleep(silence / STATUS_REQUESTS_PER_SILENCE).await;
                if let Err(error) = self.call_while_moving(&Request::Status, silence).await {
                    return error;
                }
            }
        };
        tokio::select! {
            biased;
            reply = self.call(request, Duration::MAX) => reply,
            error = unresponsive => Err(error),
        }
    }
}

/// Writes queued frames. Flushes when the queue is empty.
///
/// tokio runs this task right after each task that queues a frame, so each frame would cost a system call and a packet.
/// If `expects_more`, the other tasks that are ready run first.
pub(super) async fn write_frames(
    write: WriteHalf,
    mut queue: mpsc::Receiver<Bytes>,
    expects_more: impl Fn() -> bool,
) -> io::Result<()> {
    let mut write = BufWriter::with_capacity(64 << 10, write);
    while let Some(frame) = queue.recv().await {
        write.write_all(&frame).await?;
        if expects_more() {
            tokio::task::yield_now().await;
        }
        while let Ok(frame) = queue.try_recv() {
            write.write_all(&frame).await?;
        }
        write.flush().await?;
    }
    Ok(())
}
