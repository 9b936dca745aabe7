//! The data of the console's page of jobs: which jobs come first, and the marks for their last runs.

use lock_api::{EndReason, JobResult, LockName, RecordedHold};
use lock_model::{Dated, History};
use serde::Serialize;
use serde_json::{Value, json};

use crate::http::job_bodies::{health, holds, recorded_hold, summary};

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
    now: Dated,
    max_rows: usize,
) -> Value {
    let mut jobs = Vec::from_iter(jobs.map(|(lock, it)| (find_trouble(it, now), lock, it)));
    jobs.sort_by_key(|(trouble, _, it)| (trouble.is_none(), *trouble, it.due_unix_ms().is_none()));
    let count = |trouble| jobs.iter().filter(|it| it.0 == Some(trouble)).count();
    let rows = jobs.iter().take(max_rows).map(|(trouble, lock, history)| {
        json!({"trouble": trouble, "job": summary(lock, history, now), "runs": marks(history, now)})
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

fn find_trouble(history: &History, now: Dated) -> Option<Trouble> {
    let health = health(history, now);
    let mut newest_first = history.holds.iter().rev();
    match newest_first.find_map(|hold| mark_of(&recorded_hold(hold, now.clock))) {
        _ if health.hanging => Some(Trouble::Hanging),
        _ if health.overdue => Some(Trouble::Overdue),
        Some(Mark::Failed | Mark::Unfinished) if !health.retired => Some(Trouble::Failed),
        _ => None,
    }
}

/// `None` for a grant that its client has cancelled without a reason, as it does when it gives up waiting.
fn mark_of(hold: &RecordedHold) -> Option<Mark> {
    Some(match (hold.result, &hold.end) {
        (Some(JobResult::Succeeded), _) => Mark::Succeeded,
        (Some(JobResult::Failed), _) => Mark::Failed,
        (None, None) => Mark::Running,
        (None, Some(EndReason::Cancel)) => hold.note.as_ref().map(|_| Mark::Failed)?,
        // A holder that releases with a note says why it has no result. `palisade release` revokes its lease instead.
        (None, Some(EndReason::Release)) if hold.note.is_some() => Mark::Unfinished,
        (None, Some(EndReason::Release | EndReason::Revoke | EndReason::LeaseRevoked))
            if hold.run.is_none() =>
        {
            Mark::Released
        }
        (None, Some(_)) => Mark::Unfinished,
    })
}

/// Oldest first. The last attempt of a run stands for the run.
fn marks(history: &History, now: Dated) -> Vec<Value> {
    let holds = holds(history, now.clock);
    let mut marks: Vec<(Mark, Option<&RecordedHold>)> = Vec::new();
    for hold in &holds {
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
    let next_due = holds.iter().rev().find_map(|hold| hold.next_due_unix_ms);
    if health(history, now).overdue && next_due.is_none_or(|due| due < now.unix_ms) {
        marks.push((Mark::Missed, None));
    }
    let last = marks.iter().skip(marks.len().saturating_sub(MAX_MARKS));
    last.map(|(mark, hold)| {
        let (run, began) = (hold.map(|it| &it.run), hold.map(|it| it.began_unix_ms));
        json!({"state": mark, "run": run, "began_unix_ms": began})
    })
    .collect()
}
