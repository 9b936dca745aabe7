//! What a restore must know about the old cluster: how long its locks can stay blocked, and how far its fencing tokens
//! are ahead of the wall clock. A backup lacks everything that happened later, so the state also remembers the past.

use crate::state::{LockTable, RestoreNeeds};
use crate::{ModelVersion, NEVER_MS, Timestamp, Token};

/// A long hold is remembered until the end of the next period, so for 30 to 60 days of cluster time.
const PERIOD_MS: u64 = 30 * 24 * 3_600_000;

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
        if self.model_version() >= Some(ModelVersion::V8) && duration_ms <= PERIOD_MS {
            let needs = &mut self.restore_needs;
            let [current, previous] = needs.longest_at(self.clock);
            needs.period = self.clock.0 / PERIOD_MS;
            needs.longest_ms = [current.max(duration_ms), previous];
        }
    }

    /// How long a cluster that is restored from this state must grant nothing, in milliseconds. This is the longest
    /// time for which a lock is known to stay held or blocked, even if its lease was renewed or its request was granted
    /// after the backup. Leases that never expire are left out, because no time is long enough for them.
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
            .chain(self.restore_hold_until)
            .map(|until| self.clock.ms_until(until));
        of_leases
            .filter(|duration_ms| *duration_ms < NEVER_MS)
            .chain(of_waits)
            .chain(of_delays)
            .chain(self.restore_needs.longest_at(self.clock))
            .fold(self.settings.ttl_max_ms, u64::max)
    }

    pub(crate) fn remember_first_token(&mut self) {
        if self.model_version() >= Some(ModelVersion::V8) {
            self.restore_needs.first_token = self.token_counter;
        }
    }

    /// To what [`Command::RaiseTokens`](crate::Command::RaiseTokens) raises the counter of fencing tokens: a quarter of
    /// the way from this cluster's first fencing token to where a restored cluster would begin.
    ///
    /// That is still faster than a cluster issues fencing tokens. But it leaves a restored cluster ahead, even if the old
    /// one comes back, or had a leader whose clock was wrong. Half of all fencing tokens are always left for grants.
    pub fn raised_token_counter(&self, floor: Token) -> Token {
        let first = self.restore_needs.first_token.0;
        let after_restore = floor.0.saturating_add(self.token_lead());
        let raised = first + after_restore.saturating_sub(first) / 4;
        Token(raised.min(Token::MAX.0 / 2))
    }

    /// See [`Command::SetTokenLead`](crate::Command::SetTokenLead).
    pub fn token_lead(&self) -> u64 {
        self.restore_needs.token_lead
    }
}
