//! The encoding of the state in snapshots and backups.
//!
//! ```text
//! magic "PALISADE" · format version (u32, little-endian)
//! header · leases · waits · lock delays · tombstones · events · additions ·
//! quota of locks · access tokens · deliveries · needs of a restore · connections ·
//! waits for one of several locks · older answers · recent changes · histories · jobs of waits · pools of waits ·
//! additions of histories · schedules of waits · terms of access tokens · old runs · time zones · end mark
//! ```
//!
//! The header contains the number of leases, waits and so on. Everything is written in records. A record is a length
//! (u32, little-endian) and a postcard encoding, most often of a key and a value. Records are sorted by key, so equal
//! states have equal bytes on every node. Indexes are not written: the reader [derives](LockTable::index) them.
//!
//! Later formats have added parts:
//!
//! - Format 4, the quota of locks: `locks_max`, and the principal of each delay.
//! - Format 5, access tokens: their number, then each access token with its name.
//! - Format 6, deliveries: the numbers of waits and of leases that have deliveries, then these deliveries.
//! - Format 7: what a restore needs, the number of waits that have connections, then these connections.
//!   The number of waits that need only one of their locks, then their positions.
//! - Format 8: a late clock, and the numbers of older answers and of recent changes. Then these answers and changes.
//! - Format 9: the last date, and the numbers of histories and of waits that have a job. Then these histories and jobs.
//! - Format 10: the number of waits that are in a pool, then the pool of each.
//! - Format 11: the numbers of histories that have a due date or a note, and of waits that have a schedule. Then the
//!   additions of these histories, and these schedules.
//! - Format 12: the number of access tokens that have terms, then these terms.
//! - Format 13: `run_retention_ms`, the date of the last restore, and the numbers of chunks of old runs and of histories
//!   that have a time zone. Then these chunks and zones.
//!
//! Damaged bytes are safe to read: the reader allocates no more than it has read, and rejects a state that contradicts
//! itself. The reader does not detect every flipped bit, so the caller must keep a checksum.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::ops::RangeInclusive;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::version_1;
use crate::command::Needs;
use crate::deliveries::Deliveries;
use crate::state::{Cluster, Lease, Lock, LockTable, Tombstone, Wait, WaitAdditions};
use crate::{
    AccessToken, ClusterId, Event, EventKind, FencingToken, LeaseId, LockName, ModelVersion,
    Position, Principal, Quota, Settings, Timestamp, UnknownModelVersion,
};

const MAGIC: [u8; 8] = *b"PALISADE";

/// The formats that this build reads, besides format 1. The build writes the oldest format that fits the cluster's
/// model version. So older builds can read the snapshots until the model version is raised.
const FORMATS: RangeInclusive<u32> = 3..=13;

/// No valid record is this long: a lease holds at most 10,000 locks (`Settings::validate`), and the name and value of
/// each lock have less than 67,000 bytes together.
const RECORD_MAX_BYTES: u32 = 1 << 30;

/// The first record.
#[derive(Default, Serialize, Deserialize)]
struct Header {
    /// The cluster id and the model version. The version is a plain number, so that an unknown version is not reported
    /// as damage.
    cluster: Option<(ClusterId, u32)>,
    settings: Settings,
    loosest_settings: Settings,
    clock: Timestamp,
    token_counter: FencingToken,
    last_position: Position,
    restore_hold_until: Option<Timestamp>,
    /// The position of the last event that is no longer kept.
    events_forgotten: Position,
    leases: u64,
    waits: u64,
    delays: u64,
    tombstones: u64,
    events: u64,
}

/// The record that format 3 added after the events.
#[derive(Serialize, Deserialize)]
struct Additions {
    quota: Quota,
    /// How many leases and tombstones have a principal. A record (id, principal) follows for each, sorted by id.
    principals: u64,
    /// How many waits have [`WaitAdditions`]. A record (position, additions) follows for each.
    waits: u64,
}

/// The last record. If it is missing, the snapshot was cut off.
const END: u32 = u32::from_le_bytes(*b"END.");

#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("cannot read the lock table: {0}")]
    Io(#[from] io::Error),
    #[error("this is not a lock table")]
    NotALockTable,
    #[error(
        "the lock table has format {found}, and this build reads only {} to {}",
        FORMATS.start(),
        FORMATS.end()
    )]
    UnknownFormat { found: u32 },
    #[error(transparent)]
    UnknownModelVersion(#[from] UnknownModelVersion),
    #[error("the lock table is corrupt: {what}")]
    Damaged { what: String },
}

/// A copy of the state at one moment. The copy can be written while the original state changes.
#[derive(Debug, Clone)]
pub struct Frozen(LockTable);

impl LockTable {
    /// Copies the state in about a microsecond, whatever its size. The copy and the original share unchanged memory.
    #[must_use]
    pub fn freeze(&self) -> Frozen {
        Frozen(self.clone())
    }

    /// Reads a state that [`Frozen::write`] wrote, and stops at its end. `from` should be buffered.
    pub fn read(from: &mut dyn Read) -> Result<Self, ReadError> {
        let mut magic = [0; MAGIC.len()];
        from.read_exact(&mut magic)?;
        if magic != MAGIC {
            return Err(ReadError::NotALockTable);
        }
        let found = read_u32(from)?;
        if found != version_1::SNAPSHOT_FORMAT && !FORMATS.contains(&found) {
            return Err(ReadError::UnknownFormat { found });
        }
        let record = Vec::new();
        let mut table = Reader { from, record }.table(found)?;
        table
            .index()
            .map_err(|found| damage_error(found.to_string()))?;
        Ok(table)
    }
}

impl Frozen {
    /// Writes the state. `to` should be buffered; the caller flushes it.
    pub fn write(&self, to: &mut dyn Write) -> io::Result<()> {
        let table = &self.0;
        to.write_all(&MAGIC)?;
        // Until the model version is raised, some nodes may run older builds. So use a format that they can read, too.
        let format: u32 = match table.cluster.map(|cluster| cluster.model_version) {
            None | Some(ModelVersion::V1 | ModelVersion::V3) => 3,
            Some(ModelVersion::V4 | ModelVersion::V5) => 4,
            Some(ModelVersion::V6) => 5,
            Some(ModelVersion::V7) => 6,
            Some(ModelVersion::V8) => 7,
            Some(ModelVersion::V9) => 10,
            Some(ModelVersion::V10 | ModelVersion::V11 | ModelVersion::V12) => 12,
            Some(ModelVersion::V13) => 13,
        };
        to.write_all(&format.to_le_bytes())?;
        let mut writer = Writer {
            to,
            record: Vec::new(),
        };
        let delayed = || {
            table
                .locks
                .iter()
                .filter_map(|(name, lock)| Some((name, (lock.limit, lock.delay?))))
        };
        // The header has the number of records of each kind. The records follow in the same order.
        writer.record(&Header {
            cluster: table
                .cluster
                .map(|cluster| (cluster.id, cluster.model_version.into())),
            settings: table.settings.clone(),
            loosest_settings: table.loosest_settings.clone(),
            clock: table.clock,
            token_counter: table.token_counter,
            last_position: table.last_position,
            restore_hold_until: table.restore_hold_until,
            events_forgotten: table.forgotten_events,
            leases: table.leases.len() as u64,
            waits: table.waits.len() as u64,
            delays: delayed().count() as u64,
            tombstones: table.tombstones.len() as u64,
            events: table.events.len() as u64,
        })?;
        writer.records(&table.leases)?;
        writer.records(&table.waits)?;
        writer.records(delayed())?;
        writer.records(&table.tombstones)?;
        writer.records(&table.events)?;
        // The parts that later formats have added.
        writer.additions(table)?;
        if format >= 4 {
            let delays = &table.delay_principals;
            writer.record(&(table.quota.locks_max, delays.len() as u64))?;
            writer.records(delays)?;
        }
        if format >= 5 {
            let tokens = &table.access_tokens;
            writer.record(&(tokens.len() as u64))?;
            writer.records(tokens.iter())?;
        }
        if format >= 6 {
            writer.deliveries(table)?;
        }
        if format >= 7 {
            let connections = || {
                table
                    .waits
                    .iter()
                    .map(|(place, it)| (place, &it.connections))
                    .filter(|(_, connections)| !connections.is_empty())
            };
            writer.record(&(table.restore_needs, connections().count() as u64))?;
            writer.records(connections())?;
            let one_of = || table.waits.iter().filter(|(_, it)| it.needs == Needs::One);
            writer.record(&(one_of().count() as u64))?;
            writer.records(one_of().map(|(place, _)| place))?;
        }
        if format >= 8 {
            let (answers, changes) = (&table.older_answers.by_request, table.recent_changes.iter());
            writer.record(&(table.late_clock, answers.len() as u64, changes.len() as u64))?;
            writer.records(answers)?;
            writer.records(changes)?;
        }
        if format >= 9 {
            let jobs = || {
                let waits = table.waits.iter();
                waits.filter_map(|(place, it)| Some((place, it.job.as_ref()?)))
            };
            let histories = &table.histories;
            writer.record(&(table.date, histories.len() as u64, jobs().count() as u64))?;
            writer.records(histories)?;
            writer.records(jobs())?;
        }
        if format >= 10 {
            let pools = || {
                let waits = table.waits.iter();
                waits.filter_map(|(place, it)| Some((place, it.pool?)))
            };
            writer.record(&(pools().count() as u64))?;
            writer.records(pools())?;
        }
        if format >= 11 {
            writer.schedules(table)?;
        }
        if format >= 12 {
            let terms = || {
                let tokens = table.access_tokens.iter();
                tokens.filter_map(|(name, it)| Some((name, it.terms.as_ref()?)))
            };
            writer.record(&(terms().count() as u64))?;
            writer.records(terms())?;
        }
        if format >= 13 {
            writer.old_runs(table)?;
        }
        writer.record(&END)
    }
}

/// Writes to a trait object, so that the encoding is compiled in this crate and not again in the server.
struct Writer<'a> {
    to: &'a mut dyn Write,
    record: Vec<u8>,
}

impl Writer<'_> {
    fn record(&mut self, value: &impl Serialize) -> io::Result<()> {
        self.record.clear();
        postcard::to_extend(value, &mut self.record).map_err(io::Error::other)?;
        let bytes = u32::try_from(self.record.len())
            .ok()
            .filter(|bytes| *bytes <= RECORD_MAX_BYTES)
            .ok_or_else(|| {
                io::Error::other("a record of the lock table is too long to be written")
            })?;
        self.to.write_all(&bytes.to_le_bytes())?;
        self.to.write_all(&self.record)
    }

    fn records(&mut self, values: impl IntoIterator<Item: Serialize>) -> io::Result<()> {
        values.into_iter().try_for_each(|value| self.record(&value))
    }

    fn additions(&mut self, table: &LockTable) -> io::Result<()> {
        let leases = table.leases.iter().map(|(id, it)| (id, &it.principal));
        let ended = table.tombstones.iter().map(|(id, it)| (id, &it.principal));
        let all = leases.chain(ended);
        let principals: BTreeMap<&LeaseId, &Principal> = all
            .filter_map(|(id, principal)| Some((id, principal.as_ref()?)))
            .collect();
        let waits = || {
            table
                .waits
                .iter()
                .map(|(place, it)| (place, it.additions))
                .filter(|(_, additions)| *additions != WaitAdditions::default())
        };
        self.record(&Additions {
            quota: table.quota,
            principals: principals.len() as u64,
            waits: waits().count() as u64,
        })?;
        self.records(principals)?;
        self.records(waits())
    }

    fn schedules(&mut self, table: &LockTable) -> io::Result<()> {
        let histories = || {
            let all = table.histories.iter();
            all.filter(|(_, it)| it.has_additions())
                .map(|(lock, it)| (lock, it.additions()))
        };
        let waits = || {
            let all = table.waits.iter();
            all.filter_map(|(place, it)| Some((place, it.job.as_ref()?.schedule?)))
        };
        self.record(&(histories().count() as u64, waits().count() as u64))?;
        self.records(histories())?;
        self.records(waits())
    }

    fn old_runs(&mut self, table: &LockTable) -> io::Result<()> {
        let zones = || {
            let all = table.histories.iter();
            all.filter_map(|(lock, it)| Some((lock, it.time_zone.as_ref()?)))
        };
        let counts = (
            table.old_runs.chunks().count() as u64,
            zones().count() as u64,
        );
        self.record(&(
            table.settings.run_retention_ms,
            table.restored_unix_ms,
            counts,
        ))?;
        self.records(table.old_runs.chunks())?;
        self.records(zones())
    }

    fn deliveries(&mut self, table: &LockTable) -> io::Result<()> {
        let unknown = Deliveries::default();
        let waits = || {
            table
                .waits
                .iter()
                .map(|(place, it)| (place, &it.deliveries))
                .filter(|(_, deliveries)| **deliveries != unknown)
        };
        let leases = || {
            table
                .leases
                .iter()
                .map(|(id, lease)| (id, &lease.deliveries))
                .filter(|(_, deliveries)| **deliveries != unknown)
        };
        self.record(&(waits().count() as u64, leases().count() as u64))?;
        self.records(waits())?;
        self.records(leases())
    }
}

struct Reader<'a> {
    from: &'a mut dyn Read,
    record: Vec<u8>,
}

impl Reader<'_> {
    fn record<T: DeserializeOwned>(&mut self, what: &str) -> Result<T, ReadError> {
        let bytes = read_u32(self.from)?;
        if bytes > RECORD_MAX_BYTES {
            return Err(damage_error(format!("{what} of {bytes} bytes")));
        }
        self.record.clear();
        // Allocate only for the bytes that are there, not for the length that the record claims.
        let mut from = Read::take(&mut *self.from, u64::from(bytes));
        let read = from.read_to_end(&mut self.record)?;
        if read < bytes as usize {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        match postcard::take_from_bytes(&self.record) {
            Ok((value, [])) => Ok(value),
            Ok(_) => Err(damage_error(format!("{what} with extra bytes"))),
            Err(error) => Err(damage_error(format!(
                "{what} that cannot be decoded: {error:?}"
            ))),
        }
    }

    /// Reads `count` key-value pairs, which must be sorted by key. `add` stores a pair, or rejects it with `false`.
    fn read_pairs<K: Clone + Ord + DeserializeOwned, V: DeserializeOwned>(
        &mut self,
        what: &str,
        count: u64,
        mut add: impl FnMut(K, V) -> bool,
    ) -> Result<(), ReadError> {
        let mut last = None;
        for _ in 0..count {
            let (key, value): (K, V) = self.record(what)?;
            if last.as_ref() >= Some(&key) {
                return Err(damage_error(format!("{what} out of order")));
            }
            last = Some(key.clone());
            if !add(key, value) {
                return Err(damage_error(format!("{what} for what does not exist")));
            }
        }
        Ok(())
    }

    /// Reads a state without its indexes.
    fn table(mut self, format: u32) -> Result<LockTable, ReadError> {
        let header: Header = self.record("header")?;
        let cluster = match header.cluster {
            Some((id, number)) => Some(Cluster {
                id,
                model_version: number.try_into()?,
            }),
            None => None,
        };
        let mut table = LockTable {
            cluster,
            settings: header.settings,
            loosest_settings: header.loosest_settings,
            clock: header.clock,
            token_counter: header.token_counter,
            last_position: header.last_position,
            restore_hold_until: header.restore_hold_until,
            forgotten_events: header.events_forgotten,
            ..LockTable::default()
        };
        self.read_pairs("lease", header.leases, |id, lease: Lease| {
            table.leases.insert(id, Arc::new(lease)).is_none()
        })?;
        self.read_pairs("wait", header.waits, |place, wait: Wait| {
            table.waits.insert(place, Arc::new(wait)).is_none()
        })?;
        self.read_pairs("lock delay", header.delays, |name, (limit, delay)| {
            let lock = Lock {
                limit,
                delay: Some(delay),
                ..Lock::default()
            };
            table.locks.insert(name, lock).is_none()
        })?;
        self.read_pairs("tombstone", header.tombstones, |id, it: Tombstone| {
            table.tombstones.insert(id, Arc::new(it)).is_none()
        })?;
        self.read_pairs("event", header.events, |position, kind: EventKind| {
            table.events.push_back(Event { position, kind });
            true
        })?;
        if format != version_1::SNAPSHOT_FORMAT {
            self.additions(&mut table)?;
        }
        if format >= 4 {
            let (locks_max, delays): (u64, u64) = self.record("quota of locks")?;
            table.quota.locks_max = locks_max;
            self.read_pairs("principal of a lock delay", delays, |lock, principal| {
                table.delay_principals.insert(lock, principal).is_none()
            })?;
        }
        if format >= 5 {
            let tokens = self.record("number of access tokens")?;
            self.read_pairs("access token", tokens, |name, token: AccessToken| {
                let tokens = &mut table.access_tokens.by_name;
                tokens.insert(name, Arc::new(token)).is_none()
            })?;
        }
        if format >= 6 {
            self.deliveries(&mut table)?;
        }
        if format >= 7 {
            let (needs, waits) = self.record("needs of a restore")?;
            table.restore_needs = needs;
            self.read_pairs("connections", waits, |place: Position, connections| {
                let wait = table.waits.get_mut(&place).map(Arc::make_mut);
                wait.map(|wait| wait.connections = connections).is_some()
            })?;
            let waits = self.record("number of waits for one lock")?;
            self.read_pairs("wait for one lock", waits, |place: Position, ()| {
                let wait = table.waits.get_mut(&place).map(Arc::make_mut);
                wait.map(|wait| wait.needs = Needs::One).is_some()
            })?;
        }
        if format >= 8 {
            let (late_clock, answers, changes) = self.record("number of older responses")?;
            table.late_clock = late_clock;
            self.read_pairs("older response", answers, |key, answer| {
                table.older_answers.by_request.insert(key, answer).is_none()
            })?;
            self.read_pairs("recent change", changes, |subject, moment| {
                table.recent_changes.add(subject, moment);
                true
            })?;
        }
        if format >= 9 {
            let (date, histories, jobs) = self.record("number of histories")?;
            table.date = date;
            self.read_pairs("history", histories, |lock, history| {
                table.histories.insert(lock, history).is_none()
            })?;
            self.read_pairs("job", jobs, |place: Position, job| {
                let wait = table.waits.get_mut(&place).map(Arc::make_mut);
                wait.map(|wait| wait.job = Some(job)).is_some()
            })?;
        }
        if format >= 10 {
            let waits = self.record("number of waits in pools")?;
            self.read_pairs("pool", waits, |place: Position, pool| {
                let wait = table.waits.get_mut(&place).map(Arc::make_mut);
                wait.map(|wait| wait.pool = Some(pool)).is_some()
            })?;
        }
        if format >= 11 {
            self.schedules(&mut table)?;
        }
        if format >= 12 {
            let tokens = self.record("number of terms")?;
            self.read_pairs("terms", tokens, |name: Principal, terms| {
                let token = table
                    .access_tokens
                    .by_name
                    .get_mut(&name)
                    .map(Arc::make_mut);
                token.map(|token| token.terms = Some(terms)).is_some()
            })?;
        }
        if format >= 13 {
            self.old_runs(&mut table)?;
        }
        if self.record::<u32>("end mark")? != END {
            return Err(damage_error("the end mark is wrong".to_owned()));
        }
        Ok(table)
    }

    fn additions(&mut self, table: &mut LockTable) -> Result<(), ReadError> {
        let additions: Additions = self.record("additions")?;
        table.quota = additions.quota;
        let principals = additions.principals;
        self.read_pairs("principal", principals, |id: LeaseId, principal| {
            let live = table.leases.get_mut(&id).map(Arc::make_mut);
            let ended = table.tombstones.get_mut(&id).map(Arc::make_mut);
            let live = live.map(|lease| &mut lease.principal);
            let of = live.or(ended.map(|tombstone| &mut tombstone.principal));
            of.map(|of| *of = Some(principal)).is_some()
        })?;
        let waits = additions.waits;
        self.read_pairs(
            "additions of a wait",
            waits,
            |place: Position, additions| {
                let wait = table.waits.get_mut(&place).map(Arc::make_mut);
                wait.map(|wait| wait.additions = additions).is_some()
            },
        )
    }

    fn schedules(&mut self, table: &mut LockTable) -> Result<(), ReadError> {
        let (histories, waits): (u64, u64) = self.record("number of schedules")?;
        self.read_pairs(
            "additions of a history",
            histories,
            |lock: LockName, additions| {
                let history = table.histories.get_mut(&lock).map(Arc::make_mut);
                history.is_some_and(|history| history.set_additions(additions))
            },
        )?;
        self.read_pairs("schedule", waits, |place: Position, schedule| {
            let wait = table.waits.get_mut(&place).map(Arc::make_mut);
            let job = wait.and_then(|wait| wait.job.as_mut()).map(Arc::make_mut);
            job.map(|job| job.schedule = Some(schedule)).is_some()
        })
    }

    fn old_runs(&mut self, table: &mut LockTable) -> Result<(), ReadError> {
        let (chunks, zones);
        (
            table.settings.run_retention_ms,
            table.restored_unix_ms,
            (chunks, zones),
        ) = self.record("number of old runs")?;
        self.read_pairs("old runs", chunks, |key, chunk| {
            table.old_runs.push_chunk(key, chunk)
        })?;
        self.read_pairs("time zone", zones, |lock: LockName, zone| {
            let history = table.histories.get_mut(&lock).map(Arc::make_mut);
            history.map(|it| it.time_zone = Some(zone)).is_some()
        })
    }

    fn deliveries(&mut self, table: &mut LockTable) -> Result<(), ReadError> {
        let (waits, leases): (u64, u64) = self.record("number of attempts")?;
        self.read_pairs(
            "attempts of a wait",
            waits,
            |place: Position, deliveries| {
                let wait = table.waits.get_mut(&place).map(Arc::make_mut);
                wait.map(|wait| wait.deliveries = deliveries).is_some()
            },
        )?;
        self.read_pairs("attempts of a lease", leases, |id: LeaseId, deliveries| {
            let lease = table.leases.get_mut(&id).map(Arc::make_mut);
            lease.map(|lease| lease.deliveries = deliveries).is_some()
        })
    }
}

fn read_u32(from: &mut dyn Read) -> Result<u32, ReadError> {
    let mut bytes = [0; 4];
    from.read_exact(&mut bytes)?;
    Ok(u32::from_le_bytes(bytes))
}

fn damage_error(what: String) -> ReadError {
    ReadError::Damaged { what }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(table: &LockTable) -> Vec<u8> {
        let mut bytes = Vec::new();
        table.freeze().write(&mut bytes).unwrap();
        bytes
    }

    #[test]
    fn read_stops_at_the_end_of_the_state() {
        let bytes = [encoded(&LockTable::new()), b"more".to_vec()].concat();
        let mut from = bytes.as_slice();
        let table = LockTable::read(&mut from).unwrap();
        assert_eq!(from, b"more");
        assert_eq!(encoded(&table), encoded(&LockTable::new()));
    }

    /// The header of a state with `leases` leases and nothing else.
    fn header(model_version: u32, leases: u64) -> Header {
        Header {
            cluster: Some((ClusterId([1; 16]), model_version)),
            leases,
            ..Header::default()
        }
    }

    /// Returns the magic and the format number, followed by what `records` writes.
    fn write_records(records: impl FnOnce(&mut Writer<'_>) -> io::Result<()>) -> Vec<u8> {
        let mut bytes = [&MAGIC[..], &3_u32.to_le_bytes()].concat();
        let (to, record) = (&mut bytes, Vec::new());
        records(&mut Writer { to, record }).unwrap();
        bytes
    }

    #[test]
    fn read_names_an_unknown_format_or_version() {
        let mut of_another_format = encoded(&LockTable::new());
        of_another_format[MAGIC.len()] = 99;
        let of_another_version = write_records(|writer| writer.record(&header(99, 0)));
        for (bytes, expected) in [
            (b"SQLite format 3\0".to_vec(), "this is not a lock table"),
            (of_another_format, "has format 99"),
            (of_another_version, "model version 99"),
        ] {
            let error = LockTable::read(&mut bytes.as_slice()).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }

    #[test]
    fn read_rejects_records_in_a_wrong_order() {
        let (owner, origin) = (crate::Owner::default(), crate::Origin::Explicit);
        let lease = Lease::new(5_000, owner, Timestamp(5_000), origin);
        let read = |ids: [u8; 2]| {
            let bytes = write_records(|writer| {
                writer.record(&header(3, 2))?;
                for id in ids {
                    writer.record(&(LeaseId([id; 16]), &lease))?;
                }
                writer.additions(&LockTable::new())?;
                writer.record(&END)
            });
            LockTable::read(&mut bytes.as_slice())
        };
        assert_eq!(read([1, 2]).unwrap().counts().leases, 2);
        for ids in [[2, 1], [1, 1]] {
            let error = read(ids).unwrap_err().to_string();
            assert!(error.contains("lease out of order"), "{error}");
        }
    }

    #[test]
    fn read_allocates_nothing_for_a_huge_length() {
        let mut bytes = encoded(&LockTable::new());
        let length = MAGIC.len() + 4;
        bytes[length..length + 4].copy_from_slice(&u32::MAX.to_le_bytes());
        let error = LockTable::read(&mut bytes.as_slice()).unwrap_err();
        assert!(matches!(error, ReadError::Damaged { .. }), "{error}");
        bytes[length..length + 4].copy_from_slice(&RECORD_MAX_BYTES.to_le_bytes());
        let error = LockTable::read(&mut bytes.as_slice()).unwrap_err();
        assert!(matches!(error, ReadError::Io(_)), "{error}");
    }
}
