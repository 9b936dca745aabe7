//! A simulated system under test. It implements every specification a second time, in the way that a real service
//! would, and shares no code with the models of the checker.

use std::collections::{BTreeMap, BTreeSet};

use jepsen_checker::Value;

/// The kind of system, which is the name of its model. `unique-register` is a register whose written values all differ.
pub type Kind = &'static str;

pub const KINDS: [Kind; 11] = [
    "register",
    "unique-register",
    "cas-register",
    "kv",
    "mutex",
    "owner-mutex",
    "fenced-mutex",
    "rw-lock",
    "semaphore:2",
    "multi-lock",
    "lease-lock",
];

/// The kinds from this index of [`KINDS`] on have fencing tokens.
const FIRST_FENCED: usize = 6;

pub fn is_fenced(kind: Kind) -> bool {
    KINDS[FIRST_FENCED..].contains(&kind)
}

pub const PERMITS: i64 = 2;
/// The time to live of leases. Each event of a run takes a millisecond.
pub const TTL_MS: u64 = 12;

/// The mode, the number of permits and the fencing token of a holder.
type Hold = (String, i64, i64);

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct World {
    pub kind: Kind,
    registers: BTreeMap<Value, Value>,
    /// The key is `(lock, holder)`.
    pub holds: BTreeMap<(Value, String), Hold>,
    last_token: BTreeMap<Value, i64>,
    /// For each lease: the earliest time at which it may expire, in nanoseconds.
    deadlines: BTreeMap<String, u64>,
    ended: BTreeSet<String>,
}

#[derive(Clone, Debug)]
pub struct Request {
    pub client: u64,
    pub function: String,
    pub key: Option<Value>,
    pub input: Value,
    pub asked_ns: u64,
}

pub enum Answer {
    Ok(Value),
    /// The request fails. Each of these error codes would be correct.
    Refused(Vec<&'static str>),
}

pub struct Want {
    pub lock: Value,
    mode: String,
    permits: i64,
}

impl World {
    pub fn new(kind: Kind) -> Self {
        World {
            kind,
            ..World::default()
        }
    }

    pub fn holder(&self, request: &Request) -> String {
        match (request.input.field("lease"), request.input.field("owner")) {
            _ if self.kind == "mutex" => "anybody".into(),
            (Some(lease), _) => format!("lease {lease}"),
            (None, Some(owner)) => format!("owner {owner}"),
            _ => format!("process {}", request.client),
        }
    }

    pub fn wants(&self, request: &Request) -> Vec<Want> {
        let want = |lock: &Value, fields: &Value| {
            let mode = fields.field("mode").and_then(Value::as_str);
            let permits = fields.field("permits").and_then(Value::as_integer);
            Want {
                lock: lock.clone(),
                mode: mode.unwrap_or("exclusive").into(),
                permits: permits.unwrap_or(1),
            }
        };
        let key = request.key.as_ref().unwrap_or(&Value::Nil);
        match request.input.field("locks").and_then(Value::as_list) {
            Some(locks) => locks
                .iter()
                .map(|lock| want(lock.field("name").unwrap_or(lock), lock))
                .collect(),
            None => vec![want(key, &request.input)],
        }
    }

    /// Serves a request. `token` chooses a new fencing token, given the lock's index in the request and its last one.
    pub fn serve(&mut self, request: &Request, token: &mut dyn FnMut(usize, i64) -> i64) -> Answer {
        let key = request.key.clone().unwrap_or_default();
        let held = match self.registers.get(&key) {
            Some(held) => held.clone(),
            None if self.kind == "kv" => Value::text(""),
            None => Value::Nil,
        };
        match &*request.function {
            "read" | "get" => Answer::Ok(held),
            "write" | "put" => {
                self.registers.insert(key, request.input.clone());
                Answer::Ok(request.input.clone())
            }
            "append" => {
                let text = [held.as_str().unwrap(), request.input.as_str().unwrap()].concat();
                self.registers.insert(key, Value::text(&text));
                Answer::Ok(request.input.clone())
            }
            "cas" => {
                let pair = request.input.as_list().unwrap();
                if held != pair[0] {
                    return Answer::Refused(vec!["differs"]);
                }
                self.registers.insert(key, pair[1].clone());
                Answer::Ok(request.input.clone())
            }
            "acquire" => self.acquire(request, token),
            "release" => self.release(request),
            "renew" => {
                let lease = self.holder(request);
                if self.ended.contains(&lease) {
                    return Answer::Refused(vec!["lease_ended"]);
                }
                self.extend(lease, request);
                Answer::Ok(Value::Nil)
            }
            "revoke" => {
                let lease = self.holder(request);
                self.end(&lease);
                Answer::Ok(Value::Nil)
            }
            other => panic!("nobody asks for {other}"),
        }
    }

    fn acquire(&mut self, request: &Request, token: &mut dyn FnMut(usize, i64) -> i64) -> Answer {
        let holder = self.holder(request);
        let wants = self.wants(request);
        let mut refused = Vec::new();
        if self.kind == "lease-lock" && self.ended.contains(&holder) {
            refused.push("lease_ended");
        }
        let has_permits = self.kind == "semaphore:2";
        for want in &wants {
            let others: Vec<_> = self.holds_of(&want.lock).collect();
            let own = others.iter().any(|(other, _)| **other == holder);
            let taken: i64 = others.iter().map(|(_, (_, permits, _))| permits).sum();
            let fits = match &*want.mode {
                _ if has_permits => taken + want.permits <= PERMITS,
                "shared" => others.iter().all(|(_, (mode, ..))| mode == "shared"),
                _ => others.is_empty(),
            };
            let own = own && !has_permits;
            if own {
                refused.push("already_held");
            }
            if own || !fits {
                refused.push("lock_held");
            }
        }
        if !refused.is_empty() {
            return Answer::Refused(refused);
        }
        let mut tokens = Vec::new();
        for (at, want) in wants.into_iter().enumerate() {
            let group = self.holds_of(&want.lock).next();
            let shared = group
                .map(|(_, hold)| hold.2)
                .filter(|_| want.mode == "shared");
            let last = self.last_token.entry(want.lock.clone()).or_insert(-1);
            let token = shared.unwrap_or_else(|| token(at, *last));
            *last = token;
            tokens.push((want.lock.clone(), token));
            let hold = self
                .holds
                .entry((want.lock, holder.clone()))
                .or_insert((want.mode, 0, token));
            hold.1 += want.permits;
        }
        if self.kind == "lease-lock" {
            self.extend(holder, request);
        }
        if !is_fenced(self.kind) {
            return Answer::Ok(Value::Nil);
        }
        if request.input.field("locks").is_none() {
            return Answer::Ok(tokens[0].1.into());
        }
        let lock = |(name, token): (Value, i64)| {
            Value::map([("name".into(), name), ("token".into(), token.into())])
        };
        let locks = Value::list(tokens.into_iter().map(lock));
        Answer::Ok(Value::map([("locks".into(), locks)]))
    }

    fn holds_of(&self, lock: &Value) -> impl Iterator<Item = (&String, &Hold)> {
        self.holds
            .iter()
            .filter(move |((of, _), _)| of == lock)
            .map(|((_, holder), hold)| (holder, hold))
    }

    fn release(&mut self, request: &Request) -> Answer {
        let holder = self.holder(request);
        let token = request.input.field("token").and_then(Value::as_integer);
        let back = request.input.field("permits").and_then(Value::as_integer);
        let wants = self.wants(request);
        for want in &wants {
            let hold = self.holds.get(&(want.lock.clone(), holder.clone()));
            let Some((_, permits, held)) = hold else {
                return Answer::Refused(vec!["not_held"]);
            };
            let wrong_token = is_fenced(self.kind) && token.is_some_and(|token| token != *held);
            if wrong_token || back.is_some_and(|back| back > *permits) {
                return Answer::Refused(vec!["not_held"]);
            }
        }
        for want in wants {
            let key = (want.lock, holder.clone());
            let hold = self.holds.get_mut(&key).unwrap();
            match back {
                Some(back) if back < hold.1 => hold.1 -= back,
                _ => drop(self.holds.remove(&key)),
            }
        }
        Answer::Ok(Value::Nil)
    }

    fn extend(&mut self, lease: String, request: &Request) {
        let deadline = request.asked_ns + TTL_MS * 990_000;
        let before = self.deadlines.entry(lease).or_insert(0);
        *before = deadline.max(*before);
    }

    pub fn end(&mut self, lease: &str) {
        self.holds.retain(|(_, holder), _| holder != lease);
        self.ended.insert(lease.into());
    }

    /// The live leases, and when each may expire.
    pub fn expirable(&self) -> Vec<(String, u64)> {
        let lives = |(lease, _): &(String, u64)| !self.ended.contains(lease);
        self.deadlines.clone().into_iter().filter(lives).collect()
    }

    pub fn holds_anything(&self, holder: &str) -> bool {
        self.holds.keys().any(|(_, other)| other == holder)
    }
}
