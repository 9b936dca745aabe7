//! Runs the Redis commands that read and change keys. A held lock is a key, and the holder's value is the key's value.
//! Commands work on a copy of the locks that this node has read. They only collect changes, which the caller commits.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use lock_api::{LockValue, NEVER_MS};
use lock_model::{LeaseId, LockChange, LockName};

use super::arguments::{ExpireConditions, Expiry, SetOptions, TimeUnit, to_signed};
use super::command_error::CommandError;
use super::protocol::Reply;
use crate::redis_lease::new_redis_lease;
use crate::service::SeenLock;

/// A value that is not UTF-8 is stored as this prefix, followed by the value in base64.
const BASE64_PREFIX: &str = "base64:";
/// The value of a lock that has no holder but cannot be acquired, where a missing value would mean that it can.
const UNAVAILABLE_VALUE: &[u8] = b"palisade:unavailable";
/// As a maximum number of arguments.
pub const ANY: usize = usize::MAX;

/// The commands on keys: name, whether the command only reads, minimum and maximum number of arguments.
const COMMANDS: [(&str, bool, usize, usize); 23] = [
    ("GET", true, 1, 1),
    ("MGET", true, 1, ANY),
    ("EXISTS", true, 1, ANY),
    ("TTL", true, 1, 1),
    ("PTTL", true, 1, 1),
    ("TYPE", true, 1, 1),
    ("PALISADE.TOKEN", true, 1, 2),
    ("PUBLISH", true, 2, 2),
    ("SET", false, 2, ANY),
    ("SETNX", false, 2, 2),
    ("SETEX", false, 3, 3),
    ("PSETEX", false, 3, 3),
    ("GETDEL", false, 1, 1),
    ("GETEX", false, 1, ANY),
    ("DEL", false, 1, ANY),
    ("UNLINK", false, 1, ANY),
    ("DELEX", false, 1, 3),
    ("DELIFEQ", false, 2, 2),
    ("EXPIRE", false, 2, ANY),
    ("PEXPIRE", false, 2, ANY),
    ("EXPIREAT", false, 2, ANY),
    ("PEXPIREAT", false, 2, ANY),
    ("PERSIST", false, 1, 1),
];

/// Whether a command only reads. Returns `None` if the command is not in [`COMMANDS`].
pub fn only_reads(command: &str) -> Option<bool> {
    COMMANDS
        .iter()
        .find(|(name, ..)| *name == command)
        .map(|(_, only_reads, ..)| *only_reads)
}

pub fn names() -> impl Iterator<Item = &'static str> {
    COMMANDS.iter().map(|(name, ..)| *name)
}

/// How many arguments a command takes. Returns `None` if the command is not in [`COMMANDS`].
pub fn argument_counts(command: &str) -> Option<RangeInclusive<usize>> {
    COMMANDS
        .iter()
        .find(|(name, ..)| *name == command)
        .map(|(_, _, min, max)| *min..=*max)
}

pub fn keys_of<'a>(command: &str, arguments: &'a [Vec<u8>]) -> &'a [Vec<u8>] {
    match command {
        "DEL" | "UNLINK" | "EXISTS" | "MGET" => arguments,
        "PUBLISH" => &[],
        _ => &arguments[..arguments.len().min(1)],
    }
}

/// The keys that a command or script works on: the locks as they were read, and the changes so far.
pub struct Keys<'a> {
    seen: &'a [SeenLock],
    /// The change for each lock, in the order of `seen`.
    pub changes: Vec<Option<LockChange>>,
    /// The keys that the current operation may use, each with the index of its lock in `seen`.
    usable: BTreeMap<LockName, usize>,
    /// For each lock that the current operation can have changed, its change before that operation.
    before: BTreeMap<usize, Option<LockChange>>,
    /// The first refusal of the current operation.
    refusal: Option<Reply>,
    /// Leases that an earlier run of the same command created, but whose reply never reached the client. This run can
    /// take over their locks, so it treats these locks as free.
    repeated: &'a [LeaseId],
    limits: TtlLimits,
    /// Whether a reply or a change depends on the remaining time of a lock.
    pub uses_remaining_time: bool,
}

/// The TTLs that a command may set.
#[derive(Clone, Copy, Default)]
pub struct TtlLimits {
    pub must_expire: bool,
    pub max_ms: Option<u64>,
}

/// The value of an existing key, and its remaining time in milliseconds.
struct Entry {
    value: Vec<u8>,
    remaining_ms: u64,
}

type CommandResult = Result<Reply, CommandError>;

impl<'a> Keys<'a> {
    pub fn new(seen: &'a [SeenLock], repeated: &'a [LeaseId], limits: TtlLimits) -> Self {
        Self {
            seen,
            changes: vec![None; seen.len()],
            usable: BTreeMap::new(),
            before: BTreeMap::new(),
            refusal: None,
            repeated,
            limits,
            uses_remaining_time: false,
        }
    }

    /// Runs an operation that may use only these keys.
    ///
    /// As in Redis, a script that fails keeps its earlier changes. But a refusal undoes the whole operation, and no
    /// script can catch it: Redis would have gone on, so the script does not expect only a part of its changes.
    pub fn run_with(
        &mut self,
        usable: BTreeMap<LockName, usize>,
        run: impl FnOnce(&mut Self) -> CommandResult,
    ) -> Reply {
        self.before.clear();
        self.use_only(usable);
        let reply = run(self).unwrap_or_else(|error| self.fail(error));
        let Some(refusal) = self.refusal.take() else {
            return reply;
        };
        for (at, change) in std::mem::take(&mut self.before) {
            self.changes[at] = change;
        }
        refusal
    }

    /// Replaces the keys that the current operation may use.
    pub fn use_only(&mut self, usable: BTreeMap<LockName, usize>) {
        for at in usable.values() {
            self.before
                .entry(*at)
                .or_insert_with(|| self.changes[*at].clone());
        }
        self.usable = usable;
    }

    /// Runs a command. `name` is in capital letters.
    pub fn run(&mut self, name: &str, arguments: &[Vec<u8>]) -> Reply {
        self.command(name, arguments)
            .unwrap_or_else(|error| self.fail(error))
    }

    /// Like [`Self::run`], for a script. Scripts acquire a lock with a plain SET if GET finds no value.
    pub fn run_in_script(&mut self, name: &str, arguments: &[Vec<u8>]) -> Reply {
        if let ("GET", [key]) = (name, arguments)
            && self.find(key).is_ok_and(|at| self.is_unavailable(at))
        {
            return Reply::Bulk(UNAVAILABLE_VALUE.to_vec());
        }
        self.run(name, arguments)
    }

    /// Returns the reply to a failed command, and remembers a refusal.
    pub fn fail(&mut self, error: CommandError) -> Reply {
        if error.is_as_in_redis() {
            return error.into();
        }
        self.refusal.get_or_insert(error.into()).clone()
    }

    fn command(&mut self, name: &str, arguments: &[Vec<u8>]) -> CommandResult {
        match (name, arguments) {
            ("GET", [key]) => Ok(self.value(self.find(key)?)),
            ("MGET", [_, ..]) => arguments
                .iter()
                .map(|key| Ok(self.value(self.find(key)?)))
                .collect::<Result<_, _>>()
                .map(Reply::Array),
            ("EXISTS", [_, ..]) => self.count(arguments, |keys, at| {
                Ok(keys.entry(at).is_some() || keys.is_unavailable(at))
            }),
            ("TTL" | "PTTL", [key]) => {
                let entry = self.timed_entry(self.find(key)?);
                Ok(Reply::Integer(match entry.map(|it| it.remaining_ms) {
                    None => -2,
                    Some(NEVER_MS) => -1,
                    Some(ms) if name == "TTL" => to_signed((ms + 500) / 1_000),
                    Some(ms) => to_signed(ms),
                }))
            }
            ("TYPE", [key]) => {
                let exists = self.entry(self.find(key)?).is_some();
                let kind = if exists { "string" } else { "none" };
                Ok(Reply::Status(kind.to_owned()))
            }
            // If a value is given, return the fencing token only if the current holder has this value.
            ("PALISADE.TOKEN", [key, value @ ..]) if value.len() <= 1 => {
                let at = self.find(key)?;
                let entry = self.entry(at);
                let is_match = entry.is_some_and(|entry| value.iter().all(|it| *it == entry.value));
                let holder = self.seen[at].holder.as_ref().filter(|_| is_match);
                Ok(holder.map_or(Reply::Nil, |holder| {
                    Reply::Integer(to_signed(holder.seen.token.0))
                }))
            }
            // Scripts use PUBLISH to announce a free lock. Here `subscriptions` announces it, so PUBLISH does nothing.
            ("PUBLISH", [_, _]) => Ok(Reply::Integer(0)),
            ("SET", [key, value, options @ ..]) => self.set(key, value, &SetOptions::of(options)?),
            ("SETNX", [key, value]) => {
                let options = SetOptions {
                    only_new: true,
                    ..SetOptions::default()
                };
                let is_set = self.set(key, value, &options)? != Reply::Nil;
                Ok(Reply::Integer(i64::from(is_set)))
            }
            ("SETEX" | "PSETEX", [key, time, value]) => {
                let unit = if name == "SETEX" {
                    TimeUnit::Seconds
                } else {
                    TimeUnit::Milliseconds
                };
                let options = SetOptions {
                    ttl_ms: Some(unit.new_ttl(time)?),
                    ..SetOptions::default()
                };
                self.set(key, value, &options)
            }
            ("DEL" | "UNLINK", [_, ..]) => self.count(arguments, Self::delete),
            ("GETDEL", [key]) => {
                let at = self.find(key)?;
                let value = self.value(at);
                self.delete(at)?;
                Ok(value)
            }
            ("GETEX", [key, options @ ..]) => self.get_and_expire(key, Expiry::of_getex(options)?),
            ("DELEX", [key]) => self.delete_if(key, |_| true),
            ("DELIFEQ", [key, expected]) => self.delete_if(key, |value| value == expected),
            ("DELEX", [key, condition, expected]) => {
                match condition.to_ascii_uppercase().as_slice() {
                    b"IFEQ" => self.delete_if(key, |value| value == expected),
                    b"IFNE" => self.delete_if(key, |value| value != expected),
                    _ => Err(CommandError::DelexSyntax),
                }
            }
            ("EXPIRE" | "PEXPIRE" | "EXPIREAT" | "PEXPIREAT", [key, time, conditions @ ..]) => {
                self.expire(name, key, time, conditions)
            }
            ("PERSIST", [key]) => Ok(Reply::Integer(i64::from(self.persist(self.find(key)?)?))),
            _ if only_reads(name).is_some() => Err(CommandError::argument_count(name)),
            _ => Err(CommandError::NotInScripts {
                command: name.to_owned(),
            }),
        }
    }

    /// Returns whether the key had a TTL.
    fn persist(&mut self, at: usize) -> Result<bool, CommandError> {
        let expires = self.entry(at).is_some_and(|it| it.remaining_ms != NEVER_MS);
        if expires {
            self.check_expiry(None)?;
            self.set_ttl(at, None)?;
        }
        Ok(expires)
    }

    fn get_and_expire(&mut self, key: &[u8], expiry: Expiry<'_>) -> CommandResult {
        let at = self.find(key)?;
        let Some(entry) = self.entry(at) else {
            return Ok(Reply::Nil);
        };
        match expiry {
            Expiry::Keep => {}
            Expiry::Never => {
                self.persist(at)?;
            }
            Expiry::At(..) => {
                let ttl_ms = expiry.ttl_ms()?;
                self.check_expiry(ttl_ms)?;
                self.set_ttl(at, ttl_ms)?;
            }
        }
        Ok(Reply::Bulk(entry.value))
    }

    fn delete_if(&mut self, key: &[u8], is_met: impl Fn(&[u8]) -> bool) -> CommandResult {
        let at = self.find(key)?;
        let is_deleted =
            self.entry(at).is_some_and(|entry| is_met(&entry.value)) && self.delete(at)?;
        Ok(Reply::Integer(i64::from(is_deleted)))
    }

    /// Runs EXPIRE, PEXPIRE, EXPIREAT or PEXPIREAT.
    fn expire(
        &mut self,
        name: &str,
        key: &[u8],
        time: &[u8],
        conditions: &[Vec<u8>],
    ) -> CommandResult {
        let unit = match name {
            "EXPIRE" => TimeUnit::Seconds,
            "PEXPIRE" => TimeUnit::Milliseconds,
            "EXPIREAT" => TimeUnit::UnixSeconds,
            _ => TimeUnit::UnixMilliseconds,
        };
        let conditions = ExpireConditions::of(conditions)?;
        let new_ms = unit.ms_from_now(time)?;
        let at = self.find(key)?;
        let entry = if conditions == ExpireConditions::default() {
            self.entry(at)
        } else {
            self.timed_entry(at)
        };
        let is_met = entry.is_some_and(|entry| conditions.are_met(entry.remaining_ms, new_ms));
        if is_met {
            self.check_expiry(Some(new_ms))?;
            self.set_ttl(at, Some(new_ms))?;
        }
        Ok(Reply::Integer(i64::from(is_met)))
    }

    fn count(
        &mut self,
        keys: &[Vec<u8>],
        does_count: impl Fn(&mut Self, usize) -> Result<bool, CommandError>,
    ) -> CommandResult {
        let mut count = 0;
        for key in keys {
            let at = self.find(key)?;
            count += i64::from(does_count(self, at)?);
        }
        Ok(Reply::Integer(count))
    }

    fn find(&self, key: &[u8]) -> Result<usize, CommandError> {
        std::str::from_utf8(key)
            .ok()
            .and_then(|key| self.usable.get(key).copied())
            .ok_or_else(|| CommandError::UndeclaredKey(String::from_utf8_lossy(key).into_owned()))
    }

    /// Returns the value of the lock if its holder is one of the `repeated` leases.
    fn repeated_value(&self, at: usize) -> Option<Vec<u8>> {
        let holder = self.seen[at].holder.as_ref()?;
        let value = holder.value.as_ref().map_or(Vec::new(), decode);
        self.repeated.contains(&holder.lease).then_some(value)
    }

    /// Returns the key with the changes so far applied; `None` if the key does not exist.
    fn entry(&self, at: usize) -> Option<Entry> {
        let holder = self.seen[at].holder.as_ref();
        let value = holder.and_then(|holder| holder.value.as_ref());
        let value = || value.map_or(Vec::new(), decode);
        match &self.changes[at] {
            None if self.repeated_value(at).is_some() => None,
            None => holder.map(|holder| Entry {
                value: value(),
                remaining_ms: holder.remaining_ms,
            }),
            Some(LockChange::Release) => None,
            Some(LockChange::SetTtl { ttl_ms }) => Some(Entry {
                value: value(),
                remaining_ms: ttl_ms.unwrap_or(NEVER_MS),
            }),
            Some(LockChange::Grant { ttl_ms, value, .. }) => Some(Entry {
                value: decode(value),
                remaining_ms: ttl_ms.unwrap_or(NEVER_MS),
            }),
        }
    }

    /// Like [`Self::entry`], for a caller that uses the remaining time.
    fn timed_entry(&mut self, at: usize) -> Option<Entry> {
        let entry = self.entry(at)?;
        self.uses_remaining_time |= self.changes[at].is_none() && entry.remaining_ms != NEVER_MS;
        Some(entry)
    }

    fn value(&self, at: usize) -> Reply {
        self.entry(at)
            .map_or(Reply::Nil, |entry| Reply::Bulk(entry.value))
    }

    /// Whether the lock cannot be granted although nobody holds it.
    fn is_unavailable(&self, at: usize) -> bool {
        self.seen[at].is_unavailable
    }

    fn check_changeable(&self, at: usize) -> Result<(), CommandError> {
        let seen = &self.seen[at];
        if seen.holder.as_ref().is_some_and(|holder| holder.has_secret) {
            return Err(CommandError::AcquiredElsewhere(seen.lock.clone()));
        }
        Ok(())
    }

    fn set(&mut self, key: &[u8], value: &[u8], options: &SetOptions) -> CommandResult {
        let at = self.find(key)?;
        let before = self.entry(at);
        let (answer, refused) = if options.get {
            (self.value(at), self.value(at))
        } else {
            (Reply::ok(), Reply::Nil)
        };
        let keeps_ttl = options.keep_ttl && before.is_some();
        if !keeps_ttl {
            self.check_expiry(options.ttl_ms)?;
        }
        let is_value = |expected: &[u8]| before.as_ref().is_some_and(|it| it.value == expected);
        let is_met = options.only_if.is_none_or(is_value);
        let repeated = self.repeated_value(at);
        match before {
            Some(_) if options.only_new => Ok(refused),
            _ if !is_met => Ok(refused),
            // With NX and GET, nil would tell the client that it has acquired the lock.
            None if options.only_new && options.get && self.is_unavailable(at) => {
                Ok(Reply::Bulk(UNAVAILABLE_VALUE.to_vec()))
            }
            None if options.only_existing || (options.only_new && self.is_unavailable(at)) => {
                Ok(refused)
            }
            None if self.is_unavailable(at) => {
                Err(CommandError::Unavailable(self.seen[at].lock.clone()))
            }
            None if self.changes[at].is_some() => Err(CommandError::ReleasedAndTaken),
            None if repeated.as_deref() == Some(value) => {
                self.set_ttl(at, options.ttl_ms)?;
                Ok(answer)
            }
            // A lock with a TTL of 0 has expired already, so do not acquire it.
            None if repeated.is_none() && options.ttl_ms == Some(0) => Ok(answer),
            None if repeated.is_none() => {
                self.changes[at] = Some(LockChange::Grant {
                    lease: new_redis_lease(),
                    ttl_ms: options.ttl_ms,
                    value: encode(value)?,
                });
                Ok(answer)
            }
            Some(Entry { value: held, .. }) if held == value => {
                if !options.keep_ttl {
                    self.set_ttl(at, options.ttl_ms)?;
                }
                Ok(answer)
            }
            _ => Err(CommandError::HeldWithOtherValue(self.seen[at].lock.clone())),
        }
    }

    fn check_expiry(&self, ttl_ms: Option<u64>) -> Result<(), CommandError> {
        if ttl_ms >= Some(NEVER_MS) {
            return Err(CommandError::TtlOutOfRange);
        }
        if self.limits.must_expire && ttl_ms.is_none() {
            return Err(CommandError::MustExpire);
        }
        if let Some(max_ms) = self.limits.max_ms
            && ttl_ms.is_none_or(|ttl_ms| ttl_ms > max_ms)
        {
            return Err(CommandError::TtlTooLong { max_ms });
        }
        Ok(())
    }

    /// Sets the TTL of a key. A TTL of 0 deletes the key, and with `None` the key never expires.
    fn set_ttl(&mut self, at: usize, new_ms: Option<u64>) -> Result<(), CommandError> {
        self.check_changeable(at)?;
        match &mut self.changes[at] {
            change @ Some(LockChange::Grant { .. }) if new_ms == Some(0) => *change = None,
            change if new_ms == Some(0) => *change = Some(LockChange::Release),
            Some(LockChange::Grant { ttl_ms, .. }) => *ttl_ms = new_ms,
            change => *change = Some(LockChange::SetTtl { ttl_ms: new_ms }),
        }
        Ok(())
    }

    /// Returns whether the key existed.
    fn delete(&mut self, at: usize) -> Result<bool, CommandError> {
        if self.entry(at).is_none() {
            return Ok(false);
        }
        self.set_ttl(at, Some(0))?;
        Ok(true)
    }
}

/// Converts bytes to a lock's value, which must be text. Bytes that are not UTF-8 are stored in base64.
fn encode(value: &[u8]) -> Result<LockValue, CommandError> {
    let text = std::str::from_utf8(value).ok();
    let value = match text.filter(|text| !text.starts_with(BASE64_PREFIX)) {
        Some(text) => LockValue::new(text),
        None => LockValue::new(format!("{BASE64_PREFIX}{}", BASE64.encode(value))),
    };
    value.map_err(CommandError::InvalidValue)
}

fn decode(value: &LockValue) -> Vec<u8> {
    let text = value.as_str();
    let binary = text
        .strip_prefix(BASE64_PREFIX)
        .and_then(|text| BASE64.decode(text).ok());
    binary.unwrap_or_else(|| text.as_bytes().to_vec())
}

#[cfg(test)]
mod tests;
