//! Carries out one call: repeats its request on the cluster's endpoints until there is an answer or the deadline
//! passes. Only this module retries.
//!
//! It asks one endpoint after the other without a pause. Only when all have failed does it pause, exponentially and
//! with full jitter, and take from the budget of retries of the whole client. In each such round, an endpoint may take
//! longer to answer, so that an overloaded cluster is slow instead of unavailable.
//!
//! A failed attempt either certainly had no effect, or may have had one. After one that may have had an
//! effect, only an answer to the same request can tell the outcome. If the deadline passes before that,
//! the call fails with [`Error::Unknown`].

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use lock_api::{
    ErrorCode, LeaseSecret, Outcome, Problem, RequestId, ResponseBody, TOMBSTONE_WINDOW_MS,
};
use tokio::sync::SemaphorePermit;
use tower::retry::budget::Budget;

use crate::transport::{Reply, Transport, WireRequest};
use crate::{AttemptFailure, BootTime, Error};

/// Pauses between rounds over the endpoints: full jitter between zero and a bound that doubles.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// The longest pause that a server can ask for.
const LONGEST_RETRY_AFTER: Duration = Duration::from_secs(5);
/// How long a request whose answer was lost is repeated: half of the time for which the cluster
/// remembers ended leases.
const REPEAT_WINDOW: Duration = Duration::from_millis(TOMBSTONE_WINDOW_MS / 2);
/// How long a request that a node has already accepted is repeated although its access token is rejected. When access
/// tokens are replaced, the nodes and the client's access token file change one after the other.
const TOKEN_PATIENCE: Duration = Duration::from_secs(30);
/// A node checks the access token when a request arrives. If a wait lasts longer than this, the node has accepted it.
const TOKEN_CHECK: Duration = Duration::from_millis(250);
/// A request that waits in a queue is repeated for this many times as long if nodes may have received it and do not
/// answer: they are most likely busy, and giving up would leave the lock taken.
const PATIENCE_WITH_BUSY_NODES: u32 = 4;
/// A repeat with less time than this would most likely time out, and hide why the earlier attempts
/// failed.
const SHORTEST_REPEAT: Duration = Duration::from_millis(50);

/// What happens if the request is sent twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    /// Nothing: it only reads.
    Read,
    /// The same as if it was sent once, however late: renewals, releases and cancels.
    Repeatable,
    /// The same as if it was sent once, as long as the cluster remembers it: for its wait and
    /// [`REPEAT_WINDOW`] after the first sending.
    OnceFor { wait: Duration },
}

/// The request's ids, for [`Error::Unknown`].
#[derive(Debug, Clone, Default)]
pub(crate) struct Ids {
    pub(crate) lease: Option<LeaseSecret>,
    pub(crate) request_id: Option<RequestId>,
}

#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) reply: Reply,
    /// When the attempt that was answered began.
    pub(crate) sent: BootTime,
    /// Whether no earlier attempt can have had an effect.
    pub(crate) first_effect: bool,
}

/// How long one attempt may take, here and on the server.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AttemptLimit {
    pub(crate) here: Duration,
    pub(crate) server: Duration,
    /// How long it may take here if the cluster is slow.
    pub(crate) longest: Duration,
}

impl AttemptLimit {
    /// For a request that does not wait: the server should answer shortly before we hang up.
    pub(crate) fn for_quick_call(here: Duration) -> Self {
        Self {
            here,
            server: here - here / 10,
            longest: Duration::MAX,
        }
    }

    /// The limits of an attempt after some rounds over all endpoints.
    fn after(self, rounds: u32, transport: &Transport) -> (Duration, Duration) {
        let here = transport.patience(self.here).saturating_mul(1 + rounds);
        let here = here.min(self.longest).max(self.here);
        let factor = here.as_secs_f64() / self.here.as_secs_f64().max(f64::MIN_POSITIVE);
        (here, self.server.mul_f64(factor))
    }
}

/// The state of one call across its attempts.
pub(crate) struct Call<'a> {
    transport: &'a Arc<Transport>,
    request: WireRequest,
    effect: Effect,
    ids: Ids,
    /// How long the call may take from its first attempt on, beside its wait in a queue. Until some node has answered
    /// anything, the wait does not count.
    timeout: Duration,
    /// When the first attempt began. Until then, the call waits for its turn.
    began: Option<BootTime>,
    /// How much later than due this process noticed that attempts had taken too long. The deadline of the call moves by
    /// this time: on a busy machine, it was not spent on waiting for the cluster.
    delayed: Duration,
    /// The place of this call among those that may run at the same time. Released when the call has ended, or waits in
    /// a queue.
    turn: Option<SemaphorePermit<'a>>,
    contacted: bool,
    /// When the first attempt began that may have had an effect.
    uncertain_since: Option<BootTime>,
    failures: Vec<AttemptFailure>,
    /// The last rejection by the whole cluster that may pass.
    rejection: Option<Box<Problem>>,
    /// Whether a node has accepted the access token.
    authenticated: bool,
    /// When nodes began to reject the access token, and how many in a row have done so.
    token_rejected: Option<(BootTime, usize)>,
    /// The endpoints that have failed in this round, and how often all have.
    asked: Vec<usize>,
    rounds: u32,
    last_endpoint: usize,
    /// The bound of the next pause.
    next_pause: Duration,
}

/// An attempt that failed and is worth repeating.
struct Failure {
    /// Whether it may have had an effect.
    uncertain: bool,
    /// Whether the other endpoints would answer the same.
    of_cluster: bool,
    /// The pause that the server asked for.
    retry_after: Duration,
    reason: String,
}

impl Failure {
    /// Of one node. Another one may answer.
    fn of_node(reason: String, uncertain: bool) -> Self {
        Self {
            uncertain,
            of_cluster: false,
            retry_after: Duration::ZERO,
            reason,
        }
    }
}

enum Verdict {
    Answered,
    Refused(Box<Problem>),
    /// The outcome is unknown, and repeating the request will not tell.
    Undecidable(String),
    Failed(Failure),
}

impl<'a> Call<'a> {
    pub(crate) fn new(
        transport: &'a Arc<Transport>,
        request: WireRequest,
        effect: Effect,
        ids: Ids,
        timeout: Duration,
    ) -> Self {
        // Each call earns a fraction of a retry.
        transport.budget.deposit();
        Self {
            transport,
            request,
            effect,
            ids,
            timeout,
            began: None,
            delayed: Duration::ZERO,
            turn: None,
            contacted: false,
            uncertain_since: None,
            failures: Vec::new(),
            rejection: None,
            authenticated: false,
            token_rejected: None,
            asked: Vec::new(),
            rounds: 0,
            last_endpoint: 0,
            next_pause: FIRST_PAUSE,
        }
    }

    fn now(&self) -> BootTime {
        self.transport.clock.now()
    }

    /// Whether the last attempt was answered, so the preferred endpoint is known to work.
    pub(crate) fn endpoint_is_well(&self) -> bool {
        self.contacted && self.asked.is_empty() && self.rounds == 0
    }

    /// Waits until the first attempt may begin.
    async fn wait_for_turn(&mut self) -> Result<(), Error> {
        let places = if self.effect == Effect::Repeatable {
            &self.transport.keeping_calls
        } else {
            &self.transport.calls
        };
        let turn = self.transport.wait_for_turn(places, self.timeout).await;
        self.turn = Some(turn.map_err(|failures| Error::Unavailable { failures })?);
        self.began = Some(self.now());
        Ok(())
    }

    /// Notes that an attempt had an effect and the call goes on: the request was queued.
    pub(crate) fn record_effect(&mut self, sent: BootTime) {
        self.uncertain_since.get_or_insert(sent);
    }

    /// Decodes an answer. If that fails, the answer counts as lost: the result is `None`, and the
    /// request should be repeated.
    pub(crate) async fn decode<T: ResponseBody>(
        &mut self,
        answer: &Answer,
    ) -> Result<Option<T>, Error> {
        match T::decode(&answer.reply.body) {
            Ok(body) => Ok(Some(body)),
            Err(error) => {
                let failure =
                    Failure::of_node(format!("the answer cannot be read ({error})"), true);
                self.handle_failure(self.last_endpoint, answer.sent, failure)
                    .await?;
                Ok(None)
            }
        }
    }

    /// Sends the request until it is answered or the time is up.
    ///
    /// Answers with a status in `accepted` count like 2xx, unless their body is a problem.
    ///
    /// Boxed, so that this crate compiles it once instead of each crate that uses the client.
    pub(crate) fn next_answer<'b>(
        &'b mut self,
        limit: AttemptLimit,
        accepted: &'b [u16],
    ) -> BoxFuture<'b, Result<Answer, Error>> {
        Box::pin(async move {
            if self.began.is_none() {
                self.wait_for_turn().await?;
            }
            loop {
                let sent = self.now();
                let remaining = self.remaining();
                let too_short = remaining < SHORTEST_REPEAT && !self.failures.is_empty();
                if remaining.is_zero() || too_short {
                    return Err(self.give_up());
                }
                // Ask the next node that this round has not asked.
                let next = self.transport.choose_endpoint(&self.asked);
                let endpoint = next.unwrap_or_default();
                self.last_endpoint = endpoint;
                let (here, server) = limit.after(self.rounds, self.transport);
                let (here, server) = (here.min(remaining), server.min(remaining));
                let waits = self.waits().then_some(&mut self.turn);
                let reply = self
                    .transport
                    .attempt(endpoint, &self.request, here, server, waits)
                    .await;
                self.delayed += self.now().saturating_since(sent + here);
                // Return if this answer decides the call.
                let failure = match reply {
                    Ok(reply) => {
                        self.contacted = true;
                        self.authenticated |= self.waits() && self.now() > sent + TOKEN_CHECK;
                        match self.judge_reply(&reply, accepted) {
                            Verdict::Answered => {
                                self.record_answer(endpoint, sent);
                                self.authenticated = true;
                                self.token_rejected = None;
                                self.asked.clear();
                                self.rounds = 0;
                                self.next_pause = FIRST_PAUSE;
                                return Ok(Answer {
                                    reply,
                                    sent,
                                    first_effect: self.uncertain_since.is_none(),
                                });
                            }
                            Verdict::Refused(problem) => {
                                self.record_answer(endpoint, sent);
                                return Err(Error::Refused { problem });
                            }
                            Verdict::Undecidable(reason) => {
                                self.record_reason(endpoint, reason);
                                self.record_effect(sent);
                                return Err(self.give_up());
                            }
                            Verdict::Failed(failure) => failure,
                        }
                    }
                    Err(no_reply) => Failure::of_node(no_reply.reason, no_reply.may_have_arrived),
                };
                // Otherwise try again, after a pause if all nodes have failed.
                self.handle_failure(endpoint, sent, failure).await?;
            }
        })
    }

    fn record_answer(&self, endpoint: usize, sent: BootTime) {
        let time = self.now().saturating_since(sent);
        self.transport
            .record_answer(endpoint, (!self.waits()).then_some(time));
    }

    fn judge_reply(&mut self, reply: &Reply, accepted: &[u16]) -> Verdict {
        if (200..300).contains(&reply.status) {
            return Verdict::Answered;
        }
        let Some(problem) = reply.problem() else {
            return match reply.status {
                status if accepted.contains(&status) => Verdict::Answered,
                // The port for other nodes. It executes nothing.
                421 => Verdict::Failed(Failure::of_node(reply.text(), false)),
                _ => Verdict::Failed(Failure::of_node(reply.not_palisade(), true)),
            };
        };
        if problem.code == ErrorCode::StillWaiting {
            return Verdict::Answered;
        }
        if problem.code == ErrorCode::Unauthenticated && self.token_may_be_accepted() {
            return Verdict::Failed(Failure::of_node(problem.to_string(), false));
        }
        let uncertain = problem.outcome == Outcome::Unknown && self.effect != Effect::Read;
        if problem.retryable {
            // Another node may well have a leader. If one node is overloaded, the others are too.
            let of_cluster = !matches!(
                problem.code,
                ErrorCode::NoLeader | ErrorCode::DeadlineExceeded
            );
            let retry_after_ms = problem.retry_after_ms.filter(|_| of_cluster);
            let retry_after = Duration::from_millis(retry_after_ms.unwrap_or(0));
            let reason = problem.to_string();
            if is_of_cluster(&problem.code) {
                self.rejection = Some(Box::new(problem));
            }
            return Verdict::Failed(Failure {
                uncertain,
                of_cluster,
                retry_after: retry_after.min(LONGEST_RETRY_AFTER),
                reason,
            });
        }
        // A rejection that did not pass through the log tells nothing about an earlier attempt.
        if uncertain || (self.uncertain_since.is_some() && !is_decision(&problem.code)) {
            return Verdict::Undecidable(problem.to_string());
        }
        Verdict::Refused(Box::new(problem))
    }

    /// How long the request can wait in a queue.
    fn wait(&self) -> Duration {
        match self.effect {
            Effect::OnceFor { wait } => wait,
            Effect::Read | Effect::Repeatable => Duration::ZERO,
        }
    }

    fn waits(&self) -> bool {
        !self.wait().is_zero()
    }

    /// Whether another node, or the same one later, may accept the access token that was just rejected.
    fn token_may_be_accepted(&mut self) -> bool {
        let now = self.now();
        let (since, before) = self.token_rejected.unwrap_or((now, 0));
        self.token_rejected = Some((since, before + 1));
        let others_are_left = before + 1 < self.transport.endpoints.len();
        others_are_left || (self.authenticated && now < since + TOKEN_PATIENCE)
    }

    /// Records a failed attempt, and pauses before the next one if all endpoints have failed.
    async fn handle_failure(
        &mut self,
        endpoint: usize,
        sent: BootTime,
        failure: Failure,
    ) -> Result<(), Error> {
        let reason = failure.reason;
        tracing::debug!(endpoint = %self.transport.endpoints[endpoint], reason, "attempt failed");
        if failure.uncertain && self.effect != Effect::Read {
            self.record_effect(sent);
        }
        // If the whole cluster rejects such requests, this node is not at fault.
        if !failure.of_cluster {
            self.transport.record_failure(endpoint, &reason);
        }
        self.record_reason(endpoint, reason);
        let count = self.transport.endpoints.len();
        let rejected = self
            .failures
            .iter()
            .filter(|failure| failure.is_rejected_certificate());
        if !self.contacted && rejected.count() == count {
            return Err(self.give_up());
        }
        // Ask the next node at once, unless all have failed or would answer the same.
        self.asked.push(endpoint);
        if self.asked.len() == count {
            self.asked.clear();
            self.rounds += 1;
        } else if !failure.of_cluster {
            return Ok(());
        }
        // Pause before the next attempt.
        let remaining = self.remaining();
        if failure.retry_after >= remaining {
            return Err(self.give_up());
        }
        let jittered = self.next_pause.mul_f64(rand::random::<f64>());
        self.next_pause = (2 * self.next_pause).min(LONGEST_PAUSE);
        // Keep half of the remaining time for the attempt.
        tokio::time::sleep(jittered.min(remaining / 2).max(failure.retry_after)).await;
        // Renewals and releases are exempt from the budget. Each lease sends one at a time.
        if self.effect != Effect::Repeatable {
            self.transport.wait_for_retry(self.remaining() / 2).await;
        }
        Ok(())
    }

    fn remaining(&self) -> Duration {
        self.deadline().saturating_since(self.now())
    }

    fn deadline(&self) -> BootTime {
        let mut began = self.began.unwrap_or_else(|| self.now());
        if self.effect != Effect::Repeatable {
            // If the cluster has served other calls since then, it is slow, but not unavailable. So the time counts
            // from there.
            let latest = began + 2 * self.timeout;
            began = self.transport.nodes.lock().served_at.clamp(began, latest);
        }
        let mut end = began + self.delayed + self.wait() + self.timeout;
        // Until a node has answered anything, the shorter limit applies.
        if !self.contacted {
            let may_be_busy = self.waits() && self.uncertain_since.is_some();
            let patience = if may_be_busy {
                PATIENCE_WITH_BUSY_NODES
            } else {
                1
            };
            end = end.min(began + self.delayed + self.timeout * patience);
        }
        // Later, the cluster may have forgotten the request, and a repeat could have a second effect.
        if let (Effect::OnceFor { wait }, Some(since)) = (self.effect, self.uncertain_since) {
            end = end.min(since + wait + REPEAT_WINDOW);
        }
        end
    }

    /// Keeps the last failure of each endpoint.
    fn record_reason(&mut self, endpoint: usize, reason: String) {
        let endpoint = self.transport.endpoints[endpoint].clone();
        self.failures.retain(|failure| failure.endpoint != endpoint);
        self.failures.push(AttemptFailure { endpoint, reason });
    }

    fn give_up(&mut self) -> Error {
        let failures = std::mem::take(&mut self.failures);
        match (self.uncertain_since, self.rejection.take()) {
            (None, Some(problem)) => Error::Refused { problem },
            (None, None) => Error::Unavailable { failures },
            (Some(_), _) => Error::Unknown {
                lease: self.ids.lease.clone(),
                request_id: self.ids.request_id,
                failures,
            },
        }
    }
}

/// Whether the whole cluster rejects such requests for a while, so that no node is at fault.
fn is_of_cluster(code: &ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::QuotaExceeded
            | ErrorCode::LimitReached
            | ErrorCode::HeldBack
            | ErrorCode::DiskFull
    )
}

/// Whether a rejection is the cluster's decision on this very request, ids included. Then it also tells
/// the outcome of earlier attempts.
fn is_decision(code: &ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::LeaseNotFound
            | ErrorCode::LockHeld
            | ErrorCode::AlreadyHeld
            | ErrorCode::AlreadyWaiting
            | ErrorCode::ModeMismatch
            | ErrorCode::TokenStale
            | ErrorCode::GrantEnded
            | ErrorCode::LeaseEnded
            | ErrorCode::WaitTimeout
            | ErrorCode::PositionGone
    )
}
