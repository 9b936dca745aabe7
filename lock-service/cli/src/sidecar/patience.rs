//! How long a sidecar keeps the lock for an app that it has not managed to stop.
//!
//! If it resigns, two apps may be active. If it never does, a dead app, whose `--on-lost` may well fail, has no successor.

use super::health::Life;

#[derive(Debug, Clone, Copy)]
pub(super) struct Facts {
    pub(super) app: Life,
    /// Whether an attempt has failed. Otherwise the first one is still running.
    pub(super) has_failed: bool,
    pub(super) holds_lock: bool,
    /// Whether the sidecar has been told to exit.
    pub(super) is_exiting: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Patience {
    Unlimited,
    OneTtl,
    Exhausted,
}

pub(super) fn patience(facts: Facts) -> Patience {
    match facts.app {
        Life::Alive if facts.holds_lock && !facts.is_exiting => Patience::Unlimited,
        Life::Dead if facts.has_failed => Patience::Exhausted,
        _ => Patience::OneTtl,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_living_app_keeps_the_lock_for_ever() {
        for (app, has_failed, holds_lock, is_exiting, expected) in [
            (Life::Alive, true, true, false, Patience::Unlimited),
            (Life::Alive, false, true, false, Patience::Unlimited),
            (Life::Alive, true, true, true, Patience::OneTtl),
            (Life::Alive, true, false, false, Patience::OneTtl),
            (Life::Unknown, true, true, false, Patience::OneTtl),
            (Life::Dead, false, true, false, Patience::OneTtl),
            (Life::Dead, true, true, false, Patience::Exhausted),
        ] {
            let facts = Facts {
                app,
                has_failed,
                holds_lock,
                is_exiting,
            };
            assert_eq!(patience(facts), expected, "{facts:?}");
        }
    }
}
