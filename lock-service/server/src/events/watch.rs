//! The event stream of one client. The watch waits for its turn, and then sends the events that it shares with other
//! watches. If it is too far behind for the shared events, it reads the events in the lock table.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Bytes;
use lock_model::{LockTable, Position};
use tokio::sync::Notify;
use tokio::time::timeout_at;

use super::{Encoded, EventBroadcaster, Filter, TURN_BYTES, Topic};

/// How often a watch without events gets a heartbeat.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum number of stored events that a watch examines in one turn.
const STORED_EVENTS: usize = 1_024;
/// The maximum number of bytes of stored events that a watch sends in one turn. The limit is lower than for shared
/// events, because the watch must encode stored events itself.
const STORED_BYTES: usize = TURN_BYTES / 4;

pub type CopyTable = Arc<dyn Fn() -> LockTable + Send + Sync>;

#[derive(Debug, PartialEq, Eq)]
pub enum Update {
    /// The next events, encoded.
    Events(Bytes),
    /// The watch has yielded all events up to this position.
    Heartbeat(Position),
    /// The next events are no longer stored, so the watch ends. Only the events after `oldest` are still stored.
    PositionGone { oldest: Position },
}

pub struct Watch {
    broadcaster: EventBroadcaster,
    table: CopyTable,
    pub(super) filter: Filter,
    pub(super) number: u64,
    /// All matching events up to here have been yielded.
    seen: Position,
    /// Notified when it is this watch's turn.
    turn: Arc<Notify>,
    /// Whether the watch waits for new events or for its turn.
    is_waiting: bool,
    /// When the next heartbeat is due; `None` before the first one.
    next_heartbeat: Option<Instant>,
    has_ended: bool,
}

impl Watch {
    /// Watches the events after the position `after`, which this node must have applied. Yields a heartbeat first.
    pub fn new(
        broadcaster: EventBroadcaster,
        table: CopyTable,
        filter: Filter,
        after: Position,
    ) -> Self {
        let mut topics = broadcaster.topics.lock();
        let number = topics.next_number;
        topics.next_number += 1;
        if topics.is_empty() {
            // Earlier events were not encoded, because there was no watch.
            topics.added = topics.added.max(after);
            broadcaster.first_watch.notify_one();
        }
        let added = topics.added;
        let new = || Topic {
            events: Default::default(),
            complete_after: added,
            watches: 0,
            idle: Default::default(),
        };
        let same_kind = topics.of_kind(&filter);
        let topic = same_kind.entry(filter.as_str().to_owned());
        topic.or_insert_with(new).watches += 1;
        drop(topics);
        Self {
            broadcaster,
            table,
            filter,
            number,
            seen: after,
            turn: Arc::default(),
            is_waiting: false,
            next_heartbeat: None,
            has_ended: false,
        }
    }

    /// The next update; `None` once the watch has ended.
    pub async fn next(&mut self) -> Option<Update> {
        while !self.has_ended {
            let Some(next_heartbeat) = self.next_heartbeat else {
                return Some(self.heartbeat());
            };
            if !self.is_waiting {
                self.is_waiting = true;
                self.wait_for_turn();
            }
            let turn = timeout_at(next_heartbeat.into(), self.turn.notified());
            if turn.await.is_err() {
                return Some(self.heartbeat());
            }
            self.is_waiting = false;
            if let Some(update) = self.read() {
                self.next_heartbeat = Some(Instant::now() + HEARTBEAT_INTERVAL);
                return Some(update);
            }
        }
        None
    }

    /// Asks for a turn: now if there is something to read, otherwise when there are new events.
    fn wait_for_turn(&self) {
        let mut topics = self.broadcaster.topics.lock();
        let turn = Arc::downgrade(&self.turn);
        match topics.get(&self.filter) {
            Some(topic) if !topic.has_events_after(self.seen) => {
                topic.idle.insert(self.number, turn);
                topic.drop_read_events();
            }
            _ => {
                topics.due.push_back(turn);
                self.broadcaster.changed.notify_one();
            }
        }
    }

    fn heartbeat(&mut self) -> Update {
        self.next_heartbeat = Some(Instant::now() + HEARTBEAT_INTERVAL);
        let mut topics = self.broadcaster.topics.lock();
        let added = topics.added;
        let topic = topics.get(&self.filter);
        if topic.is_some_and(|topic| !topic.has_events_after(self.seen)) {
            self.seen = self.seen.max(added);
        }
        Update::Heartbeat(self.seen)
    }

    /// The next events; `None` if there are none yet.
    fn read(&mut self) -> Option<Update> {
        let mut topics = self.broadcaster.topics.lock();
        let topic = topics.get(&self.filter)?;
        if self.seen < topic.complete_after {
            drop(topics);
            return self.read_stored();
        }
        let first = topic
            .events
            .partition_point(|event| event.position <= self.seen);
        let mut size = 0;
        let fits = |event: &&Encoded| {
            let is_first = size == 0;
            size += event.text.len();
            is_first || size <= TURN_BYTES
        };
        let events: Vec<Encoded> = topic
            .events
            .range(first..)
            .take_while(fits)
            .cloned()
            .collect();
        drop(topics);
        self.seen = events.last()?.position;
        let texts: Vec<&[u8]> = events.iter().map(|event| event.text.as_ref()).collect();
        Some(Update::Events(texts.concat().into()))
    }

    /// Reads the next events from a copy of the lock table.
    fn read_stored(&mut self) -> Option<Update> {
        let table = (self.table)();
        let stored = match table.events_after(self.seen) {
            Ok(stored) => stored,
            Err(oldest) => {
                self.has_ended = true;
                return Some(Update::PositionGone { oldest });
            }
        };
        let mut text = Vec::new();
        let mut is_end = true;
        for (looked_at, event) in stored.enumerate() {
            if looked_at == STORED_EVENTS || text.len() >= STORED_BYTES {
                is_end = false;
                break;
            }
            if self.filter.matches(event.kind.lock()) {
                let (cluster_id, notes) = (&self.broadcaster.cluster_id, &self.broadcaster.notes);
                text.extend_from_slice(&Encoded::new(event, cluster_id, notes).text);
            }
            self.seen = event.position;
        }
        if is_end {
            self.seen = self.seen.max(table.last_position());
        }
        (!text.is_empty()).then(|| Update::Events(text.into()))
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let mut topics = self.broadcaster.topics.lock();
        let Some(topic) = topics.get(&self.filter) else {
            return;
        };
        topic.watches -= 1;
        topic.idle.remove(&self.number);
        topic.drop_read_events();
        if topic.watches == 0 {
            topics.of_kind(&self.filter).remove(self.filter.as_str());
        }
    }
}
