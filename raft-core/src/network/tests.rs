//! Tests handshakes over real sockets. The tests create their own certificates.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use rcgen::{CertificateParams, IsCa, Issuer, KeyPair};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::connection::Connection;
use super::server::{UnverifiedConnections, max_connections};
use super::*;
use crate::config::{MutualTls, PeerSecurity, Pem};
use crate::node::tests::{LONG, deadline};
use crate::types::{ClusterId, NodeId};

const HOST: &str = "127.0.0.1";
const HERE: NodeId = NodeId(1);
const CALLER: NodeId = NodeId(2);
const CLUSTER: ClusterId = ClusterId(7);

/// A CA, which is also a certificate for a host.
pub(super) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pub certificate: String,
    key: String,
}

impl Authority {
    pub fn new(host: &str) -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new([host.to_owned()]).unwrap();
        // As `openssl req -x509` does.
        params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        Self {
            certificate: params.self_signed(&key).unwrap().pem(),
            key: key.serialize_pem(),
            issuer: Issuer::new(params, key),
        }
    }

    /// The PEM of a certificate and its key.
    pub fn issue(&self, host: &str, adjust: fn(&mut CertificateParams)) -> (String, String) {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new([host.to_owned()]).unwrap();
        adjust(&mut params);
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        (certificate.pem(), key.serialize_pem())
    }

    /// The settings of a node with a certificate for this host.
    fn settings(&self, host: &str) -> MutualTls {
        settings(self.issue(host, |_| {}), &self.certificate)
    }

    /// The settings of a node that uses the CA itself as its certificate.
    fn own_settings(&self, trusted: &str) -> MutualTls {
        settings((self.certificate.clone(), self.key.clone()), trusted)
    }
}

fn settings((certificate, key): (String, String), ca: &str) -> MutualTls {
    let [certificate, key, ca] = [&certificate, &key, ca].map(|pem| Pem::Text(pem.into()));
    MutualTls {
        certificate,
        key,
        ca,
    }
}

fn open(settings: MutualTls) -> Channel {
    Channel::open(&PeerSecurity::MutualTls(settings), "127.0.0.1:7201").unwrap()
}

/// A node of [`CLUSTER`] that accepts connections.
struct Server {
    address: SocketAddr,
    acceptor: Acceptor,
}

impl Server {
    async fn new(channel: Channel) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        Self {
            address: listener.local_addr().unwrap(),
            acceptor: Acceptor::new(listener, channel),
        }
    }

    /// Accepts the next connection and keeps it open.
    async fn handshake(&self) -> io::Result<Caller> {
        let stream = self.acceptor.accept().await;
        let handshaker =
            self.acceptor
                .handshaker(&Dialer::new(HERE, Some(CLUSTER), Channel::Plaintext));
        timeout(LONG, handshaker.handshake(stream)).await.unwrap()
    }

    /// The results of one connection attempt on both sides.
    async fn called_by(&self, dialer: &Dialer) -> (io::Result<Caller>, io::Result<Connection>) {
        let address = self.address.to_string();
        tokio::join!(self.handshake(), dialer.open(&address, Some(HERE)))
    }

    /// The errors on both sides of a connection attempt that must fail.
    async fn refuses(&self, dialer: &Dialer) -> (String, String) {
        let (here, there) = self.called_by(dialer).await;
        (
            here.err().expect("the server refuses").to_string(),
            there.err().expect("the caller is refused").to_string(),
        )
    }
}

fn dialer(channel: Channel) -> Dialer {
    Dialer::new(CALLER, Some(CLUSTER), channel)
}

#[tokio::test]
async fn handshake_explains_a_refusal_on_both_sides() {
    let (ours, theirs) = (Authority::new(HOST), Authority::new(HOST));
    let (tls, plain) = (open(ours.settings(HOST)), Channel::Plaintext);
    let elsewhere = open(ours.settings("db1.example"));
    let stranger = open(theirs.settings(HOST));
    // This caller accepts the server's certificate, so the rejection must come from the server.
    let mut half = theirs.settings(HOST);
    half.ca = Pem::Text([&ours.certificate[..], &theirs.certificate].concat().into());
    let other_ca = "not issued by the CA";
    let of_other_cluster = Dialer::new(CALLER, Some(ClusterId(8)), tls.clone());
    let (cluster, certificate) = ("belongs to cluster", "give the caller a certificate");
    for (server, caller, expected_here, expected_there) in [
        (&tls, dialer(stranger), "", other_ca),
        (&tls, dialer(open(half)), other_ca, "rejected this node's"),
        (&elsewhere, dialer(tls.clone()), "", "db1.example"),
        (&tls, dialer(plain.clone()), certificate, certificate),
        (&plain, dialer(tls.clone()), "give this", "give every node"),
        (&tls, of_other_cluster, cluster, cluster),
    ] {
        let (here, there) = Server::new(server.clone()).await.refuses(&caller).await;
        assert!(here.contains(expected_here), "{expected_here}: {here}");
        assert!(there.contains(expected_there), "{expected_there}: {there}");
    }
    let server = Server::new(tls.clone()).await;
    let (address, dialer) = (server.address.to_string(), dialer(tls));
    let another = dialer.open(&address, Some(NodeId(99)));
    let (here, there) = tokio::join!(server.handshake(), another);
    assert!(here.err().unwrap().to_string().contains("not node"));
    assert!(there.err().unwrap().to_string().contains("not node"));
}

#[tokio::test]
async fn handshake_rejects_0_6_0_and_names_the_way_up() {
    use super::frame;
    use super::messages::{MAGIC, Process, VERSION, Welcome};

    let of_0_5_0 = (MAGIC, VERSION, Some(CLUSTER), CALLER, Some(HERE), false);
    let of_0_6_0 = (of_0_5_0, Process::default(), false);
    let of_0_7_0 = (of_0_6_0, false);
    let way_up = "Upgrade all nodes to 0.8.0";
    let server = Server::new(Channel::Plaintext).await;
    for (hello, is_too_old) in [
        (frame::encode(0, &of_0_5_0), true),
        (frame::encode(0, &of_0_6_0), true),
        (frame::encode(0, &of_0_7_0), false),
    ] {
        let mut stream = TcpStream::connect(server.address).await.unwrap();
        stream.write_all(&hello.unwrap()).await.unwrap();
        let here = server.handshake().await;
        match frame::read_handshake(&mut stream).await.unwrap().unwrap() {
            Welcome::Accepted { .. } => assert!(!is_too_old && here.is_ok()),
            Welcome::Refused { why, .. } => {
                assert!(is_too_old && why.contains(way_up), "{why}");
                assert_eq!(here.err().unwrap().to_string(), why);
            }
        }
    }

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, caller) = (
        listener.local_addr().unwrap().to_string(),
        dialer(Channel::Plaintext),
    );
    let answer_as_0_5_0 = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        let welcome = frame::encode(0, &Ok::<_, String>(HERE)).unwrap();
        stream.write_all(&welcome).await.unwrap();
        stream
    };
    let (_stream, opened) = tokio::join!(answer_as_0_5_0, caller.open(&address, Some(HERE)));
    let error = opened.err().unwrap().to_string();
    assert!(error.contains(way_up), "{error}");
}

#[tokio::test]
async fn handshake_accepts_one_self_signed_certificate_for_all() {
    let shared = Authority::new(HOST);
    let node = || open(shared.own_settings(&shared.certificate));
    let server = Server::new(node()).await;
    let (here, there) = server.called_by(&dialer(node())).await;
    assert!(here.is_ok() && there.is_ok());
    // A node with another certificate is rejected, even if that node trusts the shared certificate.
    let stranger = Authority::new(HOST);
    let both = [&*stranger.certificate, &shared.certificate].concat();
    server
        .refuses(&dialer(open(stranger.own_settings(&both))))
        .await;
    // The host's name still matters.
    let elsewhere = Authority::new("db9.example");
    let node = || open(elsewhere.own_settings(&elsewhere.certificate));
    let (_, there) = Server::new(node()).await.refuses(&dialer(node())).await;
    assert!(there.contains("not valid for that host"), "{there}");
}

#[test]
fn start_explains_a_certificate_that_peers_would_refuse() {
    type Adjust = fn(&mut CertificateParams);
    let cases: [(&str, Adjust); 3] = [
        ("has expired", |params| {
            params.not_before = rcgen::date_time_ymd(2000, 1, 1);
            params.not_after = rcgen::date_time_ymd(2001, 1, 1);
        }),
        ("not valid yet", |params| {
            params.not_before = rcgen::date_time_ymd(4000, 1, 1);
        }),
        ("both serverAuth and clientAuth", |params| {
            params.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ServerAuth];
        }),
    ];
    for (expected, adjust) in cases {
        let ca = Authority::new(HOST);
        let settings = settings(ca.issue(HOST, adjust), &ca.certificate);
        let settings = PeerSecurity::MutualTls(settings);
        let refused = Channel::open(&settings, "127.0.0.1:7201").err();
        let said = refused.unwrap().to_string();
        assert!(said.contains(expected), "expected `{expected}`: {said}");
    }
}

/// Waits until the server closes the connection. Panics if that takes too long.
async fn wait_until_closed(stream: &mut (impl AsyncRead + Unpin)) {
    // A reset counts as closed.
    let _ = timeout(LONG, stream.read_to_end(&mut Vec::new()))
        .await
        .expect("the server closes the connection");
}

#[tokio::test]
async fn handshake_ends_at_its_deadline() {
    let tls = open(Authority::new(HOST).settings(HOST));
    for (channel, start) in [
        (&Channel::Plaintext, &[][..]),
        (&tls, &[]),
        // Then the rest comes byte by byte: half of a TLS record, half of a plaintext handshake.
        (&tls, &[0x16, 3, 1, 2, 0, 1]),
        (&Channel::Plaintext, &[0, 0, 8, 0]),
    ] {
        let server = Server::new(channel.clone()).await;
        let mut stream = TcpStream::connect(server.address).await.unwrap();
        stream.write_all(start).await.unwrap();
        let (mut read, mut write) = stream.split();
        let trickle = async {
            while !start.is_empty() && write.write_all(&[0]).await.is_ok() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        let (greeted, ..) = tokio::join!(server.handshake(), wait_until_closed(&mut read), trickle);
        let error = greeted.err().unwrap();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut, "{start:?}");
    }
}

#[test]
fn max_connections_leaves_most_files_to_storage() {
    for (open_files, expected) in [
        (Some(256), 32),
        (Some(1_024), 64),
        (Some(1 << 20), 512),
        (None, 512),
    ] {
        assert_eq!(max_connections(open_files), expected);
    }
}

struct NoBootstrap;

impl BootstrapHandler for NoBootstrap {
    fn answer(self: Arc<Self>, _: Request) -> BoxFuture<'static, Reply> {
        Box::pin(std::future::ready(Reply::Agreed))
    }
}

#[tokio::test(start_paused = true)]
async fn unverified_connections_do_not_keep_members_out() {
    const MAX: usize = 4;
    // While blocking work runs, the paused clock stands still. So no connection ends by a timeout.
    let ((_until_the_end, ended), by) = (std::sync::mpsc::sync_channel::<()>(0), deadline());
    tokio::task::spawn_blocking(move || ended.recv_timeout(LONG));
    let mut server = Server::new(Channel::Plaintext).await;
    server.acceptor.max_connections = MAX;
    let handshaker =
        server
            .acceptor
            .handshaker(&Dialer::new(HERE, Some(CLUSTER), Channel::Plaintext));
    let mut unverified = UnverifiedConnections::new(handshaker, Arc::new(NoBootstrap));
    let address = server.address.to_string();
    let call = async {
        let newcomer = Dialer::new(CALLER, None, Channel::Plaintext);
        let (mut silent, mut newcomers) = (Vec::new(), Vec::new());
        for _ in 0..MAX {
            newcomers.push(newcomer.open(&address, Some(HERE)).await.unwrap());
        }
        for _ in 0..2 * MAX {
            silent.push(TcpStream::connect(&address).await.unwrap());
        }
        let members_dialer = dialer(Channel::Plaintext);
        let member = members_dialer.open(&address, Some(HERE)).await.unwrap();
        (member, silent, newcomers)
    };
    let (accepted, (_member, mut silent, newcomers)) =
        tokio::join!(unverified.next_member(&server.acceptor), call);
    assert!(accepted.is_member);
    wait_until_closed(&mut silent[0]).await;
    while newcomers.iter().any(|newcomer| newcomer.is_usable(LONG)) && Instant::now() < by {
        tokio::task::yield_now().await;
    }
    assert!(Instant::now() < by, "not all connections were closed");
}

/// Node [`HERE`] calls [`CALLER`], which is unreachable but has opened a spare connection with a certificate for
/// `host`.
async fn call_through_spare(ca: &Authority, host: &str) -> io::Result<Connection> {
    const NOWHERE: &str = "127.0.0.1:1";
    let server = Server::new(open(ca.settings(HOST))).await;
    let (address, caller) = (server.address.to_string(), dialer(open(ca.settings(host))));
    let (held, opened) = tokio::join!(server.handshake(), caller.open_spare(&address, HERE));
    let held = held.unwrap();
    assert!(held.is_spare);
    let here = Dialer::new(HERE, Some(CLUSTER), open(ca.settings(HOST)));
    here.spares.hold_connection(held.from, held.stream);
    let mut tasks = JoinSet::<io::Result<()>>::new();
    tasks.spawn(async move {
        let acceptor = Acceptor::new(TcpListener::bind("127.0.0.1:0").await?, Channel::Plaintext);
        let there = acceptor.handshaker(&caller);
        let user = there.handshake_on_spare(opened?).await?;
        assert!(user.from == HERE && user.is_member && !user.is_spare);
        std::future::pending().await
    });
    here.connect(NOWHERE, CALLER).await
}

#[tokio::test]
async fn connect_uses_the_spare_connection_of_the_right_host() {
    let ca = Authority::new(HOST);
    assert!(call_through_spare(&ca, HOST).await.is_ok());
    assert!(call_through_spare(&ca, "db2.example").await.is_err());
}

#[tokio::test]
async fn long_call_lasts_as_long_as_the_peer_responds() {
    const SILENCE: Duration = Duration::from_secs(3);
    const RESPONSES: u32 = 3;
    let server = Server::new(Channel::Plaintext).await;
    // A connection closes with the dialer of either side.
    let own = Dialer::new(HERE, Some(CLUSTER), Channel::Plaintext);
    let (handshaker, caller) = (server.acceptor.handshaker(&own), dialer(Channel::Plaintext));
    let (here, there) = tokio::join!(
        async { handshaker.handshake(server.acceptor.accept().await).await },
        async { caller.open(&server.address.to_string(), Some(HERE)).await }
    );
    let (mut requests, replies, writer) = here.unwrap().open();
    let connection = there.unwrap();
    let serve = async {
        drop(requests.next().await.unwrap());
        for _ in 0..RESPONSES {
            let status = requests.next().await.unwrap().0.number;
            replies.send(status, &Reply::Noted).await.unwrap();
        }
        std::future::pending().await
    };
    let began = Instant::now();
    let reply = tokio::select! {
        reply = connection.call_while_responsive(&Request::ComparisonEntry, SILENCE) => reply,
        ended = writer => panic!("{ended:?}"),
        never = serve => never,
    };
    assert!(
        matches!(reply, Err(CallError::TimedOut(SILENCE))),
        "{reply:?}"
    );
    assert!(began.elapsed() >= SILENCE + RESPONSES * SILENCE / 10);
}
