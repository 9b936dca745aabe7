//! Builds the requests for client processes, and converts their answers to events of the history. Requests and answers
//! are lines of JSON, which docs/testing/another-system.md describes. [`jepsen_checker::lock_operation`] describes the
//! values of lock operations.

use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use itertools::Itertools;
use jepsen_checker::format::read_json_value;
use jepsen_checker::lock_operation::Mode;
use jepsen_checker::{Position, Value};
use rand::RngExt;
use rand::rngs::StdRng;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use sha2::{Digest, Sha256};

use crate::command::error_text;
use crate::history::{ChosenIds, Completion, Invocation, map, number};

/// Errors that say that a request has not reached the lock.
pub(crate) const NOT_SERVED: [&str; 4] = [
    "no_leader",
    "connection_refused",
    "overloaded",
    "unauthenticated",
];

/// What authors of adapters overlook most often.
pub(crate) const RENEW_HAS_NO_KEY: &str =
    "the `key` of a `renew` is null: find the lock by its `lease`, or remember it at `acquire`";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LockRequest {
    pub(crate) lock: String,
    pub(crate) mode: Mode,
}

impl LockRequest {
    pub(crate) fn exclusive(lock: &str) -> Self {
        LockRequest {
            lock: lock.to_owned(),
            mode: Mode::Exclusive,
        }
    }

    fn mode_fields(&self) -> Vec<(&'static str, Value)> {
        match self.mode {
            Mode::Exclusive => Vec::new(),
            Mode::Shared => vec![("mode", Value::text("shared"))],
            Mode::Permits { permits, limit } => vec![
                ("mode", Value::text("permits")),
                ("permits", number(permits)),
                ("limit", limit.map_or(Value::Nil, number)),
            ],
        }
    }
}

/// The name of a held lock, and its fencing token if the system has fencing tokens.
pub(crate) type HeldLock = (String, Option<u64>);

pub(crate) fn held_locks(requested: &[LockRequest], answer: &Value) -> Vec<HeldLock> {
    let several = answer
        .field("locks")
        .and_then(Value::as_list)
        .unwrap_or_default();
    let held = |request: &LockRequest| {
        let is_it = |of: &&Value| of.field("name").and_then(Value::as_str) == Some(&request.lock);
        // A request for one of several locks gets only one.
        let granted = match several {
            [] => answer,
            _ => several.iter().find(is_it)?,
        };
        Some((request.lock.clone(), read_count(granted, "token")))
    };
    requested.iter().filter_map(held).collect()
}

pub(crate) fn read_count(value: &Value, name: &str) -> Option<u64> {
    u64::try_from(value.field(name)?.as_integer()?).ok()
}

/// Whether an acquire with this input waits for a held lock.
pub(crate) fn may_wait(input: &Value) -> bool {
    read_count(input, "wait_ms") > Some(0)
}

/// A lease, whose secret the client chooses. Like the system's logs, the history contains only the id.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Lease {
    /// 32 hexadecimal digits.
    secret: String,
    /// The first 16 bytes of the SHA-256 hash of the secret's bytes, in hexadecimal.
    id: String,
}

impl Lease {
    pub(crate) fn random(rng: &mut StdRng) -> Self {
        let secret: [u8; 16] = rng.random();
        Lease {
            secret: hex(&secret),
            id: hex(Sha256::digest(secret).get(..16).unwrap_or_default()),
        }
    }

    pub(crate) fn chosen_by_node(ids: &ChosenIds) -> Self {
        Lease {
            secret: ids.lease.clone(),
            id: ids.lease_id.clone(),
        }
    }

    fn request(
        &self,
        function: &'static str,
        key: Option<&str>,
        fields: Vec<(&'static str, Value)>,
    ) -> Invocation {
        let lease = ("lease", Value::text(&self.id));
        let value = map([lease].into_iter().chain(fields));
        Invocation {
            secret: Some(self.secret.clone()),
            ..Invocation::new(function, key, value)
        }
    }

    /// Acquires all of `locks` at once, or none. Creates the lease if it does not exist.
    pub(crate) fn acquire(
        &self,
        locks: &[LockRequest],
        request_id: &str,
        mut fields: Vec<(&'static str, Value)>,
    ) -> Invocation {
        let key = match locks {
            [only] => {
                fields.extend(only.mode_fields());
                Some(&*only.lock)
            }
            several => {
                let locks = several.iter().map(|lock| {
                    let name = ("name", Value::text(&lock.lock));
                    map([name].into_iter().chain(lock.mode_fields()))
                });
                fields.push(("locks", Value::list(locks)));
                None
            }
        };
        Invocation {
            request_id: Some(request_id.to_owned()),
            ..self.request("acquire", key, fields)
        }
    }

    pub(crate) fn renew(&self) -> Invocation {
        self.request("renew", None, Vec::new())
    }

    /// Asks the client whether it believes that it still holds the lock.
    pub(crate) fn check(&self, (lock, token): &HeldLock) -> Invocation {
        let token = token.map(|token| ("token", number(token)));
        self.request("check", Some(lock), Vec::from_iter(token))
    }

    pub(crate) fn release(&self, held: &[HeldLock]) -> Invocation {
        let token = |token: Option<u64>| ("token", token.map_or(Value::Nil, number));
        if let [(lock, of_lock)] = held {
            return self.request("release", Some(lock), vec![token(*of_lock)]);
        }
        let locks = held
            .iter()
            .map(|(lock, of_lock)| map([("name", Value::text(lock)), token(*of_lock)]));
        self.request("release", None, vec![("locks", Value::list(locks))])
    }

    /// A release that reports the result of a job.
    pub(crate) fn finish(&self, lock: &str, token: Option<u64>, result: &str) -> Invocation {
        let token = ("token", token.map_or(Value::Nil, number));
        self.request(
            "release",
            Some(lock),
            vec![token, ("result", Value::text(result))],
        )
    }

    /// Cancels an acquire, and releases any locks that it got. `lock` is set if the acquire asked for a single lock.
    pub(crate) fn cancel(&self, lock: Option<&str>, request_id: &str) -> Invocation {
        let request = ("request_id", Value::text(request_id));
        self.request("cancel", lock, vec![request])
    }

    pub(crate) fn revoke(&self) -> Invocation {
        self.request("revoke", None, Vec::new())
    }

    /// Changes the text that is shown with a lock.
    pub(crate) fn update(&self, lock: &str, token: u64, text: &str) -> Invocation {
        let fields = vec![("token", number(token)), ("value", Value::text(text))];
        self.request("update", Some(lock), fields)
    }
}

pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).join("")
}

/// Builds the line that asks a client for one attempt at a node.
pub(crate) fn request_line(request: &Invocation, node: &str, timeout: Duration) -> Vec<u8> {
    let wait_ms = read_count(&request.value, "wait_ms").unwrap_or(0);
    let key = request.key.as_deref().map_or(Value::Nil, Value::text);
    let fields = [
        ("f", Value::text(request.function)),
        ("key", key),
        ("value", request.value.clone()),
        ("node", Value::text(node)),
        ("timeout_ms", number(timeout.as_millis() as u64 + wait_ms)),
    ];
    let options = request.options.iter();
    let more = options.map(|(name, text)| (*name, Value::text(text)));
    // Writing to memory cannot fail.
    serde_json::to_vec(&map(fields.into_iter().chain(more))).unwrap_or_default()
}

/// Parses the answer of a client. An error says how the answer breaks the protocol. The second value is a warning if
/// the answer is allowed but suspicious. If a check fails later, the warning is reported as the adapter's mistake.
pub(crate) fn read_answer(
    request: &Invocation,
    line: &str,
) -> Result<(Completion, Option<String>)> {
    let describe = |problem: &str| {
        let shown: String = line.chars().take(MAX_QUOTED_CHARS).collect();
        let function = request.function;
        format!("the client responded with `{shown}` to `{function}`: {problem}")
    };
    match parse_answer(request, line) {
        Ok((completion, doubt)) => Ok((completion, doubt.map(describe))),
        Err(problem) => bail!(describe(&error_text(problem))),
    }
}

fn parse_answer(request: &Invocation, line: &str) -> Result<(Completion, Option<&'static str>)> {
    let function = request.function;
    let answer = read_json_value(line).map_err(|error| anyhow!("{error}"))?;
    let as_written: Json = serde_json::from_str(line).unwrap_or_default();
    let mut doubt = None;
    let no_reason = Value::text("no reason");
    let error = answer.field("error").unwrap_or(&no_reason);
    let mut completion = match answer.field("type").and_then(Value::as_str) {
        Some("ok") => {
            if let Some(value) = as_written.get("value") {
                check_data(request, value)?;
                doubt = is_default_for_nothing(request, value)
                    .then_some("no client wrote that: return null if there is no value");
            } else {
                check_names(function, &answer)?;
                doubt = matches!(function, "read" | "dequeue")
                    .then_some("it has no `value`, which was read as null");
            }
            let value = answer.field("value").cloned().unwrap_or_default();
            Completion::ok(history_value(function, value)?)
        }
        Some("fail") => match error {
            Value::Map(_) => Completion::failed(error.clone()),
            code => Completion::failed(map([("code", Value::text(&code.to_plain_text()))])),
        },
        Some("info") => Completion::unknown(&error.to_plain_text()),
        _ => bail!("`type` must be \"ok\", \"fail\" or \"info\""),
    };
    let position = answer.field("position").and_then(Value::as_str);
    completion.position = position.and_then(|position| position.parse().ok());
    if function == "acquire" && request.secret.is_none() {
        completion.chosen_ids = ChosenIds::deserialize(&as_written["ids"]).ok();
    }
    Ok((completion, doubt))
}

/// Names that authors of adapters use by mistake instead of `value`.
const WRONG_NAMES: [&str; 8] = [
    "Value", "result", "values", "val", "data", "answer", "output", "response",
];

/// For an answer without `value`, checks that the value is not in a field with another name.
fn check_names(function: &str, answer: &Value) -> Result<()> {
    let needs_value = matches!(function, "read" | "dequeue" | "txn" | "acquire" | "renew");
    let other = WRONG_NAMES.iter().find(|name| answer.field(name).is_some());
    match (other, function) {
        (Some(other), _) if needs_value => {
            bail!("it has no `value`, but `{other}`: rename it to `value`")
        }
        (_, "acquire") if answer.field("token").is_some() => Err(anyhow!(
            "{}",
            r#"`token` belongs into `value`: {"type":"ok","value":{"token":7}}"#
        )),
        (_, "txn") => bail!("it has no `value`: a transaction returns its steps"),
        _ => Ok(()),
    }
}

fn workload_of(request: &Invocation) -> &str {
    let key = request.key.as_deref().unwrap_or_default();
    key.split_once('/').map_or("", |(workload, _)| workload)
}

/// Whether a register or queue returned 0 or -1, as some languages do for "no value". Written values start at 1.
fn is_default_for_nothing(request: &Invocation, value: &Json) -> bool {
    matches!(workload_of(request), "register" | "cas-register" | "queue")
        && matches!(request.function, "read" | "dequeue")
        && matches!(value.as_i64(), Some(0 | -1))
}

/// Checks the type of the value in an answer. The harness writes whole numbers, so it must read whole numbers.
/// Otherwise, an adapter that answers `"2"` instead of 2 would make a correct system look faulty.
fn check_data(request: &Invocation, value: &Json) -> Result<()> {
    let is_whole = |value: &Json| value.is_i64() || value.is_u64();
    let may_be = |value: &Json, name, is_right: fn(&Json) -> bool| {
        let field = value.get(name);
        field.is_none_or(|value| value.is_null() || is_right(value))
    };
    let is_list = |value: &Json| match value {
        Json::Array(elements) => elements.iter().all(is_whole),
        other => other.is_null(),
    };
    let (is_right, wanted) = match (workload_of(request), request.function) {
        ("register" | "cas-register", "read") | ("queue", "dequeue") => (
            value.is_null() || is_whole(value),
            "a whole number, as it was written, or null",
        ),
        ("counter", "read") => (value.is_null() || is_whole(value), "a whole number"),
        ("set" | "list", "read") => (
            is_list(value),
            "a list of whole numbers, as they were added",
        ),
        ("bank", "read") => {
            let balances = value.as_object();
            let is_right = balances.is_some_and(|balances| balances.values().all(is_whole));
            (is_right, "an object with a whole number for each account")
        }
        ("transactions", "txn") => {
            let is_step = |step: &Json| match step.as_array().map(Vec::as_slice) {
                Some([function, _, read]) => function != "r" || is_list(read),
                _ => false,
            };
            (
                value
                    .as_array()
                    .is_some_and(|steps| steps.iter().all(is_step)),
                "its steps, and for each `r` a list of whole numbers, as they were appended",
            )
        }
        (_, "acquire") => (
            may_be(value, "token", is_whole) && may_be(value, "granted", Json::is_boolean),
            "an object whose `token`, if there is one, is a whole number",
        ),
        (_, "release") => (
            may_be(value, "was_held", Json::is_boolean),
            "an object whose `was_held` is true or false",
        ),
        (_, "check") => (
            value.is_null()
                || value == true
                || value
                    .as_object()
                    .is_some_and(|it| it.keys().all(|name| name == "token")),
            "absent (respond with `fail` if the lock is lost)",
        ),
        (_, "read") => {
            let has_token = |holder: &Json| may_be(holder, "token", is_whole);
            let holders = value.as_array();
            (
                holders.is_none_or(|holders| holders.iter().all(has_token)),
                "a list of holders, whose tokens are whole numbers",
            )
        }
        _ => (true, ""),
    };
    let shown = || String::from_iter(value.to_string().chars().take(MAX_QUOTED_CHARS));
    ensure!(is_right, "`value` must be {wanted}, not {}", shown());
    Ok(())
}

const MAX_QUOTED_CHARS: usize = 200;

/// Converts the value of a successful answer to the form that the history records.
fn history_value(function: &str, answer: Value) -> Result<Value> {
    let is_anonymous =
        |holder: &Value| matches!(holder, Value::Map(_)) && holder.field("lease").is_none();
    let mut holders = answer.as_list().unwrap_or_default().iter();
    match function {
        // For these functions, only the success matters, not the value.
        "write" | "cas" | "add" | "append" | "enqueue" | "transfer" => Ok(Value::Nil),
        "renew" if read_count(&answer, "ttl_ms").is_none() => {
            Err(anyhow!("`value` needs the number `ttl_ms`"))
        }
        "read" if holders.any(is_anonymous) => Err(anyhow!("every holder needs its `lease`")),
        _ => Ok(answer),
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LockEvent {
    pub(crate) position: Position,
    /// `granted`, `wait_ended`, …
    pub(crate) kind: String,
    pub(crate) lock: String,
    pub(crate) token: Option<u64>,
    pub(crate) lease: Option<String>,
    pub(crate) request: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Watched {
    /// The events in the order of arrival. Each has the cursor that lets a later subscription continue after it.
    pub(crate) events: Vec<(LockEvent, String)>,
    pub(crate) cursor: Option<String>,
    pub(crate) end: WatchEnd,
}

impl Watched {
    pub(crate) fn nothing(end: WatchEnd) -> Self {
        Watched {
            events: Vec::new(),
            cursor: None,
            end,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum WatchEnd {
    TimeUp,
    /// The system no longer keeps the events after the cursor.
    CursorGone,
    /// The node rejected the subscription, or the stream ended or broke.
    Failed(String),
}

#[cfg(test)]
mod tests {

    use jepsen_checker::EventKind;
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn random_lease_follows_the_seed() {
        let lease = || Lease::random(&mut StdRng::seed_from_u64(7));
        assert_eq!(lease(), lease());
        assert_eq!((lease().secret.len(), lease().id.len()), (32, 32));
        assert_ne!(lease().secret, lease().id);
    }

    #[test]
    fn request_line_has_all_of_an_attempt() {
        let write = Invocation::new("write", Some("register/1"), Value::Integer(3));
        let line = request_line(&write, "127.0.0.1:4001", Duration::from_secs(2));
        let expected = r#"{"f":"write","key":"register/1","node":"127.0.0.1:4001","timeout_ms":2000,"value":3}"#;
        assert_eq!(String::from_utf8(line).unwrap(), expected);
    }

    #[test]
    fn read_answer_accepts_ok_fail_and_info() {
        let request = |function| Invocation::new(function, None, Value::Nil);
        let answer = |line| {
            let (answer, _) = read_answer(&request("write"), line).ok()?;
            let error = answer.error.map(|error| error.to_string());
            Some((answer.kind, answer.value, error.unwrap_or_default()))
        };
        let of = |kind, error: &str| Some((kind, Value::Nil, error.to_owned()));
        assert_eq!(answer(r#"{"type":"ok","value":7}"#), of(EventKind::Ok, ""));
        let failed = of(EventKind::Fail, r#"{"code" "refused"}"#);
        assert_eq!(answer(r#"{"type":"fail","error":"refused"}"#), failed);
        let unknown = of(EventKind::Info, r#""no reason""#);
        assert_eq!(answer(r#"{"type":"info"}"#), unknown);
        for line in ["", "done", "{}", r#"{"type":"okay"}"#] {
            assert!(answer(line).is_none(), "{line}");
        }
        assert!(read_answer(&request("renew"), r#"{"type":"ok"}"#).is_err());
    }

    /// Columns: the request, the `value` of the answer, and a part of the expected error (empty if there is no error).
    const ANSWERED: &str = r#"
        read register/1       | 2                   |
        read register/1       | null                |
        read register/1       | "2"                 | as it was written, or null, not "2"
        read cas-register/1   | 2.0                 | as it was written, or null, not 2.0
        dequeue queue/1       | [2]                 | or null, not [2]
        read set/1            | [1,2]               |
        read list/1           | ["1"]               | as they were added, not ["1"]
        read counter/1        | 7.5                 | a whole number, not 7.5
        read bank/1           | {"0":7}             |
        read bank/1           | {"0":"7"}           | for each account, not {"0":"7"}
        txn transactions/all  | [["r",1,[2]]]       |
        txn transactions/all  | [["r",1,["2"]]]     | as they were appended
        read lock/1           | [{"lease":"a"}]     |
        acquire lock/1        | {"token":7}         |
        acquire lock/1        | {"token":"7"}       | is a whole number, not {"token":"7"}
        check lock/1          | {}                  |
        check lock/1          | false               | `fail` if the lock is lost
        release lock/1        | {"was_held":"no"}   | is true or false"#;

    #[test]
    fn read_answer_refuses_another_type_of_data() {
        for row in ANSWERED.trim().lines() {
            let [request, value, refusal] = row.split('|').collect::<Vec<_>>()[..] else {
                panic!("{row}");
            };
            let (function, key) = request.trim().split_once(' ').unwrap();
            let request = Invocation::new(function, Some(key), Value::Nil);
            let line = format!(r#"{{"type":"ok","value":{}}}"#, value.trim());
            let refused = read_answer(&request, &line)
                .err()
                .map(error_text)
                .unwrap_or_default();
            let refusal = refusal.trim();
            assert!(refused.contains(refusal), "{row}: {refused}");
            assert_eq!(refused.is_empty(), refusal.is_empty(), "{row}: {refused}");
        }
    }

    #[test]
    fn read_answer_refuses_a_misnamed_value() {
        let request = Invocation::new("read", Some("register/1"), Value::Nil);
        let refused = read_answer(&request, r#"{"type":"ok","result":2}"#)
            .unwrap_err()
            .to_string();
        assert!(refused.contains("rename it to `value`"), "{refused}");
        // Programs in Go leave out null.
        let (completion, doubt) = read_answer(&request, r#"{"type":"ok"}"#).unwrap();
        assert_eq!(completion.value, Value::Nil);
        assert!(doubt.unwrap().contains("no `value`"));
    }

    #[test]
    fn read_answer_doubts_zero_for_nothing() {
        let has_doubt = |key, value| {
            let request = Invocation::new("read", Some(key), Value::Nil);
            let answer = format!(r#"{{"type":"ok","value":{value}}}"#);
            read_answer(&request, &answer).unwrap().1.is_some()
        };
        assert!(has_doubt("register/1", 0) && has_doubt("cas-register/1", -1));
        assert!(!has_doubt("register/1", 1) && !has_doubt("counter/1", 0));
    }
}
