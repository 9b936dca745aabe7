//! A JSON client for one node, without retries.

use std::io;

use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::http::HeaderMap;
use hyper::{Method, Request, Response};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use serde_json::Value;
use tokio::time::timeout;

use test_support::PATIENCE;

/// The longest time that a node accepts for a request.
const LONGEST_TIMEOUT_MS: u64 = 60_000;

/// A client that opens a new connection for each call. With a reused connection, the first call after the node was
/// killed would fail. [`crate::raw`] has a client that reuses its connection.
#[derive(Clone, Debug)]
pub struct Http {
    client: Client<HttpConnector, Full<Bytes>>,
    /// `http://host:port`.
    pub base: String,
    headers: Vec<(&'static str, String)>,
    timeout_ms: u64,
}

/// An answer whose body is still to be read.
#[derive(Debug)]
pub struct OpenReply(Response<Incoming>);

#[derive(Clone, Debug)]
pub struct Reply {
    pub status: u16,
    pub headers: HeaderMap,
    /// The JSON of the body. A body that is not JSON becomes a string, and an empty body becomes null.
    pub body: Value,
}

impl Http {
    /// A client for the node at `base`, for example `http://127.0.0.1:7101`. It gives the node as much time for each
    /// request as the node accepts, so that a busy machine causes no 504.
    pub fn new(base: impl Into<String>) -> Self {
        let mut client = Client::builder(TokioExecutor::new());
        client.pool_max_idle_per_host(0);
        Self {
            client: client.build_http(),
            base: base.into(),
            headers: Vec::new(),
            timeout_ms: LONGEST_TIMEOUT_MS,
        }
    }

    pub fn with_header(mut self, name: &'static str, value: impl ToString) -> Self {
        self.headers.push((name, value.to_string()));
        self
    }

    pub fn with_token(self, token: &str) -> Self {
        self.with_header("authorization", format!("Bearer {token}"))
    }

    /// Limits the time that the server takes for each request.
    pub fn with_timeout_ms(&self, timeout_ms: u64) -> Self {
        Self {
            timeout_ms,
            ..self.clone()
        }
    }

    /// Sends a request and reads the answer. Fails if no complete answer arrives.
    pub async fn send(
        &self,
        method: Method,
        path_and_query: &str,
        body: Option<&Value>,
    ) -> io::Result<Reply> {
        let exchange = async {
            let reply = self.open(method, path_and_query, body).await?;
            reply.read().await
        };
        timeout(PATIENCE, exchange).await?
    }

    /// Sends a request, and leaves the body of the answer to be read.
    pub async fn open(
        &self,
        method: Method,
        path_and_query: &str,
        body: Option<&Value>,
    ) -> io::Result<OpenReply> {
        let uri = format!("{}{path_and_query}", self.base);
        let mut request = Request::builder()
            .method(method)
            .uri(uri)
            .header(lock_api::TIMEOUT_HEADER, self.timeout_ms);
        for (name, value) in &self.headers {
            request = request.header(*name, value);
        }
        if body.is_some() {
            request = request.header("content-type", lock_api::JSON_CONTENT_TYPE);
        }
        let body = body.map(Value::to_string).unwrap_or_default();
        let request = request.body(Full::from(body)).expect("a request");
        let sent = timeout(PATIENCE, self.client.request(request)).await?;
        sent.map(OpenReply).map_err(io::Error::other)
    }

    pub async fn try_post(&self, path: &str, body: &Value) -> io::Result<Reply> {
        self.send(Method::POST, path, Some(body)).await
    }

    pub async fn post(&self, path: &str, body: &Value) -> Reply {
        let reply = self.try_post(path, body).await;
        reply.unwrap_or_else(|error| panic!("POST {}{path}: {error:?}", self.base))
    }

    pub async fn try_get(&self, path_and_query: &str) -> io::Result<Reply> {
        self.send(Method::GET, path_and_query, None).await
    }

    pub async fn get(&self, path_and_query: &str) -> Reply {
        let reply = self.try_get(path_and_query).await;
        reply.unwrap_or_else(|error| panic!("GET {}{path_and_query}: {error:?}", self.base))
    }

    /// `GET /v1/locks?name=`: a linearizable read that must succeed. The name must need no escaping.
    pub async fn lock(&self, name: &str) -> Value {
        let reply = self.get(&format!("/v1/locks?name={name}")).await;
        reply.expect(200)
    }

    /// Reads all pages of a list. `what` is `locks` or `leases`.
    pub async fn list(&self, what: &str) -> Vec<Value> {
        let (mut all, mut cursor) = (Vec::new(), String::new());
        loop {
            let path = format!("/v1/{what}?page_size=1000{cursor}");
            let mut page = self.get(&path).await.expect(200);
            all.append(page[what].as_array_mut().expect("a list"));
            match page["next_cursor"].as_str() {
                Some(next) => cursor = format!("&cursor={next}"),
                None => return all,
            }
        }
    }

    /// Returns all locks and leases, without the fields that change with time.
    pub async fn state(&self) -> [Vec<Value>; 2] {
        let mut state = [self.list("locks").await, self.list("leases").await];
        state.iter_mut().flatten().for_each(forget_time);
        state
    }

    /// What the node says of the cluster.
    pub async fn cluster(&self) -> Value {
        self.get(lock_api::path::CLUSTER).await.expect(200)
    }
}

fn forget_time(value: &mut Value) {
    /// These fields of a waiting request change when its client is away for a moment.
    const AWAY_FIELDS: [&str; 3] = ["away", "place", "first_waits_for"];
    match value {
        Value::Object(fields) => {
            let is_time = |name: &str| name.ends_with("_ms") && name != "ttl_ms";
            fields.retain(|name, _| !is_time(name) && !AWAY_FIELDS.contains(&name.as_str()));
            fields.values_mut().for_each(forget_time);
        }
        Value::Array(items) => items.iter_mut().for_each(forget_time),
        _ => {}
    }
}

impl OpenReply {
    pub fn status(&self) -> u16 {
        self.0.status().as_u16()
    }

    /// The next piece of the body, or `None` at its end.
    pub async fn piece(&mut self) -> io::Result<Option<Bytes>> {
        match self.0.frame().await {
            None => Ok(None),
            Some(frame) => Ok(frame.map_err(io::Error::other)?.into_data().ok()),
        }
    }

    pub async fn bytes(self) -> io::Result<Bytes> {
        let body = self.0.into_body().collect().await;
        Ok(body.map_err(io::Error::other)?.to_bytes())
    }

    pub async fn read(self) -> io::Result<Reply> {
        let (status, headers) = (self.status(), self.0.headers().clone());
        let bytes = self.bytes().await?;
        let text = || String::from_utf8_lossy(&bytes).into_owned();
        let body = match bytes.as_ref() {
            b"" => Value::Null,
            json => serde_json::from_slice(json).unwrap_or_else(|_| text().into()),
        };
        Ok(Reply {
            status,
            headers,
            body,
        })
    }
}

impl Reply {
    /// Returns the body. The answer must have this status.
    #[track_caller]
    pub fn expect(self, status: u16) -> Value {
        assert_eq!(self.status, status, "{}", self.body);
        self.body
    }

    /// Returns the problem. It must have this status and code.
    #[track_caller]
    pub fn expect_problem(self, status: u16, code: &str) -> Value {
        assert_eq!((self.status, self.code()), (status, code), "{}", self.body);
        let content_type = self.header("content-type");
        assert_eq!(content_type, Some(lock_api::PROBLEM_CONTENT_TYPE));
        self.body
    }

    /// Returns the error code, or an empty string if the answer is not an error.
    pub fn code(&self) -> &str {
        self.body["code"].as_str().unwrap_or_default()
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }
}
