//! Commands as logs and messages between peers have them. [`Operation`](crate::Operation) says what the fields mean.
//!
//! This is a disk format: variants are **append-only**. Never remove or move a variant, and never add a field to it, or
//! to a type in it. For a new field, add a variant.

use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{
    BodyHash, ClusterId, ComparedLock, Delivery, DeliveryState, FencingToken, Job, LeaseId,
    LockName, LockRequest, Metadata, ModelVersion, Moment, NodeNumber, Owner, Principal, Quota,
    Report, RequestId, ResultMessage, RunName, Settings, TimeZoneName, TokenChange, TokenTerms,
    Value,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoredCommand {
    Bootstrap {
        cluster_id: ClusterId,
        token_floor: FencingToken,
        settings: Settings,
        model_version: ModelVersion,
    },
    Tick,
    OpenLease {
        lease: LeaseId,
        ttl_ms: u64,
        owner: Owner,
        metadata: Metadata,
    },
    Acquire(StoredAcquire),
    Renew {
        leases: Vec<LeaseId>,
    },
    Release {
        lease: LeaseId,
        tokens: Vec<FencingToken>,
    },
    Cancel {
        lease: LeaseId,
        request: RequestId,
    },
    Revoke {
        lease: LeaseId,
    },
    Update {
        lease: LeaseId,
        token: FencingToken,
        value: Option<Value>,
    },
    ForceRelease {
        lock: LockName,
        token: FencingToken,
        lease: LeaseId,
        now: bool,
    },
    RevokeById {
        lease: LeaseId,
        now: bool,
    },
    ChangeSettings {
        settings: Settings,
    },
    RaiseModelVersion {
        model_version: ModelVersion,
    },
    Restore {
        cluster_id: ClusterId,
        token_floor: FencingToken,
        hold_ms: u64,
    },
    AcquireFor {
        acquire: StoredAcquire,
        principal: Option<Principal>,
        minimum_hold_ms: u64,
    },
    OpenLeaseFor {
        principal: Principal,
        lease: LeaseId,
        ttl_ms: u64,
        owner: Owner,
        metadata: Metadata,
    },
    CancelFor {
        principal: Principal,
        lease: LeaseId,
        request: RequestId,
    },
    EndDelay {
        lock: LockName,
    },
    ChangeQuota {
        quota: Quota,
    },
    CompareAndChange {
        principal: Option<Principal>,
        owner: Owner,
        locks: Vec<ComparedLock>,
    },
    ChangeCompleteQuota {
        #[serde(with = "complete_quota")]
        quota: Quota,
    },
    ChangeTokens(TokenChange),
    EndRestoreHold,
    #[serde(rename = "ReportAttempts")] // The JSON of `--record-applied` keeps its released names.
    ReportDeliveries {
        #[serde(rename = "attempts")]
        deliveries: Vec<Delivery>,
        state: DeliveryState,
    },
    AcquireAt {
        node: NodeNumber,
        acquire: StoredAcquire,
        principal: Option<Principal>,
        minimum_hold_ms: u64,
    },
    SetTokenLead {
        lead: u64,
    },
    RaiseTokens {
        floor: FencingToken,
    },
    AcquireOneOf {
        node: NodeNumber,
        acquire: StoredAcquire,
        principal: Option<Principal>,
        minimum_hold_ms: u64,
    },
    IfUnchanged {
        since: Moment,
        command: Box<Self>,
    },
    Start {
        node: NodeNumber,
        acquire: StoredAcquire,
        principal: Option<Principal>,
        minimum_hold_ms: u64,
        job: Arc<Job>,
        unix_ms: u64,
    },
    Finish {
        lock: LockName,
        lease: LeaseId,
        token: FencingToken,
        report: Report,
        unix_ms: u64,
    },
    Forget {
        lock: LockName,
        run: Option<RunName>,
    },
    SetDate {
        unix_ms: u64,
    },
    StartScheduled {
        node: NodeNumber,
        acquire: StoredAcquire,
        principal: Option<Principal>,
        minimum_hold_ms: u64,
        #[serde(with = "complete_job")]
        job: Arc<Job>,
        unix_ms: u64,
    },
    Note {
        lock: LockName,
        lease: LeaseId,
        token: FencingToken,
        note: ResultMessage,
    },
    Retire {
        lock: LockName,
    },
    ForgetAll {
        locks: Vec<LockName>,
    },
    ChangeTokensWithTerms {
        change: TokenChange,
        terms: Box<TokenTerms>,
    },
    IfRepeated {
        command: Box<Self>,
    },
    ChangeCompleteSettings {
        #[serde(with = "complete_settings")]
        settings: Settings,
    },
    SetTimeZone {
        lock: LockName,
        zone: TimeZoneName,
    },
    SetRestoreDate {
        unix_ms: u64,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredAcquire {
    pub lease: LeaseId,
    pub request: RequestId,
    pub body: BodyHash,
    pub locks: Vec<LockRequest>,
    pub ttl_ms: Option<u64>,
    pub owner: Owner,
    pub wait_ms: u64,
    pub value: Option<Value>,
    pub lock_delay_ms: u64,
}

/// The encoding of [`Quota`] with all fields.
mod complete_quota {
    use super::*;

    pub(super) fn serialize<S: Serializer>(quota: &Quota, to: S) -> Result<S::Ok, S::Error> {
        (quota, quota.locks_max).serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Quota, D::Error> {
        let (quota, locks_max) = Deserialize::deserialize(from)?;
        Ok(Quota { locks_max, ..quota })
    }
}

/// The encoding of [`Settings`] with all fields.
mod complete_settings {
    use super::*;

    pub(super) fn serialize<S: Serializer>(all: &Settings, to: S) -> Result<S::Ok, S::Error> {
        (all, all.run_retention_ms).serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Settings, D::Error> {
        let (others, run_retention_ms) = Deserialize::deserialize(from)?;
        Ok(Settings {
            run_retention_ms,
            ..others
        })
    }
}

/// The encoding of [`Job`] with all fields.
mod complete_job {
    use super::*;

    pub(super) fn serialize<S: Serializer>(job: &Arc<Job>, to: S) -> Result<S::Ok, S::Error> {
        (&job.once, job.schedule).serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Arc<Job>, D::Error> {
        let (once, schedule) = Deserialize::deserialize(from)?;
        Ok(Arc::new(Job { once, schedule }))
    }
}
