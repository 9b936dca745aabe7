//! The locks of a [`FakeCluster`](super::FakeCluster), and its answers to the requests of the HTTP API.

use std::collections::BTreeMap;
use std::time::Duration;

use lock_api::{
    AcquireRequest, DEFAULT_TTL_MS, EndReason, ErrorCode, FencingToken, FinishRequest, LeaseId,
    LeaseSecret, LockMode, LockName, Once, Problem, RecordedHold, RenewRequest, RequestId,
    UpdateRequest,
};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::fake_jobs::FakeJobs;

pub(super) enum Holder {
    SomebodyElse,
    Program(Grant),
}

pub(super) struct Grant {
    lease: LeaseId,
    request_id: RequestId,
    token: u64,
}

struct Lease {
    ttl_ms: u64,
    /// Whether it lives on without locks.
    is_explicit: bool,
}

pub(super) type Answer = Result<Value, Box<Problem>>;

#[derive(Default)]
pub(super) struct FakeTable {
    pub(super) holders: BTreeMap<String, Holder>,
    pub(super) jobs: FakeJobs,
    leases: BTreeMap<LeaseId, Lease>,
    /// When the minimum holds end.
    blocked_until: BTreeMap<String, Instant>,
    /// Rises with each answer and each grant. It is the position, and the source of fencing tokens.
    counter: u64,
}

pub(super) fn refuse(code: ErrorCode, detail: impl Into<String>) -> Answer {
    Err(Box::new(Problem::new(code, detail)))
}

pub(super) fn refuse_to_imitate(what: &str) -> Answer {
    let detail =
        format!("FakeCluster does not simulate {what}; use TestNode, which runs a real node");
    refuse(ErrorCode::InvalidRequest, detail)
}

impl FakeTable {
    fn count(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    fn next_position(&mut self) -> String {
        format!("{}.0", self.count())
    }

    fn grants_of(&self, lease: LeaseId) -> impl Iterator<Item = (&String, &Grant)> {
        self.holders
            .iter()
            .filter_map(move |(name, holder)| match holder {
                Holder::Program(grant) if grant.lease == lease => Some((name, grant)),
                _ => None,
            })
    }

    /// Lists the locks of a lease, or only those of one of its requests.
    fn list_holds(&self, lease: LeaseId, request: Option<RequestId>) -> Vec<Value> {
        self.grants_of(lease)
            .filter(|(_, grant)| request.is_none_or(|request| grant.request_id == request))
            .map(|(name, grant)| json!({"lock": name, "mode": "exclusive", "token": grant.token}))
            .collect()
    }

    /// Describes a lease with the fields of all answers that renew it.
    fn describe(&mut self, secret: &LeaseSecret) -> Answer {
        let Some(&Lease { ttl_ms, .. }) = self.leases.get(&secret.id()) else {
            return refuse(ErrorCode::LeaseEnded, "the lease is no longer live");
        };
        Ok(json!({
            "lease": secret, "lease_id": secret.id(), "holds": self.list_holds(secret.id(), None),
            "position": self.next_position(),
            "ttl_ms": ttl_ms, "remaining_ms": ttl_ms, "renew_after_ms": ttl_ms / 3,
        }))
    }

    fn add_lease(&mut self, lease: LeaseId, ttl_ms: Option<u64>, is_explicit: bool) {
        self.leases.entry(lease).or_insert(Lease {
            ttl_ms: ttl_ms.unwrap_or(DEFAULT_TTL_MS),
            is_explicit,
        });
    }

    pub(super) fn create_lease(&mut self, lease: &LeaseSecret, ttl_ms: Option<u64>) -> Answer {
        self.add_lease(lease.id(), ttl_ms, true);
        self.describe(lease)
    }

    /// When the next minimum hold ends.
    pub(super) fn next_unblocking(&self) -> Option<Instant> {
        self.blocked_until.values().min().copied()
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
        if request.lock_delay_ms.is_some() {
            return refuse_to_imitate("a lock delay");
        }
        let (Some(secret), Some(request_id)) = (&request.lease, request.request_id) else {
            return refuse_to_imitate("requests without ids");
        };
        let (lease, now) = (secret.id(), Instant::now());
        if self.list_holds(lease, Some(request_id)).is_empty() {
            let wanted = names.iter().copied().chain(request.one_of.iter().flatten());
            let is_own =
                |name: &LockName| self.grants_of(lease).any(|(own, _)| own == name.as_str());
            if wanted.into_iter().any(is_own) {
                return refuse(ErrorCode::AlreadyHeld, "the lease holds this lock");
            }
            self.blocked_until.retain(|_, end| *end > now);
            let is_free = |name: &&LockName| {
                let name = name.as_str();
                !self.holders.contains_key(name) && !self.blocked_until.contains_key(name)
            };
            if let Some(choices) = &request.one_of {
                names.extend(choices.iter().find(is_free).or(choices.first()));
            }
            if let Some(name) = names.iter().find(|name| !is_free(name)) {
                return refuse(ErrorCode::LockHeld, format!("{:?} is held", name.as_str()));
            }
            self.add_lease(lease, request.ttl_ms, false);
            for name in names {
                let token = self.count();
                let grant = Grant {
                    lease,
                    request_id,
                    token,
                };
                self.holders
                    .insert(name.to_string(), Holder::Program(grant));
                let hold = request.minimum_hold_ms.map(Duration::from_millis);
                if let Some(end) = hold.and_then(|hold| now.checked_add(hold)) {
                    self.blocked_until.insert(name.to_string(), end);
                }
            }
        }
        let mut granted = self.describe(secret)?;
        granted["granted"] = json!(true);
        granted["request_id"] = json!(request_id);
        granted["locks"] = json!(self.list_holds(lease, Some(request_id)));
        granted["queued_position"] = granted["position"].clone();
        Ok(granted)
    }

    /// Like [`Self::acquire`] for one lock, and records the hold.
    pub(super) fn start(&mut self, request: &AcquireRequest, once: Option<&Once>) -> Answer {
        let (Some(lock), Some(lease)) = (&request.lock, &request.lease) else {
            return refuse_to_imitate("requests without ids");
        };
        once.map_or(Ok(()), |once| self.jobs.check(lock, once))?;
        let mut granted = self.acquire(request)?;
        let token = granted["locks"][0]["token"].as_u64().unwrap_or_default();
        let previous = once.and_then(|once| self.jobs.run(lock, &once.run, token));
        let attempt = once.map(|_| previous.as_ref().map_or(1, |it| it.attempts + 1));
        granted["attempt"] = json!(attempt);
        granted["previous_attempt"] = json!(previous.map(|it| it.state));
        let hold = RecordedHold {
            note: None,
            next_due_unix_ms: None,
            scheduled_unix_ms: None,
            next_scheduled_unix_ms: None,
            follows_missed_run: None,
            owner: request.owner.clone(),
            lease_id: lease.id(),
            token: FencingToken(token),
            run: once.map(|once| once.run.clone()),
            attempt,
            began_unix_ms: 0,
            ended_unix_ms: None,
            duration_ms: 0,
            end: None,
            result: None,
            message: None,
        };
        self.jobs.begin(lock, hold);
        Ok(granted)
    }

    pub(super) fn finish(&mut self, request: &FinishRequest) -> Answer {
        self.jobs.record_result(request)?;
        let released = self.release(request.lease.id(), &[request.token.0]);
        Ok(
            json!({"token": request.token, "result": request.result, "position": released["position"]}),
        )
    }

    pub(super) fn renew(&mut self, request: &RenewRequest) -> Answer {
        if let Some(lease) = &request.lease {
            return self.describe(lease);
        }
        let result = |lease: &LeaseSecret| match self.describe(lease) {
            Ok(renewal) => json!({"lease_id": lease.id(), "renewal": renewal}),
            Err(problem) => json!({"lease_id": lease.id(), "problem": problem}),
        };
        let leases: Vec<Value> = request.leases.iter().flatten().map(result).collect();
        Ok(json!({"leases": leases, "position": self.next_position()}))
    }

    /// Nothing reads the value, so it is not stored.
    pub(super) fn update(&mut self, request: &UpdateRequest) -> Answer {
        let position = self.describe(&request.lease)?["position"].clone();
        let mut grants = self.grants_of(request.lease.id());
        match grants.find(|(_, grant)| grant.token == request.token.0) {
            Some((name, _)) => Ok(json!({"lock": name, "position": position})),
            None => refuse(ErrorCode::TokenStale, "the lease does not hold this lock"),
        }
    }

    pub(super) fn release(&mut self, lease: LeaseId, tokens: &[u64]) -> Value {
        let was_held = !self
            .end_grants(lease, &EndReason::Release, |grant| {
                tokens.contains(&grant.token)
            })
            .is_empty();
        let tokens: Vec<Value> = tokens
            .iter()
            .map(|token| json!({"token": token, "was_held": was_held}))
            .collect();
        json!({"was_held": was_held, "tokens": tokens, "position": self.next_position()})
    }

    pub(super) fn cancel(&mut self, lease: LeaseId, request: RequestId) -> Value {
        let freed = self.end_grants(lease, &EndReason::Cancel, |grant| {
            grant.request_id == request
        });
        self.blocked_until.retain(|name, _| !freed.contains(name));
        let result = if freed.is_empty() {
            "cancelled"
        } else {
            "released"
        };
        json!({"result": result, "position": self.next_position()})
    }

    pub(super) fn revoke(&mut self, lease: LeaseId) -> Value {
        let was_live = self.leases.remove(&lease).is_some();
        self.end_grants(lease, &EndReason::LeaseRevoked, |_| true);
        json!({"lease_id": lease, "was_live": was_live, "position": self.next_position()})
    }

    /// Returns the names of the locks. A lease that an acquire has created ends with its last lock.
    fn end_grants(
        &mut self,
        lease: LeaseId,
        how: &EndReason,
        is_chosen: impl Fn(&Grant) -> bool,
    ) -> Vec<String> {
        let chosen = self.grants_of(lease).filter(|(_, grant)| is_chosen(grant));
        let names: Vec<String> = chosen.map(|(name, _)| name.clone()).collect();
        self.holders.retain(|name, _| !names.contains(name));
        names.iter().for_each(|name| self.jobs.end(name, how));
        let is_explicit = self.leases.get(&lease).is_some_and(|it| it.is_explicit);
        if !is_explicit && self.grants_of(lease).next().is_none() {
            self.leases.remove(&lease);
        }
        names
    }

    /// Ends the lease that holds this lock. Returns its fencing tokens, or `None` if the program does not hold the lock.
    pub(super) fn end_lease_of(&mut self, name: &str) -> Option<Vec<u64>> {
        let Some(&Holder::Program(Grant { lease, .. })) = self.holders.get(name) else {
            return None;
        };
        let tokens = self.grants_of(lease).map(|(_, it)| it.token).collect();
        self.end_grants(lease, &EndReason::LeaseForced, |_| true);
        self.revoke(lease);
        Some(tokens)
    }
}
