//! Opens the connections of the HTTP client: to the node itself, or to a proxy. A proxy gets `CONNECT` for an https
//! endpoint, and forwards the requests for an http endpoint. Most proxies allow `CONNECT` only to ports for https.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::Uri;
use hyper::http::uri::Scheme;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_rustls::{HttpsConnectorBuilder, MaybeHttpsStream};
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::rt::TokioIo;
use socket2::SockRef;
use tokio::net::TcpStream;
use tower::timeout::Timeout;
use tower::util::BoxCloneSyncService;
use tower::{BoxError, ServiceExt, service_fn};

use crate::gateway::Proxy;
use crate::resolver::Resolver;

/// The time limit for DNS, TCP and the TLS handshake together. It is shorter than the limit of an attempt. So the
/// client notices that the connection failed, and knows that nothing was sent.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_millis(900);

/// Connects within [`CONNECT_TIMEOUT`]. Without a limit, connections would pile up at a node that accepts but hangs.
pub(crate) type Connector = BoxCloneSyncService<Uri, MaybeHttpsStream<Socket>, BoxError>;

pub(crate) fn connector(
    tls: rustls::ClientConfig,
    resolver: Resolver,
    proxy: Option<Proxy>,
) -> Connector {
    let mut tcp = HttpConnector::new_with_resolver(resolver);
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    let sockets = service_fn(move |node| connect(tcp.clone(), proxy.clone(), node));
    let connector = HttpsConnectorBuilder::new()
        .with_tls_config(tls)
        .https_or_http()
        .enable_http1()
        .wrap_connector(sockets);
    Connector::new(Timeout::new(connector, CONNECT_TIMEOUT))
}

async fn connect(
    tcp: HttpConnector<Resolver>,
    proxy: Option<Proxy>,
    node: Uri,
) -> Result<Socket, BoxError> {
    let (stream, is_forwarded) = match proxy {
        None => (tcp.oneshot(node).await?, false),
        Some(proxy) if node.scheme() == Some(&Scheme::HTTPS) => {
            let mut tunnel = Tunnel::new(proxy.address, tcp);
            if let Some(authorization) = proxy.authorization {
                tunnel = tunnel.with_auth(authorization);
            }
            (tunnel.oneshot(node).await?, false)
        }
        Some(proxy) => (tcp.oneshot(proxy.address).await?, true),
    };
    SockRef::from(stream.inner()).set_linger(Some(Duration::ZERO))?;
    Ok(Socket {
        stream,
        is_forwarded,
    })
}

/// A TCP connection that tells hyper whether a proxy forwards its requests. hyper then sends whole URLs.
///
/// It ends with a reset. After an ordinary close, the kernel would still send a request again whose packet was lost, and
/// the node would run it although the caller has gone on.
pub(crate) struct Socket {
    stream: TokioIo<TcpStream>,
    is_forwarded: bool,
}

impl Connection for Socket {
    fn connected(&self) -> Connected {
        self.stream.connected().proxy(self.is_forwarded)
    }
}

impl Read for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl Write for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    /// hyper drops the socket next, which resets it.
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
