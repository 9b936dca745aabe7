//! Makes response bodies from the answers of the lock model. The API and the model use the same types for names, ids,
//! fencing tokens and positions. Only the structures around these types differ.

use lock_api::{
    EndReason, EventType, LeaseHold, LockEvent, MembershipVersion, TokenView, TokensResponse,
    Workload,
};
use lock_model::{
    Event, EventKind, Grant, JobResult, LeaseEnd, LockTable, Mode, ReleasedBy, Settings,
    TokenTerms, WaitEnd,
};

pub fn membership_version(version: raft_core::MembershipVersion) -> MembershipVersion {
    let raft_core::MembershipVersion { term, index } = version;
    MembershipVersion { term, index }
}

pub fn holds(grants: &[Grant]) -> Vec<LeaseHold> {
    grants.iter().map(hold).collect()
}

fn hold(grant: &Grant) -> LeaseHold {
    LeaseHold {
        lock: grant.lock.clone(),
        mode: grant.mode.name(),
        permits: grant.mode.permits(),
        limit: grant.mode.limit(),
        token: grant.token,
    }
}

/// Lists the access tokens. `required` says whether this node rejects requests without an access token.
/// `key_status` returns how many keys this node has for a workload, and why it cannot fetch them.
pub fn tokens(
    table: &LockTable,
    required: bool,
    key_status: impl Fn(&Workload) -> (usize, Option<String>),
) -> TokensResponse {
    let tokens = table.access_tokens().iter().map(|(name, token)| {
        let (expires_unix_ms, workload) = match &token.terms {
            None => (None, None),
            Some(TokenTerms::Expires { unix_ms, .. }) => (Some(*unix_ms), None),
            Some(TokenTerms::Workload { workload, .. }) => (None, Some(workload)),
        };
        let (key_count, key_problem) = workload.map(&key_status).unzip();
        TokenView {
            name: name.clone(),
            role: token.role.as_str().into(),
            prefixes: token.prefixes.clone(),
            old_valid_ms: token
                .old
                .last()
                .map(|(_, until)| table.clock().ms_until(*until)),
            expires_unix_ms,
            workload: workload.cloned(),
            key_count: key_count.map(|count| count as u64),
            key_problem: key_problem.flatten(),
        }
    });
    TokensResponse {
        required,
        tokens: tokens.collect(),
        position: table.last_position(),
    }
}

pub fn event(event: &Event) -> LockEvent {
    let mut body = LockEvent {
        event_type: EventType::Queued,
        position: event.position,
        lock: event.kind.lock().clone(),
        lease_id: event.kind.lease(),
        owner: None,
        request_id: None,
        mode: None,
        permits: None,
        limit: None,
        token: None,
        queued_position: None,
        ttl_ms: None,
        reason: None,
    };
    let set_mode = |body: &mut LockEvent, mode: Mode| {
        body.mode = Some(mode.name());
        body.permits = mode.permits();
        body.limit = mode.limit();
    };
    match &event.kind {
        EventKind::Queued {
            owner,
            request,
            mode,
            queued_position,
            ..
        } => {
            body.owner = owner.named();
            body.request_id = Some(*request);
            set_mode(&mut body, *mode);
            body.queued_position = Some(*queued_position);
        }
        EventKind::Granted {
            owner,
            request,
            mode,
            token,
            queued_position,
            ttl_ms,
            ..
        } => {
            body.event_type = EventType::Granted;
            body.owner = owner.named();
            body.request_id = Some(*request);
            set_mode(&mut body, *mode);
            body.token = Some(*token);
            body.queued_position = Some(*queued_position);
            body.ttl_ms = Some(*ttl_ms);
        }
        EventKind::WaitEnded {
            request,
            queued_position,
            reason,
            ..
        } => {
            body.event_type = EventType::WaitEnded;
            body.request_id = Some(*request);
            body.queued_position = Some(*queued_position);
            body.reason = Some(match reason {
                WaitEnd::TimedOut => EndReason::TimedOut,
                WaitEnd::Cancelled => EndReason::Cancelled,
                WaitEnd::GotOtherLock => EndReason::GotOtherLock,
                WaitEnd::RunOver(last) if last.result == Some(JobResult::Succeeded) => {
                    EndReason::RunDone
                }
                WaitEnd::RunOver(_) => EndReason::RunFailed,
                WaitEnd::LeaseEnded { how } => lease_end(*how),
            });
        }
        EventKind::Released { token, by, .. } => {
            body.event_type = EventType::Released;
            body.token = Some(*token);
            body.reason = Some(release_reason(*by));
        }
        EventKind::Expired { token, .. } => {
            body.event_type = EventType::Expired;
            body.token = Some(*token);
        }
        EventKind::Forced { token, how, .. } => {
            body.event_type = EventType::Forced;
            body.token = Some(*token);
            body.reason = Some(lease_end(*how));
        }
        EventKind::Updated { token, .. } => {
            body.event_type = EventType::Updated;
            body.token = Some(*token);
        }
    }
    body
}

pub(super) fn release_reason(by: ReleasedBy) -> EndReason {
    match by {
        ReleasedBy::Release => EndReason::Release,
        ReleasedBy::Cancel => EndReason::Cancel,
        ReleasedBy::Revoke => EndReason::Revoke,
    }
}

pub fn lease_end(how: LeaseEnd) -> EndReason {
    match how {
        LeaseEnd::Expired => EndReason::LeaseExpired,
        LeaseEnd::Revoked => EndReason::LeaseRevoked,
        LeaseEnd::Unused | LeaseEnd::CancelledBefore => EndReason::LeaseUnused,
        LeaseEnd::Forced => EndReason::LeaseForced,
        LeaseEnd::RevokedById => EndReason::LeaseRevokedById,
        LeaseEnd::Restored => EndReason::Restored,
    }
}

/// Converts between the `Settings` of the API and of the model. They have the same fields, but the first is a wire
/// format and the second is a disk format.
macro_rules! settings_fields {
    ($from:expr, $to:path) => {{
        let from = $from;
        $to {
            ttl_min_ms: from.ttl_min_ms,
            ttl_max_ms: from.ttl_max_ms,
            ttl_default_ms: from.ttl_default_ms,
            wait_max_ms: from.wait_max_ms,
            expiry_cap: from.expiry_cap,
            events_max: from.events_max,
            tombstone_ttl_ms: from.tombstone_ttl_ms,
            tombstones_max: from.tombstones_max,
            decided_max: from.decided_max,
            leases_max: from.leases_max,
            locks_max: from.locks_max,
            queue_max: from.queue_max,
            locks_per_lease_max: from.locks_per_lease_max,
            name_max_bytes: from.name_max_bytes,
            owner_max_bytes: from.owner_max_bytes,
            metadata_max_bytes: from.metadata_max_bytes,
            value_max_bytes: from.value_max_bytes,
            lock_delay_max_ms: from.lock_delay_max_ms,
            run_retention_ms: from.run_retention_ms,
        }
    }};
}

pub fn settings(settings: &Settings) -> lock_api::Settings {
    settings_fields!(settings, lock_api::Settings)
}

pub fn model_settings(settings: &lock_api::Settings) -> Settings {
    settings_fields!(settings, Settings)
}
