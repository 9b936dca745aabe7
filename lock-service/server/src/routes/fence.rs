//! The routes that check whether a lock is still held with a fencing token.

use axum::http::StatusCode;
use axum::response::IntoResponse;
use lock_api::{
    FenceAnswer, FenceBatchRequest, FenceBatchResponse, FenceQuery, FenceResponse, FenceVerdict,
    MAX_BATCH,
};
use lock_model::{Fence, LockTable};

use super::extract::Call;
use super::{Reply, service_for_read};
use crate::auth::Role;
use crate::http::json::Json;
use crate::http::problem::{Failure, invalid_field};

/// Programs check a fencing token before each write. So up to a thousand checks of holders count as light work.
const CHECKS_PER_LOCK: u64 = 64;

/// `GET /v1/fence`
pub async fn fence(call: Call<FenceQuery>) -> Result<impl IntoResponse, Failure> {
    let query = call.request;
    call.caller.check(Role::Read, query.lock.as_str())?;
    let (app, options) = (&call.app, &call.options);
    let (service, stale_by_ms) = service_for_read(app, options, query.consistency).await?;
    let (lock, token) = (query.lock.clone(), query.token);
    let work = service.read(|table| table.work_of_fence(&lock)) / CHECKS_PER_LOCK;
    let check = move |table: &LockTable| (table.fence(&lock, token), table.last_position());
    let checked = service.build_response(work, call.caller.principal(), options.deadline(), check);
    let (fence, position) = checked.await?;
    let verdict = verdict(fence);
    let status = StatusCode::from_u16(verdict.status()).unwrap_or(StatusCode::NOT_FOUND);
    let body = FenceResponse {
        verdict,
        lock: query.lock,
        token: query.token,
        position,
        stale_by_ms,
    };
    Ok((status, Json::at(position, &body)))
}

/// `POST /v1/fence`
pub async fn fence_batch(call: Call<FenceBatchRequest>) -> Reply<FenceBatchResponse> {
    let checks = call.request.checks;
    if !(1..=MAX_BATCH).contains(&checks.len()) {
        let expected = format!("expected 1 to {MAX_BATCH} checks");
        return Err(invalid_field("checks", expected));
    }
    for check in &checks {
        call.caller.check(Role::Read, check.lock.as_str())?;
    }
    let (app, options) = (&call.app, &call.options);
    let (service, stale_by_ms) = service_for_read(app, options, call.request.consistency).await?;
    let work: u64 =
        service.read(|table| checks.iter().map(|it| table.work_of_fence(&it.lock)).sum());
    let build = move |table: &LockTable| {
        let position = table.last_position();
        let answers = checks.into_iter().map(|check| FenceAnswer {
            verdict: verdict(table.fence(&check.lock, check.token)),
            lock: check.lock,
            token: check.token,
        });
        let body = FenceBatchResponse {
            answers: answers.collect(),
            position,
            stale_by_ms,
        };
        Json::at(position, &body)
    };
    service
        .build_response(
            work / CHECKS_PER_LOCK,
            call.caller.principal(),
            options.deadline(),
            build,
        )
        .await
}

fn verdict(fence: Fence) -> FenceVerdict {
    match fence {
        Fence::Current => FenceVerdict::Current,
        Fence::Superseded => FenceVerdict::Superseded,
        Fence::Unknown => FenceVerdict::Unknown,
    }
}
