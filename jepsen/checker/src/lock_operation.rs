//! Reads operations on locks: what a client requested, and what it was answered. The lock models, the lock
//! checks and the harness all read lock histories through [`LockReader`].
//!
//! | function | key | argument | `ok` answer |
//! |---|---|---|---|
//! | `acquire` | the lock | `{:mode, :permits, :limit, :lease, :owner, :ttl_ms}`, all optional | the fencing token, or `{:token, :lease, :ttl_ms}`; `{:granted false}` while the request waits |
//! | `acquire` | none | `{:locks}`, and as above | `{:locks}` |
//! | `acquire` | none | `{:locks, :one_of true}`, and as above: wants only one of the locks | `{:locks}` with that lock |
//! | `renew` | | `{:lease}` | `{:ttl_ms}` |
//! | `release` | the lock, or none with `:locks` | the fencing token, or `{:lease, :owner, :token, :permits, :locks}` | `{:was_held}` |
//! | `cancel` | the lock, optional | `{:lease, :request_id}` | `{:was_held}` |
//! | `revoke` | | `{:lease}` | |
//!
//! * Numbers and booleans may be strings: `"7"`, `"false"`. Fields have aliases: `was-held` and `wasHeld` for `was_held`,
//!   `session` and `lease_id` for `lease`, `holder` and `client` for `owner`, `fence` and `fencing_token` for `token`.
//! * `mode` is `exclusive` (the default; alias `write`), `shared` (alias `read`), or `permits`. The field `permits` is
//!   the number of permits to take (default 1), and `limit` is the number of permits that the lock has.
//! * `locks` is a list of names, or of maps with `name` and optionally `mode`, `permits`, `limit` and `token`. An
//!   operation without a key may name its lock in the argument, as `lock`, `name` or `resource`. If a history names no
//!   locks, all operations are on one lock.
//! * The *holder* is the `lease`, or else the `owner`, or else the process. If a client names neither lease nor owner,
//!   it means the holder of its last acquire. A renewal without `ttl_ms` keeps the TTL of the lease.
//! * The `error` of a failed operation is a code such as `lock_held`, or `{:code, :reason}`.

use std::collections::HashMap;
use std::sync::Arc;

use derive_more::Display;
use strum::{EnumString, IntoStaticStr};

use crate::value::is_same_name;
use crate::{EventIndex, History, Malformed, Operation, OperationId, OperationOutcome, Value};

#[derive(Clone, Copy, Debug, EnumString, PartialEq, Eq, PartialOrd, Ord)]
#[strum(serialize_all = "lowercase")]
pub enum LockFunction {
    Acquire,
    Renew,
    Release,
    /// Withdraws an earlier acquire, and releases the locks that this acquire was granted.
    Cancel,
    Revoke,
}

#[derive(Clone, Copy, Debug, IntoStaticStr, PartialEq, Eq)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum Mode {
    Exclusive,
    Shared,
    Permits {
        permits: u64,
        /// The number of permits that the lock has, if the operation says so.
        limit: Option<u64>,
    },
}

impl Mode {
    /// The number of permits taken; `None` in the other modes.
    pub(crate) fn permits(self) -> Option<u64> {
        match self {
            Mode::Permits { permits, .. } => Some(permits),
            Mode::Exclusive | Mode::Shared => None,
        }
    }
}

#[derive(Clone, Debug, Display, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Holder {
    #[display("lease {}", _0.to_plain_text())]
    Lease(Value),
    /// An owner that names no lease.
    #[display("owner {}", _0.to_plain_text())]
    Owner(Value),
    /// A client that names neither a lease nor an owner.
    #[display("process {_0}")]
    Client(u64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedLock {
    pub name: Value,
    /// The mode that an acquire requests, or the permits that a release gives back; `None` if not stated.
    pub mode: Option<Mode>,
    /// The fencing token that an acquire was granted, or that another operation presents.
    pub token: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LockAnswer {
    Ok {
        /// Whether a release or cancel found anything to give back, if the answer says so.
        was_held: Option<bool>,
    },
    /// The acquire is still in the queue.
    Waiting,
    Failed {
        /// The error code, with underscores between words: `lock_held`. Empty if there is none.
        code: String,
        /// More about the error, if the answer says so.
        reason: Option<Arc<str>>,
    },
    /// The outcome is unknown: the operation may have taken effect.
    Unknown,
}

/// The TTL of a lease whose operations do not state a TTL. This is Palisade's default.
pub const DEFAULT_TTL_MS: u64 = 15_000;

/// The shortest time after which a lease may expire: its time to live, less the 1% by which the rates of two clocks may
/// differ (rho in docs/internals/rules.md).
pub fn shortest_life_ns(ttl_ms: Option<u64>) -> u64 {
    ttl_ms.unwrap_or(DEFAULT_TTL_MS).saturating_mul(990_000)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockOperation {
    pub id: OperationId,
    pub client: u64,
    pub function: LockFunction,
    pub holder: Holder,
    /// The client's id of the request. For a cancel, this is the id of the request to withdraw.
    pub request: Option<Arc<str>>,
    /// The locks that the operation names. Empty if the operation affects all locks of its holder.
    pub locks: Vec<NamedLock>,
    pub ttl_ms: Option<u64>,
    pub answer: LockAnswer,
    pub invoked: EventIndex,
    /// The event that ends the operation; `None` if the outcome is unknown.
    pub completed: Option<EventIndex>,
}

/// A field of an argument or an answer has a value that it cannot have.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidField {
    #[error("`{name}` must be a non-negative integer, not {value}")]
    Number { name: &'static str, value: Value },
    #[error("`{name}` must be true or false, not {value}")]
    Flag { name: &'static str, value: Value },
    #[error("`locks` must be a list of names, or of maps with `name`, not {0}")]
    Locks(Value),
    #[error("`locks` has {0} twice")]
    LockTwice(Value),
    #[error("`mode` must be exclusive, shared or permits, not {0}")]
    Mode(Value),
}

/// Reads the lock operations of a history in order. It remembers the holder of each client's last acquire, and the TTL
/// of each lease.
#[derive(Debug)]
pub struct LockReader<'h> {
    history: &'h History,
    holder_of_client: HashMap<u64, Holder>,
    ttl_ms_of_holder: HashMap<Holder, u64>,
}

impl<'h> LockReader<'h> {
    pub fn new(history: &'h History) -> Self {
        LockReader {
            history,
            holder_of_client: HashMap::new(),
            ttl_ms_of_holder: HashMap::new(),
        }
    }

    /// Reads the next operation; `None` if it is not an operation on locks.
    pub fn read(&mut self, operation: &Operation) -> Result<Option<LockOperation>, Malformed> {
        let Ok(function) = operation.function.parse::<LockFunction>() else {
            return Ok(None);
        };
        let input = &operation.input;
        let answer = operation.answer().unwrap_or(&Value::Nil);
        let history = self.history;
        let with_name = |problem| format!("`{}`: {problem}", operation.function);
        let in_input = |problem: InvalidField| history.bad_request(operation, with_name(problem));
        let in_answer = |problem: InvalidField| history.bad_answer(operation, with_name(problem));

        let is_acquire = function == LockFunction::Acquire;
        let mut locks = locks(function, operation).map_err(in_input)?;
        if is_acquire {
            let granted = named_locks(answer, false).map_err(in_answer)?;
            let only = token(answer).map_err(in_answer)?;
            if is_one_of(operation) && !granted.is_empty() {
                locks.clone_from(&granted);
            }
            let is_one = locks.len() == 1;
            for lock in &mut locks {
                let same = granted.iter().find(|granted| granted.name == lock.name);
                let of_lock = same.and_then(|granted| granted.token);
                lock.token = of_lock.or(only.filter(|_| is_one));
            }
        }
        let ttl_ms = match read_number(answer, "ttl_ms").map_err(in_answer)? {
            None => read_number(input, "ttl_ms").map_err(in_input)?,
            answered => answered,
        };
        let request = match function {
            LockFunction::Cancel => find_field(input, "request_id")
                .and_then(Value::as_str)
                .map(Into::into),
            _ => self.history.request(operation).cloned(),
        };
        let answer = self.answer(operation).map_err(in_answer)?;
        let holder = self.holder(operation, function, &answer);
        if let Some(ttl_ms) = ttl_ms {
            self.ttl_ms_of_holder.insert(holder.clone(), ttl_ms);
        }
        Ok(Some(LockOperation {
            id: operation.id,
            client: operation.client,
            function,
            ttl_ms: self.ttl_ms_of_holder.get(&holder).copied(),
            holder,
            request,
            locks,
            invoked: operation.invocation,
            completed: operation
                .completion
                .filter(|_| answer != LockAnswer::Unknown),
            answer,
        }))
    }

    fn answer(&self, operation: &Operation) -> Result<LockAnswer, InvalidField> {
        Ok(match &operation.outcome {
            OperationOutcome::Ok(answer) if read_flag(answer, "granted")? == Some(false) => {
                LockAnswer::Waiting
            }
            OperationOutcome::Ok(answer) => LockAnswer::Ok {
                was_held: read_flag(answer, "was_held")?,
            },
            OperationOutcome::Info => LockAnswer::Unknown,
            OperationOutcome::Fail(_) => {
                let error = self.history.error(operation);
                let field = |name| error.and_then(|error| error.field(name)?.as_str());
                let code = error.and_then(Value::as_str).or(field("code"));
                LockAnswer::Failed {
                    code: code.unwrap_or_default().replace('-', "_"),
                    reason: field("reason").map(Into::into),
                }
            }
        })
    }

    fn holder(
        &mut self,
        operation: &Operation,
        function: LockFunction,
        answer: &LockAnswer,
    ) -> Holder {
        let answered = operation.answer();
        let granted = answered.and_then(|answer| find_field(answer, "lease"));
        let lease = find_field(&operation.input, "lease").or(granted).cloned();
        let owner = find_field(&operation.input, "owner").cloned();
        let is_acquire = function == LockFunction::Acquire;
        let last = self
            .holder_of_client
            .get(&operation.client)
            .cloned()
            .filter(|_| !is_acquire);
        let last_lease = last.clone().filter(|it| matches!(it, Holder::Lease(_)));
        let holder = lease
            .map(Holder::Lease)
            .or(last_lease)
            .or(owner.map(Holder::Owner))
            .or(last)
            .unwrap_or(Holder::Client(operation.client));
        if is_acquire && !matches!(answer, LockAnswer::Failed { .. }) {
            self.holder_of_client
                .insert(operation.client, holder.clone());
        }
        holder
    }
}

/// Whether the operation is an acquire that wants only one of its locks.
pub fn is_one_of(operation: &Operation) -> bool {
    operation.input.field("one_of") == Some(&Value::Bool(true))
}

/// The fields that may name a lock, either in the event itself or inside its argument.
pub(crate) const LOCK_NAMES: [&str; 10] = [
    "key", "lock", "name", "lockname", "lockkey", "lockid", "mutex", "resource", "object", "path",
];

/// Pairs of a field name and an alias that other programs use for it.
const OTHER_NAMES: [(&str, &str); 12] = [
    ("lease", "lease_id"),
    ("lease", "session"),
    ("lease", "session_id"),
    ("owner", "owner_id"),
    ("owner", "holder"),
    ("owner", "holder_identity"),
    ("owner", "client"),
    ("owner", "client_id"),
    ("owner", "worker"),
    ("owner", "worker_id"),
    ("token", "fencing_token"),
    ("token", "fence"),
];

/// The name of a field, followed by its aliases.
pub(crate) fn with_aliases(name: &str) -> impl Iterator<Item = &str> {
    let others = OTHER_NAMES.iter().filter(move |(field, _)| *field == name);
    std::iter::once(name).chain(others.map(|(_, other)| *other))
}

/// Finds a non-nil field by its name or an alias, in any spelling: `was_held` also finds `was-held` and `wasHeld`.
pub(crate) fn find_field<'v>(value: &'v Value, name: &str) -> Option<&'v Value> {
    with_aliases(name).find_map(|name| {
        let field = value.field_in_any_spelling(name);
        field.filter(|field| !field.is_nil())
    })
}

fn read_number(value: &Value, name: &'static str) -> Result<Option<u64>, InvalidField> {
    let number = |value: &Value| {
        value.as_count().ok_or_else(|| InvalidField::Number {
            name,
            value: value.clone(),
        })
    };
    find_field(value, name).map(number).transpose()
}

pub(crate) fn read_flag(value: &Value, name: &'static str) -> Result<Option<bool>, InvalidField> {
    let flag = |value: &Value| {
        let text = value.as_str().map(str::to_ascii_lowercase);
        match (value, text.as_deref()) {
            (Value::Bool(flag), _) => Ok(*flag),
            (Value::Integer(0), _) | (_, Some("false" | "f" | "no" | "n" | "0")) => Ok(false),
            (Value::Integer(1), _) | (_, Some("true" | "t" | "yes" | "y" | "1")) => Ok(true),
            _ => Err(InvalidField::Flag {
                name,
                value: value.clone(),
            }),
        }
    };
    find_field(value, name).map(flag).transpose()
}

/// Whether an answer is empty or negative: `nil`, `false`, a number up to 0, or a text such as `none` or `busy`.
pub fn is_nothing(answer: &Value) -> bool {
    match answer {
        Value::Nil | Value::Bool(false) => true,
        Value::Integer(number) => *number <= 0,
        Value::List(items) => items.is_empty(),
        Value::Map(entries) => entries.is_empty(),
        Value::Text(text) | Value::Keyword(text) => {
            text.trim().is_empty() || find_no(text).is_some()
        }
        Value::Bool(true) | Value::Decimal(_) => false,
    }
}

/// Finds the word that means "no" in a text such as `busy`, `not_acquired` or `already held by c0`.
pub(crate) fn find_no(text: &str) -> Option<&'static str> {
    const WORDS: &str = "nil null none false f no n fail failed failure error busy held locked taken timeout timed denied \
                         rejected refused unavailable conflict queued waiting pending expired already not cannot unable \
                         alreadyheld alreadylocked notacquired notfound notheld notowner timedout";
    let separators = |letter: char| letter.is_whitespace() || ",.:;!-_()".contains(letter);
    let parts = text.split(separators).filter(|part| part.len() > 1);
    let mut all = std::iter::once(text.trim()).chain(parts);
    all.find_map(|part| WORDS.split(' ').find(|word| is_same_name(word, part)))
}

/// Reads a fencing token, which is either the value itself or its field `token`.
fn token(value: &Value) -> Result<Option<u64>, InvalidField> {
    match value {
        Value::Integer(_) => read_number(&Value::map([("token".into(), value.clone())]), "token"),
        Value::Map(_) => read_number(value, "token"),
        // A text that is not a number, such as `OK`, is not a fencing token.
        value => Ok(value.as_count()),
    }
}

fn locks(function: LockFunction, operation: &Operation) -> Result<Vec<NamedLock>, InvalidField> {
    let is_acquire = function == LockFunction::Acquire;
    let several = named_locks(&operation.input, is_acquire)?;
    let needs_one = matches!(function, LockFunction::Acquire | LockFunction::Release);
    if !several.is_empty() || (operation.key.is_none() && !needs_one) {
        return Ok(several);
    }
    let input = &operation.input;
    let inside = || LOCK_NAMES.iter().find_map(|name| find_field(input, name));
    let name = operation
        .key
        .as_ref()
        .or_else(inside)
        .cloned()
        .unwrap_or_default();
    Ok(vec![named_lock(name, input, is_acquire)?])
}

/// The field `locks` of an argument or an answer; empty if there is none.
fn named_locks(value: &Value, is_acquire: bool) -> Result<Vec<NamedLock>, InvalidField> {
    let Some(locks) = find_field(value, "locks") else {
        return Ok(Vec::new());
    };
    let malformed = || InvalidField::Locks(locks.clone());
    let items = locks.as_list().filter(|items| !items.is_empty());
    let mut named: Vec<NamedLock> = Vec::new();
    for item in items.ok_or_else(malformed)? {
        let (name, fields) = match item {
            Value::Map(_) => (item.field("name").ok_or_else(malformed)?, item),
            name => (name, &Value::Nil),
        };
        if named.iter().any(|other| other.name == *name) {
            return Err(InvalidField::LockTwice(name.clone()));
        }
        named.push(named_lock(name.clone(), fields, is_acquire)?);
    }
    Ok(named)
}

fn named_lock(name: Value, fields: &Value, is_acquire: bool) -> Result<NamedLock, InvalidField> {
    let permits = read_number(fields, "permits")?;
    let limit = read_number(fields, "limit")?;
    let mode = find_field(fields, "mode")
        .filter(|_| is_acquire)
        .map(|mode| mode.as_str().unwrap_or_default().to_ascii_lowercase());
    let mode = match (mode.as_deref(), permits) {
        (None, None) => None,
        (None | Some("permits"), permits) => Some(Mode::Permits {
            permits: permits.unwrap_or(1),
            limit,
        }),
        (Some("exclusive" | "write"), _) => Some(Mode::Exclusive),
        (Some("shared" | "read"), _) => Some(Mode::Shared),
        (Some(_), _) => {
            let mode = fields.field("mode").unwrap_or(fields);
            return Err(InvalidField::Mode(mode.clone()));
        }
    };
    Ok(NamedLock {
        name,
        mode,
        token: token(fields)?,
    })
}
