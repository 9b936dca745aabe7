//! Tells what began before model version 8 from what began later. The Redis port needs this: before that version, a key
//! names the same lock in all databases, and afterwards it names another lock in each.

use crate::state::LockTable;
use crate::{FencingToken, LockName, Timestamp};

/// A [`Operation::CompareAndChange`](crate::Operation::CompareAndChange) that names this lock is refused from model version
/// 8 on, as if the lock had changed. This is a name and not a field, because older builds must read the command.
pub const ONLY_BEFORE_VERSION_8: &str = "@redis-db0";

impl LockTable {
    /// Whether the lock is held through a grant from before model version 8, or is blocked by a delay that may come
    /// from such a grant. Always `false` before that version.
    pub fn is_taken_since_before_version_8(&self, name: &LockName) -> bool {
        let Some(lock) = self.lock(name, 1) else {
            return false;
        };
        match (lock.holders.first(), lock.delay) {
            (Some(holder), _) => holder.token <= self.restore_needs.first_token,
            (None, Some(delay)) => delay.until <= self.restore_needs.old_delays_until,
            (None, None) => false,
        }
    }

    pub(crate) fn is_too_late_to_compare(&self, name: &LockName) -> bool {
        name.as_str() == ONLY_BEFORE_VERSION_8 && self.rules().has_databases()
    }

    /// Remembers how long the delays last that exist when the cluster gets model version 8.
    pub(crate) fn remember_old_delays(&mut self) {
        if self.rules().has_databases() {
            let ends = self
                .locks
                .values()
                .filter_map(|lock| Some(lock.delay?.until));
            self.restore_needs.old_delays_until = ends.max().unwrap_or_default();
        }
    }

    /// Remembers how long a lock is blocked after its grant has ended, if that grant is from before model version 8.
    pub(crate) fn remember_old_delay(&mut self, token: FencingToken, until: Timestamp) {
        let needs = &mut self.restore_needs;
        if token <= needs.first_token {
            needs.old_delays_until = needs.old_delays_until.max(until);
        }
    }
}
