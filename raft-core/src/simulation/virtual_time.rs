//! The runtime of the simulation: one thread and virtual time.

use std::io;

use openraft_rt_sim::SimRuntime;

use crate::runtime::Runtime;
use crate::types::TypeConfig;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Simulated;

impl Runtime for Simulated {
    type Async = SimRuntime;

    /// Runs the work immediately: there is only this thread, and the work always ends.
    fn blocking<T: Send + 'static>(
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> impl Future<Output = io::Result<T>> + Send {
        std::future::ready(work())
    }
}

pub(super) type C = TypeConfig<Simulated>;
