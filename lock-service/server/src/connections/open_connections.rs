//! Tracks what the connections of clients do, and chooses which to close.
//!
//! At the limit, the node closes a connection of the user who has the most connections, so that no user can keep other
//! clients out. [`Closable`] says which one.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::task::{AbortHandle, Id, JoinSet};

/// A new connection is closed if it sends no request within this time. The idle timeout can be longer, because a client
/// that has sent a request is likely to send more. Listeners without an idle timeout do not use this limit.
pub(super) const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// At the limit, up to one in this many connections is closed at once, because each search visits all connections.
const CLOSED_ONE_IN: usize = 64;
/// If more than one in this many connections have had no request yet, those count as unused, so that a flood of them
/// does not displace working clients.
const PROTECTED_ONE_IN: usize = 8;
/// To make room for a new connection, only requests that have taken longer than this are aborted.
const LONG_REQUEST: Duration = Duration::from_millis(200);
/// After this time without a connection and a response, clients try another node.
const FIRST_ATTEMPT: Duration = Duration::from_secs(1);
/// A connection is in use if it has had a request within this time. Holders with a TTL of up to 90 s renew more often.
const UNUSED_TIME: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Connections {
    pub tasks: JoinSet<()>,
    pub open: HashMap<Id, (Arc<Activity>, AbortHandle)>,
}

impl Connections {
    /// Waits until a connection ends. Returns `false` if there are no connections. Cancellation safe.
    pub async fn join_next(&mut self) -> bool {
        let Some(ended) = self.tasks.join_next_with_id().await else {
            return false;
        };
        let id = ended.map_or_else(|error| error.id(), |(id, ())| id);
        self.open.remove(&id);
        true
    }

    pub fn close_idle(&mut self, limit: Duration) {
        self.open.retain(|_, (activity, task)| {
            let ends = activity.is_idle_for(limit) && activity.close();
            if ends {
                task.abort();
            }
            !ends
        });
    }

    /// Closes some connections, and returns whether it closed any. It prefers the user with the most connections, and
    /// spares users with at most half as many. It aborts requests only if the user has no idle connection.
    pub fn make_room(&mut self) -> bool {
        let mut of_user: HashMap<u64, usize> = HashMap::new();
        let mut new = 0;
        #[expect(clippy::iter_over_hash_type, reason = "it only counts")]
        for (activity, _) in self.open.values() {
            *of_user.entry(activity.user()).or_default() += 1;
            new += usize::from(matches!(*activity.state.lock(), State::New));
        }
        let is_flooded = new > self.open.len() / PROTECTED_ONE_IN;
        let most = of_user.values().copied().max().unwrap_or_default();
        let now = Instant::now();
        let closable = |(id, (activity, _)): (&Id, &(Arc<Activity>, _))| {
            let (count, rank) = (
                of_user[&activity.user()],
                activity.closable(now, is_flooded)?,
            );
            let is_idle = !matches!(rank, Closable::LongRequest(_));
            (2 * count > most).then_some(((count, is_idle), rank, *id))
        };
        let mut closing: Vec<_> = self.open.iter().filter_map(closable).collect();
        closing.sort_unstable_by_key(|(group, rank, _)| Reverse((*group, *rank)));
        let Some(&(first, ..)) = closing.first() else {
            return false;
        };
        closing.retain(|(group, ..)| *group == first);
        closing.truncate((self.open.len() / CLOSED_ONE_IN).max(1));
        let closed = closing.into_iter().filter(|((_, is_idle), _, id)| {
            // A request may have begun meanwhile.
            let ends = !is_idle || self.open[id].0.close();
            if ends && let Some((_, task)) = self.open.remove(id) {
                task.abort();
            }
            ends
        });
        closed.count() > 0
    }
}

/// A connection that the node may close to make room. The greatest is closed first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Closable {
    /// A wait, a stream of events, or a slowly read response, with its duration. Clients can retry these.
    LongRequest(Duration),
    /// Its client has just connected, this long ago.
    Starting(Duration),
    /// Between two requests, with the time when it was opened, so that only newcomers reconnect. The connection that
    /// has been idle longest belongs to the holder that renews next: if the node closed that one, a few clients too
    /// many would make every renewal need a handshake.
    InUse(Instant),
    /// Silent for this long.
    Unused(Duration),
}

/// The state and the user of one connection. The connection's task and the listener share this.
pub struct Activity {
    state: Mutex<State>,
    opened: Instant,
    /// A hash of the user's name; 0 while nobody has authenticated.
    user: AtomicU64,
}

/// What a connection does, and since when.
#[derive(Clone, Copy)]
enum State {
    /// The connection has had no request yet.
    New,
    /// The connection is between two requests.
    Idle(Instant),
    Busy(Instant),
    /// No request may begin.
    Closed,
}

impl Default for Activity {
    fn default() -> Self {
        Self {
            state: Mutex::new(State::New),
            opened: Instant::now(),
            user: AtomicU64::new(0),
        }
    }
}

impl Activity {
    fn closable(&self, now: Instant, is_flooded: bool) -> Option<Closable> {
        let age = now - self.opened;
        match *self.state.lock() {
            State::New if is_flooded || age > FIRST_ATTEMPT => Some(Closable::Unused(age)),
            State::New => Some(Closable::Starting(age)),
            State::Idle(since) if now - since > UNUSED_TIME => Some(Closable::Unused(now - since)),
            State::Idle(_) => Some(Closable::InUse(self.opened)),
            State::Busy(since) if now - since > LONG_REQUEST => {
                Some(Closable::LongRequest(now - since))
            }
            State::Busy(_) | State::Closed => None,
        }
    }

    fn is_idle_for(&self, limit: Duration) -> bool {
        match *self.state.lock() {
            State::New => self.opened.elapsed() > limit.min(FIRST_REQUEST_TIMEOUT),
            State::Idle(since) => since.elapsed() > limit,
            State::Busy(_) | State::Closed => false,
        }
    }

    pub fn user(&self) -> u64 {
        self.user.load(Ordering::Relaxed)
    }

    /// Records who has authenticated, so that the listener can count the connections of each user.
    pub fn set_user(&self, user: &str) {
        let mut hash = DefaultHasher::new();
        user.hash(&mut hash);
        self.user.store(hash.finish().max(1), Ordering::Relaxed);
    }

    /// Restarts the idle time after data was sent. An idle connection still sends data if its client reads slowly.
    pub fn sent(&self) {
        if let State::Idle(since) = &mut *self.state.lock() {
            *since = Instant::now();
        }
    }

    /// Marks an idle connection as closed, so that no request can begin. Returns `false` if the connection is not idle.
    fn close(&self) -> bool {
        let mut state = self.state.lock();
        let is_idle = matches!(*state, State::New | State::Idle(_));
        if is_idle {
            *state = State::Closed;
        }
        is_idle
    }

    /// Marks the connection as busy until the result is dropped. Returns `None` if the connection is being closed.
    pub fn begin_request(self: &Arc<Self>) -> Option<InProgress> {
        let mut state = self.state.lock();
        if matches!(*state, State::Closed) {
            return None;
        }
        *state = State::Busy(Instant::now());
        Some(InProgress(self.clone()))
    }
}

pub struct InProgress(Arc<Activity>);

impl Drop for InProgress {
    fn drop(&mut self) {
        *self.0.state.lock() = State::Idle(Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ago(seconds: u64) -> Instant {
        Instant::now()
            .checked_sub(Duration::from_secs(seconds))
            .unwrap()
    }

    fn add(connections: &mut Connections, opened: Instant, state: State) -> Id {
        let mut activity = Activity::default();
        (activity.opened, activity.state) = (opened, Mutex::new(state));
        let task = connections.tasks.spawn(std::future::pending());
        let id = task.id();
        connections.open.insert(id, (Arc::new(activity), task));
        id
    }

    #[tokio::test]
    async fn close_idle_closes_new_and_forgotten_connections() {
        let mut connections = Connections::default();
        let mut open = |age, state| add(&mut connections, ago(age), state);
        let _silent = open(60, State::New);
        let kept = open(60, State::Idle(ago(60)));
        let new = open(0, State::New);
        let _forgotten = open(3_600, State::Idle(ago(3_600)));
        connections.close_idle(Duration::from_secs(600));
        let mut left: Vec<_> = connections.open.keys().copied().collect();
        left.sort_by_key(|id| *id != kept);
        assert_eq!(left, [kept, new]);
    }

    #[tokio::test]
    async fn make_room_closes_unused_connections_and_newcomers_before_holders() {
        // Such a connection stays young, however slow the test is.
        let starting = (Instant::now() + UNUSED_TIME, State::New);
        let newcomer = (ago(1), State::Idle(ago(0)));
        let renews_next = (ago(3_600), State::Idle(ago(5)));
        let waiter = (ago(3_600), State::Busy(ago(5)));
        for (name, closed, kept, count) in [
            ("forgotten", (ago(3_600), State::Idle(ago(60))), newcomer, 1),
            ("silent", (ago(2), State::New), newcomer, 20),
            ("newcomer", newcomer, renews_next, 1),
            ("idle", renews_next, waiter, 1),
            ("flood", starting, newcomer, 1),
        ] {
            let mut connections = Connections::default();
            let id = add(&mut connections, closed.0, closed.1);
            for _ in 0..count {
                add(&mut connections, kept.0, kept.1);
            }
            assert!(
                connections.make_room() && !connections.open.contains_key(&id),
                "{name}"
            );
        }
        let mut connections = Connections::default();
        let id = add(&mut connections, starting.0, starting.1);
        for _ in 0..20 {
            add(&mut connections, renews_next.0, renews_next.1);
        }
        assert!(connections.make_room() && connections.open.contains_key(&id));
    }
}
