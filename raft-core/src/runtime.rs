//! The tasks, timers and channels of openraft, named background tasks, and a place for blocking work.

mod named_tasks;
mod repeatable;

use std::io::{self, Write};

use tokio_util::sync::CancellationToken;

pub use self::named_tasks::NamedTasks;
pub(crate) use self::named_tasks::panic_message;
use crate::simulated_host::spawn_blocking;

pub(crate) type Runtime = repeatable::RepeatableTokio;

/// Runs blocking work where it delays no other task. The work completes even if the returned future is dropped.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn_blocking(work).await.map_err(io::Error::other)?
}

/// Like [`blocking`], for work that writes a whole state to `out`. Its next write fails once the future is dropped, because a
/// runtime cannot shut down before its blocking work has returned.
pub(crate) async fn write_until_dropped<W: Write + Send + 'static>(
    out: W,
    work: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static,
) -> io::Result<W> {
    let dropped = CancellationToken::new();
    let _guard = dropped.clone().drop_guard();
    let mut out = io::BufWriter::new(Cancellable { out, dropped });
    blocking(move || {
        work(&mut out)?;
        Ok(out.into_inner()?.out)
    })
    .await
}

struct Cancellable<W> {
    out: W,
    dropped: CancellationToken,
}

impl<W: Write> Write for Cancellable<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.dropped.is_cancelled() {
            return Err(io::Error::other("the node has stopped"));
        }
        self.out.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
