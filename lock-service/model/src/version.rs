//! The model versions.

use serde::{Deserialize, Serialize};

/// The version of the rules. It is part of the state, so that all nodes change their rules at the same entry.
///
/// A node cannot decode a version that its build does not know. So the node stops, and never applies the wrong rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "u32", try_from = "u32")]
pub enum ModelVersion {
    /// The rules of the build 846ffa0. A cluster moves to `V3` at the first command that this build did not have.
    V1 = 1,
    /// Adds quotas, minimum holds, and `CompareAndChange`.
    V3 = 3,
    /// Adds `locks_max` to the quota.
    V4 = 4,
    /// Requests leave the queue when their clients are gone.
    V5 = 5,
    /// Adds access tokens and `EndRestoreHold`.
    V6 = 6,
    /// A waiting request is passed over (skipped in its queues) while its client is away (not connected).
    V7 = 7,
    /// Deliveries have a node, a node can withdraw a request without cancelling a known grant, the state remembers what
    /// a restore needs, and a new leader raises the fencing tokens. A request can ask for one of several locks.
    V8 = 8,
    /// Finished requests are remembered by time. Outdated commands are refused. Adds jobs.
    V9 = 9,
    /// A job can have a schedule, and a hold can have a note. Adds `ForgetAll`.
    V10 = 10,
    /// The overdue items of others never keep a live lease from going on.
    V11 = 11,
    /// A late start of a job does not affect later runs.
    V12 = 12,
    /// Old runs keep a compact record. A lock that never expires is not freed without an explicit request. A job can
    /// have a time zone, and the state knows when it was restored. A request can pass others in a semaphore's queue.
    V13 = 13,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("model version {0} is not supported by this build; use a newer one")]
pub struct UnknownModelVersion(pub u32);

impl ModelVersion {
    const ALL: [Self; 12] = [
        Self::V1,
        Self::V3,
        Self::V4,
        Self::V5,
        Self::V6,
        Self::V7,
        Self::V8,
        Self::V9,
        Self::V10,
        Self::V11,
        Self::V12,
        Self::V13,
    ];
    /// The newest version that this build knows.
    pub const LATEST: Self = Self::V13;
}

impl From<ModelVersion> for u32 {
    fn from(version: ModelVersion) -> Self {
        version as Self
    }
}

impl TryFrom<u32> for ModelVersion {
    type Error = UnknownModelVersion;

    fn try_from(number: u32) -> Result<Self, UnknownModelVersion> {
        let known = Self::ALL
            .into_iter()
            .find(|version| u32::from(*version) == number);
        known.ok_or(UnknownModelVersion(number))
    }
}
