//! Decides snapshot isolation where the reads do not show the order of appends.
//!
//! Of two transactions that append to the same list, one must commit before the other takes its snapshot. If nobody
//! read their appends, either may be first. So this module searches for a schedule: an order of all snapshots and
//! commits that obeys the known dependencies, and in which no two such writers overlap. The problem is NP-complete
//! (Biswas and Enea, 2019), so the search has a limit.

use std::collections::VecDeque;

use rustc_hash::FxHashMap;

/// Transactions, numbered from 0, and what is known about their order.
pub(super) struct Schedules {
    /// For each moment, the moments that must come after it. See [`snapshot`] and [`commit`].
    later: Vec<Vec<usize>>,
    /// For each transaction, the lists in which it has appends that nobody read.
    unread: Vec<Vec<usize>>,
    /// The work of one pass over all moments and dependencies.
    size: u64,
}

/// Two transactions that both append to `list`.
#[derive(Clone, Copy)]
pub(super) struct Conflict {
    pub(super) list: usize,
    pub(super) writers: [usize; 2],
}

pub(super) enum Answer {
    Possible,
    /// Neither of these two writers can commit before the snapshot of the other.
    Overlap(Conflict),
    /// Each pair of writers can be kept apart, but not all pairs at once.
    Impossible,
}

/// The search has used all its steps.
pub(super) struct OutOfSteps;

fn snapshot(transaction: usize) -> usize {
    2 * transaction
}

fn commit(transaction: usize) -> usize {
    2 * transaction + 1
}

impl Schedules {
    pub(super) fn new(unread: Vec<Vec<usize>>) -> Self {
        let later = (0..unread.len()).flat_map(|it| [vec![commit(it)], Vec::new()]);
        Schedules {
            later: later.collect(),
            size: unread.iter().map(|lists| 2 + lists.len() as u64).sum(),
            unread,
        }
    }

    /// Records that `first` committed before `second` took its snapshot.
    pub(super) fn add_visible(&mut self, first: usize, second: usize) {
        self.later[commit(first)].push(snapshot(second));
        self.size += 1;
    }

    /// Records that `reader` took its snapshot before `writer` committed.
    pub(super) fn add_missed(&mut self, reader: usize, writer: usize) {
        self.later[snapshot(reader)].push(commit(writer));
        self.size += 1;
    }

    /// Searches depth first, and subtracts its work from `steps`. Each choice puts one writer before another.
    pub(super) fn search(&mut self, steps: &mut u64) -> Result<Answer, OutOfSteps> {
        // The choices so far: the order of two writers, and whether the other order is still to be tried.
        let mut choices: Vec<([usize; 2], bool)> = Vec::new();
        loop {
            let Some(conflicts) = self.schedule(steps)? else {
                return Ok(Answer::Impossible);
            };
            // Continue with the conflict that leaves the fewest orders.
            let mut best: Option<(Conflict, Vec<[usize; 2]>)> = None;
            for conflict in conflicts {
                let orders = self.find_possible_orders(conflict, steps)?;
                let is_dead_end = orders.is_empty();
                if best.as_ref().is_none_or(|(_, of)| orders.len() < of.len()) {
                    best = Some((conflict, orders));
                }
                if is_dead_end {
                    break;
                }
            }
            let Some((conflict, orders)) = best else {
                return Ok(Answer::Possible);
            };
            let choice = match orders.first() {
                Some(order) => Some((*order, orders.len() > 1)),
                None if choices.is_empty() => return Ok(Answer::Overlap(conflict)),
                None => self.take_back(&mut choices),
            };
            let Some(choice @ ([first, second], _)) = choice else {
                return Ok(Answer::Impossible);
            };
            self.later[commit(first)].push(snapshot(second));
            choices.push(choice);
        }
    }

    /// Undoes choices up to the last one that has an alternative, and returns this alternative.
    fn take_back(&mut self, choices: &mut Vec<([usize; 2], bool)>) -> Option<([usize; 2], bool)> {
        loop {
            let ([first, second], has_alternative) = choices.pop()?;
            self.later[commit(first)].pop();
            if has_alternative {
                return Some(([second, first], false));
            }
        }
    }

    fn find_possible_orders(
        &self,
        conflict: Conflict,
        steps: &mut u64,
    ) -> Result<Vec<[usize; 2]>, OutOfSteps> {
        let [one, other] = conflict.writers;
        let mut orders = Vec::new();
        for [first, second] in [[other, one], [one, other]] {
            *steps = steps.checked_sub(self.size).ok_or(OutOfSteps)?;
            if self.find_path(second, first).is_none() {
                orders.push([first, second]);
            }
        }
        Ok(orders)
    }

    /// Shows why `from` took its snapshot before `to` committed: the dependencies that lead from one to the other, each
    /// as two transactions and whether the first missed the second. `None` if nothing demands this order.
    pub(super) fn find_path(&self, from: usize, to: usize) -> Option<Vec<(usize, usize, bool)>> {
        let mut came_from = vec![None; self.later.len()];
        let mut queue = VecDeque::from([snapshot(from)]);
        while came_from[commit(to)].is_none() {
            let moment = queue.pop_front()?;
            for next in &self.later[moment] {
                if came_from[*next].is_none() {
                    came_from[*next] = Some(moment);
                    queue.push_back(*next);
                }
            }
        }
        let (mut path, mut moment) = (Vec::new(), commit(to));
        while moment != snapshot(from) {
            let before = came_from[moment]?;
            if before / 2 != moment / 2 {
                path.push((before / 2, moment / 2, before == snapshot(before / 2)));
            }
            moment = before;
        }
        path.reverse();
        Some(path)
    }

    /// Builds one schedule that commits early and avoids overlaps where it can. Returns the writers that overlap in it,
    /// or `None` if the dependencies contradict each other.
    fn schedule(&self, steps: &mut u64) -> Result<Option<Vec<Conflict>>, OutOfSteps> {
        *steps = steps.checked_sub(self.size).ok_or(OutOfSteps)?;
        let mut waits_for = vec![0_usize; self.later.len()];
        for moment in self.later.iter().flatten() {
            waits_for[*moment] += 1;
        }
        let mut ready: VecDeque<usize> = (0..waits_for.len())
            .filter(|moment| waits_for[*moment] == 0)
            .collect();
        // For each list, its writers that have taken their snapshot and have not committed.
        let mut running: FxHashMap<usize, Vec<usize>> = FxHashMap::default();
        let (mut conflicts, mut done) = (Vec::new(), 0);
        loop {
            let is_free = |list| running.get(list).is_none_or(Vec::is_empty);
            let harmless = ready.iter().position(|moment| {
                *moment == commit(moment / 2) || self.unread[moment / 2].iter().all(is_free)
            });
            let looked_at = harmless.unwrap_or(ready.len()) as u64;
            *steps = steps.checked_sub(looked_at).ok_or(OutOfSteps)?;
            let Some(moment) = ready.remove(harmless.unwrap_or(0)) else {
                return Ok((done == self.later.len()).then_some(conflicts));
            };
            done += 1;
            let transaction = moment / 2;
            for list in &self.unread[transaction] {
                let others = running.entry(*list).or_default();
                if moment == commit(transaction) {
                    others.retain(|other| *other != transaction);
                    continue;
                }
                conflicts.extend(others.last().map(|other| Conflict {
                    list: *list,
                    writers: [*other, transaction],
                }));
                others.push(transaction);
            }
            for next in &self.later[moment] {
                waits_for[*next] -= 1;
                match waits_for[*next] {
                    0 if *next == commit(next / 2) => ready.push_front(*next),
                    0 => ready.push_back(*next),
                    _ => {}
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use itertools::Itertools;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// Small histories hardly ever make the search take a choice back, so this test builds such problems directly.
    #[test]
    fn search_agrees_with_trying_all_choices() {
        const PAIRS: usize = 4;
        let mut found = [0; 3];
        for seed in 0..5_000 {
            let mut rng = StdRng::seed_from_u64(seed);
            // Transactions `2 * list` and `2 * list + 1` append to `list`.
            let mut schedules = Schedules::new((0..2 * PAIRS).map(|it| vec![it / 2]).collect());
            for (reader, writer) in (0..2 * PAIRS).cartesian_product(0..2 * PAIRS) {
                if reader != writer && rng.random_bool(0.35) {
                    schedules.add_missed(reader, writer);
                }
            }
            let is_possible = (0..1 << PAIRS).any(|choices: usize| {
                let mut later = schedules.later.clone();
                for list in 0..PAIRS {
                    let first = 2 * list + (choices >> list & 1);
                    later[commit(first)].push(snapshot(first ^ 1));
                }
                has_no_cycle(&later)
            });
            let answer = match schedules.search(&mut { u64::MAX }) {
                Ok(Answer::Possible) => 0,
                Ok(Answer::Overlap(_)) => 1,
                Ok(Answer::Impossible) => 2,
                Err(OutOfSteps) => panic!("seed {seed}"),
            };
            assert_eq!(answer == 0, is_possible, "seed {seed}");
            found[answer] += 1;
        }
        assert!(found.iter().all(|count| *count > 100), "{found:?}");
    }

    fn has_no_cycle(later: &[Vec<usize>]) -> bool {
        let mut left = (0..later.len()).collect_vec();
        while let Some(last) = left
            .iter()
            .position(|it| later[*it].iter().all(|next| !left.contains(next)))
        {
            left.remove(last);
        }
        left.is_empty()
    }
}
