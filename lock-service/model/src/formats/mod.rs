//! How commands and states are stored, by this build and by all released builds.

mod conversion;
mod needed_version;
mod snapshot;
mod stored_command;
mod version_1;

pub use snapshot::{Frozen, ReadError};
pub use stored_command::{StoredAcquire, StoredCommand};
