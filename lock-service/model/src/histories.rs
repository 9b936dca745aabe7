//! Finds and changes the histories in the table, and keeps their share of quotas and memory up to date.

use std::ops::Bound;
use std::sync::Arc;

use crate::{History, Job, LockName, LockTable, RunName, RunOver, Timestamp};

impl LockTable {
    pub fn history(&self, lock: &LockName) -> Option<&History> {
        self.histories.get(lock).map(Arc::as_ref)
    }

    /// The histories of the locks whose names have this prefix and come after `after`, sorted by name.
    pub fn histories<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a LockName>,
    ) -> impl Iterator<Item = (&'a LockName, &'a History)> {
        let from = match after.map(LockName::as_str) {
            Some(after) if after >= prefix => Bound::Excluded(after),
            _ => Bound::Included(prefix),
        };
        self.histories
            .range::<_, str>((from, Bound::Unbounded))
            .take_while(move |(name, _)| name.as_str().starts_with(prefix))
            .map(|(name, history)| (name, history.as_ref()))
    }

    /// How the last attempt of a run has ended, according to the history or the old runs.
    pub fn last_attempt(&self, lock: &LockName, run: &RunName) -> Option<RunOver> {
        let recent = self.history(lock)?.last_attempt(run);
        recent.or_else(|| self.old_runs.find(lock, run).map(|(_, last)| last))
    }

    /// Why this job must not try its run. While an attempt runs, a request waits for its result.
    pub(crate) fn refusal_for(&self, lock: &LockName, job: &Job) -> Option<RunOver> {
        let once = job.once.as_ref()?;
        let last = self.last_attempt(lock, &once.run)?;
        (!self.history(lock)?.is_running(&once.run) && last.refuses(once)).then_some(last)
    }

    /// The date that a hold would get at this time of the cluster clock; `None` if there is no history to need it.
    pub fn unix_ms_at(&self, clock: Timestamp) -> Option<u64> {
        (!self.histories.is_empty()).then(|| self.date.at(clock).unix_ms)
    }

    pub(crate) fn put_history(&mut self, lock: LockName, history: Arc<History>) {
        self.index_history(&lock, &history);
        self.histories.insert(lock, history);
    }

    pub(crate) fn index_history(&mut self, lock: &LockName, history: &History) {
        let principal = history.principal.as_ref();
        let bytes = history.bytes(lock);
        self.memory.add(principal, bytes);
        self.history_memory.add(principal, bytes);
        self.change_usage(principal, |usage| usage.locks += 1);
    }

    pub(crate) fn take_history(&mut self, lock: &LockName) -> Option<Arc<History>> {
        let history = self.histories.remove(lock)?;
        let principal = history.principal.as_ref();
        let bytes = history.bytes(lock);
        self.memory.remove(principal, bytes);
        self.history_memory.remove(principal, bytes);
        self.change_usage(principal, |usage| usage.locks -= 1);
        Some(history)
    }

    /// Changes the history of a lock, if it has one.
    pub(crate) fn change_history<R>(
        &mut self,
        lock: &LockName,
        change: impl FnOnce(&mut History) -> R,
    ) -> Option<R> {
        let mut history = self.take_history(lock)?;
        let result = change(Arc::make_mut(&mut history));
        self.put_history(lock.clone(), history);
        Some(result)
    }
}
