//! Serves the web console: a page for people at `/`, its files, and the extra routes that only this page reads.
//!
//! The page shows names, owners and values that untrusted clients have chosen. So its content security policy allows
//! only the page's own scripts, and does not let them turn text into markup.

use std::collections::BTreeMap;

use axum::extract::State;
use axum::http::{HeaderMap, Method, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, any, get};
use axum::{Json, Router};
use lock_model::{History, LeaseSummary, LockName, LockSummary, LockTable, Mode, Owner, Timestamp};
use serde::Deserialize;
use serde_json::{Value, json};

use super::cross_origin::member_addresses;
use super::extract::{Call, UrlQuery};
use super::hints::not_found;
use super::jobs::now;
use super::locks::delay_reason;
use super::{App, console_jobs};
use crate::auth::{Caller, Role};
use crate::events::Filter;
use crate::http::problem::Failure;

/// The URL path and the content of each of these files.
macro_rules! scripts {
    ($($name:literal),* $(,)?) => {
        &[$((concat!("/console/", $name), include_str!(concat!("../console/", $name)))),*]
    };
}

const PAGE: &str = include_str!("../console/index.html");
/// The page's ES modules. It loads `console.js`, which imports the others.
const SCRIPTS: &[(&str, &str)] = scripts![
    "api.js",
    "cluster.js",
    "console.js",
    "dialogs.js",
    "dom.js",
    "events.js",
    "freshness.js",
    "health.js",
    "hottest.js",
    "jobs.js",
    "leases.js",
    "lock.js",
    "locks.js",
    "record.js",
    "refresh.js",
    "renewal.js",
    "route.js",
    "schedule.js",
    "session.js",
    "spans.js",
    "state.js",
    "stream.js",
    "timeline.js",
    "views.js",
    "widgets.js",
    "words.js",
];
const STYLE: &str = include_str!("../console/console.css");
const ICON: &str = include_str!("../console/icon.svg");
/// What `/` shows to clients other than browsers, such as curl.
const INTRODUCTION: &str = include_str!("../console/introduction.txt");

/// The maximum number of locks, leases or jobs in a response. To see other rows, people narrow their search.
const MAX_ROWS: usize = 200;
/// How many past events the page shows when it is opened.
const RECENT_EVENTS: usize = 200;
/// Bounds the work of a search, because each of many waiters can name a thousand locks.
const MAX_SEARCHED_WAITS: usize = 1_000_000;

/// The routes of the page and its files. They contain no data and need no authentication.
pub fn files() -> Router<App> {
    let mut router = Router::new();
    for &(path, script) in SCRIPTS {
        router = router.route(path, file("text/javascript", script));
    }
    router
        .route("/", any(page))
        .route("/console/console.css", file("text/css", STYLE))
        .route("/console/icon.svg", file("image/svg+xml", ICON))
}

/// The routes from which the page reads its data.
pub fn data() -> Router<App> {
    Router::new()
        .route("/console/status", get(status))
        .route("/console/events", get(events))
        .route("/console/locks", get(locks))
        .route("/console/leases", get(leases))
        .route("/console/jobs", get(jobs))
        .route("/console/job", get(job))
        .route("/console/history", get(history))
}

fn file(kind: &'static str, content: &'static str) -> MethodRouter<App> {
    let headers = [
        (header::CONTENT_TYPE, kind),
        (header::CACHE_CONTROL, "no-cache"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    get(move || async move { (headers, content) })
}

async fn page(State(app): State<App>, method: Method, uri: Uri, headers: HeaderMap) -> Response {
    let accept = headers
        .get(header::ACCEPT)
        .and_then(|accept| accept.to_str().ok());
    if !accept.is_some_and(|accept| accept.contains("text/html")) {
        return match method {
            Method::GET | Method::HEAD => {
                ([(header::VARY, "accept")], INTRODUCTION).into_response()
            }
            _ => not_found(uri).await.into_response(),
        };
    }
    // If this node fails, the page reads its data from another member, so the policy must allow the members' addresses.
    // But if the node requires access tokens, the header must not show these addresses to anonymous visitors. The
    // policy then allows all HTTP and HTTPS addresses.
    let members = if app.auth.requires_token() == Some(false) {
        member_addresses(&app).join(" ")
    } else {
        "http: https:".to_owned()
    };
    let policy = format!(
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
         connect-src 'self' {members}; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'"
    );
    let headers = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8"),
        (header::CONTENT_SECURITY_POLICY, policy.as_str()),
        (header::CACHE_CONTROL, "no-cache"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::VARY, "accept"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (headers, PAGE).into_response()
}

async fn status(State(app): State<App>, caller: Caller) -> Result<Response, Failure> {
    let table = app.started()?.table();
    Ok(Json(json!({
        // `null` if this node requires no authentication. Otherwise the caller's name, and the prefixes of the locks
        // that the caller may read and may release by force.
        "caller": match &caller {
            Caller::Anyone => Value::Null,
            Caller::TokenOwner(owner) | Caller::Workload(owner, _) => json!({
                "name": owner.name,
                "read": owner.prefixes(Role::Read).collect::<Vec<_>>(),
                "admin": owner.prefixes(Role::Admin).collect::<Vec<_>>(),
            }),
        },
        // Ranges of time end at this date, so that the browser's clock does not matter.
        "unix_ms": now(&table).unix_ms,
    }))
    .into_response())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EventFilter {
    lock: Option<LockName>,
    /// Applies if there is no `lock`.
    #[serde(default)]
    prefix: String,
}

impl UrlQuery for EventFilter {}

/// `GET /console/events`: the position after which `GET /v1/events` sends the recent events of a lock or a prefix. It is
/// as late as possible, because a busy cluster drops its oldest events before the page can ask for them.
async fn events(call: Call<EventFilter>) -> Result<Response, Failure> {
    let (app, caller, options, query) = (call.app, call.caller, call.options, call.request);
    let filter = match query.lock {
        Some(lock) => Filter::Lock(lock),
        None => Filter::Prefix(query.prefix),
    };
    caller.check(Role::Read, filter.as_str())?;
    let service = app.service()?;
    service
        .build_listing(caller.principal(), options.deadline(), move |table| {
            let (mut after, mut found) = (table.last_position(), 0);
            let mut newest_first = table.events().rev().peekable();
            while found < RECENT_EVENTS
                && let Some(event) = newest_first.next()
            {
                let matches = match &filter {
                    Filter::Lock(name) => name == event.kind.lock(),
                    Filter::Prefix(prefix) => {
                        event.kind.lock().as_str().starts_with(prefix.as_str())
                    }
                };
                if matches {
                    found += 1;
                    let earlier = newest_first.peek();
                    after = earlier.map_or(table.oldest_event_position(), |it| it.position);
                }
            }
            Json(json!({"after": after, "count": found})).into_response()
        })
        .await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Search {
    /// Text to search for in lock names, and in the owners that hold or wait. Letter case does not matter.
    #[serde(default)]
    text: String,
    #[serde(default)]
    show: Show,
}

impl UrlQuery for Search {}

#[derive(Clone, Copy, Default, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Show {
    #[default]
    All,
    /// Locks for which somebody waits.
    Waited,
    /// Locks that nobody can get for a while.
    Delayed,
}

async fn locks(call: Call<Search>) -> Result<Response, Failure> {
    let (app, caller, options, search) = (call.app, call.caller, call.options, call.request);
    caller.check_somewhere(Role::Read)?;
    let service = app.service()?;
    service
        .build_listing(caller.principal(), options.deadline(), move |table| {
            let (mut all, mut all_waited, mut all_delayed) = (0, 0, 0);
            let text = search.text.as_str();
            let waiters = find_waiters(table, text, &caller);
            let mut ranks: [Vec<Value>; 4] = Default::default();
            for lock in table.lock_summaries() {
                let waiter = waiters.get(lock.name).copied();
                let owners = || {
                    let holders = lock.holders().map(|(_, lease)| lease.owner);
                    holders.chain(waiter)
                };
                let matches = contains(lock.name.as_str(), text)
                    || owners().any(|owner| contains(owner.as_str(), text));
                if !matches || !caller.may(Role::Read, lock.name.as_str()) {
                    continue;
                }
                let waited = lock.queue_length() > 0;
                let delayed = lock.delay().is_some();
                all += 1;
                all_waited += u64::from(waited);
                all_delayed += u64::from(delayed);
                let shown = match search.show {
                    Show::All => true,
                    Show::Waited => waited,
                    Show::Delayed => delayed,
                };
                // The lock with exactly this name comes first, then those of exactly this owner, then those with waiters.
                let is_exact = |name: &str| name.eq_ignore_ascii_case(text);
                let rows = if is_exact(lock.name.as_str()) {
                    &mut ranks[0]
                } else if !text.is_empty() && owners().any(|owner| is_exact(owner.as_str())) {
                    &mut ranks[1]
                } else if waited {
                    &mut ranks[2]
                } else {
                    &mut ranks[3]
                };
                if shown && rows.len() < MAX_ROWS {
                    rows.push(lock_row(lock, waiter, table));
                }
            }
            let rows: Vec<Value> = ranks.into_iter().flatten().take(MAX_ROWS).collect();
            // `all`, `waited` and `delayed` count the locks that match the search text and that the caller may read,
            // including the locks that are not in `rows`.
            let answer =
                json!({"all": all, "waited": all_waited, "delayed": all_delayed, "rows": rows});
            Json(answer).into_response()
        })
        .await
}

/// For each lock, a waiting owner whose name contains `text`. An exact match is preferred.
fn find_waiters<'a>(
    table: &'a LockTable,
    text: &str,
    caller: &Caller,
) -> BTreeMap<LockName, &'a Owner> {
    let mut found = BTreeMap::new();
    if text.is_empty() {
        return found;
    }
    let waits = table
        .lease_summaries()
        .filter(|lease| lease.wait_count() > 0 && contains(lease.owner.as_str(), text))
        .filter_map(|lease| table.lease(lease.id).map(|view| (view.waits, lease.owner)))
        .flat_map(|(waits, owner)| {
            let requests = waits.into_iter().flat_map(|wait| wait.locks);
            requests.map(move |request| (request.lock, owner))
        })
        .filter(|(lock, _)| caller.may(Role::Read, lock.as_str()));
    for (lock, owner) in waits.take(MAX_SEARCHED_WAITS) {
        let known = found.entry(lock).or_insert(owner);
        if owner.as_str().eq_ignore_ascii_case(text) {
            *known = owner;
        }
    }
    found
}

fn lock_row(lock: LockSummary<'_>, found_waiter: Option<&Owner>, table: &LockTable) -> Value {
    let clock = table.clock();
    let first = lock.holders().next();
    // The time since the holder last renewed its lease, if this time is longer than half of the TTL.
    let silent_ms = first.and_then(|(_, lease)| {
        let silent_ms = lease.ttl_ms.checked_sub(clock.ms_until(lease.deadline))?;
        (silent_ms > lease.ttl_ms / 2).then_some(silent_ms)
    });
    json!({
        "lock": lock.name,
        "owner": first.map_or("", |(_, lease)| lease.owner.as_str()),
        "mode": lock.mode().map(Mode::name),
        "permits": lock.mode().and_then(Mode::permits),
        "limit": lock.mode().and_then(Mode::limit),
        "holders": lock.holder_count(),
        "waiting": lock.queue_length(),
        "found_waiter": found_waiter.map(|owner| owner.as_str()),
        "held_ms": first.map(|(granted_at, _)| granted_at.ms_until(clock)),
        "silent_ms": silent_ms,
        "never_expires": first.is_some_and(|(_, lease)| lease.deadline == Timestamp::NEVER),
        "delay": lock.delay().map(|delay| json!({
            "reason": delay_reason(delay.reason, table),
            "remaining_ms": clock.ms_until(delay.until),
        })),
    })
}

/// `GET /console/leases`: the leases whose owner, id or locks match.
async fn leases(call: Call<Search>) -> Result<Response, Failure> {
    let (app, caller, options, search) = (call.app, call.caller, call.options, call.request);
    caller.check(Role::Read, "")?;
    let service = app.service()?;
    service
        .build_listing(caller.principal(), options.deadline(), move |table| {
            let text = &search.text;
            let matches = |lease: &LeaseSummary<'_>| {
                contains(lease.owner.as_str(), text)
                    || lease.holds().any(|lock| contains(lock.as_str(), text))
                    || contains(&lease.id.to_string(), text)
            };
            let clock = table.clock();
            let (mut all, mut rows) = (0, Vec::new());
            for lease in table.lease_summaries().filter(matches) {
                all += 1;
                if rows.len() < MAX_ROWS {
                    rows.push(json!({
                        "lease_id": lease.id,
                        "owner": lease.owner,
                        "ttl_ms": lease.ttl_ms,
                        "remaining_ms": clock.ms_until(lease.deadline),
                        "holds": lease.holds().len(),
                        "first": lease.holds().next(),
                        "waits": lease.wait_count(),
                    }));
                }
            }
            Json(json!({"all": all, "rows": rows})).into_response()
        })
        .await
}

/// `GET /console/jobs`: the jobs whose name or last owner matches. An exact name comes first, then those in trouble.
async fn jobs(call: Call<Search>) -> Result<Response, Failure> {
    let (app, caller, options, search) = (call.app, call.caller, call.options, call.request);
    caller.check_somewhere(Role::Read)?;
    let service = app.service()?;
    service
        .build_listing(caller.principal(), options.deadline(), move |table| {
            let matches = |(lock, history): &(&LockName, &History)| {
                let owner = history.holds.back().map_or("", |it| it.owner.as_str());
                (contains(lock.as_str(), &search.text) || contains(owner, &search.text))
                    && caller.may(Role::Read, lock.as_str())
            };
            let found = table.histories("", None).filter(matches);
            Json(console_jobs::page(
                found,
                &search.text,
                now(table),
                MAX_ROWS,
            ))
            .into_response()
        })
        .await
}

#[derive(Deserialize)]
struct JobQuery {
    lock: LockName,
}

impl UrlQuery for JobQuery {}

/// `GET /console/job`: the history of one lock.
async fn job(call: Call<JobQuery>) -> Result<Response, Failure> {
    let (app, caller, options, lock) = (call.app, call.caller, call.options, call.request.lock);
    caller.check(Role::Read, lock.as_str())?;
    let service = app.service()?;
    let work = service.read(|table| table.history(&lock).map_or(0, |it| it.holds.len())) as u64;
    service
        .build_response(work, caller.principal(), options.deadline(), move |table| {
            let empty = History::default();
            let history = table.history(&lock).unwrap_or(&empty);
            Json(console_jobs::job_page(history, now(table))).into_response()
        })
        .await
}

/// Whether `text` contains `part`, ignoring the case of ASCII letters.
fn contains(text: &str, part: &str) -> bool {
    let mut parts = text.as_bytes().windows(part.len().max(1));
    part.is_empty() || parts.any(|window| window.eq_ignore_ascii_case(part.as_bytes()))
}

async fn history(State(app): State<App>, caller: Caller) -> Result<Response, Failure> {
    caller.check_somewhere(Role::Read)?;
    Ok(Json(app.last_hour.view()).into_response())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contains_ignores_case() {
        assert!(contains("jobs/Billing", "bill"));
        assert!(contains("jobs/billing", "S/BILL"));
        assert!(contains("", ""));
        assert!(!contains("", "a"));
        assert!(!contains("job", "jobs"));
    }
}
