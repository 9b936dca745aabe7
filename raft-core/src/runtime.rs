//! The tasks, timers and channels of openraft, and a place for blocking work.

mod repeatable;

use std::io;

use crate::simulated_host::spawn_blocking;

pub(crate) type Runtime = repeatable::RepeatableTokio;

/// Runs blocking work where it delays no other task. The work completes even if the returned future is dropped.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn_blocking(work).await.map_err(io::Error::other)?
}
