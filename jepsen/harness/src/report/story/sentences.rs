//! Describes one operation as a step of a story.

use itertools::Itertools;
use jepsen_checker::lock_operation::{LockAnswer, LockFunction, LockOperation, Mode};
use jepsen_checker::{History, Operation, OperationId, OperationOutcome, Value};

use super::leases::Leases;
use super::{Step, last_event};
use crate::history::locks_of;
use crate::report::{duration_text, shorten};

const MAX_VALUE_CHARS: usize = 80;
/// The duration of a faster acquire or release is not mentioned.
const SLOW_NS: u64 = 200_000_000;

/// Returns the step of an operation, without its actor.
pub(super) fn describe(leases: &Leases<'_>, id: OperationId) -> Step {
    let history = leases.history();
    let operation = history.operation(id);
    let (sent_ns, ended_ns) = (
        leases.time_ns(operation.invocation),
        leases.time_ns(last_event(operation)),
    );
    let keys = locks_of(operation.key.as_ref(), &operation.input);
    let keys = keys.iter().join(", ");
    let outcome = describe_outcome(history, operation);
    let is_ok = operation.answer().is_some();
    // A holder learns of a grant from the response, and gives up its lock with the request.
    let (time_ns, text, holds) = match (&*operation.function, leases.operation(id)) {
        ("acquire", Some(acquire)) => {
            let after = match ended_ns.saturating_sub(sent_ns) {
                ..SLOW_NS => String::new(),
                took_ns => format!(" after {}", duration_text(took_ns)),
            };
            let lock = format!("{keys}{}", describe_terms(acquire));
            match acquire.answer {
                LockAnswer::Ok { .. } => (ended_ns, format!("acquires {lock}{after}"), Some(true)),
                _ => (sent_ns, format!("requests {lock}{outcome}{after}"), None),
            }
        }
        _ if leases.is_kill(id) => (sent_ns, "is killed".to_owned(), Some(false)),
        ("renew", _) if is_ok => (ended_ns, "renews its lease".to_owned(), Some(true)),
        ("renew", _) => (ended_ns, format!("tries to renew its lease{outcome}"), None),
        (_, Some(release)) if release.function == LockFunction::Release => {
            // The tester records a late release that succeeds without `was_held` as having an unknown outcome.
            let error = history.error(operation).and_then(Value::as_str);
            let is_bare = error.is_some_and(|error| error.contains("`was_held`"));
            let outcome = if is_bare { "" } else { &outcome };
            let took = match ended_ns.saturating_sub(sent_ns) {
                ..SLOW_NS => String::new(),
                took_ns => format!(" (the call takes {})", duration_text(took_ns)),
            };
            (
                sent_ns,
                format!("releases {keys}{took}{outcome}"),
                Some(false),
            )
        }
        ("check", _) if operation.answer() == Some(&Value::Nil) => (
            sent_ns,
            format!("still believes that it holds {keys}"),
            Some(true),
        ),
        (function, _) => {
            let input = (!operation.input.is_nil()).then(|| brief(&operation.input));
            let node = history.event(operation.invocation).node.as_ref();
            let node = node.map(|node| format!("on {node}"));
            let parts = [function.to_owned(), keys]
                .into_iter()
                .chain(input)
                .chain(node);
            let call = parts.filter(|part| !part.is_empty()).join(" ");
            (ended_ns, format!("calls {call}{outcome}"), None)
        }
    };
    let label = if leases.is_kill(id) {
        "killed"
    } else {
        &operation.function
    };
    Step {
        time_ns,
        text,
        label: label.to_owned(),
        holds,
        ..Step::default()
    }
}

/// Describes the mode, the TTL and the fencing token of an acquire.
fn describe_terms(acquire: &LockOperation) -> String {
    let lock = acquire.locks.iter().exactly_one().ok();
    let mode = lock.and_then(|lock| match lock.mode? {
        Mode::Exclusive => None,
        Mode::Shared => Some("shared".to_owned()),
        Mode::Permits { permits, .. } => Some(format!("permits: {permits}")),
    });
    let ttl_ns = acquire.ttl_ms.map(|ms| ms.saturating_mul(1_000_000));
    let ttl = ttl_ns.map(|ns| format!("TTL {}", duration_text(ns)));
    let token = lock.and_then(|lock| Some(format!("fencing token {}", lock.token?)));
    match &*[mode, ttl, token].into_iter().flatten().join(", ") {
        "" => String::new(),
        terms => format!(" ({terms})"),
    }
}

fn describe_outcome(history: &History, operation: &Operation) -> String {
    let code = history.error_code(operation).map(brief);
    let error = code.map(|code| format!(" ({code})")).unwrap_or_default();
    match &operation.outcome {
        // Nil is a result only of a request without an argument, such as a read.
        OperationOutcome::Ok(result) if result.is_nil() && !operation.input.is_nil() => {
            String::new()
        }
        OperationOutcome::Ok(result) => format!(", which returns {}", brief(result)),
        OperationOutcome::Fail(_) => format!(", which fails{error}"),
        OperationOutcome::Info => format!(", with an unknown outcome{error}"),
    }
}

fn brief(value: &Value) -> String {
    shorten(
        &value.to_plain_text().lines().map(str::trim).join(" "),
        MAX_VALUE_CHARS,
    )
}
