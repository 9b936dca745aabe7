//! The inputs of the verdict, besides the list of members.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use lock_api::{MemberSickness, NodeId};
use serde::{Deserialize, Serialize};

/// A member keeps crashing if it has crashed so often within [`CRASH_WINDOW_MS`].
const MANY_CRASHES: usize = 3;
pub(super) const CRASH_WINDOW_MS: u64 = 600_000;
/// Such a member counts as working again when it has run for this long.
const STABLE_AFTER_MS: u64 = 60_000;

/// What the assessing node knows, besides its view of the members.
#[derive(Debug, Clone, Default)]
pub struct NodeFacts {
    /// Why a member would refuse an ordinary new lock before a proposal, or the lock table after it.
    pub refusal: Option<String>,
    /// The quotas that an access token has used up.
    pub used_up_quotas: Vec<&'static str>,
    /// Whether histories have used up their share of its memory, or those of one access token have.
    pub are_histories_full: bool,
    /// How full the memory for old runs is, in the cluster or for one access token.
    pub old_run_ratio: f64,
    /// How many locks stay blocked until an administrator frees them.
    pub locks_blocked_forever: usize,
    /// What each member has last said about itself.
    pub members: BTreeMap<NodeId, MemberFacts>,
    /// The members that store and apply entries now. A sick member can be among them.
    pub replicating: BTreeSet<NodeId>,
    /// How many access tokens expire soon or have just expired, and the first of their dates.
    pub expiring_tokens: Option<(usize, String)>,
    /// The members that are slower than the time limits follow, with the milliseconds that their syncs take.
    pub slow_members: BTreeMap<NodeId, u64>,
    /// A voter that would lead much faster, and the milliseconds to a majority from it and from the leader.
    pub nearer_voter: Option<(NodeId, u64, u64)>,
    /// The cluster's model version and the node's, if the node's is newer.
    pub unfinished_upgrade: Option<(u32, u32)>,
    /// The TTL that survives the stop of a member, where the default TTL does not.
    pub needed_ttl_ms: BTreeMap<NodeId, u64>,
    /// The shortest TTL of a live lease. Only needed with `needed_ttl_ms`.
    pub shortest_ttl_ms: Option<u64>,
}

impl NodeFacts {
    /// The sickness of a member whose HTTPS certificate all clients reject.
    pub fn sickness_of_files(&self, member: NodeId) -> Option<MemberSickness> {
        self.certificate_defect(member)
            .map(|_| MemberSickness::CertificateInvalid)
    }

    pub(super) fn certificate_defect(&self, member: NodeId) -> Option<&str> {
        self.members.get(&member)?.certificate_defect.as_deref()
    }
}

/// What only a member itself knows. Members send it to each other as JSON, so fields may only be added.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberFacts {
    /// The date of its clock.
    pub unix_ms: u64,
    /// How long ago it has started after each of its last crashes.
    pub crashes_ms_ago: Vec<u64>,
    /// Whether its data directory was deleted or replaced.
    pub has_lost_data: bool,
    /// Why all clients reject its HTTPS certificate, such as "has expired".
    pub certificate_defect: Option<String>,
    /// Whether its HTTPS certificate is valid for its advertised host. `None` without HTTPS.
    pub certificate_has_host: Option<bool>,
    /// Whether a CA in the chain of its HTTPS certificate has expired, or is not valid yet.
    pub has_invalid_issuer: bool,
    /// The check of `palisaded check` that the files on its disk fail.
    pub restart_obstacle: Option<String>,
    /// Whether it has so many proposals in flight that it refuses new locks.
    pub is_overloaded: bool,
    /// The memory that its lock table may take, if there is a limit.
    pub table_limit_bytes: Option<u64>,
    /// Whether its clients need an access token, if it knows that yet.
    pub requires_token: Option<bool>,
    /// The members that answer it.
    pub hears: BTreeSet<NodeId>,
    /// The members to which it cannot open connections, with the reason if that is TLS.
    pub blocked: BTreeMap<NodeId, Option<String>>,
    /// The issuers whose keys it cannot fetch, and why.
    pub failing_issuers: BTreeMap<String, String>,
    /// The clones that it rejects: the id that each uses, and its IP address.
    pub clones: BTreeSet<(NodeId, Option<IpAddr>)>,
}

impl MemberFacts {
    /// Why the cluster cannot rely on the member, although it replicates.
    pub fn sickness(&self) -> Option<MemberSickness> {
        let has_just_crashed = self.crashes_ms_ago.iter().any(|ms| *ms < STABLE_AFTER_MS);
        if self.has_lost_data {
            Some(MemberSickness::DataLost)
        } else {
            (has_just_crashed && self.keeps_crashing()).then_some(MemberSickness::KeepsCrashing)
        }
    }

    pub(super) fn keeps_crashing(&self) -> bool {
        self.count_recent_crashes() >= MANY_CRASHES
    }

    pub(super) fn count_recent_crashes(&self) -> usize {
        self.crashes_ms_ago
            .iter()
            .filter(|ms| **ms < CRASH_WINDOW_MS)
            .count()
    }
}
