//! Checks that holds of a lock do not overlap. A lock must not be granted again before its holder's lease could have
//! expired, and two clients must not believe that they hold the same lock. The checks differ only in when they consider
//! a hold ended. All times come from the history.

use std::collections::{BTreeMap, HashMap};

use itertools::Itertools;

use super::grants::{Grant, GrantHistory};
use super::guarded_resource::token;
use crate::check_report::{CheckReport, name};
use crate::lock_operation::{Holder, Mode, shortest_life_ns};
use crate::{Operation, Value};

/// A holder stops believing in its lock this long before its lease may expire.
const MARGIN_NS: u64 = 250_000_000;

/// Checks that no lock goes to another holder before the current holder released it or its lease could expire. A lease
/// can expire [`shortest_life_ns`] after its last successful renewal, or its acquire, was sent.
///
/// The check is valid only if clock rates differ by 1% at most, and if the history has every operation that can end a
/// hold. A release of unknown outcome counts as successful.
pub fn early_expiry(record: &GrantHistory<'_>) -> CheckReport {
    Overlaps::of_leases(record).report
}

/// Checks that two holders that exclude each other never believe at the same time that they hold the lock. A holder
/// believes this from the answer to its acquire until it sends a release or reaches its local deadline. The deadline is
/// [`shortest_life_ns`], less a margin, after the last answered renewal or the acquire was sent.
///
/// The check is valid only if clock rates differ by 1% at most and no client was paused. A paused client cannot notice
/// its deadline. Fencing tokens protect a resource from such a client.
pub fn holder_overlap(record: &GrantHistory<'_>) -> CheckReport {
    Overlaps::of_beliefs(record).report
}

/// Checks that two holders that exclude each other never say at the same time that they hold the lock. A successful
/// `check` proves that the holder believed in its lock from the grant until the `check` began. The result is valid even
/// with paused clients and wrong clocks, because it compares only what clients said.
pub fn confirmed_overlap(record: &GrantHistory<'_>) -> CheckReport {
    let promise =
        "no two holders that exclude each other say at the same time that they hold a lock";
    let report = CheckReport::new("confirmed overlap", promise);
    // A hold is known by its fencing token, or else by its lease or its client.
    let mut last_checks: HashMap<(&Value, Result<u64, Holder>), &Operation> = HashMap::new();
    for operation in record.history.operations() {
        if &*operation.function == "check"
            && operation.answer().is_some()
            && let Some(lock) = &operation.key
        {
            let lease = operation.input.field("lease").cloned();
            let hold = token(operation)
                .ok_or(lease.map_or(Holder::Client(operation.client), Holder::Lease));
            last_checks.insert((lock, hold), operation);
        }
    }
    let last_check = |grant: &Grant| {
        let client = Holder::Client(record.history.operation(grant.operation).client);
        let find = |holder| last_checks.get(&(&grant.lock, grant.token.ok_or(holder)));
        find(grant.holder.clone()).or(find(client)).copied()
    };
    let Overlaps { mut report, grants } = check_holds(report, record, |_, grant| {
        record.history.time_ns(last_check(grant)?.invocation)
    });
    for (finding, [earlier, _]) in report.findings.iter_mut().zip(grants) {
        finding
            .operations
            .extend(last_check(earlier).map(|check| check.id));
        finding.operations.sort_unstable();
    }
    report
}

/// The report of a check, with the grants that overlap.
#[derive(Debug)]
#[non_exhaustive]
pub struct Overlaps<'r> {
    pub report: CheckReport,
    /// For each finding in turn: the grant that still held the lock, and the grant that came too early.
    pub grants: Vec<[&'r Grant; 2]>,
}

impl<'r> Overlaps<'r> {
    /// Runs the check [`early_expiry`].
    pub fn of_leases(record: &'r GrantHistory<'_>) -> Self {
        let promise = "no lock is granted to another before its holder's lease could have expired";
        let report = CheckReport::new("early expiry", promise);
        check_holds(report, record, |extensions, grant| {
            let last_ns = extensions.iter().map(|extension| extension.sent_ns).max()?;
            Some(last_ns.saturating_add(shortest_life_ns(grant.ttl_ms)))
        })
    }

    /// Runs the check [`holder_overlap`].
    pub fn of_beliefs(record: &'r GrantHistory<'_>) -> Self {
        let promise = "no two conflicting holders believe that they hold a lock at the same time";
        let report = CheckReport::new("holder overlap", promise);
        check_holds(report, record, |extensions, grant| {
            let believed_ns = shortest_life_ns(grant.ttl_ms).saturating_sub(MARGIN_NS);
            let mut until_ns = None;
            for extension in extensions {
                // An answer after the deadline comes too late.
                if until_ns.is_some_and(|until_ns| extension.answered_ns >= until_ns) {
                    break;
                }
                until_ns = until_ns.max(Some(extension.sent_ns.saturating_add(believed_ns)));
            }
            until_ns
        })
    }
}

/// A grant or successful renewal, which extends a lease.
struct Extension {
    sent_ns: u64,
    answered_ns: u64,
    is_grant: bool,
}

/// The extensions of each holder's lease, sorted by the time of the answer.
fn extensions<'r>(record: &'r GrantHistory<'_>) -> HashMap<&'r Holder, Vec<Extension>> {
    let extension = |holder, invoked, completed, is_grant| {
        let extension = Extension {
            sent_ns: record.history.time_ns(invoked)?,
            answered_ns: record.history.time_ns(completed)?,
            is_grant,
        };
        Some((holder, extension))
    };
    let (grants, renewals) = (record.grants.iter(), record.renewals.iter());
    grants
        .filter_map(|it| extension(&it.holder, it.invoked, it.completed, true))
        .chain(renewals.filter_map(|it| extension(&it.holder, it.invoked, it.completed?, false)))
        .sorted_by_key(|(_, extension)| extension.answered_ns)
        .into_group_map()
}

/// Selects the extensions that apply to `grant` from all extensions of its holder.
fn extensions_of_grant<'e>(
    of_holder: &'e [Extension],
    grant: &Grant,
    sent_ns: Option<u64>,
    answered_ns: u64,
) -> &'e [Extension] {
    let first = of_holder.partition_point(|extension| extension.answered_ns < answered_ns);
    let later = &of_holder[first..];
    // A holder that names no lease may have lost its lease. So its next grant counts as the start of a new lease.
    let begins_another =
        |extension: &Extension| extension.is_grant && Some(extension.sent_ns) != sent_ns;
    let end = match grant.holder {
        Holder::Lease(_) => None,
        Holder::Owner(_) | Holder::Client(_) => later.iter().position(begins_another),
    };
    &later[..end.unwrap_or(later.len())]
}

/// The interval in which a grant was certainly held.
struct Hold<'g> {
    grant: &'g Grant,
    from_ns: u64,
    until_ns: u64,
}

fn check_holds<'r>(
    mut report: CheckReport,
    record: &'r GrantHistory<'_>,
    lease_ends_ns: impl Fn(&[Extension], &Grant) -> Option<u64>,
) -> Overlaps<'r> {
    let mut grants = Vec::new();
    let timeless = record
        .history
        .events()
        .iter()
        .position(|event| event.time_ns.is_none());
    if let Some(index) = timeless.filter(|_| !record.grants.is_empty()) {
        let report = report.unknown(format!("event {index} has no time"));
        return Overlaps { report, grants };
    }
    let mut holds: BTreeMap<&Value, Vec<Hold<'r>>> = BTreeMap::new();
    let extensions = extensions(record);
    for grant in &record.grants {
        let Some(from_ns) = record.history.time_ns(grant.completed) else {
            continue;
        };
        let of_holder = extensions.get(&grant.holder).map_or(&[][..], Vec::as_slice);
        let sent_ns = record.history.time_ns(grant.invoked);
        let of_lease = extensions_of_grant(of_holder, grant, sent_ns, from_ns);
        let Some(lease_ends_ns) = lease_ends_ns(of_lease, grant) else {
            continue;
        };
        let released_ns = record
            .releases_of(grant)
            .filter_map(|release| record.history.time_ns(release.invoked))
            .min();
        holds.entry(&grant.lock).or_default().push(Hold {
            grant,
            from_ns,
            until_ns: released_ns.map_or(lease_ends_ns, |released| released.min(lease_ends_ns)),
        });
        report.examined += 1;
    }
    // The earliest findings are the easiest to explain, because the fewest faults precede them.
    let mut holds = Vec::from_iter(holds);
    holds.sort_by_key(|(_, holds)| holds.first().map(|hold| hold.from_ns));
    for (lock, mut holds) in holds {
        start_before_later_tokens(record, &mut holds);
        find_overlaps(record, lock, holds, &mut report, &mut grants);
    }
    let report = report.conclude("the history grants no lock");
    Overlaps { report, grants }
}

/// Moves the start of holds back. Grants are made in the order of their fencing tokens. So a hold began before any
/// grant with a larger fencing token was answered, even if its own answer arrived later. But no hold began before its
/// request: if fencing tokens say so, they are wrong, and [`fencing`](super::fencing) finds that.
fn start_before_later_tokens(record: &GrantHistory<'_>, holds: &mut [Hold<'_>]) {
    holds.sort_by_key(|hold| hold.grant.token);
    let mut earliest = u64::MAX;
    let with_token = holds.iter_mut().filter(|hold| hold.grant.token.is_some());
    for hold in with_token.rev() {
        earliest = earliest.min(hold.from_ns);
        if Some(earliest) >= record.history.time_ns(hold.grant.invoked) {
            hold.from_ns = earliest;
        }
    }
}

fn find_overlaps<'r>(
    record: &GrantHistory<'_>,
    lock: &Value,
    mut holds: Vec<Hold<'r>>,
    report: &mut CheckReport,
    grants: &mut Vec<[&'r Grant; 2]>,
) {
    holds.retain(|hold| hold.from_ns < hold.until_ns);
    holds.sort_by_key(|hold| (hold.from_ns, hold.grant.token, hold.grant.operation));
    let mut current: Vec<Hold<'r>> = Vec::new();
    for hold in holds {
        current.retain(|other| other.until_ns > hold.from_ns);
        let excluded = current
            .iter()
            .find(|other| must_exclude(other, &hold, &current));
        if let Some(other) = excluded {
            let operations = [other.grant.operation, hold.grant.operation];
            let [before, by] = operations.map(|id| name(record.history, id));
            let (holder, new) = (&other.grant.holder, &hold.grant.holder);
            let beyond_ms = (other.until_ns - hold.from_ns) as f64 / 1e6;
            let words = format!(
                "{lock} went to {new} by {by} while {holder} held it by {before}, {beyond_ms:.3} ms too early"
            );
            report.find(operations, words);
            grants.push([other.grant, hold.grant]);
        }
        current.push(hold);
    }
}

fn must_exclude(one: &Hold<'_>, other: &Hold<'_>, current: &[Hold<'_>]) -> bool {
    match (one.grant.mode, other.grant.mode) {
        (Mode::Shared, Mode::Shared) => false,
        (Mode::Permits { .. }, Mode::Permits { permits, limit }) => {
            let taken: u64 = current
                .iter()
                .filter_map(|hold| hold.grant.mode.permits())
                .sum();
            limit.is_some_and(|limit| taken.saturating_add(permits) > limit)
        }
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lock_checks::tests::{check_cases, history};

    /// Each case is checked twice: by `early_expiry`, and by `holder_overlap`.
    const CASES: &str = "
        # a release, and then an expiry => 3
            1 acquire a nil -> 1
            1 release a 1 -> nil
            2 acquire a nil -> 2
            wait 14849
            3 acquire a nil -> 3
        # 87 ms early, when the holder no longer believes in it => 87.000 ms too early / 2
            1 acquire a nil -> 1
            wait 14760
            2 acquire a nil -> 2
        # a renewal => too early
            1 acquire a nil -> 1
            wait 7000
            1 renew a nil -> nil
            wait 9000
            2 acquire a nil -> 2
        # a renewal without an answer
            1 acquire a nil -> 1
            wait 7000
            1 renew a nil
            wait 9000
            2 acquire a nil -> 2
        # a release of unknown outcome
            1 acquire a nil -> 1
            1 release a 1
            1 info
            2 acquire a nil -> 2
        # a release that failed => too early
            1 acquire a nil -> 1
            1 release a 1
            1 fail token_stale
            2 acquire a nil -> 2
        # releases of another lock, grant and lease => too early
            1 acquire a {:lease :x} -> {:token 5}
            1 release b {:lease :x, :token 5} -> nil
            1 release a {:lease :x, :token 4} -> nil
            1 release a {:lease :y, :token 5} -> nil
            2 acquire a {:lease :z} -> {:token 6}
        # an earlier grant that was answered late => too early
            1 acquire a nil
            2 acquire a nil -> 6
            2 release a 6 -> nil
            1 -> 5
        # fencing tokens that begin again
            1 acquire a nil -> 6
            1 release a 6 -> nil
            2 acquire a nil -> 1
        # sharers, and permits up to the limit
            1 acquire a {:mode :shared} -> {:token 1}
            2 acquire a {:mode :shared} -> {:token 1}
            3 acquire p {:mode :permits, :permits 1, :limit 2} -> {:token 3}
            4 acquire p {:mode :permits, :permits 1, :limit 2} -> {:token 4}
        # an exclusive holder beside a sharer, and a permit too many => a\" went to | p\" went to
            2 acquire a {:mode :shared} -> {:token 1}
            3 acquire p {:mode :permits, :permits 1, :limit 2} -> {:token 3}
            4 acquire p {:mode :permits, :permits 1, :limit 2} -> {:token 4}
            5 acquire p {:mode :permits, :permits 1, :limit 2} -> {:token 9}
            6 acquire a nil -> {:token 10}
        # a lease that lives on, which its holder cannot know => too early / 2
            1 acquire a {:lease :x} -> {:token 5}
            wait 20000
            2 acquire a {:lease :y} -> {:token 6}
            1 renew a {:lease :x} -> nil
        # a client that acquires again after its lease expired
            1 acquire a nil -> 1
            wait 15000
            2 acquire a nil -> 2
            wait 15000
            1 acquire a nil -> 3
            1 renew a nil -> nil
    ";

    #[test]
    fn holds_end_before_others_are_granted() {
        let run = |lines: &str, check: fn(&GrantHistory<'_>) -> CheckReport| {
            check(&GrantHistory::read(&history(lines)).unwrap())
        };
        let early = |lines: &str| run(lines, early_expiry);
        check_cases(CASES, &[&early, &|lines| run(lines, holder_overlap)]);
    }

    #[test]
    fn confirmed_overlap_finds_two_holders() {
        // The second check was asked before the next grant, and answered after it.
        let paused = "1 acquire a nil -> 5
            1 check a {:token 5} -> nil
            1 check a {:token 5}
            wait 2000
            2 acquire a nil -> 6
            2 check a {:token 6} -> nil
            1 -> nil
            1 check a {:token 5}
            1 fail lost";
        let both = format!("{paused}\n1 check a {{:token 5}} -> nil");
        let cases = format!("# paused\n{paused}\n# both => went to process 2 by\n{both}");
        let check = |lines: &str| confirmed_overlap(&GrantHistory::read(&history(lines)).unwrap());
        check_cases(&cases, &[&check]);
    }

    #[test]
    fn early_expiry_is_unknown_without_times() {
        let mut events = history("1 acquire a nil -> 1").events().to_vec();
        events[0].time_ns = None;
        let history = crate::History::new(events, crate::FailMeaning::Observation).unwrap();
        let report = early_expiry(&GrantHistory::read(&history).unwrap());
        assert_eq!(report, report.clone().unknown("event 0 has no time"));
    }
}
