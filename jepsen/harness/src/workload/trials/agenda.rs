//! Decides which trial runs next, without clock or IO.

use std::collections::HashSet;

use super::space::{Fault, Trial};
use super::stage::Member;
use super::{Played, REPETITIONS};
use crate::run_directory::TrialCount;

/// The trials that are left, and what has become of the others.
#[derive(Default)]
pub(crate) struct Agenda {
    /// With their ranks.
    ready: Vec<(usize, Trial)>,
    /// These wait for their baseline.
    blocked: Vec<(usize, Trial)>,
    repeats: Vec<Trial>,
    pub(crate) played: Vec<Played>,
    /// Each failure of a trial, and whether the tester was starved.
    failures: Vec<(Trial, bool)>,
    failed_checks: HashSet<&'static str>,
    /// The trials that have started, and those among them that ran to their end with their fault.
    started: HashSet<Trial>,
    covered: HashSet<Trial>,
}

impl Agenda {
    /// Of two trials with the same rank, the earlier one runs first. A single trial needs no baseline.
    pub(crate) fn new(trials: &[Trial]) -> Self {
        let ranked = trials.iter().map(|it| (it.first_rank(), *it));
        let (ready, blocked) = ranked.partition(|(_, it)| it.fault.is_none() || trials.len() == 1);
        Agenda {
            ready,
            blocked,
            ..Agenda::default()
        }
    }

    pub(crate) fn count(&self) -> TrialCount {
        // Without its baseline, a call is assumed to have one round trip.
        let faults = self.blocked.iter().filter_map(|(_, it)| it.fault);
        let left = self.ready.len() + faults.filter(|it| it.round_trip == 1).count();
        TrialCount {
            covered: self.covered.len(),
            total: self.started.len() + left,
        }
    }

    /// `elapsed` is the share of the search's time that is over. Faults of the server run alone, so they come last.
    pub(super) fn peek(&self, elapsed: f64) -> Option<Trial> {
        let ready = self
            .ready
            .iter()
            .filter(|(_, it)| elapsed < 1.0 && (self.blocked.is_empty() || !it.hits_server()));
        let best = ready.min_by_key(|(rank, it)| (it.hits_server() != (elapsed > 0.8), *rank));
        self.repeats.first().or(best.map(|(_, it)| it)).copied()
    }

    pub(super) fn start(&mut self, played: Played) {
        let trial = played.trial;
        // If the run is interrupted, the checks must still know whom the trial has disturbed.
        self.played.push(played);
        self.started.insert(trial);
        self.repeats.retain(|it| *it != trial);
        self.ready.retain(|(_, it)| *it != trial);
        for (rank, other) in self.ready.iter_mut().chain(&mut self.blocked) {
            *rank += other.similarity(trial);
        }
    }

    pub(super) fn finish(&mut self, outcome: Outcome, failed_check: Option<&'static str>) {
        let (trial, was_starved) = (outcome.played.trial, outcome.played.was_starved);
        self.played.retain(|it| it.lock != outcome.played.lock);
        self.played.push(outcome.played);
        if matches!(outcome.end, End::Covered) {
            self.covered.insert(trial);
        } else if matches!(outcome.end, End::NoMoment) && !self.covered.contains(&trial) {
            self.started.remove(&trial);
        }
        let exists = |it: Fault| {
            let round_trips = outcome.members[it.member].round_trips.borrow();
            it.round_trip <= round_trips.get(&it.call).copied().unwrap_or(1)
        };
        if trial.fault.is_none() {
            let unblocked = self
                .blocked
                .extract_if(.., |(_, it)| it.baseline() == Some(trial));
            self.ready
                .extend(unblocked.filter(|(_, it)| it.fault.is_some_and(exists)));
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
