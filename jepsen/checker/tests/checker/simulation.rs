//! Generates random histories: it simulates a run that is legal by construction, and can then tamper with the run.

use jepsen_checker::{Event, EventKind, FailMeaning, History, Malformed, Process, Value};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::world::{Answer, KINDS, Kind, PERMITS, Request, TTL_MS, World, is_fenced};

pub fn seeded(seed: u64) -> StdRng {
    StdRng::seed_from_u64(seed)
}

fn pick<T: Clone>(rng: &mut StdRng, items: &[T]) -> T {
    items[rng.random_range(0..items.len())].clone()
}

#[derive(Clone, Copy)]
pub struct Run {
    pub kind: Kind,
    pub operations: u32,
    pub processes: u64,
    pub fail: FailMeaning,
    /// The percentage of operations that end with an unknown outcome.
    pub unknown_percent: u32,
}

impl Run {
    /// Creates random settings for a run. The seed selects the kind of system.
    pub fn random(
        seed: u64,
        rng: &mut StdRng,
        operations: u32,
        most_processes: u64,
        unknown_percents: [u32; 3],
    ) -> Run {
        Run {
            kind: KINDS[(seed % KINDS.len() as u64) as usize],
            operations,
            processes: rng.random_range(2..=most_processes),
            fail: pick(rng, &[FailMeaning::Observation, FailMeaning::DidNotHappen]),
            unknown_percent: pick(rng, &unknown_percents),
        }
    }
}

struct Pending {
    request: Request,
    /// The answer, once the request has taken effect.
    answer: Option<Answer>,
}

/// Simulates a system that serves each request at some moment between its invocation and its completion.
pub fn legal(run: Run, rng: &mut StdRng) -> History {
    let mut world = World::new(run.kind);
    let mut clients: Vec<(u64, Option<Pending>)> =
        (0..run.processes).map(|id| (id, None)).collect();
    let mut events: Vec<Event> = Vec::new();
    let mut invoked = 0;
    let with_owners = rng.random_bool(0.2);
    let keys = rng.random_range(1..=2);
    let mut unique = 0;
    loop {
        let now_ns = events.len() as u64 * 1_000_000;
        if run.kind == "lease-lock" && rng.random_bool(0.3) {
            // A lease may expire once the previous event has reached its deadline: all later serving follows that event.
            let may = |(_, deadline): &(String, u64)| *deadline + 1_000_000 <= now_ns;
            let due: Vec<_> = world.expirable().into_iter().filter(may).collect();
            if !due.is_empty() {
                let (lease, _) = pick(rng, &due);
                world.end(&lease);
            }
        }
        let chosen = rng.random_range(0..clients.len());
        let (client, pending) = &mut clients[chosen];
        let event = |kind, function: &str, value| {
            let mut event = Event::new(Process::Client(*client), kind, function, value);
            event.time_ns = Some(now_ns);
            event.recorded_index = Some(now_ns / 1_000_000);
            event
        };
        match pending {
            None if invoked == run.operations => {
                if clients.iter().all(|(_, pending)| pending.is_none()) {
                    break;
                }
            }
            None => {
                let mut request = Request {
                    client: *client,
                    function: String::new(),
                    key: None,
                    input: Value::Nil,
                    asked_ns: now_ns,
                };
                unique += 1;
                ask(rng, &world, &mut request, with_owners, keys, unique);
                let mut event = event(EventKind::Invoke, &request.function, request.input.clone());
                event.key = request.key.clone();
                events.push(event);
                invoked += 1;
                *pending = Some(Pending {
                    request,
                    answer: None,
                });
            }
            Some(waiting) => {
                let unknown = rng.random_range(0..100) < run.unknown_percent;
                if waiting.answer.is_none() && (!unknown || rng.random_bool(0.5)) {
                    let answer = world.serve(&waiting.request, &mut |_, last| {
                        last + rng.random_range(1..=2)
                    });
                    waiting.answer = Some(answer);
                }
                if rng.random_bool(0.3) && !unknown {
                    continue;
                }
                let function = waiting.request.function.clone();
                let answer = waiting.answer.take();
                match answer {
                    None | Some(_) if unknown => {
                        let mut event = event(EventKind::Info, &function, Value::Nil);
                        event.error = Some(Value::keyword("timeout"));
                        events.push(event);
                        *client += run.processes;
                    }
                    Some(Answer::Ok(value)) => events.push(event(EventKind::Ok, &function, value)),
                    Some(Answer::Refused(codes)) => {
                        let value = waiting.request.input.clone();
                        let mut event = event(EventKind::Fail, &function, value);
                        // A failed `cas` gets no error. A failure without an error means that it saw another value.
                        let code = pick(rng, &codes);
                        event.error = (code != "differs").then(|| code.into());
                        events.push(event);
                    }
                    None => continue,
                }
                *pending = None;
            }
        }
    }
    History::new(events, run.fail).unwrap()
}

fn ask(
    rng: &mut StdRng,
    world: &World,
    request: &mut Request,
    with_owners: bool,
    keys: usize,
    unique: i64,
) {
    let keyed = keys > 1 && world.kind != "multi-lock" && world.kind != "lease-lock";
    if keyed || world.kind == "kv" {
        request.key = Some(pick(rng, &["a", "b"][..keys]).into());
    }
    let number = |rng: &mut StdRng| Value::Integer(rng.random_range(1..=3));
    match world.kind {
        "register" | "unique-register" | "cas-register" => {
            let functions = ["read", "read", "write", "write", "cas", "cas"];
            let count = if world.kind == "cas-register" { 6 } else { 4 };
            request.function = pick(rng, &functions[..count]).into();
            request.input = match &*request.function {
                "write" if world.kind == "unique-register" => unique.into(),
                "write" => number(rng),
                "cas" => Value::list([number(rng), number(rng)]),
                _ => Value::Nil,
            };
        }
        "kv" => {
            request.function = pick(rng, &["get", "get", "put", "append", "append"]).into();
            request.input = match &*request.function {
                "get" => Value::Nil,
                // Different appends may lead to the same string.
                _ => pick(rng, &["x", "y", "xx", "xy"]).into(),
            };
        }
        _ => ask_for_locks(rng, world, request, with_owners),
    }
}

fn ask_for_locks(rng: &mut StdRng, world: &World, request: &mut Request, with_owners: bool) {
    let mut fields: Vec<(Value, Value)> = Vec::new();
    if world.kind == "lease-lock" {
        fields.push(("lease".into(), pick(rng, &["l1", "l2", "l3", "l4"]).into()));
        fields.push(("ttl_ms".into(), (TTL_MS as i64).into()));
    } else if with_owners && world.kind != "mutex" {
        fields.push(("owner".into(), pick(rng, &["o1", "o2"]).into()));
    }
    request.input = Value::map(fields.clone());
    let holder = world.holder(request);
    let mut functions = vec!["acquire", "release"];
    if world.holds_anything(&holder) {
        functions.push("release");
    }
    if world.kind == "lease-lock" {
        functions.extend(["renew", "renew", "revoke"]);
    }
    request.function = pick(rng, &functions).into();
    let acquires = request.function == "acquire";
    match world.kind {
        "rw-lock" if acquires && rng.random_bool(0.7) => {
            fields.push(("mode".into(), "shared".into()));
        }
        "semaphore:2" if rng.random_bool(0.5) => {
            fields.push(("permits".into(), rng.random_range(1..=PERMITS).into()));
        }
        "multi-lock" | "lease-lock" if matches!(&*request.function, "acquire" | "release") => {
            let names = pick(rng, &[&["a"][..], &["b"], &["a", "b"], &["b", "a"]]);
            let lock = |rng: &mut StdRng, name: &str| {
                let shared = acquires && rng.random_bool(0.4);
                match (shared, rng.random_bool(0.5)) {
                    (false, true) => name.into(),
                    (shared, _) => {
                        let mode = if shared { "shared" } else { "exclusive" };
                        Value::map([("name".into(), name.into()), ("mode".into(), mode.into())])
                    }
                }
            };
            if names.len() == 1 && rng.random_bool(0.5) {
                request.key = Some(names[0].into());
            } else {
                let locks: Vec<Value> = names.iter().map(|name| lock(rng, name)).collect();
                fields.push(("locks".into(), Value::list(locks)));
            }
        }
        _ => {}
    }
    if !acquires && is_fenced(world.kind) && world.kind != "semaphore:2" && rng.random_bool(0.3) {
        let lock = request.key.clone().unwrap_or_default();
        if let Some((_, _, token)) = world.holds.get(&(lock, holder)) {
            fields.push(("token".into(), (*token).into()));
        }
    }
    request.input = Value::map(fields);
}

/// Changes some events at random; `None` if the history became malformed.
pub fn tampered(history: &History, rng: &mut StdRng) -> Option<History> {
    let mut events = history.events().to_vec();
    for _ in 0..rng.random_range(1..=4) {
        let refused = |at: &usize| events[*at].kind == EventKind::Fail;
        let refused: Vec<usize> = (0..events.len()).filter(refused).collect();
        let at = if rng.random_bool(0.4) && !refused.is_empty() {
            pick(rng, &refused)
        } else {
            rng.random_range(0..events.len())
        };
        match rng.random_range(0..6) {
            0 if at + 1 < events.len() => events.swap(at, at + 1),
            1..=3 if events[at].kind == EventKind::Fail => {
                events[at].kind = EventKind::Ok;
                events[at].error = None;
                if !matches!(&*events[at].function, "cas" | "get") {
                    events[at].value = Value::Nil;
                }
            }
            4 if events[at].kind == EventKind::Ok => {
                events[at].kind = EventKind::Fail;
                if events[at].function.ends_with("e") || &*events[at].function == "renew" {
                    let codes = ["lock_held", "already_held", "not_held", "lease_ended"];
                    events[at].error = Some(pick(rng, &codes).into());
                }
            }
            _ if events[at].kind == EventKind::Ok => {
                let function = events[at].function.clone();
                let value = &mut events[at].value;
                match &*function {
                    "read" => *value = pick(rng, &[Value::Nil, 1.into(), 2.into(), 3.into()]),
                    "get" => *value = pick(rng, &["", "x", "xx", "xy", "xxy", "yx"]).into(),
                    "acquire" => match value {
                        Value::Integer(token) => *token = rng.random_range(1..=6),
                        // An answer that is not a single fencing token can only lose information.
                        _ if rng.random_bool(0.3) => *value = Value::Nil,
                        _ => {}
                    },
                    _ => {}
                }
            }
            _ => {}
        }
    }
    rebuilt(events, history).ok()
}

/// Builds a history from changed events, and gives the events new times and indexes.
pub fn rebuilt(mut events: Vec<Event>, history: &History) -> Result<History, Malformed> {
    for (index, event) in (0..).zip(&mut events) {
        event.recorded_index = Some(index);
        event.time_ns = Some(index * 1_000_000);
    }
    History::new(events, history.fail_meaning())
}
