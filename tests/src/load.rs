//! Runs writers that acquire and keep one lock after another, while a test stops and starts nodes. Afterwards, checks
//! that no acknowledged grant is lost.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use tokio::task::JoinSet;

use crate::acquire::{Acquire, holder};
use crate::http::Http;
use test_support::until;

/// Locks are kept far longer than any test runs.
const TTL_MS: u64 = 3_600_000;
const RETRY_PAUSE: Duration = Duration::from_millis(5);

pub struct Load {
    shared: Arc<Shared>,
    writers: JoinSet<BTreeMap<String, u64>>,
}

struct Shared {
    nodes: RwLock<Vec<Http>>,
    acknowledged: AtomicUsize,
    stop: AtomicBool,
}

/// The fencing tokens that were acknowledged to the writers, by lock.
#[derive(Clone, Debug, Default)]
pub struct Written(pub BTreeMap<String, u64>);

impl Load {
    pub fn start(writers: usize, nodes: Vec<Http>) -> Self {
        let shared = Arc::new(Shared {
            nodes: RwLock::new(nodes),
            acknowledged: AtomicUsize::new(0),
            stop: AtomicBool::new(false),
        });
        let load = rand::random::<u32>();
        let writers = (0..writers).map(|number| {
            let prefix = format!("load-{load:08x}/{number}/");
            write(number, prefix, shared.clone())
        });
        Self {
            writers: writers.collect(),
            shared,
        }
    }

    pub fn use_nodes(&self, nodes: Vec<Http>) {
        *self.shared.nodes.write().unwrap() = nodes;
    }

    /// Waits until the number of acknowledged grants has grown by `more`.
    pub async fn until_acknowledged(&self, more: usize) {
        let acknowledged = || self.shared.acknowledged.load(Ordering::SeqCst);
        let expected = acknowledged() + more;
        let is_enough = async || acknowledged() >= expected;
        until("enough grants are acknowledged", is_enough).await;
    }

    /// Ends the writers and returns what they wrote.
    pub async fn finish(self) -> Written {
        self.shared.stop.store(true, Ordering::SeqCst);
        let written = self.writers.join_all().await;
        Written(written.into_iter().flatten().collect())
    }
}

/// Acquires one lock after another until the load stops. Panics on a refusal that is not retryable.
async fn write(number: usize, prefix: String, shared: Arc<Shared>) -> BTreeMap<String, u64> {
    let mut written = BTreeMap::new();
    let next = |lock: usize| Acquire::new(&format!("{prefix}{lock:08}")).ttl_ms(TTL_MS);
    let (mut turn, mut request) = (number, next(0));
    while !shared.stop.load(Ordering::SeqCst) {
        let node = {
            let nodes = shared.nodes.read().unwrap();
            nodes[turn % nodes.len()].clone()
        };
        match node.try_post(lock_api::path::ACQUIRE, request.body()).await {
            Ok(reply) if reply.body["retryable"] != true => {
                let token = reply.expect(200)["token"].as_u64();
                written.insert(request.lock().to_owned(), token.expect("a token"));
                shared.acknowledged.fetch_add(1, Ordering::SeqCst);
                request = next(written.len());
            }
            // Ask another node for the outcome.
            _ => {
                turn += 1;
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
    written
}

impl Written {
    /// Checks that this node has all acknowledged grants.
    pub async fn assert_kept(&self, node: &Http) {
        let held: BTreeMap<String, u64> = node
            .list("locks")
            .await
            .into_iter()
            .filter(|lock| lock["holders"] != serde_json::json!([]))
            .map(|lock| {
                let name = lock["lock"].as_str().expect("a name").to_owned();
                (name, holder(&lock)["token"].as_u64().expect("a token"))
            })
            .collect();
        let mut lost = self.0.clone();
        lost.retain(|lock, token| held.get(lock) != Some(token));
        assert!(lost.is_empty(), "{} lost {lost:?}", node.base);
    }
}
