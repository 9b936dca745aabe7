//! Builds a graph of which transaction must have come before which, and finds the cycles in this graph.

use std::collections::VecDeque;

use itertools::Itertools;
use rustc_hash::{FxHashMap, FxHashSet};

use super::lists::{List, Lists, Read, anomaly};
use super::snapshots::{Answer, Conflict, OutOfSteps, Schedules};
use super::{Anomaly, AnomalyKind, MOST_ANOMALIES};

/// How many `Missed` edges may lead straight to the unread appends of one list, or be part of one search for schedules.
/// Their number grows with the square of the history.
const MOST_EDGES_TO_UNREAD: usize = 2_000_000;
/// The limit of all searches for schedules together. It takes a few seconds to reach.
const MOST_SCHEDULE_STEPS: u64 = 500_000_000;

/// Why transaction A must come before transaction B. Stronger isolation levels forbid cycles of more of these variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd)]
enum Why {
    /// A's append comes before B's append: `ww`.
    Overwritten,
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

/// Finds the cycles of appends alone.
pub(super) fn dirty_writes(lists: &Lists<'_>) -> Vec<Anomaly> {
    let mut anomalies = Graph::of_appends(lists).take_cycles((Why::Overwritten, true));
    for found in &mut anomalies {
        found.kind = AnomalyKind::DirtyWrite;
    }
    anomalies
}

/// Finds cycles, from those that weak isolation levels forbid to those that only the strongest level forbids. No
/// transaction is reported in two cycles, so the number of cycles is meaningful. Also says if a limit was reached.
pub(super) fn cycles(lists: &Lists<'_>) -> (Vec<Anomaly>, Option<String>) {
    let mut graph = Graph::of_appends(lists);
    graph.add_reads();
    graph.add_real_time();
    let anomalies = [
        graph.take_cycles((Why::Overwritten, true)),
        graph.take_cycles((Why::Seen, true)),
        graph.take_cycles((Why::Missed, false)),
        graph.take_lost_updates(),
        graph.take_cycles((Why::Missed, true)),
        graph.take_cycles((Why::EndedBefore, true)),
    ];
    (anomalies.concat(), graph.reached_limit)
}

struct Graph<'l, 'h> {
    lists: &'l Lists<'h>,
    /// The edges from each transaction, and then from the hub of each list. A hub has a `Missed` edge to each unread
    /// append of its list, so a reader that missed them all needs only one edge, to the hub.
    edges: Vec<Vec<Edge>>,
    reached_limit: Option<String>,
}

/// A transaction, and whether a `Missed` edge led to it. The flag is set only if `Missed` edges must not be adjacent.
type Place = (usize, bool);

impl<'l, 'h> Graph<'l, 'h> {
    /// Creates the graph with only the `Overwritten` edges.
    fn of_appends(lists: &'l Lists<'h>) -> Self {
        let mut graph = Graph {
            lists,
            edges: vec![Vec::new(); lists.transactions.len() + lists.lists.len()],
            reached_limit: None,
        };
        for (number, list) in lists.lists.iter().enumerate() {
            for (at, (_, writer)) in list.order[..list.read_until].iter().enumerate() {
                if lists.transactions[*writer].took_effect {
                    for (next, to) in following(lists, list, at + 1) {
                        graph.add(*writer, to, Why::Overwritten, number, next);
                    }
                }
            }
        }
        graph
    }

    fn add_reads(&mut self) {
        let lists = self.lists;
        for (number, list) in lists.lists.iter().enumerate() {
            let hub = lists.transactions.len() + number;
            let mut unread_writers = FxHashSet::default();
            for (at, writer) in following(lists, list, list.read_until) {
                self.add(hub, writer, Why::Missed, number, at);
                unread_writers.insert(writer);
            }
            let last_writer = |seen: usize| {
                list.order[..seen]
                    .iter()
                    .map(|(_, writer)| *writer)
                    .enumerate()
                    .rfind(|(_, writer)| lists.transactions[*writer].took_effect)
            };
            // The hub would lead such a reader to itself, or to a writer that it has seen.
            let avoids_hub = |read: &Read<'_>| {
                let last = read.seen.and_then(last_writer);
                unread_writers.contains(&read.transaction)
                    || last.is_some_and(|(_, writer)| unread_writers.contains(&writer))
            };
            let has_own_edges = |read: &&Read<'_>| {
                let next = read
                    .seen
                    .and_then(|seen| following(lists, list, seen).next());
                next.is_some_and(|(at, _)| at >= list.read_until) && avoids_hub(read)
            };
            let most =
                MOST_EDGES_TO_UNREAD / list.reads.iter().filter(has_own_edges).count().max(1);
            let unread = list.order.len() - list.read_until;
            if unread > most {
                self.reached_limit = Some(format!(
                    "{unread} transactions appended to list {} and were never read, which are too many to compare with \
                     all its reads",
                    list.key
                ));
            }
            for read in &list.reads {
                let Some(seen) = read.seen else {
                    continue;
                };
                let last = last_writer(seen);
                if let Some((at, writer)) = last {
                    self.add(writer, read.transaction, Why::Seen, number, at);
                }
                for (next, to) in following(lists, list, seen).take(most.max(1)) {
                    if next >= list.read_until && !avoids_hub(read) {
                        self.add(read.transaction, hub, Why::Missed, number, next);
                        break;
                    }
                    // Having seen an earlier append of `to` is an intermediate read, which is reported elsewhere.
                    if last.is_none_or(|(_, writer)| writer != to) {
                        self.add(read.transaction, to, Why::Missed, number, next);
                    }
                }
            }
        }
    }

    fn is_hub(&self, node: usize) -> bool {
        node >= self.lists.transactions.len()
    }

    /// The edges from a transaction to other transactions, also those that lead through a hub.
    fn dependencies(&self, from: usize) -> impl Iterator<Item = &Edge> {
        self.edges[from].iter().flat_map(|edge| {
            if self.is_hub(edge.to) {
                &self.edges[edge.to][..]
            } else {
                std::slice::from_ref(edge)
            }
        })
    }

    /// Finds the cycles of one kind, and removes their transactions from the graph.
    fn take_cycles(&mut self, search: Search) -> Vec<Anomaly> {
        let mut anomalies = Vec::new();
        while anomalies.len() < MOST_ANOMALIES {
            let groups = self.find_cyclic_groups(search);
            if groups.is_empty() {
                break;
            }
            for group in groups {
                let cycle = self.short_cycle(search, &group);
                if cycle.is_empty() {
                    // A cycle in another group took a transaction of this group. The next round searches the rest.
                    continue;
                }
                anomalies.push(self.explain(&cycle));
                for ((from, _), _) in cycle {
                    self.edges[from].clear();
                }
            }
        }
        anomalies
    }

    /// Finds writers of unread appends that must have overlapped, and removes them from the graph. Only transactions of
    /// the same cyclic group can be forced to overlap, because the groups can run one after the other.
    fn take_lost_updates(&mut self) -> Vec<Anomaly> {
        let mut unread = vec![Vec::new(); self.edges.len()];
        for (number, list) in self.lists.lists.iter().enumerate() {
            for (_, writer) in &list.order[list.read_until..] {
                unread[*writer].push(number);
            }
        }
        let (mut anomalies, mut steps) = (Vec::new(), MOST_SCHEDULE_STEPS);
        while anomalies.len() < MOST_ANOMALIES {
            let found_before = anomalies.len();
            for group in self.find_cyclic_groups((Why::Missed, true)) {
                let members = group
                    .iter()
                    .map(|(member, _)| *member)
                    .filter(|member| !self.is_hub(*member))
                    .sorted()
                    .collect_vec();
                let dependencies = || members.iter().flat_map(|it| self.dependencies(*it));
                let has_hub = members.len() < group.len();
                if has_hub && dependencies().nth(MOST_EDGES_TO_UNREAD).is_some() {
                    self.reached_limit = Some(describe_large_group(members.len()));
                    return anomalies;
                }
                let mut schedules = self.schedules(&members, &unread);
                let (involved, words) = match schedules.search(&mut steps) {
                    Ok(Answer::Possible) => continue,
                    Ok(Answer::Overlap(conflict)) => {
                        self.explain_overlap(&members, &schedules, conflict)
                    }
                    Ok(Answer::Impossible) => {
                        let words = "in every order that explains their reads, two of them overlap that append to the same list";
                        (members, words.to_owned())
                    }
                    Err(OutOfSteps) => {
                        self.reached_limit = Some(describe_large_group(members.len()));
                        return anomalies;
                    }
                };
                let operations = involved.iter().map(|it| self.lists.transactions[*it].id);
                anomalies.push(anomaly(AnomalyKind::LostUpdate, operations, words));
                for transaction in involved {
                    self.edges[transaction].clear();
                }
            }
            if anomalies.len() == found_before {
                break;
            }
        }
        anomalies
    }

    /// The dependencies among `members`, which are sorted. Each member is known by its index in `members`.
    fn schedules(&self, members: &[usize], unread: &[Vec<usize>]) -> Schedules {
        let mut schedules = Schedules::new(members.iter().map(|it| unread[*it].clone()).collect());
        for (from, member) in members.iter().enumerate() {
            for edge in self.dependencies(*member) {
                match (edge.why, members.binary_search(&edge.to)) {
                    (Why::Overwritten | Why::Seen, Ok(to)) => schedules.add_visible(from, to),
                    (Why::Missed, Ok(to)) => schedules.add_missed(from, to),
                    (Why::EndedBefore, _) | (_, Err(_)) => {}
                }
            }
        }
        schedules
    }

    /// Returns the transactions that show an overlap, and the explanation.
    fn explain_overlap(
        &self,
        members: &[usize],
        schedules: &Schedules,
        conflict: Conflict,
    ) -> (Vec<usize>, String) {
        let [one, other] = conflict.writers;
        let path: Vec<(usize, usize, bool)> = [(one, other), (other, one)]
            .into_iter()
            .filter_map(|(from, to)| schedules.find_path(from, to))
            .flatten()
            .unique()
            .map(|(from, to, is_missed)| (members[from], members[to], is_missed))
            .collect();
        let involved = [members[one], members[other]]
            .into_iter()
            .chain(path.iter().map(|(from, ..)| *from))
            .unique()
            .collect_vec();
        let name = |transaction| 1 + involved.iter().take_while(|it| **it != transaction).count();
        let reasons = path.iter().filter_map(|(from, to, is_missed)| {
            let edge = self.dependencies(*from).find(|edge| {
                edge.to == *to && edge.why <= Why::Missed && (edge.why == Why::Missed) == *is_missed
            })?;
            let because = self.reason(*from, edge);
            Some(format!(
                "T{} came before T{}: {because}",
                name(*from),
                name(*to)
            ))
        });
        let words = format!(
            "T1 and T2 both appended to list {}, and neither can have seen the other\n{}",
            self.lists.lists[conflict.list].key,
            reasons.format("\n")
        );
        (involved, words)
    }

    fn add(&mut self, from: usize, to: usize, why: Why, list: usize, at: usize) {
        if from != to {
            self.edges[from].push(Edge { to, why, list, at });
        }
    }

    /// Adds an edge from each transaction to each transaction that began after it had ended, unless other edges imply it.
    fn add_real_time(&mut self) {
        let transactions = &self.lists.transactions;
        let mut moments = Vec::new();
        let mut last_of_clients = FxHashMap::default();
        for (number, transaction) in transactions.iter().enumerate() {
            if !transaction.took_effect {
                continue;
            }
            moments.push((transaction.invoked, false, number));
            // At equal times, only the order within a client is known.
            if let Some((before, ended)) = last_of_clients.get(&transaction.client)
                && *ended >= transaction.invoked
            {
                self.add(*before, number, Why::EndedBefore, 0, 0);
            }
            if let Some(ended) = transaction.acknowledged {
                moments.push((ended, true, number));
                last_of_clients.insert(transaction.client, (number, ended));
            }
        }
        moments.sort_unstable();
        let mut ended: Vec<usize> = Vec::new();
        for (_, ends, number) in moments {
            if ends {
                let began = transactions[number].invoked;
                // Drop transactions that ended before this one began: paths through this one replace their edges.
                ended.retain(|other| transactions[*other].acknowledged >= Some(began));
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
        // The edges to and from a hub count as one.
        let missed = missed && !self.is_hub(from);
        self.edges[from]
            .iter()
            .filter(move |edge| edge.why <= edges && !(missed && edge.why == Why::Missed))
            .map(move |edge| (edge, (edge.to, edge.why == Why::Missed && !adjacent)))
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
        // A reader takes over the edge of its hub.
        shortest.dedup_by(|((from, _), onward), (_, edge)| {
            if self.is_hub(*from) {
                *edge = *onward;
            }
            self.is_hub(*from)
        });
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
            // Even without a `Seen` edge: only a read proves that a transaction of unknown outcome committed.
            0 => AnomalyKind::CircularInformationFlow,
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
            return "it had completed when the other began".to_owned();
        }
        let list = &self.lists.lists[edge.list];
        let (key, element) = (list.key, list.order[edge.at].0);
        match edge.why {
            Why::Seen => format!("its {element} in list {key} was read"),
            Why::Missed => format!("it read list {key} without {element}"),
            _ => {
                let own = list.order[..edge.at]
                    .iter()
                    .rfind(|(_, writer)| *writer == from)
                    .map(|(element, _)| element.to_string())
                    .unwrap_or_default();
                format!("list {key} has its {own} before {element}")
            }
        }
    }
}

fn describe_large_group(count: usize) -> String {
    format!(
        "{count} transactions depend on each other, and their unread appends have too many possible orders"
    )
}

/// The appends that may be the first from index `from` on, each with its index and its transaction: the next append
/// that was read, or else all unread appends.
fn following(
    lists: &Lists<'_>,
    list: &List<'_>,
    from: usize,
) -> impl Iterator<Item = (usize, usize)> {
    let next = (from..list.read_until).find(|at| lists.transactions[list.order[*at].1].took_effect);
    next.map_or(list.read_until..list.order.len(), |next| next..next + 1)
        .map(|at| (at, list.order[at].1))
}
