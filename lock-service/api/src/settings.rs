//! The settings and the model version of the lock table. Both are part of the replicated state.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use crate::number::{optional, whole_number};
use crate::{Position, Principal};

macro_rules! settings {
    ($( $(#[$doc:meta])* $name:ident $(= $default:literal)?, )+) => {
        /// Limits and durations of the lock table, the same on every node.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
        pub struct Settings {
            $( $(#[$doc])* $(#[serde(default = $default)])? pub $name: u64, )+
        }

        /// Body of `POST /v1/cluster/settings`. Omitted settings do not change. Concurrent changes can
        /// overwrite each other; the response has the new settings.
        #[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
        #[serde(deny_unknown_fields)]
        pub struct ChangeSettingsRequest {
            $(
                $(#[$doc])*
                #[serde(skip_serializing_if = "Option::is_none")]
                #[serde(default, deserialize_with = "optional")]
                pub $name: Option<u64>,
            )+
        }

        impl ChangeSettingsRequest {
            /// Applies the change to `settings`.
            pub fn over(&self, settings: &Settings) -> Settings {
                Settings {
                    $( $name: self.$name.unwrap_or(settings.$name), )+
                }
            }
        }
    };
}

settings! {
    /// The shortest TTL of a lease, in milliseconds.
    ttl_min_ms,
    /// The longest TTL of a lease, in milliseconds.
    ttl_max_ms,
    /// The default TTL of a lease, in milliseconds.
    ttl_default_ms,
    /// The longest wait in a queue, in milliseconds. A longer wait is shortened to this time.
    wait_max_ms,
    /// How many expired leases and waits one log entry can remove.
    expiry_cap,
    /// How many events are stored.
    events_max,
    /// How long the tombstone of an expired or revoked lease is retained, in milliseconds.
    tombstone_ttl_ms,
    /// How many live leases and tombstones are retained.
    tombstones_max,
    /// How many completed requests each lease retains to deduplicate retries.
    decided_max,
    /// How many leases can be live at once.
    leases_max,
    /// How many locks can exist (be held, waited for or blocked) at once.
    locks_max,
    /// How many requests can wait for one lock.
    queue_max,
    /// How many locks one lease can hold and wait for, together.
    locks_per_lease_max,
    /// The longest lock name, in bytes.
    name_max_bytes,
    /// The longest owner, in bytes.
    owner_max_bytes,
    /// The largest metadata of a lease (names and values together), in bytes.
    metadata_max_bytes,
    /// The largest value of a holder, in bytes.
    value_max_bytes,
    /// The longest lock delay, in milliseconds.
    lock_delay_max_ms,
    /// How long a run is remembered after it has left the last 1,000 runs of its lock, in milliseconds. This applies since
    /// model version 13.
    run_retention_ms = "u64::default",
}

/// 200 response of `GET` and `POST /v1/cluster/settings`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SettingsResponse {
    /// The current settings.
    pub settings: Settings,
    /// The current model version: the version of the replicated state machine, which determines the available features.
    pub model_version: u32,
    /// Position of this response.
    pub position: Position,
}

/// The limits for each access token: how much it can use at the same time, on all nodes together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Quota {
    /// Live leases.
    pub leases_max: u64,
    /// Live leases, plus tombstones of expired or revoked leases.
    pub tombstones_max: u64,
    /// Entries in lock queues. A request that waits for three locks has three entries.
    pub queue_places_max: u64,
    /// Queue entries, plus locks that are held or blocked.
    #[serde(default)]
    pub locks_max: u64,
}

/// Body of `POST /v1/cluster/quota`. Omitted limits do not change.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangeQuotaRequest {
    /// Live leases.
    #[serde(default, deserialize_with = "optional")]
    pub leases_max: Option<u64>,
    /// Live leases, plus tombstones of expired or revoked leases.
    #[serde(default, deserialize_with = "optional")]
    pub tombstones_max: Option<u64>,
    /// Entries in lock queues.
    #[serde(default, deserialize_with = "optional")]
    pub queue_places_max: Option<u64>,
    /// Queue entries, plus locks that are held or blocked.
    #[serde(default, deserialize_with = "optional")]
    pub locks_max: Option<u64>,
}

/// How much of its quota an access token uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct QuotaUsage {
    /// The name of the access token.
    pub name: Principal,
    /// Live leases.
    pub leases: u64,
    /// Tombstones of expired or revoked leases.
    pub tombstones: u64,
    /// Entries in lock queues.
    pub queue_places: u64,
    /// Locks that the access token's leases hold, plus locks that are blocked because of these leases, plus the
    /// histories that they have created.
    #[serde(default)]
    pub locks: u64,
}

/// 200 response of `GET` and `POST /v1/cluster/quota`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct QuotaResponse {
    /// The current quota.
    pub quota: Quota,
    /// The usage of each access token, ordered by name. Access tokens that use nothing are left out.
    pub usage: Vec<QuotaUsage>,
    /// Position of this response.
    pub position: Position,
}

/// Body of `POST /v1/cluster/model-version`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ModelVersionRequest {
    /// The new model version. It cannot be lower than the current version, and all members must support it: see
    /// `model_version_max` in `GET /version`.
    #[serde(deserialize_with = "whole_number")]
    pub model_version: u32,
}

/// 200 response of `POST /v1/cluster/model-version`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ModelVersionResponse {
    /// The model version that applies from the next log entry on.
    pub model_version: u32,
    /// Whether the cluster already had this model version.
    pub repeated: bool,
    /// Position of this response.
    pub position: Position,
}

/// Body of `POST /v1/cluster/end-restore-hold`, an empty object. The response is an
/// [`EndDelayResponse`](crate::EndDelayResponse).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EndRestoreHoldRequest {}
