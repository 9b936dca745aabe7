//! The result of a check, with everything needed to explain it. The modules `explain` and `html` present this data.

use strum::{EnumIs, IntoStaticStr};

use crate::{EventIndex, OperationId, Origin, UnknownReason, Value};

#[derive(Clone, Debug, EnumIs, IntoStaticStr, PartialEq, Eq)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum Verdict {
    Valid {
        /// The proof: an order of all calls that took effect. In the verdict on a whole history it is empty, because
        /// each partition has its own linearization.
        linearization: Vec<LinearizedCall>,
    },
    Invalid(Box<Violation>),
    /// The check reached one of its limits first, or the history shows nothing.
    Unknown(UnknownReason),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinearizedCall {
    pub origin: Origin,
    /// The call and its answer, as the model describes them.
    pub call: String,
    pub state: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub objects: Vec<Value>,
    /// The operation whose completion cannot be explained.
    pub stuck: OperationId,
    /// The completion of `stuck`: the last event of the partition's shortest illegal prefix. Without this event, the
    /// prefix is linearizable. (If the check reached a limit while it looked for the shortest prefix, this is the end
    /// of the shortest prefix that is known to be illegal.)
    pub prefix_end: EventIndex,
    /// Orders of calls that explain everything before `prefix_end` and cannot be continued, the longest first. There is
    /// one order for each reachable state, up to 16. Empty if no order was found within the budget.
    pub partial_linearizations: Vec<PartialLinearization>,
}

/// An order of calls that explains a history up to a point and cannot be continued.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartialLinearization {
    /// The calls that took effect, in order.
    pub calls: Vec<LinearizedCall>,
    pub state: String,
    /// Every call that could come next, and why it does not help. The stuck operation is listed first.
    pub alternatives: Vec<Alternative>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Alternative {
    pub origin: Origin,
    pub call: String,
    pub leads_to: LeadsTo,
}

/// Why an [`Alternative`] does not help.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeadsTo {
    /// The state after the call, in which the stuck operation is still illegal.
    State(String),
    /// Why the call itself is illegal, such as `the register holds 3, not 4`.
    Refusal(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    pub model: &'static str,
    /// If any partition is invalid, this is the violation with the earliest `prefix_end`. Otherwise the verdict is
    /// unknown if any partition is unknown, and valid if all partitions are valid.
    pub verdict: Verdict,
    /// The partitions, sorted by their first operation.
    pub partitions: Vec<PartitionReport>,
}

/// The result for one partition: a group of operations that shares no object with other operations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionReport {
    /// The objects, sorted. `[nil]` for operations without a key.
    pub objects: Vec<Value>,
    pub operations: Vec<OperationId>,
    pub verdict: Verdict,
}
