//! What the clients of a run share: the locks that they use, the resources that locks protect, the events that
//! subscriptions received, and the state of the run.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};

use jepsen_checker::Value;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::sync::watch;

use super::Workload;
use super::access_tokens::AccessTokens;
use super::fault_coverage::FaultCoverage;
use super::long_hold_table::LongHoldTable;
use super::newest_tokens::NewestTokens;
use super::open_leases::OpenLeases;
use super::renewals::Renewals;
use super::slots::{LOCKS, SLOTS, Slots};
use super::solo_gate::SoloGate;
use crate::history::{Completion, Invocation, Recorder, map, number};
use crate::system::client_process::ClientHandle;
use crate::system::{Feature, Lease, LockEvent, Watched};

/// How often a lock is used before a new lock replaces it. This keeps each lock's history short enough to search.
const USES: u64 = 48;
/// More than the number of locks that a slot has in a run.
const FIRST_NEW_LOCK: u64 = 125_000;
/// How many events back a new subscription may start. This reaches further back than the last snapshot.
const EVENTS_BACK: usize = 3_000;

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) recorder: Recorder,
    pub(crate) features: Vec<Feature>,
    /// The process of each client, indexed by client number.
    pub(crate) processes: Vec<ClientHandle>,
    /// So many clients run workloads. The others are spares for trials.
    pub(crate) workload_clients: usize,
    /// For each client, whether it is using an unguarded resource.
    using_resource: Vec<AtomicBool>,
    members: Mutex<Vec<usize>>,
    /// Becomes true when clients should stop.
    pub(crate) stop: watch::Sender<bool>,
    pub(crate) coverage: Mutex<FaultCoverage>,
    /// The nodes of the fault that has ended last.
    pub(crate) healed_nodes: watch::Sender<Vec<usize>>,
    pub(crate) long_holds: LongHoldTable,
    pub(crate) solo: SoloGate,
    /// The lease to which each lock of `late-holders` was granted last.
    pub(super) last_holders: Mutex<BTreeMap<String, Lease>>,
    pub(crate) open_leases: Mutex<OpenLeases>,
    pub(super) renewals: Mutex<Renewals>,
    pub(super) resources: Resources,
    pub(super) streams: Streams,
    pub(super) newest_tokens: NewestTokens,
    pub(crate) access_tokens: AccessTokens,
    pub(super) slots: Slots,
    next_value: AtomicI64,
    next_request: AtomicUsize,
    outages: AtomicUsize,
    is_healed: AtomicBool,
}

impl Shared {
    pub(crate) fn new(
        recorder: Recorder,
        workloads: &[Workload],
        features: Vec<Feature>,
        (processes, workload_clients): (Vec<ClientHandle>, usize),
        members: Vec<usize>,
    ) -> Self {
        Shared {
            recorder,
            features,
            using_resource: processes.iter().map(|_| AtomicBool::new(false)).collect(),
            processes,
            workload_clients,
            members: Mutex::new(members),
            stop: watch::Sender::default(),
            coverage: Mutex::new(FaultCoverage::new(workloads)),
            healed_nodes: watch::Sender::default(),
            long_holds: LongHoldTable::default(),
            solo: SoloGate::default(),
            last_holders: Mutex::default(),
            open_leases: Mutex::default(),
            renewals: Mutex::default(),
            resources: Resources::default(),
            streams: Streams::default(),
            newest_tokens: NewestTokens::default(),
            access_tokens: AccessTokens::default(),
            slots: Slots::default(),
            next_value: AtomicI64::new(1),
            next_request: AtomicUsize::new(0),
            outages: AtomicUsize::new(0),
            is_healed: AtomicBool::new(false),
        }
    }

    /// The clients that use an unguarded resource right now.
    pub(crate) fn resource_users(&self) -> Vec<usize> {
        let uses = |client: &usize| self.using_resource[*client].load(Ordering::Relaxed);
        (0..self.using_resource.len()).filter(uses).collect()
    }

    /// Tells the nemesis whether this client uses an unguarded resource.
    pub(super) fn set_using_resource(&self, client: usize, uses: bool) {
        self.using_resource[client].store(uses, Ordering::Relaxed);
    }

    /// Returns the description of the first client for which `describe` has one, and counts the other such clients.
    fn describe_clients(
        &self,
        verb: &str,
        describe: impl Fn(&ClientHandle) -> Option<String>,
    ) -> Option<String> {
        let mut known = self
            .processes
            .iter()
            .enumerate()
            .filter_map(|(client, process)| Some((client, describe(process)?)));
        let (client, description) = known.next()?;
        Some(match known.count() {
            0 => format!("client {client}{verb}: {description}"),
            others => format!("client {client}{verb}, and {others} others: {description}"),
        })
    }

    /// Describes the clients that ended too early.
    pub(crate) fn failed_clients(&self) -> Option<String> {
        self.describe_clients(" exited", ClientHandle::failure)
    }

    /// Describes the clients that have not answered their last request in time.
    pub(crate) fn hanging_clients(&self) -> Option<String> {
        self.describe_clients("", ClientHandle::describe_hang)
    }

    pub(crate) fn mistake(&self) -> Option<String> {
        let of_answers = self.processes.iter().find_map(ClientHandle::mistake);
        of_answers.or_else(|| self.renewals.lock().describe_mistake())
    }

    pub(crate) fn set_members(&self, members: &[usize]) {
        members.clone_into(&mut self.members.lock());
    }

    pub(crate) fn members(&self) -> Vec<usize> {
        self.members.lock().clone()
    }

    /// What each subscription has received.
    pub(crate) fn event_streams(&self) -> Vec<Vec<LockEvent>> {
        self.streams.0.lock().streams.clone()
    }

    pub(super) fn unique_value(&self) -> i64 {
        self.next_value.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn new_request_id(&self) -> String {
        format!("r{}", self.next_request.fetch_add(1, Ordering::Relaxed))
    }

    pub(super) fn choose_two_locks(&self, workload: Workload, rng: &mut StdRng) -> [String; 2] {
        let first = rng.random_range(0..LOCKS);
        let second = (first + rng.random_range(1..LOCKS)) % LOCKS;
        [first, second].map(|slot| self.use_lock(workload, slot))
    }

    /// Counts a use of this slot, and returns the name of its lock. After [`USES`] uses, the slot gets a new lock.
    pub(super) fn use_lock(&self, workload: Workload, slot: u64) -> String {
        let number = self.object_number(workload, slot, USES);
        format!("{}/{number}", workload.into_str())
    }

    /// Returns the name of a lock that no slot has had.
    pub(super) fn new_lock(&self, prefix: &str) -> String {
        let number = LOCKS + SLOTS * (FIRST_NEW_LOCK + self.unique_value().unsigned_abs());
        format!("{prefix}/{number}")
    }

    /// Returns the number of the newest object in this slot, or `None` if the slot was never used.
    pub(super) fn newest_object(
        &self,
        workload: Workload,
        slot: u64,
        most_uses: u64,
    ) -> Option<u64> {
        let newest = self.slots.newest(workload.into_str(), slot, most_uses)?;
        let earlier = self.coverage.lock().find_object_to_revisit(workload, slot);
        earlier.or(Some(newest))
    }

    /// Tells clients that nodes go down or come back, perhaps without some of their data.
    pub(crate) fn begin_outage(&self) {
        self.outages.fetch_add(1, Ordering::SeqCst);
    }

    /// Tells clients that the faults are over. They must now wait for answers, to show whether the system recovers.
    pub(crate) fn end_faults(&self) {
        self.is_healed.store(true, Ordering::SeqCst);
    }

    pub(super) fn is_healed(&self) -> bool {
        self.is_healed.load(Ordering::SeqCst)
    }

    pub(super) fn outages(&self) -> usize {
        self.outages.load(Ordering::SeqCst)
    }

    /// Returns the number of the slot's object. After a fault, this is the object from before it, until the fault counts.
    pub(super) fn object_number(&self, workload: Workload, slot: u64, most_uses: u64) -> u64 {
        let earlier = self.coverage.lock().find_object_to_revisit(workload, slot);
        earlier.unwrap_or_else(|| self.slots.count_use(workload.into_str(), slot, most_uses))
    }
}

/// The resources that clients read and write under a lock. A guarded resource rejects fencing tokens below the largest
/// that it has seen. An unguarded resource accepts everything, to show what happens without fencing.
#[derive(Debug, Default)]
pub(crate) struct Resources(Mutex<BTreeMap<String, Resource>>);

#[derive(Clone, Debug, Default)]
struct Resource {
    largest_token: u64,
    value: Option<i64>,
}

/// The error of a guarded resource: the larger fencing token that the resource has already seen.
pub(crate) type StaleToken = u64;

fn integer(value: Option<i64>) -> Value {
    value.map_or(Value::Nil, Value::Integer)
}

impl Resources {
    /// Reads a resource, with a fencing token if it is guarded. `by` is the recorder and the process number to record.
    pub(crate) fn read(
        &self,
        by: (&Recorder, u64),
        resource: &str,
        token: Option<u64>,
    ) -> Result<Option<i64>, StaleToken> {
        let (function, fields) = match token {
            Some(token) => ("guarded-read", map([("token", number(token))])),
            None => ("unguarded-read", Value::Nil),
        };
        let request = Invocation::new(function, Some(resource), fields);
        self.exchange_and_record(by, &request, (resource, token, None))
    }

    /// Writes the value `wrote`. The history also records `saw`, the value that the client read before.
    pub(crate) fn write(
        &self,
        by: (&Recorder, u64),
        resource: &str,
        token: Option<u64>,
        (saw, wrote): (Option<i64>, i64),
    ) -> Result<(), StaleToken> {
        let function = match token {
            Some(_) => "guarded-write",
            None => "unguarded-write",
        };
        let token_field = token.map(|token| ("token", number(token)));
        let values = [("saw", integer(saw)), ("wrote", Value::Integer(wrote))];
        let fields = map(token_field.into_iter().chain(values));
        let request = Invocation::new(function, Some(resource), fields);
        self.exchange_and_record(by, &request, (resource, token, Some(wrote)))
            .map(drop)
    }

    fn exchange_and_record(
        &self,
        (recorder, process): (&Recorder, u64),
        request: &Invocation,
        (resource, token, wrote): (&str, Option<u64>, Option<i64>),
    ) -> Result<Option<i64>, StaleToken> {
        recorder.invoke(process, None, request);
        let result = self.exchange(resource, token, wrote);
        let completion = match result {
            Ok(_) if wrote.is_some() => Completion::ok(Value::Nil),
            Ok(before) => Completion::ok(integer(before)),
            Err(largest) => Completion::failed(map([
                ("code", Value::text("token_stale")),
                ("largest_token", number(largest)),
            ])),
        };
        recorder.complete(process, request, completion);
        result
    }

    fn exchange(
        &self,
        name: &str,
        token: Option<u64>,
        value: Option<i64>,
    ) -> Result<Option<i64>, StaleToken> {
        let mut resources = self.0.lock();
        let resource = resources.entry(name.to_owned()).or_default();
        if let Some(token) = token {
            if token < resource.largest_token {
                return Err(resource.largest_token);
            }
            resource.largest_token = token;
        }
        let before = resource.value;
        resource.value = value.or(before);
        Ok(before)
    }
}

/// The events that subscriptions received. A subscription is one stream, even if it spans several connections.
#[derive(Debug, Default)]
pub(super) struct Streams(Mutex<Received>);

#[derive(Debug, Default)]
struct Received {
    streams: Vec<Vec<LockEvent>>,
    /// The events of all streams, in the order of arrival, with their cursors.
    events: Vec<(LockEvent, String)>,
}

#[derive(Debug)]
pub(super) struct Subscription {
    stream: usize,
    pub(super) cursor: Option<String>,
}

impl Streams {
    /// Starts a subscription. It begins after a random event that was received earlier, or with new events if `from_now`.
    pub(super) fn subscribe(&self, from_now: bool, rng: &mut StdRng) -> Subscription {
        let mut received = self.0.lock();
        let stream = received.streams.len();
        let known = received.events.len();
        let after = (!from_now && known > 0).then(|| {
            let at = rng.random_range(known.saturating_sub(EVENTS_BACK)..known);
            received.events[at].clone()
        });
        let (first, cursor) = after.unzip();
        received.streams.push(Vec::from_iter(first));
        Subscription { stream, cursor }
    }

    pub(super) fn add(&self, subscription: &mut Subscription, watched: &Watched) {
        if watched.cursor.is_some() {
            subscription.cursor.clone_from(&watched.cursor);
        }
        let mut received = self.0.lock();
        let events = watched.events.iter().map(|(event, _)| event.clone());
        received.streams[subscription.stream].extend(events);
        received.events.extend_from_slice(&watched.events);
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn use_lock_limits_the_uses_of_a_lock() {
        let recorder = Recorder::new(tempfile::tempfile().unwrap());
        let shared = Shared::new(recorder, &[], Vec::new(), (Vec::new(), 0), Vec::new());
        let mut rng = StdRng::seed_from_u64(1);
        let mut uses: BTreeMap<String, u64> = BTreeMap::new();
        for _ in 0..1_000 {
            let lock = shared.use_lock(Workload::Lock, rng.random_range(0..LOCKS));
            *uses.entry(lock).or_default() += 1;
            let [one, other] = shared.choose_two_locks(Workload::SeveralLocks, &mut rng);
            assert_ne!(one, other);
        }
        assert!(uses.values().all(|uses| *uses <= USES), "{uses:?}");
        assert!(uses.len() as u64 >= 1_000 / USES);
    }

    #[test]
    fn exchange_rejects_stale_tokens() {
        let resources = Resources::default();
        resources.exchange("a", Some(7), Some(1)).unwrap();
        assert_eq!(resources.exchange("a", Some(8), None), Ok(Some(1)));
        assert_eq!(resources.exchange("a", Some(7), None), Err(8));
        assert_eq!(resources.exchange("a", Some(7), Some(2)), Err(8));
        assert_eq!(resources.exchange("a", None, Some(3)), Ok(Some(1)));
        assert_eq!(resources.exchange("a", Some(8), None), Ok(Some(3)));
    }
}
