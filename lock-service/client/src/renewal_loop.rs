//! Renews the leases of a client in one task, with one timer and few requests. The task also reports the local
//! deadlines that have passed. What an answer means for a lease is decided by [`Renewer`].

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use lock_api::{ErrorCode, MAX_BATCH};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::sync::oneshot;

use crate::diagnosis::RenewalFailure;
use crate::renewal::RenewalResult;
use crate::renewal_thread::RenewalThread;
use crate::renewer::Renewer;
use crate::transport::Transport;
use crate::{BootTime, Error, LeaseId, Timer};

/// The loop wakes after this time at the latest.
const LONGEST_SLEEP: Duration = Duration::from_secs(3_600);
/// A node refuses to renew several leases whose locks have more bytes in their names.
const MAX_BATCH_BYTES: usize = 1 << 20;
/// How often the renewal thread opens a connection ahead of its use. It is less than the time that idle connections last.
const CONNECT_INTERVAL: Duration = Duration::from_secs(60);

/// The loop of a client, on the [`RenewalThread`]. If the client uses its callers' runtimes instead, it has a loop on
/// each, because a task ends with its runtime.
pub(crate) struct RenewalLoops {
    uses_callers_runtime: bool,
    loops: Mutex<Vec<RenewalLoop>>,
}

/// A handle of a loop, which runs until all its handles are dropped.
#[derive(Debug, Clone)]
pub(crate) struct RenewalLoop {
    messages: UnboundedSender<Message>,
    /// The task owns it, so that holders see a loss if the runtime stops.
    inbox: Weak<Mutex<Inbox>>,
    pub(crate) runtime: Handle,
    _thread: Option<Arc<RenewalThread>>,
}

/// New leases wait here until the task next runs. Most are released before that, and never wake its thread.
#[derive(Debug)]
struct Inbox {
    leases: BTreeMap<LeaseId, Renewer>,
    /// The task empties the inbox by this time.
    wake_at: BootTime,
    /// From when a new lease with a short TTL makes the loop connect. `None` if the loop shares the connections of the acquires.
    connect_at: Option<BootTime>,
}

#[derive(Debug)]
enum Message {
    /// The inbox has an earlier `wake_at`.
    LookAtInbox,
    Connect,
    Remove(LeaseId),
    RenewNow(LeaseId),
    Wake(BootTime, oneshot::Sender<()>),
}

impl RenewalLoops {
    pub(crate) fn new(uses_callers_runtime: bool) -> Self {
        Self {
            uses_callers_runtime,
            loops: Mutex::default(),
        }
    }

    /// Returns the loop for a new lease, and starts it if necessary.
    pub(crate) fn current(&self, transport: &Arc<Transport>) -> Result<RenewalLoop, Error> {
        let callers = self.uses_callers_runtime.then(Handle::current);
        let mut loops = self.loops.lock();
        loops.retain(|it| !it.messages.is_closed());
        let fits = |it: &&RenewalLoop| {
            callers
                .as_ref()
                .is_none_or(|own| own.id() == it.runtime.id())
        };
        if let Some(running) = loops.iter().find(fits) {
            return Ok(running.clone());
        }
        let started = RenewalLoop::start(transport, callers)
            .map_err(|error| Error::SetUp(format!("cannot start the renewals: {error}")))?;
        loops.push(started.clone());
        Ok(started)
    }

    /// The runtime of a loop, if the client has ever held a lease.
    pub(crate) fn any_runtime(&self) -> Option<Handle> {
        self.loops.lock().last().map(|it| it.runtime.clone())
    }
}

impl RenewalLoop {
    fn start(transport: &Arc<Transport>, callers_runtime: Option<Handle>) -> io::Result<Self> {
        let (runtime, thread) = match callers_runtime {
            Some(runtime) => (runtime, None),
            None => {
                let thread = RenewalThread::shared()?;
                (thread.runtime.clone(), Some(thread))
            }
        };
        #[expect(
            clippy::disallowed_methods,
            reason = "each acquire sends a few messages at most, and a drop cannot wait for room"
        )]
        let (sender, messages) = mpsc::unbounded_channel();
        let now = transport.clock.now();
        let inbox = Arc::new(Mutex::new(Inbox {
            leases: BTreeMap::new(),
            wake_at: now + LONGEST_SLEEP,
            connect_at: thread.is_some().then_some(now),
        }));
        let task = Task {
            transport: Arc::clone(transport),
            inbox: Arc::clone(&inbox),
            leases: BTreeMap::new(),
            sleepers: Vec::new(),
            requests: Vec::new(),
            wake_at: now + LONGEST_SLEEP,
        };
        let timer = {
            let _context = runtime.enter();
            transport.clock.timer()?
        };
        runtime.spawn(task.run(messages, timer));
        Ok(Self {
            messages: sender,
            inbox: Arc::downgrade(&inbox),
            runtime,
            _thread: thread,
        })
    }

    pub(crate) fn add(&self, lease: Renewer, now: BootTime) {
        let Some(inbox) = self.inbox.upgrade() else {
            return;
        };
        let mut inbox = inbox.lock();
        if !lease.has_time_to_connect() && inbox.connect_at.is_some_and(|time| time <= now) {
            inbox.connect_at = Some(now + CONNECT_INTERVAL);
            self.send(Message::Connect);
        }
        if lease.next_event() < inbox.wake_at {
            inbox.wake_at = lease.next_event();
            self.send(Message::LookAtInbox);
        }
        inbox.leases.insert(lease.id, lease);
    }

    pub(crate) fn remove(&self, lease: LeaseId) {
        let inbox = self.inbox.upgrade();
        if inbox.is_some_and(|it| it.lock().leases.remove(&lease).is_none()) {
            self.send(Message::Remove(lease));
        }
    }

    pub(crate) fn renew_now(&self, lease: LeaseId) {
        self.send(Message::RenewNow(lease));
    }

    /// Sleeps on the client's clock. Returns `false` at once if the loop's runtime stops.
    pub(crate) async fn sleep_until(&self, time: BootTime) -> bool {
        let (sender, woken) = oneshot::channel();
        self.send(Message::Wake(time, sender));
        woken.await.is_ok()
    }

    fn send(&self, message: Message) {
        // This fails if the runtime has stopped. The renewers are then dropped, which their holders see as a loss.
        let _ = self.messages.send(message);
    }
}

/// The result of a request for each of its leases.
type Answer = Result<Vec<RenewalResult>, Error>;

struct Request {
    ids: Vec<LeaseId>,
    answer: BoxFuture<'static, Answer>,
}

struct Task {
    transport: Arc<Transport>,
    inbox: Arc<Mutex<Inbox>>,
    leases: BTreeMap<LeaseId, Renewer>,
    sleepers: Vec<(BootTime, oneshot::Sender<()>)>,
    /// Requests run side by side, so that no lease waits for the commit of another request.
    requests: Vec<Request>,
    /// Nothing is due before this time.
    wake_at: BootTime,
}

impl Task {
    async fn run(mut self, mut messages: UnboundedReceiver<Message>, mut timer: Box<dyn Timer>) {
        loop {
            let wake_at = self.wake_at;
            tokio::select! {
                message = messages.recv() => match message {
                    Some(message) => self.handle_message(message),
                    None => return,
                },
                (ids, answer) = poll_fn(|context| self.poll_requests(context)) => {
                    self.handle_answer(ids, answer);
                }
                () = timer.sleep_until(wake_at) => {
                    self.empty_inbox();
                    let now = self.transport.clock.now();
                    if now < wake_at {
                        // A timer that ends early may be broken. So renew now, and let other tasks run.
                        self.leases.values_mut().for_each(|lease| lease.renew_now(now));
                        tokio::task::yield_now().await;
                    }
                    self.handle_time();
                }
            }
        }
    }

    /// Drops the requests that have no lease left, and lets the others go on. In this order, even a process that was
    /// paused past its deadlines sends no further attempt.
    fn poll_requests(&mut self, context: &mut Context<'_>) -> Poll<(Vec<LeaseId>, Answer)> {
        let now = self.transport.clock.now();
        let is_needed = |id: &LeaseId| self.leases.get(id).is_some_and(|it| it.is_needed(now));
        self.requests
            .retain(|request| request.ids.iter().any(is_needed));
        for (number, request) in self.requests.iter_mut().enumerate() {
            if let Poll::Ready(answer) = request.answer.as_mut().poll(context) {
                return Poll::Ready((self.requests.remove(number).ids, answer));
            }
        }
        Poll::Pending
    }

    fn empty_inbox(&mut self) {
        let mut inbox = self.inbox.lock();
        self.wake_at = self.wake_at.min(inbox.wake_at);
        // `append` would rebuild the whole map.
        self.leases.extend(std::mem::take(&mut inbox.leases));
    }

    fn handle_message(&mut self, message: Message) {
        self.empty_inbox();
        match message {
            Message::LookAtInbox => {}
            Message::Connect => self.transport.connect_in_background(),
            Message::Remove(id) => drop(self.leases.remove(&id)),
            Message::RenewNow(id) => {
                if let Some(lease) = self.leases.get_mut(&id) {
                    lease.renew_now(self.transport.clock.now());
                    self.wake_at = self.wake_at.min(lease.next_event());
                }
            }
            Message::Wake(time, sender) => {
                self.wake_at = self.wake_at.min(time);
                self.sleepers.push((time, sender));
            }
        }
    }

    /// Does all that is due.
    fn handle_time(&mut self) {
        let now = self.transport.clock.now();
        for (_, lease) in self.leases.extract_if(.., |_, lease| !lease.is_needed(now)) {
            lease.end(now);
        }
        self.leases
            .values_mut()
            .for_each(|lease| lease.record_run(now));
        let is_over =
            |(time, sender): &mut (_, oneshot::Sender<()>)| *time <= now || sender.is_closed();
        for (_, sender) in self.sleepers.extract_if(.., is_over) {
            // The sleeper may have gone.
            let _ = sender.send(());
        }
        if self.leases.values().any(|lease| lease.is_due(now)) {
            // The leases that are nearly due come along. From then on, they are due together.
            let leases = self.leases.values_mut();
            let due = leases.filter(|lease| lease.is_half_due(now)).collect();
            for mut batch in split_into_batches(due) {
                self.requests.push(Request {
                    ids: batch.iter().map(|lease| lease.id).collect(),
                    answer: Box::pin(Renewer::begin_request(&self.transport, &mut batch)),
                });
            }
        }
        let mut inbox = self.inbox.lock();
        let leases = self.leases.values().chain(inbox.leases.values());
        let events = leases.map(Renewer::next_event);
        let sleepers = self.sleepers.iter().map(|(time, _)| *time);
        self.wake_at = events.chain(sleepers).fold(now + LONGEST_SLEEP, Ord::min);
        inbox.wake_at = self.wake_at;
    }

    /// Sessions have taken more locks than their last answers named. Raises the estimates until only half of these
    /// leases fit into a request, and makes them due at once.
    fn halve_batch(&mut self, ids: &[LeaseId]) {
        let now = self.transport.clock.now();
        let least = MAX_BATCH_BYTES / ids.len().div_ceil(2);
        for id in ids {
            if let Some(lease) = self.leases.get_mut(id) {
                lease.held_bytes = lease.held_bytes.max(least);
                lease.renew_now(now);
            }
        }
    }

    fn handle_answer(&mut self, ids: Vec<LeaseId>, answer: Answer) {
        let results = answer.unwrap_or_else(|error| {
            tracing::debug!(%error, "renewal failed");
            if error.code() == Some(&ErrorCode::InvalidRequest) && ids.len() > 1 {
                self.halve_batch(&ids);
            }
            let result = match error {
                Error::Unavailable { .. } | Error::Unknown { .. } => RenewalResult::Unanswered,
                Error::Refused { problem } => {
                    RenewalResult::Failed(RenewalFailure::of_problem(&problem))
                }
                error => RenewalResult::Failed(RenewalFailure::other(error.to_string())),
            };
            vec![result; ids.len()]
        });
        for (id, result) in ids.into_iter().zip(results) {
            let Some(lease) = self.leases.get_mut(&id) else {
                continue;
            };
            if lease.handle_result(result, self.transport.clock.now()) {
                self.wake_at = self.wake_at.min(lease.next_event());
            } else {
                self.leases.remove(&id);
            }
        }
    }
}

/// Divides leases among requests that a node accepts.
fn split_into_batches(mut leases: Vec<&mut Renewer>) -> Vec<Vec<&mut Renewer>> {
    leases.sort_by_key(|lease| lease.ttl_class);
    let mut batches: Vec<Vec<&mut Renewer>> = Vec::new();
    let mut bytes = 0;
    for lease in leases {
        bytes += lease.held_bytes;
        if let Some(batch) = batches.last_mut()
            && batch[0].ttl_class == lease.ttl_class
            && batch.len() < MAX_BATCH
            && bytes <= MAX_BATCH_BYTES
        {
            batch.push(lease);
        } else {
            bytes = lease.held_bytes;
            batches.push(vec![lease]);
        }
    }
    batches
}
