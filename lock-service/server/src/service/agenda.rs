//! The deliveries that this node has to [reconcile](crate::replica::reconcile), and when.

use std::collections::BTreeSet;

use lock_model::Delivery;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::replica::reconcile::AtNode;

/// It has a few items at most for each request that waits, or has just ended.
#[derive(Default)]
pub(super) struct Agenda {
    items: Mutex<BTreeSet<(Instant, Delivery, AtNode)>>,
    earlier: Notify,
}

impl Agenda {
    pub(super) fn add(&self, due: Instant, delivery: Delivery, at_node: AtNode) {
        let mut items = self.items.lock();
        if items.first().is_none_or(|(first, ..)| due < *first) {
            self.earlier.notify_one();
        }
        items.insert((due, delivery, at_node));
    }

    /// Waits until items are due, and takes them. Only one task may call it.
    pub(super) async fn take_due(&self) -> BTreeSet<(Delivery, AtNode)> {
        loop {
            let (now, first) = (Instant::now(), self.items.lock().first().map(|it| it.0));
            match first {
                Some(first) if first <= now => break,
                Some(first) => drop(timeout_at(first, self.earlier.notified()).await),
                None => self.earlier.notified().await,
            }
        }
        let (now, mut items, mut due) = (Instant::now(), self.items.lock(), BTreeSet::new());
        while items.first().is_some_and(|(at, ..)| *at <= now) {
            due.extend(items.pop_first().map(|(_, it, at_node)| (it, at_node)));
        }
        due
    }
}
