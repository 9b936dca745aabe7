//! The routes that acquire and release locks, update their values, and cancel requests.

use std::time::{Duration, Instant};

use lock_api::{
    AcquireRequest, BlockReason, CancelRequest, CancelResult, ErrorCode, GrantedResponse, LockName,
    MAX_BATCH, MAX_HTTP_WAIT_MS, Mode, ReleaseRequest, ReleaseResponse, ReleasedToken,
    UpdateRequest, UpdateResponse,
};
use lock_model::{Cancelled, Job, Operation, Response};
use tracing::Span;

use super::Reply;
use super::extract::Call;
use super::locks::obstacle_to;
use super::schema::CancelResponse;
use crate::auth::{Caller, Role};
use crate::http::json::Json;
use crate::http::problem::{Failure, blocked, invalid_field};
use crate::service::{Asker, Denial, Service, unexpected};

pub async fn acquire(call: Call<AcquireRequest>) -> Reply<GrantedResponse> {
    let granted = acquire_for(call, None).await?;
    Ok(Json::at(granted.position, &granted))
}

/// With a `job`, the hold is recorded.
pub(super) async fn acquire_for(
    call: Call<AcquireRequest>,
    job: Option<Job>,
) -> Result<GrantedResponse, Failure> {
    let targets = call.request.targets()?;
    check_lock_role(&call.caller, &targets)?;
    let choices = call.request.one_of.as_ref().map(Vec::len);
    let (app, caller, options, request) = (call.app, call.caller, call.options, call.request);
    let span = Span::current();
    if !span.is_none() {
        let names: Vec<&str> = targets.iter().map(|(lock, _)| lock.as_str()).collect();
        span.record("palisade.locks", names.join(", "));
    }
    // If the client chose a timeout, this timeout includes the wait in the queue.
    let max_wait = Duration::from_millis(MAX_HTTP_WAIT_MS);
    let wait = Duration::from_millis(request.wait_ms).min(max_wait);
    let deadline = if options.timeout_is_default {
        options.deadline() + wait
    } else {
        options.deadline()
    };
    let wait_until = deadline.min(Instant::now() + max_wait);
    let service = app.service()?;
    // While the request waits, its access token may become invalid or lose a role. If the access token was replaced, the
    // request keeps its place in the queue until the client repeats it with the new access token.
    let denial = async {
        let check = || check_lock_role(&app.recheck(&caller)?, &targets);
        let is_allowed = |new: &Caller| check_lock_role(new, &targets).is_ok();
        Denial {
            failure: app.auth.first_error(check).await,
            has_other_token: app.auth.has_token(&caller, is_allowed),
        }
    };
    let wait_ms = request.wait_ms;
    let warning = request
        .lease
        .as_ref()
        .and_then(|it| app.warn_of_lease_id(it));
    let expired = app.check_not_expired(&caller).err();
    let asker = Asker {
        may_only_repeat: expired.is_some(),
        client: &call.client,
        principal: caller.principal(),
        propose_timeout: options.timeout,
        wait_until,
    };
    service
        .acquire(asker, request, targets.clone(), job, denial)
        .await
        .map(|granted| GrantedResponse {
            warning: warning.or(granted.warning),
            ..granted
        })
        .map_err(|failure| {
            expired
                .filter(|why| why.0.code == failure.0.code)
                .unwrap_or(failure)
        })
        .map_err(|failure| add_obstacle(failure, service, &targets, &caller))
        .map_err(|failure| add_other_user(failure, service))
        .map_err(|failure| add_choices(failure, choices))
        .map_err(|failure| add_wait_limit(failure, service, wait_ms))
}

fn check_lock_role(caller: &Caller, targets: &[(LockName, Mode)]) -> Result<(), Failure> {
    targets
        .iter()
        .try_for_each(|(lock, _)| caller.check(Role::Lock, lock.as_str()))
}

/// If a failure only says that other requests are ahead in the queue, adds what blocks the locks now.
fn add_obstacle(
    Failure(mut problem): Failure,
    service: &Service,
    locks: &[(LockName, Mode)],
    caller: &Caller,
) -> Failure {
    if problem.reason == Some(BlockReason::Queued)
        && let Some(obstacle) = obstacle_to(&service.table(), locks, caller)
    {
        let detail = &obstacle.detail;
        problem.detail = match problem.code {
            ErrorCode::WaitTimeout => format!(
                "the request timed out in the queue: {detail}; acquire with a new request_id to wait again"
            ),
            _ => format!(
                "{detail}; send wait_ms to wait in the queue, or retry later with a new request_id"
            ),
        };
        return blocked(*problem, obstacle).into();
    }
    Failure(problem)
}

/// Names a holder or waiter that uses the lock in another mode than the request.
fn add_other_user(Failure(mut problem): Failure, service: &Service) -> Failure {
    if problem.code == ErrorCode::ModeMismatch
        && let Some(name) = &problem.lock
        && let Some(lock) = service.read(|table| table.lock(name, 1))
    {
        let holder = lock
            .holders
            .first()
            .map(|it| ("holder", &it.owner, it.lease));
        let waiter = lock.queue.first().map(|it| ("waiter", &it.owner, it.lease));
        if let Some((role, owner, lease)) = holder.or(waiter) {
            problem.detail += &match owner.named() {
                Some(owner) => format!(". One {role} is {owner} (lease {lease})"),
                None => format!(". One {role} is lease {lease}"),
            };
            (problem.holder_owner, problem.holder_lease_id) = (owner.named(), Some(lease));
        }
    }
    Failure(problem)
}

/// Tells a client that sent `one_of` with so many `choices` that the lock in a refusal is only an example.
fn add_choices(Failure(mut problem): Failure, choices: Option<usize>) -> Failure {
    if let Some(count @ 2..) = choices
        && problem.code == ErrorCode::LockHeld
    {
        problem.detail = format!("none of the {count} locks is free: {}", problem.detail);
    }
    Failure(problem)
}

/// Tells a client that asked for a longer wait than the cluster allows. Such a request is not rejected, because clients
/// send a very large `wait_ms` to wait for as long as possible.
fn add_wait_limit(Failure(mut problem): Failure, service: &Service, wait_ms: u64) -> Failure {
    if matches!(
        problem.code,
        ErrorCode::StillWaiting | ErrorCode::WaitTimeout
    ) {
        let wait_max_ms = service.read(|table| table.settings().wait_max_ms);
        if wait_ms > wait_max_ms {
            problem.detail += &format!(
                ". `wait_ms` was shortened from {wait_ms} to {wait_max_ms}, the cluster's setting `wait_max_ms`"
            );
        }
    }
    Failure(problem)
}

pub async fn release(call: Call<ReleaseRequest>) -> Reply<ReleaseResponse> {
    call.caller.check_somewhere(Role::Lock)?;
    let tokens = call.request.targets().ok_or_else(|| {
        let expected =
            format!("send either `token`, or `tokens` with 1 to {MAX_BATCH} fencing tokens");
        invalid_field("token", expected)
    })?;
    let operation = Operation::Release {
        lease: call.request.lease.id(),
        tokens: tokens.to_vec(),
    };
    let proposed = call.propose_on_lease(&call.request.lease, &operation);
    let (Response::Released(released), position) = proposed.await? else {
        return Err(unexpected(&operation));
    };
    let tokens: Vec<_> = released
        .into_iter()
        .map(|released| ReleasedToken {
            token: released.token,
            was_held: released.was_held,
        })
        .collect();
    let body = ReleaseResponse {
        was_held: tokens.iter().all(|released| released.was_held),
        tokens,
        position,
    };
    Ok(Json::at(position, &body))
}

pub async fn update(call: Call<UpdateRequest>) -> Reply<UpdateResponse> {
    call.caller.check_somewhere(Role::Lock)?;
    let operation = Operation::Update {
        lease: call.request.lease.id(),
        token: call.request.token,
        value: call.request.value.clone(),
    };
    let proposed = call.propose_on_lease(&call.request.lease, &operation);
    let (Response::Updated { lock }, position) = proposed.await? else {
        return Err(unexpected(&operation));
    };
    Ok(Json::at(position, &UpdateResponse { lock, position }))
}

pub async fn cancel(call: Call<CancelRequest>) -> Reply<CancelResponse> {
    call.caller.check_somewhere(Role::Lock)?;
    let (lease, request) = (call.request.lease.id(), call.request.request_id);
    let operation = Operation::Cancel { lease, request };
    let (Response::Cancelled(cancelled), position) = call.propose(&operation).await? else {
        return Err(unexpected(&operation));
    };
    let result = match cancelled {
        Cancelled::Waiting => CancelResult::Cancelled,
        Cancelled::Granted { .. } => CancelResult::Released,
        Cancelled::Decided => CancelResult::AlreadyEnded,
        Cancelled::Unknown => CancelResult::Recorded,
    };
    let body = CancelResponse {
        result,
        position,
        warning: call.app.warn_of_lease_id(&call.request.lease),
    };
    Ok(Json::at(position, &body))
}
