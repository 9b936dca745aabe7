//! Lets a client that repeats a command get the lock that its first attempt acquired. The client stopped waiting for
//! the first reply, or the reply came too late. Without this module, the client would be blocked by its own lock.
//!
//! Only a command that is the same in every byte can get such a lock, and only once. The first attempt never told its
//! client about the lock, so no two clients hold the lock. Each node knows only its own unanswered commands.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, RandomState};

use lock_model::LeaseId;
use parking_lot::Mutex;

/// How many commands are remembered before the older half is forgotten.
const MAX_COMMANDS: usize = 10_000;

/// The leases of unanswered commands, by the commands' hashes.
type Leases = HashMap<u64, Vec<LeaseId>>;

#[derive(Default)]
pub struct UnansweredLeases {
    hasher: RandomState,
    /// The newer half of the remembered commands, then the older half.
    leases: Mutex<[Leases; 2]>,
}

/// A running command that can create leases. If it is dropped before [`Self::mark_answered`], a repeat gets its leases.
pub struct LeasingCommand<'a> {
    unanswered: &'a UnansweredLeases,
    command: u64,
    leases: Mutex<Vec<LeaseId>>,
}

impl UnansweredLeases {
    pub fn begin(&self, command: impl Hash) -> LeasingCommand<'_> {
        LeasingCommand {
            unanswered: self,
            command: self.hasher.hash_one(command),
            leases: Mutex::default(),
        }
    }
}

impl LeasingCommand<'_> {
    /// Takes over the leases of unanswered earlier runs of the same command, so that no other run gets them.
    pub fn take_unanswered_leases(&self) -> Vec<LeaseId> {
        let mut own = self.leases.lock();
        for half in &mut *self.unanswered.leases.lock() {
            own.extend(half.remove(&self.command).into_iter().flatten());
        }
        own.clone()
    }

    /// Records a lease that the command is about to create.
    pub fn add_lease(&self, lease: LeaseId) {
        self.leases.lock().push(lease);
    }

    /// Records that the client gets the reply, so that no repeat can take over the leases.
    pub fn mark_answered(self) {
        self.leases.lock().clear();
    }
}

impl Drop for LeasingCommand<'_> {
    fn drop(&mut self) {
        let own = std::mem::take(self.leases.get_mut());
        if own.is_empty() {
            return;
        }
        let mut leases = self.unanswered.leases.lock();
        let [newer, older] = &mut *leases;
        if newer.len() >= MAX_COMMANDS / 2 {
            *older = std::mem::take(newer);
        }
        newer.entry(self.command).or_default().extend(own);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn take_unanswered_leases_gives_them_to_one_repeat() {
        let unanswered = UnansweredLeases::default();
        let repeat = |command: &str| unanswered.begin(command).take_unanswered_leases();
        let first = unanswered.begin("SET a v NX");
        first.add_lease(LeaseId([1; 16]));
        assert!(repeat("SET a v NX").is_empty());
        drop(first);
        assert!(repeat("SET a w NX").is_empty());
        let second = unanswered.begin("SET a v NX");
        assert_eq!(second.take_unanswered_leases(), [LeaseId([1; 16])]);
        assert!(repeat("SET a v NX").is_empty());
        // The second command gets no answer either.
        drop(second);
        let third = unanswered.begin("SET a v NX");
        assert_eq!(third.take_unanswered_leases(), [LeaseId([1; 16])]);
        third.mark_answered();
        assert!(repeat("SET a v NX").is_empty());
    }

    #[test]
    fn begin_forgets_the_oldest_commands_first() {
        let unanswered = UnansweredLeases::default();
        for number in 0..=MAX_COMMANDS {
            unanswered.begin(number).add_lease(LeaseId([0; 16]));
        }
        let leases = |number: usize| unanswered.begin(number).take_unanswered_leases().len();
        assert_eq!(leases(0), 0);
        assert_eq!(leases(MAX_COMMANDS / 2 + 1), 1);
    }
}
