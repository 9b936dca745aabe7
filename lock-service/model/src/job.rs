//! What commands, events and refusals say about a job. The encodings are disk formats.

use std::cmp::Ordering;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{FencingToken, JobResult, Once, ResultMessage};

/// How far a correct wall clock may be ahead. This is a rule of model version 11, so it must not change.
const CLOCK_TOLERANCE_MS: u64 = 15 * 60_000;

/// Marks a request whose hold is recorded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    pub once: Option<Once>,
    /// Since model version 10. The normal encoding leaves the field out, so that older builds can read the job.
    #[serde(skip)]
    pub schedule: Option<Schedule>,
}

/// The dates that a request gives for its job, in milliseconds since 1970. No grant or refusal depends on them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// If this hold succeeds, the next success is due by this date.
    pub next_due_unix_ms: u64,
    pub starts: Option<ScheduledStarts>,
}

/// When this run and the next one are meant to start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduledStarts {
    pub this_unix_ms: u64,
    pub next_unix_ms: u64,
}

impl ScheduledStarts {
    pub(crate) fn is_from_wrong_clock(self, now_unix_ms: u64) -> bool {
        self.this_unix_ms > now_unix_ms.saturating_add(CLOCK_TOLERANCE_MS)
    }

    pub(crate) fn contains(self, unix_ms: u64) -> bool {
        (self.this_unix_ms..self.next_unix_ms).contains(&unix_ms)
    }
}

impl Schedule {
    /// Whether this run comes after `other`, in the same schedule. A run that skips ahead and starts far in the future
    /// does not count: it comes from a wrong clock, and machines with correct clocks must be able to replace its due date.
    pub(crate) fn is_later_than(self, other: Self, now_unix_ms: u64) -> bool {
        match self.starts.zip(other.starts) {
            Some((own, other)) => match own.this_unix_ms.cmp(&other.next_unix_ms) {
                Ordering::Less => false,
                Ordering::Equal => true,
                Ordering::Greater => !own.is_from_wrong_clock(now_unix_ms),
            },
            // An earlier due date can mean an older run or a shorter schedule. Assume an older run only if it has passed.
            None => other.next_due_unix_ms < self.next_due_unix_ms.min(now_unix_ms),
        }
    }

    /// The due date of this run: that of the next run, minus the interval between their scheduled starts. So both runs
    /// have the same time to succeed. Without scheduled starts, this is the next due date.
    pub(crate) fn due_unix_ms(self) -> u64 {
        let between = |it: ScheduledStarts| it.next_unix_ms.saturating_sub(it.this_unix_ms);
        let earlier_ms = self.starts.map_or(0, between);
        self.next_due_unix_ms.saturating_sub(earlier_ms)
    }
}

/// The result that a holder records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub result: JobResult,
    pub message: Option<ResultMessage>,
}

/// How the last attempt of a run has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RunOver {
    /// 0 for an old run, whose record has no room for it.
    pub token: FencingToken,
    /// How many attempts the run has had.
    pub attempts: u32,
    /// `None` if the attempt did not finish.
    pub result: Option<JobResult>,
}

impl RunOver {
    /// Whether this request must not make another attempt.
    pub(crate) fn refuses(self, once: &Once) -> bool {
        match self.result {
            Some(JobResult::Succeeded) => true,
            Some(JobResult::Failed) if !once.retry_failed => true,
            _ => self.attempts >= once.max_attempts,
        }
    }
}

impl fmt::Display for RunOver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self.result {
            Some(JobResult::Succeeded) => "has succeeded",
            Some(JobResult::Failed) => "has failed",
            None => "did not finish",
        };
        write!(f, "attempt {} of the run {what}", self.attempts)
    }
}
