//! Compact records of the runs that no longer fit into the history of their lock.
//!
//! A record is a hash of the run's name, and how its last attempt has ended. The records that a lock collects within a
//! 25th of the setting `run_retention_ms` form a *generation*, which expires as a whole. So a record needs no time.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use sha2::{Digest, Sha256};

use crate::{FencingToken, JobResult, LockName, LockTable, RunName, RunOver, Timestamp};

// These are rules of model version 13, so they must not change.
/// Among ten million runs of one lock, two have the same hash with a probability below 10^-12.
const HASH_BYTES: usize = 11;
const GENERATIONS: u64 = 25;
const ATTEMPTS_MAX: u8 = 63;
/// An insert copies one chunk.
const CHUNK_MAX: usize = 256;
/// How many generations one command deletes.
const EXPIRED_AT_ONCE: usize = 1_000;

type Hash = [u8; HASH_BYTES];
/// The hash, then a byte with the result in its two highest bits, and the attempts in the others.
pub(crate) type Record = [u8; HASH_BYTES + 1];

fn hash(run: &RunName) -> Hash {
    let digest = Sha256::digest(run.as_str());
    std::array::from_fn(|at| digest[at])
}

fn encode(run: &RunName, last: RunOver) -> Record {
    let result = match last.result {
        None => 0,
        Some(JobResult::Failed) => 1,
        Some(JobResult::Succeeded) => 2,
    };
    let attempts = u8::try_from(last.attempts).unwrap_or(u8::MAX);
    let mut record = [result << 6 | attempts.min(ATTEMPTS_MAX); _];
    record[..HASH_BYTES].copy_from_slice(&hash(run));
    record
}

fn decode([.., last]: Record) -> RunOver {
    RunOver {
        token: FencingToken(0),
        attempts: (last & ATTEMPTS_MAX).into(),
        result: match last >> 6 {
            0 => None,
            1 => Some(JobResult::Failed),
            _ => Some(JobResult::Succeeded),
        },
    }
}

/// Sorted records, in chunks that have no spare room. A copy of the state shares the chunks.
#[derive(Debug, Clone, Default)]
pub(crate) struct Generation {
    /// None of them is empty.
    chunks: Vec<Arc<[Record]>>,
    records: u64,
}

impl Generation {
    pub(crate) fn records(&self) -> u64 {
        self.records
    }

    /// The chunk that would have the hash, and the result of the search in it.
    fn search(&self, hash: &[u8]) -> (usize, Result<usize, usize>) {
        let is_before = |chunk: &Arc<[Record]>| chunk[0][..HASH_BYTES] <= *hash;
        let chunk = self.chunks.partition_point(is_before).saturating_sub(1);
        let records = self.chunks.get(chunk).map_or(&[][..], Arc::as_ref);
        let found = records.binary_search_by(|it| it[..HASH_BYTES].cmp(hash));
        (chunk, found)
    }

    fn find(&self, hash: &Hash) -> Option<Record> {
        let (chunk, found) = self.search(hash);
        found.ok().map(|at| self.chunks[chunk][at])
    }

    fn insert(&mut self, record: Record) {
        let (chunk, found) = self.search(&record[..HASH_BYTES]);
        match found {
            Ok(at) => self.change_chunk(chunk, |records| records[at] = record),
            Err(at) => self.change_chunk(chunk, |records| records.insert(at, record)),
        }
    }

    fn remove(&mut self, hash: &Hash) {
        if let (chunk, Ok(at)) = self.search(hash) {
            self.change_chunk(chunk, |records| _ = records.remove(at));
        }
    }

    /// Splits the chunk if it gets too long, and drops it if it gets empty.
    fn change_chunk(&mut self, chunk: usize, change: impl FnOnce(&mut Vec<Record>)) {
        let replaced = chunk..self.chunks.len().min(chunk + 1);
        let mut records = self.chunks[replaced.clone()].concat();
        self.records -= records.len() as u64;
        change(&mut records);
        self.records += records.len() as u64;
        let length = match records.len() {
            ..=CHUNK_MAX => CHUNK_MAX,
            length => length.div_ceil(2),
        };
        self.chunks
            .splice(replaced, records.chunks(length).map(Arc::from));
    }
}

/// The generations of one lock, by the last moment at which each takes records.
pub(crate) type Generations = OrdMap<Timestamp, Arc<Generation>>;

/// The lock, the generation, and the number of a chunk in it.
pub(crate) type ChunkKey = (LockName, Timestamp, u64);

#[derive(Debug, Clone, Default)]
pub(crate) struct OldRuns {
    /// Each of these locks has a history.
    pub(crate) by_lock: OrdMap<LockName, Generations>,
    /// Derived from `by_lock`.
    pub(crate) by_age: OrdSet<(Timestamp, LockName)>,
}

impl OldRuns {
    pub(crate) fn find(&self, lock: &LockName, run: &RunName) -> Option<RunOver> {
        let (generations, hash) = (self.by_lock.get(lock)?, hash(run));
        let found = generations.values().find_map(|it| it.find(&hash));
        found.map(decode)
    }

    /// All records, in the order and the pieces in which snapshots store them.
    pub(crate) fn chunks(&self) -> impl Iterator<Item = (ChunkKey, &[Record])> {
        self.by_lock.iter().flat_map(|(lock, generations)| {
            generations.iter().flat_map(|(end, generation)| {
                let chunks = (0..).zip(&generation.chunks);
                chunks.map(|(number, chunk)| ((lock.clone(), *end, number), chunk.as_ref()))
            })
        })
    }

    /// The opposite of [`Self::chunks`], without the index. Returns whether the chunk continues its generation.
    pub(crate) fn push_chunk(&mut self, (lock, end, number): ChunkKey, chunk: Vec<Record>) -> bool {
        let generations = self.by_lock.entry(lock).or_default();
        let generation = Arc::make_mut(generations.entry(end).or_default());
        let last = generation.chunks.last().and_then(|it| it.last());
        let records = last.into_iter().chain(&chunk);
        let fits = number == generation.chunks.len() as u64
            && (1..=CHUNK_MAX).contains(&chunk.len())
            && records.is_sorted_by(|a, b| a[..HASH_BYTES] < b[..HASH_BYTES]);
        generation.records += chunk.len() as u64;
        generation.chunks.push(chunk.into());
        fits
    }
}

impl LockTable {
    /// Records a run that its history has dropped.
    pub(crate) fn keep_old_run(&mut self, lock: &LockName, run: &RunName, last: RunOver) {
        let newest = self.old_runs.by_lock.get(lock).and_then(OrdMap::get_max);
        let end = match newest {
            Some((end, _)) if *end >= self.clock => *end,
            _ => self
                .clock
                .plus_ms(self.settings.run_retention_ms / GENERATIONS),
        };
        self.change_generation(lock, end, |it| it.insert(encode(run, last)));
    }

    /// Returns whether the run had a record.
    pub(crate) fn remove_old_run(&mut self, lock: &LockName, run: &RunName) -> bool {
        let found = self.old_runs.by_lock.get(lock).and_then(|generations| {
            let hash = hash(run);
            let (end, _) = generations
                .iter()
                .find(|(_, it)| it.find(&hash).is_some())?;
            Some((*end, hash))
        });
        if let Some((end, hash)) = found {
            self.change_generation(lock, end, |it| it.remove(&hash));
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

    fn change_generation(
        &mut self,
        lock: &LockName,
        end: Timestamp,
        change: impl FnOnce(&mut Generation),
    ) {
        let mut generation = self.take_generation(lock, end).unwrap_or_default();
        change(Arc::make_mut(&mut generation));
        if generation.records > 0 {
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
    use crate::ModelVersion;
    use crate::state::Cluster;

    const DAY_MINUTES: u64 = 24 * 60;

    fn run(number: u64) -> RunName {
        RunName::new(format!("order-{number}")).unwrap()
    }

    /// A node with 1 GiB lets one access token use 120 MiB, and the alert fires at 70%.
    #[test]
    fn job_that_runs_every_minute_needs_a_tenth_of_the_budget_and_forgets_no_run_early() {
        let (lock, mut table) = (LockName::new("job").unwrap(), LockTable::new());
        table.cluster = Some(Cluster {
            id: crate::ClusterId([1; 16]),
            model_version: ModelVersion::LATEST,
        });
        table.put_history(lock.clone(), Arc::default());
        let last = RunOver {
            token: FencingToken(0),
            attempts: 1,
            result: Some(JobResult::Succeeded),
        };
        let (minutes, mut most_bytes) = (440 * DAY_MINUTES, 0);
        let allocated = measure(|| {
            for minute in 0..minutes {
                table.clock = Timestamp(minute * 60_000);
                table.expire_old_runs();
                table.keep_old_run(&lock, &run(minute), last);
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
        let is_kept = |minute| table.last_attempt(&lock, &run(minute)) == Some(last);
        assert!((40 * DAY_MINUTES..minutes).step_by(7).all(is_kept));
        assert!(!(0..16 * DAY_MINUTES).step_by(7).any(is_kept));
        assert!(!(minutes..2 * minutes).step_by(7).any(is_kept));
    }
}
