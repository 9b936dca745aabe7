//! Sends the events of locks to the clients that watch them on this node.
//!
//! One task encodes each new event once. Watches with the same filter share the encoded events. A watch may read and
//! send events only when it gets a *turn*. The total rate of turns is limited. So under load, watches get their events
//! later, and do not take CPU time from lock requests.
//!
//! If a watch is so far behind that the shared events are gone, it reads the events that the lock table stores. The
//! watch fails only if the lock table no longer has its next event either. A snapshot includes the stored events.

mod turns;
mod watch;

use std::cell::LazyCell;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use axum::body::Bytes;
use lock_api::{DatedEvent, EventPosition, ResponseBody};
use lock_model::{Event, EventKind, LockName, LockTable, Position};
use parking_lot::Mutex;
use raft_core::Node;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use self::turns::Turns;
pub use self::watch::{Update, Watch};
use crate::http::bodies;
use crate::replica::event_notes::EventNotes;
use crate::replica::machine::LockMachine;

/// The maximum number of events that are read while the mutex of the lock table is held.
const BATCH: usize = 256;
/// A topic keeps up to this many encoded events for each of its watches.
const SHARED_EVENTS_PER_WATCH: usize = 256;
/// A topic never keeps more encoded events than this.
const MAX_SHARED_EVENTS: usize = 8_192;
/// The maximum number of bytes that a watch sends in one turn, unless a single event is larger.
const TURN_BYTES: usize = 16 << 10;
/// How often the position of heartbeats advances while there are no events.
const POSITION_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Filter {
    Lock(LockName),
    Prefix(String),
}

impl Filter {
    pub fn as_str(&self) -> &str {
        match self {
            Self::Lock(name) => name.as_str(),
            Self::Prefix(prefix) => prefix,
        }
    }

    fn matches(&self, lock: &LockName) -> bool {
        match self {
            Self::Lock(name) => name == lock,
            Self::Prefix(prefix) => lock.as_str().starts_with(prefix.as_str()),
        }
    }
}

/// Encodes a server-sent event.
pub fn encode(name: &str, id: Option<&EventPosition>, body: &dyn ResponseBody) -> Bytes {
    // Every body can be written as JSON.
    let data = body.to_json().unwrap_or_else(|error| error.to_string());
    let id = id.map(|id| format!("id: {id}\n")).unwrap_or_default();
    format!("event: {name}\ndata: {data}\n{id}\n").into()
}

/// An encoded event. Cloning it does not copy the text.
#[derive(Clone, Debug)]
struct Encoded {
    position: Position,
    text: Bytes,
}

impl Encoded {
    fn new(event: &Event, cluster_id: &str, notes: &EventNotes) -> Self {
        let mut body = DatedEvent {
            event: bodies::event(event),
            unix_ms: notes.date_of(event.position.index),
        };
        if let EventKind::Expired { .. } | EventKind::Forced { .. } = event.kind {
            body.event.owner = notes.loser_at(event.position);
        }
        let id = EventPosition {
            position: event.position,
            cluster_id: Some(cluster_id.to_owned()),
        };
        Self {
            position: event.position,
            text: encode(body.event.event_type.as_str(), Some(&id), &body),
        }
    }
}

/// The state that all watches with the same filter share.
#[derive(Debug)]
struct Topic {
    /// The last events, oldest first.
    events: VecDeque<Encoded>,
    /// `events` has all events after this position.
    complete_after: Position,
    watches: usize,
    /// Watches that have read everything, by number.
    idle: BTreeMap<u64, Weak<Notify>>,
}

impl Topic {
    fn has_events_after(&self, seen: Position) -> bool {
        seen < self.complete_after || self.events.back().is_some_and(|last| last.position > seen)
    }

    fn add(&mut self, event: &Encoded, due: &mut VecDeque<Weak<Notify>>) {
        self.events.push_back(event.clone());
        let most = MAX_SHARED_EVENTS.min(SHARED_EVENTS_PER_WATCH * self.watches);
        while self.events.len() > most
            && let Some(oldest) = self.events.pop_front()
        {
            self.complete_after = oldest.position;
        }
        due.extend(std::mem::take(&mut self.idle).into_values());
    }

    /// Drops all shared events. The watches then read the events in the lock table.
    fn drop_all_events(&mut self, up_to: Position, due: &mut VecDeque<Weak<Notify>>) {
        self.events.clear();
        self.complete_after = up_to;
        due.extend(std::mem::take(&mut self.idle).into_values());
    }

    fn drop_read_events(&mut self) {
        if self.idle.len() == self.watches
            && let Some(last) = self.events.back()
        {
            self.complete_after = last.position;
            self.events.clear();
        }
    }
}

#[derive(Debug, Default)]
struct Topics {
    /// All events up to here have been added.
    added: Position,
    next_number: u64,
    by_lock: BTreeMap<String, Topic>,
    by_prefix: BTreeMap<String, Topic>,
    /// Watches that have something to read, in the order of their turns.
    due: VecDeque<Weak<Notify>>,
}

impl Topics {
    /// Returns `by_lock` or `by_prefix`, depending on the filter.
    fn of_kind(&mut self, filter: &Filter) -> &mut BTreeMap<String, Topic> {
        match filter {
            Filter::Lock(_) => &mut self.by_lock,
            Filter::Prefix(_) => &mut self.by_prefix,
        }
    }

    fn get(&mut self, filter: &Filter) -> Option<&mut Topic> {
        self.of_kind(filter).get_mut(filter.as_str())
    }

    fn is_empty(&self) -> bool {
        self.by_lock.is_empty() && self.by_prefix.is_empty()
    }

    fn add(&mut self, event: &Event, cluster_id: &str, notes: &EventNotes) {
        // Most events are watched by nobody.
        let encoded = LazyCell::new(|| Encoded::new(event, cluster_id, notes));
        let name = event.kind.lock().as_str();
        if let Some(topic) = self.by_lock.get_mut(name) {
            topic.add(&encoded, &mut self.due);
        }
        for end in 0..=name.len() {
            // `None` if `end` is inside a UTF-8 character.
            let prefix = name.get(..end);
            if let Some(topic) = prefix.and_then(|prefix| self.by_prefix.get_mut(prefix)) {
                topic.add(&encoded, &mut self.due);
            }
        }
    }

    fn drop_all_events(&mut self, up_to: Position) {
        let topics = self.by_lock.values_mut();
        for topic in topics.chain(self.by_prefix.values_mut()) {
            topic.drop_all_events(up_to, &mut self.due);
        }
    }
}

/// Passes new events on to all watches of this node.
#[derive(Clone, Debug)]
pub struct EventBroadcaster {
    topics: Arc<Mutex<Topics>>,
    /// Notified if there may be new events, or watches that wait for their turn.
    changed: Arc<Notify>,
    /// Notified when the first watch begins. While there are no watches, new events do not wake the task.
    first_watch: Arc<Notify>,
    cluster_id: Arc<str>,
    notes: EventNotes,
}

impl EventBroadcaster {
    /// `new_events` is notified when the lock table has new events.
    pub fn new(new_events: Arc<Notify>, notes: EventNotes, cluster_id: &str) -> Self {
        Self {
            topics: Arc::default(),
            changed: new_events,
            first_watch: Arc::default(),
            cluster_id: cluster_id.into(),
            notes,
        }
    }

    pub fn watches(&self) -> usize {
        let topics = self.topics.lock();
        topics
            .by_lock
            .values()
            .chain(topics.by_prefix.values())
            .map(|topic| topic.watches)
            .sum()
    }

    /// Passes events on until the future is dropped.
    pub async fn run(self, node: Arc<Node<LockMachine>>) {
        let mut turns = Turns::default();
        loop {
            let (wake_up, pause) = {
                let topics = self.topics.lock();
                match (topics.is_empty(), topics.due.is_empty()) {
                    (true, _) => (&self.first_watch, POSITION_INTERVAL),
                    (false, true) => (&self.changed, POSITION_INTERVAL),
                    (false, false) => (&self.changed, turns::PAUSE),
                }
            };
            // Also continues after the timeout, to advance the position of heartbeats.
            let _ = timeout(pause, wake_up.notified()).await;
            while self.add_batch(|from, is_watched| {
                node.read(|machine| Batch::read(&machine.table, from, is_watched))
            }) {
                self.give_turns(&mut turns);
                tokio::task::yield_now().await;
            }
            self.give_turns(&mut turns);
            // A busy cluster has thousands of events a second. The pause collects several, which costs less.
            sleep(turns::PAUSE).await;
        }
    }

    /// Gives turns to as many waiting watches as the rate limit allows now.
    fn give_turns(&self, turns: &mut Turns) {
        let now = Instant::now();
        let mut topics = self.topics.lock();
        while !topics.due.is_empty() && turns.take(now) {
            // Watches that have ended do not use up turns.
            while let Some(turn) = topics.due.pop_front() {
                if let Some(turn) = turn.upgrade() {
                    turn.notify_one();
                    break;
                }
            }
        }
    }

    /// Adds the next events to the topics, and returns whether there may be more. The arguments of `read` are the
    /// position of the last added event, and whether there are any watches.
    fn add_batch(&self, read: impl FnOnce(Position, bool) -> Batch) -> bool {
        let (from, is_watched) = {
            let topics = self.topics.lock();
            (topics.added, !topics.is_empty())
        };
        let Batch { events, up_to } = read(from, is_watched);
        let mut topics = self.topics.lock();
        topics.added = up_to;
        match &events {
            Some(events) => {
                let add = |event| topics.add(event, &self.cluster_id, &self.notes);
                events.iter().for_each(add);
            }
            None => topics.drop_all_events(up_to),
        }
        events.is_some_and(|events| events.len() == BATCH)
    }
}

/// New events of the lock table.
struct Batch {
    /// `None` if nobody watches, or if the table no longer stores the next event.
    events: Option<Vec<Event>>,
    /// The batch covers the lock table up to this position.
    up_to: Position,
}

impl Batch {
    fn read(table: &LockTable, from: Position, is_watched: bool) -> Self {
        let stored = table.events_after(from).ok().filter(|_| is_watched);
        let events = stored.map(|events| events.take(BATCH).cloned().collect::<Vec<_>>());
        let up_to = match &events {
            Some(events) if events.len() == BATCH => events[BATCH - 1].position,
            _ => table.last_position(),
        };
        Self { events, up_to }
    }
}

#[cfg(test)]
mod tests;
