//! Counts which combinations of their parts the trials have had, so that the next trial can add the most new ones.

use std::collections::HashMap;

use itertools::Itertools;

use super::space::{Call, Cast, FaultKind, Length, Role, Trial};

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Part {
    Cast(Cast),
    /// The role of the member that the fault hits.
    Role(Role),
    Fault(FaultKind),
    Duration(Length),
    /// The member, its call, and the round trip.
    Moment(usize, Call, usize),
}

/// Returns all parts but the moment. A trial without a fault has none.
fn main_parts(trial: Trial) -> Vec<Part> {
    trial.fault.map_or_else(Vec::new, |fault| {
        vec![
            Part::Cast(trial.cast),
            Part::Role(trial.cast.roles[fault.member]),
            Part::Fault(fault.kind),
            Part::Duration(trial.length),
        ]
    })
}

/// Counts the different pairs of cast, role, fault and duration.
pub(super) fn count_pairs(trials: impl Iterator<Item = Trial>) -> usize {
    let pairs = trials.flat_map(|it| main_parts(it).into_iter().combinations(2));
    pairs.unique().count()
}

/// The combinations of one trial, as indexes of [`Uses::counts`]. The groups are in the order of their priority: the pairs
/// of the main parts, all pairs, and all triples.
pub(super) struct Combinations([Vec<usize>; 3]);

#[derive(Default)]
pub(super) struct Uses {
    indexes: HashMap<Vec<Part>, usize>,
    counts: Vec<usize>,
}

impl Uses {
    pub(super) fn combinations(&mut self, trial: Trial) -> Combinations {
        let main = main_parts(trial);
        let moment = trial
            .fault
            .map(|it| Part::Moment(it.member, it.call, it.round_trip));
        let all = main.iter().copied().chain(moment).collect_vec();
        let groups = [(&main, 2), (&all, 2), (&all, 3)].map(|(parts, size)| {
            let combinations = parts.iter().copied().combinations(size);
            combinations.map(|it| self.index(it)).collect()
        });
        Combinations(groups)
    }

    fn index(&mut self, combination: Vec<Part>) -> usize {
        *self.indexes.entry(combination).or_insert_with(|| {
            self.counts.push(0);
            self.counts.len() - 1
        })
    }

    /// Counts the unused combinations of each group.
    pub(super) fn count_new(&self, combinations: &Combinations) -> [usize; 3] {
        let count = |group: &Vec<usize>| group.iter().filter(|it| self.counts[**it] == 0).count();
        combinations.0.each_ref().map(count)
    }

    pub(super) fn add(&mut self, trial: Trial) {
        for index in self.combinations(trial).0.concat() {
            self.counts[index] += 1;
        }
    }

    /// Undoes [`Self::add`], for a run that has missed its fault.
    pub(super) fn remove(&mut self, trial: Trial) {
        for index in self.combinations(trial).0.concat() {
            self.counts[index] -= 1;
        }
    }
}
