//! The rules for jobs, runs and the histories of locks.

use lock_model::{StoredAcquire as Acquire, StoredCommand as Command, *};

use crate::numbers::after;
use crate::quotas::check_limit;
use crate::state::Thing;
use crate::{Answer, Specification, Wait, ensure};

const KEPT_HOLDS: usize = 100;
const KEPT_RUNS: usize = 1_000;
const QUARTER_HOUR_MS: u64 = 900_000;

fn is_attempt_of(hold: &RecordedHold, run: &RunName) -> bool {
    hold.attempt.iter().any(|attempt| attempt.run == *run)
}

fn all_holds(history: &mut History) -> impl Iterator<Item = &mut RecordedHold> {
    history.last_success.iter_mut().chain(&mut history.holds)
}

/// Lets the last run up to `time` announce `time` as the next one, if it has announced an earlier one.
fn announce(history: &mut History, time: u64, due: u64) {
    let starts = |hold: &RecordedHold| hold.schedule?.starts;
    let runs = history
        .holds
        .iter()
        .filter_map(starts)
        .map(|it| it.this_unix_ms);
    let Some(last) = runs.filter(|it| *it <= time).max() else {
        return;
    };
    for hold in all_holds(history) {
        if starts(hold).is_some_and(|it| it.this_unix_ms == last && it.next_unix_ms < time) {
            hold.schedule = Some(Schedule {
                next_due_unix_ms: due,
                starts: Some(ScheduledStarts {
                    this_unix_ms: last,
                    next_unix_ms: time,
                }),
            });
        }
    }
}

impl Specification {
    pub(crate) fn take_date(&mut self, command: &Command) {
        let unix_ms = match command {
            Command::SetDate { unix_ms } => *unix_ms,
            Command::Finish { unix_ms, .. } | Command::Start { unix_ms, .. } => *unix_ms,
            Command::StartScheduled { unix_ms, .. } if self.model_version >= 10 => *unix_ms,
            _ => return,
        };
        if self.model_version >= 9 {
            self.date = (self.clock, unix_ms);
        }
    }

    fn now(&self) -> Dated {
        let (then, unix_ms) = self.date;
        Dated {
            clock: self.clock,
            unix_ms: unix_ms.saturating_add(crate::numbers::left_ms(then, self.clock)),
        }
    }

    fn last_attempt(&self, lock: &LockName, run: &RunName) -> Option<RunOver> {
        let mut runs = self.histories.get(lock)?.runs.iter();
        let old = self.old_runs.get(&(lock.clone(), run.clone()));
        runs.find_map(|(name, last)| (name == run).then_some(*last))
            .or(old.map(|(_, last)| *last))
    }

    /// An old run loses its fencing token. It joins the lock's newest generation, unless that is too old or too large.
    fn keep_old_run(&mut self, lock: &LockName, run: RunName, last: RunOver) {
        let of_lock = self.old_runs.iter_mut().filter(|((of, _), _)| of == lock);
        let mut all = Vec::from_iter(of_lock.map(|(_, (times, _))| times));
        let full = (all.len() / 8).max(100_000);
        let newest = all.iter().map(|times| times.1).max();
        all.retain(|times| Some(times.1) == newest);
        let is_open = |(began, end): (Timestamp, Timestamp)| {
            let is_young = after(began, self.settings.run_retention_ms / 25) > self.clock;
            end == self.clock || is_young && all.len() < full
        };
        let open = all.first().map(|times| **times).filter(|it| is_open(*it));
        let at = (open.map_or(self.clock, |(began, _)| began), self.clock);
        if open.is_some() {
            all.into_iter().for_each(|times| *times = at);
        }
        let compact = RunOver {
            token: FencingToken(0),
            attempts: last.attempts.min(63),
            result: last.result,
        };
        self.old_runs.insert((lock.clone(), run), (at, compact));
    }

    pub(crate) fn expire_old_runs(&mut self) {
        let retention_ms = self.settings.run_retention_ms;
        self.old_runs
            .retain(|_, ((_, end), _)| after(*end, retention_ms) > self.clock);
    }

    /// The recorded holds of a lock that have not ended.
    fn running(&self, lock: &LockName) -> impl Iterator<Item = &RecordedHold> {
        let holds = self
            .histories
            .get(lock)
            .into_iter()
            .flat_map(|it| &it.holds);
        holds.filter(|hold| hold.end.is_none())
    }

    /// The last attempt of the job's run, if the job must not make another.
    pub(crate) fn run_over(&self, lock: &LockName, job: &Job) -> Option<RunOver> {
        let once = job.once.as_ref()?;
        let last = self.last_attempt(lock, &once.run)?;
        let may_follow = match last.result {
            None => true,
            Some(JobResult::Failed) => once.retry_failed,
            Some(JobResult::Succeeded) => false,
        };
        let is_running = self.running(lock).any(|it| is_attempt_of(it, &once.run));
        let may_try = is_running || may_follow && last.attempts < once.max_attempts;
        (!may_try).then_some(last)
    }

    /// A history counts like one more lock.
    pub(crate) fn create_history(&mut self, acquire: &Acquire) -> Result<(), Refusal> {
        let lock = &acquire.locks[0].lock;
        if self.histories.contains_key(lock) {
            return Ok(());
        }
        let all = self.histories.len() as u64 + 1;
        check_limit(Limit::Histories, all, self.settings.locks_max)?;
        let lease = self.leases.get(&acquire.lease);
        let principal = lease.map_or(&self.principal, |it| &it.principal).clone();
        if let Some(usage) = principal.as_ref().map(|it| self.usage(it)) {
            let all = usage.locks + usage.queue_places + 2;
            check_limit(Limit::LocksOfPrincipal, all, self.quota.locks_max)?;
        }
        self.histories.entry(lock.clone()).or_default().principal = principal;
        Ok(())
    }

    /// The next due dates of all later runs that have succeeded, except for runs that are still far away.
    fn later_dates(&self, lock: &LockName, own: Schedule) -> Vec<u64> {
        let (history, now) = (&self.histories[lock], self.now().unix_ms);
        let mut dates = Vec::new();
        for hold in history.last_success.iter().chain(&history.holds) {
            let (Some(other), Some(report)) = (hold.schedule, &hold.report) else {
                continue;
            };
            let is_later = if let (Some(own), Some(other)) = (own.starts, other.starts) {
                let is_near = other.this_unix_ms <= own.next_unix_ms
                    || other.this_unix_ms.saturating_sub(now) <= QUARTER_HOUR_MS;
                is_near && other.this_unix_ms >= own.next_unix_ms
            } else {
                own.next_due_unix_ms < now && own.next_due_unix_ms < other.next_due_unix_ms
            };
            if is_later && report.result == JobResult::Succeeded && self.model_version >= 11 {
                dates.push(other.next_due_unix_ms);
            }
        }
        dates
    }

    /// Whether a known job has moved on from this run.
    fn has_moved_on(&self, lock: &LockName, own: Schedule) -> bool {
        if self.model_version < 12 || self.histories[lock].due == DueDate::Unknown {
            return false;
        }
        matches!(own.starts, Some(run) if self.now().unix_ms >= run.next_unix_ms)
            || !self.later_dates(lock, own).is_empty()
    }

    /// A success sets the due date. After the success of a later run, it can only move the date on.
    fn set_next_due(&mut self, lock: &LockName, schedule: Schedule) {
        let mut dates = self.later_dates(lock, schedule);
        let has_moved_on = self.has_moved_on(lock, schedule);
        let history = self.histories.entry(lock.clone()).or_default();
        if has_moved_on && history.due == DueDate::Retired {
            return;
        }
        if let (DueDate::At(before), true) = (history.due, has_moved_on || !dates.is_empty()) {
            dates.push(before);
        }
        history.due = DueDate::At(dates.into_iter().fold(schedule.next_due_unix_ms, u64::max));
    }

    /// A request with scheduled times whose run is done sets the due date, as if it had succeeded itself.
    pub(crate) fn watch_done_job(&mut self, lock: &LockName, job: &Job, last: RunOver) {
        let counts = self.model_version >= 11 && last.result == Some(JobResult::Succeeded);
        let now = self.now().unix_ms;
        let is_near = |it: ScheduledStarts| it.this_unix_ms.saturating_sub(now) <= QUARTER_HOUR_MS;
        if let Some(schedule) = job
            .schedule
            .filter(|it| counts && it.starts.is_some_and(is_near))
        {
            self.set_next_due(lock, schedule);
            for hold in all_holds(self.histories.entry(lock.clone()).or_default()) {
                if self.model_version >= 12 && hold.token == last.token && hold.schedule.is_none() {
                    hold.schedule = Some(schedule);
                }
            }
            self.note_change(Thing::History(lock.clone()));
        }
    }

    /// The job is due when this run is, unless it is due before, the run has its date, or a later run has succeeded.
    pub(crate) fn watch_job(&mut self, lock: &LockName, job: &Job) {
        let Some(schedule) = job.schedule else { return };
        self.note_change(Thing::History(lock.clone()));
        if self.has_moved_on(lock, schedule) {
            return;
        }
        let later = self.later_dates(lock, schedule).into_iter().max();
        let history = self.histories.entry(lock.clone()).or_default();
        let mut due = i128::from(schedule.next_due_unix_ms);
        if let Some(starts) = schedule
            .starts
            .filter(|it| it.this_unix_ms < it.next_unix_ms)
        {
            due += i128::from(starts.this_unix_ms) - i128::from(starts.next_unix_ms);
        }
        let due = u64::try_from(due).unwrap_or(0);
        if let (Some(run), 12..) = (schedule.starts, self.model_version)
            && history.due == DueDate::At(due)
        {
            announce(history, run.this_unix_ms, due);
        }
        let has_own_date = matches!(
            (history.due, schedule.starts, self.model_version),
            (DueDate::At(at), Some(run), 11..) if run.this_unix_ms <= at && at < run.next_unix_ms
        );
        if !has_own_date
            && !matches!(history.due, DueDate::At(earlier) if earlier < due || later.is_some())
        {
            history.due = DueDate::At(later.unwrap_or(due));
        }
    }

    pub(crate) fn retire(&mut self, lock: &LockName) -> Answer {
        let history = self.histories.get_mut(lock);
        let existed = history.map(|it| it.due = DueDate::Retired).is_some();
        Ok(Response::Retired { existed })
    }

    pub(crate) fn note(
        &mut self,
        lock: &LockName,
        id: LeaseId,
        token: FencingToken,
        note: &ResultMessage,
    ) -> Answer {
        let history = self.histories.get_mut(lock).into_iter();
        let hold = history
            .flat_map(|it| &mut it.holds)
            .filter(|hold| hold.report.is_none())
            .find(|hold| (hold.lease, hold.token) == (id, token))
            .ok_or(Refusal::HoldNotRecorded { token })?;
        hold.note = Some(note.clone());
        Ok(Response::Noted)
    }

    pub(crate) fn begin_job(&mut self, id: LeaseId, granted: &Granted, job: &Job) {
        let (Grant { lock, token, .. }, began) = (&granted.grants[0], self.now());
        let attempt = job.once.clone().map(|Once { run, .. }| {
            let last = self.last_attempt(lock, &run);
            RunAttempt {
                number: last.map_or(0, |last| last.attempts).saturating_add(1),
                follows_failure: last.and_then(|last| last.result) == Some(JobResult::Failed),
                run,
            }
        });
        let history = self.histories.entry(lock.clone()).or_default();
        let mut schedule = job.schedule;
        if let Some(once) = job.once.as_ref().filter(|_| self.model_version >= 11) {
            for earlier in history
                .holds
                .iter()
                .rev()
                .filter(|it| is_attempt_of(it, &once.run))
            {
                schedule = schedule.or(earlier.schedule);
            }
        }
        history.holds.push_back(RecordedHold {
            token: *token,
            lease: id,
            owner: self.leases[&id].owner.clone(),
            began,
            attempt,
            report: None,
            end: None,
            note: None,
            schedule,
        });
        let surplus = history.holds.len().saturating_sub(KEPT_HOLDS);
        history.holds.drain(..surplus);
    }

    /// Notes the end of a hold, if it is recorded. Then refuses the waiting requests that must not try their runs.
    pub(crate) fn end_job(&mut self, lock: &LockName, token: FencingToken, how: HoldEnd) {
        let now = self.now();
        let Some(history) = self.histories.get_mut(lock) else {
            return;
        };
        let Some(hold) = history.holds.iter_mut().find(|it| it.token == token) else {
            return;
        };
        hold.end = Some((now, how));
        let result = hold.report.as_ref().map(|report| report.result);
        let is_retired = history.due == DueDate::Retired;
        let success = (result == Some(JobResult::Succeeded)).then(|| hold.clone());
        let was_used = how != HoldEnd::Released(ReleasedBy::Cancel);
        if let Some(RunAttempt { run, number, .. }) = hold.attempt.clone().filter(|_| was_used) {
            history.runs.retain(|(name, _)| *name != run);
            let last = RunOver {
                attempts: number,
                result,
                token,
            };
            history.runs.push_back((run.clone(), last));
            let surplus = history.runs.len().saturating_sub(KEPT_RUNS);
            let dropped = Vec::from_iter(history.runs.drain(..surplus));
            self.old_runs.remove(&(lock.clone(), run));
            for (run, last) in dropped {
                if self.model_version >= 13 {
                    self.keep_old_run(lock, run, last);
                }
            }
        }
        if let Some(hold) = success {
            if let Some(schedule) = hold.schedule.filter(|_| !is_retired) {
                self.set_next_due(lock, schedule);
            }
            self.histories.entry(lock.clone()).or_default().last_success = Some(hold);
        }
        self.note_change(Thing::History(lock.clone()));
        let over = |wait: &Wait| Some((wait.place, self.run_over(lock, wait.job.as_ref()?)?));
        let refused: Vec<_> = self.waiters(lock).into_iter().filter_map(over).collect();
        for (place, last) in refused {
            self.end_wait(place, WaitEnd::RunOver(last));
        }
    }

    pub(crate) fn finish(
        &mut self,
        lock: &LockName,
        id: LeaseId,
        token: FencingToken,
        report: &Report,
    ) -> Answer {
        let lost = match self.leases.get(&id) {
            Some(_) => Refusal::TokenStale { token },
            None => self.missing_lease(id),
        };
        let history = self.histories.get_mut(lock).into_iter();
        let hold = history
            .flat_map(|it| it.holds.iter_mut().chain(&mut it.last_success))
            .find(|hold| (hold.lease, hold.token) == (id, token))
            .ok_or(Refusal::HoldNotRecorded { token })?;
        if let Some(earlier) = &hold.report {
            ensure(earlier.result == report.result, Refusal::ResultDiffers)?;
            return Ok(Response::Finished);
        }
        ensure(hold.end.is_none(), lost)?;
        hold.report = Some(report.clone());
        self.end_holds(id, ReleasedBy::Release, |name, _| name == lock);
        self.end_if_unused(id);
        Ok(Response::Finished)
    }

    pub(crate) fn forget_all(&mut self, named: &[LockName]) -> Answer {
        let mut locks = Vec::new();
        for lock in named {
            if self.histories.contains_key(lock) && self.forget(lock, &None).is_ok() {
                locks.push(lock.clone());
            }
        }
        Ok(Response::ForgottenAll { locks })
    }

    pub(crate) fn forget(&mut self, lock: &LockName, run: &Option<RunName>) -> Answer {
        let in_use = Refusal::HistoryInUse { lock: lock.clone() };
        let Some(run) = run else {
            let has_waiters = self.waiters(lock).iter().any(|wait| wait.job.is_some());
            ensure(!has_waiters && self.running(lock).count() == 0, in_use)?;
            let existed = self.histories.remove(lock).is_some();
            self.old_runs.retain(|(of, _), _| of != lock);
            return Ok(Response::Forgotten { existed });
        };
        ensure(!self.running(lock).any(|it| is_attempt_of(it, run)), in_use)?;
        let existed = self.last_attempt(lock, run).is_some();
        self.old_runs.remove(&(lock.clone(), run.clone()));
        if let Some(history) = self.histories.get_mut(lock) {
            history.runs.retain(|(name, _)| name != run);
        }
        Ok(Response::Forgotten { existed })
    }
}
