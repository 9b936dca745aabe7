//! The data of the console's pages of jobs: which jobs come first, the marks for their last runs, and their holds.

use lock_api::{HoldState, JobHealth, LockName, RecordedHold};
use lock_model::{Dated, History};
use serde::Serialize;
use serde_json::{Value, json};

use crate::http::job_bodies::{health, holds, recorded_hold};

/// How many runs a row shows.
const MAX_MARKS: usize = 20;

/// In the order of the page.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
enum Trouble {
    Hanging,
    Overdue,
    Failed,
}

#[derive(Clone, Copy, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Mark {
    Succeeded,
    Failed,
    Unfinished,
    Running,
    /// A hold without a run was released without a result.
    Released,
    /// One run or more.
    Missed,
}

pub(super) fn page<'a>(
    jobs: impl Iterator<Item = (&'a LockName, &'a History)>,
    searched: &str,
    now: Dated,
    max_rows: usize,
) -> Value {
    let mut jobs = Vec::from_iter(jobs.map(|(lock, history)| {
        let health = health(history, now);
        (find_trouble(history, &health, now), health, lock, history)
    }));
    jobs.sort_by_key(|(trouble, health, lock, _)| {
        let is_exact = lock.as_str().eq_ignore_ascii_case(searched);
        (
            !is_exact,
            trouble.is_none(),
            *trouble,
            health.due_unix_ms.is_none(),
        )
    });
    let count = |trouble| jobs.iter().filter(|it| it.0 == Some(trouble)).count();
    let rows = jobs
        .iter()
        .take(max_rows)
        .map(|(trouble, health, lock, history)| {
            let holds = holds(history, now.clock);
            let mut job = describe_job(history, health);
            job["lock"] = json!(lock);
            job["last_hold"] = json!(holds.last().map(describe_hold));
            json!({"trouble": trouble, "job": job, "runs": marks(&holds, health, now)})
        });
    json!({
        "all": jobs.len(),
        "hanging": count(Trouble::Hanging),
        "overdue": count(Trouble::Overdue),
        "failed": count(Trouble::Failed),
        "unix_ms": now.unix_ms,
        "rows": Vec::from_iter(rows),
    })
}

/// One job with its holds, newest first.
pub(super) fn job_page(history: &History, now: Dated) -> Value {
    let mut job = describe_job(history, &health(history, now));
    job["holds"] = holds(history, now.clock)
        .iter()
        .rev()
        .map(describe_hold)
        .collect();
    job["unix_ms"] = json!(now.unix_ms);
    job
}

fn describe_job(history: &History, health: &JobHealth) -> Value {
    let mut job = json!(health);
    job["last_success_unix_ms"] = json!(history.last_success_unix_ms());
    job
}

fn describe_hold(hold: &RecordedHold) -> Value {
    let (state, cause) = HoldState::of(hold).words();
    let mut shown = json!(hold);
    shown["state"] = json!(state);
    shown["cause"] = json!(cause);
    shown
}

fn find_trouble(history: &History, health: &JobHealth, now: Dated) -> Option<Trouble> {
    let mut newest_first = history.holds.iter().rev();
    match newest_first.find_map(|hold| mark_of(&recorded_hold(hold, now.clock))) {
        _ if health.hanging => Some(Trouble::Hanging),
        _ if health.overdue => Some(Trouble::Overdue),
        Some(Mark::Failed | Mark::Unfinished) if !health.retired => Some(Trouble::Failed),
        _ => None,
    }
}

fn mark_of(hold: &RecordedHold) -> Option<Mark> {
    Some(match HoldState::of(hold) {
        HoldState::Running => Mark::Running,
        HoldState::Succeeded => Mark::Succeeded,
        HoldState::Failed | HoldState::NotStarted => Mark::Failed,
        HoldState::Unfinished(_) => Mark::Unfinished,
        HoldState::Released => Mark::Released,
        HoldState::Cancelled => return None,
    })
}

/// Oldest first. The last attempt of a run stands for the run.
fn marks(holds: &[RecordedHold], health: &JobHealth, now: Dated) -> Vec<Value> {
    let mut marks: Vec<(Mark, Option<&RecordedHold>)> = Vec::new();
    for hold in holds {
        if hold.follows_missed_run == Some(true) {
            marks.push((Mark::Missed, None));
        }
        if let Some(mark) = mark_of(hold) {
            marks.pop_if(|(_, last)| {
                hold.run.is_some() && last.is_some_and(|it| it.run == hold.run)
            });
            marks.push((mark, Some(hold)));
        }
    }
    // A repair of an older run can be the last hold.
    let begun = holds
        .iter()
        .filter(|it| it.next_due_unix_ms.is_some() && it.scheduled_unix_ms <= Some(now.unix_ms));
    let next_due = begun
        .max_by_key(|it| it.scheduled_unix_ms)
        .and_then(|it| it.next_due_unix_ms);
    if health.overdue && next_due.is_none_or(|due| due < now.unix_ms) {
        marks.push((Mark::Missed, None));
    }
    let last = marks.iter().skip(marks.len().saturating_sub(MAX_MARKS));
    last.map(|(mark, hold)| {
        let (run, began) = (hold.map(|it| &it.run), hold.map(|it| it.began_unix_ms));
        json!({"state": mark, "run": run, "began_unix_ms": began})
    })
    .collect()
}
