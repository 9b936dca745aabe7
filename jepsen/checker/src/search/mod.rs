//! Searches for a linearization of one partition. This is Wing and Gong's algorithm (1993), with Lowe's cache of
//! visited configurations (2017) and Horn and Kroening's linked list of entries (2015).
//!
//! # How it works
//!
//! The calls that returned are in a list, sorted by invocation. A *configuration* is the set of calls that have taken
//! effect, and the state after them. Any call that was invoked before the earliest return in the list may take effect
//! next. The search lifts this call out of the list, and puts it back when it backtracks. When the list is empty, the
//! lifted calls are a linearization.
//!
//! At equal times, calls of one client overlap in the list. Then a call also waits for the call that it *follows*.
//!
//! Four optimisations keep the search fast. All four are exact: none trusts a hash without a comparison.
//!
//! * **Compact configurations.** Take the earliest return of a call that is still in the list. All calls that returned
//!   before it have taken effect, so the *position* of this return stands for all of them. Only the calls that are
//!   pending at this position need a bit. Calls that never overlap share a bit. States are stored as numbers.
//! * **Read-only calls first.** A call that never changes the state takes effect as soon as it is legal, so reads never
//!   cause a choice.
//! * **Equal pending calls in order.** Equal calls are interchangeable, so the search uses them in invocation order.
//! * **Fewer pending calls are better.** Two configurations may differ only in which calls without a return they used.
//!   If the search has visited A, and B used all calls that A used, then the search skips B.
//!
//! The order in which choices are tried affects only the speed. A specification may say which states look promising.
//!
//! # The shortest illegal prefix
//!
//! The return that cannot be explained is at the furthest position that any configuration reached. The events before
//! this return are linearizable, but not together with this return. As in Knossos, answers that other calls got later
//! count as known.

mod depth_first;
mod layout;

use crate::{Budget, Moment, Problem, Specification, UnknownReason};

use depth_first::DepthFirst;
use layout::{Layout, NONE};

/// The result of a search. An order of calls is a list of their indexes in the problem.
pub(crate) enum Found {
    Linearization(Vec<u32>),
    Stuck {
        /// The call whose return cannot be explained.
        call: u32,
        /// How many earlier returns can be explained.
        passed: u32,
        /// Whether the search has backtracked because of a call that returns later. Then an earlier return may be the
        /// first that cannot be explained.
        looked_ahead: bool,
        /// Legal orders that explain the `passed` returns. For each final state, only the longest order is kept.
        dead_ends: Vec<Vec<u32>>,
    },
    Unknown(UnknownReason),
}

/// Searches for a linearization. If there is none, finds the shortest illegal prefix.
///
/// The first search may backtrack because of a call that returns late. Its furthest position is then only a lower
/// bound, and further searches on prefixes look for the exact position.
pub(crate) fn search<S: Specification>(problem: &mut Problem<S>, budget: &Budget<'_>) -> Found {
    let mut left = *budget;
    let found = run(problem, Guide::default(), &mut left);
    let Found::Stuck {
        passed,
        looked_ahead,
        ..
    } = found
    else {
        return found;
    };
    let explanation_steps = (budget.steps - left.steps).max(EXPLANATION_STEPS);
    let returned = (0u32..)
        .zip(&problem.calls)
        .filter_map(|(index, timed)| Some((timed.returned?, index)));
    let mut returns: Vec<(Moment, u32)> = returned.collect();
    returns.sort_unstable();

    // Invariant: the first `legal` returns can be explained, and the first `illegal` returns cannot. The first illegal
    // return is most likely just after `legal`, so the strides begin small.
    let mut legal = passed as usize;
    let mut illegal = if looked_ahead {
        returns.len()
    } else {
        legal + 1
    };
    let mut stride = 1;
    while illegal - legal > 1 {
        let middle = legal + stride.min((illegal - legal) / 2);
        stride *= 2;
        let search = |part: &mut Problem<S>, _: &[u32]| run(part, Guide::default(), &mut left);
        match in_prefix(problem, returns[middle - 1].0, search) {
            Found::Linearization(_) => legal = middle,
            Found::Stuck { passed, .. } => {
                illegal = middle;
                legal = legal.max(passed as usize);
            }
            // The prefix up to `illegal` is still the shortest that is known to be illegal.
            Found::Unknown(_) => break,
        }
    }

    let (end, stuck) = returns[illegal - 1];
    // `explain` may run two searches, so each gets half of the remaining steps.
    left.steps = (left.steps / 2).min(explanation_steps);
    in_prefix(problem, end, |part, indexes| {
        let stuck = indexes.iter().position(|&index| index == stuck);
        explain(part, stuck.unwrap_or(0) as u32, illegal as u32 - 1, left)
    })
}

/// Finds orders that explain the first `passed` returns. The next return, of the call `stuck`, is known to be illegal.
fn explain<S: Specification>(
    problem: &mut Problem<S>,
    stuck: u32,
    passed: u32,
    budget: Budget<'_>,
) -> Found {
    let guide = Guide {
        ignored_call: stuck,
        record_dead_ends_from: passed,
    };
    let (mut of_first, mut of_second) = (budget, budget);
    let found = run(problem, guide, &mut of_first);
    if matches!(found, Found::Stuck { call, .. } if call == stuck) {
        return found;
    }
    // There are too many dead ends to find them all. Find only one: a linearization without the stuck call.
    let timed = &mut problem.calls[stuck as usize];
    timed.invoked = timed.returned.take().unwrap_or(timed.invoked);
    let dead_ends = match run(problem, Guide::default(), &mut of_second) {
        Found::Linearization(order) => vec![order],
        _ => Vec::new(),
    };
    Found::Stuck {
        call: stuck,
        passed,
        looked_ahead: false,
        dead_ends,
    }
}

/// The step limit for explaining an illegal prefix. If the verdict took more steps, that number is the limit.
const EXPLANATION_STEPS: u64 = 1_000_000;

/// Runs `search` on the calls that were invoked before `end`. The indexes in the result refer to the whole problem.
fn in_prefix<S: Specification>(
    problem: &mut Problem<S>,
    end: Moment,
    search: impl FnOnce(&mut Problem<S>, &[u32]) -> Found,
) -> Found {
    let (indexes, calls) = problem.calls_until(end);
    let whole = std::mem::replace(&mut problem.calls, calls);
    let mut found = search(problem, &indexes);
    problem.calls = whole;
    let renumber = |call: &mut u32| *call = indexes[*call as usize];
    match &mut found {
        Found::Linearization(order) => order.iter_mut().for_each(renumber),
        Found::Stuck {
            call, dead_ends, ..
        } => {
            renumber(call);
            dead_ends.iter_mut().flatten().for_each(renumber);
        }
        Found::Unknown(_) => {}
    }
    found
}

/// Options for a search that explains a violation. The default is an ordinary search.
#[derive(Clone, Copy)]
struct Guide {
    /// The search backtracks if a pending call can never become legal. This call is exempt from that rule.
    ignored_call: u32,
    /// The search records dead ends only from this position on, because even a valid history has many dead ends.
    record_dead_ends_from: u32,
}

impl Default for Guide {
    fn default() -> Self {
        Guide {
            ignored_call: NONE,
            record_dead_ends_from: NONE,
        }
    }
}

/// Runs one search, and subtracts its steps from `budget`.
fn run<S: Specification>(problem: &mut Problem<S>, guide: Guide, budget: &mut Budget<'_>) -> Found {
    let layout = Layout::new(problem);
    let (slots, open) = (layout.slots, layout.open.len());
    // Choose the smallest bit sets that are large enough. Nearly all histories fit into the first size.
    let (found, steps) = if slots <= 64 && open <= 64 {
        DepthFirst::<S, 1, 1>::new(problem, &layout, guide, budget).run()
    } else if slots <= 64 && open <= 512 {
        DepthFirst::<S, 1, 8>::new(problem, &layout, guide, budget).run()
    } else if slots <= 1024 && open <= 4096 {
        DepthFirst::<S, 16, 64>::new(problem, &layout, guide, budget).run()
    } else {
        let (calls, limit) = if slots > 1024 {
            (slots, 1024)
        } else {
            (open, 4096)
        };
        return Found::Unknown(UnknownReason::TooConcurrent { calls, limit });
    };
    budget.steps = budget.steps.saturating_sub(steps);
    found
}
