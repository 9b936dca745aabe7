//! Lets a leader give up its term without the help of its disk, of openraft's main loop, or of a successor.
//!
//! A silent leader sends neither heartbeats nor entries, so the other voters elect a new leader. This is always safe,
//! because Raft allows the network to lose any message. Without acknowledgements, the silent leader confirms no read
//! and commits nothing.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The term in which this node is silent, and until when. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Silence(Arc<Mutex<Option<(u64, Instant)>>>);

impl Silence {
    /// The silence ends by itself, because the other voters may fail to elect a leader.
    pub fn begin(&self, term: u64, duration: Duration) {
        *self.0.lock() = Some((term, Instant::now() + duration));
    }

    pub fn is_silent(&self, term: u64) -> bool {
        let silence = *self.0.lock();
        silence.is_some_and(|(silent_term, until)| silent_term == term && Instant::now() < until)
    }
}
