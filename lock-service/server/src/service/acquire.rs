//! Acquires locks: proposes the request and, if it is queued, waits on this node for the grant.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use lock_api::{
    AcquireRequest, ErrorCode, GrantedResponse, LeaseId, LeaseSecret, LockName, MAX_BATCH, Mode,
    Outcome, Position, Principal, Problem, QueuePlace, RequestId, ResponseBody,
};
use lock_model::{
    Acquire, AcquireKind, BodyHash, Command, Granted, Job, LockRequest, NodeNumber, Operation,
    Refusal, Response, WAIT_WITHOUT_CLIENT_MS, WaitEnd,
};
use sha2::{Digest, Sha256};
use tokio::time::{MissedTickBehavior, interval, sleep_until};
use tracing::{Instrument, info_span};

use super::delayed_requests::is_outdated;
use super::open_delivery::{Ending, OpenDelivery};
use super::{Service, fail_if_refused, ttl_warning, unexpected};
use crate::cluster_clock::unix_ms;
use crate::connections::presence::Presence;
use crate::http::bodies;
use crate::http::problem::{Failure, refused, unavailable};
use crate::replica::waiters::WaitOutcome;

/// How often the leases of waiting requests are renewed.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(WAIT_WITHOUT_CLIENT_MS / 3);
/// Clients give a waiting request a long timeout. If this node has no leader, they should soon try another node.
const PROPOSE_TIMEOUT_WITHOUT_LEADER: Duration = Duration::from_secs(1);
/// How long this node tries to withdraw a waiting request when the node stops.
const WITHDRAW_AT_STOP_TIMEOUT: Duration = Duration::from_millis(500);

/// Why a request may no longer wait: its access token has become invalid, or has lost a role.
pub struct Denial {
    pub failure: Failure,
    /// Whether the client has another access token, with which it can repeat the request.
    pub has_other_token: bool,
}

/// Who sends an acquire, and how long this client waits.
pub struct Asker<'a> {
    pub client: &'a Presence,
    pub principal: Option<Principal>,
    /// Whether the client may only repeat a request, because its token has expired.
    pub may_only_repeat: bool,
    /// For each proposal.
    pub propose_timeout: Duration,
    /// If the request still waits then, the call fails with `still_waiting`.
    pub wait_until: Instant,
}

/// How the wait for an answer has ended, if the request was not refused.
enum Answer {
    Granted(Granted, Position),
    /// The request has waited, and has not got its locks.
    Ended(Refusal, Position),
    /// The request is still in the queue, which it joined at this position.
    StillWaiting(Position),
    /// The request was in the queue when this node lost its leader.
    NoLeader,
}

/// The answer to a request that was waiting in a queue, or was on its way there, when this node lost its leader.
fn must_wait_elsewhere() -> Failure {
    let detail = "this node has lost its leader. The request keeps its place in the queue: to continue waiting, retry \
                  it with this `lease` and `request_id` on another node";
    Problem {
        // Another node may have granted the lock.
        outcome: Outcome::Unknown,
        ..Problem::new(ErrorCode::NoLeader, detail)
    }
    .into()
}

/// If the request was in the queue earlier, this node does not know its outcome.
fn unless_queued(failure: Failure, was_queued: bool) -> Failure {
    if was_queued && failure.is_temporary() {
        raft_core::ProposeError::Unknown.into()
    } else {
        failure
    }
}

impl Service {
    /// Acquires `locks`. If `denial` completes, the request stops waiting.
    pub async fn acquire(
        self: &Arc<Self>,
        mut asker: Asker<'_>,
        request: AcquireRequest,
        locks: Vec<(LockName, Mode)>,
        job: Option<Job>,
        denial: impl Future<Output = Denial>,
    ) -> Result<GrantedResponse, Failure> {
        let ids = Ids::from_request(&request)?;
        let can_wait = request.wait_ms > 0;
        let has_own_ids = request.lease.is_some() && request.request_id.is_some();
        let has_node = can_wait || request.one_of.is_some() || job.is_some();
        let node = has_node.then(|| NodeNumber(self.node.id().0));
        let acquire = to_acquire(node, request, locks, job, &ids)?;
        let ending = if has_own_ids {
            Ending::AwaitRepeat
        } else {
            Ending::Withdraw
        };
        let mut delivery = OpenDelivery::new(self.clone(), ids.lease_id, ids.request_id, ending);
        let can_move = can_wait && has_own_ids;
        let mut leader_losses = self.node.watch_leader_losses();
        if can_move && !self.node.has_leader() {
            asker.propose_timeout = asker.propose_timeout.min(PROPOSE_TIMEOUT_WITHOUT_LEADER);
        }
        let (began, mut in_queue) = (Instant::now(), None);
        let answer = tokio::select! {
            biased;
            denial = denial, if can_wait => {
                if !denial.has_other_token {
                    delivery.ending = Ending::Withdraw;
                }
                return Err(denial.failure);
            }
            answer = self.propose_and_wait(&mut delivery, &acquire, &asker, &mut in_queue) => answer,
            // The proposal has no outcome yet. The leader may have granted it, and then the lock would lie idle until
            // `propose_timeout`. The delivery ends as if its client had disconnected.
            _ = leader_losses.changed(), if can_move => Err(must_wait_elsewhere()),
        };
        self.acquire_metrics
            .measure(&asker.principal, began.elapsed(), in_queue);
        let failure = match answer {
            Ok(Answer::Granted(granted, position)) => {
                delivery.finish();
                return Ok(ids.response(self, &granted, position));
            }
            Ok(Answer::Ended(refusal, position)) => {
                delivery.finish();
                refused(&refusal, position)
            }
            Ok(Answer::StillWaiting(_))
                if self.stopping.is_cancelled() && delivery.ending != Ending::AwaitRepeat =>
            {
                return Err(withdraw_at_stop(delivery, &ids).await);
            }
            Ok(Answer::StillWaiting(queued_position)) => {
                delivery.expect_return();
                self.still_waiting(&acquire, queued_position)
            }
            Ok(Answer::NoLeader) => {
                delivery.expect_return();
                must_wait_elsewhere()
            }
            // The client does not learn the ids, so the delivery ends as at any disconnection.
            Err(failure) if !asker.client.is_there() => return Err(failure),
            Err(failure) => {
                // If the outcome is unknown, the answer has the ids.
                delivery.ending = Ending::AwaitRepeat;
                failure
            }
        };
        Err(ids.add_to(failure))
    }

    /// Adds the time in the queue to `in_queue`.
    async fn propose_and_wait(
        &self,
        delivery: &mut OpenDelivery,
        acquire: &Acquire,
        asker: &Asker<'_>,
        in_queue: &mut Option<Duration>,
    ) -> Result<Answer, Failure> {
        let can_wait = acquire.wait_ms > 0;
        let mut was_queued = false;
        loop {
            let deadline = Instant::now() + asker.propose_timeout;
            let operation = Operation::Acquire(acquire.clone());
            let mut command = Command::new(asker.principal.clone(), operation);
            command.conditions.must_be_repeat = asker.may_only_repeat;
            let turn = self.wait_to_propose(&command, deadline);
            let turn = turn
                .await
                .map_err(|failure| unless_queued(failure, was_queued))?;
            // Register before the proposal, so that no grant is missed.
            let waiter = can_wait.then(|| self.waiters.register(acquire.lease, acquire.request));
            let command = self.prepare(asker.client, |_| Ok(with_current_date(command)))?;
            let proposed = delivery.propose(command, deadline, turn).await;
            if proposed.as_ref().is_ok_and(is_outdated) && Instant::now() < asker.wait_until {
                continue;
            }
            let outcome = proposed
                .and_then(fail_if_refused)
                .map_err(|failure| unless_queued(failure, was_queued))?;
            let (mut waiter, queued_position) = match (outcome.response, waiter) {
                (Response::Granted(granted), _) => {
                    return Ok(Answer::Granted(granted, outcome.position));
                }
                (Response::Queued(queued), Some(waiter)) => (waiter, queued.queued_position),
                (other, _) => return Err(unexpected(&other)),
            };
            // The request is in the queue. Wait until the lock table decides it, this node stops or loses its leader,
            // or `wait_until` is reached. Without a decision, the client should repeat the request.
            let mut leader_losses = self.node.watch_leader_losses();
            let decision = async {
                tokio::select! {
                    biased;
                    decision = waiter.decision_after(outcome.position) => Ok(decision),
                    () = self.stopping.cancelled() => Err(Answer::StillWaiting(queued_position)),
                    _ = leader_losses.changed() => Err(Answer::NoLeader),
                    () = sleep_until(asker.wait_until.into()) => Err(Answer::StillWaiting(queued_position)),
                }
            };
            let queued_at = Instant::now();
            // Counts also if this future is dropped.
            let counted = scopeguard::guard((), |()| {
                *in_queue.get_or_insert_default() += queued_at.elapsed()
            });
            let decision = decision.instrument(info_span!("wait for lock")).await;
            drop(counted);
            match decision {
                Err(undecided) => return Ok(undecided),
                Ok(WaitOutcome::Granted { granted, position }) => {
                    return Ok(Answer::Granted(granted, position));
                }
                Ok(WaitOutcome::Ended { reason, position }) => {
                    let refusal = match reason {
                        WaitEnd::TimedOut => Refusal::WaitTimedOut,
                        WaitEnd::Cancelled => Refusal::Cancelled,
                        WaitEnd::RunOver(last) => Refusal::RunOver(last),
                        WaitEnd::LeaseEnded { how } => Refusal::LeaseEnded { how },
                        // The grant comes first, and is the decision.
                        WaitEnd::GotOtherLock => return Err(unexpected(&reason)),
                    };
                    return Ok(Answer::Ended(refusal, position));
                }
                // This node has missed the decision. Propose the request again, and the lock table repeats its answer.
                Ok(WaitOutcome::Missed) => was_queued = true,
            }
        }
    }

    /// Renews the leases of the requests that wait on this node, so that each request stays in the queue while its
    /// client is connected. Never returns.
    pub async fn renew_waiting_leases(self: Arc<Self>) {
        let mut rounds = interval(RENEWAL_INTERVAL);
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            rounds.tick().await;
            let table = self.table();
            let mut leases: Vec<_> = self.waiters.leases().into_iter().collect();
            leases.retain(|lease| table.only_waits(*lease));
            drop(table);
            let deadline = Instant::now() + RENEWAL_INTERVAL;
            let service = &self;
            let renew = |leases| async move {
                // If this fails or times out, the next round is still in time to renew these leases.
                let _ = service.propose(Operation::Renew { leases }, deadline).await;
            };
            let batches = Vec::from_iter(leases.chunks(MAX_BATCH).map(Vec::from));
            join_all(batches.into_iter().map(renew)).await;
        }
    }

    fn still_waiting(&self, acquire: &Acquire, queued_position: Position) -> Failure {
        let (queue, position) = self.read(|table| {
            let places = acquire.locks.iter().map(|request| {
                let place = table.place_in_queue(&request.lock, queued_position);
                QueuePlace {
                    lock: request.lock.clone(),
                    place: place.ahead + 1,
                    length: place.length,
                    queued_position,
                }
            });
            let places = match acquire.kind {
                AcquireKind::OneOf { .. } => Vec::from_iter(places.min_by_key(|it| it.place)),
                _ => places.collect(),
            };
            (places, table.last_position())
        });
        let detail = "the request is not granted yet, and keeps its place in the queue: to continue waiting, \
                      retry it with this `lease` and `request_id` on any node";
        Problem {
            granted: Some(false),
            queue,
            position: Some(position),
            ..Problem::new(ErrorCode::StillWaiting, detail)
        }
        .into()
    }
}

/// Withdraws a request that its client cannot repeat on another node. Returns the error for that client.
async fn withdraw_at_stop(delivery: OpenDelivery, ids: &Ids) -> Failure {
    if delivery
        .withdraw(Instant::now() + WITHDRAW_AT_STOP_TIMEOUT)
        .await
    {
        let detail =
            "this node is stopping, so the request has left the queue. Send it to another node";
        return ids.add_to(unavailable(ErrorCode::NoLeader, detail));
    }
    ids.add_to(raft_core::ProposeError::Unknown.into())
}

fn to_acquire(
    node: Option<NodeNumber>,
    request: AcquireRequest,
    locks: Vec<(LockName, Mode)>,
    job: Option<Job>,
    ids: &Ids,
) -> Result<Acquire, Failure> {
    let body = body_hash(&request, &locks, job.as_ref())?;
    let kind = match (node, job.map(Arc::new)) {
        (Some(node), Some(job)) => AcquireKind::Job {
            node,
            job,
            unix_ms: unix_ms(),
        },
        (None, Some(job)) => return Err(unexpected(&job)),
        (Some(node), None) if request.one_of.is_some() => AcquireKind::OneOf { node },
        (node, None) => AcquireKind::All { node },
    };
    Ok(Acquire {
        lease: ids.lease_id,
        request: ids.request_id,
        body,
        locks: locks
            .into_iter()
            .map(|(lock, mode)| LockRequest { lock, mode })
            .collect(),
        ttl_ms: request.ttl_ms,
        owner: request.owner.unwrap_or_default(),
        wait_ms: request.wait_ms,
        value: request.value,
        lock_delay_ms: request.lock_delay_ms.unwrap_or(0),
        minimum_hold_ms: request.minimum_hold_ms.unwrap_or(0),
        kind,
    })
}

/// A request that waits can be proposed again hours later.
fn with_current_date(mut command: Command) -> Command {
    if let Operation::Acquire(acquire) = &mut command.operation
        && let AcquireKind::Job { unix_ms: date, .. } = &mut acquire.kind
    {
        *date = unix_ms();
    }
    command
}

/// Hashes the body of a request without its ids. This part must be the same in every repeat of the request. The hash
/// ignores explicit defaults, a job's dates, and the order of `locks` and `one_of`. It treats `lock` like `locks` with
/// one entry.
fn body_hash(
    request: &AcquireRequest,
    locks: &[(LockName, Mode)],
    job: Option<&Job>,
) -> Result<BodyHash, Failure> {
    let explicit = |(name, mode): &(LockName, Mode)| lock_api::LockRequest {
        name: name.clone(),
        mode: Some(mode.name()),
        permits: mode.permits(),
        limit: mode.limit(),
    };
    let mut locks: Vec<_> = locks.iter().map(explicit).collect();
    locks.sort_by(|one, other| one.name.cmp(&other.name));
    let normalized = AcquireRequest {
        locks: Some(locks),
        lock: None,
        // `locks` has the names.
        one_of: request.one_of.as_ref().map(|_| Vec::new()),
        mode: None,
        permits: None,
        limit: None,
        lease: None,
        request_id: None,
        lock_delay_ms: request.lock_delay_ms.filter(|delay_ms| *delay_ms > 0),
        minimum_hold_ms: request.minimum_hold_ms.filter(|hold_ms| *hold_ms > 0),
        ..request.clone()
    };
    let internal = |error: serde_json::Error| Failure::internal(&error);
    let mut body = normalized.to_json().map_err(internal)?;
    if let Some(job) = job {
        body += &serde_json::to_string(job).map_err(internal)?;
    }
    let mut hash = [0; 16];
    hash.copy_from_slice(&Sha256::digest(body.as_bytes())[..16]);
    Ok(BodyHash(hash))
}

/// The ids of an acquire, chosen by the client or by this node.
struct Ids {
    secret: LeaseSecret,
    lease_id: LeaseId,
    request_id: RequestId,
    /// Whether the request has `lock` or `one_of`, rather than `locks`.
    is_single: bool,
}

impl Ids {
    fn from_request(request: &AcquireRequest) -> Result<Self, Failure> {
        let random = || LeaseSecret::from_bytes(rand::random());
        let secret = request.lease.clone().unwrap_or_else(random);
        Ok(Self {
            lease_id: secret.id(),
            secret,
            request_id: match request.request_id {
                Some(id) => id,
                None => RequestId::new(format!("{:032x}", rand::random::<u128>()))
                    .map_err(|error| Failure::internal(&error))?,
            },
            is_single: request.locks.is_none(),
        })
    }

    /// Adds the lease id to a failure. If the outcome is unknown, also adds the ids that the client needs for a repeat.
    fn add_to(&self, mut failure: Failure) -> Failure {
        if failure.0.outcome == lock_api::Outcome::Unknown {
            failure.0.lease = Some(self.secret.clone());
            failure.0.request_id = Some(self.request_id);
        }
        failure.0.lease_id.get_or_insert(self.lease_id);
        failure
    }

    fn response(
        &self,
        service: &Service,
        granted: &Granted,
        position: Position,
    ) -> GrantedResponse {
        let locks = bodies::holds(&granted.grants);
        let single = locks.first().filter(|_| self.is_single);
        GrantedResponse {
            granted: true,
            lock: single.map(|hold| hold.lock.clone()),
            token: single.map(|hold| hold.token),
            locks,
            lease: self.secret.clone(),
            lease_id: self.lease_id,
            request_id: self.request_id,
            ttl_ms: granted.ttl_ms,
            renew_after_ms: service.renewal_pace().renew_after_ms(granted.ttl_ms),
            remaining_ms: granted.remaining_ms,
            position,
            queued_position: granted.queued_position,
            warning: ttl_warning(granted.ttl_ms),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(body: &str) -> BodyHash {
        let request: AcquireRequest = serde_json::from_str(body).unwrap();
        let targets = request.targets().unwrap();
        body_hash(&request, &targets, None).unwrap()
    }

    #[test]
    fn body_hash_ignores_explicit_defaults() {
        let plain = hash(r#"{"lock":"a"}"#);
        for same in [
            r#"{"lock":"a","mode":"exclusive","wait_ms":0,"lock_delay_ms":0,"minimum_hold_ms":0}"#,
            r#"{"locks":[{"name":"a"}],"request_id":"r"}"#,
        ] {
            assert_eq!(plain, hash(same), "{same}");
        }
        for other in [
            r#"{"lock":"b"}"#,
            r#"{"one_of":["a"]}"#,
            r#"{"lock":"a","mode":"shared"}"#,
            r#"{"lock":"a","mode":"permits","limit":1}"#,
            r#"{"lock":"a","wait_ms":1}"#,
            r#"{"lock":"a","lock_delay_ms":1}"#,
            r#"{"lock":"a","minimum_hold_ms":1}"#,
            r#"{"lock":"a","value":""}"#,
            r#"{"locks":[{"name":"a"},{"name":"b"}]}"#,
        ] {
            assert_ne!(plain, hash(other), "{other}");
        }
        let several = hash(r#"{"locks":[{"name":"a"},{"name":"b","mode":"shared"}]}"#);
        let reordered = hash(r#"{"locks":[{"name":"b","mode":"shared"},{"name":"a"}]}"#);
        assert_eq!(several, reordered);
        let one_of = hash(r#"{"one_of":["a","b"]}"#);
        assert_eq!(one_of, hash(r#"{"one_of":["b","a"]}"#));
        assert_ne!(one_of, hash(r#"{"one_of":["a","c"]}"#));
    }
}
