//! Remembers what has changed in the last seconds, to refuse a command that a node made before the change.
//!
//! A command that is older than [`COMMAND_LIFETIME_MS`] is refused in any case. So older changes can be forgotten, and
//! no response depends on when that happens.

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::{FencingToken, LeaseId, LockName, Position, Principal, Timestamp, Value};

/// For how long after its node has read the state a command can run, in milliseconds of the cluster clock. This is a
/// rule of model version 9, so it must not change.
pub const COMMAND_LIFETIME_MS: u64 = 15_000;
/// How many old changes one command forgets.
const FORGOTTEN_AT_ONCE: usize = 1_000;

/// A point in the history of the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moment {
    pub position: Position,
    pub clock: Timestamp,
}

impl Moment {
    pub(crate) fn is_too_old(self, now: Timestamp) -> bool {
        self.clock.plus_ms(COMMAND_LIFETIME_MS) < now
    }
}

/// What a command can change without naming the state that it replaces. Snapshots store this: variants are append-only.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Subject {
    /// A lock as Redis clients see it.
    Key(LockName),
    /// The value of one hold.
    Value(LeaseId, FencingToken),
    Delay(LockName),
    Settings,
    Quota,
    AccessToken(Principal),
    History(LockName),
    /// The grant of a key with this value. A Redis client that repeats its acquire sends the same value. The box keeps
    /// the other subjects small.
    Grant(Box<(LockName, Value)>),
}

#[derive(Debug, Clone, Default)]
pub(crate) struct RecentChanges {
    last: OrdMap<Subject, Moment>,
    /// Derived from `last`.
    by_age: OrdSet<(Timestamp, Subject)>,
    /// How much memory the changes take. Derived from `last`.
    bytes: u64,
}

impl RecentChanges {
    pub(crate) fn add(&mut self, subject: Subject, at: Moment) {
        if let Some(before) = self.last.insert(subject.clone(), at) {
            self.by_age.remove(&(before.clock, subject.clone()));
        } else {
            self.bytes += subject.bytes();
        }
        self.by_age.insert((at.clock, subject));
    }

    pub(crate) fn has_changed(&self, subject: &Subject, since: Moment) -> bool {
        let last = self.last.get(subject);
        last.is_some_and(|last| last.position > since.position)
    }

    pub(crate) fn forget_old(&mut self, now: Timestamp) {
        let is_old = |(at, _): &(Timestamp, Subject)| at.plus_ms(COMMAND_LIFETIME_MS) < now;
        for _ in 0..FORGOTTEN_AT_ONCE {
            if !self.by_age.get_min().is_some_and(is_old) {
                return;
            }
            if let Some((_, subject)) = self.by_age.remove_min() {
                self.last.remove(&subject);
                self.bytes -= subject.bytes();
            }
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The last change of each subject, sorted by subject.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (&Subject, &Moment)> {
        self.last.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forget_old_keeps_what_a_command_can_still_meet() {
        let at = |index, clock| Moment {
            position: Position { index, ordinal: 0 },
            clock: Timestamp(clock),
        };
        let mut changes = RecentChanges::default();
        changes.add(Subject::Quota, at(2, 0));
        changes.add(Subject::Settings, at(3, 0));
        changes.add(Subject::Settings, at(4, 1));
        let (read, now) = (at(3, 1), Timestamp(COMMAND_LIFETIME_MS + 1));
        changes.forget_old(now);
        assert!(!read.is_too_old(now) && changes.has_changed(&Subject::Settings, read));
        assert_eq!((changes.last.len(), changes.by_age.len()), (1, 1));
    }
}
