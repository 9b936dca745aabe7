//! Keeps and expires the [old runs](crate::old_runs) of the table, and keeps their share of the memory up to date.

use std::sync::Arc;

use imbl::OrdMap;

use crate::old_runs::Generation;
use crate::{LockName, LockTable, RunName, RunOver, Timestamp};

// These are rules of model version 13, so they must not change.
/// A generation takes records for at most this part of the retention.
const GENERATIONS: u64 = 25;
/// It also stops at this many records, or at an eighth of the lock's records if that is more. Otherwise a busy job could
/// fill its memory with one generation, and a shorter retention would free nothing for long.
const FULL_GENERATION: u64 = 100_000;
/// How many generations one command deletes.
const EXPIRED_AT_ONCE: usize = 1_000;

impl LockTable {
    /// Records a run that its history has dropped.
    pub(crate) fn keep_old_run(&mut self, lock: &LockName, run: &RunName, last: RunOver) {
        let open = self.open_generation(lock);
        let open = open.and_then(|end| self.take_generation(lock, end));
        let mut generation = open.unwrap_or_else(|| Generation::new(self.clock).into());
        Arc::make_mut(&mut generation).insert(run, last);
        self.put_generation(lock, self.clock, generation);
    }

    /// The end of the lock's newest generation, if that takes another record.
    fn open_generation(&self, lock: &LockName) -> Option<Timestamp> {
        let generations = self.old_runs.by_lock.get(lock)?;
        let (end, newest) = generations.get_max()?;
        let all: u64 = generations.values().map(|it| it.records()).sum();
        let has_room = newest.records() < FULL_GENERATION.max(all / 8)
            && newest.began.ms_until(self.clock) < self.settings.run_retention_ms / GENERATIONS;
        (has_room || *end == self.clock).then_some(*end)
    }

    /// Returns whether the run had a record.
    pub(crate) fn remove_old_run(&mut self, lock: &LockName, run: &RunName) -> bool {
        let found = self.old_runs.find(lock, run);
        if let Some((end, _)) = found
            && let Some(mut generation) = self.take_generation(lock, end)
        {
            Arc::make_mut(&mut generation).remove(run);
            self.put_generation(lock, end, generation);
        }
        found.is_some()
    }

    /// Must be called while the lock still has its history, which says whose memory the records are.
    pub(crate) fn remove_old_runs(&mut self, lock: &LockName) {
        let generations = self.old_runs.by_lock.get(lock).cloned();
        for end in generations.iter().flat_map(OrdMap::keys) {
            self.take_generation(lock, *end);
        }
    }

    pub(crate) fn expire_old_runs(&mut self) {
        for _ in 0..EXPIRED_AT_ONCE {
            let oldest = self.old_runs.by_age.get_min();
            let is_expired =
                |end: Timestamp| end.plus_ms(self.settings.run_retention_ms) <= self.clock;
            let Some((end, lock)) = oldest.filter(|(end, _)| is_expired(*end)).cloned() else {
                return;
            };
            self.take_generation(&lock, end);
        }
    }

    pub(crate) fn index_generation(
        &mut self,
        lock: &LockName,
        end: Timestamp,
        generation: &Generation,
    ) {
        let principal = self
            .histories
            .get(lock)
            .and_then(|it| it.principal.as_ref());
        self.old_run_memory.add(principal, generation.bytes(lock));
        self.old_runs.by_age.insert((end, lock.clone()));
    }

    fn take_generation(&mut self, lock: &LockName, end: Timestamp) -> Option<Arc<Generation>> {
        let generations = self.old_runs.by_lock.get_mut(lock)?;
        let generation = generations.remove(&end)?;
        if generations.is_empty() {
            self.old_runs.by_lock.remove(lock);
        }
        let principal = self
            .histories
            .get(lock)
            .and_then(|it| it.principal.as_ref());
        self.old_run_memory
            .remove(principal, generation.bytes(lock));
        self.old_runs.by_age.remove(&(end, lock.clone()));
        Some(generation)
    }

    fn put_generation(&mut self, lock: &LockName, end: Timestamp, generation: Arc<Generation>) {
        if generation.records() > 0 {
            self.index_generation(lock, end, &generation);
            let generations = self.old_runs.by_lock.entry(lock.clone()).or_default();
            generations.insert(end, generation);
        }
    }
}

#[cfg(test)]
mod tests {
    use allocation_counter::measure;

    use super::*;
    use crate::state::Cluster;
    use crate::{FencingToken, JobResult, ModelVersion};

    const DAY_MINUTES: u64 = 24 * 60;

    fn run(number: u64) -> RunName {
        RunName::new(format!("order-{number}")).unwrap()
    }

    const SUCCESS: RunOver = RunOver {
        token: FencingToken(0),
        attempts: 1,
        result: Some(JobResult::Succeeded),
    };

    fn table_with_job() -> (LockName, LockTable) {
        let (lock, mut table) = (LockName::new("job").unwrap(), LockTable::new());
        table.cluster = Some(Cluster {
            id: crate::ClusterId([1; 16]),
            model_version: ModelVersion::LATEST,
        });
        table.put_history(lock.clone(), Arc::default());
        (lock, table)
    }

    #[test]
    fn shorter_retention_frees_the_older_runs_of_a_busy_job_at_once() {
        let (lock, mut table) = table_with_job();
        for second in 0..300_000 {
            table.clock = Timestamp(second * 1_000);
            table.keep_old_run(&lock, &run(second), SUCCESS);
        }
        table.settings.run_retention_ms = 150_000_000;
        table.expire_old_runs();
        let kept =
            [0, 99_999, 150_000, 299_999].map(|it| table.last_attempt(&lock, &run(it)).is_some());
        assert_eq!(kept, [false, false, true, true]);
    }

    /// A node with 1 GiB lets one access token use 120 MiB, and the alert fires at 70%.
    #[test]
    fn job_that_runs_every_minute_needs_a_tenth_of_the_budget_and_forgets_no_run_early() {
        let (lock, mut table) = table_with_job();
        let (minutes, mut most_bytes) = (440 * DAY_MINUTES, 0);
        let allocated = measure(|| {
            for minute in 0..minutes {
                table.clock = Timestamp(minute * 60_000);
                table.expire_old_runs();
                table.keep_old_run(&lock, &run(minute), SUCCESS);
                most_bytes = most_bytes.max(table.old_run_bytes(None));
            }
        });
        println!(
            "estimated {most_bytes} bytes, allocated {}",
            allocated.bytes_max
        );
        assert!(allocated.bytes_max <= most_bytes);
        assert!(10 * most_bytes <= (120 << 20) * 7 / 10);

        let mut snapshot = Vec::new();
        table.freeze().write(&mut snapshot).unwrap();
        let table = LockTable::read(&mut snapshot.as_slice()).unwrap();
        let is_kept = |minute| table.last_attempt(&lock, &run(minute)) == Some(SUCCESS);
        assert!((40 * DAY_MINUTES..minutes).step_by(7).all(is_kept));
        assert!(!(0..16 * DAY_MINUTES).step_by(7).any(is_kept));
        assert!(!(minutes..2 * minutes).step_by(7).any(is_kept));
    }
}
