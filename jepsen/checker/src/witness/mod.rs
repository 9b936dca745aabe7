//! The log witness proves linearizability from log positions. A system that returns a log position with each answer
//! claims an order of its operations. The witness verifies in O(n log n) that this order respects real time, agrees
//! with the log, and is legal for the model. If the order fails, the system contradicts itself. Only
//! [`check`](crate::check) can then say whether another legal order exists.
//!
//! The search cannot replace the witness, for two reasons. First, the search may run out of time or memory. Second, the
//! search knows only the answers. The witness also notices an acknowledged change that is missing from the log or has
//! another position there, even if no client saw the consequences. Of the twelve bugs that `palisade-jepsen self-test`
//! plants, one was found only by the witness: reads without ReadIndex.

mod claims;
mod dump;
mod replay;

use std::fmt;

use crate::explain::{operation_words, origin_words};
use crate::{History, Malformed, Model, OperationId, Origin};

pub use dump::{LogDump, LogEntry};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WitnessVerdict {
    /// The order is a linearization.
    Proven,
    /// The order is not a linearization, because of this contradiction.
    Refuted(String),
    /// There is not enough information, for this reason.
    Unknown(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WitnessReport {
    pub model: &'static str,
    pub verdict: WitnessVerdict,
    pub placed: usize,
    /// The number of operations of unknown outcome that took effect, according to the log.
    pub unknown_applied: usize,
    pub unknown_dropped: usize,
}

impl fmt::Display for WitnessReport {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.verdict {
            WitnessVerdict::Proven => write!(
                out,
                "valid: proven by the log, linearizable as {} ({} operations in the order of their positions; of \
                 unknown outcome, {} took effect and {} did not)",
                self.model, self.placed, self.unknown_applied, self.unknown_dropped
            ),
            WitnessVerdict::Refuted(why) => {
                write!(out, "invalid: the positions are no linearization: {why}")
            }
            WitnessVerdict::Unknown(why) => write!(out, "unknown: {why}"),
        }
    }
}

/// Verifies the order that the log positions in the answers claim.
///
/// A call that changes the state has its own position. A read-only call may share that position, and then sees the
/// state after the change. An operation of unknown outcome took effect if the log has its request id.
pub fn witness<M: Model>(
    model: &M,
    history: &History,
    log: &LogDump,
) -> Result<WitnessReport, Malformed> {
    let mut report = WitnessReport {
        model: model.name(),
        verdict: WitnessVerdict::Proven,
        placed: 0,
        unknown_applied: 0,
        unknown_dropped: 0,
    };
    let parts = crate::check::partition(model, history)?;
    let problems = parts
        .iter()
        .map(|part| model.problem(history, &part.operations))
        .collect::<Result<Vec<_>, _>>()?;
    let checked = claims::find_order(history, log, &problems, &mut report)
        .and_then(|places| replay::replay(history, problems, &places));
    if let Err(verdict) = checked {
        report.verdict = verdict;
    }
    Ok(report)
}

/// Describes an operation: its answer, its number, and where it is in the history.
fn describe(history: &History, id: OperationId) -> String {
    let origin = origin_words(history, Origin::Operation(id));
    format!("`{}` ({origin})", operation_words(history, id))
}

#[cfg(test)]
mod tests;
