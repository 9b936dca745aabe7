//! Decides which kind of fault comes next, without clock or IO.
//!
//! The kinds take turns in a random order, and two can be active at once. But one fault can prevent another: the clock
//! of a dead node does not jump. So a kind that has been tried, and has never taken effect, gets a healthy cluster
//! until it has: no other fault is active, and no node is starting.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use itertools::Itertools;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use super::Fault;

const MAX_ACTIVE_FAULTS: usize = 2;
/// How many later faults may overtake a queued fault that is incompatible with the active faults.
const MAX_OVERTAKES: usize = 2;
/// After so many turns without effect, a run no longer goes on for this kind.
const MAX_FAILED_TURNS: usize = 4;
/// A run may have time for only one kind of a group, and these find the most. So they come first, and get a healthy
/// cluster: a node that is down sees no jump, and deposes no leader.
const FIRST_OF_GROUP: [Fault; 2] = [Fault::ClockJump, Fault::PauseLeader];

#[derive(Default)]
pub(super) struct Schedule {
    kinds: Vec<Fault>,
    /// The faults and groups that a valid run needs. They have their turn before the others.
    expected: Vec<String>,
    queue: VecDeque<Fault>,
    /// How many faults have overtaken the first fault of the queue.
    overtaken: usize,
    installed: BTreeSet<Fault>,
    failed_turns: BTreeMap<Fault, usize>,
    /// A fault that was left half done.
    unfinished: Option<Fault>,
    /// Whether a member runs, and does not serve yet.
    pub(super) is_node_starting: bool,
}

impl Schedule {
    pub(super) fn new(kinds: &[Fault], expected: &[String]) -> Self {
        Schedule {
            kinds: kinds.to_vec(),
            expected: expected.to_vec(),
            ..Schedule::default()
        }
    }

    /// Removes from the queue the first fault that can run beside the active faults.
    pub(super) fn take_next(&mut self, active: &[Fault], rng: &mut StdRng) -> Option<Fault> {
        if active.len() >= MAX_ACTIVE_FAULTS {
            return None;
        }
        if self.queue.is_empty() {
            self.queue = self.shuffle_kinds(rng);
        }
        let at = self.queue.iter().position(|it| self.fits(*it, active))?;
        if at == 0 {
            self.overtaken = 0;
        } else if self.overtaken < MAX_OVERTAKES && !self.runs_alone(self.queue[0]) {
            self.overtaken += 1;
        } else {
            // Otherwise a fault that is compatible with few others might never run.
            return None;
        }
        self.queue.remove(at)
    }

    /// Returns a kind that a valid run still needs, and that can run beside the active faults.
    pub(super) fn find_missing(&self, active: &[Fault]) -> Option<Fault> {
        self.list_missing().find(|kind| self.fits(*kind, active))
    }

    /// Returns the kinds that a valid run still needs, those with the fewest failed turns first.
    pub(super) fn list_missing(&self) -> impl Iterator<Item = Fault> {
        let is_missing = |name: &&String| !self.installed.iter().any(|it| it.has_name(name));
        let failed_turns = |kind: &Fault| self.failed_turns.get(kind).copied().unwrap_or(0);
        self.expected
            .iter()
            .filter(is_missing)
            .flat_map(|name| self.kinds.iter().copied().filter(|it| it.has_name(name)))
            .filter(|kind| failed_turns(kind) < MAX_FAILED_TURNS)
            .sorted_by_key(failed_turns)
    }

    /// Notes that a fault is over. If it was the first of its kind and has had no effect, the kind comes again at once.
    pub(super) fn end_turn(&mut self, kind: Fault, is_installed: bool) {
        if is_installed {
            self.installed.insert(kind);
        } else if !self.has_installed(kind) {
            let turns = self.failed_turns.entry(kind).or_default();
            *turns += 1;
            if *turns == 1 && self.queue.front() != Some(&kind) {
                self.queue.push_front(kind);
            }
        }
    }

    /// Gives each kind its further turns again: some fail only because the planned time is nearly over.
    pub(super) fn begin_overtime(&mut self) {
        self.failed_turns.values_mut().for_each(|turns| *turns = 1);
    }

    /// Another fault may have kept this one from finishing, so it continues at once, and alone.
    pub(super) fn set_unfinished(&mut self, unfinished: Option<Fault>) {
        if let (None, Some(kind)) = (self.unfinished, unfinished) {
            self.queue.push_front(kind);
        }
        self.unfinished = unfinished;
    }

    pub(super) fn has_installed(&self, kind: Fault) -> bool {
        self.installed.contains(&kind)
    }

    fn runs_alone(&self, kind: Fault) -> bool {
        let is_fragile = FIRST_OF_GROUP.contains(&kind) || self.failed_turns.contains_key(&kind);
        self.unfinished == Some(kind) || is_fragile && !self.has_installed(kind)
    }

    fn fits(&self, kind: Fault, active: &[Fault]) -> bool {
        // The new member of an unfinished replacement may serve only when that is finished.
        if self.is_node_starting && self.runs_alone(kind) && self.unfinished.is_none() {
            return false;
        }
        let is_compatible = |other: &Fault| {
            kind.class().is_compatible_with(other.class())
                && !self.runs_alone(kind)
                && !self.runs_alone(*other)
        };
        active.len() < MAX_ACTIVE_FAULTS && active.iter().all(is_compatible)
    }

    /// Every group occurs once before any group occurs twice. In each round, the expected kinds come first.
    fn shuffle_kinds(&self, rng: &mut StdRng) -> VecDeque<Fault> {
        let mut kinds = self.kinds.clone();
        kinds.shuffle(rng);
        for first in FIRST_OF_GROUP {
            let earliest = kinds.iter().position(|it| it.group() == first.group());
            if let Some((earliest, at)) = earliest.zip(kinds.iter().position(|it| *it == first)) {
                kinds.swap(earliest, at);
            }
        }
        let is_expected = |kind: &Fault| self.expected.iter().any(|name| kind.has_name(name));
        let mut rounds: BTreeMap<&str, usize> = BTreeMap::new();
        let order = kinds
            .into_iter()
            .map(|kind| {
                let round = rounds.entry(kind.group()).or_default();
                *round += 1;
                (*round, kind)
            })
            .sorted_by_key(|(round, kind)| (*round, !is_expected(kind)));
        order.map(|(_, kind)| kind).collect()
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::Fault::{
        ClockJump, KillAll, KillOne, PartitionOne, PauseLeader, PauseOne, Transfer,
    };
    use super::*;

    #[test]
    fn shuffle_kinds_repeats_no_group_early() {
        let schedule = Schedule::new(Fault::ALL, &["kill".to_owned()]);
        let order = |seed| schedule.shuffle_kinds(&mut StdRng::seed_from_u64(seed));
        assert_eq!(order(3), order(3));
        assert_ne!(order(3), order(4));
        let groups: BTreeSet<&str> = Fault::ALL.iter().map(|fault| fault.group()).collect();
        let order = order(3);
        assert_eq!(order.len(), Fault::ALL.len());
        assert_eq!(order[0].group(), "kill");
        let first = order.iter().take(groups.len());
        assert!(first.map(|fault| fault.group()).all_unique());
    }

    #[test]
    fn a_kind_without_effect_comes_again_alone() {
        let rng = &mut StdRng::seed_from_u64(1);
        let mut schedule = Schedule::new(&[Transfer, KillOne, PartitionOne], &[]);
        schedule.end_turn(Transfer, false);
        assert_eq!(schedule.take_next(&[KillOne], rng), None);
        assert_eq!(schedule.take_next(&[], rng), Some(Transfer));
        assert_eq!(schedule.take_next(&[Transfer], rng), None);
        schedule.end_turn(Transfer, true);
        assert!(schedule.take_next(&[Transfer], rng).is_some());
    }

    #[test]
    fn the_first_pause_hits_the_leader_when_no_node_is_starting() {
        for seed in 0..10 {
            let rng = &mut StdRng::seed_from_u64(seed);
            let mut schedule = Schedule::new(&[PauseOne, PauseLeader], &[]);
            schedule.is_node_starting = true;
            assert_eq!(schedule.take_next(&[], rng), None, "{seed}");
            schedule.is_node_starting = false;
            assert_eq!(schedule.take_next(&[], rng), Some(PauseLeader), "{seed}");
        }
    }

    #[test]
    fn an_expected_kind_is_missing_until_it_takes_effect_or_is_given_up() {
        let expected = ["kill", "clock-jump"].map(String::from);
        let mut schedule = Schedule::new(&[KillOne, KillAll, ClockJump, PartitionOne], &expected);
        assert_eq!(schedule.find_missing(&[]), Some(KillOne));
        schedule.end_turn(KillAll, true);
        for _ in 0..MAX_FAILED_TURNS {
            assert_eq!(schedule.find_missing(&[]), Some(ClockJump));
            schedule.end_turn(ClockJump, false);
        }
        assert_eq!(schedule.find_missing(&[]), None);
    }
}
