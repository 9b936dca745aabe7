//! Reads the steps of a transaction, in the spellings of Jepsen, Elle and Maelstrom.

use super::FUNCTION;
use crate::{EventIndex, History, Malformed, Operation, OperationOutcome, Value};

/// What to tell users whose history needs a model that this crate lacks.
pub const ASK_ELLE: &str = "Elle can check this: https://github.com/ligurio/elle-cli";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    Append,
    Read,
    /// The write of a register. It is recognised only to be refused.
    Write,
}

/// `[:append 7 3]`, `[:r 7 [1 2]]` or `[:r 7]`.
pub(crate) struct Step<'h> {
    pub(crate) action: Action,
    pub(crate) list: &'h Value,
    /// The element or the content. Only a read may lack it.
    pub(crate) value: Option<&'h Value>,
}

impl<'h> Step<'h> {
    pub(crate) fn read(step: &'h Value) -> Option<Self> {
        let [function, list, rest @ ..] = step.as_list()? else {
            return None;
        };
        let action = match (function.as_str()?.trim_start_matches(':'), rest) {
            ("append", [_]) => Action::Append,
            ("r" | "read", [] | [_]) => Action::Read,
            ("w" | "write", [_]) => Action::Write,
            _ => return None,
        };
        Some(Step {
            action,
            list,
            value: rest.first(),
        })
    }
}

/// Whether a value is a list of at least one step.
pub(crate) fn is_transaction(value: &Value) -> bool {
    let steps = value.as_list().unwrap_or_default();
    !steps.is_empty() && steps.iter().all(|step| Step::read(step).is_some())
}

/// The steps of a transaction. If it has no answer, these are only its appends.
pub(super) fn steps<'h>(
    history: &History,
    operation: &'h Operation,
) -> Result<Vec<Step<'h>>, Malformed> {
    if &*operation.function != FUNCTION {
        let problem = format!("`{}` is not a `{FUNCTION}`", operation.function);
        return Err(malformed(history, operation.invocation, &problem));
    }
    let mut asked = read_steps(history, operation.invocation, &operation.input)?;
    let (OperationOutcome::Ok(answer), Some(event)) = (&operation.outcome, operation.completion)
    else {
        asked.retain(|step| step.action == Action::Append);
        return Ok(asked);
    };
    let answered = read_steps(history, event, answer)?;
    let is_same = |(asked, answered): (&Step<'_>, &Step<'_>)| {
        asked.action == answered.action
            && asked.list == answered.list
            && (asked.value == answered.value || asked.action == Action::Read)
    };
    if asked.len() != answered.len() || !asked.iter().zip(&answered).all(is_same) {
        let problem = "the steps of the response differ from those of the request";
        return Err(malformed(history, event, problem));
    }
    if let Some(step) = answered.iter().find(|step| step.value.is_none()) {
        let problem = format!("the response does not say what list {} held", step.list);
        return Err(malformed(history, event, &problem));
    }
    Ok(answered)
}

fn read_steps<'h>(
    history: &History,
    event: EventIndex,
    value: &'h Value,
) -> Result<Vec<Step<'h>>, Malformed> {
    let read = |written: &'h Value| {
        let step = Step::read(written)
            .ok_or_else(|| malformed(history, event, &format!("{written} is not a step")))?;
        let is_single = |value: &Value| !value.is_nil() && value.as_list().is_none();
        if step.action == Action::Write
            || step.action == Action::Read && step.value.is_some_and(is_single)
        {
            let problem = format!(
                "{written} uses a register (Elle's rw-register), and only transactions on lists are checked here. \
                 {ASK_ELLE}"
            );
            return Err(Malformed::new(history.event(event).line, problem));
        }
        Ok(step)
    };
    value
        .as_list()
        .ok_or_else(|| malformed(history, event, &format!("{value} is not a list")))?
        .iter()
        .map(read)
        .collect()
}

fn malformed(history: &History, event: EventIndex, problem: &str) -> Malformed {
    let problem =
        format!("{problem}; a transaction is a list of [append LIST ELEMENT] and [r LIST CONTENT]");
    Malformed::new(history.event(event).line, problem)
}
