//! Compact records of the runs that no longer fit into the history of their lock.
//!
//! A record is a hash of the run's name, and how its last attempt has ended. The records that a lock collects one after
//! the other form a *generation*, which expires as a whole. So a record needs no time.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use sha2::{Digest, Sha256};

use crate::{FencingToken, JobResult, LockName, RunName, RunOver, Timestamp};

// These are rules of model version 13, so they must not change.
/// Among ten million runs of one lock, two have the same hash with a probability below 10^-12.
const HASH_BYTES: usize = 11;
const ATTEMPTS_MAX: u8 = 63;
/// An insert copies one chunk.
const CHUNK_MAX: usize = 256;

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
    /// When it got its first record.
    pub(crate) began: Timestamp,
    /// None of them is empty.
    chunks: Vec<Arc<[Record]>>,
    records: u64,
}

impl Generation {
    pub(crate) fn new(began: Timestamp) -> Self {
        Self {
            began,
            ..Self::default()
        }
    }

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

    pub(crate) fn insert(&mut self, run: &RunName, last: RunOver) {
        let record = encode(run, last);
        let (chunk, found) = self.search(&record[..HASH_BYTES]);
        match found {
            Ok(at) => self.change_chunk(chunk, |records| records[at] = record),
            Err(at) => self.change_chunk(chunk, |records| records.insert(at, record)),
        }
    }

    pub(crate) fn remove(&mut self, run: &RunName) {
        if let (chunk, Ok(at)) = self.search(&hash(run)) {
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

/// The generations of one lock, by the moment at which each got its last record.
pub(crate) type Generations = OrdMap<Timestamp, Arc<Generation>>;

/// The lock, the end and the beginning of the generation, and the number of a chunk in it.
pub(crate) type ChunkKey = (LockName, Timestamp, Timestamp, u64);

#[derive(Debug, Clone, Default)]
pub(crate) struct OldRuns {
    /// Each of these locks has a history.
    pub(crate) by_lock: OrdMap<LockName, Generations>,
    /// Derived from `by_lock`.
    pub(crate) by_age: OrdSet<(Timestamp, LockName)>,
}

impl OldRuns {
    /// Returns the generation of the run's record, and its content.
    pub(crate) fn find(&self, lock: &LockName, run: &RunName) -> Option<(Timestamp, RunOver)> {
        let (mut generations, hash) = (self.by_lock.get(lock)?.iter(), hash(run));
        generations.find_map(|(end, it)| Some((*end, decode(it.find(&hash)?))))
    }

    /// All records, in the order and the pieces in which snapshots store them.
    pub(crate) fn chunks(&self) -> impl Iterator<Item = (ChunkKey, &[Record])> {
        self.by_lock.iter().flat_map(|(lock, generations)| {
            generations.iter().flat_map(|(end, generation)| {
                let chunks = (0..).zip(&generation.chunks);
                chunks.map(|(number, chunk)| {
                    (
                        (lock.clone(), *end, generation.began, number),
                        chunk.as_ref(),
                    )
                })
            })
        })
    }

    /// The opposite of [`Self::chunks`], without the index. Returns whether the chunk continues its generation.
    pub(crate) fn push_chunk(
        &mut self,
        (lock, end, began, number): ChunkKey,
        chunk: Vec<Record>,
    ) -> bool {
        let generations = self.by_lock.entry(lock).or_default();
        let generation = Arc::make_mut(generations.entry(end).or_default());
        let last = generation.chunks.last().and_then(|it| it.last());
        let records = last.into_iter().chain(&chunk);
        let fits = number == generation.chunks.len() as u64
            && (1..=CHUNK_MAX).contains(&chunk.len())
            && records.is_sorted_by(|a, b| a[..HASH_BYTES] < b[..HASH_BYTES]);
        generation.began = began;
        generation.records += chunk.len() as u64;
        generation.chunks.push(chunk.into());
        fits
    }
}
