//! Compares the checker with a search that tries every execution that an isolation level allows. The search knows
//! nothing of dependencies or cycles: it runs the transactions, and compares what they would have read.

use itertools::Itertools;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use strum::VariantArray;

use super::{FUNCTION, Isolation, check_transactions};
use crate::{Conclusion, Event, EventKind, FailMeaning, History, Process, Value};

const LISTS: usize = 3;
type State = [Vec<i64>; LISTS];

#[derive(Clone, Debug)]
enum Step {
    Append(usize, i64),
    Read(usize, Vec<i64>),
}

#[derive(Clone, Debug)]
struct Transaction {
    steps: Vec<Step>,
    outcome: EventKind,
    began: usize,
    ended: usize,
}

impl Transaction {
    fn appends(&self) -> impl Iterator<Item = (usize, i64)> {
        self.steps.iter().filter_map(|step| match step {
            Step::Append(list, element) => Some((*list, *element)),
            Step::Read(..) => None,
        })
    }

    fn commit(&self, state: &State) -> State {
        let mut state = state.clone();
        for (list, element) in self.appends() {
            state[list].push(element);
        }
        state
    }

    /// Each read that the client got: its list, its content, and what the transaction had appended to that list.
    fn reads(&self) -> Vec<(usize, &[i64], Vec<i64>)> {
        let (mut own, mut reads) = (State::default(), Vec::new());
        for step in &self.steps {
            match step {
                Step::Append(list, element) => own[*list].push(*element),
                Step::Read(list, content) if self.outcome == EventKind::Ok => {
                    reads.push((*list, &content[..], own[*list].clone()));
                }
                Step::Read(..) => {}
            }
        }
        reads
    }

    /// Whether each read shows one of these states, and then the transaction's own appends.
    fn reads_from(&self, states: &[State]) -> bool {
        self.reads().iter().all(|(list, content, own)| {
            let is_shown = |state: &State| [&state[*list][..], own].concat() == *content;
            states.iter().any(is_shown)
        })
    }

    fn conflicts_with(&self, other: &Transaction) -> bool {
        self.appends()
            .any(|(list, _)| other.appends().any(|(other, _)| list == other))
    }
}

/// Whether the level allows the transactions to commit in this order.
fn allows_order(isolation: Isolation, order: &[&Transaction], all: &[Transaction]) -> bool {
    // The state before each commit, and after the last.
    let mut states = vec![State::default()];
    for (at, transaction) in order.iter().enumerate() {
        states.push(transaction.commit(&states[at]));
    }
    order.iter().enumerate().all(|(at, it)| match isolation {
        Isolation::ReadUncommitted => reads_dirty_lists(it, &states[order.len()], all),
        Isolation::ReadCommitted => it.reads_from(&states[..=at]),
        Isolation::SnapshotIsolation => (0..=at).any(|snapshot| {
            let meanwhile = &order[snapshot..at];
            it.reads_from(&states[snapshot..=snapshot])
                && !meanwhile.iter().any(|other| it.conflicts_with(other))
        }),
        Isolation::Serializable => it.reads_from(&states[at..=at]),
        Isolation::StrictSerializable => {
            let had_ended =
                |later: &&Transaction| later.outcome == EventKind::Ok && later.ended < it.began;
            it.reads_from(&states[at..=at]) && !order[at..].iter().any(had_ended)
        }
    })
}

/// Whether each read shows a beginning of the final list, apart from appends that were undone later and from the
/// reader's own appends at its end.
fn reads_dirty_lists(reader: &Transaction, last: &State, all: &[Transaction]) -> bool {
    reader.reads().iter().all(|(list, content, own)| {
        let mut explained = 0;
        for writer in all {
            let appends = writer.appends().filter(|(of, _)| of == list);
            let appended = appends.map(|(_, element)| element).collect_vec();
            let shown = content
                .iter()
                .filter(|element| appended.contains(element))
                .copied()
                .collect_vec();
            if !appended.starts_with(&shown) || std::ptr::eq(writer, reader) && shown != *own {
                return false;
            }
            explained += shown.len();
        }
        let own_at_end = content.iter().rev().take_while(|it| own.contains(it));
        let before_own = &content[..content.len() - own_at_end.count()];
        let kept = before_own.iter().filter(|it| last[*list].contains(it));
        explained == content.len() && last[*list].starts_with(&kept.copied().collect_vec())
    })
}

/// No level lets an acknowledged append vanish while an append that began after it is read.
fn has_vanished_append(all: &[Transaction]) -> bool {
    let mut read = Vec::new();
    for (list, content, own) in all.iter().flat_map(Transaction::reads) {
        let of_others = content.iter().rev().skip_while(|it| own.contains(it));
        read.extend(of_others.map(|element| (list, *element)));
    }
    all.iter().cartesian_product(all).any(|(first, second)| {
        first.outcome == EventKind::Ok
            && first.ended < second.began
            && first.appends().any(|gone| {
                let is_shown = |later: (usize, i64)| later.0 == gone.0 && read.contains(&later);
                !read.contains(&gone) && second.appends().any(is_shown)
            })
    })
}

fn allows(isolation: Isolation, all: &[Transaction]) -> bool {
    let with = |outcome| all.iter().filter(move |it| it.outcome == outcome);
    !has_vanished_append(all)
        && with(EventKind::Info).powerset().any(|mut committed| {
            committed.extend(with(EventKind::Ok));
            let mut orders = committed.iter().copied().permutations(committed.len());
            orders.any(|order| allows_order(isolation, &order, all))
        })
}

/// Runs up to five transactions on a database that reads from the wrong moment, and sometimes garbles what it read.
fn random_transactions(rng: &mut StdRng) -> Vec<Transaction> {
    let count = rng.random_range(2..=5);
    let mut times = (0..2 * count).collect_vec();
    times.shuffle(rng);
    let (is_concurrent, lists) = (rng.random_bool(0.5), rng.random_range(1..=LISTS));
    let (mut states, mut all, mut next) = (vec![State::default()], Vec::new(), 0);
    for at in 0..count {
        let steps = (0..rng.random_range(1..=4))
            .map(|_| {
                next += 1;
                match rng.random_range(0..lists) {
                    list if rng.random_bool(0.5) => Step::Append(list, next),
                    list => Step::Read(list, Vec::new()),
                }
            })
            .collect();
        let (one, other) = (times[2 * at], times[2 * at + 1]);
        let outcome = match rng.random_range(0..12) {
            0 => EventKind::Fail,
            1 => EventKind::Info,
            _ => EventKind::Ok,
        };
        let transaction = Transaction {
            steps,
            outcome,
            began: one.min(other),
            ended: one.max(other) + usize::from(is_concurrent) * 2 * count,
        };
        states.push(transaction.commit(&states[at]));
        all.push(transaction);
    }
    let wrong = *[0.0, 0.0, 0.1, 0.4].choose(rng).unwrap();
    for (at, transaction) in all.iter_mut().enumerate() {
        let (mut own, snapshot) = (State::default(), rng.random_range(0..=at));
        for step in &mut transaction.steps {
            match step {
                Step::Append(list, element) => own[*list].push(*element),
                Step::Read(list, content) => {
                    let moment = if rng.random_bool(wrong) {
                        rng.random_range(0..=count)
                    } else {
                        snapshot
                    };
                    content.clone_from(&states[moment][*list]);
                    if moment <= at {
                        content.extend(&own[*list]);
                    }
                    if rng.random_bool(wrong / 2.0) {
                        garble(content, rng);
                    }
                }
            }
        }
    }
    all
}

fn garble(content: &mut Vec<i64>, rng: &mut StdRng) {
    match rng.random_range(0..4) {
        0 => content.shuffle(rng),
        1 => content.retain(|_| rng.random_bool(0.6)),
        2 => content.truncate(rng.random_range(0..=content.len())),
        _ => content.push(rng.random_range(1..10)),
    }
}

fn history(all: &[Transaction]) -> History {
    let mut events = Vec::new();
    for (client, it) in (0..).zip(all) {
        for (time, kind) in [(it.began, EventKind::Invoke), (it.ended, it.outcome)] {
            let steps = it.steps.iter().map(|step| {
                let (function, list, value) = match step {
                    Step::Append(list, element) => ("append", list, Value::Integer(*element)),
                    Step::Read(list, content) if kind == EventKind::Ok => {
                        let content = content.iter().copied().map(Value::Integer);
                        ("r", list, Value::list(content))
                    }
                    Step::Read(list, _) => ("r", list, Value::Nil),
                };
                Value::list([function.into(), Value::Integer(*list as i64), value])
            });
            let event = Event::new(Process::Client(client), kind, FUNCTION, Value::list(steps));
            events.push((time, event));
        }
    }
    events.sort_by_key(|(time, _)| *time);
    let events = events.into_iter().map(|(_, event)| event);
    History::new(events, FailMeaning::DidNotHappen).unwrap()
}

#[test]
fn check_transactions_agrees_with_brute_force() {
    // For each number of levels: how many histories are allowed by exactly so many.
    let mut found = [0; Isolation::VARIANTS.len() + 1];
    for seed in test_support::properties::seeds(30_000) {
        let all = random_transactions(&mut StdRng::seed_from_u64(seed));
        let report = check_transactions(&history(&all)).unwrap();
        if report.reads == 0 && report.anomalies.is_empty() {
            continue;
        }
        let mut levels = 0;
        for isolation in Isolation::VARIANTS {
            let is_allowed = allows(*isolation, &all);
            levels += usize::from(is_allowed);
            let expected = if is_allowed {
                Conclusion::Pass
            } else {
                Conclusion::Fail
            };
            assert_eq!(
                report.conclusion(*isolation),
                expected,
                "seed {seed}, {isolation}: {all:?}\n{report:#?}"
            );
        }
        found[levels] += 1;
    }
    assert!(found.iter().all(|count| *count > 100), "{found:?}");
}
