//! Uses only one process for each node id. A cloned machine has the id of its original, and if peers used both, each
//! could complete a quorum on its side of a partition. This is a safety net: not every clone can be detected.
//!
//! Every process sends a random id in its handshakes, and `rules` decides which process of a member this node uses. A
//! rejected clone is told so, and declares that in its later handshakes. So peers that have never seen the original, or
//! have restarted since, reject it too.
//!
//! # What ends a rejection
//!
//! | rejection | is kept | ends when |
//! |---|---|---|
//! | [`Rejection::SecondProcess`]: either process may be the clone | until the process exits | any peer reaches the process at the member's address |
//! | [`Rejection::NotAtAddress`]: the other process has the member's address | in the marker file | a leader that has a quorum without the member reaches the process at the member's address, or an operator deletes the file and restarts the node |
//!
//! Nothing else ends it: no timeout, no new address in the settings, and no call on a detour. A peer without a quorum
//! may have missed a move, so its address for the member can be that of the old machine. Therefore a marked process
//! never completes a quorum that did not exist without it.

mod rules;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use rand::RngExt;
use tokio::sync::watch;
use tokio::time::Instant;

use self::rules::MemberProcesses;
pub(super) use self::rules::Permit;
use super::messages::{Process, ProcessId, Rejection};
use crate::simulated_host::random;
use crate::timing::SharedTiming;
use crate::types::NodeId;

/// Above this number, nodes without connections are forgotten, so that removed members do not accumulate.
const MAX_NODES: usize = 256;

/// What this node knows about its own process, and about those of its peers.
pub(crate) struct Processes {
    id: ProcessId,
    timing: SharedTiming,
    /// The strongest rejection of this process that has not ended.
    pub own_rejection: watch::Sender<Option<Rejection>>,
    members: Mutex<BTreeMap<NodeId, MemberProcesses>>,
    /// Empty until openraft has started.
    leads_without: OnceLock<Box<dyn Fn(NodeId) -> bool + Send + Sync>>,
}

impl Processes {
    pub fn new(timing: SharedTiming) -> Self {
        Self {
            id: ProcessId(random(|source| source.random_range(1..=u64::MAX))),
            timing,
            own_rejection: watch::Sender::default(),
            members: Mutex::default(),
            leads_without: OnceLock::new(),
        }
    }

    /// Sets the function that says whether this node leads a quorum without a given member.
    pub fn follow_leadership(
        &self,
        leads_without: impl Fn(NodeId) -> bool + Send + Sync + 'static,
    ) {
        self.leads_without.get_or_init(|| Box::new(leads_without));
    }

    pub(super) fn may_readmit(&self, node: NodeId) -> bool {
        self.leads_without.get().is_some_and(|leads| leads(node))
    }

    /// Whether only a leader or an operator can end the rejection of this process.
    pub(super) fn is_marked(&self) -> bool {
        *self.own_rejection.borrow() == Some(Rejection::NotAtAddress)
    }

    pub(super) fn own(&self) -> Process {
        Process {
            id: self.id,
            is_clone: self.own_rejection.borrow().is_some(),
        }
    }

    /// Records that a peer has rejected this process.
    pub fn record_rejection(&self, rejection: Rejection) {
        self.own_rejection.send_if_modified(|own| {
            let is_stronger = rejection != Rejection::Undecided && Some(rejection) > *own;
            if is_stronger {
                *own = Some(rejection);
            }
            is_stronger
        });
    }

    /// Records that a peer has reached this process at the member's address.
    pub(super) fn confirm_own_address(&self, may_readmit: bool) {
        let has_ended = |it: &mut Rejection| may_readmit || *it != Rejection::NotAtAddress;
        self.own_rejection
            .send_if_modified(|own| own.take_if(has_ended).is_some());
    }

    /// See [`MemberProcesses::admit_at_address`].
    pub(super) fn admit_at_address(
        &self,
        node: NodeId,
        process: Process,
        sent_at: Instant,
    ) -> Result<Arc<Permit>, Rejection> {
        let timing = self.timing.for_member(node);
        self.of(node)
            .admit_at_address(process.id, sent_at, Instant::now(), timing)
    }

    /// See [`MemberProcesses::admit_caller`].
    pub(super) fn admit_caller(
        &self,
        node: NodeId,
        process: Process,
        host: Option<IpAddr>,
    ) -> Result<Arc<Permit>, Rejection> {
        let timing = self.timing.for_member(node);
        self.of(node)
            .admit_caller(process, host, Instant::now(), timing)
    }

    /// The node id and the host of each clone that has connected recently.
    pub fn clones(&self) -> BTreeSet<(NodeId, Option<IpAddr>)> {
        let (members, now) = (self.members.lock(), Instant::now());
        members
            .iter()
            .flat_map(|(node, member)| member.clones(now).map(|host| (*node, host)))
            .collect()
    }

    fn of(&self, node: NodeId) -> MappedMutexGuard<'_, MemberProcesses> {
        let mut members = self.members.lock();
        if members.len() > MAX_NODES {
            members.retain(|_, member| member.has_connections());
        }
        MutexGuard::map(members, |members| members.entry(node).or_default())
    }
}
