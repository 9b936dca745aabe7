//! Limits and durations. They are replicated, because the configuration of a node must not change a response.

use serde::{Deserialize, Serialize};

use crate::{LockName, Metadata, Owner, Value};

const SECOND_MS: u64 = 1_000;
const HOUR_MS: u64 = 3_600 * SECOND_MS;
const DAY_MS: u64 = 24 * HOUR_MS;

/// The replicated settings. A new cluster has `Settings::default()`. [`Settings::validate`] checks the values.
///
/// Never add, remove or move a field. The encoding is part of snapshots, of
/// [`Operation::Bootstrap`](crate::Operation::Bootstrap) and of
/// [`Operation::ChangeSettings`](crate::Operation::ChangeSettings). A new setting needs new commands and snapshot formats.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The shortest TTL of a lease, in milliseconds. Default 2 s.
    pub ttl_min_ms: u64,
    /// The longest TTL of a lease, in milliseconds. Default 1 h.
    pub ttl_max_ms: u64,
    /// The TTL of a lease if its creator names none, in milliseconds. Default 15 s.
    pub ttl_default_ms: u64,
    /// The longest wait in a queue, in milliseconds. Longer waits are shortened. Default 24 h: this is enough to wait
    /// for a daily job, and an abandoned request is gone within a day.
    pub wait_max_ms: u64,
    /// How many overdue locks and waiters one entry may end, besides those that its command uses. Default 1,000.
    /// It also bounds the grants to waiters in one entry.
    pub expiry_cap: u64,
    /// How many of the newest events are kept. Default 10,000.
    pub events_max: u64,
    /// How long an ended lease is remembered, in milliseconds. Default 30 s.
    pub tombstone_ttl_ms: u64,
    /// The limit for live leases and tombstones together. Live leases count because each of them will need a tombstone
    /// later. Default 1,000,000.
    pub tombstones_max: u64,
    /// How many finished requests each lease remembers. Default 64.
    pub decided_max: u64,
    /// How many leases can be live at once. Default 250,000.
    pub leases_max: u64,
    /// How many locks can be held, waited for or delayed at once. Default 1,000,000.
    pub locks_max: u64,
    /// How many requests can wait for one lock. Default 10,000.
    pub queue_max: u64,
    /// The limit for the locks that one lease holds plus the locks that it waits for. Default 1,000.
    pub locks_per_lease_max: u64,
    /// The longest lock name, in bytes. Default 512.
    pub name_max_bytes: u64,
    /// The longest owner, in bytes. Default 256.
    pub owner_max_bytes: u64,
    /// The largest lease metadata (keys and values together), in bytes. Default 4,096.
    pub metadata_max_bytes: u64,
    /// The largest value of a holder, in bytes. Default 4,096.
    pub value_max_bytes: u64,
    /// The longest lock delay, in milliseconds. Default 1 h.
    pub lock_delay_max_ms: u64,
    /// How long the record of a run is kept after its history has dropped the run, in milliseconds. Default 400 days,
    /// which covers a yearly job. Since model version 13. The normal encoding leaves the field out, so that older builds
    /// can read the settings.
    #[serde(skip, default = "default_run_retention_ms")]
    pub run_retention_ms: u64,
}

const fn default_run_retention_ms() -> u64 {
    400 * DAY_MS
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            ttl_min_ms: 2 * SECOND_MS,
            ttl_max_ms: HOUR_MS,
            ttl_default_ms: 15 * SECOND_MS,
            wait_max_ms: DAY_MS,
            expiry_cap: 1_000,
            events_max: 10_000,
            tombstone_ttl_ms: 30 * SECOND_MS,
            tombstones_max: 1_000_000,
            decided_max: 64,
            leases_max: 250_000,
            locks_max: 1_000_000,
            queue_max: 10_000,
            locks_per_lease_max: 1_000,
            name_max_bytes: 512,
            owner_max_bytes: 256,
            metadata_max_bytes: 4_096,
            value_max_bytes: 4_096,
            lock_delay_max_ms: HOUR_MS,
            run_retention_ms: default_run_retention_ms(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("the setting {setting} is {given}; it must be {min} to {max}")]
pub struct SettingsError {
    pub setting: String,
    pub given: u64,
    /// The smallest value allowed, given the other settings.
    pub min: u64,
    /// The largest value allowed, given the other settings.
    pub max: u64,
}

impl Settings {
    /// Checks every setting. Some bounds depend on other settings. The error names the first invalid setting and its
    /// bounds.
    pub fn validate(&self) -> Result<(), SettingsError> {
        let rules: [(&str, u64, u64, u64); 19] = [
            ("ttl_max_ms", self.ttl_max_ms, 1, 30 * DAY_MS),
            ("ttl_min_ms", self.ttl_min_ms, 1, self.ttl_max_ms),
            (
                "ttl_default_ms",
                self.ttl_default_ms,
                self.ttl_min_ms,
                self.ttl_max_ms,
            ),
            ("wait_max_ms", self.wait_max_ms, 1, 30 * DAY_MS),
            ("expiry_cap", self.expiry_cap, 1, 100_000),
            ("events_max", self.events_max, 0, 1_000_000),
            ("tombstone_ttl_ms", self.tombstone_ttl_ms, 1, HOUR_MS),
            ("tombstones_max", self.tombstones_max, 1, 100_000_000),
            ("decided_max", self.decided_max, 1, 1_024),
            ("leases_max", self.leases_max, 1, self.tombstones_max),
            ("locks_max", self.locks_max, 1, 100_000_000),
            ("queue_max", self.queue_max, 1, 1_000_000),
            ("locks_per_lease_max", self.locks_per_lease_max, 1, 10_000),
            (
                "name_max_bytes",
                self.name_max_bytes,
                1,
                LockName::MAX_BYTES as u64,
            ),
            (
                "owner_max_bytes",
                self.owner_max_bytes,
                0,
                Owner::MAX_BYTES as u64,
            ),
            (
                "metadata_max_bytes",
                self.metadata_max_bytes,
                0,
                Metadata::MAX_BYTES as u64,
            ),
            (
                "value_max_bytes",
                self.value_max_bytes,
                0,
                Value::MAX_BYTES as u64,
            ),
            ("lock_delay_max_ms", self.lock_delay_max_ms, 0, 30 * DAY_MS),
            (
                "run_retention_ms",
                self.run_retention_ms,
                HOUR_MS,
                36_500 * DAY_MS,
            ),
        ];
        for (setting, given, min, max) in rules {
            if !(min..=max).contains(&given) {
                return Err(SettingsError {
                    setting: setting.to_owned(),
                    given,
                    min,
                    max,
                });
            }
        }
        Ok(())
    }

    /// Whether the normal encoding would lose something.
    pub(crate) fn has_own_run_retention(&self) -> bool {
        self.run_retention_ms != default_run_retention_ms()
    }

    /// Returns, for each limit, the more permissive value of `self` and `other`.
    pub(crate) fn loosest(&self, other: &Self) -> Self {
        let longest = |of: fn(&Self) -> u64| of(self).max(of(other));
        Self {
            ttl_min_ms: self.ttl_min_ms.min(other.ttl_min_ms),
            ttl_max_ms: longest(|settings| settings.ttl_max_ms),
            ttl_default_ms: self.ttl_default_ms,
            wait_max_ms: longest(|settings| settings.wait_max_ms),
            expiry_cap: longest(|settings| settings.expiry_cap),
            events_max: longest(|settings| settings.events_max),
            tombstone_ttl_ms: longest(|settings| settings.tombstone_ttl_ms),
            tombstones_max: longest(|settings| settings.tombstones_max),
            decided_max: longest(|settings| settings.decided_max),
            leases_max: longest(|settings| settings.leases_max),
            locks_max: longest(|settings| settings.locks_max),
            queue_max: longest(|settings| settings.queue_max),
            locks_per_lease_max: longest(|settings| settings.locks_per_lease_max),
            name_max_bytes: longest(|settings| settings.name_max_bytes),
            owner_max_bytes: longest(|settings| settings.owner_max_bytes),
            metadata_max_bytes: longest(|settings| settings.metadata_max_bytes),
            value_max_bytes: longest(|settings| settings.value_max_bytes),
            lock_delay_max_ms: longest(|settings| settings.lock_delay_max_ms),
            // It limits no request, and snapshots do not store it here.
            run_retention_ms: self.run_retention_ms,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validate_checks_each_setting() {
        const HOUR: u64 = 3_600_000;
        const MONTH: u64 = 2_592_000_000;
        type Bound = (&'static str, fn(&mut Settings) -> &mut u64, u64);
        let of: [Bound; 7] = [
            ("ttl_max_ms", |it| &mut it.ttl_max_ms, MONTH),
            ("wait_max_ms", |it| &mut it.wait_max_ms, MONTH),
            ("tombstone_ttl_ms", |it| &mut it.tombstone_ttl_ms, HOUR),
            ("lock_delay_max_ms", |it| &mut it.lock_delay_max_ms, MONTH),
            // These are bounded by other settings.
            ("ttl_min_ms", |it| &mut it.ttl_min_ms, HOUR),
            ("ttl_default_ms", |it| &mut it.ttl_default_ms, HOUR),
            ("leases_max", |it| &mut it.leases_max, 1_000_000),
        ];
        let with_ttl = |ttl_default_ms| Settings {
            ttl_default_ms,
            ..Settings::default()
        };
        for (setting, field, max) in of {
            let mut settings = with_ttl(HOUR);
            *field(&mut settings) = max;
            assert_eq!(settings.validate(), Ok(()), "{setting}");
            *field(&mut settings) = max + 1;
            let error = settings.validate().unwrap_err();
            assert_eq!((error.setting.as_str(), error.max), (setting, max));
        }
        let error = with_ttl(1_999).validate().unwrap_err();
        let found = (error.setting.as_str(), error.min);
        assert_eq!(found, ("ttl_default_ms", 2_000));
    }
}
