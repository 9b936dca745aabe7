//! The routes that show locks, release them by force, and end their delays.

use lock_api::{
    BlockReason, END_EARLIER, EndDelayRequest, EndDelayResponse, ErrorCode, ForceReleaseRequest,
    HolderView, LockDelay, LockName, LockPage, LockResponse, LockValue, LockView, LocksQuery, Mode,
    NEVER_MS, Obstacle, RevokeLeaseResponse, WaiterView,
};
use lock_model::{
    DelayReason, DelayView, LockHeldReason, LockTable, ModelVersion, ObstacleView, Operation,
    Refusal, Response,
};

use super::audit::log_unless_done;
use super::extract::Call;
use super::leases::{PAGE_BYTES, end_by_id, fill_page, page_size};
use super::schema::Locks;
use super::{Reply, service_for_read};
use crate::auth::{Caller, Role};
use crate::http::json::Json;
use crate::http::problem::{self, Failure, invalid_field};
use crate::service::unexpected;

/// How many holders, and how many waiters, are shown for a lock. Fewer holders are shown if their values are long.
const MAX_SHOWN_ENTRIES: usize = 1_000;

/// `GET /v1/locks?name=` and `GET /v1/locks?prefix=`
pub async fn locks(call: Call<LocksQuery>) -> Reply<Locks> {
    let (app, caller, options, query) = (call.app, call.caller, call.options, call.request);
    // Check the query, and whether the caller may see these locks.
    let size = page_size(query.page_size)?;
    if query.name.is_some() && (query.prefix.is_some() || query.cursor.is_some()) {
        let why = "cannot be combined with `prefix` or `cursor`";
        return Err(invalid_field("name", why));
    }
    let prefix = query.prefix.unwrap_or_default();
    let name = query.name.as_ref();
    let shown = name.map_or(prefix.as_str(), LockName::as_str);
    caller.check(Role::Read, shown)?;
    let after = query
        .cursor
        .map(LockName::new)
        .transpose()
        .map_err(|error| invalid_field("cursor", error))?;
    let (service, stale_by_ms) = service_for_read(&app, &options, query.consistency).await?;
    // With a name: one lock. A free lock is shown without holders.
    if let Some(name) = query.name {
        let work = service.read(|table| table.holders_and_waiters(&name)) as u64;
        let principal = caller.principal();
        let build = move |table: &LockTable| {
            let position = table.last_position();
            let lock = table
                .lock(&name, MAX_SHOWN_ENTRIES)
                .map(|lock| view_lock(lock, table, &caller))
                .unwrap_or(LockView {
                    lock: name,
                    limit: None,
                    holders: Vec::new(),
                    holder_count: 0,
                    queue: Vec::new(),
                    queue_length: 0,
                    blocked_by: None,
                    first_waits_for: None,
                    delay: None,
                });
            let response = LockResponse {
                lock,
                position,
                stale_by_ms,
            };
            Json::at(position, &response).into_one_of()
        };
        return service
            .build_response(work, principal, options.deadline(), build)
            .await;
    }
    // With a prefix: a page of locks. The page is shorter if the locks have many holders or long values.
    service
        .build_listing(caller.principal(), options.deadline(), move |table| {
            let locks = table
                .locks(&prefix, after.as_ref(), MAX_SHOWN_ENTRIES)
                .map(|lock| view_lock(lock, table, &caller));
            let (locks, has_more) = fill_page(locks, size, |lock| {
                let bytes = lock.holders.iter().map(value_bytes).sum();
                (lock.holders.len() + lock.queue.len(), bytes)
            });
            let next_cursor = locks.last().filter(|_| has_more);
            let position = table.last_position();
            let page = LockPage {
                next_cursor: next_cursor.map(|lock| lock.lock.as_str().to_owned()),
                locks,
                position,
                stale_by_ms,
            };
            Json::at(position, &page).into_one_of()
        })
        .await
}

pub async fn force_release(call: Call<ForceReleaseRequest>) -> Reply<RevokeLeaseResponse> {
    let request = &call.request;
    call.caller.check(Role::Admin, request.lock.as_str())?;
    let (lease, now) = (request.lease_id, request.now.unwrap_or(false));
    let operation = Operation::ForceRelease {
        lock: request.lock.clone(),
        token: request.token,
        lease,
        release_immediately: now,
    };
    let what = format!(
        "force release of {}, fencing token {}",
        request.lock, request.token
    );
    end_by_id(&call, &operation, &what, lease, now).await
}

pub async fn end_delay(call: Call<EndDelayRequest>) -> Reply<EndDelayResponse> {
    let (by, lock) = (call.caller.name(), &call.request.lock);
    call.caller.check(Role::Admin, lock.as_str())?;
    call.service()?
        .node()
        .read_barrier(call.options.deadline())
        .await?;
    // A delay that begins after this read outdates the command, and is then looked at again.
    let proposed = call.propose_from(|table| {
        let delay = table.lock(lock, 0).and_then(|it| it.delay);
        match (call.request.delay_id, delay) {
            (Some(seen), Some(delay)) if seen != delay_id(delay) => Err(Failure::new(
                ErrorCode::DelayChanged,
                format!("the lock {lock} has another delay by now; nothing was changed. Look at the lock again"),
            )),
            _ => Ok(Operation::EndDelay { lock: lock.clone() }),
        }
    });
    let what = format!("end of the delay of {lock}");
    let ended = log_unless_done(by, &what, proposed).await?;
    let (Response::DelayEnded { remaining_ms }, position) = ended else {
        return Err(unexpected(&call.request));
    };
    tracing::warn!(target: "audit", by, %lock, remaining_ms, "ended a delay");
    let body = EndDelayResponse {
        remaining_ms,
        position,
    };
    Ok(Json::at(position, &body))
}

/// A later delay of the same lock ends at another time.
fn delay_id(delay: DelayView) -> u64 {
    delay.until.0.min(NEVER_MS)
}

/// Builds the view of a lock that the caller may read. Hides other locks that the caller may not read.
fn view_lock(lock: lock_model::LockView, table: &LockTable, caller: &Caller) -> LockView {
    let clock = table.clock();
    let queue: Vec<_> = lock
        .queue
        .into_iter()
        .zip(1..)
        .map(|(waiter, place)| WaiterView {
            place,
            owner: waiter.owner.named(),
            lease_id: waiter.lease,
            request_id: waiter.request,
            mode: waiter.mode.name(),
            permits: waiter.mode.permits(),
            queued_position: waiter.queued_position,
            waiting_ms: waiter.queued_at.map(|at| at.ms_until(clock)),
            wait_remaining_ms: clock.ms_until(waiter.deadline),
            away: waiter.is_client_away,
        })
        .collect();
    let holders = lock.holders.into_iter().map(|holder| HolderView {
        owner: holder.owner.named(),
        lease_id: holder.lease,
        mode: holder.mode.name(),
        permits: holder.mode.permits(),
        token: holder.token,
        value: holder.value,
        age_ms: holder.granted_at.ms_until(clock),
        remaining_ms: clock.ms_until(holder.deadline),
        ttl_ms: holder.ttl_ms,
    });
    let mut bytes = 0;
    let fits = |holder: &HolderView| {
        let fits = bytes < PAGE_BYTES;
        bytes += value_bytes(holder);
        fits
    };
    let holders: Vec<_> = holders.take_while(fits).collect();
    let delay = lock.delay.map(|delay| LockDelay {
        reason: delay_reason(delay.reason, table),
        remaining_ms: clock.ms_until(delay.until),
        // Until then, a node of an older build could get the request, and reject the field.
        delay_id: table
            .has_version(ModelVersion::V13)
            .then(|| delay_id(delay)),
    });
    // The first waiter may be blocked by another lock, which the caller may not be allowed to read.
    let may_see = |obstacle: &ObstacleView| caller.may(Role::Read, obstacle.lock.as_str());
    let first_waits_for = lock
        .first_waits_for
        .filter(may_see)
        .map(|found| obstacle(found, table));
    let blocked_by = match (&first_waits_for, holders.is_empty(), &delay) {
        (Some(obstacle), _, _) => Some(obstacle.reason.clone()),
        (None, false, _) => Some(BlockReason::Held),
        (None, true, Some(delay)) => Some(delay.reason.clone()),
        (None, true, None) => {
            let has_active_waiter = queue.iter().any(|waiter| !waiter.away);
            has_active_waiter.then_some(BlockReason::Queued)
        }
    };
    LockView {
        lock: lock.lock,
        limit: lock.limit,
        holders,
        holder_count: lock.holder_count,
        queue,
        queue_length: lock.queue_length,
        blocked_by,
        first_waits_for,
        delay,
    }
}

fn value_bytes(holder: &HolderView) -> usize {
    holder.value.as_ref().map_or(0, LockValue::bytes)
}

pub(super) fn delay_reason(reason: DelayReason, table: &LockTable) -> BlockReason {
    match reason {
        DelayReason::HeldBack if table.restore_hold_until().is_some() => BlockReason::Restored,
        DelayReason::LockDelay => BlockReason::Delayed,
        DelayReason::HeldBack => BlockReason::HeldBack,
        DelayReason::MinimumHold => BlockReason::MinimumHold,
    }
}

/// Returns what blocks a new request for these locks, or `None`. Hides other locks that the caller may not read.
pub(super) fn obstacle_to(
    table: &LockTable,
    locks: &[(LockName, Mode)],
    caller: &Caller,
) -> Option<Obstacle> {
    let found = table.obstacle(locks.iter().map(|(lock, mode)| (lock, *mode)))?;
    let mut found = obstacle(found, table);
    if found.reason == BlockReason::Queued
        && let Some(lock) = table.lock(&found.lock, 1)
        && let (Some(first), Some(other)) = (lock.queue.first(), lock.first_waits_for)
        && other.lock != found.lock
    {
        let is_shared_out = lock.limit.is_some() && table.rules().reserves_only_needed_permits();
        let reserved = if is_shared_out {
            "has too few permits that earlier requests have not reserved. Its queue begins with"
        } else {
            "is reserved for"
        };
        found.detail = format!(
            "{} {reserved} the first waiter (lease {}), which is also waiting for another lock",
            found.lock, first.lease
        );
        if caller.may(Role::Read, other.lock.as_str()) {
            found.detail += &format!(": {}", obstacle(other, table).detail);
        }
    }
    Some(found)
}

fn obstacle(view: ObstacleView, table: &LockTable) -> Obstacle {
    let mut found = problem::obstacle(&view.lock, &view.reason);
    if let LockHeldReason::HeldBack {
        remaining_ms: remaining_ms @ ..NEVER_MS,
    } = view.reason
        && table.restore_hold_until().is_some()
    {
        let refusal = Refusal::RestoreHold { remaining_ms };
        found.reason = BlockReason::Restored;
        found.detail = format!("{refusal}. {END_EARLIER}");
    }
    found
}
