//! Numbers the locks and objects of each workload, and replaces those that were used often enough.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;

/// The most locks or objects that a workload uses at a time. Each has a slot, which is its number modulo this.
pub(super) const SLOTS: u64 = 8;
/// How many locks a workload uses at a time.
pub(super) const LOCKS: u64 = 3;
/// The same for a workload with long holds. It has more locks, so that clients rarely wait for each other.
pub(super) const LOCKS_OF_LONG_HOLDS: u64 = SLOTS;
/// The same for a workload with resources. With so few locks, another client gets the lock of a paused client.
pub(super) const LOCKS_OF_RESOURCES: u64 = 2;

#[derive(Debug, Default)]
pub(super) struct Slots {
    /// For each workload and slot, how often the slot was used. A slot holds one lock or object at a time.
    uses: Mutex<BTreeMap<(&'static str, u64), u64>>,
    /// The clients of each workload whose number of locks depends on them.
    clients: Mutex<BTreeMap<&'static str, BTreeSet<usize>>>,
}

impl Slots {
    /// Notes that a client runs this workload, and returns how many clients do.
    pub(super) fn count_client(&self, workload: &'static str, client: usize) -> u64 {
        let mut all = self.clients.lock();
        let clients = all.entry(workload).or_default();
        clients.insert(client);
        clients.len() as u64
    }

    /// Counts a use of this slot, and returns the number of its object. After `most_uses` uses, the object changes.
    pub(super) fn count_use(&self, workload: &'static str, slot: u64, most_uses: u64) -> u64 {
        let mut all = self.uses.lock();
        let uses = all.entry((workload, slot)).or_default();
        *uses += 1;
        slot + SLOTS * ((*uses - 1) / most_uses)
    }

    /// Returns what [`Self::count_use`] has returned last for this slot.
    pub(super) fn newest(&self, workload: &'static str, slot: u64, most_uses: u64) -> Option<u64> {
        let uses = *self.uses.lock().get(&(workload, slot))?;
        Some(slot + SLOTS * ((uses - 1) / most_uses))
    }
}
