//! The rules for jobs: which holds are recorded, when a run may have another attempt, and what is forgotten.
//!
//! What a history says about a run changes only when an attempt ends. At that moment, the waiting requests that must not
//! try the run are refused. So a request that is granted later needs no further check.

use std::sync::Arc;

use super::Transition;
use super::lease::check_limit;
use crate::history::{HOLDS_MAX, History, RUNS_MAX, RecordedHold, RunAttempt};
use crate::recent_changes::Subject;
use crate::state::LockTable;
use crate::{
    Acquire, AcquireKind, Command, Dated, DueDate, FencingToken, HoldEnd, Job, JobResult, LeaseId,
    Limit, LockName, LockRequest, Mode, Operation, Owner, Position, Principal, Refusal, ReleasedBy,
    Report, Response, ResultMessage, RunName, RunOver, Schedule, TimeZoneName, WaitEnd,
};

impl LockTable {
    /// Takes the date from a command. This comes before the first step, so that an expiry gets this date too.
    pub(super) fn set_wall_clock(&mut self, command: &Command) {
        if let Operation::Acquire(Acquire {
            kind: AcquireKind::Job { unix_ms, .. },
            ..
        })
        | Operation::Finish { unix_ms, .. }
        | Operation::SetWallClock { unix_ms } = command.operation
            && self.has_version(command.version_of_operation())
        {
            let clock = self.clock;
            self.date = Dated { clock, unix_ms };
        }
    }

    /// The due date that the successes of later runs have announced, if there are any.
    fn due_after_later_runs(&self, lock: &LockName, schedule: Schedule) -> Option<u64> {
        let history = self
            .history(lock)
            .filter(|_| self.rules().keeps_due_date_of_later_runs())?;
        let now = self.date.at(self.clock).unix_ms;
        let holds = history.holds.iter().chain(&history.last_success);
        holds
            .filter(|hold| hold.result() == Some(JobResult::Succeeded))
            .filter_map(|hold| hold.schedule.filter(|it| it.is_later_than(schedule, now)))
            .map(|later| later.next_due_unix_ms)
            .max()
    }

    /// Whether a request for this run comes too late to reset the due date: the next run's time has come, or a later
    /// run has succeeded. A job's first request is never late.
    fn is_late(&self, lock: &LockName, schedule: Schedule) -> bool {
        let now = self.date.at(self.clock).unix_ms;
        self.rules().ignores_late_starts()
            && self
                .history(lock)
                .is_some_and(|it| it.due != DueDate::Unknown)
            && (schedule.starts.is_some_and(|it| it.next_unix_ms <= now)
                || self.due_after_later_runs(lock, schedule).is_some())
    }

    /// Sets the due date for a run that has succeeded.
    fn count_success(&mut self, lock: &LockName, schedule: Schedule) {
        let later = self.due_after_later_runs(lock, schedule);
        let is_late = self.is_late(lock, schedule);
        let next_due = schedule.next_due_unix_ms.max(later.unwrap_or(0));
        self.change_history(lock, |history| {
            history.due = match history.due {
                DueDate::Retired if is_late => DueDate::Retired,
                DueDate::At(due) if is_late || later.is_some() => DueDate::At(due.max(next_due)),
                _ => DueDate::At(next_due),
            };
        });
    }

    /// Ends the open hold in the history of a lock. Returns its run.
    fn end_open_hold(&mut self, lock: &LockName, how: HoldEnd) -> Option<RunName> {
        let ended = self.date.at(self.clock);
        // After a cancel, the client has not used the lock.
        let counts = how != HoldEnd::Released(ReleasedBy::Cancel);
        let (run, dropped) = self.change_history(lock, |history| {
            let hold = history.holds.back_mut()?;
            hold.end = Some((ended, how));
            let hold = hold.clone();
            let (token, result) = (hold.token, hold.result());
            if result == Some(JobResult::Succeeded) {
                history.last_success = Some(hold.clone());
            }
            let RunAttempt { run, number, .. } = hold.attempt?;
            let last = RunOver {
                token,
                attempts: number,
                result,
            };
            let dropped = counts.then(|| push_run(history, &run, last));
            Some((run, dropped.flatten()))
        })??;
        if counts {
            self.remove_old_run(lock, &run);
        }
        if let Some((old, last)) = dropped.filter(|_| self.rules().keeps_old_runs()) {
            self.keep_old_run(lock, &old, last);
        }
        Some(run)
    }

    /// The requests with a job that wait for a lock, oldest first.
    fn waiting_jobs(&self, lock: &LockName) -> Vec<(Position, Arc<Job>)> {
        let queues = self.locks.get(lock).into_iter();
        let places = queues.flat_map(|lock| lock.waiters.iter());
        let job = |place| Some((place, self.waits.get(&place)?.job.clone()?));
        let mut jobs: Vec<_> = places.filter_map(job).collect();
        jobs.sort_by_key(|(place, _)| *place);
        jobs
    }
}

impl Transition<'_> {
    /// Checks the lock of a new request. Returns the last attempt if the request must not try its run.
    pub(super) fn check_job(
        &self,
        job: &Job,
        locks: &[LockRequest],
    ) -> Result<Option<RunOver>, Refusal> {
        let [
            LockRequest {
                lock,
                mode: Mode::Exclusive,
            },
        ] = locks
        else {
            return Err(Refusal::JobNeedsOneLock);
        };
        Ok(self.table.refusal_for(lock, job))
    }

    /// Gives the lock of a new request a history. A request that will wait needs it now, because its grant cannot be
    /// refused later. This is the last check of a request, and its first change.
    pub(super) fn begin_history(
        &mut self,
        acquire: &Acquire,
        lock: &LockName,
    ) -> Result<(), Refusal> {
        if self.table.history(lock).is_some() {
            return Ok(());
        }
        let principal: Option<Principal> = match self.table.leases.get(&acquire.lease) {
            Some(lease) => lease.principal.clone(),
            None => self.principal.clone(),
        };
        let (all, max) = (self.table.histories.len(), self.table.settings.locks_max);
        check_limit(Limit::Histories, all as u64 + 1, max)?;
        // The lock, and its history.
        self.check_room_for_locks(0, principal.as_ref(), 2)?;
        let history = History {
            principal,
            ..History::default()
        };
        self.table.put_history(lock.clone(), Arc::new(history));
        Ok(())
    }

    /// A new request can only make its job due earlier. Only a success makes it due later.
    pub(super) fn expect_success(&mut self, job: &Job, lock: &LockName) {
        let Some(schedule) = job.schedule else { return };
        let later = self.table.due_after_later_runs(lock, schedule);
        let keeps_date = self.table.rules().keeps_announced_due_date();
        let is_announced = |due| keeps_date && schedule.starts.is_some_and(|it| it.contains(due));
        let is_late = self.table.is_late(lock, schedule);
        let amends = self.table.rules().amends_recorded_schedules();
        self.table.change_history(lock, |history| {
            if is_late {
                return;
            }
            if amends && history.due == DueDate::At(schedule.due_unix_ms()) {
                history.close_gap_before(schedule);
            }
            history.due = DueDate::At(match history.due_unix_ms() {
                Some(due) if later.is_some() || is_announced(due) => due,
                Some(due) => due.min(schedule.due_unix_ms()),
                None => later.unwrap_or(schedule.due_unix_ms()),
            });
        });
        self.record_change(Subject::History(lock.clone()));
    }

    /// A request that finds its run done sets the due date. The success may have had no dates, or those of an
    /// older schedule. Only scheduled times can show that the request is no late one.
    pub(super) fn date_done_run(&mut self, job: &Job, locks: &[LockRequest], over: RunOver) {
        let now = self.table.date.at(self.table.clock).unix_ms;
        if let (Some(schedule), [only]) = (job.schedule, locks)
            && schedule
                .starts
                .is_some_and(|it| !it.is_from_wrong_clock(now))
            && over.result == Some(JobResult::Succeeded)
            && self.table.rules().shares_dates_of_runs()
        {
            self.table.count_success(&only.lock, schedule);
            if self.table.rules().amends_recorded_schedules() {
                self.table
                    .change_history(&only.lock, |it| it.fill_in_schedule(over.token, schedule));
            }
            self.record_change(Subject::History(only.lock.clone()));
        }
    }

    pub(super) fn retire(&mut self, lock: &LockName) -> Response {
        let changed = self
            .table
            .change_history(lock, |it| it.due = DueDate::Retired);
        Response::Retired {
            existed: changed.is_some(),
        }
    }

    pub(super) fn set_time_zone(&mut self, lock: &LockName, zone: &TimeZoneName) -> Response {
        let changed = self
            .table
            .change_history(lock, |it| it.time_zone = Some(zone.clone()));
        Response::TimeZoneSet {
            existed: changed.is_some(),
        }
    }

    pub(super) fn record_grant(
        &mut self,
        job: &Job,
        lock: &LockName,
        (lease, owner): (LeaseId, &Owner),
        token: FencingToken,
    ) {
        let shares_dates = self.table.rules().shares_dates_of_runs();
        let began = self.table.date.at(self.table.clock);
        let attempt = job.once.as_ref().map(|once| {
            let last = self.table.last_attempt(lock, &once.run);
            RunAttempt {
                run: once.run.clone(),
                number: last.map_or(1, |last| last.attempts.saturating_add(1)),
                follows_failure: last.is_some_and(|it| it.result == Some(JobResult::Failed)),
            }
        });
        self.table.change_history(lock, |history| {
            let once = job.once.as_ref().filter(|_| shares_dates);
            let schedule = job.schedule.or_else(|| history.schedule_of(&once?.run));
            if history.holds.len() >= HOLDS_MAX {
                history.holds.pop_front();
            }
            history.holds.push_back(RecordedHold {
                lease,
                owner: owner.clone(),
                token,
                attempt,
                began,
                end: None,
                report: None,
                schedule,
                note: None,
            });
        });
    }

    /// Is called at the end of every hold. A recorded hold is exclusive, so it is the one that ends.
    pub(super) fn record_end(&mut self, lock: &LockName, how: HoldEnd) {
        let history = self.table.history(lock);
        let Some(hold) = history.and_then(History::open_hold) else {
            return;
        };
        // A job that was retired during its last run stays retired.
        if let (Some(JobResult::Succeeded), Some(schedule)) = (hold.result(), hold.schedule)
            && history.and_then(History::due_unix_ms).is_some()
        {
            self.table.count_success(lock, schedule);
        }
        let run = self.table.end_open_hold(lock, how);
        self.record_change(Subject::History(lock.clone()));
        let Some((last, run)) =
            run.and_then(|run| Some((self.table.last_attempt(lock, &run)?, run)))
        else {
            return;
        };
        for (place, job) in self.table.waiting_jobs(lock) {
            let once = job.once.as_ref();
            if once.is_some_and(|once| once.run == run && last.refuses(once)) {
                self.end_wait(place, WaitEnd::RunOver(last));
            }
        }
    }

    pub(super) fn finish_job(
        &mut self,
        lock: &LockName,
        id: LeaseId,
        token: FencingToken,
        report: &Report,
    ) -> Result<Response, Refusal> {
        let hold = self.table.history(lock).and_then(|it| it.hold(token));
        let hold = hold.filter(|hold| hold.lease == id);
        let hold = hold.ok_or(Refusal::HoldNotRecorded { token })?;
        if hold.end.is_some() {
            return match hold.result() {
                Some(result) if result == report.result => Ok(Response::Finished),
                Some(_) => Err(Refusal::ResultDiffers),
                None if self.table.leases.contains_key(&id) => Err(Refusal::TokenStale { token }),
                None => Err(self.missing_lease(id)),
            };
        }
        self.table.change_history(lock, |history| {
            if let Some(hold) = history.holds.back_mut() {
                hold.report = Some(report.clone());
            }
        });
        self.release_holds(id, ReleasedBy::Release, |hold| hold.token == token);
        self.end_lease_if_unused(id);
        Ok(Response::Finished)
    }

    pub(super) fn set_note(
        &mut self,
        lock: &LockName,
        id: LeaseId,
        token: FencingToken,
        note: &ResultMessage,
    ) -> Result<Response, Refusal> {
        let set = self.table.change_history(lock, |history| {
            let mut holds = history.holds.iter_mut().rev();
            let hold =
                holds.find(|it| (it.lease, it.token) == (id, token) && it.report.is_none())?;
            hold.note = Some(note.clone());
            Some(Response::Noted)
        });
        set.flatten().ok_or(Refusal::HoldNotRecorded { token })
    }

    pub(super) fn forget_all(&mut self, locks: &[LockName]) -> Response {
        let deleted = Ok(Response::Forgotten { existed: true });
        let locks = locks.iter().filter(|it| self.forget(it, None) == deleted);
        Response::ForgottenAll {
            locks: locks.cloned().collect(),
        }
    }

    pub(super) fn forget(
        &mut self,
        lock: &LockName,
        run: Option<&RunName>,
    ) -> Result<Response, Refusal> {
        let is_in_use = self.table.history(lock).is_some_and(|history| match run {
            Some(run) => history.is_running(run),
            None => history.open_hold().is_some() || !self.table.waiting_jobs(lock).is_empty(),
        });
        if is_in_use {
            return Err(Refusal::HistoryInUse { lock: lock.clone() });
        }
        let existed = match run {
            Some(run) => {
                self.table.remove_old_run(lock, run)
                    || self.table.change_history(lock, |it| remove_run(it, run)) == Some(true)
            }
            None => {
                self.table.remove_old_runs(lock);
                self.table.take_history(lock).is_some()
            }
        };
        Ok(Response::Forgotten { existed })
    }
}

/// Stores the last attempt of a run. Returns the oldest run, if the history has dropped it to make room.
fn push_run(history: &mut History, run: &RunName, last: RunOver) -> Option<(RunName, RunOver)> {
    remove_run(history, run);
    let is_full = history.runs.len() >= RUNS_MAX;
    let dropped = history.runs.pop_front_if(|_| is_full);
    history.runs.push_back((run.clone(), last));
    dropped
}

/// Returns whether the history had the run.
fn remove_run(history: &mut History, run: &RunName) -> bool {
    let before = history.runs.len();
    history.runs.retain(|(name, _)| name != run);
    history.runs.len() < before
}
