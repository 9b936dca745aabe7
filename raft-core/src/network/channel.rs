//! Opens and accepts peer connections, over plain TCP or TLS.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use raft_core_shared::host_names::HostNames;
use rustls::client::verify_server_name;
use rustls::pki_types::CertificateDer;
use rustls::server::ParsedCertificate;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;

use super::frame;
use super::messages::Welcome;
use super::tls::{Tls, server_name, with_explanation};
use crate::config::PeerSecurity;
use crate::failure::StartError;
use crate::simulated_host::{self, Socket};

/// The first byte of a TLS client. A plaintext handshake begins with a zero.
const TLS_HANDSHAKE: u8 = 0x16;
/// How many bytes are read from a rejected caller before the connection is closed: see [`close_gently`].
const DRAINED_BYTES: u64 = 64 << 10;
/// How often the kernel probes idle connections. From the probes, a firewall that has just been
/// started learns which connections exist, and then does not block them.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// The kernel closes a connection whose data or probes are not acknowledged for this long.
const UNACKNOWLEDGED_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) type ReadHalf = BufReader<Box<dyn AsyncRead + Send + Unpin>>;
pub(super) type WriteHalf = Box<dyn AsyncWrite + Send + Unpin>;

/// An open connection before a handshake. A spare connection is also kept in this form until its second handshake.
pub(super) struct Stream {
    pub read: ReadHalf,
    pub write: WriteHalf,
    /// The peer's IP address, if the peer has opened the connection.
    pub source: Option<IpAddr>,
    /// The peer's certificate; `None` without TLS.
    certificate: Option<CertificateDer<'static>>,
}

impl Stream {
    fn new(
        (read, write): (
            impl AsyncRead + Send + Unpin + 'static,
            impl AsyncWrite + Send + Unpin + 'static,
        ),
        certificate: Option<CertificateDer<'static>>,
    ) -> Self {
        Self {
            read: BufReader::with_capacity(64 << 10, Box::new(read)),
            write: Box::new(write),
            source: None,
            certificate,
        }
    }

    pub fn simulated(socket: Box<dyn Socket>) -> Self {
        Self::new(tokio::io::split(socket), None)
    }

    /// Checks that the peer's certificate is valid for the host in `address`. TLS makes this check only on connections
    /// that this node has opened.
    pub fn check_host(&self, address: &str) -> io::Result<()> {
        let Some(certificate) = &self.certificate else {
            return Ok(());
        };
        let name = server_name(address)?;
        let parsed = ParsedCertificate::try_from(certificate).map_err(io::Error::other)?;
        verify_server_name(&parsed, &name)
            .map_err(|error| with_explanation(io::Error::other(error)))
    }
}

/// Opens and accepts connections, either all in plaintext or all with TLS.
#[derive(Clone)]
pub(crate) enum Channel {
    Plaintext,
    Tls(Arc<Tls>),
}

impl Channel {
    /// Loads the certificates, if any. Blocking.
    pub fn open(security: &PeerSecurity, own_address: &str) -> Result<Self, StartError> {
        match security {
            PeerSecurity::Plaintext => Ok(Self::Plaintext),
            PeerSecurity::MutualTls(settings) => Tls::open(settings.clone(), own_address)
                .map(|tls| Self::Tls(Arc::new(tls)))
                .map_err(StartError::Configuration),
        }
    }

    /// Connects to `host:port`. While the host name does not resolve, its last address is used.
    pub(super) async fn connect(&self, address: &str, names: &HostNames) -> io::Result<Stream> {
        if let Some(host) = simulated_host::current() {
            return Ok(Stream::simulated(host.connect(address).await?));
        }
        let stream = TcpStream::connect(names.resolve(address).await?.as_slice()).await?;
        set_options(&stream)?;
        match self {
            Self::Plaintext => Ok(Stream::new(stream.into_split(), None)),
            Self::Tls(tls) => {
                let connector = tls.current_configs().await?.connector;
                let connected = connector.connect(server_name(address)?, stream).await;
                Ok(tls_stream(connected.map_err(with_explanation)?.into()))
            }
        }
    }

    /// Accepts a connection. If only one side uses TLS, or the caller speaks HTTP, sends a refusal in plaintext.
    pub(super) async fn accept(&self, mut stream: TcpStream) -> io::Result<Stream> {
        set_options(&stream)?;
        let mut first = [0];
        if stream.peek(&mut first).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        // HTTP begins with a capital letter. Our handshake begins with its length, whose first byte is zero.
        if first[0].is_ascii_uppercase() {
            return refuse_http(&mut stream).await;
        }
        match (self, first == [TLS_HANDSHAKE]) {
            (Self::Plaintext, false) => Ok(Stream::new(stream.into_split(), None)),
            (Self::Tls(tls), true) => {
                let acceptor = tls.current_configs().await?.acceptor;
                match acceptor.accept(stream).into_fallible().await {
                    Ok(stream) => Ok(tls_stream(stream.into())),
                    Err((error, mut stream)) => {
                        close_gently(&mut stream).await;
                        Err(with_explanation(error))
                    }
                }
            }
            (Self::Plaintext, true) => {
                let why = "the caller uses TLS and this node does not; give this node a \
                           certificate, a key and the CA too";
                send_refusal(&mut stream, why).await
            }
            (Self::Tls(_), false) => {
                let why = "the caller does not speak TLS, which this node requires; give the caller a \
                           certificate, a key and the CA too";
                send_refusal(&mut stream, why).await
            }
        }
    }
}

/// Makes the kernel send small frames immediately, and detect peers that have disappeared.
fn set_options(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_INTERVAL)
        .with_interval(KEEPALIVE_INTERVAL);
    let socket = SockRef::from(stream);
    socket.set_tcp_user_timeout(Some(UNACKNOWLEDGED_TIMEOUT))?;
    socket.set_tcp_keepalive(&keepalive)
}

fn tls_stream(stream: TlsStream<TcpStream>) -> Stream {
    let certificates = stream.get_ref().1.peer_certificates();
    let certificate = certificates
        .and_then(|chain| chain.first())
        .map(|certificate| certificate.clone().into_owned());
    Stream::new(tokio::io::split(stream), certificate)
}

async fn send_refusal<T>(stream: &mut TcpStream, why: &str) -> io::Result<T> {
    let refused = Welcome::Refused {
        why: why.to_owned(),
        rejection: None,
    };
    stream.write_all(&frame::encode(0, &refused)?).await?;
    close_gently(stream).await;
    Err(io::Error::new(io::ErrorKind::PermissionDenied, why))
}

/// Tells an HTTP client that it has connected to the port for peers, and closes the connection.
async fn refuse_http<T>(stream: &mut TcpStream) -> io::Result<T> {
    let why = "this port is for the other nodes of the cluster; HTTP is on another port\n";
    let length = why.len();
    let answer = format!(
        "HTTP/1.1 421 Misdirected Request\r\ncontent-type: text/plain\r\ncontent-length: {length}\r\n\
         connection: close\r\n\r\n{why}"
    );
    stream.write_all(answer.as_bytes()).await?;
    close_gently(stream).await;
    Err(io::Error::other(
        "the caller speaks HTTP, which is on another port",
    ))
}

/// Closes this side and reads the caller's remaining data. Closing with unread data would reset the connection, and the
/// caller could miss the last message. The deadline of the handshake also ends this function.
async fn close_gently(stream: &mut TcpStream) {
    if stream.shutdown().await.is_ok() {
        // There is nothing more to report.
        let _ = tokio::io::copy(&mut stream.take(DRAINED_BYTES), &mut tokio::io::sink()).await;
    }
}
