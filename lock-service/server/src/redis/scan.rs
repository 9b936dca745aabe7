//! SCAN: lists the keys of the locks that were acquired through this port. Other locks are left out, because programs
//! delete what they find, and DEL cannot release those.
//!
//! Each such lock has a lease of its own, whose id never changes. SCAN walks through these leases in the order of their
//! ids, and the cursor is a part of the next id. So a cursor works on every node, and nothing is stored for it.

use itertools::Itertools;
use lock_model::{LeaseView, LockTable, Origin};

use super::arguments::integer;
use super::command_error::CommandError;
use super::database::Database;
use super::pattern::Pattern;
use super::protocol::Reply;
use crate::auth::{Caller, Role};
use crate::redis_lease::{is_redis_lease, lease_before_number, number_of_lease};

const DEFAULT_COUNT: usize = 10;
/// How many leases one call visits.
const MAX_VISITS: usize = 1_000;
/// With a long pattern, a call visits fewer leases: its length times their number stays below this.
const MAX_PATTERN_WORK: usize = 64_000;

pub struct Scan {
    cursor: u64,
    pattern: Pattern,
    /// After how many keys the call ends.
    count: usize,
    max_visits: usize,
    /// All keys are strings.
    wants_strings: bool,
}

impl Scan {
    pub fn parse(cursor: &[u8], options: &[Vec<u8>]) -> Result<Self, CommandError> {
        let cursor = std::str::from_utf8(cursor)
            .ok()
            .and_then(|text| text.parse().ok())
            .ok_or(CommandError::InvalidCursor)?;
        let (mut pattern, mut count, mut wants_strings) = (&b"*"[..], DEFAULT_COUNT, true);
        for option in options.chunks(2) {
            let [name, value] = option else {
                return Err(CommandError::ScanSyntax);
            };
            match name.to_ascii_uppercase().as_slice() {
                b"MATCH" => pattern = value,
                b"COUNT" => {
                    count = usize::try_from(integer(value)?)
                        .ok()
                        .filter(|count| *count > 0)
                        .ok_or(CommandError::ScanSyntax)?;
                }
                b"TYPE" => wants_strings = value.eq_ignore_ascii_case(b"string"),
                _ => return Err(CommandError::ScanSyntax),
            }
        }
        Ok(Self {
            cursor,
            pattern: Pattern::parse(pattern),
            count,
            max_visits: (MAX_PATTERN_WORK / pattern.len().max(1)).clamp(1, MAX_VISITS),
            wants_strings,
        })
    }

    /// Returns the next cursor, and the keys of `database` that the caller may read.
    pub fn run(&self, table: &LockTable, database: Database, caller: &Caller) -> Reply {
        // Leases with the same number stay in one reply, because no cursor lies between them.
        let groups = table
            .leases(Some(lease_before_number(self.cursor)))
            .take_while(|lease| is_redis_lease(lease.lease))
            .chunk_by(|lease| number_of_lease(lease.lease));
        let (mut keys, mut next_cursor) = (Vec::new(), 0);
        for (visits, (number, leases)) in groups.into_iter().enumerate() {
            if visits >= self.max_visits || keys.len() >= self.count {
                next_cursor = number;
                break;
            }
            keys.extend(leases.filter_map(|lease| self.key_of(table, &lease, database, caller)));
        }
        Reply::Array(vec![
            Reply::text(next_cursor.to_string()),
            Reply::Array(keys),
        ])
    }

    fn key_of(
        &self,
        table: &LockTable,
        lease: &LeaseView,
        database: Database,
        caller: &Caller,
    ) -> Option<Reply> {
        let lock = &lease.holds.first()?.lock;
        let (of_lock, key) = Database::of_lock(lock);
        let is_listed = self.wants_strings
            && lease.origin == Origin::Compared
            && of_lock == database
            // Nobody knows the database of such a lock.
            && !table.is_taken_since_before_version_8(lock)
            && caller.may(Role::Read, key)
            && self.pattern.matches(key.as_bytes());
        is_listed.then(|| Reply::text(key))
    }
}
