//! Builds a graph of which transaction must have come before which, and finds the cycles in this graph.

use std::collections::VecDeque;

use itertools::Itertools;
use rustc_hash::FxHashMap;

use super::lists::{Lists, anomaly};
use super::{Anomaly, AnomalyKind, MOST_ANOMALIES};
use crate::History;

/// Why transaction A must come before transaction B. Stronger isolation levels forbid cycles of more of these variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd)]
enum Why {
    /// A's append comes before B's append: `ww`.
    Overwritten,
    /// Like `Overwritten`, but the outcome of B is unknown. A read proves that B committed only if no read is dirty.
    PerhapsOverwritten,
    /// B read A's append: `wr`.
    Seen,
    /// A read a list without B's append: `rw`.
    Missed,
    /// A had ended before B began.
    EndedBefore,
}

#[derive(Clone, Copy, Debug)]
struct Edge {
    to: usize,
    why: Why,
    /// The evidence for the edge: the append at index `at` in the order of this list.
    list: usize,
    at: usize,
}

/// A kind of cycle: the last [`Why`] that its edges may have, and whether two `Missed` edges may be adjacent.
type Search = (Why, bool);

/// The searches, from cycles that every isolation level forbids to cycles that only the strongest level forbids.
const SEARCHES: [Search; 5] = [
    (Why::Overwritten, true),
    (Why::Seen, true),
    (Why::Missed, false),
    (Why::Missed, true),
    (Why::EndedBefore, true),
];

/// Finds cycles. No transaction is reported in two cycles, so the number of cycles is meaningful.
pub(super) fn cycles(history: &History, lists: &Lists<'_>) -> Vec<Anomaly> {
    let mut graph = Graph::new(history, lists);
    let mut anomalies = Vec::new();
    for search in SEARCHES {
        let mut found = 0;
        while found < MOST_ANOMALIES {
            let groups = graph.find_cyclic_groups(search);
            if groups.is_empty() {
                break;
            }
            for group in groups {
                let cycle = graph.short_cycle(search, &group);
                if cycle.is_empty() {
                    // A cycle in another group took a transaction of this group. The next round searches the rest.
                    continue;
                }
                anomalies.push(graph.explain(&cycle));
                for ((from, _), _) in cycle {
                    graph.edges[from].clear();
                }
                found += 1;
            }
        }
    }
    anomalies
}

struct Graph<'l, 'h> {
    lists: &'l Lists<'h>,
    edges: Vec<Vec<Edge>>,
}

/// A transaction, and whether a `Missed` edge led to it. The flag is set only if `Missed` edges must not be adjacent.
type Place = (usize, bool);

impl<'l, 'h> Graph<'l, 'h> {
    fn new(history: &History, lists: &'l Lists<'h>) -> Self {
        let mut graph = Graph {
            lists,
            edges: vec![Vec::new(); lists.transactions.len()],
        };
        for (number, list) in lists.lists.iter().enumerate() {
            let (read, unread) = list.order.split_at(list.read_until);
            let took_effect =
                |(_, (_, writer)): &(usize, &(_, usize))| lists.transactions[*writer].took_effect;
            // The next append that was read, or else all unread appends, because any of them may be next.
            let following = |from: usize| {
                let next = read.iter().enumerate().skip(from).find(took_effect);
                let others = (read.len()..).zip(unread).filter(move |_| next.is_none());
                let following = next.into_iter().chain(others);
                following.map(|(at, (_, writer))| (at, *writer))
            };
            for (at, (_, writer)) in read.iter().enumerate().filter(took_effect) {
                for (next, to) in following(at + 1) {
                    let is_known =
                        next < read.len() || lists.transactions[to].acknowledged.is_some();
                    let why = if is_known {
                        Why::Overwritten
                    } else {
                        Why::PerhapsOverwritten
                    };
                    graph.add(*writer, to, why, number, next);
                }
            }
            for read_of_list in &list.reads {
                let Some(seen) = read_of_list.seen else {
                    continue;
                };
                let reader = read_of_list.transaction;
                let last = read[..seen].iter().enumerate().rfind(took_effect);
                if let Some((at, (_, writer))) = last {
                    graph.add(*writer, reader, Why::Seen, number, at);
                }
                for (next, to) in following(seen) {
                    // Having seen an earlier append of `to` is an intermediate read, which is reported elsewhere.
                    if last.is_none_or(|(_, (_, writer))| *writer != to) {
                        graph.add(reader, to, Why::Missed, number, next);
                    }
                }
            }
        }
        graph.add_real_time(history);
        graph
    }

    fn add(&mut self, from: usize, to: usize, why: Why, list: usize, at: usize) {
        if from != to {
            self.edges[from].push(Edge { to, why, list, at });
        }
    }

    /// Adds an edge from each transaction to each transaction that began after it had ended, unless other edges imply it.
    fn add_real_time(&mut self, history: &History) {
        let mut at_event = vec![None; history.events().len()];
        for (number, transaction) in self.lists.transactions.iter().enumerate() {
            if transaction.took_effect {
                at_event[transaction.invoked.0 as usize] = Some((number, false));
                if let Some(event) = transaction.acknowledged {
                    at_event[event.0 as usize] = Some((number, true));
                }
            }
        }
        let mut ended: Vec<usize> = Vec::new();
        for (number, ends) in at_event.into_iter().flatten() {
            if ends {
                let began = self.lists.transactions[number].invoked;
                // Drop transactions that ended before this one began: paths through this one replace their edges.
                ended.retain(|other| self.lists.transactions[*other].acknowledged > Some(began));
                ended.push(number);
            } else {
                for other in &ended {
                    self.add(*other, number, Why::EndedBefore, 0, 0);
                }
            }
        }
    }

    fn next(
        &self,
        (edges, adjacent): Search,
        (from, missed): Place,
    ) -> impl Iterator<Item = (&Edge, Place)> {
        let edges = self.edges[from]
            .iter()
            .filter(move |edge| edge.why <= edges && !(missed && edge.why == Why::Missed));
        edges.map(move |edge| (edge, (edge.to, edge.why == Why::Missed && !adjacent)))
    }

    /// Finds the strongly connected components with more than one place. This is Tarjan's algorithm, without recursion.
    fn find_cyclic_groups(&self, search: Search) -> Vec<Vec<Place>> {
        const UNSEEN: usize = usize::MAX;
        let number = |(transaction, missed): Place| 2 * transaction + usize::from(missed);
        let mut order = vec![UNSEEN; 2 * self.edges.len()];
        let mut lowest = order.clone();
        let mut is_open = vec![false; order.len()];
        let (mut count, mut open, mut groups) = (0, Vec::new(), Vec::new());
        for root in 0..self.edges.len() {
            let mut path: Vec<(Place, Vec<Place>)> = Vec::new();
            let mut enter = Some((root, false)).filter(|place| order[number(*place)] == UNSEEN);
            loop {
                if let Some(place) = enter.take() {
                    order[number(place)] = count;
                    lowest[number(place)] = count;
                    count += 1;
                    open.push(place);
                    is_open[number(place)] = true;
                    let rest = self.next(search, place).map(|(_, next)| next).collect();
                    path.push((place, rest));
                }
                let Some((place, rest)) = path.last_mut() else {
                    break;
                };
                let current = number(*place);
                if let Some(next) = rest.pop() {
                    if order[number(next)] == UNSEEN {
                        enter = Some(next);
                    } else if is_open[number(next)] {
                        lowest[current] = lowest[current].min(order[number(next)]);
                    }
                    continue;
                }
                path.pop();
                if let Some((before, _)) = path.last() {
                    lowest[number(*before)] = lowest[number(*before)].min(lowest[current]);
                }
                if lowest[current] == order[current] {
                    let first = open.iter().rposition(|place| number(*place) == current);
                    let group = open.split_off(first.unwrap_or(0));
                    for place in &group {
                        is_open[number(*place)] = false;
                    }
                    if group.len() > 1 {
                        groups.push(group);
                    }
                }
            }
        }
        groups
    }

    /// Finds a short cycle in a cyclic group, as each transaction with its edge to the next transaction. No transaction
    /// of the result is in a shorter cycle, so no transaction occurs twice.
    fn short_cycle(&self, search: Search, group: &[Place]) -> Vec<(Place, Edge)> {
        let mut shortest = self.cycle_through(search, group[0]);
        let mut next = 0;
        while next < shortest.len() {
            let other = self.cycle_through(search, shortest[next].0);
            next += 1;
            if other.len() < shortest.len() {
                (shortest, next) = (other, 0);
            }
        }
        let first = (0..shortest.len()).min_by_key(|at| shortest[*at].0);
        shortest.rotate_left(first.unwrap_or(0));
        shortest
    }

    fn cycle_through(&self, search: Search, start: Place) -> Vec<(Place, Edge)> {
        let mut came_by: FxHashMap<Place, (Place, Edge)> = FxHashMap::default();
        let mut queue = VecDeque::from([start]);
        while let Some(place) = queue.pop_front() {
            if came_by.contains_key(&start) {
                break;
            }
            for (edge, next) in self.next(search, place) {
                came_by.entry(next).or_insert_with(|| {
                    queue.push_back(next);
                    (place, *edge)
                });
            }
        }
        let mut cycle = Vec::new();
        let mut place = start;
        while let Some((before, edge)) = came_by.get(&place) {
            cycle.push((*before, *edge));
            place = *before;
            if place == start {
                break;
            }
        }
        cycle.reverse();
        cycle
    }

    fn explain(&self, cycle: &[(Place, Edge)]) -> Anomaly {
        let whys: Vec<Why> = cycle.iter().map(|(_, edge)| edge.why).collect();
        let missed = whys.iter().filter(|why| **why == Why::Missed).count();
        let mut pairs = whys.iter().circular_tuple_windows();
        let is_adjacent =
            pairs.any(|(one, other): (&Why, &Why)| [*one, *other] == [Why::Missed; 2]);
        let kind = match missed {
            _ if whys.contains(&Why::EndedBefore) => AnomalyKind::RealTime,
            0 if whys.contains(&Why::Seen) || whys.contains(&Why::PerhapsOverwritten) => {
                AnomalyKind::CircularInformationFlow
            }
            0 => AnomalyKind::DirtyWrite,
            1 => AnomalyKind::ReadSkew,
            _ if is_adjacent => AnomalyKind::WriteSkew,
            _ => AnomalyKind::LongFork,
        };
        let mut reasons = cycle.iter().enumerate().map(|(at, ((from, _), edge))| {
            let (before, after) = (at + 1, (at + 1) % cycle.len() + 1);
            let because = self.reason(*from, edge);
            format!("T{before} came before T{after}: {because}")
        });
        let transactions = &self.lists.transactions;
        let operations = cycle.iter().map(|((from, _), _)| transactions[*from].id);
        anomaly(kind, operations, reasons.join("\n"))
    }

    fn reason(&self, from: usize, edge: &Edge) -> String {
        if edge.why == Why::EndedBefore {
            return "it had ended when the other began".to_owned();
        }
        let list = &self.lists.lists[edge.list];
        let (key, element) = (list.key, list.order[edge.at].0);
        match edge.why {
            Why::Seen => format!("its {element} in list {key} was read"),
            Why::Missed => format!("it read list {key} without {element}"),
            _ => {
                let mut own = list.order[..edge.at].iter();
                let own = own
                    .rfind(|(_, writer)| *writer == from)
                    .map(|(element, _)| element.to_string())
                    .unwrap_or_default();
                format!("list {key} has its {own} before {element}")
            }
        }
    }
}
