//! Runs one call: repeats its request on the cluster's endpoints until there is an answer or the deadline passes.
//!
//! In each *round*, a call asks one endpoint after the other without a pause. When all endpoints have failed, the call
//! pauses, and takes one retry from the budget that all calls of the client share. Each round gives the endpoints more
//! time to answer, so that an overloaded cluster is slow instead of unavailable.
//!
//! A failed attempt is *uncertain* if it may have had an effect. After an uncertain attempt, only an answer to the same
//! request can tell the outcome. If the deadline passes first, the call fails with [`Error::Unknown`].

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use lock_api::{
    ErrorCode, LeaseSecret, MAX_REQUEST_TIMEOUT_MS, Outcome, Problem, RequestId, ResponseBody,
    TOMBSTONE_WINDOW_MS,
};
use tokio::sync::SemaphorePermit;
use tokio::time::Instant;
use tower::retry::budget::Budget;

use crate::error::rejects_token;
use crate::transport::{Reply, Transport, WireRequest};
use crate::{AttemptFailure, BootTime, Error};

/// A pause between rounds is random (full jitter), from zero up to a bound. The bound starts at this value and doubles.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// The longest pause that a server can ask for.
const LONGEST_RETRY_AFTER: Duration = Duration::from_secs(5);
/// How long the client repeats a request whose answer was lost: half of the time for which the cluster remembers ended
/// leases.
const REPEAT_WINDOW: Duration = Duration::from_millis(TOMBSTONE_WINDOW_MS / 2);
/// How long a call retries after its access token is rejected, if a node accepted the access token earlier in the call.
/// When an access token is replaced, the nodes and the client's access token file do not change at the same moment.
const TOKEN_RETRY_WINDOW: Duration = Duration::from_secs(30);
/// A node checks the access token when a request arrives. So a request that waited this long has passed the check.
const TOKEN_CHECK_TIME: Duration = Duration::from_millis(250);
/// Multiplies the timeout of a request that can wait in a queue, if nodes may have received it but do not answer. Such
/// nodes are most likely busy, and giving up could leave the lock taken.
const BUSY_TIMEOUT_FACTOR: u32 = 4;
/// A repeat with less time than this would most likely time out, and hide why the earlier attempts failed.
const SHORTEST_REPEAT: Duration = Duration::from_millis(50);
/// If nodes say this often that [`NORMAL_ATTEMPT`] was too short, the cluster is slow, and not one node dead. Further
/// attempts then get at least [`SLOW_ATTEMPT`]. The first goes to the node that said it last, because it is not silent.
const SLOW_ANSWERS: u32 = 2;
const NORMAL_ATTEMPT: Duration = Duration::from_secs(1);
pub(crate) const SLOW_ATTEMPT: Duration = Duration::from_secs(3);

/// A wait is shortened only by at least this much, so that most acquires are encoded once.
const SMALLEST_CUT: Duration = Duration::from_millis(100);

/// What happens if the request is sent twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    /// Nothing: it only reads.
    Read,
    /// The repeat has no second effect, however late it comes. This holds for releases, cancels and revocations.
    Repeatable,
    /// The same for a renewal, which must never wait behind other calls. In a slow cluster, it may take longer than
    /// its timeout.
    Renewal,
    /// The repeat has no second effect while the cluster remembers the request. That is certain for `wait` plus
    /// [`REPEAT_WINDOW`] after the request was first sent.
    OnceFor { wait: Duration },
}

impl Effect {
    fn is_repeatable(self) -> bool {
        matches!(self, Self::Repeatable | Self::Renewal)
    }
}

/// The request's ids, for [`Error::Unknown`].
#[derive(Debug, Clone, Default)]
pub(crate) struct Ids {
    pub(crate) lease: Option<LeaseSecret>,
    pub(crate) request_id: Option<RequestId>,
}

impl Ids {
    /// Whether an error names another lease or another request.
    fn differ_from(&self, problem: &Problem) -> bool {
        fn differ<T: PartialEq>(sent: Option<T>, named: Option<T>) -> bool {
            sent.zip(named).is_some_and(|(sent, named)| sent != named)
        }
        // `already_waiting` names the request that is in the way.
        let request_id = problem
            .request_id
            .filter(|_| problem.code != ErrorCode::AlreadyWaiting);
        differ(self.lease.as_ref(), problem.lease.as_ref())
            || differ(self.lease.as_ref().map(LeaseSecret::id), problem.lease_id)
            || differ(self.request_id, request_id)
    }
}

#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) reply: Reply,
    /// When the attempt that was answered began.
    pub(crate) sent: BootTime,
    /// Whether the outcome of an earlier attempt is unknown. A faulty proxy could deliver that attempt's response now.
    pub(crate) follows_unknown: bool,
}

/// How long one attempt may take, in this client (`local`) and on the server.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AttemptLimit {
    pub(crate) local: Duration,
    pub(crate) server: Duration,
    /// The maximum to which `local` can grow if the cluster is slow.
    pub(crate) longest: Duration,
}

impl AttemptLimit {
    /// Returns the limits of a request that does not wait. The server should answer shortly before the client gives up.
    pub(crate) fn for_quick_call(local: Duration) -> Self {
        Self {
            local,
            server: local - local / 10,
            longest: Duration::MAX,
        }
    }

    /// Returns the local limit and the server's limit of an attempt, after the failures of `call` so far.
    fn adapted_to(self, call: &Call<'_>) -> (Duration, Duration) {
        let is_slow = call.slow_answers >= SLOW_ANSWERS;
        let local = call
            .transport
            .adapted_limit(self.local)
            .saturating_mul(1 + call.rounds)
            .max(if is_slow { SLOW_ATTEMPT } else { self.local })
            .max(call.shortest_attempt)
            .min(self.longest)
            .max(self.local);
        let factor = local.as_secs_f64() / self.local.as_secs_f64().max(f64::MIN_POSITIVE);
        let most = Duration::from_millis(MAX_REQUEST_TIMEOUT_MS);
        let server = self.server.mul_f64(factor).min(most);
        if !call.waits() {
            return (local, server);
        }
        // A node uses all its time for a wait, so only a longer local limit leaves more time for the response.
        let extended = local + call.transport.slack();
        (extended.min(self.longest).max(local), server)
    }
}

/// The end of an acquire's wait. The cluster counts a wait from the attempt that it queues, which can come much later
/// than the call: after a burst, an election or a full queue.
#[derive(Clone, Copy)]
pub(crate) struct WaitEnd<'a> {
    pub(crate) at: BootTime,
    /// Encodes the request with this wait.
    pub(crate) encode: &'a (dyn Fn(Duration) -> Result<WireRequest, Error> + Sync),
}

/// Is told the last failure of each endpoint whenever an attempt has failed. The newest comes last.
pub(crate) type FailureObserver<'a> = &'a (dyn Fn(&[AttemptFailure]) + Sync);

/// The state of one call across its attempts.
pub(crate) struct Call<'a> {
    transport: &'a Arc<Transport>,
    request: WireRequest,
    effect: Effect,
    ids: Ids,
    /// Whether even an idle client makes this call regularly.
    pub(crate) is_periodic: bool,
    /// A lower bound for the timeout of each attempt, which does not grow with the rounds.
    pub(crate) shortest_attempt: Duration,
    /// When the most urgent lease of a renewal runs out of time. The backoff ends before it.
    pub(crate) urgent: Option<BootTime>,
    pub(crate) wait_end: Option<WaitEnd<'a>>,
    pub(crate) on_failure: Option<FailureObserver<'a>>,
    is_shortened: bool,
    /// How long the call may take from its first attempt, in addition to its wait in a queue. The wait is only added
    /// once a node has answered.
    timeout: Duration,
    /// When the first attempt began. Until then, the call waits for its turn.
    began: Option<BootTime>,
    /// How late this process noticed the timeouts of attempts, in total. The deadline of the call moves by this time,
    /// because the time was lost on a busy machine and not spent waiting for the cluster.
    delayed: Duration,
    /// The permit of the semaphore that limits concurrent calls. It is released when the call ends or waits in a queue.
    turn: Option<SemaphorePermit<'a>>,
    contacted: bool,
    /// When the first attempt began that may have had an effect.
    uncertain_since: Option<BootTime>,
    has_unknown_attempt: bool,
    failures: Vec<AttemptFailure>,
    /// The last temporary rejection that all nodes would give, such as an exceeded quota.
    rejection: Option<Box<Problem>>,
    /// Whether a node has accepted the access token.
    authenticated: bool,
    /// When nodes began to reject the access token, and the number of rejections in a row.
    token_rejected: Option<(BootTime, usize)>,
    /// The endpoints that have failed in this round. `rounds` counts the rounds in which all endpoints failed.
    asked: Vec<usize>,
    rounds: u32,
    /// How many attempts of at least [`NORMAL_ATTEMPT`] have ended with `deadline_exceeded`.
    slow_answers: u32,
    ask_again: Option<usize>,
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
    is_rejected_token: bool,
    reason: String,
}

impl Failure {
    /// Creates a failure that concerns only one node, so another node may still answer.
    fn of_node(reason: String, uncertain: bool) -> Self {
        Self {
            uncertain,
            of_cluster: false,
            retry_after: Duration::ZERO,
            is_rejected_token: false,
            reason,
        }
    }
}

/// What a reply means for its call.
enum ReplyMeaning {
    Answered,
    Refused(Box<Problem>),
    /// The outcome is unknown, and repeating the request will not tell.
    Undecidable(Box<Problem>),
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
            is_periodic: false,
            shortest_attempt: Duration::ZERO,
            urgent: None,
            wait_end: None,
            on_failure: None,
            is_shortened: false,
            timeout,
            began: None,
            delayed: Duration::ZERO,
            turn: None,
            contacted: false,
            uncertain_since: None,
            has_unknown_attempt: false,
            failures: Vec::new(),
            rejection: None,
            authenticated: false,
            token_rejected: None,
            asked: Vec::new(),
            rounds: 0,
            slow_answers: 0,
            ask_again: None,
            last_endpoint: 0,
            next_pause: FIRST_PAUSE,
        }
    }

    fn now(&self) -> BootTime {
        self.transport.clock.now()
    }

    /// Whether the last attempt was answered, so the preferred endpoint is known to work.
    pub(crate) fn endpoint_works(&self) -> bool {
        self.contacted && self.asked.is_empty() && self.rounds == 0
    }

    /// Waits until the first attempt may begin.
    async fn wait_for_turn(&mut self) -> Result<(), Error> {
        let places = match self.effect {
            Effect::Renewal => None,
            Effect::Repeatable => Some(&self.transport.repeatable_calls),
            Effect::Read | Effect::OnceFor { .. } => Some(&self.transport.calls),
        };
        if let Some(places) = places {
            let must_wait = places.available_permits() == 0;
            let turn = self.transport.wait_for_turn(places, self.timeout).await;
            self.turn = Some(turn.map_err(|failures| Error::Unavailable { failures })?);
            if must_wait && self.effect == Effect::Repeatable {
                *self.transport.repeatable_queue_moved_at.lock() = self.now();
            }
        }
        self.began = Some(self.now());
        Ok(())
    }

    /// Asks only for the rest of the wait, unless the cluster may know the request, and so would reject another body.
    fn shorten_wait(&mut self) -> Result<(), Error> {
        // A node also rejects the access token of a request that is in the queue.
        let may_be_known = self.uncertain_since.is_some() || self.token_rejected.is_some();
        let Some(end) = self.wait_end.filter(|_| !may_be_known) else {
            return Ok(());
        };
        let wait = end.at.saturating_since(self.now());
        let wait = wait.max(Duration::from_millis(1));
        if wait + SMALLEST_CUT <= self.wait() {
            self.request.body = (end.encode)(wait)?.body;
            (self.effect, self.is_shortened) = (Effect::OnceFor { wait }, true);
        }
        Ok(())
    }

    /// Records that the attempt that began at `sent` had an effect, or may have had one. For example, it was queued.
    pub(crate) fn record_effect(&mut self, sent: BootTime) {
        self.uncertain_since.get_or_insert(sent);
    }

    /// Decodes an answer, and asks `belongs` whether it is the answer to this request. If either fails, the answer
    /// counts as lost: the result is `None`, and the request should be repeated.
    pub(crate) async fn decode<T: ResponseBody>(
        &mut self,
        answer: &Answer,
        belongs: impl Fn(&T) -> bool,
    ) -> Result<Option<T>, Error> {
        let failure = match T::decode(&answer.reply.body) {
            Ok(body) if belongs(&body) => {
                self.accept_answer(answer);
                return Ok(Some(body));
            }
            Ok(_) => self.reject_foreign_answer(),
            Err(error) => {
                // It may be the answer of another route.
                self.transport.discard_connections();
                Failure::of_node(format!("the response cannot be read ({error})"), true)
            }
        };
        self.handle_failure(self.last_endpoint, answer.sent, failure)
            .await?;
        Ok(None)
    }

    /// Gives up the connections, because the one that has delivered this answer may stay out of step.
    fn reject_foreign_answer(&self) -> Failure {
        self.transport.discard_connections();
        Failure::of_node("the response belongs to another request".to_owned(), true)
    }

    /// Records that the last endpoint works, and begins the rounds anew.
    pub(crate) fn accept_answer(&mut self, answer: &Answer) {
        self.record_answer(self.last_endpoint, answer.sent);
        self.authenticated = true;
        self.token_rejected = None;
        self.asked.clear();
        (self.rounds, self.slow_answers) = (0, 0);
        self.next_pause = FIRST_PAUSE;
    }

    /// Sends the request until it is answered or the time is up.
    ///
    /// An answer whose status is in `accepted` counts as a success, unless its body is a [`Problem`].
    ///
    /// The future is boxed, so that it is compiled once in this crate, and not again in each crate that uses the
    /// client.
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
                self.shorten_wait()?;
                let next = self.ask_again.take();
                let next = next.or_else(|| self.transport.choose_endpoint(&self.asked));
                let endpoint = next.unwrap_or_default();
                self.last_endpoint = endpoint;
                let (local, server) = limit.adapted_to(self);
                let is_cut_short = remaining < local;
                let (local, server) = (local.min(remaining), server.min(remaining));
                let timer_began = Instant::now();
                let waits = self.waits().then_some(&mut self.turn);
                let reply = self
                    .transport
                    .deliver(endpoint, &self.request, local, server, waits)
                    .await;
                self.delayed += self.now().saturating_since(sent + local);
                // Return if this answer decides the call.
                let failure = match reply {
                    Ok(reply) => {
                        self.contacted = true;
                        let is_routine =
                            self.is_periodic || self.effect == Effect::Renewal || self.waits();
                        self.transport.follow_leader(endpoint, is_routine);
                        self.authenticated |= self.waits() && self.now() > sent + TOKEN_CHECK_TIME;
                        match self.interpret_reply(&reply, accepted, local) {
                            ReplyMeaning::Answered => {
                                return Ok(Answer {
                                    reply,
                                    sent,
                                    follows_unknown: self.has_unknown_attempt,
                                });
                            }
                            ReplyMeaning::Refused(problem) => {
                                self.record_answer(endpoint, sent);
                                if rejects_token(&problem) {
                                    self.record_reason(endpoint, problem.to_string(), true);
                                }
                                return Err(Error::Refused { problem });
                            }
                            ReplyMeaning::Undecidable(problem) => {
                                self.record_reason(
                                    endpoint,
                                    problem.to_string(),
                                    rejects_token(&problem),
                                );
                                self.record_effect(sent);
                                return Err(self.give_up());
                            }
                            ReplyMeaning::Failed(failure) => failure,
                        }
                    }
                    Err(no_reply) => {
                        // An earlier failure says more about the node than the timeout of a shortened attempt.
                        let says_little = is_cut_short && timer_began.elapsed() >= local;
                        let node = &self.transport.endpoints[endpoint];
                        let earlier = self
                            .failures
                            .iter()
                            .find(|it| says_little && it.endpoint == *node);
                        let reason = earlier.map_or(no_reply.reason, |it| it.reason.clone());
                        Failure {
                            is_rejected_token: earlier.is_some_and(|it| it.is_rejected_token),
                            ..Failure::of_node(reason, no_reply.may_have_arrived)
                        }
                    }
                };
                // Otherwise try again, after a pause if all nodes have failed.
                self.handle_failure(endpoint, sent, failure).await?;
            }
        })
    }

    /// Runs a call that does not wait in a queue. Returns the response, and the start time of the attempt that was
    /// answered. For `accepted`, see [`Call::next_answer`]. For `belongs`, see [`Call::decode`].
    pub(crate) async fn finish<T: ResponseBody>(
        mut self,
        attempt_timeout: Duration,
        accepted: &[u16],
        belongs: impl Fn(&T) -> bool,
    ) -> Result<(T, BootTime), Error> {
        loop {
            let limit = AttemptLimit::for_quick_call(attempt_timeout);
            let answer = self.next_answer(limit, accepted).await?;
            if let Some(body) = self.decode(&answer, &belongs).await? {
                return Ok((body, answer.sent));
            }
        }
    }

    fn record_answer(&self, endpoint: usize, sent: BootTime) {
        let time = self.now().saturating_since(sent);
        self.transport
            .record_answer(endpoint, (!self.waits()).then_some(time));
    }

    fn interpret_reply(
        &mut self,
        reply: &Reply,
        accepted: &[u16],
        limit: Duration,
    ) -> ReplyMeaning {
        if (200..300).contains(&reply.status) {
            return ReplyMeaning::Answered;
        }
        let Some(problem) = reply.problem() else {
            return match reply.status {
                status if accepted.contains(&status) => ReplyMeaning::Answered,
                // The request reached the peer port, which executes no requests of clients.
                421 => ReplyMeaning::Failed(Failure::of_node(reply.text(), false)),
                _ => ReplyMeaning::Failed(Failure::of_node(reply.not_palisade(), true)),
            };
        };
        if self.ids.differ_from(&problem) {
            return ReplyMeaning::Failed(self.reject_foreign_answer());
        }
        if problem.code == ErrorCode::StillWaiting {
            return ReplyMeaning::Answered;
        }
        if problem.code == ErrorCode::Unauthenticated && self.token_may_be_accepted() {
            return ReplyMeaning::Failed(Failure {
                is_rejected_token: true,
                ..Failure::of_node(problem.to_string(), false)
            });
        }
        let uncertain = problem.outcome == Outcome::Unknown && self.effect != Effect::Read;
        if problem.code == ErrorCode::DeadlineExceeded && limit >= NORMAL_ATTEMPT {
            // Slow answers to earlier calls have lengthened this attempt. After two such attempts, too little time is left.
            if self.slow_answers == 0
                && self.transport.adapted_limit(Duration::ZERO) > NORMAL_ATTEMPT
            {
                self.slow_answers += 1;
            }
            self.slow_answers += 1;
            self.ask_again = (self.slow_answers == SLOW_ANSWERS).then_some(self.last_endpoint);
        }
        if problem.retryable {
            // Another node may know a leader. But if one node is overloaded, the other nodes are overloaded too.
            let of_cluster = !matches!(
                problem.code,
                ErrorCode::NoLeader | ErrorCode::DeadlineExceeded
            );
            let retry_after_ms = problem.retry_after_ms.filter(|_| of_cluster);
            let mut retry_after = Duration::from_millis(retry_after_ms.unwrap_or(0));
            // The wait after a restore has a fixed end, so an earlier retry is futile.
            if problem.code != ErrorCode::HeldBack {
                retry_after = retry_after.min(LONGEST_RETRY_AFTER);
            }
            let reason = problem.to_string();
            if is_of_cluster(&problem.code) {
                self.rejection = Some(Box::new(problem));
            }
            return ReplyMeaning::Failed(Failure {
                uncertain,
                of_cluster,
                retry_after,
                is_rejected_token: false,
                reason,
            });
        }
        // The cluster knows the request with its earlier wait if a proxy has sent a rejected attempt twice.
        let is_known = self.is_shortened && problem.field.as_deref() == Some("request_id");
        // A rejection that did not pass through the log tells nothing about an earlier attempt.
        if uncertain || is_known || (self.uncertain_since.is_some() && !is_decision(&problem.code))
        {
            return ReplyMeaning::Undecidable(Box::new(problem));
        }
        ReplyMeaning::Refused(Box::new(problem))
    }

    /// How long the request can wait in a queue.
    fn wait(&self) -> Duration {
        match self.effect {
            Effect::OnceFor { wait } => wait,
            Effect::Read | Effect::Repeatable | Effect::Renewal => Duration::ZERO,
        }
    }

    fn waits(&self) -> bool {
        !self.wait().is_zero()
    }

    /// Records a rejection of the access token. Returns whether another node, or this node later, may still accept it.
    fn token_may_be_accepted(&mut self) -> bool {
        let now = self.now();
        let (since, before) = self.token_rejected.unwrap_or((now, 0));
        self.token_rejected = Some((since, before + 1));
        let others_are_left = before + 1 < self.transport.endpoints.len();
        others_are_left || (self.authenticated && now < since + TOKEN_RETRY_WINDOW)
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
            self.has_unknown_attempt = true;
        }
        // If the whole cluster rejects such requests, this node is not at fault.
        if !failure.of_cluster {
            self.transport.record_failure(endpoint, &reason);
        }
        self.record_reason(endpoint, reason, failure.is_rejected_token);
        let count = self.transport.endpoints.len();
        let rejected = self
            .failures
            .iter()
            .filter(|failure| failure.is_rejected_certificate());
        if !self.contacted && rejected.count() == count {
            return Err(self.give_up());
        }
        if self.ask_again.is_some() {
            return Ok(());
        }
        // Ask the next node at once, unless all have failed or would answer the same.
        self.asked.push(endpoint);
        if self.asked.len() == count {
            self.asked.clear();
            self.rounds += 1;
        } else if !failure.of_cluster {
            return Ok(());
        }
        let remaining = self.remaining();
        if failure.retry_after >= remaining {
            return Err(self.give_up());
        }
        let jittered = self.next_pause.mul_f64(rand::random::<f64>());
        self.next_pause = (2 * self.next_pause).min(LONGEST_PAUSE);
        let now = self.now();
        let urgent = self.urgent.filter(|it| *it > now);
        let remaining = urgent.map_or(remaining, |it| it.saturating_since(now).min(remaining));
        // Keep half of the remaining time for the attempt.
        tokio::time::sleep(jittered.min(remaining / 2).max(failure.retry_after)).await;
        // Renewals and releases do not use the budget, because each lease sends only one of them at a time.
        if !self.effect.is_repeatable() {
            self.transport.wait_for_retry(self.remaining() / 2).await;
        }
        Ok(())
    }

    fn remaining(&self) -> Duration {
        self.deadline().saturating_since(self.now())
    }

    fn deadline(&self) -> BootTime {
        let mut began = self.began.unwrap_or_else(|| self.now());
        let wait = self.wait_end.map(|it| it.at.saturating_since(began));
        if !self.effect.is_repeatable() {
            // If the cluster has served other calls since this call began, it is slow but available. So count the
            // timeout from the cluster's last answer.
            let latest = began + 2 * self.timeout;
            began = self.transport.nodes.lock().served_at.clamp(began, latest);
        }
        let mut end = began + self.delayed + wait.unwrap_or(self.wait()) + self.timeout;
        // A new call would begin with short attempts again, perhaps at a silent node. So there is time for a long attempt
        // at each of three nodes. The price: a long attempt at a silent node can use up the rest of a short lease.
        if self.effect == Effect::Renewal && self.slow_answers >= SLOW_ANSWERS {
            end = end + 3 * SLOW_ATTEMPT;
        }
        // Until a node has answered, the wait in the queue does not extend the deadline.
        if !self.contacted {
            let may_be_busy = self.waits() && self.uncertain_since.is_some();
            let factor = if may_be_busy { BUSY_TIMEOUT_FACTOR } else { 1 };
            end = end.min(began + self.delayed + self.timeout * factor);
        }
        // Later, the cluster may have forgotten the request, and a repeat could have a second effect.
        if let (Effect::OnceFor { wait }, Some(since)) = (self.effect, self.uncertain_since) {
            end = end.min(since + wait + REPEAT_WINDOW);
        }
        end
    }

    /// Keeps the last failure of each endpoint.
    fn record_reason(&mut self, endpoint: usize, reason: String, is_rejected_token: bool) {
        let endpoint = self.transport.endpoints[endpoint].clone();
        self.failures.retain(|failure| failure.endpoint != endpoint);
        self.failures.push(AttemptFailure {
            endpoint,
            reason,
            is_rejected_token,
        });
        if let Some(on_failure) = self.on_failure {
            on_failure(&self.failures);
        }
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

/// Whether a rejection is the cluster's decision about the request with exactly these ids. Such a rejection also tells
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
            | ErrorCode::RunDone
            | ErrorCode::RunFailed
    )
}
