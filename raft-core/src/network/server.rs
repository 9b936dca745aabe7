//! Accepts connections of peers, and receives their requests.
//!
//! No request is served before the handshake has checked the magic bytes, the version, the cluster and the node ids.

use std::collections::VecDeque;
use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use derive_more::From;
use futures::future::{BoxFuture, OptionFuture};
use rustix::process::{Resource, getrlimit};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, timeout};
use tokio_util::io::InspectReader;

use super::channel::{Channel, ReadHalf, Stream};
use super::connection::{Dialer, write_frames};
use super::frame::{self, MAX_FRAME_BYTES, MAX_NON_MEMBER_BYTES, Received};
use super::log_throttle::LogThrottle;
use super::messages::{Hello, MAGIC, Rejection, Reply, Request, TOO_OLD, VERSION, Welcome};
use super::processes::{Permit, Processes};
use super::receipts::{Inflow, SlowFrames};
use crate::simulated_host::{SimulatedHost, Socket};
use crate::types::{ClusterId, NodeId};

/// Time limit of a handshake, including TLS.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// The lowest and highest value of the connection limit. Within this range, the limit is 1/16 of the files that the
/// process can open, because storage and clients need the rest. A member uses five connections.
const MAX_CONNECTIONS: RangeInclusive<u64> = 32..=512;
/// The time until the next attempt if a connection cannot be accepted.
const ACCEPT_FAILED_PAUSE: Duration = Duration::from_millis(100);
const WRITE_QUEUE: usize = 1024;
/// The total memory for the requests of one connection. While it is used up, no more requests are read.
const MAX_MEMORY_BYTES: usize = 2 * MAX_FRAME_BYTES;
/// A smaller request is counted as if it had this size.
const MIN_REQUEST_BYTES: usize = 16 << 10;
/// A caller that belongs to no cluster is disconnected after this idle time.
const NON_MEMBER_IDLE_TIMEOUT: Duration = Duration::from_secs(10);

const MARKED: &str =
    "the called process was rejected as a clone, and the leader has not readmitted it";

/// Answers the questions of nodes that belong to no cluster yet.
pub(crate) trait BootstrapHandler: Send + Sync + 'static {
    fn answer(self: Arc<Self>, question: Request) -> BoxFuture<'static, Reply>;
}

/// Where the connections of peers arrive.
#[derive(From)]
pub(crate) enum Listener {
    Tcp(TcpListener),
    Simulated(Arc<dyn SimulatedHost>),
}

/// A connection that was just accepted.
pub(super) enum Incoming {
    Tcp(TcpStream),
    Simulated(Box<dyn Socket>),
}

pub(crate) struct Acceptor {
    listener: Listener,
    channel: Channel,
    /// The connection limit. It applies to the members together, and separately to all other callers together.
    pub(super) max_connections: usize,
    log_throttle: Arc<LogThrottle>,
}

impl Acceptor {
    pub fn new(listener: impl Into<Listener>, channel: Channel) -> Self {
        Self {
            listener: listener.into(),
            channel,
            max_connections: max_connections(getrlimit(Resource::Nofile).current),
            log_throttle: Arc::default(),
        }
    }

    /// Creates the handshaker with which the node of `dialer` accepts callers.
    pub(super) fn handshaker(&self, dialer: &Dialer) -> Handshaker {
        Handshaker {
            node: dialer.me,
            cluster: dialer.cluster,
            processes: dialer.processes.clone(),
            slow_frames: dialer.slow_frames.clone(),
            channel: self.channel.clone(),
            log_throttle: self.log_throttle.clone(),
        }
    }

    pub(super) async fn accept(&self) -> Incoming {
        let listener = match &self.listener {
            Listener::Tcp(listener) => listener,
            Listener::Simulated(host) => return Incoming::Simulated(host.accept().await),
        };
        loop {
            match listener.accept().await {
                Ok((stream, _)) => return Incoming::Tcp(stream),
                Err(error) => {
                    // Usually no free file descriptors. An immediate retry would spin.
                    self.log_throttle
                        .warn(&format!("cannot accept a peer connection: {error}"));
                    tokio::time::sleep(ACCEPT_FAILED_PAUSE).await;
                }
            }
        }
    }
}

/// Returns the connection limit. `open_files` is how many files the process can open, or `None` for any number.
pub(super) fn max_connections(open_files: Option<u64>) -> usize {
    let share = open_files.map_or(u64::MAX, |files| files / 16);
    share.clamp(*MAX_CONNECTIONS.start(), *MAX_CONNECTIONS.end()) as usize
}

/// The callers that are not known to be members. They are still in their handshake, or they ask bootstrap questions.
pub(super) struct UnverifiedConnections {
    handshaker: Handshaker,
    bootstrap: Arc<dyn BootstrapHandler>,
    /// One task for each connection. It returns the caller if the caller is a member.
    tasks: JoinSet<Option<Caller>>,
    oldest_first: VecDeque<AbortHandle>,
}

impl UnverifiedConnections {
    pub fn new(handshaker: Handshaker, bootstrap: Arc<dyn BootstrapHandler>) -> Self {
        Self {
            handshaker,
            bootstrap,
            tasks: JoinSet::new(),
            oldest_first: VecDeque::new(),
        }
    }

    /// Accepts connections until a handshake shows that the caller is a member of the cluster. Returns that caller.
    pub async fn next_member(&mut self, acceptor: &Acceptor) -> Caller {
        loop {
            let stream = tokio::select! {
                biased;
                Some(ended) = self.tasks.join_next() => match ended {
                    Ok(Some(member)) => return member,
                    _ => continue,
                },
                stream = acceptor.accept() => stream,
            };
            self.oldest_first.retain(|task| !task.is_finished());
            let max = acceptor.max_connections;
            // Callers that send nothing must not use up the limit, or members could not connect.
            if self.oldest_first.len() >= max
                && let Some(oldest) = self.oldest_first.pop_front()
            {
                oldest.abort();
                acceptor.log_throttle.warn(&format!(
                    "closed the oldest of {max} peer connections without a handshake, for a new one"
                ));
            }
            let (handshaker, bootstrap) = (self.handshaker.clone(), self.bootstrap.clone());
            self.oldest_first.push_back(self.tasks.spawn(async move {
                let caller = handshaker.handshake(stream).await.ok()?;
                if caller.is_member {
                    return Some(caller);
                }
                if let Err(error) = serve_bootstrap_questions(caller, bootstrap).await {
                    tracing::debug!(%error, "a peer connection closed");
                }
                None
            }));
        }
    }
}

/// Answers bootstrap questions until this future is dropped.
pub(crate) async fn serve_bootstrap(
    acceptor: &Acceptor,
    dialer: &Dialer,
    bootstrap: Arc<dyn BootstrapHandler>,
) {
    let mut unverified = UnverifiedConnections::new(acceptor.handshaker(dialer), bootstrap);
    loop {
        // The handshake rejects members, because this node belongs to no cluster.
        unverified.next_member(acceptor).await;
    }
}

/// Accepts connections from the members of one cluster, until this future is dropped. `users` delivers the members that
/// begin to use a spare connection of this node. `serve` answers one member until its connection ends.
pub(crate) async fn serve_peers<F: Future<Output = io::Result<()>> + Send + 'static>(
    acceptor: Acceptor,
    dialer: Dialer,
    bootstrap: Arc<dyn BootstrapHandler>,
    mut users: mpsc::Receiver<Caller>,
    serve: impl Fn(Caller) -> F,
) {
    let handshaker = acceptor.handshaker(&dialer);
    let mut unverified = UnverifiedConnections::new(handshaker, bootstrap);
    let mut members = JoinSet::new();
    loop {
        let member = tokio::select! {
            biased;
            Some(user) = users.recv() => user,
            member = unverified.next_member(&acceptor) => member,
        };
        if member.is_spare {
            dialer.spares.hold_connection(member.from, member.stream);
            continue;
        }
        while members.try_join_next().is_some() {}
        if members.len() >= acceptor.max_connections {
            let open = members.len();
            let warning = format!("closed a member's connection: {open} are open");
            acceptor.log_throttle.warn(&warning);
            continue;
        }
        let served = serve(member);
        members.spawn(async {
            if let Err(error) = served.await {
                tracing::debug!(%error, "a peer connection closed");
            }
        });
    }
}

/// A caller after its handshake.
pub(crate) struct Caller {
    pub from: NodeId,
    /// Whether the caller belongs to the cluster. If not, it may only ask bootstrap questions.
    pub(super) is_member: bool,
    /// Whether this is a spare connection: the caller waits for requests from this node, and sends none.
    pub(super) is_spare: bool,
    pub(super) stream: Stream,
    permit: Arc<Permit>,
    /// Set if the caller wants receipts.
    inflow: Option<Arc<Inflow>>,
}

impl Caller {
    /// Splits the connection into its requests, its replies, and a future that writes the replies until the end.
    /// That future also completes when another process replaces the caller.
    pub fn open(self) -> (Requests, Replies, impl Future<Output = io::Result<()>>) {
        let (replies, queue) = mpsc::channel(WRITE_QUEUE);
        let requests = Requests {
            read: self.stream.read,
            buffer: Vec::new(),
            max_frame_bytes: if self.is_member {
                MAX_FRAME_BYTES
            } else {
                MAX_NON_MEMBER_BYTES
            },
            memory: Arc::new(Semaphore::new(MAX_MEMORY_BYTES)),
            inflow: self.inflow.clone(),
        };
        let replies = Replies(replies);
        let receipts = self.inflow.map(|inflow| {
            let replies = replies.clone();
            async move { inflow.send_receipts(replies).await }
        });
        let (write, permit) = (self.stream.write, self.permit);
        let writer = async move {
            tokio::select! {
                biased;
                () = permit.revoked.cancelled() => Ok(()),
                Some(ended) = OptionFuture::from(receipts) => ended,
                ended = write_frames(write, queue, || false) => ended,
            }
        };
        (requests, replies, writer)
    }
}

pub(crate) struct Requests {
    read: ReadHalf,
    buffer: Vec<u8>,
    max_frame_bytes: usize,
    memory: Arc<Semaphore>,
    inflow: Option<Arc<Inflow>>,
}

impl Requests {
    /// Reads the next request, and waits until it fits into the connection's memory limit. Drop the returned permit
    /// when the request no longer uses memory. Not cancellation safe.
    pub async fn next(&mut self) -> io::Result<(Received<Request>, OwnedSemaphorePermit)> {
        let mut began = None;
        let mut read = InspectReader::new(&mut self.read, |bytes| {
            if let Some(inflow) = &self.inflow {
                inflow.record_read(bytes.len() as u64, *began.get_or_insert_with(Instant::now));
            }
        });
        let received = frame::read(&mut read, &mut self.buffer, self.max_frame_bytes).await?;
        let bytes = received.bytes.max(MIN_REQUEST_BYTES) as u32;
        let memory = self.memory.clone().acquire_many_owned(bytes).await;
        Ok((received, memory.map_err(io::Error::other)?))
    }
}

#[derive(Clone)]
pub(crate) struct Replies(mpsc::Sender<Bytes>);

impl Replies {
    pub async fn send(&self, number: u64, reply: &Reply) -> io::Result<()> {
        let frame = frame::encode(number, reply)?;
        let sent = self.0.send(frame).await;
        sent.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    /// Tells a caller that its proposal is in no log and never will be. Sends nothing if the queue is full or closed.
    pub fn send_not_proposed(&self, number: u64) {
        let Ok(frame) = frame::encode(number, &Reply::NotProposed) else {
            return;
        };
        if self.0.try_send(frame).is_err() {
            tracing::debug!(
                "cannot tell a peer that its proposal was not appended; it will time out"
            );
        }
    }
}

async fn serve_bootstrap_questions(
    caller: Caller,
    bootstrap: Arc<dyn BootstrapHandler>,
) -> io::Result<()> {
    let (mut questions, replies, writer) = caller.open();
    let reader = async {
        loop {
            let next = timeout(NON_MEMBER_IDLE_TIMEOUT, questions.next()).await;
            let (question, _memory) = next.map_err(|_| io::ErrorKind::TimedOut)??;
            let reply = bootstrap.clone().answer(question.body).await;
            replies.send(question.number, &reply).await?;
        }
    };
    tokio::select! {
        biased;
        ended = writer => ended,
        ended = reader => ended,
    }
}

/// Who has opened the connection on which a handshake arrives.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Opener {
    Caller,
    ThisNode,
}

#[derive(Clone)]
pub(super) struct Handshaker {
    node: NodeId,
    cluster: Option<ClusterId>,
    processes: Arc<Processes>,
    slow_frames: Arc<SlowFrames>,
    channel: Channel,
    log_throttle: Arc<LogThrottle>,
}

impl Handshaker {
    /// Does the handshake within its time limit, and logs failures. A caller from another cluster is rejected. A caller
    /// without a cluster may only ask bootstrap questions.
    pub(super) async fn handshake(&self, incoming: Incoming) -> io::Result<Caller> {
        let stream = match incoming {
            Incoming::Tcp(stream) => stream,
            Incoming::Simulated(socket) => {
                return with_time_limit(
                    self.answer_hello(Stream::simulated(socket), Opener::Caller),
                )
                .await;
            }
        };
        let from = stream.peer_addr()?.ip().to_canonical();
        let greeted = with_time_limit(async {
            let mut stream = self.channel.accept(stream).await?;
            stream.source = Some(from);
            self.answer_hello(stream, Opener::Caller).await
        })
        .await;
        if let Err(error) = &greeted
            // Do not log a connection that simply ends: it comes from a port check or from a peer that has restarted.
            && error.get_ref().is_some()
            && self.log_throttle.should_log(&format!("{from} {error}"))
        {
            tracing::warn!(%from, "rejected a peer connection: {error}");
        }
        greeted
    }

    /// Does the handshake with a member that begins to use a spare connection of this node.
    pub(super) async fn handshake_on_spare(&self, stream: Stream) -> io::Result<Caller> {
        with_time_limit(self.answer_hello(stream, Opener::ThisNode)).await
    }

    async fn answer_hello(&self, mut stream: Stream, opener: Opener) -> io::Result<Caller> {
        let Some(hello) = frame::read_handshake::<Hello>(&mut stream.read).await? else {
            let (why, rejection) = (TOO_OLD.to_owned(), None);
            send_welcome(&mut stream, &Welcome::Refused { why, rejection }).await?;
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, TOO_OLD));
        };
        let admitted = match refusal(&hello, self.node, self.cluster) {
            Some(why) => Err((why, None)),
            None => match self.admit(&hello, &stream, opener) {
                // The response omits this process's id, or the caller would use it as the one at the member's address.
                _ if self.stays_rejected(&hello) => Err((MARKED.to_owned(), None)),
                admitted => admitted.map_err(|rejection| (rejection.to_string(), Some(rejection))),
            },
        };
        let process = self.processes.own();
        let welcome = match &admitted {
            Ok(_) => Welcome::Accepted {
                node: self.node,
                process,
                sends_receipts: hello.wants_receipts,
            },
            Err((why, rejection)) => Welcome::Refused {
                why: why.clone(),
                rejection: rejection.map(|rejection| (rejection, process)),
            },
        };
        send_welcome(&mut stream, &welcome).await?;
        match admitted {
            Ok(permit) => Ok(Caller {
                permit,
                stream,
                from: hello.from,
                is_member: hello.cluster.is_some(),
                is_spare: hello.is_spare,
                inflow: hello
                    .wants_receipts
                    .then(|| Arc::new(Inflow::new(self.slow_frames.clone()))),
            }),
            Err((why, _)) => Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                format!("node {}: {why}", hello.from),
            )),
        }
    }

    /// Whether this process is a marked clone, and the caller is a running member that cannot readmit it.
    fn stays_rejected(&self, hello: &Hello) -> bool {
        let is_running_member =
            hello.cluster.is_some() && !hello.is_starting && hello.from != self.node;
        is_running_member && self.processes.is_marked() && !hello.may_readmit
    }

    /// Checks the process of a caller that may send Raft messages.
    fn admit(
        &self,
        hello: &Hello,
        stream: &Stream,
        opener: Opener,
    ) -> Result<Arc<Permit>, Rejection> {
        // A caller with this node's id is looking for its original.
        if hello.cluster.is_none() || hello.from == self.node {
            return Ok(Arc::default());
        }
        let admit = || {
            self.processes
                .admit_caller(hello.from, hello.process, stream.source)
        };
        if hello.is_starting {
            // A known clone is reported even if it exits at each start.
            if hello.process.is_clone {
                drop(admit());
            }
            return Ok(Arc::default());
        }
        // A rejected caller may have an outdated address, so it confirms nothing.
        let permit = admit()?;
        if opener == Opener::Caller && hello.to.is_some() {
            self.processes.confirm_own_address(hello.may_readmit);
        }
        Ok(permit)
    }
}

async fn send_welcome(stream: &mut Stream, welcome: &Welcome) -> io::Result<()> {
    stream.write.write_all(&frame::encode(0, welcome)?).await?;
    stream.write.flush().await
}

async fn with_time_limit<T>(handshake: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let late = || io::Error::new(io::ErrorKind::TimedOut, "no handshake in time");
    let ended = timeout(HANDSHAKE_TIMEOUT, handshake).await;
    ended.unwrap_or_else(|_| Err(late()))
}

/// Returns why a caller is rejected, or `None` if it is accepted.
fn refusal(hello: &Hello, node: NodeId, cluster: Option<ClusterId>) -> Option<String> {
    if hello.magic != MAGIC {
        return Some("this is not a peer's handshake".to_owned());
    }
    if hello.version != VERSION {
        return Some(format!(
            "peer protocol version {} is not supported; this node speaks version {VERSION}",
            hello.version
        ));
    }
    match (hello.cluster, cluster) {
        (Some(theirs), Some(ours)) if theirs != ours => Some(format!(
            "this node belongs to cluster {ours}, the caller to cluster {theirs}"
        )),
        (Some(_), None) => Some("this node belongs to no cluster yet".to_owned()),
        _ => match hello.to {
            Some(to) if to != node => Some(format!(
                "this is node {node}, not node {to}: a data directory was replaced or an address \
                 is used twice"
            )),
            _ => None,
        },
    }
}
