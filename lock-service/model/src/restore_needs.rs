//! What a restore must know about the old cluster: how long its locks can stay blocked, and how far its fencing tokens
//! are ahead of the wall clock. A backup lacks everything that happened later, so the state also remembers the past.

use std::ops::Bound;

use crate::state::{Due, LateClock, LockTable, RestoreNeeds};
use crate::{FencingToken, LeaseId, LockName, NEVER_MS, Timestamp};

/// A long hold is remembered until the end of the next period, so for 30 to 60 days of cluster time.
const PERIOD_MS: u64 = 30 * 24 * 3_600_000;
/// A leader raises the fencing tokens this many times more slowly than the floor of a restore rises.
const RAISE_DIVISOR: u64 = 4;
/// A clock counts as late if it is behind by more than a minute. Smaller differences are normal, and soon over.
const LATE_BY_TOKENS: u64 = 60 << 20;

impl RestoreNeeds {
    /// The longest hold of the period that contains `now`, and of the period before it.
    fn longest_at(&self, now: Timestamp) -> [u64; 2] {
        match (now.0 / PERIOD_MS).saturating_sub(self.period) {
            0 => self.longest_ms,
            1 => [0, self.longest_ms[0]],
            _ => [0, 0],
        }
    }
}

/// How long one grant or renewal can keep others from a lock.
pub(crate) fn blocking_ms(ttl_ms: u64, lock_delay_ms: u64, minimum_hold_ms: u64) -> u64 {
    ttl_ms.saturating_add(lock_delay_ms).max(minimum_hold_ms)
}

impl LockTable {
    /// Remembers a hold that `ttl_max_ms` does not limit: of a Redis client, or with a lock delay or a minimum hold.
    /// A hold of more than a period stands for "for ever", and is not remembered.
    pub(crate) fn remember_hold(&mut self, duration_ms: u64) {
        if self.rules().remembers_for_restore() && duration_ms <= PERIOD_MS {
            let needs = &mut self.restore_needs;
            let [current, previous] = needs.longest_at(self.clock);
            needs.period = self.clock.0 / PERIOD_MS;
            needs.longest_ms = [current.max(duration_ms), previous];
        }
    }

    /// How long a cluster that is restored from this state must grant nothing, in milliseconds. This is the longest
    /// time for which a lock is known to stay held or blocked, even if its lease was renewed or its request was granted
    /// after the backup. Leases and delays that never end are left out, because their locks stay blocked.
    pub fn needed_restore_hold_ms(&self) -> u64 {
        let of_leases = self.leases.values().map(|lease| {
            let lock_delay_ms = lease.holds.iter().map(|hold| hold.lock_delay_ms).max();
            blocking_ms(lease.ttl_ms, lock_delay_ms.unwrap_or(0), 0)
        });
        let of_waits = self.waits.values().filter_map(|wait| {
            let ttl_ms = self.leases.get(&wait.lease)?.ttl_ms;
            let minimum_hold_ms = wait.additions.minimum_hold_ms;
            Some(blocking_ms(ttl_ms, wait.lock_delay_ms, minimum_hold_ms))
        });
        let of_delays = self
            .locks
            .values()
            .filter_map(|lock| Some(lock.delay?.until))
            .filter(|until| *until < Timestamp::NEVER)
            .chain(self.restore_hold_until)
            .map(|until| self.clock.ms_until(until));
        of_leases
            .filter(|duration_ms| *duration_ms < NEVER_MS)
            .chain(of_waits)
            .chain(of_delays)
            .chain(self.restore_needs.longest_at(self.clock))
            .fold(self.settings.ttl_max_ms, u64::max)
    }

    /// The locks that stay blocked until an administrator frees them, sorted by name.
    pub fn locks_blocked_forever(&self) -> impl Iterator<Item = &LockName> {
        let last_lease = (Timestamp::NEVER, Due::Lease(LeaseId([u8::MAX; _])));
        let later = self
            .deadlines
            .range((Bound::Excluded(last_lease), Bound::Unbounded));
        later.map_while(|(_, due)| match due {
            Due::Delay(lock) => Some(lock),
            _ => None,
        })
    }

    /// See [`Operation::SetRestoreDate`](crate::Operation::SetRestoreDate).
    pub fn restored_unix_ms(&self) -> Option<u64> {
        self.restored_unix_ms
    }

    /// Whether the attempt with this fencing token may follow an attempt of its run that a restore has lost. A run that
    /// the backup does not know may have had one if its scheduled time is before the restore. Without such a time,
    /// that is only assumed of the first attempt since the restore, if the job recurs.
    pub fn may_follow_lost_attempt(&self, lock: &LockName, token: FencingToken) -> bool {
        let judge = || {
            let (restored, history) = (self.restored_unix_ms?, self.history(lock)?);
            let hold = history.hold(token)?;
            // An old run has the fencing token 0, so its last attempt may be from before the restore too.
            let is_of_backup = |token| token <= self.restore_needs.first_token;
            if let Some(last) = self.last_attempt(lock, hold.run()?) {
                return Some(is_of_backup(last.token));
            }
            Some(match hold.schedule?.starts {
                Some(starts) => starts.this_unix_ms <= restored,
                None => is_of_backup(history.last_hold_used_before(token)?.token),
            })
        };
        judge() == Some(true)
    }

    pub(crate) fn remember_first_token(&mut self) {
        if self.rules().remembers_for_restore() {
            self.restore_needs.first_token = self.token_counter;
            self.late_clock = None;
        }
    }

    /// To what [`Operation::AdvanceFencingCounter`](crate::Operation::AdvanceFencingCounter) raises the counter of fencing tokens: a quarter of
    /// the way from this cluster's first fencing token to where a restored cluster would begin.
    ///
    /// That is still faster than a cluster issues fencing tokens. But it leaves a restored cluster ahead, even if the old
    /// one comes back, or had a leader whose clock was wrong. A quarter of all fencing tokens is always left for grants.
    ///
    /// If the clock is behind the first fencing token, the way begins where such a clock was first seen. A correct clock
    /// never uses this, so a single date in the past does not put the fencing tokens ahead.
    pub fn raised_token_counter(&self, floor: FencingToken) -> FencingToken {
        let first = self.restore_needs.first_token.0;
        let raised = match self.late_clock {
            Some(late) if self.is_clock_late(floor) => {
                let way = floor.0.saturating_sub(late.floor.0);
                late.token_counter.0.saturating_add(way / RAISE_DIVISOR)
            }
            _ => {
                let after_restore = floor.0.saturating_add(self.token_lead());
                first + after_restore.saturating_sub(first) / RAISE_DIVISOR
            }
        };
        // The floor of a restore can be as high as half of all fencing tokens.
        let highest = if self.rules().always_follows_clock() {
            FencingToken::MAX.0 / 4 * 3
        } else {
            FencingToken::MAX.0 / 2
        };
        FencingToken(raised.min(highest))
    }

    fn is_clock_late(&self, floor: FencingToken) -> bool {
        let after_restore = floor.0.saturating_add(self.token_lead());
        after_restore.saturating_add(LATE_BY_TOKENS) < self.restore_needs.first_token.0
    }

    /// Whether the fencing tokens follow the clock that gives `floor` only after a [`AdvanceFencingCounter`] with this floor.
    ///
    /// [`AdvanceFencingCounter`]: crate::Operation::AdvanceFencingCounter
    pub fn must_learn_of_late_clock(&self, floor: FencingToken) -> bool {
        self.rules().always_follows_clock()
            && self.late_clock.is_none()
            && self.is_clock_late(floor)
    }

    pub(crate) fn advance_fencing_counter_to(&mut self, floor: FencingToken) {
        let token_counter = self.token_counter;
        if self.must_learn_of_late_clock(floor) {
            self.late_clock = Some(LateClock {
                floor,
                token_counter,
            });
        }
        self.token_counter = token_counter.max(self.raised_token_counter(floor));
    }

    /// The floor at which the clock has caught up with the fencing tokens: from there on, neither a restore nor the
    /// raise of a new leader depends on anything that the cluster has learned since it began.
    pub fn caught_up_floor(&self) -> FencingToken {
        if !self.rules().remembers_for_restore() {
            return self.token_counter;
        }
        let first = self.restore_needs.first_token.0;
        let issued = self.token_counter.0.saturating_sub(first);
        let floor = first.saturating_add(issued.saturating_mul(RAISE_DIVISOR));
        FencingToken(floor.saturating_sub(self.token_lead()))
    }

    /// See [`Operation::SetTokenLead`](crate::Operation::SetTokenLead).
    pub fn token_lead(&self) -> u64 {
        self.restore_needs.token_lead
    }
}
