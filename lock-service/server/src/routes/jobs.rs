//! The routes for jobs: they start and finish recorded holds, and show and delete histories.

use std::fmt::Write;
use std::time::Duration;

use axum::http::header;
use axum::response::IntoResponse;
use lock_api::{
    ErrorCode, FinishRequest, FinishResponse, ForgetOldRequest, ForgetOldResponse, ForgetRequest,
    ForgetResponse, HistoriesQuery, HistoryPage, HistoryQuery, HistoryResponse, LockName,
    MAX_RUN_LEAD_MS, NoteRequest, NoteResponse, RetireRequest, RetireResponse, RunName, RunState,
    StartRequest, StartedResponse, TimeZoneRequest, TimeZoneResponse,
};
use lock_model::{
    Dated, History, Job, LockTable, Operation, Refusal, Report, Response, Schedule, ScheduledStarts,
};

use super::acquire::acquire_for;
use super::audit::{log_outcome, log_unless_done};
use super::extract::Call;
use super::leases::{fill_page, page_size};
use super::metrics::CONTENT_TYPE;
use super::schema::JobMetricsQuery;
use super::{Reply, service_for_read};
use crate::auth::Role;
use crate::cluster_clock::unix_ms;
use crate::http::job_bodies;
use crate::http::json::Json;
use crate::http::problem::{Failure, invalid_field, refused};
use crate::service::unexpected;

const LAST_SUCCESS: &str = "palisade_last_success_timestamp_seconds";
const DUE: &str = "palisade_job_due_timestamp_seconds";
/// How many jobs one scrape can have.
const MAX_SCRAPED_JOBS: usize = 10_000;
/// How many histories one request to forget old ones looks at.
const FORGET_AT_ONCE: usize = 500;

pub async fn start(call: Call<StartRequest>) -> Reply<StartedResponse> {
    let (request, once) = call.request.clone().into_parts()?;
    let (app, lock) = (call.app.clone(), call.request.lock.clone());
    call.caller.check(Role::Lock, lock.as_str())?;
    let schedule = schedule_of(&call.request);
    let service = app.service()?;
    if let Some(scheduled) = call.request.scheduled_unix_ms {
        check_lead(scheduled, majority_date(&call).await?)?;
    }
    let granted = acquire_for(call.with_request(request), Some(Job { once, schedule }))
        .await
        .map_err(|failure| service.read(|table| add_last_attempt(failure, table, &lock)))?;
    let (token, position) = (granted.token.unwrap_or_default(), granted.position);
    // This node has applied the grant. So if the history lacks the hold, the hold is over.
    let (attempt, may_follow_lost) = service
        .read(|table| {
            let attempt = table.history(&lock)?.hold(token)?.attempt.clone();
            Some((attempt, table.may_follow_lost_attempt(&lock, token)))
        })
        .ok_or_else(|| refused(&Refusal::GrantEnded { token }, position))?;
    let previous_attempt = match &attempt {
        Some(_) if may_follow_lost => Some(RunState::Unfinished),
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

async fn majority_date<T>(call: &Call<T>) -> Result<Option<u64>, Failure> {
    let (members, node) = (&call.app.verdicts.members, call.service()?.node());
    Ok(members.majority_date(node, call.options.deadline()).await)
}

/// A success would use up the run before its time has come.
fn check_lead(scheduled_unix_ms: u64, now_unix_ms: Option<u64>) -> Result<(), Failure> {
    let lead_ms = now_unix_ms.map_or(0, |now| scheduled_unix_ms.saturating_sub(now));
    if lead_ms <= MAX_RUN_LEAD_MS {
        return Ok(());
    }
    let lead = humantime::format_duration(Duration::from_mins(lead_ms.div_ceil(60_000)));
    let why = format!(
        "the run is {lead} ahead of a majority of the nodes' clocks, so it cannot start yet"
    );
    Err(invalid_field("scheduled_unix_ms", why))
}

fn schedule_of(request: &StartRequest) -> Option<Schedule> {
    let starts = request
        .scheduled_unix_ms
        .zip(request.next_scheduled_unix_ms);
    Some(Schedule {
        next_due_unix_ms: request.next_due_unix_ms?,
        starts: starts.map(|(this_unix_ms, next_unix_ms)| ScheduledStarts {
            this_unix_ms,
            next_unix_ms,
        }),
    })
}

/// The time of this state, and this node's date.
pub(super) fn now(table: &LockTable) -> Dated {
    let (clock, unix_ms) = (table.clock(), unix_ms());
    Dated { clock, unix_ms }
}

/// Tells a request whose run is over who has made the last attempt, and what it has recorded.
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
    let (token, result) = (request.token, request.result);
    let operation = Operation::Finish {
        lock: request.lock.clone(),
        lease: request.lease.id(),
        token,
        report: Report {
            result,
            message: request.message.clone(),
        },
        unix_ms: unix_ms(),
    };
    let proposed = call.propose_on_lease(&request.lease, &operation);
    let (Response::Finished, position) = proposed.await? else {
        return Err(unexpected(&operation));
    };
    let body = FinishResponse {
        token,
        result,
        position,
    };
    Ok(Json::at(position, &body))
}

pub async fn note(call: Call<NoteRequest>) -> Reply<NoteResponse> {
    let request = &call.request;
    call.caller.check(Role::Lock, request.lock.as_str())?;
    let operation = Operation::Note {
        lock: request.lock.clone(),
        lease: request.lease.id(),
        token: request.token,
        note: request.note.clone(),
    };
    let proposed = call.propose_on_lease(&request.lease, &operation);
    let (Response::Noted, position) = proposed.await? else {
        return Err(unexpected(&operation));
    };
    Ok(Json::at(position, &NoteResponse { position }))
}

pub async fn time_zone(call: Call<TimeZoneRequest>) -> Reply<TimeZoneResponse> {
    let TimeZoneRequest { lock, time_zone } = call.request.clone();
    call.caller.check(Role::Lock, lock.as_str())?;
    let operation = Operation::SetTimeZone {
        lock,
        zone: time_zone,
    };
    let (Response::TimeZoneSet { existed }, position) = call.propose(&operation).await? else {
        return Err(unexpected(&operation));
    };
    Ok(Json::at(position, &TimeZoneResponse { existed, position }))
}

pub async fn history(call: Call<HistoryQuery>) -> Reply<HistoryResponse> {
    let HistoryQuery {
        lock,
        run,
        consistency,
    } = call.request.clone();
    call.caller.check(Role::Read, lock.as_str())?;
    let (service, _) = service_for_read(&call.app, &call.options, consistency).await?;
    let date = majority_date(&call).await?.unwrap_or_else(unix_ms);
    let work = service.read(|table| table.history(&lock).map_or(0, |it| it.holds.len())) as u64;
    let build = move |table: &LockTable| view_history(table, lock, run, date);
    service
        .build_response(
            work,
            call.caller.principal(),
            call.options.deadline(),
            build,
        )
        .await
}

fn view_history(
    table: &LockTable,
    lock: LockName,
    run: Option<RunName>,
    unix_ms: u64,
) -> Json<HistoryResponse> {
    let (empty, clock) = (History::default(), table.clock());
    let now = Dated { clock, unix_ms };
    let history = table.history(&lock).unwrap_or(&empty);
    let holds = job_bodies::holds(history, now.clock).into_iter().rev();
    let last_success = history.last_success.as_ref();
    let mut health = job_bodies::health(history, now);
    health.restored_unix_ms = table.restored_unix_ms();
    let body = HistoryResponse {
        holds: holds
            .filter(|hold| run.is_none() || hold.run == run)
            .collect(),
        last_success: last_success.map(|it| job_bodies::recorded_hold(it, now.clock)),
        run: run
            .as_ref()
            .and_then(|run| job_bodies::run(table, &lock, run)),
        health,
        lock,
        unix_ms: now.unix_ms,
        position: table.last_position(),
    };
    Json::at(body.position, &body)
}

pub async fn histories(call: Call<HistoriesQuery>) -> Reply<HistoryPage> {
    let (app, options, query) = (call.app, call.options, call.request);
    let (size, prefix) = (
        page_size(query.page_size)?,
        query.prefix.unwrap_or_default(),
    );
    call.caller.check(Role::Read, &prefix)?;
    let (service, _) = service_for_read(&app, &options, query.consistency).await?;
    service
        .build_listing(call.caller.principal(), options.deadline(), move |table| {
            let (all, now) = (table.histories(&prefix, query.cursor.as_ref()), now(table));
            let all = all.map(|(lock, history)| job_bodies::summary(lock, history, now));
            let (histories, has_more) = fill_page(all, size, |_| (1, 0));
            let page = HistoryPage {
                next_cursor: histories
                    .last()
                    .filter(|_| has_more)
                    .map(|it| it.lock.clone()),
                histories,
                unix_ms: now.unix_ms,
                position: table.last_position(),
            };
            Json::at(page.position, &page)
        })
        .await
}

pub async fn forget(call: Call<ForgetRequest>) -> Reply<ForgetResponse> {
    let ForgetRequest { lock, run } = call.request.clone();
    call.caller.check(Role::Admin, lock.as_str())?;
    let what = match &run {
        Some(run) => format!("forget the run {run} of {lock}"),
        None => format!("delete the history of {lock}"),
    };
    let operation = Operation::Forget { lock, run };
    let forgotten = log_outcome(call.caller.name(), &what, call.propose(&operation)).await?;
    let (Response::Forgotten { existed }, position) = forgotten else {
        return Err(unexpected(&operation));
    };
    Ok(Json::at(position, &ForgetResponse { existed, position }))
}

pub async fn retire(call: Call<RetireRequest>) -> Reply<RetireResponse> {
    let lock = call.request.lock.clone();
    call.caller.check(Role::Admin, lock.as_str())?;
    let (what, operation) = (format!("retire the job {lock}"), Operation::Retire { lock });
    let retired = log_outcome(call.caller.name(), &what, call.propose(&operation)).await?;
    let (Response::Retired { existed }, position) = retired else {
        return Err(unexpected(&operation));
    };
    Ok(Json::at(position, &RetireResponse { existed, position }))
}

pub async fn forget_old(call: Call<ForgetOldRequest>) -> Reply<ForgetOldResponse> {
    let (request, by) = (&call.request, call.caller.name());
    call.caller.check(Role::Admin, &request.prefix)?;
    let (service, _) = service_for_read(&call.app, &call.options, None).await?;
    let mut body = service.read(|table| find_old(table, request));
    if request.dry_run == Some(true) || body.forgotten.is_empty() {
        return Ok(Json::at(body.position, &body));
    }
    // The names come first, because the outcome can stay unknown.
    for lock in &body.forgotten {
        tracing::warn!(target: "audit", by, what = format!("delete the old history of {lock}"), "requested");
    }
    // If one of the histories changes before the command is applied, it is looked at again.
    let proposed = call.propose_from(|table| {
        let mut locks = find_old(table, request).forgotten;
        locks.retain(|lock| body.forgotten.binary_search(lock).is_ok());
        Ok(Operation::ForgetAll { locks })
    });
    let what = format!("delete old histories with the prefix {:?}", request.prefix);
    let (Response::ForgottenAll { locks }, position) = log_unless_done(by, &what, proposed).await?
    else {
        return Err(unexpected(request));
    };
    let kept = Vec::from_iter(
        body.forgotten
            .iter()
            .filter(|it| locks.binary_search(it).is_err())
            .map(LockName::as_str),
    );
    tracing::warn!(target: "audit", by, what, deleted = locks.len(), ?kept, "done");
    body.kept += kept.len() as u64;
    (body.forgotten, body.position) = (locks, position);
    Ok(Json::at(position, &body))
}

/// The response to a dry run.
fn find_old(table: &LockTable, request: &ForgetOldRequest) -> ForgetOldResponse {
    let all = table.histories(&request.prefix, request.cursor.as_ref());
    let (page, has_more) = fill_page(all, FORGET_AT_ONCE, |_| (1, 0));
    let is_old = |history: &History| {
        let ended_before = |(ended, _): (Dated, _)| ended.unix_ms < request.ended_before_unix_ms;
        history
            .holds
            .back()
            .is_none_or(|last| last.end.is_some_and(ended_before))
    };
    let old = page.iter().filter(|(_, history)| is_old(history));
    let (kept, forgotten): (Vec<_>, Vec<_>) = old.partition(|(_, it)| it.due_unix_ms().is_some());
    ForgetOldResponse {
        forgotten: forgotten
            .into_iter()
            .map(|(lock, _)| LockName::clone(lock))
            .collect(),
        kept: kept.len() as u64,
        next_cursor: page
            .last()
            .filter(|_| has_more)
            .map(|(lock, _)| LockName::clone(lock)),
        position: table.last_position(),
    }
}

/// Answers from this node's state, which can be stale, so a scrape needs no majority. These series have a route of
/// their own, because they name locks.
pub async fn job_metrics(call: Call<JobMetricsQuery>) -> Result<impl IntoResponse, Failure> {
    let prefix = call.request.prefix.clone().unwrap_or_default();
    call.caller.check(Role::Read, &prefix)?;
    let only_scheduled = call.request.scheduled == Some(true);
    let (service, deadline) = (call.service()?, call.options.deadline());
    let text = service.build_listing(call.caller.principal(), deadline, move |table| {
        render(table, &prefix, only_scheduled)
    });
    Ok(([(header::CONTENT_TYPE, CONTENT_TYPE)], text.await??))
}

fn render(table: &LockTable, prefix: &str, only_scheduled: bool) -> Result<String, Failure> {
    let all = table.histories(prefix, None);
    let wanted = all.filter(|(_, it)| !only_scheduled || it.due_unix_ms().is_some());
    let jobs = Vec::from_iter(wanted.take(MAX_SCRAPED_JOBS + 1));
    if jobs.len() > MAX_SCRAPED_JOBS {
        let why = format!("more than {MAX_SCRAPED_JOBS} jobs have this prefix; send a longer one");
        return Err(invalid_field("prefix", why));
    }
    let mut text = String::new();
    let mut write_gauge = |name: &str, help: &str, date_of: fn(&History) -> Option<u64>| {
        writeln!(text, "# HELP {name} {help}\n# TYPE {name} gauge")?;
        for (lock, unix_ms) in jobs
            .iter()
            .filter_map(|(lock, it)| Some((lock, date_of(it)?)))
        {
            // A name has no line ends.
            let label = lock.as_str().replace('\\', r"\\").replace('"', "\\\"");
            writeln!(text, "{name}{{lock=\"{label}\"}} {}", unix_ms / 1_000)?;
        }
        Ok(())
    };
    let internal = |error: std::fmt::Error| Failure::internal(&error);
    let help = "When a holder of the lock last recorded a success, in Unix time; 0 if none has.";
    write_gauge(LAST_SUCCESS, help, |it| {
        it.last_success_unix_ms().or(Some(0))
    })
    .map_err(internal)?;
    let help = "When the job's next success is due, in Unix time.";
    write_gauge(DUE, help, History::effective_due_unix_ms).map_err(internal)?;
    Ok(text)
}
