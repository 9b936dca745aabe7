//! Counts the requests and errors of each client, and logs rejections.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use itertools::Itertools;
use lock_api::{ClientView, ErrorCode, Principal};
use parking_lot::Mutex;
use raft_core::simulated_host::spawn_blocking;
use serde::{Deserialize, Serialize};
use tokio::task::JoinError;

use crate::cluster_clock::unix_ms;
use crate::telemetry::log_limit::LogLimit;

/// At this number of clients, a node forgets up to a quarter of them, if they are not connected.
const MAX_CLIENTS: usize = 20_000;
/// Forgetting visits all clients, so it is tried at most this often.
const FORGET_INTERVAL: Duration = Duration::from_secs(1);
const MAX_LISTED: usize = 5_000;
/// A client without a connection is listed for this long.
const LISTED_MS: u64 = 24 * 3_600_000;
const MAX_LIBRARY_BYTES: usize = 120;
/// The code of the Redis port's one error for all that can be retried: a quota, a limit, an overload or an election.
pub const REDIS_RETRY: &str = "loading";

/// The clients of this node.
#[derive(Default)]
pub struct Clients {
    known: Mutex<Known>,
    /// Anybody can cause these lines, so they must not use up the limit of the others.
    strangers: LogLimit<(IpAddr, &'static str)>,
    rejections: LogLimit<(Arc<Identity>, String)>,
}

#[derive(Default)]
struct Known {
    /// Each other reference to the counts is an open connection.
    counts: BTreeMap<Arc<Identity>, SharedCounts>,
    forgotten_at: Option<Instant>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Identity {
    address: IpAddr,
    protocol: &'static str,
    access_token: Option<Principal>,
    library: Vec<u8>,
}

type SharedCounts = Arc<Mutex<Counts>>;

#[derive(Clone, Default)]
struct Counts {
    requests: u64,
    errors: BTreeMap<String, u64>,
    last_seen_unix_ms: u64,
    last_error_unix_ms: Option<u64>,
}

/// The clients of one node, without that node's name.
#[derive(Serialize, Deserialize)]
pub struct ClientList {
    pub clients: Vec<ClientView>,
    pub has_more: bool,
}

impl Clients {
    /// Without room for a new client, returns counts that are not listed.
    fn counts_of(&self, identity: &Arc<Identity>) -> SharedCounts {
        let mut known = self.known.lock();
        if known.counts.len() >= MAX_CLIENTS && !known.counts.contains_key(identity) {
            known.forget_some();
            if known.counts.len() >= MAX_CLIENTS {
                return Arc::default();
            }
        }
        known.counts.entry(identity.clone()).or_default().clone()
    }

    /// If there are too many clients, lists those with the latest errors.
    pub async fn list(self: &Arc<Self>) -> Result<ClientList, JoinError> {
        let clients = self.clone();
        spawn_blocking(move || clients.list_now()).await
    }

    fn list_now(&self) -> ClientList {
        let copy = |(identity, counts): (&Arc<Identity>, &SharedCounts)| {
            let connections = Arc::strong_count(counts) as u64 - 1;
            (identity.clone(), connections, counts.lock().clone())
        };
        // New connections wait for this lock, so nothing is formatted under it.
        let copies = self.known.lock().counts.iter().map(copy).collect_vec();
        let oldest_ms = unix_ms().saturating_sub(LISTED_MS);
        let view = |(identity, connections, counts): (Arc<Identity>, u64, Counts)| ClientView {
            address: identity.address.to_string(),
            protocol: identity.protocol.to_owned(),
            access_token: identity.access_token.clone(),
            library: String::from_utf8_lossy(&identity.library).into_owned(),
            nodes: Vec::new(),
            connections,
            requests: counts.requests,
            errors: counts.errors,
            last_seen_unix_ms: counts.last_seen_unix_ms,
            last_error_unix_ms: counts.last_error_unix_ms,
        };
        let mut clients = copies.into_iter().map(view).collect_vec();
        clients.retain(|it| it.connections > 0 || it.last_seen_unix_ms >= oldest_ms);
        clients.sort_by_key(|it| std::cmp::Reverse((it.last_error_unix_ms, it.last_seen_unix_ms)));
        let has_more = clients.len() > MAX_LISTED;
        clients.truncate(MAX_LISTED);
        ClientList { clients, has_more }
    }
}

impl Known {
    /// Forgets strangers first, and then those that were silent longest.
    fn forget_some(&mut self) {
        if self
            .forgotten_at
            .is_some_and(|at| at.elapsed() < FORGET_INTERVAL)
        {
            return;
        }
        self.forgotten_at = Some(Instant::now());
        let gone = self
            .counts
            .iter()
            .filter(|(_, it)| Arc::strong_count(it) == 1);
        let ranked = gone.map(|(identity, counts)| {
            let rank = (
                identity.access_token.is_some(),
                counts.lock().last_seen_unix_ms,
            );
            (rank, identity.clone())
        });
        for (_, identity) in ranked.k_smallest(MAX_CLIENTS / 4).collect_vec() {
            self.counts.remove(&identity);
        }
    }
}

/// The client of one connection. Behind a proxy, it can change with each request.
pub struct Visitor {
    clients: Arc<Clients>,
    address: IpAddr,
    protocol: &'static str,
    current: Mutex<Option<(Arc<Identity>, SharedCounts)>>,
}

impl Visitor {
    /// `protocol` is "http" or "redis".
    pub fn new(clients: Arc<Clients>, address: IpAddr, protocol: &'static str) -> Self {
        Self {
            clients,
            address,
            protocol,
            current: Mutex::default(),
        }
    }

    pub fn count_request(&self, access_token: Option<&Principal>, library: &[u8]) {
        let library = &library[..library.len().min(MAX_LIBRARY_BYTES)];
        let mut current = self.current.lock();
        current
            .take_if(|(it, _)| it.access_token.as_ref() != access_token || it.library != library);
        let (_, counts) = current.get_or_insert_with(|| {
            let identity = Arc::new(Identity {
                address: self.address,
                protocol: self.protocol,
                access_token: access_token.cloned(),
                library: library.to_vec(),
            });
            let counts = self.clients.counts_of(&identity);
            (identity, counts)
        });
        let mut counts = counts.lock();
        counts.requests += 1;
        counts.last_seen_unix_ms = unix_ms();
    }

    /// Counts an error for the client of the last counted request, and returns that client.
    fn count_error(&self, code: &str) -> Option<Arc<Identity>> {
        let current = self.current.lock();
        let (identity, counts) = current.as_ref()?;
        let mut counts = counts.lock();
        *counts.errors.entry(code.to_owned()).or_default() += 1;
        counts.last_error_unix_ms = Some(unix_ms());
        Some(identity.clone())
    }

    /// Counts the error of the last counted request, and logs it unless it is a part of normal locking.
    pub fn record_error(&self, code: &ErrorCode, detail: &str) {
        use ErrorCode::*;

        if *code == StillWaiting {
            return;
        }
        let Some(identity) = self.count_error(code.as_str()) else {
            return;
        };
        let (source, protocol, now) = (self.address, self.protocol, Instant::now());
        let library = String::from_utf8_lossy(&identity.library);
        let access_token = identity.access_token.as_ref().map(Principal::as_str);
        let detail = match code {
            Unauthenticated => {
                if let Some(skipped) = self.clients.strangers.admit((source, "token"), now) {
                    tracing::warn!(%source, protocol, access_token, ?library, skipped, "rejected a caller without a valid access token");
                }
                return;
            }
            Forbidden | ModeMismatch | QuotaExceeded | LimitReached | Overloaded | DiskFull => {
                Some(detail)
            }
            Other(code) if code == REDIS_RETRY => Some(detail),
            // This text can quote the request, and so a secret.
            InvalidRequest | TooLarge => None,
            _ => return,
        };
        let subject = (identity.clone(), code.to_string());
        if let Some(skipped) = self.clients.rejections.admit(subject, now) {
            tracing::warn!(%source, protocol, access_token, ?library, %code, detail, skipped, "rejected a request");
        }
    }

    pub fn record_failed_handshake(&self, error: &dyn std::fmt::Display) {
        self.count_request(None, b"");
        self.count_error("tls_handshake");
        let (source, protocol, now) = (self.address, self.protocol, Instant::now());
        if let Some(skipped) = self.clients.strangers.admit((source, "handshake"), now) {
            tracing::warn!(%source, protocol, %error, skipped, "a client's TLS handshake failed; check its CA certificate and its endpoints");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn visitor(clients: &Arc<Clients>) -> Visitor {
        Visitor::new(clients.clone(), [10, 0, 0, 1].into(), "http")
    }

    #[test]
    fn connection_of_a_proxy_counts_for_the_client_of_each_request() {
        let clients = Arc::default();
        let (proxy, billing) = (visitor(&clients), Principal::new("billing").unwrap());
        proxy.count_request(Some(&billing), b"a/1");
        proxy.record_error(&ErrorCode::Forbidden, "");
        proxy.count_request(None, b"b/2");
        proxy.record_error(&ErrorCode::StillWaiting, "");
        let listed = clients.list_now().clients;
        let seen = listed
            .iter()
            .map(|it| (&*it.library, it.connections, it.errors.len()));
        assert_eq!(seen.collect_vec(), [("a/1", 0, 1), ("b/2", 1, 0)]);
    }

    #[test]
    fn flood_of_strangers_displaces_no_client_with_an_access_token() {
        let (clients, billing) = (Arc::default(), Principal::new("billing").unwrap());
        visitor(&clients).count_request(Some(&billing), b"");
        for number in 0..2 * MAX_CLIENTS {
            visitor(&clients).count_request(None, number.to_string().as_bytes());
        }
        let known = clients.known.lock();
        assert!(known.counts.len() <= MAX_CLIENTS);
        assert!(known.counts.keys().any(|it| it.access_token.is_some()));
    }
}
