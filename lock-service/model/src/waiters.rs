//! The lists in which requests wait. `queues` keeps them up to date.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::{Position, Principal};

/// The position at which the pool's first request was queued.
pub(crate) type PoolId = Position;

/// Positions, oldest first.
///
/// This is a sorted array and not a set, so that a binary search also tells how many requests are ahead. Removing the
/// first request is cheap. Removing any other request moves up to half of the array, 16 bytes for each request.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Queue(Option<Arc<VecDeque<Position>>>);

/// Waiting requests, by the positions at which they were queued.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Waiters {
    /// All but those in `away`. They get the lock in this order.
    pub(crate) queue: Queue,
    /// The requests that are skipped because their clients are away. They keep their places, in case a client returns.
    pub(crate) away: Queue,
}

/// The requests of one principal that wait for one lock of the same list. It ends with its last request.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Pool {
    pub(crate) principal: Option<Principal>,
    pub(crate) waiters: Waiters,
}

impl Queue {
    pub(crate) fn iter(&self) -> impl Iterator<Item = Position> + '_ {
        self.0.iter().flat_map(|places| places.iter().copied())
    }

    pub(crate) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |places| places.len())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// How many requests wait ahead of the request that was queued at `place`.
    pub(crate) fn ahead_of(&self, place: Position) -> usize {
        let places = self.0.as_ref();
        places.map_or(0, |places| find(places, place).unwrap_or_else(|at| at))
    }

    pub(crate) fn before(&self, place: Position) -> Option<Position> {
        let at = self.ahead_of(place).checked_sub(1)?;
        self.0.as_ref()?.get(at).copied()
    }

    pub(crate) fn after(&self, place: Position) -> Option<Position> {
        let places = self.0.as_ref()?;
        let at = find(places, place).map_or_else(|at| at, |at| at + 1);
        places.get(at).copied()
    }

    pub(crate) fn insert(&mut self, place: Position) {
        let places = Arc::make_mut(self.0.get_or_insert_default());
        if let Err(at) = find(places, place) {
            places.insert(at, place);
        }
    }

    pub(crate) fn remove(&mut self, place: Position) {
        let Some(shared) = &mut self.0 else { return };
        let places = Arc::make_mut(shared);
        if let Ok(at) = find(places, place) {
            places.remove(at);
        }
        if places.is_empty() {
            self.0 = None;
        }
    }
}

/// Like a binary search, but tries the ends first: requests mostly join at the back, and leave at the front. A search
/// in each of a thousand long queues would miss the processor's cache at each step.
fn find(places: &VecDeque<Position>, place: Position) -> Result<usize, usize> {
    match places.back() {
        Some(last) if *last < place => Err(places.len()),
        Some(last) if *last == place => Ok(places.len() - 1),
        _ if places.front() == Some(&place) => Ok(0),
        _ => places.binary_search(&place),
    }
}

impl Waiters {
    pub(crate) fn len(&self) -> usize {
        self.queue.len() + self.away.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Position> + '_ {
        self.queue.iter().chain(self.away.iter())
    }

    pub(crate) fn queue_of(&mut self, is_client_away: bool) -> &mut Queue {
        if is_client_away {
            &mut self.away
        } else {
            &mut self.queue
        }
    }
}
