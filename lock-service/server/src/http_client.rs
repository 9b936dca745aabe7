//! The one HTTP client of `palisaded`: for issuers of tokens, collectors of traces, and running nodes. It uses no proxy,
//! and follows no redirect.

use std::error::Error;
use std::io;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::{HeaderValue, Request, Response, Uri, header};
use bytes::Bytes;
use http_body_util::LengthLimitError;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use rustls::ClientConfig;
use tokio::time::timeout;

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// For the TCP connection alone.
    pub connect_timeout: Option<Duration>,
    /// For the whole request, up to the last byte of the answer.
    pub timeout: Duration,
    pub max_answer_bytes: usize,
}

/// No message quotes the answer, which could repeat the secrets of the request.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error("no response in {0:?}")]
    TimedOut(Duration),
    /// The server's certificate is missing or not trusted.
    #[error("{0}")]
    Certificate(rustls::Error),
    #[error("{0}")]
    Failed(String),
}

impl RequestError {
    /// Takes the innermost error, such as "Connection refused" instead of "client error (Connect)".
    fn from_root_cause(error: &(dyn Error + 'static)) -> Self {
        use rustls::Error::{InvalidCertificate, NoCertificatesPresented};
        if let Some(tls @ (InvalidCertificate(_) | NoCertificatesPresented)) = error.downcast_ref()
        {
            return Self::Certificate(tls.clone());
        }
        // The `source` of an `io::Error` skips the error that it wraps.
        if let Some(wrapped) = error.downcast_ref().and_then(io::Error::get_ref) {
            return Self::from_root_cause(wrapped);
        }
        match error.source() {
            Some(cause) => Self::from_root_cause(cause),
            None => Self::Failed(error.to_string()),
        }
    }
}

#[derive(Clone, Debug)]
pub struct HttpClient {
    http: Client<HttpsConnector<HttpConnector>, Body>,
    limits: Limits,
}

impl HttpClient {
    /// `tls` is for the addresses that begin with `https://`.
    pub fn new(tls: ClientConfig, limits: Limits) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_connect_timeout(limits.connect_timeout);
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(tls)
            .https_or_http()
            .enable_http1()
            .wrap_connector(tcp);
        // Each request gets a new connection, because a server could close an idle one at any moment.
        let http = Client::builder(TokioExecutor::new())
            .pool_max_idle_per_host(0)
            .build(connector);
        Self { http, limits }
    }

    pub async fn get(
        &self,
        address: Uri,
        authorization: Option<HeaderValue>,
    ) -> Result<Response<Bytes>, RequestError> {
        let mut request = Request::new(Bytes::new());
        *request.uri_mut() = address;
        let headers = request.headers_mut();
        // Some issuers refuse requests without a user agent.
        headers.insert(header::USER_AGENT, HeaderValue::from_static("palisaded"));
        headers.extend(authorization.map(|value| (header::AUTHORIZATION, value)));
        self.send(request).await
    }

    /// Returns the whole answer, whatever its status is.
    pub async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, RequestError> {
        let exchange = async {
            let answer = self.http.request(request.map(Body::from)).await;
            let answer = answer.map_err(|error| RequestError::from_root_cause(&error))?;
            let (head, body) = answer.into_parts();
            let max_bytes = self.limits.max_answer_bytes;
            let body = match to_bytes(Body::new(body), max_bytes).await {
                Ok(body) => body,
                // The status of a refusal says more than the length of its error page.
                Err(_) if !head.status.is_success() => Bytes::new(),
                Err(error)
                    if error
                        .source()
                        .is_some_and(|cause| cause.is::<LengthLimitError>()) =>
                {
                    let why = format!("the response is longer than {max_bytes} bytes");
                    return Err(RequestError::Failed(why));
                }
                Err(error) => return Err(RequestError::from_root_cause(&error)),
            };
            Ok(Response::from_parts(head, body))
        };
        timeout(self.limits.timeout, exchange)
            .await
            .map_err(|_| RequestError::TimedOut(self.limits.timeout))?
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rustls::ServerConfig;
    use rustls::pki_types::PrivatePkcs8KeyDer;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};
    use tokio_rustls::TlsAcceptor;

    use super::*;
    use crate::files::trusted_authorities::trust_nobody;

    const LIMITS: Limits = Limits {
        connect_timeout: None,
        timeout: Duration::from_secs(60),
        max_answer_bytes: 2,
    };

    async fn ask(
        scheme: &str,
        serve: impl AsyncFnOnce(&mut TcpStream),
    ) -> Result<Response<Bytes>, RequestError> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("{scheme}://{}", listener.local_addr().unwrap());
        let client = HttpClient::new(trust_nobody().unwrap(), LIMITS);
        let server = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            serve(&mut stream).await;
            stream
        };
        tokio::join!(client.get(address.parse().unwrap(), None), server).0
    }

    fn answer(status: u16, body: &str) -> impl AsyncFnOnce(&mut TcpStream) {
        let length = body.len();
        let text = format!("HTTP/1.1 {status} X\r\ncontent-length: {length}\r\n\r\n{body}");
        async move |stream: &mut TcpStream| {
            stream.read_u8().await.unwrap();
            stream.write_all(text.as_bytes()).await.unwrap();
        }
    }

    #[tokio::test]
    async fn long_answer_fails_but_hides_no_refusal() {
        assert_eq!(ask("http", answer(200, "ok")).await.unwrap().body(), "ok");
        let long = ask("http", answer(200, "long")).await;
        assert!(matches!(long, Err(RequestError::Failed(_))), "{long:?}");
        assert_eq!(
            ask("http", answer(403, "long")).await.unwrap().status(),
            403
        );
    }

    #[tokio::test]
    async fn silent_server_times_out() {
        let silent = ask("http", async |_| tokio::time::pause()).await;
        assert!(
            matches!(silent, Err(RequestError::TimedOut(_))),
            "{silent:?}"
        );
    }

    #[tokio::test]
    async fn untrusted_certificate_differs_from_other_failures_of_tls() {
        let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let key = PrivatePkcs8KeyDer::from(own.signing_key.serialize_der());
        let provider = trust_nobody().unwrap().crypto_provider().clone();
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![own.cert.der().clone()], key.into());
        let tls = TlsAcceptor::from(Arc::new(config.unwrap()));
        let untrusted = ask("https", async |stream| drop(tls.accept(stream).await)).await;
        assert!(
            matches!(untrusted, Err(RequestError::Certificate(_))),
            "{untrusted:?}"
        );
        let plain = ask("https", answer(400, "")).await;
        assert!(matches!(plain, Err(RequestError::Failed(_))), "{plain:?}");
    }
}
