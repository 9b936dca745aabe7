use lock_model::{
    Acquire, AcquireKind, BodyHash, ClusterId, Entry, FencingToken, LeaseId, LockRequest, Mode,
    ModelVersion, Operation, Owner, RequestId, Settings, Timestamp,
};

use super::*;

const CLUSTER: &str = "c0ffee";

/// A lock table, the broadcaster of its events, and turns that a test gives out.
struct Node {
    table: Arc<Mutex<LockTable>>,
    broadcaster: EventBroadcaster,
}

impl Node {
    fn new(events_max: u64) -> Self {
        let mut node = Self {
            table: Arc::default(),
            broadcaster: EventBroadcaster::new(Arc::default(), EventNotes::default(), CLUSTER),
        };
        let settings = Settings {
            events_max,
            ..Settings::default()
        };
        node.apply(Operation::Bootstrap {
            cluster_id: ClusterId([1; 16]),
            token_floor: FencingToken(0),
            settings,
            model_version: ModelVersion::LATEST,
        });
        node
    }

    fn apply(&mut self, operation: Operation) {
        let mut table = self.table.lock();
        let (index, now) = (table.last_position().index + 1, Timestamp(1));
        table.apply(Entry { index, now }, &operation.into());
    }

    fn grant(&mut self, lock: &str) {
        let lease = u128::from(self.table.lock().last_position().index).to_be_bytes();
        self.apply(Operation::Acquire(Acquire {
            lease: LeaseId(lease),
            request: RequestId::new("r").unwrap(),
            body: BodyHash([0; 16]),
            locks: vec![LockRequest {
                lock: LockName::new(lock).unwrap(),
                mode: Mode::Shared,
            }],
            ttl_ms: None,
            owner: Owner::new("").unwrap(),
            wait_ms: 0,
            value: None,
            lock_delay_ms: 0,
            minimum_hold_ms: 0,
            kind: AcquireKind::All { node: None },
        }));
    }

    fn broadcast(&self) {
        let table = self.table.lock();
        let read = |from, is_watched| Batch::read(&table, from, is_watched);
        while self.broadcaster.add_batch(read) {}
    }

    /// Starts a watch, and consumes its first heartbeat.
    async fn watch(&self, filter: Filter) -> Watch {
        let table = self.table.clone();
        let after = table.lock().last_position();
        let copy = Arc::new(move || table.lock().clone());
        let mut watch = Watch::new(self.broadcaster.clone(), copy, filter, after);
        assert_eq!(watch.next().await, Some(Update::Heartbeat(after)));
        watch
    }

    /// Reads all pending events of a watch, and returns their lock names. The watch gets every turn that it asks for.
    async fn locks_seen_by(&self, watch: &mut Watch) -> Vec<String> {
        let (filter, number) = (watch.filter.clone(), watch.number);
        let mut locks = Vec::new();
        loop {
            let has_read_all = async {
                loop {
                    self.broadcaster.give_turns(&mut Turns::default());
                    tokio::task::yield_now().await;
                    let mut topics = self.broadcaster.topics.lock();
                    if topics.get(&filter).unwrap().idle.contains_key(&number) {
                        return;
                    }
                }
            };
            let text = tokio::select! {
                biased;
                update = watch.next() => match update {
                    Some(Update::Events(text)) => text,
                    other => panic!("{other:?}"),
                },
                () = has_read_all => return locks,
            };
            for event in std::str::from_utf8(&text).unwrap().split_terminator("\n\n") {
                assert!(event.contains(CLUSTER), "{event}");
                let lock = event.split(r#""lock":""#).nth(1).unwrap();
                locks.push(lock.split('"').next().unwrap().to_owned());
            }
        }
    }
}

fn prefix(prefix: &str) -> Filter {
    Filter::Prefix(prefix.to_owned())
}

#[tokio::test]
async fn watch_gets_only_the_events_of_its_filter() {
    let mut node = Node::new(1_000);
    let filters = ["", "a", "a/b", "a/c", "a/é", "a/é/x", "a/è", "b", "a/b/c/d"];
    let locks = ["a", "a/b", "a/b/c", "a/é", "a/é/x/y", "a/ê", "b", "c"];
    let mut watches = Vec::new();
    for filter in filters {
        watches.push((filter, node.watch(prefix(filter)).await));
    }
    let one = Filter::Lock(LockName::new("a/b").unwrap());
    let mut of_one = node.watch(one).await;
    locks.iter().for_each(|lock| node.grant(lock));
    node.broadcast();
    for (filter, watch) in &mut watches {
        let expected = locks.iter().filter(|lock| lock.starts_with(*filter));
        let seen = node.locks_seen_by(watch).await;
        assert!(seen.iter().eq(expected), "{filter}: {seen:?}");
    }
    assert_eq!(node.locks_seen_by(&mut of_one).await, ["a/b"]);
}

#[tokio::test]
async fn watch_that_is_far_behind_misses_no_stored_event() {
    let events = 3 * SHARED_EVENTS_PER_WATCH;
    let mut node = Node::new(10_000);
    let mut slow = node.watch(prefix("")).await;
    let locks: Vec<_> = (0..events).map(|number| format!("{number}")).collect();
    locks.iter().for_each(|lock| node.grant(lock));
    node.broadcast();
    assert_eq!(node.locks_seen_by(&mut slow).await, locks);

    let mut node = Node::new(10);
    let mut too_slow = node.watch(prefix("")).await;
    locks.iter().for_each(|lock| node.grant(lock));
    node.broadcast();
    let oldest = node.table.lock().oldest_event_position();
    // The watch queues for a turn, and gets one.
    assert!(futures::poll!(std::pin::pin!(too_slow.next())).is_pending());
    node.broadcaster.give_turns(&mut Turns::default());
    assert_eq!(too_slow.next().await, Some(Update::PositionGone { oldest }));
    assert_eq!(too_slow.next().await, None);
}

#[tokio::test]
async fn give_turns_limits_watches_with_the_same_filter() {
    const WATCHES: usize = 10_000;
    let mut node = Node::new(10_000);
    let mut watches = Vec::new();
    for _ in 0..WATCHES {
        watches.push(node.watch(prefix("jobs/")).await);
    }
    // Let all watches wait for events.
    for watch in &mut watches {
        assert!(futures::poll!(std::pin::pin!(watch.next())).is_pending());
    }
    let mut turns = Turns::default();
    for _ in 0..100 {
        node.grant("jobs/a");
        node.broadcast();
        node.broadcaster.give_turns(&mut turns);
    }
    let waiting = node.broadcaster.topics.lock().due.len();
    let at_once = WATCHES - waiting;
    let few = 1..WATCHES / 10;
    assert!(few.contains(&at_once), "{at_once} had a turn at once");
    let shared = |topics: &Topics| topics.by_prefix["jobs/"].events.len();
    assert_eq!(shared(&node.broadcaster.topics.lock()), 100);

    drop(watches);
    assert_eq!(node.broadcaster.watches(), 0);
    assert!(node.broadcaster.topics.lock().is_empty());
}

#[test]
fn turns_limit_their_share_of_the_processors() {
    const TURN: Duration = Duration::from_micros(40);
    let start = Instant::now();
    let mut turns = Turns::default();
    // The part of the processors' time that turns take in each second.
    let mut parts = (0..30).map(|second| {
        let taken = (0..1_000_000).step_by(100).map(|micros| {
            let now = start + Duration::from_secs(second) + Duration::from_micros(micros);
            std::iter::from_fn(|| turns.take(now).then_some(())).count()
        });
        let processors = std::thread::available_parallelism().unwrap().get();
        taken.sum::<usize>() as f64 * TURN.as_secs_f64() / processors as f64
    });
    let first = parts.next().unwrap();
    assert!((0.05..0.1).contains(&first), "{first}");
    let last = parts.last().unwrap();
    assert!((0.01..0.02).contains(&last), "{last}");
}
