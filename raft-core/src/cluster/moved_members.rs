//! Finds members that have new addresses, when too many have moved at once to elect a leader.
//!
//! A node that has moved asks the leader to change its addresses in the membership. If a majority has moved, there is
//! no leader, because all nodes call the old addresses. So a node without a leader also tries the peer addresses in its
//! settings. If a member answers there, the node also calls it at this address until the membership has changed.
//!
//! Such a *detour* is a guess: the settings can also name the old machine of a member that has moved. So the process
//! there is checked like one that connects from anywhere: see `network::processes`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;

use super::bootstrap::BootstrapState;
use super::membership_coordinator::MembershipCoordinator;
use crate::network::{Detour, LogThrottle};
use crate::types::NodeId;

const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the dialer's detours up to date. Never returns.
pub(crate) async fn follow_moved_members(
    coordinator: Arc<MembershipCoordinator>,
    bootstrap: Arc<BootstrapState>,
) {
    let log = LogThrottle::default();
    let mut has_detours = false;
    loop {
        sleep(SEARCH_INTERVAL).await;
        let has_leader = coordinator.liveness.hears_leader() || coordinator.leading_term().is_ok();
        if has_leader && !has_detours {
            continue;
        }
        let detours = find_detours(&coordinator, &bootstrap).await;
        for (node, Detour { old, new }) in &detours {
            if log.should_log(new) {
                tracing::info!(%node, "a member responds at {new}, and may have moved from {old}");
            }
        }
        has_detours = !detours.is_empty();
        coordinator.dialer.detours.replace(detours);
    }
}

/// Asks who is at those addresses of the settings that the membership does not have. Usually there are none.
async fn find_detours(
    coordinator: &MembershipCoordinator,
    bootstrap: &BootstrapState,
) -> BTreeMap<NodeId, Detour> {
    let members = coordinator.status().membership.members;
    let mut unknown = bootstrap.contacts();
    unknown.retain(|address| {
        members
            .values()
            .all(|member| member.peer_address != *address)
    });
    let answers = join_all(unknown.iter().map(|address| bootstrap.identity_of(address))).await;
    let me = coordinator.identity;
    unknown
        .into_iter()
        .zip(answers)
        .filter_map(|(new, answer)| {
            let (found, agreed) = answer.ok()?;
            let old = members.get(&found.node)?.peer_address.clone();
            // A member that advertises its old address has not moved: the settings only name it in another way.
            let has_moved =
                agreed?.cluster == me.cluster && found.node != me.node && found.peer_address != old;
            has_moved.then_some((found.node, Detour { old, new }))
        })
        .collect()
}
