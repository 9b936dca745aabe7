//! Lets a client choose whether a read may return outdated data.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Whether a read can return stale data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Consistency {
    /// The read sees every change that was acknowledged before the read began.
    #[default]
    Linearizable,
    /// The read returns the state of the responding node, which can be stale.
    Stale,
}
