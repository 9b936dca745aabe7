//! Fails the start of a node whose original is running, with an error that says what to do.
//!
//! Peers reject a clone at any time: see `network::processes`. This check also covers a single node, which has no peers.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::net::{UdpSocket, lookup_host};
use tokio::time::timeout;

use super::clone_marker::CloneMarker;
use super::membership_coordinator::ask_for_memberships;
use crate::config::Config;
use crate::failure::StartError;
use crate::membership::Membership;
use crate::network::Dialer;
use crate::simulated_host;
use crate::types::{Member, NodeId, StoredMembership};

/// How long to wait for an answer at this node's own address, from a machine of which this machine may be a copy.
/// Possibly nobody answers, for example if a router forwards the address to this node itself.
const OWN_ADDRESS_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the other members may take to report the address that they have for this node.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(1);

/// Fails if this node is a copy of one that is running. Otherwise returns its marker, which is loaded. `memberships` are
/// those in the node's log and snapshot.
pub(crate) async fn check_for_original(
    config: &Config,
    dialer: &Dialer,
    me: NodeId,
    memberships: &[StoredMembership],
) -> Result<CloneMarker, StartError> {
    let (member, others) = (&config.member, other_members(memberships, me));
    let stored = newest(memberships.iter().map(|it| Membership::new(it, false)));
    let is_moving = stored
        .as_ref()
        .is_some_and(|it| other_address(me, member, it).is_some());
    let marker = CloneMarker {
        data_directory: config.data_directory.clone(),
        processes: dialer.processes.clone(),
    };
    marker.load().await?;
    let has_peers = !others.is_empty();
    let checked = refuse_duplicate(&dialer.for_start_up(), me, member, stored, others).await;
    let is_clone = match checked {
        Err(StartError::DuplicateMachine { .. }) => true,
        // The error tells the operator of a moving node to stop the old process, and to start this one again.
        Err(StartError::DuplicateNode { .. }) => !is_moving,
        _ => false,
    };
    // No other node could clear the marker of a single node.
    if has_peers && is_clone {
        marker.store(true).await;
    }
    checked.map(|()| marker)
}

/// The ids and peer addresses of the members other than this node, in any of `memberships`.
pub(crate) fn other_members(
    memberships: &[StoredMembership],
    me: NodeId,
) -> BTreeSet<(Option<NodeId>, String)> {
    memberships
        .iter()
        .flat_map(|stored| stored.membership().nodes())
        .filter(|(node, _)| **node != me)
        .map(|(node, member)| (Some(*node), member.peer_address.clone()))
        .collect()
}

fn newest(memberships: impl Iterator<Item = Membership>) -> Option<Membership> {
    memberships.max_by_key(|membership| membership.version)
}

/// Fails if another process with the id of this node responds at its address in the newest membership. The other members
/// are asked for theirs, because only they know of a copy that has moved while this node was stopped.
///
/// Also tries this node's own address if that address belongs to another machine, because a copied machine has the same
/// settings. An address where nobody answers is ignored: this node may have moved.
///
/// Also fails if this node has moved to the place of another member: see [`refuse_taken_place`].
async fn refuse_duplicate(
    dialer: &Dialer,
    me: NodeId,
    member: &Member,
    stored: Option<Membership>,
    others: BTreeSet<(Option<NodeId>, String)>,
) -> Result<(), StartError> {
    let answers = ask_for_memberships(dialer, others, MEMBERSHIP_TIMEOUT).await;
    let reported = answers.into_iter().map(|(_, membership)| membership);
    if let Some(newest) = newest(stored.into_iter().chain(reported)) {
        if let Some(address) = other_address(me, member, &newest)
            && dialer.open(&address, Some(me)).await.is_ok()
        {
            return Err(StartError::DuplicateNode { node: me, address });
        }
        refuse_taken_place(me, member, &newest)?;
    }
    // This node does not answer yet, so any answer comes from another process.
    let own = &member.peer_address;
    let found = async { is_elsewhere(own).await && dialer.open(own, Some(me)).await.is_ok() };
    if timeout(OWN_ADDRESS_TIMEOUT, found).await == Ok(true) {
        return Err(StartError::DuplicateMachine {
            node: me,
            address: own.clone(),
        });
    }
    Ok(())
}

/// This node's peer address in `membership`, if it differs from that in the settings.
fn other_address(me: NodeId, member: &Member, membership: &Membership) -> Option<String> {
    let address = &membership.members.get(&me)?.peer_address;
    (!address.is_empty() && *address != member.peer_address).then(|| address.clone())
}

/// Fails if this node has a new peer address, and this address or its new name belongs to another member. The leader
/// would never record such a move. So the node at the old address could start without finding this one.
fn refuse_taken_place(
    me: NodeId,
    member: &Member,
    membership: &Membership,
) -> Result<(), StartError> {
    let recorded = membership.members.get(&me);
    let Some(recorded) = recorded.filter(|recorded| recorded.peer_address != member.peer_address)
    else {
        return Ok(());
    };
    let is_renamed = recorded.name != member.name;
    let owner = membership.members.values().find(|other| {
        other.peer_address == member.peer_address || (is_renamed && other.name == member.name)
    });
    let Some(owner) = owner else {
        return Ok(());
    };
    Err(StartError::DirectoryOfAnotherMember {
        of_directory: Box::new(recorded.clone()),
        of_settings: Box::new(owner.clone()),
    })
}

/// Whether the address resolves, and none of its IP addresses belongs to this machine.
async fn is_elsewhere(address: &str) -> bool {
    if simulated_host::current().is_some() {
        return false;
    }
    let Ok(found) = lookup_host(address).await else {
        return false;
    };
    let mut is_elsewhere = false;
    for address in found {
        // Binding succeeds only for an address of this machine.
        if UdpSocket::bind((address.ip(), 0)).await.is_ok() {
            return false;
        }
        is_elsewhere = true;
    }
    is_elsewhere
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn is_elsewhere_knows_the_addresses_of_this_machine() {
        // The second address is reserved for documentation, so no machine has it.
        for (address, expected) in [("127.0.0.1:7201", false), ("192.0.2.1:7201", true)] {
            assert_eq!(is_elsewhere(address).await, expected, "{address}");
        }
    }
}
