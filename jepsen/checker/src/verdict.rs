//! The result of a check, with everything needed to explain it. Plain data; `explain` and `html` present it.

use strum::{EnumIs, IntoStaticStr};

use crate::{EventIndex, OperationId, Origin, UnknownReason, Value};

#[derive(Clone, Debug, EnumIs, IntoStaticStr, PartialEq, Eq)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum Verdict {
    Valid {
        /// An order of all calls that took effect: the proof. Empty in the verdict on a whole history, whose partitions
        /// have one each.
        linearization: Vec<LinearizedCall>,
    },
    Invalid(Box<Violation>),
    /// The check reached one of its limits first.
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
    /// The completion of `stuck`: the last event of the partition's shortest illegal prefix. The events
    /// before it are linearizable; with it, they are not. (If the check reached a limit while it looked
    /// for the shortest prefix, this is the shortest that is known to be illegal.)
    pub prefix_end: EventIndex,
    /// Orders of calls that explain everything before `prefix_end` and cannot be continued: one for each
    /// state that can be reached, the longest first. Empty if none was found within the budget.
    pub partial_linearizations: Vec<PartialLinearization>,
}

/// An order of calls that explains a history up to a point and cannot be continued.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartialLinearization {
    /// The calls that took effect, in order.
    pub calls: Vec<LinearizedCall>,
    pub state: String,
    /// Every call that could come next, and why it does not help; the stuck operation first.
    pub alternatives: Vec<Alternative>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Alternative {
    pub origin: Origin,
    pub call: String,
    /// The state after it, in which the stuck operation is illegal too. Or why the call is illegal itself, as in `the
    /// register holds 3, not 4`.
    pub leads_to: Result<String, String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    pub model: &'static str,
    /// Invalid if any partition is (the violation with the earliest `prefix_end`); otherwise unknown if
    /// any partition is; otherwise valid.
    pub verdict: Verdict,
    /// The partitions, by their first operation.
    pub partitions: Vec<PartitionReport>,
}

/// The result for operations on objects that belong together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionReport {
    /// The objects, sorted. `[nil]` for operations without a key.
    pub objects: Vec<Value>,
    pub operations: Vec<OperationId>,
    pub verdict: Verdict,
}
