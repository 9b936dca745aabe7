//! The default [`Exchange`]: sends requests over HTTP/1.1, with TLS for https endpoints. It repeats a request only if
//! the access token was rejected and the access token file now contains a different one.

use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::header::{
    ACCEPT, ACCEPT_ENCODING, AUTHORIZATION, CONNECTION, CONTENT_TYPE, HeaderValue,
    PROXY_AUTHORIZATION, USER_AGENT,
};
use hyper::{Request, Response, StatusCode};
use hyper_util::client::legacy::{Client, Error as ClientError};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use lock_api::{
    ErrorCode, JSON_CONTENT_TYPE, LEADER_HEADER, LEADER_IS_SELF, NONCE_HEADER, TIMEOUT_HEADER,
    TRACE_PARENT_HEADER, path,
};
use parking_lot::{Mutex, RwLock};
use rustls::{AlertDescription, CertificateError, InvalidMessage};
use tower::ServiceExt;
use tower::timeout::error::Elapsed;
use tower_http::decompression::{Decompression, DecompressionBody};

use crate::access_token::{parse_token, read_token};
use crate::ca_file::{CaFile, Trust};
use crate::connector::{CONNECT_TIMEOUT, Connector};
use crate::error::{CERTIFICATE_REJECTED, CLIENT_CERTIFICATE_REJECTED};
use crate::gateway::Gateway;
use crate::renewal_thread::RenewalThread;
use crate::transport::{Check, Exchange, NoReply, WireReply, WireRequest};
use crate::{Endpoint, Error};

/// How long idle connections are kept for the next call.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);

type Pool = Client<Connector, Full<Bytes>>;

pub(crate) struct Http {
    trust: RwLock<Arc<Trust>>,
    ca_file: Option<Arc<CaFile>>,
    /// Each endpoint has its own pool of connections, which can be dropped alone. A connection stalls with the runtime
    /// that has opened it, so the [`RenewalThread`] has separate pools, whose key has `true`.
    pools: Mutex<HashMap<(Endpoint, bool), Pool>>,
    /// For [`Exchange::is_leader`].
    leads: Mutex<HashMap<Endpoint, Option<bool>>>,
    authorization: RwLock<Option<HeaderValue>>,
    token_file: Option<PathBuf>,
    gateway: Gateway,
    user_agent: &'static str,
}

#[derive(Clone)]
pub(crate) enum BearerToken {
    Text(String),
    File(PathBuf),
}

impl Http {
    pub(crate) fn new(
        bearer_token: Option<BearerToken>,
        trust: Trust,
        ca_file: Option<CaFile>,
        gateway: Gateway,
        user_agent: &'static str,
    ) -> Result<Self, Error> {
        let (authorization, token_file) = match bearer_token {
            None => (None, None),
            Some(BearerToken::Text(token)) => (authorization(&token)?, None),
            Some(BearerToken::File(path)) => (authorization(&read_token(&path)?)?, Some(path)),
        };
        if authorization.is_some() && gateway.headers.contains_key(AUTHORIZATION) {
            let why = "the header authorization cannot be set together with an access token";
            return Err(Error::SetUp(why.to_owned()));
        }
        Ok(Self {
            pools: Mutex::default(),
            leads: Mutex::default(),
            trust: RwLock::new(Arc::new(trust)),
            ca_file: ca_file.map(Arc::new),
            authorization: RwLock::new(authorization),
            token_file,
            gateway,
            user_agent,
        })
    }

    /// Reads the access token file again. If the access token differs from `rejected`, stores it for later requests and
    /// returns it.
    async fn reload_token(&self, rejected: Option<&HeaderValue>) -> Option<HeaderValue> {
        let path = self.token_file.clone()?;
        let token = tokio::task::spawn_blocking(move || read_token(&path))
            .await
            .ok()?
            .and_then(|token| authorization(&token))
            .inspect_err(
                |error| tracing::warn!(%error, "the access token file cannot be read again"),
            )
            .ok()
            .flatten()
            .filter(|token| Some(token) != rejected)?;
        *self.authorization.write() = Some(token.clone());
        Some(token)
    }

    /// Reads the CA file again. If it differs from `used`, trusts its CAs from now on, and returns `Some`. If the file
    /// is unusable, the previous CAs stay.
    async fn reload_ca(&self, used: Arc<Trust>) -> Option<()> {
        let file = self.ca_file.clone()?;
        let trust = tokio::task::spawn_blocking(move || file.reload(&used))
            .await
            .ok()?
            .inspect_err(|error| tracing::warn!(%error, "the CA file cannot be read again"))
            .ok()??;
        // Under this lock, so that a request that sees the new CAs cannot get an old pool.
        let mut pools = self.pools.lock();
        *self.trust.write() = Arc::new(trust);
        pools.clear();
        Some(())
    }

    fn request(
        &self,
        endpoint: &Endpoint,
        request: &WireRequest,
        authorization: Option<&HeaderValue>,
    ) -> hyper::http::Result<Request<Full<Bytes>>> {
        let url = format!("{endpoint}{}{}", self.gateway.path_prefix, request.path);
        let mut builder = match request.body {
            None => Request::get(url),
            Some(_) => Request::post(url)
                .header(CONTENT_TYPE, JSON_CONTENT_TYPE)
                .header(NONCE_HEADER, rand::random::<u64>()),
        };
        builder = builder
            .header(ACCEPT, "*/*")
            // A proxy that compresses would hold events back. If it compresses anyway, the answer is unpacked.
            .header(ACCEPT_ENCODING, "identity")
            .header(USER_AGENT, self.user_agent);
        if let Some(limit) = request.server_timeout {
            builder = builder.header(TIMEOUT_HEADER, limit.as_millis().max(1).to_string());
        }
        if let Some(parent) = &request.trace_parent {
            builder = builder.header(TRACE_PARENT_HEADER, parent.to_string());
        }
        if let Some(authorization) = authorization {
            builder = builder.header(AUTHORIZATION, authorization.clone());
        }
        // These headers are for the proxy, so they must not pass through a tunnel.
        if !endpoint.is_https()
            && let Some(proxy) = &self.gateway.proxy
        {
            // tinyproxy closes a connection after one response without saying so. The next request would be lost.
            builder = builder.header(CONNECTION, "close");
            if let Some(authorization) = &proxy.authorization {
                builder = builder.header(PROXY_AUTHORIZATION, authorization.clone());
            }
        }
        let mut request = builder.body(Full::new(request.body.clone().unwrap_or_default()))?;
        request.headers_mut().extend(self.gateway.headers.clone());
        Ok(request)
    }

    async fn response(
        &self,
        endpoint: &Endpoint,
        request: &WireRequest,
        authorization: Option<&HeaderValue>,
    ) -> Result<Response<DecompressionBody<Incoming>>, NoReply> {
        let not_sent = |reason| NoReply {
            may_have_arrived: false,
            reason,
        };
        let request = self
            .request(endpoint, request, authorization)
            .map_err(|error| not_sent(error.to_string()))?;
        let nonce = request.headers().get(NONCE_HEADER).cloned();
        // A node of 0.8.0 returns no nonce.
        let is_foreign = |response: &Response<_>| {
            let returned = response.headers().get(NONCE_HEADER);
            returned.is_some() && returned != nonce.as_ref()
        };
        let trust = self.trust.read().clone();
        let client = Decompression::new(self.pool(endpoint));
        let sending: BoxFuture<'_, Result<_, ClientError>> = Box::pin(client.oneshot(request));
        match sending.await {
            Ok(response) if response.status() == StatusCode::PROXY_AUTHENTICATION_REQUIRED => {
                Err(NoReply {
                    // A faulty proxy may have delivered the answer to another request.
                    may_have_arrived: true,
                    reason: "HTTP 407: the proxy needs a valid user and password".to_owned(),
                })
            }
            Ok(response) if is_foreign(&response) => {
                // The later responses on this connection would be shifted too.
                self.discard_connections_to(endpoint);
                Err(NoReply {
                    may_have_arrived: true,
                    reason: "the response belongs to another request".to_owned(),
                })
            }
            Ok(response) => {
                let leader = response.headers().get(LEADER_HEADER);
                let leads = leader.map(|leader| leader == LEADER_IS_SELF);
                if self.is_leader(endpoint) != leads {
                    self.leads.lock().insert(endpoint.clone(), leads);
                }
                Ok(response)
            }
            // Only if the connection failed is it certain that nothing was sent.
            Err(error) if error.is_connect() => {
                let reason = self.describe_connect_error(&error);
                if reason.starts_with(CERTIFICATE_REJECTED) && self.reload_ca(trust).await.is_some()
                {
                    return Err(not_sent("the CA file has just changed".to_owned()));
                }
                Err(not_sent(reason))
            }
            Err(error) => Err(NoReply {
                may_have_arrived: true,
                reason: describe_lost_connection(&error),
            }),
        }
    }

    fn pool(&self, endpoint: &Endpoint) -> Pool {
        let mut pools = self.pools.lock();
        let pool = pools.entry((endpoint.clone(), RenewalThread::is_current()));
        pool.or_insert_with(|| new_client(&self.trust.read().connector))
            .clone()
    }

    fn describe_connect_error(&self, error: &(dyn std::error::Error + 'static)) -> String {
        let route = match &self.gateway.proxy {
            Some(proxy) => format!(" through the proxy {}", proxy.address),
            None => String::new(),
        };
        let cause = root_cause(error);
        if cause.is::<Elapsed>() {
            let limit = CONNECT_TIMEOUT.as_millis();
            return format!("cannot connect{route} (no connection within {limit} ms)");
        }
        match cause.downcast_ref() {
            // If another CA with the same name issued the certificate, rustls reports a bad signature.
            Some(rustls::Error::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::BadSignature,
            )) => {
                let advice = if self.trust.read().authorities_pem.is_some() {
                    "it was not issued by the given CA"
                } else {
                    "name the CA that issued it"
                };
                format!("{CERTIFICATE_REJECTED}: {advice}")
            }
            Some(rustls::Error::InvalidCertificate(_)) => {
                format!("{CERTIFICATE_REJECTED}: {cause}")
            }
            _ => format!("cannot connect{route} ({})", explain(cause)),
        }
    }
}

/// Creates an HTTP client with an empty pool of connections.
fn new_client(connector: &Connector) -> Pool {
    Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(IDLE_TIMEOUT)
        .build(connector.clone())
}

fn authorization(token: &str) -> Result<Option<HeaderValue>, Error> {
    let parsed = parse_token(token).map_err(|error| Error::SetUp(error.to_string()))?;
    let Some(token) = parsed else {
        return Ok(None);
    };
    let mut value = HeaderValue::try_from(format!("Bearer {token}"))
        .map_err(|error| Error::SetUp(error.to_string()))?;
    value.set_sensitive(true);
    Ok(Some(value))
}

impl Exchange for Http {
    fn check<'a>(&'a self, endpoint: &'a Endpoint, check: Check) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let path = match check {
                Check::Lives => path::HEALTHZ,
                Check::Serves => path::READYZ,
            };
            let Ok(request) = WireRequest::get(path, &()) else {
                return false;
            };
            let Ok(response) = self.response(endpoint, &request, None).await else {
                return false;
            };
            let (head, body) = response.into_parts();
            // The connection can only be used again once the body was read.
            let is_complete = body.collect().await.is_ok();
            is_complete && (check == Check::Lives || head.status == StatusCode::OK)
        })
    }

    fn is_leader(&self, endpoint: &Endpoint) -> Option<bool> {
        *self.leads.lock().get(endpoint)?
    }

    fn discard_connections(&self) {
        self.pools.lock().clear();
    }

    fn discard_connections_to(&self, endpoint: &Endpoint) {
        self.pools.lock().retain(|(to, _), _| to != endpoint);
    }

    fn send<'a>(
        &'a self,
        endpoint: &'a Endpoint,
        request: &'a WireRequest,
    ) -> BoxFuture<'a, Result<WireReply, NoReply>> {
        Box::pin(async move {
            let token = self.authorization.read().clone();
            let mut response = self.response(endpoint, request, token.as_ref()).await?;
            if response.status() == ErrorCode::Unauthenticated.status()
                && let Some(token) = self.reload_token(token.as_ref()).await
            {
                response = self.response(endpoint, request, Some(&token)).await?;
            }
            let status = response.status().as_u16();
            let pieces = response.into_body().into_data_stream();
            let body = pieces.map_err(|error| NoReply {
                may_have_arrived: true,
                reason: describe_lost_connection(&*error),
            });
            Ok(WireReply {
                status,
                body: body.boxed(),
            })
        })
    }
}

fn describe_lost_connection(error: &(dyn std::error::Error + 'static)) -> String {
    format!("the connection was lost ({})", explain(root_cause(error)))
}

/// Finds the root cause of an error: "connection refused" helps more than "client error (Connect)".
fn root_cause<'a>(
    error: &'a (dyn std::error::Error + 'static),
) -> &'a (dyn std::error::Error + 'static) {
    let mut cause = error;
    loop {
        // `io::Error::source` skips the wrapped error, so get that error with `get_ref`.
        let inside = cause.downcast_ref().and_then(io::Error::get_ref);
        match inside.map(|inside| inside as _).or(cause.source()) {
            Some(next) => cause = next,
            None => return cause,
        }
    }
}

/// Describes the cause of an error. Adds advice if one side uses TLS and the other does not.
fn explain(cause: &(dyn std::error::Error + 'static)) -> String {
    let advice = match (cause.downcast_ref(), cause.downcast_ref()) {
        (Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)), _) => {
            "; does it serve http, not https?"
        }
        (
            Some(rustls::Error::AlertReceived(
                AlertDescription::CertificateRequired
                | AlertDescription::UnknownCA
                | AlertDescription::BadCertificate
                | AlertDescription::CertificateExpired,
            )),
            _,
        ) => CLIENT_CERTIFICATE_REJECTED,
        (_, Some(answer)) if hyper::Error::is_parse(answer) => "; does it serve https, not http?",
        _ => "",
    };
    format!("{cause}{advice}")
}
