//! The routes that create, renew, revoke, list and show leases.

use axum::extract::Path;
use axum::extract::rejection::PathRejection;
use lock_api::{
    CreateLeaseRequest, ErrorCode, LeaseCreatedResponse, LeaseId, LeasePage, LeaseQuery,
    LeaseResponse, LeaseSecret, LeaseView, LeaseWait, LeasesQuery, MAX_BATCH, MAX_PAGE_SIZE,
    Outcome, Position, Problem, RenewAnswer, RenewManyResponse, RenewRequest, RenewResponse,
    Renewal, RevokeLeaseRequest, RevokeLeaseResponse,
};
use lock_model::{Grant, LockTable, Operation, Origin, Response, Timestamp};
use raft_core::simulated_host::spawn_blocking;

use super::audit::log_if_abandoned;
use super::extract::Call;
use super::schema::Renewed;
use super::{Reply, service_for_read};
use crate::auth::{Caller, Role};
use crate::http::bodies;
use crate::http::json::Json;
use crate::http::problem::{Failure, invalid_field, refused};
use crate::service::{RenewalPace, ttl_warning, unexpected};
use crate::throttle::is_heavy;

/// The limit for the holders and waiters in a page of locks, and for the holds and waits in a page of leases. The first
/// lock or lease of a page can exceed the limit.
const PAGE_ENTRIES: usize = 5_000;
/// The limit for the bytes of values in a page of locks, and of metadata in a page of leases. The first lock or lease
/// of a page can exceed the limit a little.
pub(super) const PAGE_BYTES: usize = 1 << 20;
/// The limit for the holds and waits of one renewal, which each node lists while it applies the entry. Names of four
/// bytes or more reach [`PAGE_BYTES`] first.
const RENEWAL_ENTRIES: u64 = 1 << 18;

pub async fn renew(call: Call<RenewRequest>) -> Reply<Renewed> {
    call.caller.check_somewhere(Role::Lock)?;
    let secrets = call.request.targets().ok_or_else(|| {
        let expected =
            format!("send either `lease`, or `leases` with 1 to {MAX_BATCH} lease secrets");
        invalid_field("lease", expected)
    })?;
    let service = call.service()?;
    let leases = Vec::from_iter(secrets.iter().map(LeaseSecret::id));
    if leases.len() > 1 {
        let table = service.table();
        let held_bytes: usize = leases.iter().map(|lease| table.held_bytes(*lease)).sum();
        let listed = leases.iter().map(|it| table.count_holds_and_waits(*it));
        if held_bytes > PAGE_BYTES || listed.sum::<u64>() > RENEWAL_ENTRIES {
            let why =
                "they hold too many locks to list in one response; renew fewer leases at once";
            return Err(invalid_field("leases", why));
        }
    }
    let (principal, deadline) = (call.caller.principal(), call.options.deadline());
    let (renewals, turn) = service.renew(&leases, principal.as_ref(), deadline).await?;
    let holds = renewals
        .iter()
        .flat_map(|it| &it.result)
        .map(|it| it.holds.len());
    if !is_heavy(holds.sum::<usize>().max(leases.len()) as u64) {
        return answer_renewals(&call, renewals);
    }
    let throttles = service.throttles.clone();
    let built = spawn_blocking(move || {
        let _turn = turn;
        throttles
            .renewals
            .measure(|| answer_renewals(&call, renewals))
    });
    built.await.map_err(|error| Failure::internal(&error))?
}

fn answer_renewals(
    call: &Call<RenewRequest>,
    renewals: Vec<lock_model::Renewal>,
) -> Reply<Renewed> {
    let pace = call.service()?.renewal_pace();
    let Some(position) = renewals.first().map(|renewal| renewal.position) else {
        return Err(Failure::internal(&"a renewal has no result"));
    };
    let secrets = call.request.targets().unwrap_or_default();
    let mut answers = renewals.into_iter().zip(secrets).map(|(renewal, secret)| {
        let explain = |failure| call.app.explain_lease_id(secret, failure);
        (
            renewal.lease,
            renewal_result(pace, renewal).map_err(explain),
        )
    });
    if call.request.lease.is_some()
        && let Some((lease_id, renewal)) = answers.next()
    {
        let response = RenewResponse {
            lease_id,
            renewal: renewal?,
            position,
        };
        return Ok(Json::at(position, &response).into_one_of());
    }
    let leases = answers
        .map(|(lease_id, renewal)| {
            let (renewal, problem) = match renewal {
                Ok(renewal) => (Some(renewal), None),
                Err(Failure(problem)) => (None, Some(*problem)),
            };
            RenewAnswer {
                lease_id,
                renewal,
                problem,
            }
        })
        .collect();
    let response = RenewManyResponse { leases, position };
    Ok(Json::at(position, &response).into_one_of())
}

fn renewal_result(pace: RenewalPace, renewal: lock_model::Renewal) -> Result<Renewal, Failure> {
    let renewed = renewal.result.map_err(|refusal| {
        let mut failure = refused(&refusal, renewal.position);
        failure.0.lease_id = Some(renewal.lease);
        failure
    })?;
    Ok(Renewal {
        ttl_ms: renewed.ttl_ms,
        renew_after_ms: pace.renew_after_ms(renewed.ttl_ms),
        remaining_ms: renewed.remaining_ms,
        holds: bodies::holds(&renewed.holds),
        waits: renewed.waits,
    })
}

pub async fn create(call: Call<CreateLeaseRequest>) -> Reply<LeaseCreatedResponse> {
    call.caller.check_somewhere(Role::Lock)?;
    let request = &call.request;
    let random = || LeaseSecret::from_bytes(rand::random());
    let secret = request.lease.clone().unwrap_or_else(random);
    let lease = secret.id();
    let ttl_ms = match request.ttl_ms {
        Some(ttl_ms) => ttl_ms,
        None => call
            .service()?
            .read(|table| table.settings().ttl_default_ms),
    };
    let owner = request.owner.clone().unwrap_or_default();
    let metadata = request.metadata.clone();
    let operation = Operation::OpenLease {
        lease,
        ttl_ms,
        owner,
        metadata,
    };
    let (opened, position) = call.propose(&operation).await.map_err(|mut failure| {
        if failure.0.outcome == Outcome::Unknown {
            failure.0.lease = Some(secret.clone());
        }
        failure
    })?;
    let Response::LeaseOpened {
        ttl_ms,
        remaining_ms,
        ..
    } = opened
    else {
        return Err(unexpected(&operation));
    };
    let warning = call.app.warn_of_lease_id(&secret);
    let body = LeaseCreatedResponse {
        lease: secret,
        lease_id: lease,
        warning: warning.or_else(|| ttl_warning(ttl_ms)),
        ttl_ms,
        renew_after_ms: call.service()?.renewal_pace().renew_after_ms(ttl_ms),
        remaining_ms,
        position,
    };
    Ok(Json::at(position, &body))
}

pub async fn revoke(call: Call<RevokeLeaseRequest>) -> Reply<RevokeLeaseResponse> {
    let request = &call.request;
    match (&request.lease, request.lease_id) {
        (Some(secret), None) => {
            call.caller.check_somewhere(Role::Lock)?;
            if request.now.is_some() {
                let why = "only allowed with `lease_id`; revoking by lease secret always frees the locks immediately";
                return Err(invalid_field("now", why));
            }
            let lease = secret.id();
            let operation = Operation::Revoke { lease };
            let (revoked, position) = call.propose_on_lease(secret, &operation).await?;
            let Response::Revoked { was_live, released } = revoked else {
                return Err(unexpected(&operation));
            };
            Ok(ended_response(lease, was_live, &released, 0, position))
        }
        (None, Some(lease)) => {
            call.caller.check_somewhere(Role::Admin)?;
            let now = request.now.unwrap_or(false);
            let operation = Operation::RevokeById {
                lease,
                release_immediately: now,
            };
            end_by_id(&call, &operation, "revoke by id", lease, now).await
        }
        (None, None) | (Some(_), Some(_)) => {
            let expected = "send either `lease` or, as an administrator, `lease_id`";
            Err(invalid_field("lease", expected))
        }
    }
}

fn ended_response(
    lease_id: LeaseId,
    was_live: bool,
    released: &[Grant],
    held_back_ms: u64,
    position: Position,
) -> Json<RevokeLeaseResponse> {
    let body = RevokeLeaseResponse {
        lease_id,
        was_live,
        released: bodies::holds(released),
        held_back_ms,
        position,
    };
    Json::at(position, &body)
}

/// Checks that the caller may end the lease of another client, proposes `operation`, and writes `what` to the audit log.
/// The check does not cover locks that the lease acquires between the check and the command.
pub(super) async fn end_by_id<T>(
    call: &Call<T>,
    operation: &Operation,
    what: &str,
    lease: LeaseId,
    now: bool,
) -> Reply<RevokeLeaseResponse> {
    let (caller, by) = (&call.caller, call.caller.name());
    let service = call.service()?;
    service.node().read_barrier(call.options.deadline()).await?;
    if let Some(lease) = service.table().lease(lease) {
        check_lease(caller, Role::Admin, &lease)?;
    }
    let with_lease = format!("{what}, lease {lease}");
    match log_if_abandoned(by, &with_lease, call.propose(operation)).await {
        Ok((
            Response::Ended {
                was_live,
                released,
                held_back_ms,
            },
            position,
        )) => {
            tracing::warn!(target: "audit", by, what, %lease, now, "done");
            let ended = ended_response(lease, was_live, &released, held_back_ms, position);
            Ok(ended)
        }
        Ok((other, _)) => Err(unexpected(&other)),
        Err(failure) => {
            let code = failure.0.code.as_str();
            tracing::warn!(target: "audit", by, what, %lease, now, code, "failed");
            Err(failure)
        }
    }
}

/// Checks that the caller has `role` on all locks that the lease holds or waits for. A lease without such locks must
/// have been created with the caller's access token, unless the caller has `role` on all lock names.
fn check_lease(caller: &Caller, role: Role, lease: &lock_model::LeaseView) -> Result<(), Failure> {
    let held = lease.holds.iter().map(|hold| &hold.lock);
    let waits = lease.waits.iter().flat_map(|wait| &wait.locks);
    let mut locks = held.chain(waits.map(|request| &request.lock)).peekable();
    let is_own = lease.principal.is_some() && lease.principal == caller.principal();
    if locks.peek().is_none() && !is_own {
        return caller.check(role, "").map_err(|mut failure| {
            let why = "the lease has no lock and was not created with your access token, so ";
            failure.0.detail.insert_str(0, why);
            failure
        });
    }
    if locks.all(|lock| caller.may(role, lock.as_str())) {
        Ok(())
    } else {
        // The error does not name the lock, because the caller may not be allowed to see this name.
        Err(caller.forbidden(role, "on all locks that the lease holds or waits for"))
    }
}

pub async fn list(call: Call<LeasesQuery>) -> Reply<LeasePage> {
    let (app, options, query) = (&call.app, &call.options, &call.request);
    // The caller needs the role on all lock names, because the response names all locks of each lease.
    call.caller.check(Role::Read, "")?;
    let size = page_size(query.page_size)?;
    let after = query
        .cursor
        .as_deref()
        .map(|cursor| lease_id("cursor", cursor))
        .transpose()?;
    let (service, stale_by_ms) = service_for_read(app, options, query.consistency).await?;
    let shows_token = may_see_token_names(&call.caller);
    service
        .build_listing(call.caller.principal(), options.deadline(), move |table| {
            let leases = table
                .leases(after)
                .map(|lease| view_lease(lease, table.clock(), shows_token));
            let (leases, has_more) = fill_page(leases, size, |lease| {
                let entries = lease.holds.len() + lease.waits.len();
                (entries, lease.metadata.bytes())
            });
            let next_cursor = leases.last().filter(|_| has_more);
            let position = table.last_position();
            let page = LeasePage {
                next_cursor: next_cursor.map(|lease| lease.lease_id.to_string()),
                leases,
                position,
                stale_by_ms,
            };
            Json::at(position, &page)
        })
        .await
}

pub async fn inspect(
    id: Result<Path<String>, PathRejection>,
    call: Call<LeaseQuery>,
) -> Reply<LeaseResponse> {
    call.caller.check_somewhere(Role::Read)?;
    let Path(id) = id.map_err(|error| invalid_field("id", error))?;
    let id = lease_id("id", &id)?;
    let consistency = call.request.consistency;
    let (service, stale_by_ms) = service_for_read(&call.app, &call.options, consistency).await?;
    let work = service.read(|table| table.work_of_lease(id));
    let (principal, deadline) = (call.caller.principal(), call.options.deadline());
    let build = move |table: &LockTable| show_lease(table, id, &call.caller, stale_by_ms);
    service
        .build_response(work, principal, deadline, build)
        .await?
}

fn show_lease(
    table: &LockTable,
    id: LeaseId,
    caller: &Caller,
    stale_by_ms: Option<u64>,
) -> Reply<LeaseResponse> {
    let position = table.last_position();
    let Some(lease) = table.lease(id) else {
        let mut problem = Problem::new(
            ErrorCode::LeaseNotFound,
            "there is no live lease with this id; it may have expired or been revoked. This path takes `lease_id`, \
             not the secret `lease`",
        );
        problem.position = Some(position);
        return Err(problem.into());
    };
    check_lease(caller, Role::Read, &lease)?;
    let response = LeaseResponse {
        lease: view_lease(lease, table.clock(), may_see_token_names(caller)),
        position,
        stale_by_ms,
    };
    Ok(Json::at(position, &response))
}

fn lease_id(field: &str, text: &str) -> Result<LeaseId, Failure> {
    text.parse().map_err(|error| invalid_field(field, error))
}

/// Checks the requested page size, and returns the maximum number of locks or leases in the page.
pub(super) fn page_size(asked: Option<u64>) -> Result<usize, Failure> {
    let size = asked.unwrap_or(MAX_PAGE_SIZE);
    if (1..=MAX_PAGE_SIZE).contains(&size) {
        Ok(size as usize)
    } else {
        let expected = format!("expected 1 to {MAX_PAGE_SIZE}");
        Err(invalid_field("page_size", expected))
    }
}

/// Takes items from `all` until the page is full. Returns the page, and whether more items follow. `measure` returns
/// the number of entries of an item, and the bytes of its values.
pub(super) fn fill_page<T>(
    all: impl Iterator<Item = T>,
    size: usize,
    measure: impl Fn(&T) -> (usize, usize),
) -> (Vec<T>, bool) {
    let mut page = Vec::new();
    let (mut room, mut room_bytes) = (PAGE_ENTRIES, PAGE_BYTES);
    for next in all {
        let (entries, bytes) = measure(&next);
        let fits = entries <= room && bytes <= room_bytes;
        if page.len() == size || (!fits && !page.is_empty()) {
            return (page, true);
        }
        room = room.saturating_sub(entries);
        room_bytes = room_bytes.saturating_sub(bytes);
        page.push(next);
    }
    (page, false)
}

/// Only those who may list the access tokens see their names. A cluster without access tokens shows none.
fn may_see_token_names(caller: &Caller) -> bool {
    caller.principal().is_some() && caller.may(Role::Admin, "")
}

fn view_lease(lease: lock_model::LeaseView, clock: Timestamp, shows_token: bool) -> LeaseView {
    let token_name = lease.principal.as_ref().map_or("", |name| name.as_str());
    let access_token_name = shows_token.then(|| token_name.to_owned());
    let waits = lease.waits.into_iter().flat_map(|wait| {
        wait.locks.into_iter().map(move |request| LeaseWait {
            lock: request.lock,
            request_id: wait.request,
            mode: request.mode.name(),
            permits: request.mode.permits(),
            limit: request.mode.limit(),
            queued_position: wait.queued_position,
            wait_remaining_ms: clock.ms_until(wait.deadline),
        })
    });
    LeaseView {
        lease_id: lease.lease,
        waits: waits.collect(),
        owner: lease.owner.named(),
        access_token_name,
        metadata: lease.metadata,
        ttl_ms: lease.ttl_ms,
        remaining_ms: clock.ms_until(lease.deadline),
        explicit: lease.origin == Origin::Explicit,
        holds: bodies::holds(&lease.holds),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_page_ends_early_if_its_locks_are_large() {
        let page = |waiters: &[usize], size| {
            let page = |measure: fn(&&usize) -> (usize, usize)| {
                let (page, has_more) = fill_page(waiters.iter(), size, measure);
                (page.len(), has_more)
            };
            let of_waiters = page(|waiters| (**waiters, 0));
            let of_values = page(|waiters| (0, **waiters * (PAGE_BYTES / PAGE_ENTRIES)));
            assert_eq!(of_waiters, of_values);
            of_waiters
        };
        assert_eq!(page(&[1; 10], 10), (10, false));
        assert_eq!(page(&[1; 11], 10), (10, true));
        assert_eq!(page(&[1_000; 1_000], 1_000), (5, true));
        assert_eq!(page(&[9_000, 1, 1], 10), (1, true));
        assert_eq!(page(&[9_000, 0, 0], 10), (3, false));
        assert_eq!(page(&[], 10), (0, false));
    }
}
