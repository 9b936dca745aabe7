//! Turns a stored command into the [`Command`] that the rules and the server work with, and back.
//!
//! The functions are tables with one row for each stored variant. rustfmt would give each field a line of its own.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{
    Acquire, AcquireKind, Command, Operation, Principal, Quota, QuotaChange, StoredAcquire,
    StoredCommand as Stored,
};

impl Serialize for Command {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        Stored::from(self.clone()).serialize(to)
    }
}

impl<'de> Deserialize<'de> for Command {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Stored::deserialize(from).map(Self::from)
    }
}

/// Loses nothing that a log can have: each build has written the oldest form, and the conditions in the same order.
impl From<Stored> for Command {
    #[rustfmt::skip]
    fn from(stored: Stored) -> Self {
        match stored {
            Stored::IfRepeated { command } => {
                let mut command = Self::from(*command);
                command.conditions.must_be_repeat = true;
                command
            }
            Stored::IfUnchanged { since, command } => Self::from(*command).if_unchanged_since(Some(since)),

            Stored::Acquire(acquire) => read_acquire(None, acquire, 0, AcquireKind::All { node: None }),
            Stored::AcquireFor { acquire, principal, minimum_hold_ms } =>
                read_acquire(principal, acquire, minimum_hold_ms, AcquireKind::All { node: None }),
            Stored::AcquireAt { node, acquire, principal, minimum_hold_ms } =>
                read_acquire(principal, acquire, minimum_hold_ms, AcquireKind::All { node: Some(node) }),
            Stored::AcquireOneOf { node, acquire, principal, minimum_hold_ms } =>
                read_acquire(principal, acquire, minimum_hold_ms, AcquireKind::OneOf { node }),
            Stored::Start { node, acquire, principal, minimum_hold_ms, job, unix_ms }
            | Stored::StartScheduled { node, acquire, principal, minimum_hold_ms, job, unix_ms } =>
                read_acquire(principal, acquire, minimum_hold_ms, AcquireKind::Job { node, job, unix_ms }),
            Stored::OpenLease { lease, ttl_ms, owner, metadata } =>
                Operation::OpenLease { lease, ttl_ms, owner, metadata }.into(),
            Stored::OpenLeaseFor { principal, lease, ttl_ms, owner, metadata } =>
                Self::new(Some(principal), Operation::OpenLease { lease, ttl_ms, owner, metadata }),
            Stored::Cancel { lease, request } => Operation::Cancel { lease, request }.into(),
            Stored::CancelFor { principal, lease, request } =>
                Self::new(Some(principal), Operation::Cancel { lease, request }),
            Stored::CompareAndChange { principal, owner, locks } =>
                Self::new(principal, Operation::CompareAndChange { owner, locks }),
            Stored::ChangeQuota { quota } => read_quota(quota, None),
            Stored::ChangeCompleteQuota { quota } => read_quota(quota, Some(quota.locks_max)),
            Stored::ChangeTokens(change) => Operation::ChangeAccessToken { change, terms: None }.into(),
            Stored::ChangeTokensWithTerms { change, terms } =>
                Operation::ChangeAccessToken { change, terms: Some(terms) }.into(),

            Stored::Renew { leases } => Operation::Renew { leases }.into(),
            Stored::Revoke { lease } => Operation::Revoke { lease }.into(),
            Stored::Release { lease, tokens } => Operation::Release { lease, tokens }.into(),
            Stored::Update { lease, token, value } => Operation::Update { lease, token, value }.into(),
            Stored::ReportDeliveries { deliveries, state } => Operation::ReportDeliveries { deliveries, state }.into(),
            Stored::Finish { lock, lease, token, report, unix_ms } =>
                Operation::Finish { lock, lease, token, report, unix_ms }.into(),
            Stored::Note { lock, lease, token, note } => Operation::Note { lock, lease, token, note }.into(),
            Stored::Retire { lock } => Operation::Retire { lock }.into(),
            Stored::SetTimeZone { lock, zone } => Operation::SetTimeZone { lock, zone }.into(),
            Stored::Forget { lock, run } => Operation::Forget { lock, run }.into(),
            Stored::ForgetAll { locks } => Operation::ForgetAll { locks }.into(),
            Stored::ForceRelease { lock, token, lease, now } =>
                Operation::ForceRelease { lock, token, lease, release_immediately: now }.into(),
            Stored::RevokeById { lease, now } => Operation::RevokeById { lease, release_immediately: now }.into(),
            Stored::EndDelay { lock } => Operation::EndDelay { lock }.into(),
            Stored::EndRestoreHold => Operation::EndRestoreHold.into(),
            Stored::ChangeSettings { settings } | Stored::ChangeCompleteSettings { settings } =>
                Operation::ChangeSettings { settings }.into(),
            Stored::RaiseModelVersion { model_version } => Operation::RaiseModelVersion { model_version }.into(),
            Stored::Bootstrap { cluster_id, token_floor, settings, model_version } =>
                Operation::Bootstrap { cluster_id, token_floor, settings, model_version }.into(),
            Stored::Tick => Operation::Tick.into(),
            Stored::SetDate { unix_ms } => Operation::SetWallClock { unix_ms }.into(),
            Stored::RaiseTokens { floor } => Operation::AdvanceFencingCounter { floor }.into(),
            Stored::Restore { cluster_id, token_floor, hold_ms } =>
                Operation::Restore { cluster_id, token_floor, hold_ms }.into(),
            Stored::SetRestoreDate { unix_ms } => Operation::SetRestoreDate { unix_ms }.into(),
            Stored::SetTokenLead { lead } => Operation::SetTokenLead { lead }.into(),
        }
    }
}

/// Chooses the oldest form that says the same. So all nodes of a cluster that has the command's
/// [model version](Command::needed_version) can read it.
impl From<Command> for Stored {
    #[rustfmt::skip]
    fn from(Command { principal, conditions, operation }: Command) -> Self {
        let mut stored = match operation {
            Operation::Acquire(acquire) => write_acquire(principal, acquire),
            Operation::OpenLease { lease, ttl_ms, owner, metadata } => match principal {
                None => Self::OpenLease { lease, ttl_ms, owner, metadata },
                Some(principal) => Self::OpenLeaseFor { principal, lease, ttl_ms, owner, metadata },
            },
            Operation::Cancel { lease, request } => match principal {
                None => Self::Cancel { lease, request },
                Some(principal) => Self::CancelFor { principal, lease, request },
            },
            Operation::CompareAndChange { owner, locks } => Self::CompareAndChange { principal, owner, locks },
            Operation::ChangeQuota(change) => match change.locks_max {
                None => Self::ChangeQuota { quota: change.over(Quota::default()) },
                Some(_) => Self::ChangeCompleteQuota { quota: change.over(Quota::default()) },
            },
            Operation::ChangeAccessToken { change, terms: None } => Self::ChangeTokens(change),
            Operation::ChangeAccessToken { change, terms: Some(terms) } => Self::ChangeTokensWithTerms { change, terms },

            Operation::Renew { leases } => Self::Renew { leases },
            Operation::Revoke { lease } => Self::Revoke { lease },
            Operation::Release { lease, tokens } => Self::Release { lease, tokens },
            Operation::Update { lease, token, value } => Self::Update { lease, token, value },
            Operation::ReportDeliveries { deliveries, state } => Self::ReportDeliveries { deliveries, state },
            Operation::Finish { lock, lease, token, report, unix_ms } =>
                Self::Finish { lock, lease, token, report, unix_ms },
            Operation::Note { lock, lease, token, note } => Self::Note { lock, lease, token, note },
            Operation::Retire { lock } => Self::Retire { lock },
            Operation::SetTimeZone { lock, zone } => Self::SetTimeZone { lock, zone },
            Operation::Forget { lock, run } => Self::Forget { lock, run },
            Operation::ForgetAll { locks } => Self::ForgetAll { locks },
            Operation::ForceRelease { lock, token, lease, release_immediately: now } =>
                Self::ForceRelease { lock, token, lease, now },
            Operation::RevokeById { lease, release_immediately: now } => Self::RevokeById { lease, now },
            Operation::EndDelay { lock } => Self::EndDelay { lock },
            Operation::EndRestoreHold => Self::EndRestoreHold,
            Operation::ChangeSettings { settings } if settings.has_own_run_retention() =>
                Self::ChangeCompleteSettings { settings },
            Operation::ChangeSettings { settings } => Self::ChangeSettings { settings },
            Operation::RaiseModelVersion { model_version } => Self::RaiseModelVersion { model_version },
            Operation::Bootstrap { cluster_id, token_floor, settings, model_version } =>
                Self::Bootstrap { cluster_id, token_floor, settings, model_version },
            Operation::Tick => Self::Tick,
            Operation::SetWallClock { unix_ms } => Self::SetDate { unix_ms },
            Operation::AdvanceFencingCounter { floor } => Self::RaiseTokens { floor },
            Operation::Restore { cluster_id, token_floor, hold_ms } =>
                Self::Restore { cluster_id, token_floor, hold_ms },
            Operation::SetRestoreDate { unix_ms } => Self::SetRestoreDate { unix_ms },
            Operation::SetTokenLead { lead } => Self::SetTokenLead { lead },
        };
        if let Some(since) = conditions.unchanged_since {
            stored = Self::IfUnchanged { since, command: Box::new(stored) };
        }
        if conditions.must_be_repeat {
            stored = Self::IfRepeated { command: Box::new(stored) };
        }
        stored
    }
}

#[rustfmt::skip]
fn read_acquire(principal: Option<Principal>, stored: StoredAcquire, minimum_hold_ms: u64, kind: AcquireKind) -> Command {
    let StoredAcquire { lease, request, body, locks, ttl_ms, owner, wait_ms, value, lock_delay_ms } = stored;
    let acquire =
        Acquire { lease, request, body, locks, ttl_ms, owner, wait_ms, value, lock_delay_ms, minimum_hold_ms, kind };
    Command::new(principal, Operation::Acquire(acquire))
}

#[rustfmt::skip]
fn write_acquire(principal: Option<Principal>, acquire: Acquire) -> Stored {
    let Acquire { lease, request, body, locks, ttl_ms, owner, wait_ms, value, lock_delay_ms, minimum_hold_ms, kind } =
        acquire;
    let acquire = StoredAcquire { lease, request, body, locks, ttl_ms, owner, wait_ms, value, lock_delay_ms };
    match kind {
        AcquireKind::All { node: None } if principal.is_none() && minimum_hold_ms == 0 => Stored::Acquire(acquire),
        AcquireKind::All { node: None } => Stored::AcquireFor { acquire, principal, minimum_hold_ms },
        AcquireKind::All { node: Some(node) } => Stored::AcquireAt { node, acquire, principal, minimum_hold_ms },
        AcquireKind::OneOf { node } => Stored::AcquireOneOf { node, acquire, principal, minimum_hold_ms },
        AcquireKind::Job { node, job, unix_ms } => match job.schedule {
            None => Stored::Start { node, acquire, principal, minimum_hold_ms, job, unix_ms },
            Some(_) => Stored::StartScheduled { node, acquire, principal, minimum_hold_ms, job, unix_ms },
        },
    }
}

fn read_quota(quota: Quota, locks_max: Option<u64>) -> Command {
    let change = QuotaChange {
        leases_max: quota.leases_max,
        tombstones_max: quota.tombstones_max,
        queue_places_max: quota.queue_places_max,
        locks_max,
    };
    Operation::ChangeQuota(change).into()
}
