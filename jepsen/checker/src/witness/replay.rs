//! Applies the calls to the sequential specification in the claimed order.

use std::collections::{HashMap, HashSet, VecDeque};

use itertools::Itertools;

use super::claims::Place;
use super::{WitnessVerdict, describe};
use crate::{History, Moment, OperationId, Origin, Position, Problem, Specification, TimedCall};

/// How many states the replay tracks at once, at most. Several states are possible if leases may have expired.
const MAX_STATES: usize = 10_000;
/// How many sets of expiries are tried at one position, at most.
const MAX_EXPIRY_SETS: usize = 1_000;

pub(super) fn replay<S: Specification>(
    history: &History,
    problems: Vec<Problem<S>>,
    places: &[Place],
) -> Result<(), WitnessVerdict> {
    let mut of_part: Vec<Vec<&Place>> = vec![Vec::new(); problems.len()];
    for place in places {
        of_part[place.part as usize].push(place);
    }
    let wrong = problems
        .into_iter()
        .zip(of_part)
        .filter_map(|(problem, places)| replay_part(history, problem, &places).err());
    let is_refuted = |verdict: &WitnessVerdict| matches!(verdict, WitnessVerdict::Refuted(_));
    let first = wrong.min_by_key(|(position, verdict)| (!is_refuted(verdict), *position));
    first.map_or(Ok(()), |(_, verdict)| Err(verdict))
}

/// Replays one partition. The error contains the position at which the claimed order fails.
fn replay_part<S: Specification>(
    history: &History,
    problem: Problem<S>,
    places: &[&Place],
) -> Result<(), (Position, WitnessVerdict)> {
    let Problem {
        mut specification,
        calls,
    } = problem;
    let mut derived = Derived::default();
    let mut derived_from: HashMap<OperationId, Vec<u32>> = HashMap::new();
    for (index, timed) in (0..).zip(&calls) {
        if let Origin::Derived(id) = timed.origin {
            derived_from.entry(id).or_default().push(index);
        }
    }
    let mut states = vec![specification.initial()];
    for (place, until) in places.iter().zip(first_returns(places)) {
        let call = &calls[place.call as usize].call;
        let mut after = Vec::new();
        let mut refusing = Vec::new();
        for state in &states {
            match specification.step(state, call) {
                Some(next) => after.push(next),
                None => refusing.push(state),
            }
        }
        if !refusing.is_empty() {
            derived.forget_illegal(&mut specification, &calls, &states);
            let specification = &mut specification;
            after.extend(derived.expire_obstacles(specification, &calls, &refusing, call, until));
        }
        let after = after.into_iter().unique().collect_vec();
        let position = place.position;
        let verdict = if after.is_empty() && derived.gave_up {
            WitnessVerdict::Unknown(format!(
                "the call at {position} is rejected, but so many expiries are possible before it that not all were tried"
            ))
        } else if after.is_empty() {
            let state = &states[0];
            WitnessVerdict::Refuted(format!(
                "at position {position} the state is {}, and {} cannot return `{}`: {}",
                specification.describe_state(state),
                describe(history, place.operation),
                specification.describe_call(call),
                specification.refusal(state, call)
            ))
        } else if after.len() > MAX_STATES {
            let words = format!("more than {MAX_STATES} states are possible at {position}");
            WitnessVerdict::Unknown(words)
        } else {
            states = after;
            let enabled = derived_from.remove(&place.operation);
            derived.possible.extend(enabled.unwrap_or_default());
            continue;
        };
        return Err((position, verdict));
    }
    Ok(())
}

/// For each place: the earliest return among this call and all calls after it.
fn first_returns(places: &[&Place]) -> Vec<Option<Moment>> {
    let mut returns: Vec<_> = places.iter().map(|place| place.returned).collect();
    for at in (1..returns.len()).rev() {
        returns[at - 1] = returns[at - 1].into_iter().chain(returns[at]).min();
    }
    returns
}

/// The calls that no client requested, such as expiries. They have no position, so the replay applies them only when
/// another call would be illegal without them. If this is possible in several ways, the replay tracks every result.
///
/// This relies on two properties. First, a derived call that is illegal after its operation took effect stays illegal,
/// because the lease was renewed or has ended. Second, if a derived call removes an obstacle of an illegal call, the
/// refusal text of the illegal call changes, because that text names the holders.
#[derive(Default)]
struct Derived {
    /// The derived calls whose operations have taken effect, and that have not become illegal yet.
    possible: Vec<u32>,
    /// Whether the limit on sets of expiries was reached. If so, an illegal call does not refute the order.
    gave_up: bool,
}

impl Derived {
    /// Removes the derived calls that are illegal in all possible states.
    fn forget_illegal<S: Specification>(
        &mut self,
        specification: &mut S,
        calls: &[TimedCall<S::Call>],
        states: &[S::State],
    ) {
        self.possible.retain(|&index| {
            let call = &calls[index as usize].call;
            states
                .iter()
                .any(|state| specification.step(state, call).is_some())
        });
    }

    /// Applies each minimal set of derived calls that makes `call` legal, and then `call` itself. Returns all resulting
    /// states. The result is empty if no set makes `call` legal.
    fn expire_obstacles<S: Specification>(
        &mut self,
        specification: &mut S,
        calls: &[TimedCall<S::Call>],
        states: &[&S::State],
        call: &S::Call,
        until: Option<Moment>,
    ) -> Vec<S::State> {
        let in_time =
            |index: &u32| until.is_none_or(|until| calls[*index as usize].invoked < until);
        let in_time: Vec<u32> = self.possible.iter().copied().filter(in_time).collect();
        let mut ways = Vec::new();
        for state in states {
            // The queue holds sorted sets of derived calls, each with its resulting state. Smaller sets come first.
            let mut sets = VecDeque::from([(Vec::new(), (*state).clone())]);
            let mut seen: HashSet<Vec<u32>> = HashSet::new();
            while let Some((taken, state)) = sets.pop_front() {
                let reason = specification.refusal(&state, call);
                for &index in &in_time {
                    let Some(next) = specification.step(&state, &calls[index as usize].call) else {
                        continue;
                    };
                    if let Some(after) = specification.step(&next, call) {
                        ways.push(after);
                        continue;
                    }
                    let mut taken: Vec<u32> = taken.clone();
                    taken.push(index);
                    taken.sort_unstable();
                    let helps = specification.refusal(&next, call) != reason;
                    if helps && seen.len() < MAX_EXPIRY_SETS && seen.insert(taken.clone()) {
                        sets.push_back((taken, next));
                    }
                    self.gave_up |= seen.len() >= MAX_EXPIRY_SETS;
                }
            }
        }
        ways
    }
}
