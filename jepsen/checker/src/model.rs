//! What the search needs from a model: a sequential specification, and the calls to put in order.

use std::hash::Hash;

use crate::{EventIndex, History, Malformed, Operation, OperationId, Value};

/// Turns the operations of a history into calls of a sequential specification.
pub trait Model: Sync {
    type Specification: Specification;

    fn name(&self) -> &'static str;

    /// The objects that an operation touches. Operations on different objects are checked separately, because a history
    /// is linearizable exactly if the operations on each object are linearizable (Herlihy and Wing's locality).
    fn objects(&self, history: &History, operation: &Operation) -> Result<Vec<Value>, Malformed>;

    /// Turns the operations of one partition into calls. `operations` is sorted by invocation. An operation that proves
    /// nothing gets no call. An operation may also cause extra calls, such as the expiry of the lease that it was
    /// granted.
    fn problem(
        &self,
        history: &History,
        operations: &[OperationId],
    ) -> Result<Problem<Self::Specification>, Malformed>;

    /// Returns small groups of `operations`, which are checked if the whole partition is too large to decide. If the
    /// partition is linearizable, each group alone must be linearizable too.
    fn groups(&self, _history: &History, _operations: &[OperationId]) -> Vec<Vec<OperationId>> {
        Vec::new()
    }
}

/// A sequential specification: which calls are legal in which state, and the state after them.
///
/// Methods take `&mut self` only to intern values. The same arguments must always give the same
/// result.
pub trait Specification: Send {
    /// A call with its answer, as far as the answer is known. Equal calls must be interchangeable.
    type Call: Clone + Eq + Hash + Send;
    type State: Clone + Eq + Hash + Send;

    fn initial(&mut self) -> Self::State;

    /// The state after a call; `None` if the call is illegal in this state.
    fn step(&mut self, state: &Self::State, call: &Self::Call) -> Option<Self::State>;

    /// Whether a call never changes the state: a read, or an observed failure. The search applies such a
    /// call as soon as it is legal. `false` is always safe.
    fn is_read_only(&self, call: &Self::Call) -> bool;

    /// Whether a call that is illegal in this state can become legal after other calls, not counting calls that [ignore
    /// the previous state](Specification::ignores_previous_state). The search backtracks as soon as a pending call
    /// cannot become legal. `true` is always safe.
    fn can_become_legal(&mut self, state: &Self::State, call: &Self::Call) -> bool;

    /// Whether the state after this call does not depend on the state before it.
    fn ignores_previous_state(&self, _call: &Self::Call) -> bool {
        false
    }

    /// A heuristic: the search tries promising states first. A wrong guess costs time and never changes
    /// a verdict.
    fn is_promising(&mut self, _state: &Self::State) -> bool {
        true
    }

    /// The size of a state in bytes, including what it owns.
    fn state_bytes(&self, state: &Self::State) -> usize;

    /// Describes a state for people, abbreviated if it is long.
    fn describe_state(&self, state: &Self::State) -> String;

    /// Describes a call and its answer for people: `read -> 3`.
    fn describe_call(&self, call: &Self::Call) -> String;

    /// Explains why `step` rejects this call in this state. The call must be illegal in this state.
    fn refusal(&self, state: &Self::State, call: &Self::Call) -> String;
}

/// A point in a history: at an event, or just before one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Moment(u64);

impl Moment {
    pub fn at(event: EventIndex) -> Self {
        Moment(2 * u64::from(event.0) + 1)
    }

    /// The moment between `event` and the previous event.
    pub fn just_before(event: EventIndex) -> Self {
        Moment(2 * u64::from(event.0))
    }

    /// The event that this moment is at, or just before.
    pub fn event(self) -> EventIndex {
        EventIndex(u32::try_from(self.0 / 2).unwrap_or(u32::MAX))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Origin {
    Operation(OperationId),
    /// No client requested the call. It follows from this operation, as a lease's expiry follows from its grant.
    Derived(OperationId),
}

impl Origin {
    /// The operation itself, or the one that the call follows from.
    pub fn operation(self) -> OperationId {
        match self {
            Origin::Operation(id) | Origin::Derived(id) => id,
        }
    }
}

/// A call and the interval in which it takes effect.
#[derive(Clone, Debug)]
pub struct TimedCall<C> {
    pub call: C,
    pub origin: Origin,
    /// The call takes effect after this moment.
    pub invoked: Moment,
    /// The call takes effect before this moment. `None` if the call is pending: it then takes effect at any later time,
    /// or never.
    pub returned: Option<Moment>,
    /// The call takes effect after the call that returned at this moment, although the two overlap.
    pub follows: Option<Moment>,
}

/// The question for the search: is there a legal order of these calls that respects real time?
#[derive(Clone, Debug)]
pub struct Problem<S: Specification> {
    pub specification: S,
    /// The calls, in any order in which each comes after the call that it [follows](TimedCall::follows).
    pub calls: Vec<TimedCall<S::Call>>,
}

impl<S: Specification> Problem<S> {
    /// Returns the calls that were invoked before `end`, and their indexes in the whole problem. A call that returned
    /// after `end` becomes pending.
    pub(crate) fn calls_until(&self, end: Moment) -> (Vec<u32>, Vec<TimedCall<S::Call>>) {
        let calls = (0u32..).zip(&self.calls);
        let invoked = calls.filter(|(_, timed)| timed.invoked < end);
        invoked
            .map(|(index, timed)| {
                let mut timed = timed.clone();
                timed.returned = timed.returned.filter(|&returned| returned <= end);
                (index, timed)
            })
            .unzip()
    }
}
