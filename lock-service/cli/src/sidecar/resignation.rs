//! Why a sidecar gives up a leadership that it has not lost, and keeps running.

use std::fmt;

#[derive(Debug, Clone, Copy)]
pub(super) enum Resignation {
    Requested,
    Unhealthy,
    NotPolled,
    MaximumHold,
    PromotionFailed,
    WatchdogExited,
}

impl Resignation {
    pub(super) const ALL: [Self; 6] = [
        Self::Requested,
        Self::Unhealthy,
        Self::NotPolled,
        Self::MaximumHold,
        Self::PromotionFailed,
        Self::WatchdogExited,
    ];

    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Requested => "requested",
            Self::Unhealthy => "unhealthy",
            Self::NotPolled => "not_polled",
            Self::MaximumHold => "maximum_hold",
            Self::PromotionFailed => "on_elected",
            Self::WatchdogExited => "watchdog",
        }
    }
}

impl fmt::Display for Resignation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Requested => "SIGUSR1 or POST /resign has arrived",
            Self::Unhealthy => "the app fails its health check",
            Self::NotPolled => "the app has not polled for --poll-timeout",
            Self::MaximumHold => "this candidate has been the leader for --maximum-hold",
            Self::PromotionFailed => "--on-elected has not succeeded",
            Self::WatchdogExited => "the watchdog has exited",
        })
    }
}
