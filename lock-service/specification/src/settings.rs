//! The values that the settings of a cluster may have.

use lock_model::*;

const HOUR_MS: u64 = 60 * 60 * 1_000;
pub(crate) const THIRTY_DAYS_MS: u64 = 720 * HOUR_MS;

/// Refuses the first setting that is out of its bounds.
pub(crate) fn check_settings(it: &Settings) -> Result<(), Refusal> {
    macro_rules! demand {
        ($setting:ident from $min:expr, to $max:expr) => {
            let (given, min, max) = (it.$setting, $min, $max as u64);
            if given < min || given > max {
                let setting = stringify!($setting).to_owned();
                return Err(Refusal::InvalidSettings(SettingsError {
                    setting,
                    given,
                    min,
                    max,
                }));
            }
        };
    }
    demand!(ttl_max_ms from 1, to THIRTY_DAYS_MS);
    demand!(ttl_min_ms from 1, to it.ttl_max_ms);
    demand!(ttl_default_ms from it.ttl_min_ms, to it.ttl_max_ms);
    demand!(wait_max_ms from 1, to THIRTY_DAYS_MS);
    demand!(expiry_cap from 1, to 100_000);
    demand!(events_max from 0, to 1_000_000);
    demand!(tombstone_ttl_ms from 1, to HOUR_MS);
    demand!(tombstones_max from 1, to 100_000_000);
    demand!(decided_max from 1, to 1_024);
    // Each live lease will need a tombstone.
    demand!(leases_max from 1, to it.tombstones_max);
    demand!(locks_max from 1, to 100_000_000);
    demand!(queue_max from 1, to 1_000_000);
    demand!(locks_per_lease_max from 1, to 10_000);
    // No setting allows a longer text than its type can hold.
    demand!(name_max_bytes from 1, to LockName::MAX_BYTES);
    demand!(owner_max_bytes from 0, to Owner::MAX_BYTES);
    demand!(metadata_max_bytes from 0, to Metadata::MAX_BYTES);
    demand!(value_max_bytes from 0, to Value::MAX_BYTES);
    demand!(lock_delay_max_ms from 0, to THIRTY_DAYS_MS);
    demand!(run_retention_ms from HOUR_MS, to 36_500 * 24 * HOUR_MS);
    Ok(())
}
