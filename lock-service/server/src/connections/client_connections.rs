//! Accepts the connections of clients, and limits their number. Connections use TLS if the node has a certificate.
//!
//! The limit keeps clients from using up the file descriptors that storage and peers need. At the limit, the node
//! closes a connection of the user who has the most connections, so that no user can keep other clients out.
//! [`Closable`] says which one.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, Interest};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, Id, JoinSet, yield_now};
use tokio::time::{interval, sleep, timeout};
use tokio_io_timeout::TimeoutWriter;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::connections::certificate::Certificate;
use crate::connections::handshake_queue::HandshakeQueue;
use crate::connections::plain_request::answer_without_tls;
use crate::connections::tcp_state::{ConnectionState, TcpState};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection that is silent for this long gets keepalive probes. So vanished clients lose their places in queues,
/// and load balancers and NAT keep the connections of waiting clients open.
const KEEPALIVE_TIME: Duration = Duration::from_secs(3);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// A connection is closed if this many probes get no answer.
const KEEPALIVE_PROBES: u32 = 3;
/// A connection is closed if the client reads none of its pending data for this long. The kernel's `TCP_USER_TIMEOUT`
/// is not used, because it also closes the connections of clients that are only paused.
const UNREAD_TIMEOUT: Duration = Duration::from_secs(600);
/// After so many new connections, the other tasks get a turn, and so does one handshake. Otherwise, when thousands of
/// clients reconnect, the node only accepts connections, and completes neither handshakes nor renewals.
const ACCEPTS_PER_TURN: usize = 8;
const ACCEPT_FAILED_PAUSE: Duration = Duration::from_millis(100);
/// How many times the listener checks for idle connections during one idle timeout.
const IDLE_CHECKS: u32 = 6;
/// A new connection is closed if it sends no request within this time. The idle timeout can be longer, because a client
/// that has sent a request is likely to send more. Listeners without an idle timeout do not use this limit.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// At the limit, up to one in this many connections is closed at once, because each search visits all connections.
const CLOSED_ONE_IN: usize = 64;
/// If more than one in this many connections have had no request yet, those count as unused, so that a flood of them
/// does not displace working clients.
const PROTECTED_ONE_IN: usize = 8;
/// To make room for a new connection, only requests that have taken longer than this are aborted.
const LONG_REQUEST: Duration = Duration::from_millis(200);
/// After this time without a connection and a response, clients try another node.
const FIRST_ATTEMPT: Duration = Duration::from_secs(1);
/// A connection is in use if it has had a request within this time. Holders with a TTL of up to 90 s renew more often.
const UNUSED_TIME: Duration = Duration::from_secs(30);
/// The file descriptors that clients cannot use. RocksDB opens up to 256 files, and the peer port accepts up to 1,024
/// connections.
const RESERVED_FILES: u64 = 2_048;
/// Failures to accept connections are logged this often at most.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// A new connection of a client.
pub struct Accepted {
    pub stream: Box<dyn Stream>,
    pub activity: Arc<Activity>,
    pub state: Arc<dyn ConnectionState>,
}

/// Accepts the connections of clients: from a TCP port, or in the simulation.
pub trait Listener {
    /// Serves each connection until `stop` is cancelled, then waits for the connections to end.
    fn run<F: Future<Output = io::Result<()>> + Send + 'static>(
        self,
        stop: CancellationToken,
        serve: impl Fn(Accepted) -> F + Clone + Send + 'static,
    ) -> impl Future<Output = ()> + Send;
}

pub struct ClientListener {
    pub listener: TcpListener,
    pub certificate: Option<Arc<Certificate>>,
    pub max_connections: usize,
    /// Connections are closed if they are without a request for this long.
    pub idle_timeout: Option<Duration>,
}

/// Raises the process's limit of open files as far as allowed, and returns the limit of client connections.
pub fn max_connections() -> usize {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        maximum: limit.maximum,
    };
    let files = match setrlimit(Resource::Nofile, raised) {
        Ok(()) => limit.maximum,
        Err(error) => {
            tracing::warn!(%error, "cannot increase the open file limit");
            limit.current
        }
    };
    files.map_or(usize::MAX, share_of_clients)
}

fn share_of_clients(files: u64) -> usize {
    usize::try_from(files - RESERVED_FILES.min(files / 2)).unwrap_or(usize::MAX)
}

impl Listener for ClientListener {
    async fn run<F: Future<Output = io::Result<()>> + Send + 'static>(
        self,
        stop: CancellationToken,
        serve: impl Fn(Accepted) -> F + Clone + Send + 'static,
    ) {
        let mut connections = Connections::default();
        let handshakes = Arc::new(HandshakeQueue::default());
        let queue = handshakes.clone();
        let _turns = AbortOnDropHandle::new(tokio::spawn(async move { queue.run().await }));
        let shortest = self.idle_timeout.unwrap_or(FIRST_REQUEST_TIMEOUT);
        let mut idle_check = interval(shortest.min(FIRST_REQUEST_TIMEOUT) / IDLE_CHECKS);
        let mut last_logged = HashMap::<&str, Instant>::new();
        let mut log = |what, error: &dyn std::fmt::Display| {
            if last_logged
                .get(what)
                .is_none_or(|at| at.elapsed() > LOG_INTERVAL)
            {
                last_logged.insert(what, Instant::now());
                tracing::warn!(%error, "{what}");
            }
        };
        let mut accepts = (1..=ACCEPTS_PER_TURN).cycle();
        loop {
            // A closed connection keeps its file descriptor until its task has ended.
            let has_descriptor = connections.tasks.len() <= self.max_connections;
            let accepted = tokio::select! {
                // Connections that have ended must not count towards the limit.
                biased;
                () = stop.cancelled() => break,
                true = connections.join_next() => continue,
                _ = idle_check.tick() => {
                    if let Some(limit) = self.idle_timeout {
                        connections.close_idle(limit);
                    }
                    continue;
                }
                accepted = self.listener.accept(), if has_descriptor => accepted,
            };
            let (stream, source) = match accepted {
                Ok((stream, address)) => (stream, address.ip().to_canonical()),
                Err(error) => {
                    log("cannot accept client connections", &error);
                    sleep(ACCEPT_FAILED_PAUSE).await;
                    continue;
                }
            };
            if accepts.next() == Some(ACCEPTS_PER_TURN) {
                yield_now().await;
            }
            // At the limit, close other connections. If none can be closed, reject the new connection.
            if connections.open.len() >= self.max_connections {
                let why = format!(
                    "all {} are in use; increase the open file limit (LimitNOFILE in systemd)",
                    self.max_connections
                );
                if !connections.make_room() {
                    log("rejected a client's connection", &why);
                    continue;
                }
                log("closed client connections to make room", &why);
            }
            // Do the TLS handshake and serve the connection in a separate task.
            let activity = Arc::new(Activity::new(source));
            let (certificate, handshakes) = (self.certificate.clone(), handshakes.clone());
            let (serve, active) = (serve.clone(), activity.clone());
            let task = connections.tasks.spawn(async move {
                let served = async move {
                    let state = Arc::new(TcpState::of(&stream)?);
                    let stream = open(stream, &state, certificate, &handshakes).await?;
                    let accepted = Accepted {
                        stream,
                        activity: active,
                        state,
                    };
                    serve(accepted).await
                };
                if let Err(error) = served.await {
                    tracing::debug!(%error, "a client's connection failed");
                }
            });
            connections.open.insert(task.id(), (activity, task));
        }
        // Stop accepting connections, and let the requests in progress finish.
        drop(self.listener);
        while connections.join_next().await {}
    }
}

#[derive(Default)]
struct Connections {
    tasks: JoinSet<()>,
    open: HashMap<Id, (Arc<Activity>, AbortHandle)>,
}

impl Connections {
    /// Waits until a connection ends. Returns `false` if there are no connections. Cancellation safe.
    async fn join_next(&mut self) -> bool {
        let Some(ended) = self.tasks.join_next_with_id().await else {
            return false;
        };
        let id = ended.map_or_else(|error| error.id(), |(id, ())| id);
        self.open.remove(&id);
        true
    }

    fn close_idle(&mut self, limit: Duration) {
        self.open.retain(|_, (activity, task)| {
            let ends = activity.is_idle_for(limit) && activity.close();
            if ends {
                task.abort();
            }
            !ends
        });
    }

    /// Closes some connections, and returns whether it closed any. It prefers the user with the most connections, and
    /// spares users with at most half as many. It aborts requests only if the user has no idle connection.
    fn make_room(&mut self) -> bool {
        let mut of_user: HashMap<u64, usize> = HashMap::new();
        let mut new = 0;
        #[expect(clippy::iter_over_hash_type, reason = "it only counts")]
        for (activity, _) in self.open.values() {
            *of_user.entry(activity.user()).or_default() += 1;
            new += usize::from(matches!(*activity.state.lock(), State::New));
        }
        let is_flooded = new > self.open.len() / PROTECTED_ONE_IN;
        let most = of_user.values().copied().max().unwrap_or_default();
        let now = Instant::now();
        let closable = |(id, (activity, _)): (&Id, &(Arc<Activity>, _))| {
            let (count, rank) = (
                of_user[&activity.user()],
                activity.closable(now, is_flooded)?,
            );
            let is_idle = !matches!(rank, Closable::LongRequest(_));
            (2 * count > most).then_some(((count, is_idle), rank, *id))
        };
        let mut closing: Vec<_> = self.open.iter().filter_map(closable).collect();
        closing.sort_unstable_by_key(|(group, rank, _)| Reverse((*group, *rank)));
        let Some(&(first, ..)) = closing.first() else {
            return false;
        };
        closing.retain(|(group, ..)| *group == first);
        closing.truncate((self.open.len() / CLOSED_ONE_IN).max(1));
        let closed = closing.into_iter().filter(|((_, is_idle), _, id)| {
            // A request may have begun meanwhile.
            let ends = !is_idle || self.open[id].0.close();
            if ends && let Some((_, task)) = self.open.remove(id) {
                task.abort();
            }
            ends
        });
        closed.count() > 0
    }
}

/// A connection that the node may close to make room. The greatest is closed first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Closable {
    /// A wait, a stream of events, or a slowly read response, with its duration. Clients can retry these.
    LongRequest(Duration),
    /// Its client has just connected, this long ago.
    Starting(Duration),
    /// Between two requests, with the time when it was opened, so that only newcomers reconnect. The connection that
    /// has been idle longest belongs to the holder that renews next: if the node closed that one, a few clients too
    /// many would make every renewal need a handshake.
    InUse(Instant),
    /// Silent for this long.
    Unused(Duration),
}

/// A TCP or TLS stream. It is boxed, so that the code of each protocol is compiled only once.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Sets the options of a connection and performs the TLS handshake.
async fn open(
    mut stream: TcpStream,
    state: &TcpState,
    certificate: Option<Arc<Certificate>>,
    handshakes: &HandshakeQueue,
) -> io::Result<Box<dyn Stream>> {
    set_options(&stream)?;
    let with_timeout = |stream| {
        let mut stream = TimeoutWriter::new(stream);
        stream.set_timeout(Some(UNREAD_TIMEOUT));
        Box::pin(stream)
    };
    let Some(certificate) = certificate else {
        return Ok(Box::new(with_timeout(stream)));
    };
    let handshake = async {
        if answer_without_tls(&mut stream, certificate.address()).await? {
            return Err(io::Error::other("the client does not use TLS"));
        }
        tokio::select! {
            () = handshakes.wait_for_turn() => {}
            // Otherwise the connections that clients have reset would pile up to the limit.
            _ = stream.ready(Interest::ERROR) => {}
        }
        if !state.is_open() {
            return Err(io::Error::other("the client left before the handshake"));
        }
        certificate.acceptor().accept(with_timeout(stream)).await
    };
    Ok(Box::new(timeout(HANDSHAKE_TIMEOUT, handshake).await??))
}

fn set_options(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_TIME)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(KEEPALIVE_PROBES);
    SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

/// The state and the user of one connection. The connection's task and the listener share this.
pub struct Activity {
    state: Mutex<State>,
    opened: Instant,
    /// A hash of the user's name; 0 while nobody has authenticated.
    user: AtomicU64,
    /// The client's address.
    pub source: IpAddr,
}

/// What a connection does, and since when.
#[derive(Clone, Copy)]
enum State {
    /// The connection has had no request yet.
    New,
    /// The connection is between two requests.
    Idle(Instant),
    Busy(Instant),
    /// No request may begin.
    Closed,
}

impl Activity {
    pub fn new(source: IpAddr) -> Self {
        Self {
            state: Mutex::new(State::New),
            opened: Instant::now(),
            user: AtomicU64::new(0),
            source,
        }
    }

    fn closable(&self, now: Instant, is_flooded: bool) -> Option<Closable> {
        let age = now - self.opened;
        match *self.state.lock() {
            State::New if is_flooded || age > FIRST_ATTEMPT => Some(Closable::Unused(age)),
            State::New => Some(Closable::Starting(age)),
            State::Idle(since) if now - since > UNUSED_TIME => Some(Closable::Unused(now - since)),
            State::Idle(_) => Some(Closable::InUse(self.opened)),
            State::Busy(since) if now - since > LONG_REQUEST => {
                Some(Closable::LongRequest(now - since))
            }
            State::Busy(_) | State::Closed => None,
        }
    }

    fn is_idle_for(&self, limit: Duration) -> bool {
        match *self.state.lock() {
            State::New => self.opened.elapsed() > limit.min(FIRST_REQUEST_TIMEOUT),
            State::Idle(since) => since.elapsed() > limit,
            State::Busy(_) | State::Closed => false,
        }
    }

    pub fn user(&self) -> u64 {
        self.user.load(Ordering::Relaxed)
    }

    /// Records who has authenticated, so that the listener can count the connections of each user.
    pub fn set_user(&self, user: &str) {
        let mut hash = DefaultHasher::new();
        user.hash(&mut hash);
        self.user.store(hash.finish().max(1), Ordering::Relaxed);
    }

    /// Restarts the idle time after data was sent. An idle connection still sends data if its client reads slowly.
    pub fn sent(&self) {
        if let State::Idle(since) = &mut *self.state.lock() {
            *since = Instant::now();
        }
    }

    /// Marks an idle connection as closed, so that no request can begin. Returns `false` if the connection is not idle.
    fn close(&self) -> bool {
        let mut state = self.state.lock();
        let is_idle = matches!(*state, State::New | State::Idle(_));
        if is_idle {
            *state = State::Closed;
        }
        is_idle
    }

    /// Marks the connection as busy until the result is dropped. Returns `None` if the connection is being closed.
    pub fn begin_request(self: &Arc<Self>) -> Option<InProgress> {
        let mut state = self.state.lock();
        if matches!(*state, State::Closed) {
            return None;
        }
        *state = State::Busy(Instant::now());
        Some(InProgress(self.clone()))
    }
}

pub struct InProgress(Arc<Activity>);

impl Drop for InProgress {
    fn drop(&mut self) {
        *self.0.state.lock() = State::Idle(Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    fn ago(seconds: u64) -> Instant {
        Instant::now()
            .checked_sub(Duration::from_secs(seconds))
            .unwrap()
    }

    fn add(connections: &mut Connections, opened: Instant, state: State) -> Id {
        let mut activity = Activity::new([127, 0, 0, 1].into());
        (activity.opened, activity.state) = (opened, Mutex::new(state));
        let task = connections.tasks.spawn(std::future::pending());
        let id = task.id();
        connections.open.insert(id, (Arc::new(activity), task));
        id
    }

    #[tokio::test]
    async fn close_idle_closes_new_and_forgotten_connections() {
        let mut connections = Connections::default();
        let mut open = |age, state| add(&mut connections, ago(age), state);
        let _silent = open(60, State::New);
        let kept = open(60, State::Idle(ago(60)));
        let new = open(0, State::New);
        let _forgotten = open(3_600, State::Idle(ago(3_600)));
        connections.close_idle(Duration::from_secs(600));
        let mut left: Vec<_> = connections.open.keys().copied().collect();
        left.sort_by_key(|id| *id != kept);
        assert_eq!(left, [kept, new]);
    }

    #[tokio::test]
    async fn make_room_closes_unused_connections_and_newcomers_before_holders() {
        // Such a connection stays young, however slow the test is.
        let starting = (Instant::now() + UNUSED_TIME, State::New);
        let newcomer = (ago(1), State::Idle(ago(0)));
        let renews_next = (ago(3_600), State::Idle(ago(5)));
        let waiter = (ago(3_600), State::Busy(ago(5)));
        for (name, closed, kept, count) in [
            ("forgotten", (ago(3_600), State::Idle(ago(60))), newcomer, 1),
            ("silent", (ago(2), State::New), newcomer, 20),
            ("newcomer", newcomer, renews_next, 1),
            ("idle", renews_next, waiter, 1),
            ("flood", starting, newcomer, 1),
        ] {
            let mut connections = Connections::default();
            let id = add(&mut connections, closed.0, closed.1);
            for _ in 0..count {
                add(&mut connections, kept.0, kept.1);
            }
            assert!(
                connections.make_room() && !connections.open.contains_key(&id),
                "{name}"
            );
        }
        let mut connections = Connections::default();
        let id = add(&mut connections, starting.0, starting.1);
        for _ in 0..20 {
            add(&mut connections, renews_next.0, renews_next.1);
        }
        assert!(connections.make_room() && connections.open.contains_key(&id));
    }

    #[tokio::test]
    async fn burst_of_connections_is_served_while_it_is_accepted() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut clients = Vec::new();
        for _ in 0..100 {
            clients.push(
                TcpStream::connect(listener.local_addr().unwrap())
                    .await
                    .unwrap(),
            );
        }
        let listener = ClientListener {
            listener,
            certificate: None,
            max_connections: 4 * ACCEPTS_PER_TURN,
            idle_timeout: None,
        };
        let serve = |mut it: Accepted| async move { it.stream.write_u8(7).await };
        tokio::spawn(listener.run(CancellationToken::new(), serve));
        for mut client in clients {
            assert_eq!(client.read_u8().await.unwrap(), 7);
        }
    }

    #[tokio::test]
    async fn connection_that_is_reset_does_not_wait_for_its_handshake() {
        let directory = tempfile::tempdir().unwrap();
        let [chain, key] = ["crt", "key"].map(|name| directory.path().join(name));
        let issued = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        std::fs::write(&chain, issued.cert.pem()).unwrap();
        std::fs::write(&key, issued.signing_key.serialize_pem()).unwrap();
        let certificate = Arc::new(Certificate::open(&chain, &key, "localhost:7101").unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        client.write_u8(0x16).await.unwrap();
        stream.readable().await.unwrap();

        let (state, no_turns) = (TcpState::of(&stream).unwrap(), HandshakeQueue::default());
        let mut opened = Box::pin(open(stream, &state, Some(certificate), &no_turns));
        assert!(futures::poll!(&mut opened).is_pending());
        SockRef::from(&client)
            .set_linger(Some(Duration::ZERO))
            .unwrap();
        drop(client);
        let error = opened.await.err().unwrap();
        assert_eq!(error.to_string(), "the client left before the handshake");
    }

    #[test]
    fn clients_get_all_files_but_a_reserve_of_at_most_half() {
        assert_eq!(
            [1_024, 4_096, 20_000].map(share_of_clients),
            [512, 2_048, 17_952]
        );
    }

    #[tokio::test]
    async fn set_options_has_the_kernel_probe_silent_clients() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (client, accepted) = tokio::join!(TcpStream::connect(address), listener.accept());
        let (server, _client) = (accepted.unwrap().0, client.unwrap());
        set_options(&server).unwrap();
        let socket = SockRef::from(&server);
        assert!(socket.keepalive().unwrap() && socket.tcp_nodelay().unwrap());
        assert_eq!(socket.tcp_keepalive_time().unwrap(), KEEPALIVE_TIME);
        assert_eq!(socket.tcp_user_timeout().unwrap(), None);
    }
}
