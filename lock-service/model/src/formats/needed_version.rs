//! The model version in which each command can first be stored. The rows must agree with the forms that `conversion`
//! chooses, and the comparison with the specification checks that.

use crate::{
    AcquireKind, Command, Conditions, DeliveryState, LockTable, ModelVersion, Operation, Refusal,
};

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
            SetTimeZone { .. } | SetRestoreDate { .. } => V13,
            ChangeSettings { settings } if settings.has_own_run_retention() => V13,
            Note { .. } | Retire { .. } | ForgetAll { .. } => V10,
            ChangeAccessToken { terms: Some(_), .. } => V10,
            Finish { .. } | Forget { .. } | SetWallClock { .. } => V9,
            SetTokenLead { .. } | AdvanceFencingCounter { .. } => V8,
            ReportDeliveries { state, .. } => match state {
                DeliveryState::Withdrawn => V8,
                DeliveryState::Ended | DeliveryState::Abandoned | DeliveryState::Lost => V7,
            },
            ChangeAccessToken { terms: None, .. } | EndRestoreHold => V6,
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
