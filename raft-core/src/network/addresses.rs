//! The members' addresses, as the newest known membership has them.

use std::sync::{Arc, OnceLock};

use openraft::async_runtime::watch::WatchReceiver;

use crate::status::MetricsReceiver;
use crate::types::{Member, NodeId};

/// Looks up the current address of a member in the newest known membership.
#[derive(Clone, Default)]
pub(crate) struct AddressResolver {
    /// Empty until openraft has started.
    metrics: Arc<OnceLock<MetricsReceiver>>,
}

impl AddressResolver {
    pub fn follow(&self, metrics: MetricsReceiver) {
        // This cannot fail, because the node calls it only once, at its start.
        let _ = self.metrics.set(metrics);
    }

    /// `None` if the node is not a member.
    pub(super) fn address_of(&self, node: NodeId) -> Option<String> {
        self.member(node).map(|member| member.peer_address)
    }

    /// `None` if the node is not a member.
    pub fn member(&self, node: NodeId) -> Option<Member> {
        let metrics = self.metrics.get()?.borrow_watched();
        let membership = metrics.membership_config.membership();
        membership.get_node(&node).cloned()
    }

    pub(super) fn leader(&self) -> Option<NodeId> {
        self.metrics.get()?.borrow_watched().current_leader
    }

    pub fn members(&self) -> Vec<NodeId> {
        let Some(metrics) = self.metrics.get() else {
            return Vec::new();
        };
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.membership().nodes();
        members.map(|(node, _)| *node).collect()
    }
}
