//! Puts a [`Load`] on real nodes, and checks that no acknowledged grant is lost.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;
use test_support::{Acquire, Load, Writer, holder};

use crate::acquire::{Granted, SendAcquire};
use crate::http::Http;

/// Locks are kept far longer than any test runs.
const TTL_MS: u64 = 3_600_000;

/// The nodes of one writer, in the order in which it asks them.
pub struct Nodes(Vec<Http>);

impl Writer for Nodes {
    type Grant = Granted;
    const PAUSE: Duration = Duration::ZERO;

    async fn write(&self, request: Acquire) -> Granted {
        let request = request.ttl_ms(TTL_MS);
        request.granted_by_any(&self.0).await
    }
}

/// Spreads the writers over the nodes.
pub fn start_load(writers: usize, mut nodes: Vec<Http>) -> Load<Nodes> {
    Load::start_all((0..writers).map(|_| {
        nodes.rotate_left(1);
        Nodes(nodes.clone())
    }))
}

/// Checks that this node has all these grants.
pub async fn assert_kept(grants: &[Granted], node: &Http) {
    let mut lost: BTreeMap<&str, u64> = grants
        .iter()
        .map(|grant| (grant.request.lock(), grant.token))
        .collect();
    for lock in node.list("locks").await {
        let name = lock["lock"].as_str().expect("a name");
        if lock["holders"] != json!([])
            && holder(&lock)["token"].as_u64() == lost.get(name).copied()
        {
            lost.remove(name);
        }
    }
    assert!(lost.is_empty(), "{} lost {lost:?}", node.base);
}
