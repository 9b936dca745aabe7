//! The model versions, and the version in which each command can first be stored.

use serde::{Deserialize, Serialize};

use crate::{AcquireKind, AttemptState, Command, Conditions, LockTable, Operation, Refusal};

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
    /// Attempts have a node, a node can withdraw a request without cancelling a known grant, the state remembers what
    /// a restore needs, and a new leader raises the fencing tokens. A request can ask for one of several locks.
    V8 = 8,
    /// Finished requests are remembered by time. Outdated commands are refused. Adds jobs.
    V9 = 9,
    /// A job can have a schedule, and a hold can have a note. Adds `ForgetAll`.
    V10 = 10,
    /// The overdue items of others never keep a live lease from going on.
    V11 = 11,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("model version {0} is not known to this build; use one that knows it")]
pub struct UnknownModelVersion(pub u32);

impl ModelVersion {
    const ALL: [Self; 10] = [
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
    ];
    /// The newest version that this build knows.
    pub const LATEST: Self = Self::V11;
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

impl Conditions {
    pub(crate) fn needed_version(self) -> ModelVersion {
        if self.must_be_repeat {
            ModelVersion::V10
        } else if self.unchanged_since.is_some() {
            ModelVersion::V9
        } else {
            ModelVersion::V1
        }
    }
}

impl Command {
    /// The first model version that has this command. With an earlier version, the model refuses the command. A node
    /// whose build is too old stops when it reads the command.
    pub fn needed_version(&self) -> ModelVersion {
        self.version_of_operation()
            .max(self.conditions.needed_version())
    }

    /// A row must never change, so none names `LATEST`.
    pub(crate) fn version_of_operation(&self) -> ModelVersion {
        use ModelVersion::*;
        use Operation::*;

        let has_principal = self.principal.is_some();
        match &self.operation {
            Acquire(acquire) => match &acquire.kind {
                AcquireKind::Job { job, .. } if job.schedule.is_some() => V10,
                AcquireKind::Job { .. } => V9,
                AcquireKind::OneOf { .. } | AcquireKind::All { node: Some(_) } => V8,
                AcquireKind::All { .. } if has_principal || acquire.minimum_hold_ms > 0 => V3,
                AcquireKind::All { .. } => V1,
            },
            Note { .. } | Retire { .. } | ForgetAll { .. } => V10,
            ChangeTokens { terms: Some(_), .. } => V10,
            Finish { .. } | Forget { .. } | SetDate { .. } => V9,
            SetTokenLead { .. } | RaiseTokens { .. } => V8,
            ReportAttempts { state, .. } => match state {
                AttemptState::Withdrawn => V8,
                AttemptState::Ended | AttemptState::Abandoned | AttemptState::Lost => V7,
            },
            ChangeTokens { terms: None, .. } | EndRestoreHold => V6,
            ChangeQuota(change) if change.locks_max.is_some() => V4,
            ChangeQuota(_) | CompareAndChange { .. } | EndDelay { .. } | Restore { .. } => V3,
            OpenLease { .. } | Cancel { .. } if has_principal => V3,
            OpenLease { .. } | Cancel { .. } | Renew { .. } | Release { .. } => V1,
            Revoke { .. } | Update { .. } | ForceRelease { .. } | RevokeById { .. } => V1,
            Bootstrap { .. } | Tick | ChangeSettings { .. } | RaiseModelVersion { .. } => V1,
        }
    }
}

impl LockTable {
    /// Whether the cluster has this model version or a later one.
    pub fn has_version(&self, version: ModelVersion) -> bool {
        self.model_version() >= Some(version)
    }

    /// The model version that an operator must set before a node may propose the command, if there is one. Version 3
    /// needs no operator: it begins with its first command.
    pub fn missing_version(&self, command: &Command) -> Option<ModelVersion> {
        let needed = command.needed_version();
        (needed > ModelVersion::V3 && !self.has_version(needed)).then_some(needed)
    }

    pub fn check_version(&self, needed: ModelVersion) -> Result<(), Refusal> {
        match self.model_version() {
            Some(version) if version >= needed => Ok(()),
            Some(_) => Err(Refusal::NeedsModelVersion {
                needed: needed.into(),
            }),
            None => Err(Refusal::NotBootstrapped),
        }
    }
}
