//! The synced mark: a small file beside RocksDB that records what is durable.
//!
//! After a power cut, RocksDB cannot distinguish a torn (partly written) record that was never synced from synced data
//! that was lost. In both cases, the log ends early. The mark shows the difference: recovery requires all entries that
//! the mark lists as synced. The mark lags by a second or two, so a loss within that time can go unnoticed.
//! The mark never lists too many entries: the database is synced first, and the mark is lowered and synced before a
//! truncation.
//!
//! The mark also has a copy of the vote. RocksDB and the mark sync a vote at the same time, because an election waits
//! for both. So after a power cut, either of them can have the newer vote.
//!
//! The file has two slots in separate sectors, which are written in turn. Each slot has a sequence number and a
//! checksum. A torn write damages only the slot that is being written.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut};

use crate::error::{corrupt_data, with_context};
use crate::storage::codec::unknown_version;
use crate::types::NodeId;

const MAGIC: &[u8; 8] = b"PALIMARK";
const VERSION: u32 = 1;
const SLOT_BYTES: usize = 64;
const SLOT_OFFSETS: [u64; 2] = [0, 4096];
const FILE_BYTES: u64 = 8192;

/// What was durable when the mark was written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Durable {
    /// The newest term in which this node has voted or followed a leader.
    pub term: u64,
    /// The candidate or leader of that term. It is 0 in the marks of older builds, which did not store this field.
    pub voted_for: NodeId,
    /// The last synced index plus one; 0 if no entry is synced.
    pub synced_below: u64,
}

pub(super) struct Mark {
    file: File,
    path: PathBuf,
    sequence: u64,
    /// The value that is stored in the file.
    pub value: Durable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reading {
    sequence: u64,
    pub value: Durable,
    /// Whether one slot is invalid, after a torn write or damage. The valid slot is used, and may be one write older.
    pub one_slot_spoiled: bool,
}

impl Mark {
    /// Creates a mark file atomically. The caller syncs the directory.
    pub fn create(path: &Path) -> io::Result<Self> {
        let partial = path.with_extension("partial");
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .open(&partial)?;
        file.set_len(FILE_BYTES)?;
        let mut mark = Self {
            file,
            path: path.to_owned(),
            sequence: 0,
            value: Durable::default(),
        };
        mark.store(Durable::default())?;
        fs::rename(&partial, path)?;
        Ok(mark)
    }

    /// Opens the mark and uses the newest valid slot.
    pub fn open(path: &Path) -> io::Result<Self> {
        let reading = Self::read(path)?;
        if reading.one_slot_spoiled {
            tracing::warn!(
                mark = %path.display(),
                "one slot of the synced mark is invalid: a write torn by a power cut, or corruption; \
                 the other is used"
            );
        }
        Ok(Self {
            file: OpenOptions::new().read(true).write(true).open(path)?,
            path: path.to_owned(),
            sequence: reading.sequence,
            value: reading.value,
        })
    }

    /// Reads a mark without changing it.
    pub fn read(path: &Path) -> io::Result<Reading> {
        let invalid = |why| with_context(path.display(), corrupt_data(why));
        let file = File::open(path)?;
        if file.metadata()?.len() != FILE_BYTES {
            return Err(invalid("wrong length"));
        }
        let mut found = Vec::new();
        for offset in SLOT_OFFSETS {
            let mut slot = [0; SLOT_BYTES];
            file.read_exact_at(&mut slot, offset)?;
            // A slot contains only zeros until it is first written.
            if slot != [0; SLOT_BYTES] {
                found.push(decode(&slot, path)?);
            }
        }
        let newest = found.iter().flatten().max_by_key(|(sequence, _)| *sequence);
        let (sequence, value) =
            *newest.ok_or_else(|| invalid("neither slot has a valid checksum"))?;
        Ok(Reading {
            sequence,
            value,
            one_slot_spoiled: found.contains(&None),
        })
    }

    /// Stores `value` durably, unless the mark has this value already.
    pub fn advance(&mut self, value: Durable) -> io::Result<()> {
        if value == self.value {
            return Ok(());
        }
        self.store(value)
    }

    fn store(&mut self, value: Durable) -> io::Result<()> {
        let sequence = self.sequence + 1;
        let offset = SLOT_OFFSETS[usize::from(sequence % 2 == 1)];
        self.file
            .write_all_at(&encode(sequence, value), offset)
            .and_then(|()| self.file.sync_data())
            .map_err(|error| with_context(self.path.display(), error))?;
        self.sequence = sequence;
        self.value = value;
        Ok(())
    }
}

fn encode(sequence: u64, value: Durable) -> [u8; SLOT_BYTES] {
    let mut slot = [0; SLOT_BYTES];
    let mut fields = &mut slot[..];
    fields.put_slice(MAGIC);
    fields.put_u32_le(VERSION);
    fields.put_u64_le(sequence);
    fields.put_u64_le(value.term);
    // Only older builds use this byte.
    fields.put_u8(0);
    fields.put_u64_le(value.synced_below);
    fields.put_u64_le(value.voted_for.0);
    let checksum = crc32fast::hash(&slot[..SLOT_BYTES - 4]);
    slot[SLOT_BYTES - 4..].copy_from_slice(&checksum.to_le_bytes());
    slot
}

/// Returns the sequence number and the value of a slot, or `None` if the slot is damaged.
fn decode(slot: &[u8; SLOT_BYTES], path: &Path) -> io::Result<Option<(u64, Durable)>> {
    let checksum = crc32fast::hash(&slot[..SLOT_BYTES - 4]);
    if &slot[..8] != MAGIC || slot[SLOT_BYTES - 4..] != checksum.to_le_bytes() {
        return Ok(None);
    }
    let mut fields = &slot[MAGIC.len()..];
    let version = fields.get_u32_le();
    if version != VERSION {
        return Err(unknown_version(path.display(), version, VERSION));
    }
    let (sequence, term) = (fields.get_u64_le(), fields.get_u64_le());
    fields.advance(1);
    let value = Durable {
        term,
        synced_below: fields.get_u64_le(),
        voted_for: NodeId(fields.get_u64_le()),
    };
    Ok(Some((sequence, value)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::flip_bits;

    fn durable(term: u64, synced_below: u64) -> Durable {
        Durable {
            term,
            voted_for: NodeId(7),
            synced_below,
        }
    }

    /// Creates a mark and advances it twice.
    fn write_mark() -> (tempfile::TempDir, PathBuf, Mark) {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("mark");
        let mut mark = Mark::create(&path).unwrap();
        for step in 1..=2 {
            mark.advance(durable(step, step * 10)).unwrap();
            let read = Mark::open(&path).unwrap().value;
            assert_eq!(read, durable(step, step * 10));
        }
        (folder, path, mark)
    }

    #[test]
    fn read_never_returns_a_value_that_was_not_written() {
        let (_folder, path, _mark) = write_mark();
        let is_in_slot = |at: usize| at % (SLOT_OFFSETS[1] as usize) < SLOT_BYTES;
        let whole = fs::read(&path).unwrap();
        for (at, bytes) in flip_bits(&whole, 1).filter(|(at, _)| is_in_slot(*at)) {
            fs::write(&path, &bytes).unwrap();
            let read = Mark::read(&path).unwrap();
            assert!(read.one_slot_spoiled, "byte {at}");
            assert!([durable(1, 10), durable(2, 20)].contains(&read.value));
        }
        fs::write(&path, vec![0xff; whole.len()]).unwrap();
        assert!(Mark::read(&path).is_err(), "both slots are damaged");
    }

    #[test]
    fn read_names_the_unknown_version_of_a_mark() {
        let (_folder, path, mark) = write_mark();
        let mut slot = encode(1, durable(1, 10));
        slot[8] = 7;
        let checksum = crc32fast::hash(&slot[..SLOT_BYTES - 4]);
        slot[SLOT_BYTES - 4..].copy_from_slice(&checksum.to_le_bytes());
        mark.file.write_all_at(&slot, SLOT_OFFSETS[0]).unwrap();
        let error = Mark::read(&path).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::Unsupported);
        assert!(error.to_string().contains("version 7"), "{error}");
    }
}
