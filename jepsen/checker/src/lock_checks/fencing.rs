//! Checks that fencing tokens rise. A resource rejects fencing tokens below the largest that it has seen, and this must
//! never hit the current holder. The check uses the real-time order of grants, and no clock.

use std::collections::HashMap;

use itertools::Itertools;

use super::grants::{Grant, GrantHistory};
use crate::Value;
use crate::check_report::{CheckReport, name};
use crate::lock_operation::Mode;

/// The set of grants within which fencing tokens must be unique and must rise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenScope {
    /// One counter for the whole cluster, as in Palisade.
    Cluster,
    Lock,
}

/// Checks that each exclusive or permit grant has its own fencing token. If grant B was requested after grant A was
/// answered, B's fencing token must be larger. A shared grant may repeat the fencing token of the hold that it joins.
pub fn fencing(record: &GrantHistory<'_>, scope: TokenScope) -> CheckReport {
    let promise =
        "a token belongs to one hold, and later grants have larger tokens than earlier ones";
    let mut report = CheckReport::new("fencing", promise);
    report.examined = with_tokens(record).count();
    for grant in record.grants.iter().filter(|grant| grant.token.is_none()) {
        let (operation, lock) = (name(record.history, grant.operation), &grant.lock);
        let words = format!("{operation} was granted {lock} without a token");
        report.find([grant.operation], words);
    }
    check_tokens_are_unique(record, scope, &mut report);
    check_tokens_rise(record, scope, &mut report);
    report.conclude("the history grants no lock")
}

/// The grants that have a fencing token, sorted by completion.
fn with_tokens<'r>(record: &'r GrantHistory<'_>) -> impl Iterator<Item = (&'r Grant, u64)> {
    let grants = record.grants.iter();
    grants.filter_map(|grant| Some((grant, grant.token?)))
}

fn scope_key(scope: TokenScope, grant: &Grant) -> Option<&Value> {
    match scope {
        TokenScope::Cluster => None,
        TokenScope::Lock => Some(&grant.lock),
    }
}

fn check_tokens_are_unique(record: &GrantHistory<'_>, scope: TokenScope, report: &mut CheckReport) {
    let mut first: HashMap<(Option<&Value>, u64), &Grant> = HashMap::new();
    for (grant, token) in with_tokens(record) {
        let before = *first
            .entry((scope_key(scope, grant), token))
            .or_insert(grant);
        let sharers =
            before.mode == Mode::Shared && grant.mode == Mode::Shared && before.lock == grant.lock;
        if !std::ptr::eq(before, grant) && !sharers {
            let operations = [before.operation, grant.operation];
            let [one, other] = operations.map(|id| name(record.history, id));
            let words = format!(
                "{one} and {other} both got token {token}, for {} and {}",
                before.lock, grant.lock
            );
            report.find(operations, words);
        }
    }
}

fn check_tokens_rise(record: &GrantHistory<'_>, scope: TokenScope, report: &mut CheckReport) {
    // The largest fencing token so far. The key is a lock, or `None` for the whole cluster.
    let mut largest: HashMap<Option<&Value>, (u64, &Grant)> = HashMap::new();
    let mut completed = with_tokens(record).peekable();
    for (grant, token) in with_tokens(record).sorted_by_key(|(grant, _)| grant.invoked) {
        while let Some((done, its)) = completed.next_if(|(done, _)| done.completed < grant.invoked)
        {
            for place in [scope_key(scope, done), Some(&done.lock)] {
                let entry = largest.entry(place).or_insert((its, done));
                *entry = std::cmp::max_by_key(*entry, (its, done), |(token, _)| *token);
            }
        }
        let may_join = grant.mode == Mode::Shared;
        let place = scope_key(scope, grant).or(may_join.then_some(&grant.lock));
        let Some(&(largest, before)) = largest.get(&place) else {
            continue;
        };
        if token < largest || token == largest && !may_join {
            let operations = [before.operation, grant.operation];
            let [one, other] = operations.map(|id| name(record.history, id));
            let words = format!(
                "{one} was granted token {largest} for {} before {other} began, which got {token} for {}",
                before.lock, grant.lock
            );
            report.find(operations, words);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lock_checks::tests::{check_cases, history};

    /// Each case is checked twice: with [`TokenScope::Lock`], and with [`TokenScope::Cluster`].
    const CASES: &str = "
        # rising tokens
            1 acquire a nil -> 7
            2 acquire a nil
            3 acquire a nil -> 9
            2 -> 8
        # a token given twice => both got token 7
            1 acquire a nil
            2 acquire a nil
            1 -> 7
            2 -> 7
        # a smaller token of another lock => 2 / which got 6
            1 acquire a nil -> 7
            2 acquire b nil -> 6
        # one token for all sharers
            1 acquire a {:mode :shared} -> {:token 7}
            2 acquire b nil -> {:token 8}
            3 acquire a {:mode :shared} -> {:token 7}
        # a token of sharers for another holder => both got token 7 | which got 7
            1 acquire a {:mode :shared} -> {:token 7}
            2 acquire a nil -> {:token 7}
        # a sharer with an old token => which got 7
            1 acquire a {:mode :shared} -> {:token 7}
            2 acquire a nil -> {:token 8}
            3 acquire a {:mode :shared} -> {:token 7}
        # a repeated request
            r1: 1 acquire a {:lease :x} -> {:token 7}
            2 acquire b nil -> 8
            r1: 3 acquire a {:lease :x} -> {:token 7}
        # no grant => unknown
            1 renew a nil -> nil
        # a grant without a token => without a token
            1 acquire a nil -> nil
    ";

    #[test]
    fn fencing_wants_tokens_that_rise() {
        let check =
            |lines: &str, scope| fencing(&GrantHistory::read(&history(lines)).unwrap(), scope);
        let of_lock = |lines: &str| check(lines, TokenScope::Lock);
        let of_cluster = |lines: &str| check(lines, TokenScope::Cluster);
        check_cases(CASES, &[&of_lock, &of_cluster]);
    }
}
