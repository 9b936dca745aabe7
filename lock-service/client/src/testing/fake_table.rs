//! The locks of a [`FakeCluster`](super::FakeCluster), and its answers to the requests of the HTTP API.

use std::collections::BTreeMap;

use lock_api::{
    AcquireRequest, DEFAULT_TTL_MS, ErrorCode, LeaseSecret, LockMode, LockName, Problem, RequestId,
};
use serde_json::{Value, json};

pub(super) enum Holder {
    SomebodyElse,
    Program(Grant),
}

#[derive(Clone)]
pub(super) struct Grant {
    lease: LeaseSecret,
    request_id: RequestId,
    token: u64,
    ttl_ms: u64,
}

pub(super) type Answer = Result<Value, Box<Problem>>;

#[derive(Default)]
pub(super) struct FakeTable {
    pub(super) holders: BTreeMap<String, Holder>,
    /// Rises with each answer and each grant. It is the position, and the source of fencing tokens.
    counter: u64,
}

pub(super) fn refuse(code: ErrorCode, detail: impl Into<String>) -> Answer {
    Err(Box::new(Problem::new(code, detail)))
}

pub(super) fn refuse_to_imitate(what: &str) -> Answer {
    let detail =
        format!("FakeCluster does not imitate {what}; use TestNode, which runs a real node");
    refuse(ErrorCode::InvalidRequest, detail)
}

impl FakeTable {
    fn count(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    fn grants_of<'a>(
        &'a self,
        lease: &'a LeaseSecret,
    ) -> impl Iterator<Item = (&'a String, &'a Grant)> {
        self.holders
            .iter()
            .filter_map(move |(name, holder)| match holder {
                Holder::Program(grant) if grant.lease == *lease => Some((name, grant)),
                _ => None,
            })
    }

    /// Describes a lease as grants and renewals do. Returns `None` if the lease holds no lock.
    fn describe(&mut self, lease: &LeaseSecret) -> Option<Value> {
        let position = format!("{}.0", self.count());
        let (_, grant) = self.grants_of(lease).next()?;
        let holds: Vec<Value> = self
            .grants_of(lease)
            .map(|(name, grant)| json!({"lock": name, "mode": "exclusive", "token": grant.token}))
            .collect();
        Some(json!({
            "granted": true, "lease": lease, "lease_id": lease.id(), "request_id": grant.request_id,
            "locks": holds, "holds": holds, "position": position, "queued_position": position,
            "ttl_ms": grant.ttl_ms, "remaining_ms": grant.ttl_ms, "renew_after_ms": grant.ttl_ms / 3,
        }))
    }

    /// Grants all locks of the request or the first free lock of `one_of`, or refuses it with `lock_held`.
    pub(super) fn acquire(&mut self, request: &AcquireRequest) -> Answer {
        if let (Some(_), Err(error)) = (&request.one_of, request.targets()) {
            return refuse(ErrorCode::InvalidRequest, error.to_string());
        }
        let several = request.locks.iter().flatten();
        let (mut names, modes): (Vec<&LockName>, Vec<_>) = request
            .lock
            .iter()
            .map(|name| (name, &request.mode))
            .chain(several.map(|lock| (&lock.name, &lock.mode)))
            .unzip();
        if modes
            .iter()
            .any(|mode| !matches!(mode, None | Some(LockMode::Exclusive)))
        {
            return refuse_to_imitate("shared locks and permits");
        }
        if request.minimum_hold_ms.or(request.lock_delay_ms).is_some() {
            return refuse_to_imitate("a minimum hold or a lock delay");
        }
        let (Some(lease), Some(request_id)) = (&request.lease, request.request_id) else {
            return refuse_to_imitate("requests without ids");
        };
        if let Some(granted) = self.describe(lease) {
            return Ok(granted);
        }
        if let Some(choices) = &request.one_of {
            let is_free = |name: &&LockName| !self.holders.contains_key(name.as_str());
            names.extend(choices.iter().find(is_free).or(choices.first()));
        }
        if let Some(name) = names
            .iter()
            .find(|name| self.holders.contains_key(name.as_str()))
        {
            return refuse(ErrorCode::LockHeld, format!("{:?} is held", name.as_str()));
        }
        for name in names {
            let grant = Grant {
                lease: lease.clone(),
                request_id,
                token: self.count(),
                ttl_ms: request.ttl_ms.unwrap_or(DEFAULT_TTL_MS),
            };
            self.holders
                .insert(name.to_string(), Holder::Program(grant));
        }
        self.renew(lease)
    }

    pub(super) fn renew(&mut self, lease: &LeaseSecret) -> Answer {
        self.describe(lease)
            .map_or_else(|| refuse(ErrorCode::LeaseEnded, "the lease has ended"), Ok)
    }

    pub(super) fn release(&mut self, lease: &LeaseSecret, tokens: &[u64]) -> Value {
        let was_held = self.grants_of(lease).next().is_some();
        self.end_lease(lease);
        let tokens: Vec<Value> = tokens
            .iter()
            .map(|token| json!({"token": token, "was_held": was_held}))
            .collect();
        json!({"was_held": was_held, "tokens": tokens, "position": format!("{}.0", self.count())})
    }

    pub(super) fn cancel(&mut self, lease: &LeaseSecret) -> Value {
        let result = if self.grants_of(lease).next().is_some() {
            "released"
        } else {
            "cancelled"
        };
        self.end_lease(lease);
        json!({"result": result, "position": format!("{}.0", self.count())})
    }

    fn end_lease(&mut self, lease: &LeaseSecret) {
        self.holders
            .retain(|_, holder| !matches!(holder, Holder::Program(grant) if grant.lease == *lease));
    }

    /// Ends the lease that holds this lock. Returns the fencing token of the first lock of its request.
    pub(super) fn end_lease_of(&mut self, name: &str) -> Option<u64> {
        let Some(Holder::Program(grant)) = self.holders.get(name) else {
            return None;
        };
        let lease = grant.lease.clone();
        let first = self.grants_of(&lease).map(|(_, grant)| grant.token).min();
        self.end_lease(&lease);
        first
    }
}
