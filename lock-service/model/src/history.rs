//! The history of a lock: its last recorded holds, and what has become of its runs. The rules are in `apply::jobs`.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::{
    FencingToken, JobResult, LeaseEnd, LeaseId, Owner, Principal, ReleasedBy, Report,
    ResultMessage, RunName, RunOver, Schedule, TimeZoneName, Timestamp,
};

/// How many holds a history keeps. This is a rule of model version 9, so it must not change.
pub const HOLDS_MAX: usize = 100;
/// How many runs a history keeps with their names. Earlier ones become old runs. This is a rule of model version 9, so
/// it must not change.
pub const RUNS_MAX: usize = 1_000;

/// By default, `palisade lock` ends a run's time up to this long before the next run, to leave time for an alert.
const TIME_FOR_ALERT_MS: u64 = 5 * 60_000;
/// The default time of a run whose interval is long enough. A shorter one is an explicit deadline, which no delay moves.
const DEFAULT_RUN_TIME_MS: u64 = 3_600_000;

/// A moment of the cluster clock, and its date. No grant or refusal depends on a date.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dated {
    pub clock: Timestamp,
    pub unix_ms: u64,
}

impl Dated {
    /// The date of a later moment, if the cluster clock has not stopped in between.
    #[must_use]
    pub fn at(self, clock: Timestamp) -> Self {
        let unix_ms = self.unix_ms.saturating_add(self.clock.ms_until(clock));
        Self { clock, unix_ms }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedHold {
    pub lease: LeaseId,
    pub owner: Owner,
    pub token: FencingToken,
    pub attempt: Option<RunAttempt>,
    pub began: Dated,
    /// `None` while the lock is held.
    pub end: Option<(Dated, HoldEnd)>,
    pub report: Option<Report>,
    /// Snapshots store this field separately, because older formats do not have it.
    #[serde(skip)]
    pub schedule: Option<Schedule>,
    /// What the holder has said besides its result. Snapshots store this field separately, too.
    #[serde(skip)]
    pub note: Option<ResultMessage>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum HoldEnd {
    Released(ReleasedBy),
    LeaseEnded(LeaseEnd),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunAttempt {
    pub run: RunName,
    /// From 1.
    pub number: u32,
    /// Whether the attempt before it has recorded a failure. Otherwise that attempt, if there is one, did not finish.
    pub follows_failure: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// The history counts as a lock against this principal's quota.
    pub principal: Option<Principal>,
    /// Oldest first. Only the last one can still be held.
    pub holds: VecDeque<RecordedHold>,
    /// The last ended attempt of each run, oldest first.
    pub runs: VecDeque<(RunName, RunOver)>,
    pub last_success: Option<RecordedHold>,
    /// Snapshots store this field separately, because older formats do not have it.
    #[serde(skip)]
    pub due: DueDate,
    /// Snapshots store this field separately, too.
    #[serde(skip)]
    pub time_zone: Option<TimeZoneName>,
}

/// When a job's next success is due.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DueDate {
    /// No request has had a [`Schedule`].
    #[default]
    Unknown,
    /// In milliseconds since 1970.
    At(u64),
    /// An administrator has said that no success is due.
    Retired,
}

/// The parts of a history that snapshot format 11 has added: its due date, and the schedule and note of each hold.
pub(crate) type HistoryAdditions = (DueDate, Vec<(Option<Schedule>, Option<ResultMessage>)>);

impl RecordedHold {
    pub fn run(&self) -> Option<&RunName> {
        self.attempt.as_ref().map(|attempt| &attempt.run)
    }

    pub fn result(&self) -> Option<JobResult> {
        self.report.as_ref().map(|report| report.result)
    }

    /// An attempt that began before its run was due gets the run's whole time, counted from its own start. It also
    /// gets the time for the alert, which only a lost run needs. Neither extends past the next scheduled time.
    fn extend_due_date(&self, due: u64) -> Option<u64> {
        let (began, schedule) = (self.began.unix_ms, self.schedule?);
        let run = schedule
            .starts
            .filter(|run| began <= due && run.contains(due))?;
        // The previous run has set `due`, possibly with a shorter time.
        let mut end = due.max(schedule.due_unix_ms());
        if end - run.this_unix_ms >= DEFAULT_RUN_TIME_MS {
            end = end.saturating_add(began.saturating_sub(run.this_unix_ms));
        }
        let reaches_next_run = end.saturating_add(TIME_FOR_ALERT_MS) >= run.next_unix_ms;
        Some(if reaches_next_run {
            run.next_unix_ms
        } else {
            end
        })
    }
}

impl History {
    pub fn due_unix_ms(&self) -> Option<u64> {
        match self.due {
            DueDate::At(unix_ms) => Some(unix_ms),
            DueDate::Unknown | DueDate::Retired => None,
        }
    }

    /// The due date that users and alerts see, which allows for an attempt in progress. No rule of the model uses it.
    pub fn effective_due_unix_ms(&self) -> Option<u64> {
        let due = self.due_unix_ms()?;
        let extended = self.open_hold().and_then(|hold| hold.extend_due_date(due));
        Some(extended.unwrap_or(due))
    }

    /// Sets the schedule of the hold with this token, unless it has one.
    pub(crate) fn fill_in_schedule(&mut self, token: FencingToken, schedule: Schedule) {
        let holds = self.holds.iter_mut().chain(&mut self.last_success);
        for hold in holds.filter(|it| it.token == token) {
            hold.schedule.get_or_insert(schedule);
        }
    }

    /// Records that no run was missed before `expected`, the run that is due. After a change of schedule, the holds of
    /// the previous run still name a time of the old schedule as the next.
    pub(crate) fn close_gap_before(&mut self, expected: Schedule) {
        let Some(time) = expected.starts.map(|it| it.this_unix_ms) else {
            return;
        };
        let times = self
            .holds
            .iter()
            .filter_map(|it| Some(it.schedule?.starts?.this_unix_ms));
        let previous = times.filter(|it| *it <= time).max();
        let holds = self.holds.iter_mut().chain(&mut self.last_success);
        for schedule in holds.filter_map(|it| it.schedule.as_mut()) {
            if let Some(starts) = &mut schedule.starts
                && Some(starts.this_unix_ms) == previous
                && starts.next_unix_ms < time
            {
                starts.next_unix_ms = time;
                schedule.next_due_unix_ms = expected.due_unix_ms();
            }
        }
    }

    pub(crate) fn has_additions(&self) -> bool {
        let mut holds = self.holds.iter().chain(&self.last_success);
        self.due != DueDate::Unknown || holds.any(|it| it.schedule.is_some() || it.note.is_some())
    }

    pub(crate) fn additions(&self) -> HistoryAdditions {
        let holds = self.holds.iter().chain(&self.last_success);
        (
            self.due,
            holds.map(|it| (it.schedule, it.note.clone())).collect(),
        )
    }

    /// Returns whether there is an addition for each hold.
    pub(crate) fn set_additions(&mut self, (due, additions): HistoryAdditions) -> bool {
        let holds = Vec::from_iter(self.holds.iter_mut().chain(&mut self.last_success));
        let is_complete = holds.len() == additions.len();
        for (hold, addition) in holds.into_iter().zip(additions) {
            (hold.schedule, hold.note) = addition;
        }
        self.due = due;
        is_complete
    }

    /// The hold that has not ended yet.
    pub fn open_hold(&self) -> Option<&RecordedHold> {
        self.holds.back().filter(|hold| hold.end.is_none())
    }

    pub fn hold(&self, token: FencingToken) -> Option<&RecordedHold> {
        let mut all = self.holds.iter().rev().chain(&self.last_success);
        all.find(|hold| hold.token == token)
    }

    /// The newest hold before this fencing token whose request was not cancelled.
    pub(crate) fn last_hold_used_before(&self, token: FencingToken) -> Option<&RecordedHold> {
        let is_cancelled = |hold: &RecordedHold| {
            matches!(hold.end, Some((_, HoldEnd::Released(ReleasedBy::Cancel))))
        };
        self.holds
            .iter()
            .rfind(|it| it.token < token && !is_cancelled(it))
    }

    pub fn last_success_unix_ms(&self) -> Option<u64> {
        let (ended, _) = self.last_success.as_ref()?.end?;
        Some(ended.unix_ms)
    }

    pub fn is_running(&self, run: &RunName) -> bool {
        self.open_hold().and_then(RecordedHold::run) == Some(run)
    }

    pub(crate) fn last_attempt(&self, run: &RunName) -> Option<RunOver> {
        let found = self.runs.iter().rfind(|(name, _)| name == run);
        found.map(|(_, last)| *last)
    }

    /// The dates of the run's last hold that has some.
    pub(crate) fn schedule_of(&self, run: &RunName) -> Option<Schedule> {
        let mut holds = self.holds.iter().rev().filter(|it| it.run() == Some(run));
        holds.find_map(|it| it.schedule)
    }
}
