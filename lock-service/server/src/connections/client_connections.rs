//! Accepts the connections of clients. Connections use TLS if the node has a certificate. A limit keeps clients from
//! using up the file descriptors that storage and peers need.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use metrics::Gauge;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, Interest};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::yield_now;
use tokio::time::{interval, sleep, timeout};
use tokio_io_timeout::TimeoutWriter;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::connections::certificate::Certificate;
use crate::connections::clients::{Clients, Visitor};
use crate::connections::handshake_queue::HandshakeQueue;
use crate::connections::open_connections::{Activity, Connections, FIRST_REQUEST_TIMEOUT};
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
/// A node that has failed, is removed or is cut off learns no more outcomes. It has this long to send the responses
/// that it has.
pub const FAILED_DRAIN_TIMEOUT: Duration = Duration::from_millis(200);
/// After so many new connections, the other tasks get a turn, and so does one handshake. Otherwise, when thousands of
/// clients reconnect, the node only accepts connections, and completes neither handshakes nor renewals.
const ACCEPTS_PER_TURN: usize = 8;
const ACCEPT_FAILED_PAUSE: Duration = Duration::from_millis(100);
/// How many times the listener checks for idle connections during one idle timeout.
const IDLE_CHECKS: u32 = 6;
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
    pub visitor: Arc<Visitor>,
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
    pub open_connections: Gauge,
    pub clients: Arc<Clients>,
    /// "http" or "redis".
    pub protocol: &'static str,
}

/// Counts a connection until it is dropped, which also happens if the connection's task is aborted.
struct Counted(Gauge);

impl Counted {
    fn new(gauge: &Gauge) -> Self {
        gauge.increment(1);
        Self(gauge.clone())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.decrement(1);
    }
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
                let why = format_args!(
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
            let activity = Arc::new(Activity::default());
            let visitor = Arc::new(Visitor::new(self.clients.clone(), source, self.protocol));
            let (certificate, handshakes) = (self.certificate.clone(), handshakes.clone());
            let (serve, active) = (serve.clone(), activity.clone());
            let counted = Counted::new(&self.open_connections);
            let task = connections.tasks.spawn(async move {
                let _counted = counted;
                let served = async move {
                    let state = Arc::new(TcpState::of(&stream)?);
                    let stream = open(stream, &state, certificate, &handshakes, &visitor).await?;
                    let accepted = Accepted {
                        stream,
                        activity: active,
                        state,
                        visitor,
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

/// A TCP or TLS stream. It is boxed, so that the code of each protocol is compiled only once.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Sets the options of a connection and performs the TLS handshake.
async fn open(
    mut stream: TcpStream,
    state: &TcpState,
    certificate: Option<Arc<Certificate>>,
    handshakes: &HandshakeQueue,
    visitor: &Visitor,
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
            let error = io::Error::other("the client does not use TLS");
            visitor.record_failed_handshake(&error);
            return Err(error);
        }
        tokio::select! {
            () = handshakes.wait_for_turn() => {}
            // Otherwise the connections that clients have reset would pile up to the limit.
            _ = stream.ready(Interest::ERROR) => {}
        }
        if !state.is_open() {
            return Err(io::Error::other("the client left before the handshake"));
        }
        let accepted = certificate.acceptor().accept(with_timeout(stream)).await;
        accepted.inspect_err(|error| visitor.record_failed_handshake(error))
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

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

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
            open_connections: Gauge::noop(),
            clients: Arc::default(),
            protocol: "http",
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
        let visitor = Visitor::new(Arc::default(), [127, 0, 0, 1].into(), "http");
        let mut opened = Box::pin(open(stream, &state, Some(certificate), &no_turns, &visitor));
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
