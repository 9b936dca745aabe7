//! A checker that tries every order of a short history.

use std::collections::BTreeSet;

use itertools::Itertools;
use jepsen_checker::{FailMeaning, History, Operation, OperationOutcome, Value};

use crate::world::{Answer, Kind, Request, Want, World, is_fenced};

/// The first completion that no order explains; `None` if the history is linearizable.
pub fn brute_force(kind: Kind, history: &History) -> Option<u32> {
    let ends: BTreeSet<u32> = history
        .operations()
        .iter()
        .filter(|operation| operation.outcome != OperationOutcome::Info)
        .filter_map(|operation| Some(operation.completion?.0))
        .collect();
    let can_pass = |end: &u32| {
        let (end, mut seen) = (*end, BTreeSet::new());
        let brute = Brute { kind, history, end };
        passes(&brute, 0, &World::new(kind), &mut seen)
    };
    // Try the whole history first, because most histories are legal.
    match ends.last() {
        Some(last) if !can_pass(last) => ends.into_iter().find(|end| !can_pass(end)),
        _ => None,
    }
}

struct Brute<'h> {
    kind: Kind,
    history: &'h History,
    /// The last event to explain. Operations that return later need no explanation.
    end: u32,
}

fn passes(brute: &Brute<'_>, done: u64, world: &World, seen: &mut BTreeSet<(u64, World)>) -> bool {
    let history = brute.history;
    let is_done = |operation: &&Operation| done >> operation.id.0 & 1 == 1;
    let is_required = |operation: &&Operation| {
        let dropped = history.fail_meaning() == FailMeaning::DidNotHappen
            && matches!(operation.outcome, OperationOutcome::Fail(_));
        let completion = operation.completion;
        let ends = completion.is_some_and(|event| event.0 <= brute.end);
        ends && operation.outcome != OperationOutcome::Info && !dropped
    };
    let left = || history.operations().iter().filter(|it| !is_done(it));
    let required = left().filter(is_required);
    let Some(first_end) = required.filter_map(|it| it.completion).min() else {
        return true;
    };
    if !seen.insert((done, world.clone())) {
        return false;
    }
    let may_be_next = |operation: &&Operation| {
        let mut required = left().filter(is_required);
        !required.any(|other| history.precedes(other, operation))
    };
    for operation in left().filter(may_be_next) {
        for next in explanations(brute, operation, world) {
            if passes(brute, done | 1 << operation.id.0, &next, seen) {
                return true;
            }
        }
    }
    for (lease, deadline) in world.expirable() {
        // A lease can expire only if an event reaches its deadline no later than the next return to explain.
        let due = history
            .events()
            .iter()
            .position(|event| event.time_ns >= Some(deadline));
        if due.is_some_and(|event| event as u32 <= first_end.0) {
            let mut expired = world.clone();
            expired.end(&lease);
            if passes(brute, done, &expired, seen) {
                return true;
            }
        }
    }
    false
}

/// Returns every state in which `operation` can leave `world` while giving the recorded answer.
fn explanations(brute: &Brute<'_>, operation: &Operation, world: &World) -> Vec<World> {
    let history = brute.history;
    let request = Request {
        client: operation.client,
        function: operation.function.to_string(),
        key: operation.key.clone(),
        input: operation.input.clone(),
        asked_ns: history.event(operation.invocation).time_ns.unwrap(),
    };
    let error = history.error(operation);
    let mut after = Vec::new();
    let locks = world.wants(&request).len();
    // If a fencing token is unknown, try every value that these short histories can distinguish.
    let known = match &operation.outcome {
        OperationOutcome::Ok(Value::Integer(token)) => Some(vec![*token]),
        OperationOutcome::Ok(answer) => {
            let token = |lock: &Value| lock.field("token").unwrap().as_integer().unwrap();
            let locks = answer.field("locks").and_then(Value::as_list);
            locks.map(|locks| locks.iter().map(token).collect())
        }
        _ => None,
    };
    let fenced = is_fenced(brute.kind) && request.function == "acquire";
    let choices: Vec<Vec<i64>> = match known {
        Some(tokens) => vec![tokens],
        None if !fenced => vec![vec![0; locks]],
        None => vec![0..=12; locks]
            .into_iter()
            .multi_cartesian_product()
            .collect(),
    };
    for tokens in choices {
        let mut next = world.clone();
        let mut rising = true;
        let answer = next.serve(&request, &mut |at, last| {
            let token = tokens[at];
            rising &= token > last || !fenced;
            token
        });
        let explained = match (&operation.outcome, answer) {
            (OperationOutcome::Info, Answer::Ok(_)) => rising,
            (OperationOutcome::Info, Answer::Refused(_)) => false,
            (OperationOutcome::Ok(told), Answer::Ok(answer)) => {
                let is_told = match &*operation.function {
                    "read" | "get" => *told == answer,
                    "acquire" if fenced && !told.is_nil() => *told == answer,
                    _ => true,
                };
                rising && is_told
            }
            (OperationOutcome::Ok(_), Answer::Refused(_)) => false,
            (OperationOutcome::Fail(_), answer) => {
                // A failed request changes nothing.
                next = world.clone();
                is_reason(world, &request, error, &answer)
            }
        };
        if explained {
            after.push(next);
        }
    }
    after
}

/// Whether this error was justified. An error that proves nothing always counts as justified.
fn is_reason(world: &World, request: &Request, error: Option<&Value>, answer: &Answer) -> bool {
    let codes: &[&str] = match answer {
        Answer::Ok(_) => &[],
        Answer::Refused(codes) => codes,
    };
    let Some(error) = error.and_then(Value::as_str) else {
        return request.function != "cas" || codes.contains(&"differs");
    };
    match (&*request.function, error) {
        ("acquire", "lock_held") => codes.contains(&error),
        ("acquire", "already_held") => {
            let holder = world.holder(request);
            let holds = |want: Want| world.holds.contains_key(&(want.lock, holder.clone()));
            world.wants(request).into_iter().any(holds)
        }
        ("release", "not_held") => codes.contains(&"not_held"),
        ("release" | "renew" | "revoke", "lease_ended") if world.kind == "lease-lock" => {
            !world.holds_anything(&world.holder(request))
        }
        _ => true,
    }
}
