//! Lets the same code run in production and in the simulation. A [`Runtime`] provides tasks, time, channels and a place
//! for blocking work.
//!
//! Production uses tokio. The simulation uses one thread and virtual time.

use std::fmt::Debug;
use std::io;

use openraft::{AsyncRuntime, Instant};

use crate::simulated_host::spawn_blocking;

/// A runtime. It has no data, and is only used as a type parameter.
pub(crate) trait Runtime: Copy + Default + Debug + Ord + Send + Sync + 'static {
    /// Tasks, timers and channels, as openraft defines them.
    type Async: AsyncRuntime;

    /// Runs blocking work where it delays no other task. The work completes even if the returned
    /// future is dropped.
    fn blocking<T: Send + 'static>(
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> impl Future<Output = io::Result<T>> + Send;
}

pub(crate) type InstantOf<R> = <<R as Runtime>::Async as AsyncRuntime>::Instant;

/// Returns the output of `future`, or `None` at `deadline`.
///
/// openraft's own timeout is not used, because its type contains the type of the future. If the future borrows
/// something, the compiler cannot prove that such a type is `Send`.
pub(crate) async fn timeout_at<R: Runtime, F: Future>(
    deadline: InstantOf<R>,
    future: F,
) -> Option<F::Output> {
    tokio::select! {
        biased;
        output = future => Some(output),
        () = R::Async::sleep_until(deadline) => None,
    }
}

/// The runtime of production.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Tokio;

impl Tokio {
    /// Converts `moment` to the clock of this runtime's timers. A moment in the past becomes now.
    pub fn instant(moment: std::time::Instant) -> InstantOf<Self> {
        InstantOf::<Self>::now() + moment.saturating_duration_since(std::time::Instant::now())
    }
}

impl Runtime for Tokio {
    type Async = openraft::impls::TokioRuntime;

    async fn blocking<T: Send + 'static>(
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        spawn_blocking(work).await.map_err(io::Error::other)?
    }
}
