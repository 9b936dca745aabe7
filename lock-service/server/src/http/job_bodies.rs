//! Turns histories into the bodies of responses, and finds what is wrong with a job: it is overdue, it hangs, or it has
//! missed a run.

use std::collections::{BTreeMap, BTreeSet};

use lock_api::{
    HistorySummary, JobHealth, JobResult, LockName, RecordedHold, RunName, RunState, RunView,
};
use lock_model::{Dated, DueDate, History, HoldEnd, LockTable, Timestamp};

use super::bodies::{lease_end, release_reason};

/// A job without a due date does not count as hanging before this time.
const SHORTEST_HANG_MS: u64 = 3_600_000;

pub fn summary(lock: &LockName, history: &History, now: Dated) -> HistorySummary {
    HistorySummary {
        lock: lock.clone(),
        last_hold: history.holds.back().map(|it| recorded_hold(it, now.clock)),
        last_success_unix_ms: history.last_success_unix_ms(),
        health: health(history, now),
    }
}

pub fn health(history: &History, now: Dated) -> JobHealth {
    let due = history.effective_due_unix_ms();
    let overdue = due.is_some_and(|due| due < now.unix_ms);
    let is_hanging = |hold: &lock_model::RecordedHold| match due {
        // A run that has begun after its due date gets the usual time.
        Some(due) if hold.began.unix_ms <= due => overdue,
        Some(_) if !overdue => false,
        _ => {
            let successes = history
                .holds
                .iter()
                .filter(|it| it.result() == Some(JobResult::Succeeded));
            let slowest_ms = successes.map(|it| duration_ms(it, now.clock)).max();
            duration_ms(hold, now.clock) > SHORTEST_HANG_MS.max(2 * slowest_ms.unwrap_or(0))
        }
    };
    let mut health = JobHealth::default();
    (health.due_unix_ms, health.overdue) = (due, overdue);
    health.hanging = history.open_hold().is_some_and(is_hanging);
    health.retired = history.due == DueDate::Retired;
    health.time_zone.clone_from(&history.time_zone);
    health
}

/// The holds of a history, oldest first. Only their dates tell of missed runs, because the cluster knows no schedule.
pub fn holds(history: &History, clock: Timestamp) -> Vec<RecordedHold> {
    let mut holds = Vec::from_iter(history.holds.iter().map(|it| recorded_hold(it, clock)));
    // A repair can come after later runs, so runs are compared in the order of their scheduled times.
    let announced = BTreeMap::from_iter(
        holds
            .iter()
            .filter_map(|it| it.scheduled_unix_ms.zip(it.next_scheduled_unix_ms)),
    );
    let mut seen = BTreeSet::new();
    let mut before: Option<&RecordedHold> = None;
    for hold in holds.iter_mut().filter(|it| it.next_due_unix_ms.is_some()) {
        let is_first_attempt = hold.scheduled_unix_ms.is_none_or(|it| seen.insert(it));
        let is_missed = before.is_some_and(|before| is_run_missed(before, hold, &announced));
        hold.follows_missed_run = (is_first_attempt && is_missed).then_some(true);
        before = Some(hold);
    }
    holds
}

/// `announced` has the next scheduled time for the time of each run.
fn is_run_missed(
    before: &RecordedHold,
    hold: &RecordedHold,
    announced: &BTreeMap<u64, u64>,
) -> bool {
    match before.scheduled_unix_ms.and(hold.scheduled_unix_ms) {
        Some(time) => announced
            .range(..time)
            .next_back()
            .is_some_and(|(_, next)| *next < time),
        None => {
            let is_same_run = hold.run.is_some() && hold.run == before.run;
            !is_same_run && Some(hold.began_unix_ms) > before.next_due_unix_ms
        }
    }
}

fn duration_ms(hold: &lock_model::RecordedHold, clock: Timestamp) -> u64 {
    let ended = hold.end.map_or(clock, |(ended, _)| ended.clock);
    hold.began.clock.ms_until(ended)
}

/// `clock` is the time of the state.
pub fn recorded_hold(hold: &lock_model::RecordedHold, clock: Timestamp) -> RecordedHold {
    let ended = hold.end.map(|(ended, _)| ended);
    let starts = hold.schedule.and_then(|it| it.starts);
    RecordedHold {
        owner: hold.owner.named(),
        lease_id: hold.lease,
        token: hold.token,
        run: hold.run().cloned(),
        attempt: hold.attempt.as_ref().map(|attempt| attempt.number),
        began_unix_ms: hold.began.unix_ms,
        ended_unix_ms: ended.map(|ended| ended.unix_ms),
        duration_ms: duration_ms(hold, clock),
        end: hold.end.map(|(_, how)| match how {
            HoldEnd::Released(by) => release_reason(by),
            HoldEnd::LeaseEnded(how) => lease_end(how),
        }),
        result: hold.result(),
        message: hold.report.as_ref().and_then(|it| it.message.clone()),
        note: hold.note.clone(),
        next_due_unix_ms: hold.schedule.map(|it| it.next_due_unix_ms),
        scheduled_unix_ms: starts.map(|it| it.this_unix_ms),
        next_scheduled_unix_ms: starts.map(|it| it.next_unix_ms),
        follows_missed_run: None,
    }
}

pub fn run(table: &LockTable, lock: &LockName, run: &RunName) -> Option<RunView> {
    let history = table.history(lock)?;
    if let Some(hold) = history.open_hold().filter(|_| history.is_running(run)) {
        return Some(RunView {
            state: RunState::Running,
            attempts: hold.attempt.as_ref()?.number,
            token: hold.token,
        });
    }
    let last = table.last_attempt(lock, run)?;
    Some(RunView {
        state: match last.result {
            Some(JobResult::Succeeded) => RunState::Succeeded,
            Some(JobResult::Failed) => RunState::Failed,
            None => RunState::Unfinished,
        },
        attempts: last.attempts,
        token: last.token,
    })
}
