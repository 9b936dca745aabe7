//! Lightweight clients of the HTTP API, so that the benchmark measures the nodes and not the clients. They send
//! prepared requests over plain connections, and search the responses as text instead of parsing them.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use lock_api::{DEFAULT_TTL_MS, JSON_CONTENT_TYPE, Problem, path};
use lock_client::{Endpoint, tls_config};
use lock_load::http::{RawConnection, RawReply};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

use super::arguments::BenchMode;
use crate::access::connection::{Connection, USER_AGENT};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request may take, not counting the time that it waits for a lock.
const CALL_LIMIT: Duration = Duration::from_secs(10);
/// How long an acquire waits for a contended lock. One HTTP request may wait a little longer.
const WAIT: Duration = Duration::from_secs(50);

/// How to connect to a node, and the headers that every request to this node has.
pub(super) struct Node {
    authority: String,
    tls: Option<(TlsConnector, ServerName<'static>)>,
    headers: String,
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

impl Node {
    /// Returns one `Node` for each endpoint of the connection.
    pub(super) fn all(connection: &Connection) -> anyhow::Result<Arc<[Self]>> {
        let connector = if connection.uses_tls() {
            let config = tls_config(connection.authorities.as_deref())?;
            Some(TlsConnector::from(Arc::new(config)))
        } else {
            None
        };
        connection
            .endpoints
            .iter()
            .map(|node| Self::new(node, connection.token.as_deref(), connector.as_ref()))
            .collect()
    }

    fn new(
        endpoint: &Endpoint,
        token: Option<&str>,
        connector: Option<&TlsConnector>,
    ) -> anyhow::Result<Self> {
        let (scheme, authority) = endpoint.as_str().split_once("://").unwrap_or_default();
        let (host, _) = authority.rsplit_once(':').unwrap_or_default();
        let tls = match connector {
            Some(connector) if scheme == "https" => {
                let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned())?;
                Some((connector.clone(), name))
            }
            _ => None,
        };
        let mut headers = format!("host: {authority}\r\nuser-agent: {USER_AGENT}\r\n");
        if let Some(token) = token {
            headers.push_str(&format!("authorization: Bearer {token}\r\n"));
        }
        Ok(Self {
            authority: authority.to_owned(),
            tls,
            headers,
        })
    }

    async fn connect(&self) -> io::Result<RawConnection<Box<dyn Stream>>> {
        let tcp = TcpStream::connect(&self.authority).await?;
        tcp.set_nodelay(true)?;
        let stream: Box<dyn Stream> = match &self.tls {
            None => Box::new(tcp),
            Some((connector, name)) => Box::new(connector.connect(name.clone(), tcp).await?),
        };
        Ok(RawConnection::over(stream))
    }

    /// Builds a POST request if there is a body, otherwise a GET request.
    fn request(&self, path: &str, body: Option<&str>) -> Vec<u8> {
        let headers = &self.headers;
        match body {
            None => format!("GET {path} HTTP/1.1\r\n{headers}\r\n"),
            Some(body) => format!(
                "POST {path} HTTP/1.1\r\n{headers}content-type: {JSON_CONTENT_TYPE}\r\n\
                 content-length: {}\r\n\r\n{body}",
                body.len()
            ),
        }
        .into_bytes()
    }
}

#[derive(Clone)]
pub(super) struct Task {
    pub(super) mode: BenchMode,
    /// A name that needs no escapes in JSON and URLs.
    pub(super) lock: String,
    pub(super) keep_lease: bool,
    /// The TTL of the client's leases. It must cover the whole measurement, because only the mode `renew` renews.
    pub(super) ttl: Duration,
    /// How many leases to renew at once.
    pub(super) batch: u32,
}

pub(super) struct LockClient {
    nodes: Arc<[Node]>,
    next_node: usize,
    connection: Option<(usize, RawConnection<Box<dyn Stream>>)>,
    task: Task,
    /// The owner to name in each acquire.
    pub(super) owner: Option<String>,
    /// The secrets of all leases that may be live.
    leases: Vec<String>,
    requests: u64,
    /// The fencing token of the lock that the client holds.
    token: String,
    /// The path and the body of the request that is repeated.
    prepared: Option<(String, Option<String>)>,
}

impl LockClient {
    pub(super) fn new(nodes: Arc<[Node]>, number: usize, task: Task) -> Self {
        Self {
            nodes,
            next_node: number,
            connection: None,
            task,
            owner: None,
            leases: Vec::new(),
            requests: 0,
            token: String::new(),
            prepared: None,
        }
    }

    /// Sends a request. After an error, the connection is closed and the next request opens a new connection.
    async fn send(
        &mut self,
        path: &str,
        body: Option<&str>,
        limit: Duration,
    ) -> io::Result<RawReply> {
        let (node, mut connection) = match self.connection.take() {
            Some(open) => open,
            None => {
                let node = self.next_node % self.nodes.len();
                self.next_node += 1;
                let connecting = timeout(CONNECT_TIMEOUT, self.nodes[node].connect());
                let connected = connecting
                    .await
                    .map_err(io::Error::from)
                    .flatten()
                    .map_err(|error| {
                        let address = &self.nodes[node].authority;
                        io::Error::other(format!("cannot connect to {address}: {error}"))
                    })?;
                (node, connected)
            }
        };
        let bytes = self.nodes[node].request(path, body);
        let reply = match timeout(limit, connection.call(&bytes)).await {
            Ok(reply) => reply?,
            Err(_) => {
                let message = format!("no response within {} s", limit.as_secs());
                return Err(io::Error::new(io::ErrorKind::TimedOut, message));
            }
        };
        if !reply.closes {
            self.connection = Some((node, connection));
        }
        Ok(reply)
    }

    /// Sends a request that must succeed, and returns the answer's body.
    async fn call(
        &mut self,
        path: &str,
        body: Option<&str>,
        limit: Duration,
    ) -> io::Result<Vec<u8>> {
        let reply = self.send(path, body, limit).await?;
        if reply.status == 200 {
            return Ok(reply.body);
        }
        let problem = serde_json::from_slice::<Problem>(&reply.body);
        Err(io::Error::other(match problem {
            Ok(problem) => problem.to_string(),
            Err(_) => format!("HTTP {}, not from Palisade", reply.status),
        }))
    }

    fn new_lease(&mut self) -> String {
        let lease = format!("{:032x}", rand::random::<u128>());
        self.leases.push(lease.clone());
        lease
    }

    async fn acquire(&mut self, lock: &str, lease: &str, ttl: Option<Duration>) -> io::Result<()> {
        self.requests += 1;
        let mut body = format!(
            r#"{{"lock":"{lock}","lease":"{lease}","request_id":"{}""#,
            self.requests
        );
        if let Some(ttl) = ttl {
            body.push_str(&format!(r#","ttl_ms":{}"#, ttl.as_millis()));
        }
        if let Some(owner) = &self.owner {
            body.push_str(&format!(r#","owner":"{owner}""#));
        }
        let mut limit = CALL_LIMIT;
        if self.task.mode == BenchMode::Contended {
            limit += WAIT;
            body.push_str(&format!(r#","wait_ms":{}"#, WAIT.as_millis()));
        }
        body.push('}');
        let grant = self.call(path::ACQUIRE, Some(&body), limit).await?;
        let token =
            fencing_token_of(&grant).ok_or_else(|| io::Error::other("the grant has no token"))?;
        token.clone_into(&mut self.token);
        Ok(())
    }

    async fn release(&mut self) -> io::Result<()> {
        let lease = self.leases.first().map_or("", String::as_str);
        let body = format!(r#"{{"lease":"{lease}","token":{}}}"#, self.token);
        self.call(path::RELEASE, Some(&body), CALL_LIMIT).await?;
        if !self.task.keep_lease {
            // The lease has ended, because its only lock was released.
            self.leases.clear();
        }
        Ok(())
    }

    async fn repeat_prepared(&mut self) -> io::Result<()> {
        let Some((path, body)) = self.prepared.take() else {
            return Err(io::Error::other("nothing was prepared"));
        };
        let answer = self.call(&path, body.as_deref(), CALL_LIMIT).await?;
        self.prepared = Some((path, body));
        // A request that renews several leases succeeds even if one of them has ended, so search the body.
        if self.task.batch > 1 && String::from_utf8_lossy(&answer).contains(r#""problem":"#) {
            return Err(io::Error::other("a lease could not be renewed"));
        }
        Ok(())
    }
}

impl lock_load::Client for LockClient {
    fn steps(&self) -> &'static [&'static str] {
        match self.task.mode {
            BenchMode::Uncontended | BenchMode::Contended => &["acquire", "release"],
            BenchMode::Read => &["read"],
            BenchMode::Renew => &["renew"],
            BenchMode::Watch => &[],
        }
    }

    async fn prepare(&mut self) -> io::Result<()> {
        let (lock, ttl) = (self.task.lock.clone(), self.task.ttl);
        match self.task.mode {
            BenchMode::Uncontended | BenchMode::Contended | BenchMode::Watch => {
                if self.task.keep_lease {
                    let lease = self.new_lease();
                    let body = format!(r#"{{"lease":"{lease}","ttl_ms":{}}}"#, ttl.as_millis());
                    self.call(path::LEASES, Some(&body), CALL_LIMIT).await?;
                }
            }
            BenchMode::Read => {
                let lease = self.new_lease();
                self.acquire(&lock, &lease, Some(ttl)).await?;
                self.prepared = Some((format!("{}?name={lock}", path::LOCKS), None));
            }
            BenchMode::Renew => {
                for number in 0..self.task.batch {
                    let lease = self.new_lease();
                    let lock = format!("{lock}/{number}");
                    self.acquire(&lock, &lease, Some(ttl)).await?;
                }
                let body = match self.leases.as_slice() {
                    [lease] => format!(r#"{{"lease":"{lease}"}}"#),
                    leases => format!(r#"{{"leases":["{}"]}}"#, leases.join(r#"",""#)),
                };
                self.prepared = Some((path::RENEW.to_owned(), Some(body)));
            }
        }
        Ok(())
    }

    async fn step(&mut self, step: usize, due: Instant) -> io::Result<Instant> {
        match (self.steps().len(), step) {
            (2, 0) => {
                let lock = self.task.lock.clone();
                if self.task.keep_lease {
                    let lease = self.leases.first().cloned().unwrap_or_default();
                    self.acquire(&lock, &lease, None).await?;
                } else {
                    let lease = self.new_lease();
                    let ttl = Duration::from_millis(DEFAULT_TTL_MS);
                    self.acquire(&lock, &lease, Some(ttl)).await?;
                }
            }
            (2, _) => self.release().await?,
            _ => self.repeat_prepared().await?,
        }
        Ok(due)
    }

    async fn clean_up(&mut self) -> io::Result<()> {
        while let Some(lease) = self.leases.last() {
            let body = format!(r#"{{"lease":"{lease}"}}"#);
            let reply = self
                .send(path::REVOKE_LEASE, Some(&body), CALL_LIMIT)
                .await?;
            // 404 and 409 are no errors: the lease may have ended already, or may never have been created.
            if !matches!(reply.status, 200 | 404 | 409) {
                return Err(io::Error::other(format!("HTTP {}", reply.status)));
            }
            self.leases.pop();
        }
        Ok(())
    }
}

/// Returns the first fencing token in the body of a grant, as text.
fn fencing_token_of(grant: &[u8]) -> Option<&str> {
    let (_, rest) = std::str::from_utf8(grant).ok()?.split_once(r#""token":"#)?;
    rest.split([',', '}']).next()
}
