//! Checks of lock histories that linearizability does not cover: fencing tokens, lease times, guarded
//! resources, recovery. Each check states a promise, and returns the evidence for its conclusion.
//!
//! [`lock_operation`](crate::lock_operation) describes operations on locks. Operations with the same request id are
//! repeats of one request. The table lists the additional operations on resources, and the `check` that a client does
//! itself. No value is written twice to the same resource.
//!
//! | function | key | argument | `ok` answer |
//! |---|---|---|---|
//! | `guarded-write`, `unguarded-write` | the resource | `{:token, :saw, :wrote}`, where `saw` is the value that was read before | anything |
//! | `guarded-read`, `unguarded-read` | the resource | `{:token}` | the value |
//! | `check`: does the client still hold the lock? | the lock | `{:token}` | anything; `ok` itself means yes |

mod fencing;
mod grants;
mod guarded_resource;
mod overlap;
mod recovery;
#[cfg(test)]
pub(crate) mod tests;

pub use fencing::{TokenScope, fencing};
pub use grants::{Grant, GrantHistory};
pub use guarded_resource::{guarded_resource, unguarded_resource};
pub use overlap::{Overlaps, confirmed_overlap, early_expiry, holder_overlap};
pub use recovery::{Recovery, recovery};
