//! One client: makes requests, records them in the history, and makes the random choices of its workload.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jepsen_checker::lock_operation::Mode;
use jepsen_checker::{EventKind, Value};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::Workload;
use super::grant::{Abandoned, Grant, TTL_MS};
use super::shared::{Shared, StaleToken, Subscription};
use super::slots::LOCKS_OF_LONG_HOLDS;
use crate::history::{Completion, Invocation, KILLED, map, number, with_field};
use crate::system::client_process::ClientProcess;
use crate::system::{Feature, Lease, LockRequest, WatchEnd, Watched, read_count};

/// How long a client waits for a response, in addition to the `wait_ms` of the request.
pub(super) const TIMEOUT: Duration = Duration::from_secs(2);
/// How long a client uses a node before it goes on to the next.
const STAY: Duration = Duration::from_secs(1);
/// The timeout of a new process, such as a JVM. An unknown outcome would get it killed again, which slows down the others.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(15);
const WAS_KILLED: &str = "the client was killed";

#[derive(Clone, Debug)]
pub(super) enum Acquired {
    Granted(Grant),
    /// Another lease has the lock.
    Held,
    Failed,
    /// The request names a run that has succeeded.
    Done,
    /// The request still waits, or its outcome is unknown.
    Pending,
}

pub(crate) struct Client {
    pub(super) number: usize,
    pub(super) workload: Workload,
    /// The client's current process number in the history. As in Jepsen, it grows by the number of clients.
    process: u64,
    pub(super) node: usize,
    /// Counts the client's way round the members. Errors do not change it, so the client comes back to every node.
    turn: usize,
    /// When the client goes on to the next member.
    turn_ends: Instant,
    pub(super) connection: ClientProcess,
    pub(super) timeout: Duration,
    is_new_process: bool,
    /// The recorded request that has no response yet. After a cancelled call, only [`Self::crash`] is safe.
    pending: Option<Invocation>,
    /// The TTL that the client asks for in this step.
    pub(super) ttl_ms: u64,
    pub(super) abandoned: VecDeque<Abandoned>,
    /// The time for one request, at the rate that the run aims for.
    pub(crate) pace: Duration,
    /// When a request last succeeded.
    pub(super) succeeded: Instant,
    pub(crate) rng: StdRng,
    /// The number of outages that had begun when this client last read all objects.
    pub(super) outages_seen: Option<usize>,
    pub(super) subscription: Option<Subscription>,
    pub(crate) shared: Arc<Shared>,
}

impl Client {
    /// The client begins at the member with the index `first_turn`, counted round and round.
    pub(crate) fn new(
        (number, workload): (usize, Workload),
        first_turn: usize,
        pace: Duration,
        connection: ClientProcess,
        rng: StdRng,
        shared: Arc<Shared>,
    ) -> Self {
        Client {
            number,
            workload,
            pace,
            process: number as u64,
            node: 0,
            turn: first_turn,
            turn_ends: Instant::now(),
            connection,
            timeout: TIMEOUT,
            is_new_process: false,
            pending: None,
            ttl_ms: TTL_MS,
            abandoned: VecDeque::new(),
            rng,
            outages_seen: Some(0),
            succeeded: Instant::now(),
            subscription: None,
            shared,
        }
    }

    /// Goes to the next member, if it is time. Call this before each step of the workload.
    pub(crate) fn take_turn(&mut self) {
        let members = self.shared.members();
        if Instant::now() >= self.turn_ends && !members.is_empty() {
            self.node = members[self.turn % members.len()];
            self.turn += 1;
            self.turn_ends = Instant::now() + STAY;
        }
    }

    /// Goes to one of the nodes that have just come back, and reads first, because such a node may be out of date.
    pub(crate) async fn visit_healed_node(&mut self, nodes: &[usize]) {
        let mut members = self.shared.members();
        members.retain(|node| nodes.contains(node));
        let Some(node) = members.choose(&mut self.rng) else {
            return;
        };
        self.node = *node;
        self.outages_seen = None;
        if self.workload.data_check().is_none() {
            self.read_newest_hold().await;
        }
    }

    pub(crate) fn should_stop(&self) -> bool {
        *self.shared.stop.borrow()
    }

    pub(super) fn has(&self, feature: Feature) -> bool {
        self.shared.features.contains(&feature)
    }

    pub(super) fn chance(&mut self, probability: f64) -> bool {
        self.rng.random_bool(probability)
    }

    pub(super) async fn pause(&mut self, least_ms: u64, most_ms: u64) {
        let pause_ms = self.rng.random_range(least_ms..=most_ms);
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
    }

    /// Sometimes chooses another TTL than most clients. Palisade allows no shorter one. An adapter gets no longer one and
    /// no fraction of a second, because it may give each lease the usual TTL, or round down.
    pub(super) fn choose_ttl(&mut self) {
        self.ttl_ms = match (self.chance(0.3), self.is_adapter()) {
            (false, _) => TTL_MS,
            // Many libraries treat the TTL as a property of the semaphore, on which all holders must agree.
            (true, true) if matches!(self.workload, Workload::Semaphore | Workload::ReadWrite) => {
                TTL_MS
            }
            (true, true) => TTL_MS / 2,
            (true, false) => TTL_MS + self.rng.random_range(1..TTL_MS / 2),
        };
    }

    /// Chooses one of the `count` locks that the workload currently uses.
    pub(super) fn choose_lock(&mut self, workload: Workload, count: u64) -> String {
        let slot = self.rng.random_range(0..count);
        self.shared.use_lock(workload, slot)
    }

    /// Chooses one of so many locks that about three clients compete for each. So more clients cause more grants, and
    /// not only longer queues.
    pub(super) fn choose_contended_lock(&mut self, workload: Workload) -> String {
        let clients = self
            .shared
            .slots
            .count_client(workload.into_str(), self.number);
        self.choose_lock(workload, (clients / 3).clamp(1, LOCKS_OF_LONG_HOLDS))
    }

    pub(super) fn switch_node(&mut self) {
        let mut others = self.shared.members();
        others.retain(|node| *node != self.node);
        self.node = others.choose(&mut self.rng).copied().unwrap_or(self.node);
    }

    pub(super) fn is_adapter(&self) -> bool {
        self.connection.is_adapter()
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.shared.processes[self.number].is_waiting()
    }

    fn node_name(&self) -> String {
        format!("n{}", self.node + 1)
    }

    /// Adds the access token that this client has now, if the cluster needs one.
    fn with_access_token(&self, request: &Invocation) -> Invocation {
        let mut request = request.clone();
        let secret = self.shared.access_tokens.secret_of_client(self.number);
        request
            .options
            .extend(secret.map(|secret| ("access_token", secret)));
        request
    }

    /// Makes one attempt, and records it.
    pub(super) async fn send(&mut self, request: &Invocation) -> Completion {
        self.send_and_amend(request, |answer| answer).await
    }

    /// Makes one attempt, and records the answer as `amend` reads it.
    async fn send_and_amend(
        &mut self,
        request: &Invocation,
        amend: impl FnOnce(Completion) -> Completion,
    ) -> Completion {
        let asked = self.shared.coverage.lock().epoch();
        let request = &self.with_access_token(request);
        let recorder = self.shared.recorder.clone();
        recorder.invoke(self.process, Some(&self.node_name()), request);
        self.pending = Some(request.clone());
        let timeout = if std::mem::take(&mut self.is_new_process) {
            START_TIMEOUT
        } else {
            self.timeout
        };
        let mut answer = self.connection.call(self.node, request, timeout).await;
        self.pending = None;
        if self.is_adapter() {
            let mut leases = self.shared.open_leases.lock();
            leases.note(self.number, request, &answer, self.shared.is_healed());
            // Systems disagree on what the fencing tokens of concurrent holders mean.
            if request.value.field("mode").is_some() && answer.value.field("token").is_some() {
                answer.value = with_field(&answer.value, "token", Value::Nil);
            }
        }
        let answer = amend(answer);
        recorder.complete(self.process, request, answer.clone());
        // Trials and probes use locks outside of the client's workload.
        let prefix = request.key.as_ref().and_then(|key| key.split('/').next());
        if !self.is_adapter() || prefix.is_none_or(|it| it == self.workload.into_str()) {
            let (client, coverage) = ((self.number, self.workload), &self.shared.coverage);
            coverage.lock().note_answer(client, asked, request, &answer);
        }
        if answer.kind == EventKind::Ok {
            self.succeeded = Instant::now();
        }
        match (answer.kind, answer.code()) {
            (EventKind::Info, _) => {
                // The operation stays open in the history, and a process can do only one thing at a time.
                self.process += self.shared.processes.len() as u64;
                self.switch_node();
            }
            (_, Some("no_leader" | "connection_refused" | "overloaded")) => self.switch_node(),
            _ => {}
        }
        answer
    }

    /// Kills an adapter's client and starts a new one. This may free its locks, like releases with unknown outcomes.
    pub(super) async fn crash(&mut self) {
        self.stop().await;
        self.start().await;
    }

    /// Starts the process of an adapter's client that has none.
    pub(super) async fn start(&mut self) {
        self.is_new_process = true;
        self.connection.start().await;
    }

    /// The first half of [`Self::crash`].
    pub(super) async fn stop(&mut self) {
        self.connection.wait_while_paused().await;
        let (recorder, unknown) = (&self.shared.recorder, Completion::unknown(WAS_KILLED));
        recorder.nemesis("kill-client", &format!("client {}", self.number), None);
        if let Some(request) = self.pending.take() {
            self.shared
                .open_leases
                .lock()
                .note(self.number, &request, &unknown, false);
            recorder.complete(self.process, &request, unknown.clone());
            self.process += self.shared.processes.len() as u64;
        }
        let leases = self.shared.open_leases.lock().take(self.number);
        for (lease, lock) in leases {
            let value = map([("lease", lease), (KILLED, Value::Bool(true))]);
            let release = Invocation::new("release", Some(&lock), value);
            recorder.invoke(self.process, None, &release);
            recorder.complete(self.process, &release, unknown.clone());
            self.process += self.shared.processes.len() as u64;
        }
        // The new process does not know the old leases.
        self.abandoned.iter_mut().for_each(|it| it.grant = None);
        self.connection.stop().await;
    }

    /// Records whether the client believes that it still holds the lock, if it can tell.
    pub(super) async fn check(&mut self, grant: &Grant) {
        if self.has(Feature::Check) {
            self.send(&grant.lease.check(&grant.locks[0])).await;
        }
    }

    /// Like [`Self::check`], but unrecorded. Returns false if the client cannot tell.
    pub(super) async fn believes(&mut self, grant: &Grant) -> bool {
        let request = grant.lease.check(&grant.locks[0]);
        self.has(Feature::Check)
            && self
                .connection
                .call(self.node, &request, self.timeout)
                .await
                .kind
                != EventKind::Fail
    }

    /// Acquires locks in one attempt. If the outcome is unknown, may cancel the request.
    pub(super) async fn acquire(
        &mut self,
        locks: &[LockRequest],
        lease: &Lease,
        wait_ms: u64,
        value: Option<&str>,
    ) -> Option<Grant> {
        let request_id = self.shared.new_request_id();
        let value = value.map(|text| ("value", Value::text(text)));
        let mut more = Vec::from_iter(value);
        let is_exclusive = locks.iter().all(|lock| lock.mode == Mode::Exclusive);
        if is_exclusive && self.has(Feature::MinimumHold) && self.chance(0.1) {
            let hold_ms = number(self.rng.random_range(50..500));
            more.push(("minimum_hold_ms", hold_ms));
        }
        let acquired = self.try_acquire(locks, lease, wait_ms, &request_id, more);
        match acquired.await {
            Acquired::Granted(grant) => Some(grant),
            Acquired::Held | Acquired::Failed | Acquired::Done => None,
            Acquired::Pending => {
                let lock = match locks {
                    [only] => Some(&*only.lock),
                    _ => None,
                };
                self.cancel_sometimes(lock, lease, &request_id).await;
                None
            }
        }
    }

    pub(super) async fn try_acquire(
        &mut self,
        locks: &[LockRequest],
        lease: &Lease,
        wait_ms: u64,
        request_id: &str,
        mut more: Vec<(&'static str, Value)>,
    ) -> Acquired {
        // The faults begin when each client has had an answer.
        let may_wait = self.has(Feature::Wait) && self.shared.processes[self.number].has_answered();
        let mut wait_ms = if may_wait { wait_ms } else { 0 };
        if may_wait && self.shared.is_healed() && !self.should_stop() {
            let for_takeover = self.shared.open_leases.lock().take_wait_ms(&locks[0].lock);
            wait_ms = for_takeover.unwrap_or(wait_ms);
        }
        more.push(("wait_ms", number(wait_ms)));
        if more.iter().all(|(name, _)| *name != "ttl_ms") {
            more.push(("ttl_ms", number(self.ttl_ms)));
        }
        more.extend(
            self.has(Feature::AutoRenew)
                .then_some(("auto_renew", Value::Bool(true))),
        );
        let request = lease.acquire(locks, request_id, more);
        let ttl_ms = read_count(&request.value, "ttl_ms").unwrap_or(self.ttl_ms);
        self.shared.solo.pass(self.number).await;
        let asked = (Instant::now(), ttl_ms);
        let answer = self.send(&request).await;
        let waits = answer.value.field("granted") == Some(&Value::Bool(false));
        match answer.kind {
            EventKind::Fail if answer.code() == Some("run_done") => Acquired::Done,
            EventKind::Fail if answer.code() == Some("lock_held") => Acquired::Held,
            EventKind::Fail => Acquired::Failed,
            EventKind::Ok if !waits => {
                Acquired::Granted(Grant::new(lease.clone(), locks, asked, &answer.value))
            }
            _ => Acquired::Pending,
        }
    }

    /// Asks for an exclusive lock with a new lease, without waiting.
    pub(super) async fn ask(&mut self, lock: &str, ttl_ms: u64) -> Acquired {
        self.request(LockRequest::exclusive(lock), ttl_ms, 0).await
    }

    /// Requests one lock with a new lease.
    pub(super) async fn request(
        &mut self,
        lock: LockRequest,
        ttl_ms: u64,
        wait_ms: u64,
    ) -> Acquired {
        let (lease, request_id) = (Lease::random(&mut self.rng), self.shared.new_request_id());
        let (locks, ttl) = ([lock], ("ttl_ms", number(ttl_ms)));
        let acquired = self.try_acquire(&locks, &lease, wait_ms, &request_id, vec![ttl]);
        acquired.await
    }

    /// Asks for a lock without waiting, and gives it back at once.
    pub(super) async fn try_lock(&mut self, lock: &str) -> Acquired {
        let acquired = self.ask(lock, self.ttl_ms).await;
        if let Acquired::Granted(grant) = &acquired {
            self.release(grant).await;
        }
        acquired
    }

    /// Renews a lease. Returns whether that is known to have succeeded. While no renewal of an adapter has succeeded, a
    /// failed one is repeated with the lock's name.
    pub(super) async fn renew(&mut self, grant: &Grant) -> bool {
        let is_renewed = self.renew_once(grant, None).await;
        if self.shared.renewals.lock().note_without_key(is_renewed) || !self.is_adapter() {
            return is_renewed;
        }
        if !self.renew_once(grant, Some(&grant.locks[0].0)).await {
            return false;
        }
        // The first attempt may have met a fault.
        let is_renewed = self.renew_once(grant, None).await;
        let mut renewals = self.shared.renewals.lock();
        renewals.note_without_key(is_renewed);
        renewals.works_with_key = true;
        true
    }

    /// An adapter may answer the usual TTL to every renewal. For a shorter lease, the history gets the lease's own TTL.
    pub(super) async fn renew_once(&mut self, grant: &Grant, key: Option<&str>) -> bool {
        let request = Invocation {
            key: key.map(str::to_owned),
            ..grant.lease.renew()
        };
        let shorten = |mut answer: Completion| {
            if grant.requested_ttl_ms < TTL_MS
                && read_count(&answer.value, "ttl_ms") == Some(TTL_MS)
            {
                answer.value = with_field(&answer.value, "ttl_ms", number(grant.requested_ttl_ms));
            }
            answer
        };
        self.send_and_amend(&request, shorten).await.kind == EventKind::Ok
    }

    /// Releases locks. If the outcome is unknown, may try again.
    pub(super) async fn release(&mut self, grant: &Grant) {
        if self.release_once(grant).await.kind == EventKind::Info && self.chance(0.5) {
            self.release_once(grant).await;
        }
    }

    /// An adapter's success without `was_held` does not tell whether a late release had an effect.
    pub(super) async fn release_once(&mut self, grant: &Grant) -> Completion {
        let (request, is_adapter) = (grant.lease.release(&grant.locks), self.is_adapter());
        let doubt = |answer: Completion| {
            let is_bare = answer.kind == EventKind::Ok && answer.value.field("was_held").is_none();
            if is_adapter && is_bare && grant.may_have_expired(TTL_MS.min(grant.requested_ttl_ms)) {
                Completion::unknown("the response to a late release has no `was_held`")
            } else {
                answer
            }
        };
        self.send_and_amend(&request, doubt).await
    }

    pub(super) async fn read_holders(&mut self, lock: &str) {
        let read = Invocation::new("read", Some(lock), Value::Nil);
        self.send(&read).await;
    }

    /// Reads the lock of the newest long hold, which a node that is out of date is most likely to miss.
    pub(super) async fn read_newest_hold(&mut self) {
        let newest = self.shared.long_holds.newest();
        if let Some(hold) = newest.filter(|_| self.has(Feature::Read)) {
            self.read_holders(hold.lock()).await;
        }
    }

    /// Cancels an acquire with a probability of 60%, if the system has request ids.
    pub(super) async fn cancel_sometimes(
        &mut self,
        lock: Option<&str>,
        lease: &Lease,
        request_id: &str,
    ) {
        if self.has(Feature::RequestIds) && self.chance(0.6) {
            self.send(&lease.cancel(lock, request_id)).await;
        }
    }

    /// Receives events for `duration`, and records this as a `watch` operation.
    pub(super) async fn watch(&mut self, cursor: Option<&str>, duration: Duration) -> Watched {
        let text = |text: Option<&str>| text.map_or(Value::Nil, Value::text);
        let request = Invocation::new("watch", None, map([("after", text(cursor))]));
        let request = self.with_access_token(&request);
        let recorder = self.shared.recorder.clone();
        recorder.invoke(self.process, Some(&self.node_name()), &request);
        let watched = self.connection.watch(self.node, &request, duration).await;
        // A cursor proves that the node accepted the subscription, no matter how the subscription ended.
        let failure = match &watched.end {
            _ if watched.cursor.is_some() => None,
            WatchEnd::TimeUp => None,
            WatchEnd::CursorGone => Some("position_gone"),
            WatchEnd::Failed(why) => Some(&**why),
        };
        let completion = match failure {
            Some(code) => Completion::failed(map([("code", Value::text(code))])),
            None => Completion::ok(map([
                ("events", number(watched.events.len() as u64)),
                ("place", text(watched.cursor.as_deref())),
            ])),
        };
        recorder.complete(self.process, &request, completion);
        watched
    }

    /// Reads a resource, with a fencing token if it is guarded.
    pub(super) async fn read_resource(
        &mut self,
        resource: &str,
        token: Option<u64>,
    ) -> Result<Option<i64>, StaleToken> {
        self.connection.wait_while_paused().await;
        let by = (&self.shared.recorder, self.process);
        self.shared.resources.read(by, resource, token)
    }

    /// Writes a new value to a resource. `saw` is the value that the client read before.
    pub(super) async fn write_resource(
        &mut self,
        resource: &str,
        token: Option<u64>,
        saw: Option<i64>,
    ) -> Result<(), StaleToken> {
        let values = (saw, self.shared.unique_value());
        // Like a real program, a paused client makes its write only after the pause.
        self.connection.wait_while_paused().await;
        let by = (&self.shared.recorder, self.process);
        self.shared.resources.write(by, resource, token, values)
    }
}
