//! Runs the Redis commands that read and change keys. A held lock is a key, and the holder's value is the key's value.
//! Commands work on a copy of the locks that this node has read. They only collect changes, which the caller commits.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use itertools::Itertools;
use lock_api::{LockValue, NEVER_MS};
use lock_model::{LeaseId, LockChange, LockName};

use super::command_error::CommandError;
use super::protocol::Reply;
use crate::cluster_clock::unix_ms;
use crate::redis_lease::new_redis_lease;
use crate::service::SeenLock;

/// A value that is not UTF-8 is stored as this prefix, followed by the value in base64.
const BASE64_PREFIX: &str = "base64:";
const ANY: usize = usize::MAX;

/// The commands on keys: name, whether the command only reads, minimum and maximum number of arguments.
const COMMANDS: [(&str, bool, usize, usize); 22] = [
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

pub fn check_argument_count(command: &str, arguments: &[Vec<u8>]) -> Result<(), CommandError> {
    let takes = |(name, _, min, max): &(&str, bool, usize, usize)| {
        *name == command && (*min..=*max).contains(&arguments.len())
    };
    if !COMMANDS.iter().any(takes) {
        return Err(CommandError::argument_count(command));
    }
    Ok(())
}

pub fn keys_of<'a>(command: &str, arguments: &'a [Vec<u8>]) -> &'a [Vec<u8>] {
    match command {
        "DEL" | "UNLINK" | "EXISTS" | "MGET" => arguments,
        "PUBLISH" => &[],
        _ => &arguments[..arguments.len().min(1)],
    }
}

pub fn lock_name(key: &[u8]) -> Result<LockName, CommandError> {
    let text = std::str::from_utf8(key).map_err(CommandError::KeyNotText)?;
    LockName::new(text).map_err(CommandError::InvalidKey)
}

/// The keys that a command or script works on: the locks as they were read, and the changes so far.
pub struct Keys<'a> {
    /// Sorted by name.
    seen: &'a [SeenLock],
    /// The change for each lock, in the order of `seen`.
    pub changes: Vec<Option<LockChange>>,
    /// The sorted indexes in `seen` of the locks that the current operation may use.
    usable: Vec<usize>,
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
            usable: (0..seen.len()).collect(),
            repeated,
            limits,
            uses_remaining_time: false,
        }
    }

    /// Runs an operation that may use only these keys. If the operation fails, its changes are undone.
    pub fn run_with(&mut self, keys: &[Vec<u8>], run: impl FnOnce(&mut Self) -> Reply) -> Reply {
        let usable = keys.iter().filter_map(|key| self.index_of(key));
        self.usable = usable.sorted_unstable().dedup().collect();
        let before: Vec<_> = self
            .usable
            .iter()
            .map(|at| self.changes[*at].clone())
            .collect();
        let reply = run(self);
        if matches!(reply, Reply::Error(_)) {
            for (at, change) in self.usable.iter().zip(before) {
                self.changes[*at] = change;
            }
        }
        reply
    }

    /// Runs a command. `name` is in capital letters.
    pub fn run(&mut self, name: &str, arguments: &[Vec<u8>]) -> Reply {
        self.command(name, arguments).unwrap_or_else(Reply::from)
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
                let unit = if name == "SETEX" { b"EX" } else { b"PX" };
                let options = SetOptions {
                    ttl_ms: Some(new_ttl(unit, time)?),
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
            ("PERSIST", [key]) => {
                let at = self.find(key)?;
                let expires = self.entry(at).is_some_and(|it| it.remaining_ms != NEVER_MS);
                if expires {
                    self.check_expiry(None)?;
                    self.set_ttl(at, None)?;
                }
                Ok(Reply::Integer(i64::from(expires)))
            }
            _ if only_reads(name).is_some() => Err(CommandError::argument_count(name)),
            _ => Err(CommandError::NotInScripts {
                command: name.to_owned(),
            }),
        }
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
        let unit: &[u8] = match name {
            "EXPIRE" => b"EX",
            "PEXPIRE" => b"PX",
            "EXPIREAT" => b"EXAT",
            _ => b"PXAT",
        };
        let new_ms = ms_from_now(unit, time)?;
        let conditions = expire_conditions(conditions)?;
        let at = self.find(key)?;
        let entry = if conditions.is_empty() {
            self.entry(at)
        } else {
            self.timed_entry(at)
        };
        let is_met = entry.is_some_and(|entry| may_expire(&conditions, entry.remaining_ms, new_ms));
        if is_met {
            let ttl_ms = Some(u64::try_from(new_ms).unwrap_or(0));
            self.check_expiry(ttl_ms)?;
            self.set_ttl(at, ttl_ms)?;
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

    fn index_of(&self, key: &[u8]) -> Option<usize> {
        let by_key = |lock: &SeenLock| lock.lock.as_str().as_bytes().cmp(key);
        self.seen.binary_search_by(by_key).ok()
    }

    fn find(&self, key: &[u8]) -> Result<usize, CommandError> {
        self.index_of(key)
            .filter(|at| self.usable.binary_search(at).is_ok())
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

#[derive(Default)]
struct SetOptions<'a> {
    only_new: bool,
    only_existing: bool,
    /// IFEQ: set the key only if it has this value.
    only_if: Option<&'a [u8]>,
    get: bool,
    keep_ttl: bool,
    ttl_ms: Option<u64>,
}

impl<'a> SetOptions<'a> {
    fn of(words: &'a [Vec<u8>]) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut words = words.iter();
        while let Some(word) = words.next() {
            match word.to_ascii_uppercase().as_slice() {
                b"NX" => options.only_new = true,
                b"XX" => options.only_existing = true,
                b"IFEQ" if options.only_if.is_none() => {
                    options.only_if = Some(words.next().ok_or(CommandError::SetSyntax)?);
                }
                b"GET" => options.get = true,
                b"KEEPTTL" => options.keep_ttl = true,
                unit @ (b"EX" | b"PX" | b"EXAT" | b"PXAT") if options.ttl_ms.is_none() => {
                    let time = words.next().ok_or(CommandError::SetSyntax)?;
                    options.ttl_ms = Some(new_ttl(unit, time)?);
                }
                _ => return Err(CommandError::SetSyntax),
            }
        }
        let has_value = options.only_if.is_some();
        let conditions = [options.only_new, options.only_existing, has_value];
        let contradicts = conditions.into_iter().filter(|is_given| *is_given).count() > 1
            || (options.keep_ttl && options.ttl_ms.is_some());
        if contradicts {
            return Err(CommandError::SetSyntax);
        }
        Ok(options)
    }
}

/// Whether the conditions of an EXPIRE command (NX, XX, GT, LT) allow the new TTL. For a key that never expires,
/// `remaining_ms` is [`NEVER_MS`].
fn may_expire(conditions: &[Vec<u8>], remaining_ms: u64, new_ms: i64) -> bool {
    let expires = remaining_ms != NEVER_MS;
    let remaining_ms = to_signed(remaining_ms);
    conditions
        .iter()
        .all(|condition| match condition.as_slice() {
            b"NX" => !expires,
            b"XX" => expires,
            b"GT" => new_ms > remaining_ms,
            _ => new_ms < remaining_ms,
        })
}

/// Checks that the conditions are known and compatible. Returns them in capital letters, for [`may_expire`].
fn expire_conditions(words: &[Vec<u8>]) -> Result<Vec<Vec<u8>>, CommandError> {
    let conditions: Vec<_> = words.iter().map(|word| word.to_ascii_uppercase()).collect();
    let has = |condition: &[u8]| conditions.iter().any(|word| word == condition);
    let known: [&[u8]; 4] = [b"NX", b"XX", b"GT", b"LT"];
    let count = known.iter().filter(|condition| has(condition)).count();
    if let Some(at) = conditions
        .iter()
        .position(|word| !known.contains(&word.as_slice()))
    {
        let word = String::from_utf8_lossy(&words[at]);
        return Err(CommandError::UnknownExpireCondition(word.into_owned()));
    }
    match (has(b"NX") && count > 1, has(b"GT") && has(b"LT")) {
        (true, _) => Err(CommandError::NxWithOtherCondition),
        (_, true) => Err(CommandError::GtWithLt),
        _ => Ok(conditions),
    }
}

/// Converts `number` to milliseconds. The units `EX` and `EXAT` count seconds, and `PX` and `PXAT` milliseconds.
fn parse_ms(unit: &[u8], number: &[u8]) -> Result<i64, CommandError> {
    let unit_ms = if unit.starts_with(b"E") { 1_000 } else { 1 };
    std::str::from_utf8(number)
        .ok()
        .and_then(|text| text.parse::<i64>().ok())
        .and_then(|number| number.checked_mul(unit_ms))
        .filter(|ms| ms.unsigned_abs() < NEVER_MS)
        .ok_or(CommandError::NotAnInteger)
}

/// Returns the milliseconds from now until the given time. With `EXAT` and `PXAT`, `number` is a Unix time.
fn ms_from_now(unit: &[u8], number: &[u8]) -> Result<i64, CommandError> {
    let ms = parse_ms(unit, number)?;
    if unit.ends_with(b"AT") {
        Ok(ms - to_signed(unix_ms()))
    } else {
        Ok(ms)
    }
}

/// Returns the TTL for a key that is being set; 0 if the given time is in the past.
fn new_ttl(unit: &[u8], number: &[u8]) -> Result<u64, CommandError> {
    match parse_ms(unit, number)? {
        1.. => Ok(u64::try_from(ms_from_now(unit, number)?).unwrap_or(0)),
        _ => Err(CommandError::InvalidExpireTime),
    }
}

/// Converts without loss, because fencing tokens and times are below 2^53.
fn to_signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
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
