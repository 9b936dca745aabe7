//! Asks a running node for its members, and which certificates it uses and accepts. All functions are blocking.

use std::io::{self, Read};
use std::net::{TcpStream, ToSocketAddrs};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use axum::http::StatusCode;
use lock_api::{ClusterResponse, NodeResponse, path};
use raft_core::{certificates_with_key, server_name};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{
    AlertDescription, CertificateError, ClientConfig, ClientConnection, RootCertStore, StreamOwned,
};
use serde::de::DeserializeOwned;
use tokio::runtime::Builder;

use super::certificates::{Purpose, address};
use super::cluster::port;
use crate::files::new_files::read_file;
use crate::files::trusted_authorities::tls_builder;
use crate::http_client::{HttpClient, Limits};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const LIMITS: Limits = Limits {
    connect_timeout: Some(CONNECT_TIMEOUT),
    timeout: CONNECT_TIMEOUT.saturating_add(ANSWER_TIMEOUT),
    max_answer_bytes: 1 << 20,
};

#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    #[error("its certificate is from another CA")]
    OtherCa,
    #[error("it does not trust the CA")]
    Untrusted,
    /// Nothing is known about the CAs of the node. For example, it is stopped, or its certificate has expired.
    #[error("{0}")]
    Unknown(io::Error),
}

impl ProbeError {
    /// Whether a process has responded, although the TLS handshake has failed.
    pub fn has_responded(&self) -> bool {
        match self {
            Self::OtherCa | Self::Untrusted => true,
            Self::Unknown(error) => error.get_ref().is_some_and(|it| it.is::<rustls::Error>()),
        }
    }
}

impl From<io::Error> for ProbeError {
    fn from(error: io::Error) -> Self {
        match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::BadSignature,
            )) => Self::OtherCa,
            Some(rustls::Error::AlertReceived(
                AlertDescription::UnknownCA | AlertDescription::DecryptError,
            )) => Self::Untrusted,
            _ => Self::Unknown(error),
        }
    }
}

/// A certificate for peers with its key. A node's port for peers talks only to callers that have one.
pub struct PeerCertificate {
    pub chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

impl PeerCertificate {
    /// Reads `peer.crt` and `peer.key` in a folder.
    pub fn read(folder: &Path) -> anyhow::Result<Self> {
        let (chain, key) = read_with_key(&folder.join("peer.crt"))?;
        Ok(Self { chain, key })
    }
}

/// Reads `NAME.crt`, and `NAME.key` beside it. The certificate of that key comes first.
pub fn read_with_key(
    file: &Path,
) -> anyhow::Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)> {
    let key = file.with_extension("key");
    certificates_with_key(
        (&file.display().to_string(), read_file(file)?.as_bytes()),
        (&key.display().to_string(), read_file(&key)?.as_bytes()),
    )
    .map_err(anyhow::Error::msg)
}

/// Returns the certificate that the node at `host` shows to clients. Fails unless one of `roots` has issued it.
pub fn http_certificate(
    host: &str,
    roots: &RootCertStore,
) -> Result<CertificateDer<'static>, ProbeError> {
    let stream = connect(host, Purpose::Http, roots, None)?;
    Ok(shown_certificate(&stream.conn)?)
}

/// Returns the certificate that the node at `host` shows to peers. Fails unless one of `roots` has issued it, and the
/// node accepts a caller with the certificate `ours`.
pub fn peer_certificate(
    host: &str,
    roots: &RootCertStore,
    ours: &PeerCertificate,
) -> Result<CertificateDer<'static>, ProbeError> {
    let mut stream = connect(host, Purpose::Peer, roots, Some(ours))?;
    // In TLS 1.3, a caller learns only after its handshake that its certificate was rejected.
    stream.conn.send_close_notify();
    match stream.read(&mut [0]) {
        Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => Err(error.into()),
        _ => Ok(shown_certificate(&stream.conn)?),
    }
}

/// Asks the node at `host` for its details, with an access token.
pub fn details(
    host: &str,
    roots: &RootCertStore,
    access_token: &str,
) -> anyhow::Result<NodeResponse> {
    get(host, path::NODE, roots, access_token)
}

/// Asks the node at `host` for the members and the leader of its cluster, with an access token.
pub fn cluster_view(
    host: &str,
    roots: &RootCertStore,
    access_token: &str,
) -> anyhow::Result<ClusterResponse> {
    get(host, path::CLUSTER, roots, access_token)
}

fn get<T: DeserializeOwned>(
    host: &str,
    path: &str,
    roots: &RootCertStore,
    access_token: &str,
) -> anyhow::Result<T> {
    let client = HttpClient::new(tls_config(roots, None)?, LIMITS);
    let url = format!("https://{}{path}", address(host, port(Purpose::Http)));
    let authorization = format!("Bearer {access_token}").try_into();
    let authorization = authorization.context("the access token must be one line of text")?;
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let answer = runtime.block_on(client.get(url.parse()?, Some(authorization)))?;
    let (version, status) = (answer.version(), answer.status());
    ensure!(
        status == StatusCode::OK,
        "it responds with `{version:?} {status}`"
    );
    Ok(serde_json::from_slice(answer.body())?)
}

fn tls_config(
    roots: &RootCertStore,
    ours: Option<&PeerCertificate>,
) -> anyhow::Result<ClientConfig> {
    let builder = tls_builder()?.with_root_certificates(roots.clone());
    Ok(match ours {
        Some(ours) => builder.with_client_auth_cert(ours.chain.clone(), ours.key.clone_key())?,
        None => builder.with_no_client_auth(),
    })
}

/// Connects to the port of a node, and does the handshake.
fn connect(
    host: &str,
    purpose: Purpose,
    roots: &RootCertStore,
    ours: Option<&PeerCertificate>,
) -> io::Result<StreamOwned<ClientConnection, TcpStream>> {
    let address = address(host, port(purpose));
    let config = tls_config(roots, ours).map_err(io::Error::other)?;
    let mut tls = ClientConnection::new(Arc::new(config), server_name(&address)?)
        .map_err(io::Error::other)?;
    let mut tcp = connect_tcp(&address)?;
    tcp.set_read_timeout(Some(ANSWER_TIMEOUT))?;
    tcp.set_write_timeout(Some(ANSWER_TIMEOUT))?;
    while tls.is_handshaking() {
        tls.complete_io(&mut tcp)?;
    }
    Ok(StreamOwned::new(tls, tcp))
}

/// Tries each IP address of the host, because a node may listen on only one of them.
fn connect_tcp(address: &str) -> io::Result<TcpStream> {
    let mut failure = io::Error::other("the name does not resolve");
    for to in address.to_socket_addrs()? {
        match TcpStream::connect_timeout(&to, CONNECT_TIMEOUT) {
            Ok(tcp) => return Ok(tcp),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

fn shown_certificate(tls: &ClientConnection) -> io::Result<CertificateDer<'static>> {
    tls.peer_certificates()
        .and_then(<[_]>::first)
        .cloned()
        .ok_or_else(|| io::Error::other("it has no certificate"))
}
