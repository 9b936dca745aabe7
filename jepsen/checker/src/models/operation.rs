//! Helpers for all models. They read the interval and the outcome of an operation, and report unsupported functions.

use crate::{
    FailMeaning, History, Malformed, Moment, Operation, OperationOutcome, Origin, TimedCall,
};

/// `Some(true)` for a failure that the model must check, `None` for a failure that proves nothing, else `Some(false)`.
pub(super) fn has_failed(history: &History, operation: &Operation) -> Option<bool> {
    match operation.outcome {
        OperationOutcome::Ok(_) | OperationOutcome::Info => Some(false),
        OperationOutcome::Fail(_) if history.fail_meaning() == FailMeaning::Observation => {
            Some(true)
        }
        OperationOutcome::Fail(_) => None,
    }
}

pub(super) fn timed<C>(operation: &Operation, call: C) -> TimedCall<C> {
    let returned = match operation.outcome {
        OperationOutcome::Info => None,
        OperationOutcome::Ok(_) | OperationOutcome::Fail(_) => operation.completion.map(Moment::at),
    };
    TimedCall {
        call,
        origin: Origin::Operation(operation.id),
        invoked: Moment::at(operation.invocation),
        returned,
        follows: None,
    }
}

pub(super) fn unsupported(
    history: &History,
    operation: &Operation,
    model: &str,
    functions: &[&str],
) -> Malformed {
    let (functions, function) = (functions.join(" and "), &operation.function);
    let problem = format!("a {model} supports {functions}, not `{function}`");
    history.bad_request(operation, problem)
}
