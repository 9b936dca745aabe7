//! Lets two members talk if only one of them can open connections to the other, as behind a firewall.
//!
//! Each node keeps a spare connection open to each other member, and sends nothing on it: see `spare_keeper`. Suppose
//! that A has opened a spare connection to B, and B cannot open connections to A. Then B does a second handshake on the
//! spare connection, and sends its requests through it. A opens a new spare connection.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::channel::Stream;
use super::tls::TlsError;
use crate::types::NodeId;

/// How often a spare connection is replaced. Replacing shows whether new connections can still be opened. It is also
/// needed because firewalls forget idle connections.
pub(super) const REPLACE_INTERVAL: Duration = Duration::from_secs(3);
/// The maximum number of spare connections. Without it, a caller could add any number by using a new id each time.
const MAX_HELD: usize = 64;

/// The spare connections that other members have opened to this node.
#[derive(Default)]
pub(crate) struct SpareConnections {
    /// The newest spare connection of each member. The member may have closed it already.
    held: Mutex<BTreeMap<NodeId, Stream>>,
    arrived: Notify,
    /// Members to which this node cannot open connections, with the reason if it is TLS.
    cannot_connect_to: Mutex<BTreeMap<NodeId, Option<String>>>,
}

impl SpareConnections {
    /// Holds a spare connection until it is used, or replaced by a newer one.
    pub(super) fn hold_connection(&self, from: NodeId, stream: Stream) {
        let mut held = self.held.lock();
        if held.len() < MAX_HELD || held.contains_key(&from) {
            held.insert(from, stream);
            self.arrived.notify_waiters();
        }
    }

    /// Waits for a spare connection of `member` and takes it. Cancellation safe.
    pub(super) async fn take_connection(&self, member: NodeId) -> Stream {
        loop {
            // Subscribe first, so that a connection that arrives after the check is noticed.
            let arrived = self.arrived.notified();
            if let Some(stream) = self.held.lock().remove(&member) {
                return stream;
            }
            arrived.await;
        }
    }

    pub(super) fn has_connection(&self, member: NodeId) -> bool {
        self.held.lock().contains_key(&member)
    }

    /// Records why this node cannot open connections to `member`, or that it can.
    pub(super) fn set_error(&self, member: NodeId, error: Option<&io::Error>) {
        let mut cannot_connect_to = self.cannot_connect_to.lock();
        match error {
            Some(error) => {
                let of_tls = error.get_ref().filter(|inner| inner.is::<TlsError>());
                cannot_connect_to.insert(member, of_tls.map(ToString::to_string))
            }
            None => cannot_connect_to.remove(&member),
        };
    }

    /// Forgets a member that has left the cluster.
    pub(super) fn forget_member(&self, member: NodeId) {
        self.set_error(member, None);
        self.held.lock().remove(&member);
    }

    pub fn cannot_connect_to(&self) -> Vec<NodeId> {
        self.cannot_connect_to.lock().keys().copied().collect()
    }

    pub fn tls_errors(&self) -> BTreeMap<NodeId, String> {
        let errors = self.cannot_connect_to.lock();
        errors
            .iter()
            .filter_map(|(member, why)| Some((*member, why.clone()?)))
            .collect()
    }
}
