//! How commands and states are stored, by this build and by all released builds. The rules see only today's types.

mod conversion;
mod snapshot;
mod stored_command;
mod version;
mod version_1;

pub use snapshot::{Frozen, ReadError};
pub use stored_command::{StoredAcquire, StoredCommand};
pub use version::{ModelVersion, UnknownModelVersion};
