//! The routes for jobs: they start and finish recorded holds, and show and delete histories.

use std::fmt::Write;

use axum::http::header;
use axum::response::IntoResponse;
use lock_api::{
    ErrorCode, FinishRequest, FinishResponse, ForgetRequest, ForgetResponse, HistoriesQuery,
    HistoryPage, HistoryQuery, HistoryResponse, HistorySummary, LockName, RunState, StartRequest,
    StartedResponse,
};
use lock_model::{Command, Job, LockTable, ModelVersion, Refusal, Report, Response};

use super::acquire::acquire_for;
use super::audit::log_outcome;
use super::extract::Call;
use super::leases::{fill_page, page_size};
use super::metrics::CONTENT_TYPE;
use super::schema::JobMetricsQuery;
use super::{Reply, build_listing, service_for_read};
use crate::auth::Role;
use crate::cluster_clock::unix_ms;
use crate::http::bodies;
use crate::http::json::Json;
use crate::http::problem::{Failure, invalid_field, refused};
use crate::service::unexpected;

const LAST_SUCCESS: &str = "palisade_last_success_timestamp_seconds";
/// How many time series one scrape can have.
const MAX_SERIES: usize = 10_000;

pub async fn start(call: Call<StartRequest>) -> Reply<StartedResponse> {
    let (request, once) = call.request.clone().into_parts()?;
    let (app, lock) = (call.app.clone(), call.request.lock.clone());
    call.caller.check(Role::Lock, lock.as_str())?;
    call.require_version(ModelVersion::V9).await?;
    let service = app.service()?;
    let granted = acquire_for(call.with_request(request), Some(Job { once }))
        .await
        .map_err(|failure| service.read(|table| add_last_attempt(failure, table, &lock)))?;
    let (token, position) = (granted.token.unwrap_or_default(), granted.position);
    // This node has applied the grant. So if the history lacks the hold, the hold is over.
    let attempt = service
        .read(|table| Some(table.history(&lock)?.hold(token)?.attempt.clone()))
        .ok_or_else(|| refused(&Refusal::GrantEnded { token }, position))?;
    let previous_attempt = match &attempt {
        Some(attempt) if attempt.follows_failure => Some(RunState::Failed),
        Some(attempt) if attempt.number > 1 => Some(RunState::Unfinished),
        _ => None,
    };
    let body = StartedResponse {
        granted,
        attempt: attempt.map(|attempt| attempt.number),
        previous_attempt,
    };
    Ok(Json::at(position, &body))
}

/// Tells a request whose run is over who has made the last attempt, and what it has reported.
fn add_last_attempt(Failure(mut problem): Failure, table: &LockTable, lock: &LockName) -> Failure {
    if !matches!(problem.code, ErrorCode::RunDone | ErrorCode::RunFailed) {
        return Failure(problem);
    }
    problem.lock = Some(lock.clone());
    let last = table.history(lock).zip(problem.token);
    if let Some(hold) = last.and_then(|(history, token)| history.hold(token)) {
        problem.holder_owner = hold.owner.named();
        problem.holder_lease_id = Some(hold.lease);
    }
    Failure(problem)
}

pub async fn finish(call: Call<FinishRequest>) -> Reply<FinishResponse> {
    let request = &call.request;
    call.caller.check(Role::Lock, request.lock.as_str())?;
    call.require_version(ModelVersion::V9).await?;
    let (token, result) = (request.token, request.result);
    let command = Command::Finish {
        lock: request.lock.clone(),
        lease: request.lease.id(),
        token,
        report: Report {
            result,
            message: request.message.clone(),
        },
        unix_ms: unix_ms(),
    };
    let (Response::Finished, position) = call.propose(&command).await? else {
        return Err(unexpected(&command));
    };
    let body = FinishResponse {
        token,
        result,
        position,
    };
    Ok(Json::at(position, &body))
}

pub async fn history(call: Call<HistoryQuery>) -> Reply<HistoryResponse> {
    let HistoryQuery {
        lock,
        run,
        consistency,
    } = call.request;
    call.caller.check(Role::Read, lock.as_str())?;
    let (service, _) = service_for_read(&call.app, &call.options, consistency).await?;
    let table = service.table();
    let (history, clock) = (table.history(&lock), table.clock());
    let holds = history.iter().flat_map(|it| it.holds.iter().rev());
    let holds = holds.filter(|hold| run.is_none() || hold.run() == run.as_ref());
    let last_success = history.and_then(|it| it.last_success.as_ref());
    let body = HistoryResponse {
        holds: holds.map(|it| bodies::recorded_hold(it, clock)).collect(),
        last_success: last_success.map(|it| bodies::recorded_hold(it, clock)),
        run: history
            .zip(run.as_ref())
            .and_then(|(it, run)| bodies::run(it, run)),
        lock,
        unix_ms: unix_ms(),
        position: table.last_position(),
    };
    Ok(Json::at(body.position, &body))
}

pub async fn histories(call: Call<HistoriesQuery>) -> Reply<HistoryPage> {
    let (app, options, query) = (call.app, call.options, call.request);
    let (size, prefix) = (
        page_size(query.page_size)?,
        query.prefix.unwrap_or_default(),
    );
    call.caller.check(Role::Read, &prefix)?;
    let (service, _) = service_for_read(&app, &options, query.consistency).await?;
    let unix_ms = unix_ms();
    build_listing(&app, service, options.deadline(), move |table| {
        let all = table.histories(&prefix, query.cursor.as_ref());
        let all = all.map(|(lock, history)| HistorySummary {
            lock: lock.clone(),
            last_hold: history
                .holds
                .back()
                .map(|it| bodies::recorded_hold(it, table.clock())),
            last_success_unix_ms: history.last_success_unix_ms(),
        });
        let (histories, has_more) = fill_page(all, size, |_| (1, 0));
        let page = HistoryPage {
            next_cursor: histories
                .last()
                .filter(|_| has_more)
                .map(|it| it.lock.clone()),
            histories,
            unix_ms,
            position: table.last_position(),
        };
        Json::at(page.position, &page)
    })
    .await
}

pub async fn forget(call: Call<ForgetRequest>) -> Reply<ForgetResponse> {
    let ForgetRequest { lock, run } = call.request.clone();
    call.caller.check(Role::Admin, lock.as_str())?;
    call.require_version(ModelVersion::V9).await?;
    let what = match &run {
        Some(run) => format!("forget the run {run} of {lock}"),
        None => format!("delete the history of {lock}"),
    };
    let command = Command::Forget { lock, run };
    let forgotten = log_outcome(call.caller.name(), &what, call.propose(&command)).await?;
    let (Response::Forgotten { existed }, position) = forgotten else {
        return Err(unexpected(&command));
    };
    Ok(Json::at(position, &ForgetResponse { existed, position }))
}

/// Answers from this node's state, so that the alert also works while the cluster has no majority. These series have a
/// route of their own, because they name locks.
pub async fn job_metrics(call: Call<JobMetricsQuery>) -> Result<impl IntoResponse, Failure> {
    let prefix = call.request.prefix.clone().unwrap_or_default();
    call.caller.check(Role::Read, &prefix)?;
    let (service, deadline) = (call.service()?, call.options.deadline());
    let text = build_listing(&call.app, service, deadline, move |table| {
        render(table, &prefix)
    });
    Ok(([(header::CONTENT_TYPE, CONTENT_TYPE)], text.await??))
}

fn render(table: &LockTable, prefix: &str) -> Result<String, Failure> {
    if table.histories(prefix, None).nth(MAX_SERIES).is_some() {
        let why = format!(
            "more than {MAX_SERIES} locks with this prefix have a history; send a longer one"
        );
        return Err(invalid_field("prefix", why));
    }
    let mut text = format!(
        "# HELP {LAST_SUCCESS} When a holder of the lock last reported a success, in Unix time; 0 if none has.\n\
         # TYPE {LAST_SUCCESS} gauge\n"
    );
    for (lock, history) in table.histories(prefix, None) {
        // A name has no line ends.
        let label = lock.as_str().replace('\\', r"\\").replace('"', "\\\"");
        let seconds = history.last_success_unix_ms().unwrap_or(0) / 1_000;
        writeln!(text, "{LAST_SUCCESS}{{lock=\"{label}\"}} {seconds}")
            .map_err(|error| Failure::internal(&error))?;
    }
    Ok(text)
}
