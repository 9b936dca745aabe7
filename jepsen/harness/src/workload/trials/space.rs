//! Generates all trials.

use std::time::Duration;

use derive_more::Display;
use itertools::{Itertools, iproduct};
use jepsen_checker::lock_operation::Mode;
use strum::VariantArray;

use crate::system::Feature;
use Role::{Dead, Holder, Quitter, Reader, Rival, Waiter, WaitingReader};

/// Later round trips of a call get no trials.
const MAX_ROUND_TRIPS: usize = 8;
/// The handbook recommends this timeout. A client that multiplexes its requests may notice a lost one no sooner.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The members of a cast arrive in this order.
const CASTS: [&[Role]; 11] = [
    &[Holder, Rival],
    &[Holder, Waiter],
    &[Dead, Rival, Rival],
    &[Dead, Waiter, Waiter],
    &[Holder, Waiter, Waiter],
    &[Holder, Quitter, Waiter],
    &[Holder, Holder, Waiter, Waiter],
    &[Reader, Waiter],
    &[Reader, Reader, Rival],
    &[Holder, WaitingReader, Waiter],
    &[Holder, WaitingReader, WaitingReader],
];

#[derive(Clone, Copy, Debug, strum::Display, PartialEq, Eq, Hash)]
#[strum(serialize_all = "kebab-case")]
pub(super) enum Role {
    Holder,
    Reader,
    /// A holder that is killed.
    Dead,
    /// Retries an acquire that does not wait.
    Rival,
    Waiter,
    WaitingReader,
    /// A waiter that times out.
    Quitter,
}

impl Role {
    pub(super) fn waits(self) -> bool {
        matches!(self, Waiter | WaitingReader | Quitter)
    }

    fn reads(self) -> bool {
        matches!(self, Reader | WaitingReader)
    }
}

/// What a member does, in order. `Enqueue`, `Wait` and `Wake` are the parts of an acquire that waits.
#[derive(
    Clone, Copy, Debug, strum::Display, PartialEq, Eq, Hash, PartialOrd, Ord, VariantArray,
)]
#[strum(serialize_all = "kebab-case")]
pub(super) enum Call {
    Acquire,
    Enqueue,
    Wait,
    Wake,
    Renew,
    Hold,
    Release,
}

impl Call {
    /// An idle member has only one moment, which is no round trip.
    pub(super) fn is_idle(self) -> bool {
        matches!(self, Call::Wait | Call::Hold)
    }
}

#[derive(Clone, Copy, Debug, strum::Display, PartialEq, Eq, Hash, VariantArray)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum FaultKind {
    Pause,
    Delay,
    Disconnect,
    /// Resets one connection, after its request has taken effect.
    Reset,
    /// Resets each connection that carries one request, so that its retries fail too.
    ResetRetries,
    Kill,
    KillServer,
    RestartServer,
}

impl FaultKind {
    pub(super) fn hits_server(self) -> bool {
        matches!(self, Self::KillServer | Self::RestartServer)
    }
}

/// How long the fault lasts, or the holds of a trial without a fault.
#[derive(Clone, Copy, Debug, strum::Display, PartialEq, Eq, Hash, VariantArray)]
#[strum(serialize_all = "kebab-case")]
pub(super) enum Length {
    /// Below the TTL. Earlier holders release during the fault, and new ones after it.
    Short,
    /// Above the TTL. The other members release after the fault.
    Long,
    /// Above the TTL. The other members release during the fault.
    LongFree,
}

#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, Hash)]
#[display("{}{}", if *is_semaphore { "semaphore:" } else { "" }, roles.iter().join(","))]
pub(super) struct Cast {
    pub(super) roles: &'static [Role],
    is_semaphore: bool,
}

impl Cast {
    /// How many members hold the lock from the start.
    pub(super) fn holders(self) -> usize {
        let holds = |role: &&Role| matches!(role, Holder | Reader | Dead);
        self.roles.iter().filter(holds).count()
    }

    pub(super) fn mode(self, role: Role) -> Mode {
        let limit = Some(self.holders() as u64);
        match (self.is_semaphore, role.reads()) {
            (true, _) => Mode::Permits { permits: 1, limit },
            (false, true) => Mode::Shared,
            (false, false) => Mode::Exclusive,
        }
    }

    fn is_possible(self, features: &[Feature]) -> bool {
        let has = |feature| features.contains(&feature);
        let reads = self.roles.iter().any(|it| it.reads());
        let has_modes = match (self.is_semaphore, reads) {
            (true, _) => has(Feature::Permits) && !reads,
            (false, true) => has(Feature::Shared),
            (false, false) => self.holders() == 1,
        };
        has_modes && (has(Feature::Wait) || !self.roles.iter().any(|it| it.waits()))
    }

    /// Leaves out the calls that a smaller cast has too, and holds that nobody contends for.
    fn has_trials_of(self, member: usize, call: Call) -> bool {
        let acquires = match call {
            Call::Acquire => !self.roles[member].waits(),
            Call::Enqueue | Call::Wait | Call::Wake => self.roles[member].waits(),
            Call::Renew | Call::Hold | Call::Release => return member == 0 && self.is_duel(),
        };
        acquires && (member > 0 || self.is_duel())
    }

    /// Whether one member contends with the first holders.
    pub(super) fn is_duel(self) -> bool {
        self.roles.len() == self.holders() + 1
    }
}

/// `member` counts from 0, and `round_trip` from 1.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, Hash)]
#[display("{}.{call}.{round_trip}/{kind}", member + 1)]
pub(super) struct Fault {
    pub(super) member: usize,
    pub(super) call: Call,
    pub(super) round_trip: usize,
    pub(super) kind: FaultKind,
}

/// Displayed as its name: `holder,rival/1.release.2/delay-long`.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, Hash)]
#[display("{cast}/{}-{length}", fault.map_or("healthy".to_owned(), |it| it.to_string()))]
pub(crate) struct Trial {
    pub(super) cast: Cast,
    pub(super) fault: Option<Fault>,
    pub(super) length: Length,
}

impl Trial {
    /// All trials that a lock with these features can have. Most locks make too few round trips for many of them.
    pub(crate) fn all(features: &[Feature], kinds: &[FaultKind]) -> Vec<Trial> {
        let renews = features.contains(&Feature::Renew) || features.contains(&Feature::AutoRenew);
        let mut trials = Vec::new();
        for (is_semaphore, roles) in iproduct!([false, true], CASTS) {
            let cast = Cast {
                roles,
                is_semaphore,
            };
            let faults = iproduct!(0..roles.len(), Call::VARIANTS, 1..=MAX_ROUND_TRIPS, kinds)
                .map(|(member, &call, round_trip, &kind)| Fault {
                    member,
                    call,
                    round_trip,
                    kind,
                })
                .filter(|it| cast.has_trials_of(it.member, it.call))
                .filter(|it| renews || it.call != Call::Renew);
            for (fault, &length) in iproduct!(faults.map(Some).chain([None]), Length::VARIANTS) {
                use FaultKind::{Delay, Disconnect, Pause, Reset, ResetRetries};
                let needs_traffic =
                    |it: Fault| it.round_trip > 1 || matches!(it.kind, Reset | ResetRetries);
                let is_distinct = match fault {
                    Some(it) if it.call.is_idle() && needs_traffic(it) => false,
                    _ if length == Length::Short => true,
                    Some(it) if it.kind.hits_server() => length == Length::Long,
                    Some(it) => matches!(it.kind, Pause | Delay | Disconnect),
                    None => {
                        length == Length::Long && renews && (cast.is_duel() || roles[0] == Dead)
                    }
                };
                trials.extend(is_distinct.then_some(Trial {
                    cast,
                    fault,
                    length,
                }));
            }
        }
        trials.retain(|it| it.cast.is_possible(features));
        trials
    }

    /// One more client than the cast has members tries to take the lock while it is held.
    pub(crate) fn clients(self) -> usize {
        self.cast.roles.len() + 1
    }

    pub(crate) fn is_long(self) -> bool {
        self.length != Length::Short
    }

    pub(crate) fn hits_server(self) -> bool {
        self.fault.is_some_and(|it| it.kind.hits_server())
    }

    pub(crate) fn hits_holder(self) -> bool {
        self.fault
            .is_some_and(|it| matches!(it.call, Call::Renew | Call::Hold))
    }

    /// Whether the fault can outlast its end, because the client takes an unknown time to reconnect.
    pub(crate) fn disconnects(self) -> bool {
        self.hits_server() || self.fault.map(|it| it.kind) == Some(FaultKind::Disconnect)
    }

    /// How much later than usual a client may react, because it waits for the response to a lost request.
    pub(crate) fn response_timeout(self) -> Duration {
        let resets = |it: Fault| matches!(it.kind, FaultKind::Reset | FaultKind::ResetRetries);
        RESPONSE_TIMEOUT * u32::from(self.disconnects() || self.fault.is_some_and(resets))
    }

    /// Whether a release must pass the lock on at once. After other faults, a request that its client has given up on
    /// may hold the lock until it expires.
    pub(crate) fn expects_handoff(self) -> bool {
        let is_harmless = |it: Fault| it.kind == FaultKind::Pause && it.call != Call::Acquire;
        !self.is_long() && self.cast.roles[0] != Dead && self.fault.is_none_or(is_harmless)
    }

    /// Whether the dead holder first renews its lock many times.
    pub(crate) fn has_old_holder(self) -> bool {
        self.fault.is_none() && self.is_long() && self.cast.roles[0] == Dead
    }

    /// The trial whose dead holder shows how soon the lock of this one's old holder should become free.
    pub(crate) fn control(self) -> Option<Trial> {
        self.baseline().filter(|_| self.has_old_holder())
    }

    /// The trial without a fault that counts the round trips for this one, or with which its old holder is compared.
    /// Only a long hold has background renewals.
    pub(crate) fn baseline(self) -> Option<Trial> {
        let length = match self.fault.map(|it| it.call) {
            None if !self.has_old_holder() => return None,
            Some(Call::Renew) => Length::Long,
            _ => Length::Short,
        };
        Some(Trial {
            fault: None,
            length,
            ..self
        })
    }

    /// Whether one outage of the server can be the fault of both trials.
    pub(super) fn shares_outage(self, other: Trial) -> bool {
        let outage = |it: Trial| (it.fault.map(|it| it.kind), it.length);
        self.hits_server() && outage(self) == outage(other)
    }

    /// Whether the moment of the fault comes only after the dead holder's TTL.
    pub(super) fn is_after_expiry(self) -> bool {
        let is_late = |it: Fault| !matches!(it.call, Call::Enqueue | Call::Wait);
        self.cast.roles[0] == Dead && self.fault.is_some_and(is_late)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_trial_has_a_name_of_its_own_and_a_baseline() {
        for features in [Feature::ALL, &[Feature::Lock]] {
            let trials = Trial::all(features, FaultKind::VARIANTS);
            assert!(trials.iter().map(Trial::to_string).all_unique());
            let mut baselines = trials.iter().filter_map(|it| it.baseline()).dedup();
            assert!(baselines.all(|it| trials.contains(&it)));
        }
    }
}
