//! Checks a history and builds the report. It splits the history into partitions by object, runs `search` on the
//! partitions in parallel, and explains the results.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::search::{Found, search};
use crate::{
    Alternative, Budget, EventIndex, History, LeadsTo, LinearizedCall, Malformed, Model, Moment,
    OperationId, Origin, PartialLinearization, PartitionReport, Problem, Report, Specification,
    TimedCall, Value, Verdict, Violation,
};

/// Decides whether a history is linearizable with respect to a model.
///
/// Partitions of the history that share no object are checked separately, on one thread per processor. The number of
/// threads affects the report only if [`Budget::stop`] or the memory limit ends the check. Each thread gets an equal
/// share of the memory limit.
///
/// # Example
///
/// ```
/// use jepsen_checker::format::Format;
/// use jepsen_checker::{Budget, FailMeaning, check, models};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let recorded = br#"
///     {:process 0, :type :invoke, :f :write, :value 1}
///     {:process 0, :type :ok, :f :write, :value 1}
///     {:process 1, :type :invoke, :f :read, :value nil}
///     {:process 1, :type :ok, :f :read, :value nil}"#;
/// let history = Format::Edn.read(recorded, FailMeaning::DidNotHappen)?;
/// let register = models::Data::new(models::DataType::Register);
/// let report = check(&register, &history, &Budget::GENEROUS)?;
/// assert!(report.verdict.is_invalid(), "the read missed a write that had ended");
/// # Ok(())
/// # }
/// ```
pub fn check<M: Model>(
    model: &M,
    history: &History,
    budget: &Budget<'_>,
) -> Result<Report, Malformed> {
    let parts = partition(model, history)?;
    let workers = std::thread::available_parallelism()
        .map_or(1, usize::from)
        .clamp(1, parts.len().max(1));
    let budget = Budget {
        memory_bytes: budget.memory_bytes / workers as u64,
        ..*budget
    };
    let next = AtomicUsize::new(0);
    let decided: Vec<OnceLock<_>> = parts.iter().map(|_| OnceLock::new()).collect();
    let work = || {
        loop {
            let index = next.fetch_add(1, Ordering::Relaxed);
            let Some(part) = parts.get(index) else { return };
            // `set` cannot fail: each index goes to only one thread.
            let _ = decided[index].set(check_part(model, history, part, &budget));
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..workers {
            scope.spawn(work);
        }
    });
    let partitions = decided
        .into_iter()
        .filter_map(OnceLock::into_inner)
        .collect::<Result<Vec<_>, _>>()?;
    Ok(Report {
        model: model.name(),
        verdict: combined_verdict(&partitions),
        partitions,
    })
}

/// A partition: operations that are connected by the objects that they share, and these objects.
#[derive(Default)]
pub(crate) struct Part {
    objects: Vec<Value>,
    pub(crate) operations: Vec<OperationId>,
}

/// Groups operations that share an object, directly or through other operations. The groups are sorted by their first
/// operation.
pub(crate) fn partition<M: Model>(model: &M, history: &History) -> Result<Vec<Part>, Malformed> {
    let mut parts: Vec<Part> = Vec::new();
    let mut part_of: BTreeMap<Value, usize> = BTreeMap::new();
    for operation in history.operations() {
        let mut own = None;
        for object in model.objects(history, operation)? {
            let other = *part_of.entry(object).or_insert_with_key(|object| {
                parts.push(Part {
                    objects: vec![object.clone()],
                    operations: Vec::new(),
                });
                parts.len() - 1
            });
            let own = own.get_or_insert(other);
            if *own != other {
                // Merge the smaller part into the larger part, so that each object moves only a few times.
                let size = |at: usize| parts[at].objects.len() + parts[at].operations.len();
                let (from, to) = if size(other) < size(*own) {
                    (other, *own)
                } else {
                    (*own, other)
                };
                let moved = std::mem::take(&mut parts[from]);
                part_of.extend(moved.objects.iter().map(|object| (object.clone(), to)));
                parts[to].objects.extend(moved.objects);
                parts[to].operations.extend(moved.operations);
                *own = to;
            }
        }
        if let Some(own) = own {
            parts[own].operations.push(operation.id);
        }
    }
    parts.retain(|part| !part.operations.is_empty());
    for part in &mut parts {
        part.objects.sort_unstable();
        part.operations.sort_unstable();
    }
    parts.sort_by_key(|part| part.operations[0]);
    Ok(parts)
}

fn combined_verdict(partitions: &[PartitionReport]) -> Verdict {
    let violations = partitions.iter().filter_map(|part| match &part.verdict {
        Verdict::Invalid(violation) => Some(violation),
        _ => None,
    });
    if let Some(first) = violations.min_by_key(|violation| violation.prefix_end) {
        return Verdict::Invalid(first.clone());
    }
    let unknown = partitions
        .iter()
        .map(|part| &part.verdict)
        .find(|verdict| verdict.is_unknown());
    unknown.cloned().unwrap_or(Verdict::Valid {
        linearization: Vec::new(),
    })
}

fn check_part<M: Model>(
    model: &M,
    history: &History,
    part: &Part,
    budget: &Budget<'_>,
) -> Result<PartitionReport, Malformed> {
    let mut verdict = check_operations(model, history, part, &part.operations, budget)?;
    if verdict.is_unknown() {
        let budget = Budget {
            steps: MAX_STEPS_PER_GROUP,
            memory_bytes: budget.memory_bytes,
            stop: &|| false,
        };
        for group in model.groups(history, &part.operations) {
            let of_group = check_operations(model, history, part, &group, &budget)?;
            if of_group.is_invalid() {
                verdict = of_group;
                break;
            }
        }
    }
    Ok(PartitionReport {
        objects: part.objects.clone(),
        operations: part.operations.clone(),
        verdict,
    })
}

/// The step limit for each group of [`Model::groups`].
const MAX_STEPS_PER_GROUP: u64 = 10_000;

fn check_operations<M: Model>(
    model: &M,
    history: &History,
    part: &Part,
    operations: &[OperationId],
    budget: &Budget<'_>,
) -> Result<Verdict, Malformed> {
    let mut problem = model.problem(history, operations)?;
    // The order of the events is one of those that equal times allow, and it is much faster to search.
    let mut found = search(&mut problem, budget);
    if !matches!(found, Found::Linearization(_)) && overlap_equal_times(history, &mut problem) {
        found = search(&mut problem, budget);
    }
    Ok(match found {
        Found::Linearization(order) => Verdict::Valid {
            linearization: replay(&mut problem, &order).0,
        },
        Found::Stuck {
            call, dead_ends, ..
        } => {
            let explain = |order: &Vec<u32>| explain_dead_end(&mut problem, call, order);
            let partial_linearizations = dead_ends.iter().map(explain).collect();
            let stuck = &problem.calls[call as usize];
            Verdict::Invalid(Box::new(Violation {
                objects: part.objects.clone(),
                stuck: stuck.origin.operation(),
                prefix_end: stuck.returned.map_or(EventIndex(u32::MAX), Moment::event),
                partial_linearizations,
            }))
        }
        Found::Unknown(reason) => Verdict::Unknown(reason),
    })
}

/// Lets each call begin as early as its time allows, but after the previous call of its client. Returns whether any does.
fn overlap_equal_times<S: Specification>(history: &History, problem: &mut Problem<S>) -> bool {
    let is_early = |timed: &TimedCall<S::Call>| {
        let operation = history.operation(timed.origin.operation());
        history.earliest_invocation(operation) < operation.invocation
    };
    if !problem.calls.iter().any(is_early) {
        return false;
    }
    let mut last_returns: BTreeMap<u64, Moment> = BTreeMap::new();
    for timed in &mut problem.calls {
        let Origin::Operation(id) = timed.origin else {
            continue;
        };
        let operation = history.operation(id);
        timed.invoked = Moment::just_before(history.earliest_invocation(operation));
        let previous = last_returns.get(&operation.client).copied();
        timed.follows = previous.filter(|returned| *returned > timed.invoked);
        last_returns.extend(timed.returned.map(|returned| (operation.client, returned)));
    }
    true
}

/// Applies the calls of a legal order. Returns a description of each call and its result, and the final state.
fn replay<S: Specification>(
    problem: &mut Problem<S>,
    order: &[u32],
) -> (Vec<LinearizedCall>, S::State) {
    let specification = &mut problem.specification;
    let mut state = specification.initial();
    let mut linearized = Vec::with_capacity(order.len());
    for &index in order {
        let timed = &problem.calls[index as usize];
        if let Some(after) = specification.step(&state, &timed.call) {
            state = after;
        }
        linearized.push(LinearizedCall {
            origin: timed.origin,
            call: specification.describe_call(&timed.call),
            state: specification.describe_state(&state),
        });
    }
    (linearized, state)
}

/// Explains a dead end: for each call that could follow `order` before the call `stuck` returns, says why that call
/// does not help. The stuck call is listed first.
fn explain_dead_end<S: Specification>(
    problem: &mut Problem<S>,
    stuck: u32,
    order: &[u32],
) -> PartialLinearization {
    let (linearized, state) = replay(problem, order);
    let Problem {
        specification,
        calls,
    } = problem;
    let taken: BTreeSet<u32> = order.iter().copied().collect();
    let returned = |index: &u32| calls[*index as usize].returned;
    let taken_returns: BTreeSet<Moment> = order.iter().filter_map(returned).collect();
    let deadline = returned(&stuck);
    let could_come = |index: &u32| {
        let timed = &calls[*index as usize];
        !taken.contains(index)
            && deadline.is_none_or(|deadline| timed.invoked < deadline)
            && timed.follows.is_none_or(|it| taken_returns.contains(&it))
    };
    let mut next: Vec<u32> = (0..calls.len() as u32).filter(could_come).collect();
    next.sort_by_key(|&index| (index != stuck, calls[index as usize].invoked));
    let alternatives = next.into_iter().map(|index| {
        let timed = &calls[index as usize];
        Alternative {
            origin: timed.origin,
            call: specification.describe_call(&timed.call),
            leads_to: match specification.step(&state, &timed.call) {
                Some(after) => LeadsTo::State(specification.describe_state(&after)),
                None => LeadsTo::Refusal(specification.refusal(&state, &timed.call)),
            },
        }
    });
    PartialLinearization {
        calls: linearized,
        alternatives: alternatives.collect(),
        state: specification.describe_state(&state),
    }
}
