//! An HTTP client that sends each request at most once.

use std::error::Error;
use std::fmt::Display;
use std::iter::successors;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::http::response::Parts;
use hyper::{Request, Response};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use itertools::Itertools;
use parking_lot::Mutex;
use rustls::ClientConfig;
use serde_json::Value as Json;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Keeps connections open for the next request. Follows no redirect, and uses no proxy.
#[derive(Clone)]
pub(super) struct Http {
    client: Connections,
    access_token: Arc<Mutex<Option<String>>>,
}

#[derive(Clone)]
enum Connections {
    /// For the nodes that the harness starts, which are named by their addresses.
    Plain(Client<HttpConnector, Full<Bytes>>),
    /// For a cluster that already runs, whose nodes are named by URLs with `http` or `https`.
    Remote(Box<Client<HttpsConnector<HttpConnector>, Full<Bytes>>>),
}

/// Why there is no complete answer.
#[derive(Debug)]
pub(super) struct NoAnswer {
    pub(super) not_sent: bool,
    /// The error and its causes.
    pub(super) reason: String,
}

impl NoAnswer {
    pub(super) fn new(not_sent: bool, error: &dyn Error) -> Self {
        let reason = successors(Some(error), |error| (*error).source()).join(": ");
        Self { not_sent, reason }
    }
}

fn tcp() -> HttpConnector {
    let mut tcp = HttpConnector::new();
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
    tcp
}

impl Http {
    pub(super) fn new(token: Option<String>) -> Self {
        let mut client = Client::builder(TokioExecutor::new());
        Self {
            client: Connections::Plain(client.pool_timer(TokioTimer::new()).build(tcp())),
            access_token: Arc::new(Mutex::new(token)),
        }
    }

    pub(super) fn with_access(tls: ClientConfig, token: Option<String>) -> Self {
        let mut tcp = tcp();
        tcp.enforce_http(false);
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .build(HttpsConnector::from((tcp, tls)));
        Self {
            client: Connections::Remote(Box::new(client)),
            access_token: Arc::new(Mutex::new(token)),
        }
    }

    /// Sends this access token with all later requests, also with those of clones.
    pub(super) fn use_access_token(&self, secret: &str) {
        *self.access_token.lock() = Some(secret.to_owned());
    }

    /// Sends a POST if there is a body, otherwise a GET. Returns when the head of the answer has arrived.
    pub(super) async fn send(
        &self,
        node: impl Display,
        path_and_query: &str,
        header: Option<(&str, &str)>,
        body: Option<&Json>,
    ) -> Result<Response<Incoming>, NoAnswer> {
        let url = match self.client {
            Connections::Plain(_) => format!("http://{node}{path_and_query}"),
            Connections::Remote(_) => format!("{node}{path_and_query}"),
        };
        let mut request = match body {
            None => Request::get(url),
            Some(_) => Request::post(url).header("content-type", "application/json"),
        };
        if let Some((name, value)) = header {
            request = request.header(name, value);
        }
        if let Some(secret) = &*self.access_token.lock() {
            request = request.header("authorization", format!("Bearer {secret}"));
        }
        let body = body.map(Json::to_string).unwrap_or_default();
        let request = request
            .body(Full::from(body))
            .map_err(|error| NoAnswer::new(true, &error))?;
        let sent = match &self.client {
            Connections::Plain(client) => client.request(request).await,
            Connections::Remote(client) => client.request(request).await,
        };
        sent.map_err(|error| NoAnswer::new(error.is_connect(), &error))
    }

    /// Like [`Http::send`], but also reads the whole body. `limit` covers sending and reading. A body that is not JSON
    /// is returned as null.
    pub(super) async fn call(
        &self,
        node: impl Display,
        path_and_query: &str,
        header: Option<(&str, &str)>,
        body: Option<&Json>,
        limit: Duration,
    ) -> Result<(Parts, Json), NoAnswer> {
        let exchange = async {
            let response = self.send(node, path_and_query, header, body).await?;
            let (head, body) = response.into_parts();
            let body = body
                .collect()
                .await
                .map_err(|error| NoAnswer::new(false, &error))?;
            let body = serde_json::from_slice(&body.to_bytes()).unwrap_or(Json::Null);
            Ok((head, body))
        };
        let answer = tokio::time::timeout(limit, exchange).await;
        answer.unwrap_or_else(|late| Err(NoAnswer::new(false, &late)))
    }
}
