//! Reads and sleeps on `CLOCK_BOOTTIME`, the monotonic clock that also runs while the machine is suspended. Local
//! deadlines use this clock, and never the wall clock.

use std::io;
use std::ops::Add;
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::time::{
    ClockId, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, clock_gettime,
    timerfd_create, timerfd_settime,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// A point in time on `CLOCK_BOOTTIME` of this machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct BootTime(Duration);

impl BootTime {
    /// Returns the current time.
    pub fn now() -> Self {
        let now = clock_gettime(ClockId::Boottime);
        Self(Duration::try_from(now).unwrap_or(Duration::ZERO))
    }

    /// Returns the point in time that is `elapsed` after the machine's boot.
    pub fn since_boot(elapsed: Duration) -> Self {
        Self(elapsed)
    }

    /// Time since the machine's boot.
    pub fn elapsed_since_boot(self) -> Duration {
        self.0
    }

    /// Time from `earlier` until this point; zero if this point is earlier.
    pub fn saturating_since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }

    /// Time from now until this point; zero if it has passed.
    pub fn remaining(self) -> Duration {
        self.0.saturating_sub(Self::now().0)
    }

    /// Whether this point is now or in the past.
    pub fn is_reached(self) -> bool {
        Self::now() >= self
    }
}

impl Add<Duration> for BootTime {
    type Output = Self;
    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(duration))
    }
}

/// An async timer on `CLOCK_BOOTTIME`. If a deadline passes while the machine is suspended, the sleep ends
/// when the machine wakes up. Tokio's own timers would keep sleeping.
#[derive(Debug)]
pub struct BootTimer(AsyncFd<OwnedFd>);

impl BootTimer {
    /// Creates a timer. Must be called inside a tokio runtime with IO enabled. Fails if the process
    /// or the machine has no file descriptors left.
    pub fn new() -> io::Result<Self> {
        let timer = timerfd_create(
            TimerfdClockId::Boottime,
            TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC,
        )?;
        #[expect(
            deprecated,
            reason = "unsound only for types whose descriptor can change; an OwnedFd's cannot, and \
                      the replacement is unsafe"
        )]
        let timer = AsyncFd::with_interest(timer, Interest::READABLE)?;
        Ok(Self(timer))
    }

    /// Sleeps until `deadline`. If the timer fails, this returns early rather than late.
    ///
    /// Cancellation safe.
    pub async fn sleep_until(&mut self, deadline: BootTime) {
        while !deadline.is_reached() {
            let Ok(value) = Timespec::try_from(deadline.0) else {
                return;
            };
            let once = Itimerspec {
                it_interval: Timespec {
                    tv_sec: 0,
                    tv_nsec: 0,
                },
                it_value: value,
            };
            if timerfd_settime(self.0.get_ref(), TimerfdTimerFlags::ABSTIME, &once).is_err() {
                return;
            }
            let Ok(mut ready) = self.0.readable().await else {
                return;
            };
            // The expiration need not be read: setting the timer again clears it.
            ready.clear_ready();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn sleep_until_never_ends_early() {
        let mut timer = BootTimer::new().unwrap();
        // With 0 ms, the deadline has already passed, and the sleep ends immediately.
        for ms in [0, 20, 20] {
            let dropped = timer.sleep_until(BootTime::now() + Duration::from_millis(1));
            assert!(dropped.now_or_never().is_none());
            let deadline = BootTime::now() + Duration::from_millis(ms);
            timer.sleep_until(deadline).await;
            assert!(deadline.is_reached());
        }
    }
}
