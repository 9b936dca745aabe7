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
    /// A call, and its round trip.
    Moment(Call, usize),
    /// Also has the member, because two with the same role can differ: only one of two waiters wins.
    MomentOfMember(Call, usize, usize),
}

/// Returns the cast, the role, the fault and the duration. A trial without a fault has no parts.
fn main_parts(trial: Trial) -> Option<[Part; 4]> {
    let fault = trial.fault?;
    Some([
        Part::Cast(trial.cast),
        Part::Role(trial.cast.roles[fault.member]),
        Part::Fault(fault.kind),
        Part::Duration(trial.length),
    ])
}

/// Groups the combinations of a trial by their priority.
fn combine(trial: Trial) -> Option<[Vec<Vec<Part>>; 3]> {
    let (main @ [.., kind, duration], fault) = (main_parts(trial)?, trial.fault?);
    let moment = Part::Moment(fault.call, fault.round_trip);
    let of_member = Part::MomentOfMember(fault.call, fault.round_trip, fault.member);
    // Most bugs need a certain fault at a certain moment. The smallest casts are the quickest, and hide the least.
    let mut in_duel = vec![
        vec![moment, kind],
        vec![moment, duration],
        vec![moment, kind, duration],
    ];
    in_duel.retain(|_| trial.cast.is_duel());
    Some([
        main.into_iter().combinations(2).collect(),
        in_duel,
        main.into_iter()
            .chain([of_member])
            .combinations(3)
            .collect(),
    ])
}

/// Counts the different pairs of cast, role, fault and duration.
pub(super) fn count_pairs(trials: impl Iterator<Item = Trial>) -> usize {
    let pairs = trials
        .filter_map(main_parts)
        .flat_map(|it| it.into_iter().combinations(2));
    pairs.unique().count()
}

/// The result of [`combine`], as indexes of [`Uses::counts`].
pub(super) struct Combinations([Vec<usize>; 3]);

#[derive(Default)]
pub(super) struct Uses {
    indexes: HashMap<Vec<Part>, usize>,
    counts: Vec<usize>,
}

impl Uses {
    pub(super) fn combinations(&mut self, trial: Trial) -> Combinations {
        let groups = combine(trial).unwrap_or_default();
        Combinations(groups.map(|group| group.into_iter().map(|it| self.index(it)).collect()))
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
