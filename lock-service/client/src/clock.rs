//! The clock for local deadlines and the deadlines of calls: `CLOCK_BOOTTIME`, unless a test replaces it.

use std::fmt;
use std::io;

use futures::future::BoxFuture;

use crate::{BootTime, BootTimer};

/// A monotonic clock and its timers. The deadlines of guards depend on this clock. It must also run while the machine
/// is suspended, and its rate must be within 1% of the cluster's clocks.
pub trait Clock: fmt::Debug + Send + Sync + 'static {
    /// Returns the current time.
    fn now(&self) -> BootTime;

    /// Creates a timer on this clock. Fails if the process or the machine has no resources left.
    fn timer(&self) -> io::Result<Box<dyn Timer>>;
}

/// Sleeps on a [`Clock`].
pub trait Timer: fmt::Debug + Send {
    /// Sleeps until `deadline`. May end early, never late. Cancellation safe.
    fn sleep_until(&mut self, deadline: BootTime) -> BoxFuture<'_, ()>;
}

/// The default clock: `CLOCK_BOOTTIME`.
#[derive(Debug, Clone, Copy, Default)]
pub struct BootClock;

impl Clock for BootClock {
    fn now(&self) -> BootTime {
        BootTime::now()
    }

    fn timer(&self) -> io::Result<Box<dyn Timer>> {
        Ok(Box::new(BootTimer::new()?))
    }
}

impl Timer for BootTimer {
    fn sleep_until(&mut self, deadline: BootTime) -> BoxFuture<'_, ()> {
        Box::pin(Self::sleep_until(self, deadline))
    }
}
