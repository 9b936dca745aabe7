//! The histories of a [`FakeCluster`](super::FakeCluster). They keep all holds, and have no dates.

use std::collections::BTreeMap;

use lock_api::{
    EndReason, ErrorCode, FinishRequest, HistoryResponse, JobHealth, JobResult, LockName, Once,
    Position, Problem, RecordedHold, RunName, RunState, RunView,
};

/// The holds of each lock, oldest first.
#[derive(Default)]
pub(super) struct FakeJobs(BTreeMap<String, Vec<RecordedHold>>);

impl FakeJobs {
    fn newest_first(&self, lock: &LockName) -> impl Iterator<Item = &RecordedHold> {
        self.0.get(lock.as_str()).into_iter().flatten().rev()
    }

    /// The state of the run's last attempt, without those that were cancelled or have a fencing token from `before` on.
    pub(super) fn run(&self, lock: &LockName, run: &RunName, before: u64) -> Option<RunView> {
        let last = self.newest_first(lock).find(|hold| {
            hold.run.as_ref() == Some(run)
                && hold.end != Some(EndReason::Cancel)
                && hold.token.0 < before
        })?;
        let state = match (last.result, &last.end) {
            (Some(JobResult::Succeeded), _) => RunState::Succeeded,
            (Some(JobResult::Failed), _) => RunState::Failed,
            (None, Some(_)) => RunState::Unfinished,
            (None, None) => RunState::Running,
        };
        Some(RunView {
            state,
            attempts: last.attempt?,
            token: last.token,
        })
    }

    /// Refuses a request that must not try its run.
    pub(super) fn check(&self, lock: &LockName, once: &Once) -> Result<(), Box<Problem>> {
        let Some(last) = self.run(lock, &once.run, u64::MAX) else {
            return Ok(());
        };
        let code = match last.state {
            RunState::Running => return Ok(()),
            RunState::Succeeded => ErrorCode::RunDone,
            RunState::Failed if !once.retry_failed => ErrorCode::RunFailed,
            _ if last.attempts >= once.max_attempts => ErrorCode::RunFailed,
            _ => return Ok(()),
        };
        let detail = format!("attempt {} of the run: {}", last.attempts, last.state);
        Err(Box::new(Problem::new(code, detail)))
    }

    /// Adds a hold, unless its request was a repeat.
    pub(super) fn begin(&mut self, lock: &LockName, hold: RecordedHold) {
        let holds = self.0.entry(lock.to_string()).or_default();
        if holds.last().is_none_or(|last| last.token != hold.token) {
            holds.push(hold);
        }
    }

    pub(super) fn end(&mut self, lock: &str, how: &EndReason) {
        if let Some(hold) = self.0.get_mut(lock).and_then(|holds| holds.last_mut()) {
            hold.end.get_or_insert_with(|| how.clone());
            hold.ended_unix_ms = Some(0);
        }
    }

    pub(super) fn record_result(&mut self, request: &FinishRequest) -> Result<(), Box<Problem>> {
        let mut holds = self.0.get_mut(request.lock.as_str()).into_iter().flatten();
        let refuse = |code, detail: &str| Err(Box::new(Problem::new(code, detail)));
        match holds.find(|hold| hold.token == request.token) {
            None => refuse(
                ErrorCode::HoldNotFound,
                "the lock was not acquired as a job",
            ),
            Some(hold) if hold.end.is_none() => {
                (hold.result, hold.message) = (Some(request.result), request.message.clone());
                Ok(())
            }
            Some(hold) if hold.result == Some(request.result) => Ok(()),
            Some(_) => refuse(ErrorCode::TokenStale, "the hold has ended"),
        }
    }

    pub(super) fn history(&self, lock: LockName, run: Option<&RunName>) -> HistoryResponse {
        let is_shown = |hold: &&RecordedHold| run.is_none() || hold.run.as_ref() == run;
        let has_succeeded = |hold: &&RecordedHold| hold.result == Some(JobResult::Succeeded);
        let last_success = self.newest_first(&lock).find(has_succeeded).cloned();
        HistoryResponse {
            holds: self.newest_first(&lock).filter(is_shown).cloned().collect(),
            last_success,
            run: run.and_then(|run| self.run(&lock, run, u64::MAX)),
            lock,
            health: JobHealth::default(),
            unix_ms: 0,
            position: Position::default(),
        }
    }
}
