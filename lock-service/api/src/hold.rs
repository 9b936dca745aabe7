//! The modes in which a lock can be held: exclusive, shared, or with permits.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use crate::text::open_enum;
use crate::{FencingToken, LockName};

/// How a lock is held, with the numbers that belong to the mode.
///
/// The binary encoding is part of the log and of snapshots, so never move or remove a variant or field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Mode {
    /// One holder.
    Exclusive,
    /// Any number of holders, which share one fencing token.
    Shared,
    /// Several holders, who together hold at most `limit` permits. Each holder has its own fencing token.
    Permits {
        /// How many permits this holder or waiter takes: from 1 to `limit`.
        permits: u32,
        /// How many permits the lock has. All holders and waiters of a lock must use the same limit.
        limit: u32,
    },
}

impl Mode {
    /// The mode's name on the wire.
    #[must_use]
    pub fn name(self) -> LockMode {
        match self {
            Self::Exclusive => LockMode::Exclusive,
            Self::Shared => LockMode::Shared,
            Self::Permits { .. } => LockMode::Permits,
        }
    }

    /// How many permits are taken; `None` in the other modes.
    #[must_use]
    pub fn permits(self) -> Option<u32> {
        match self {
            Self::Exclusive | Self::Shared => None,
            Self::Permits { permits, .. } => Some(permits),
        }
    }

    /// How many permits the lock has; `None` in the other modes.
    #[must_use]
    pub fn limit(self) -> Option<u32> {
        match self {
            Self::Exclusive | Self::Shared => None,
            Self::Permits { limit, .. } => Some(limit),
        }
    }
}

open_enum! {
    /// The name of a [`Mode`] on the wire. Requests with unknown modes are rejected.
    pub enum LockMode {
        /// One holder.
        Exclusive = "exclusive",
        /// Any number of holders, which share one fencing token.
        Shared = "shared",
        /// Several holders, who together hold at most `limit` permits. Each holder has its own fencing token.
        Permits = "permits",
    }
}

impl LockMode {
    pub(crate) fn deserialize_known<'de, D: serde::Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<Self>, D::Error> {
        match Option::<Self>::deserialize(deserializer)? {
            Some(Self::Other(mode)) => Err(serde::de::Error::custom(format_args!(
                "unknown mode `{mode}`, expected `exclusive`, `shared` or `permits`"
            ))),
            known => Ok(known),
        }
    }
}

/// A lock that a lease holds.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LeaseHold {
    /// The name of the held lock.
    pub lock: LockName,
    /// The mode in which the lease holds the lock.
    pub mode: LockMode,
    /// With the mode `permits`: how many permits the lease holds.
    pub permits: Option<u32>,
    /// With the mode `permits`: how many permits the lock has.
    pub limit: Option<u32>,
    /// The grant's fencing token.
    pub token: FencingToken,
}
