//! Checks that a lock serves its purpose: its holders read and write a resource one after the other. The checks find
//! lost writes, and stale fencing tokens that the resource accepted.

use std::collections::{BTreeMap, HashMap, HashSet};

use crate::check_report::{CheckReport, Conclusion, name};
use crate::{History, Malformed, Operation, OperationId, OperationOutcome, Value};

/// Checks that a resource that rejects stale fencing tokens loses no update. Every accepted write must have seen the
/// previous write, fencing tokens must never fall, and the last value must follow from every acknowledged write.
pub fn guarded_resource(history: &History) -> Result<CheckReport, Malformed> {
    let promise = "a resource that rejects stale tokens loses no update";
    let mut report = CheckReport::new("guarded resource", promise);
    for (resource, accesses) in accesses(history, "guarded-read", "guarded-write")? {
        find_lost_updates(history, resource, &accesses, &mut report);
        find_stale_tokens(history, resource, &accesses, &mut report);
    }
    Ok(report.conclude("the history writes no guarded resource"))
}

/// A control experiment: a resource that accepts every write must lose updates under faults. If it loses none, the run
/// could not have shown a lost update of a guarded resource either, and the conclusion is *unknown*.
pub fn unguarded_resource(history: &History) -> Result<CheckReport, Malformed> {
    let promise = "the control, a resource that accepts every write, loses updates";
    let mut report = CheckReport::new("unguarded resource", promise);
    for (resource, accesses) in accesses(history, "unguarded-read", "unguarded-write")? {
        find_lost_updates(history, resource, &accesses, &mut report);
    }
    if report.findings_in_all > 0 {
        report.conclusion = Conclusion::Pass;
        return Ok(report);
    }
    let why = match report.examined {
        0 => "the history writes no unguarded resource",
        _ => "the control lost no update, so this run could not have seen one elsewhere either",
    };
    Ok(report.unknown(why))
}

/// A read that succeeded, or a write that did not fail.
struct Access<'h> {
    operation: &'h Operation,
    /// The value that a read returned, or the value that the writer had read before it wrote.
    saw: &'h Value,
    wrote: Option<&'h Value>,
}

/// The accesses of each resource, sorted by invocation.
type Accesses<'h> = BTreeMap<&'h Value, Vec<Access<'h>>>;

fn accesses<'h>(history: &'h History, read: &str, write: &str) -> Result<Accesses<'h>, Malformed> {
    let mut accesses = Accesses::new();
    for operation in history.operations() {
        let field = |name| {
            let problem = || format!("`{}` has no `{name}`", operation.function);
            let field = operation.input.field(name);
            field.ok_or_else(|| history.bad_request(operation, problem()))
        };
        let (saw, wrote) = match &operation.outcome {
            OperationOutcome::Ok(value) if &*operation.function == read => (value, None),
            OperationOutcome::Ok(_) | OperationOutcome::Info if &*operation.function == write => {
                if write.starts_with("guarded") {
                    field("token")?;
                }
                (field("saw")?, Some(field("wrote")?))
            }
            _ => continue,
        };
        let resource = operation.key.as_ref().unwrap_or(&Value::Nil);
        let of_resource = accesses.entry(resource).or_default();
        of_resource.push(Access {
            operation,
            saw,
            wrote,
        });
    }
    Ok(accesses)
}

/// Finds two writes that saw the same value, and acknowledged writes from which the last value does not follow.
fn find_lost_updates(
    history: &History,
    key: &Value,
    accesses: &[Access<'_>],
    report: &mut CheckReport,
) {
    let writes = accesses
        .iter()
        .filter_map(|access| Some((access, access.wrote?)));
    let acknowledged = writes
        .clone()
        .filter(|(write, _)| write.operation.answer().is_some());
    let mut over: HashMap<&Value, OperationId> = HashMap::new();
    let mut lost: HashSet<OperationId> = HashSet::new();
    for (write, _) in acknowledged.clone() {
        report.examined += 1;
        let (id, saw) = (write.operation.id, write.saw);
        if let Some(before) = over.insert(saw, id) {
            lost.insert(before);
            let [one, other] = [before, id].map(|id| name(history, id));
            let words =
                format!("{one} and {other} both wrote {key} over {saw}: one of them is lost");
            report.find([before, id], words);
        }
    }
    let Some(last) = accesses.iter().rfind(|access| access.wrote.is_none()) else {
        return;
    };
    let by_value: HashMap<&Value, &Access<'_>> =
        writes.map(|(write, wrote)| (wrote, write)).collect();
    let mut behind: HashSet<&Value> = HashSet::new();
    let mut value = last.saw;
    while let Some(write) = by_value.get(value).filter(|_| behind.insert(value)) {
        value = write.saw;
    }
    for (write, wrote) in acknowledged {
        let is_before = write.operation.acknowledgement() < Some(last.operation.invocation);
        if is_before && !behind.contains(wrote) && lost.insert(write.operation.id) {
            let operations = [write.operation.id, last.operation.id];
            let ([by, read], seen) = (operations.map(|id| name(history, id)), last.saw);
            let words = format!(
                "{by} wrote {wrote}, but {read} read {seen} of {key}, which does not follow from it"
            );
            report.find(operations, words);
        }
    }
}

/// Finds accepted accesses whose fencing token is smaller than that of an access that had ended before they began.
fn find_stale_tokens(
    history: &History,
    key: &Value,
    accesses: &[Access<'_>],
    report: &mut CheckReport,
) {
    let by_invocation: Vec<_> = accesses
        .iter()
        .filter_map(|access| {
            let operation = access.operation;
            let (completed, token) = (operation.acknowledgement()?, token(operation)?);
            Some((operation.invocation, completed, token, operation.id))
        })
        .collect();
    let mut by_completion = by_invocation.clone();
    by_completion.sort_unstable_by_key(|(_, completed, ..)| *completed);
    let mut completed = by_completion.into_iter().peekable();
    let mut largest: Option<(u64, OperationId)> = None;
    for (invoked, _, token, id) in by_invocation {
        while let Some((_, _, its, by)) = completed.next_if(|(_, at, ..)| *at < invoked) {
            largest = largest.max(Some((its, by)));
        }
        if let Some((seen, before)) = largest.filter(|(seen, _)| *seen > token) {
            let [earlier, later] = [before, id].map(|id| name(history, id));
            let words =
                format!("{key} accepted {later} with token {token}, after {earlier} with {seen}");
            report.find([before, id], words);
        }
    }
}

pub(super) fn token(operation: &Operation) -> Option<u64> {
    operation.input.field("token")?.as_count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lock_checks::tests::{check_cases, history};

    const GUARDED: &str = "
        # successive writes => 2
            1 guarded-read r {:token 1} -> nil
            1 guarded-write r {:token 1, :saw nil, :wrote 10} -> nil
            1 guarded-write r {:token 1, :saw nil, :wrote 11}
            2 guarded-read r {:token 2} -> 10
            1 fail token_stale
            2 guarded-write r {:token 2, :saw 10, :wrote 20}
            2 info
            3 guarded-write r {:token 3, :saw 20, :wrote 30} -> nil
            3 guarded-read r {:token 3} -> 30
        # two writes over the same value => one of them is lost
            1 guarded-write r {:token 2, :saw nil, :wrote 10} -> nil
            2 guarded-write r {:token 2, :saw nil, :wrote 20} -> nil
        # a read without an earlier write => does not follow
            1 guarded-write r {:token 1, :saw nil, :wrote 10} -> nil
            2 guarded-write r {:token 2, :saw nil, :wrote 20}
            2 info
            3 guarded-read r {:token 3} -> 20
        # an accepted stale token => with token 1, after
            2 guarded-write r {:token 2, :saw nil, :wrote 10} -> nil
            1 guarded-read r {:token 1} -> 10
    ";

    #[test]
    fn guarded_resource_loses_no_update() {
        let check = |lines: &str| guarded_resource(&history(lines)).unwrap();
        check_cases(GUARDED, &[&check]);
    }

    #[test]
    fn unguarded_resource_must_lose_updates() {
        let cases = "
            # one write => unknown
                1 unguarded-write u {:saw nil, :wrote 10} -> nil
            # a lost update => 2
                1 unguarded-write u {:saw nil, :wrote 10} -> nil
                2 unguarded-write u {:saw nil, :wrote 20} -> nil
        ";
        let check = |lines: &str| unguarded_resource(&history(lines)).unwrap();
        check_cases(cases, &[&check]);
    }

    #[test]
    fn guarded_resource_rejects_a_write_without_saw() {
        let history = history("1 guarded-write r {:token 1, :wrote 10} -> nil");
        let error = guarded_resource(&history).unwrap_err();
        assert!(error.problem.contains("has no `saw`"), "{error}");
    }
}
