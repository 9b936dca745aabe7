//! Decides which trial runs next, without clock or IO.

use std::cmp::Reverse;
use std::collections::HashSet;

use super::combinations::{Combinations, Uses, count_pairs};
use super::space::{Fault, Trial};
use super::stage::Member;
use super::{Played, REPETITIONS};
use crate::run_directory::TrialCount;

/// No other trial can run during a fault of the server, so those faults come after this share of the search's time.
const SHARE_OF_CLIENT_FAULTS: f64 = 0.55;

/// The trials that are left, and what has become of the others.
#[derive(Default)]
pub(crate) struct Agenda {
    ready: Vec<(Trial, Combinations)>,
    /// These wait for their baseline.
    blocked: Vec<Trial>,
    repeats: Vec<Trial>,
    is_replay: bool,
    uses: Uses,
    pub(crate) played: Vec<Played>,
    /// Each failure of a trial, and whether the tester was starved.
    failures: Vec<(Trial, bool)>,
    failed_checks: HashSet<&'static str>,
    /// The trials that have started, and those among them that ran to their end with their fault.
    started: HashSet<Trial>,
    covered: HashSet<Trial>,
}

impl Agenda {
    /// Of two trials that add equally much, the earlier one runs first.
    pub(crate) fn new(trials: &[Trial]) -> Self {
        let mut agenda = Agenda::default();
        for &trial in trials {
            if trial.baseline().is_some() {
                agenda.blocked.push(trial);
            } else {
                agenda.ready.push((trial, agenda.uses.combinations(trial)));
            }
        }
        agenda
    }

    /// Runs one trial at least once, and again until the time is over.
    pub(crate) fn replay(trial: Trial) -> Self {
        let mut agenda = Agenda {
            is_replay: true,
            repeats: trial.control().into_iter().chain([trial]).collect(),
            ..Agenda::default()
        };
        agenda.ready.push((trial, agenda.uses.combinations(trial)));
        agenda
    }

    pub(crate) fn count(&self) -> TrialCount {
        // Without its baseline, a call is assumed to have one round trip.
        let blocked = self.blocked.iter().copied();
        let possible: HashSet<Trial> = blocked
            .filter(|it| it.fault.is_none_or(|it| it.round_trip == 1))
            .chain(self.ready.iter().map(|it| it.0))
            .chain(self.started.iter().copied())
            .collect();
        TrialCount {
            covered: self.covered.len(),
            total: possible.len(),
            covered_pairs: count_pairs(self.covered.iter().copied()),
            total_pairs: count_pairs(possible.into_iter()),
        }
    }

    /// Whether a failure waits for its repetition, or the repetition is running.
    pub(super) fn is_confirming(&self) -> bool {
        let has_failed = |it: &Played| self.failures.iter().any(|(trial, _)| *trial == it.trial);
        let mut running = self.played.iter().filter(|it| it.end_ns == u64::MAX);
        !self.repeats.is_empty() || running.any(has_failed)
    }

    /// `elapsed` is the share of the search's time that is over. With `beside`, the trial must share that one's outage.
    pub(super) fn peek(&self, elapsed: f64, beside: Option<Trial>) -> Option<Trial> {
        if beside.is_none() && !self.repeats.is_empty() {
            return self.repeats.first().copied();
        }
        let fits = |it: Trial| match beside {
            Some(other) => it.shares_outage(other),
            None => self.blocked.is_empty() || !it.hits_server(),
        };
        let ready = self.ready.iter().filter(|it| elapsed < 1.0 && fits(it.0));
        let best = ready.min_by_key(|(trial, combinations)| {
            let [pairs, moments, triples] = self.uses.count_new(combinations);
            (
                // The trials without a fault unblock the others.
                trial.fault.is_some(),
                trial.hits_server() != (elapsed > SHARE_OF_CLIENT_FAULTS),
                Reverse(pairs),
                // A short pause only reorders events, so only it shows a lost wake-up. It also takes the least time.
                Reverse(moments > 0 && trial.expects_handoff()),
                Reverse([moments, triples]),
                trial.is_long(),
            )
        });
        best.map(|it| it.0)
    }

    pub(super) fn start(&mut self, played: Played) {
        let trial = played.trial;
        // If the run is interrupted, the checks must still know whom the trial has disturbed.
        self.played.push(played);
        self.started.insert(trial);
        self.uses.add(trial);
        self.repeats.retain(|it| *it != trial);
        self.ready.retain(|it| self.is_replay || it.0 != trial);
    }

    pub(super) fn finish(&mut self, outcome: Outcome, failed_check: Option<&'static str>) {
        let (trial, was_starved) = (outcome.played.trial, outcome.played.was_starved);
        self.played.retain(|it| it.lock != outcome.played.lock);
        let is_covered = matches!(outcome.end, End::Covered);
        self.played.push(Played {
            is_covered,
            ..outcome.played
        });
        if is_covered {
            self.covered.insert(trial);
        } else {
            self.uses.remove(trial);
        }
        if matches!(outcome.end, End::NoMoment) && !self.covered.contains(&trial) {
            self.started.remove(&trial);
        }
        let exists = |it: Fault| {
            let round_trips = outcome.members[it.member].round_trips.borrow();
            it.round_trip <= round_trips.get(&it.call).copied().unwrap_or(1)
        };
        if trial.fault.is_none() {
            let unblocked = self
                .blocked
                .extract_if(.., |it| it.baseline() == Some(trial));
            let unblocked = unblocked.filter(|it| it.fault.is_none_or(exists));
            self.ready
                .extend(unblocked.map(|it| (it, self.uses.combinations(it))));
        }
        // A check needs only one proof.
        if failed_check.is_some_and(|it| self.failed_checks.contains(it)) {
            return;
        }
        self.failures
            .extend(failed_check.map(|_| (trial, was_starved)));
        let runs = self.played.iter().filter(|it| it.trial == trial).count();
        let failures = self.failures.iter().filter(|(it, _)| *it == trial);
        let passes = runs - failures.clone().count();
        let certain = failures.filter(|(_, was_starved)| !was_starved).count();
        if certain >= REPETITIONS {
            self.failed_checks.extend(failed_check);
        } else if passes < runs.min(REPETITIONS) && runs < 3 * REPETITIONS {
            self.repeats.push(trial);
        }
    }
}

pub(super) enum End {
    Covered,
    /// The call had fewer round trips than in the baseline.
    NoMoment,
    Incomplete,
}

pub(super) struct Outcome {
    pub(super) played: Played,
    pub(super) members: Vec<Member>,
    pub(super) end: End,
}

#[cfg(test)]
mod tests {
    use strum::VariantArray;

    use super::super::FaultKind;
    use super::*;
    use crate::system::Feature;

    /// Each call has one round trip.
    fn play(agenda: &mut Agenda, trial: Trial, end: End, failed_check: Option<&'static str>) {
        let played = Played::new(trial, agenda.played.len().to_string(), None);
        agenda.start(played.clone());
        let outcome = Outcome {
            played: Played {
                end_ns: 0,
                ..played
            },
            members: trial.cast.roles.iter().map(|_| Member::default()).collect(),
            end,
        };
        agenda.finish(outcome, failed_check);
    }

    #[test]
    fn each_trial_adds_a_pair_until_all_are_covered_even_if_faults_are_missed() {
        let kinds = Vec::from_iter(
            FaultKind::VARIANTS
                .iter()
                .copied()
                .filter(|it| !it.hits_server()),
        );
        let mut agenda = Agenda::new(&Trial::all(
            &[Feature::Wait, Feature::Renew, Feature::Shared],
            &kinds,
        ));
        let mut count = agenda.count();
        for number in 0.. {
            let trial = agenda.peek(0.0, None).unwrap();
            let is_missed = trial.fault.is_some() && number % 5 == 0;
            play(
                &mut agenda,
                trial,
                if is_missed {
                    End::NoMoment
                } else {
                    End::Covered
                },
                None,
            );
            let before = std::mem::replace(&mut count, agenda.count());
            let is_new = count.covered_pairs > before.covered_pairs;
            assert_eq!(is_new, trial.fault.is_some() && !is_missed, "{trial}");
            if count.covered_pairs == count.total_pairs {
                break;
            }
        }
        assert!(count.covered < count.total / 5, "{count:?}");
    }

    #[test]
    fn faults_of_the_server_come_late_and_share_an_outage() {
        let mut agenda = Agenda::new(&Trial::all(&[Feature::Wait], FaultKind::VARIANTS));
        while let Some(baseline) = agenda.peek(0.0, None).filter(|it| it.fault.is_none()) {
            play(&mut agenda, baseline, End::Covered, None);
        }
        assert!(!agenda.peek(0.5, None).unwrap().hits_server());
        let first = agenda.peek(0.6, None).unwrap();
        play(&mut agenda, first, End::Covered, None);
        let second = agenda.peek(0.6, Some(first)).unwrap();
        assert!(second != first && second.shares_outage(first));
        assert!(!agenda.peek(0.6, None).unwrap().shares_outage(first));
        assert_eq!(agenda.peek(1.0, None), None);
    }

    #[test]
    fn a_failure_is_confirmed_even_after_the_time_is_over() {
        let mut agenda = Agenda::new(&Trial::all(&[], &[]));
        let trial = agenda.peek(0.0, None).unwrap();
        for is_confirming in [true, true, false] {
            play(&mut agenda, trial, End::Covered, Some("handoff"));
            assert_eq!(agenda.is_confirming(), is_confirming);
            assert_eq!(agenda.peek(1.0, None), is_confirming.then_some(trial));
        }
    }
}
