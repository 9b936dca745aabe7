//! The check `expiry`: a lock whose holder has died becomes free.
//!
//! A lease may outlast its TTL, and may get its whole TTL again at each restart or election. So time counts only from the
//! end of the faults, and the limit is generous.
//!
//! An adapter may call a rejection anything, or report a timeout. So any series of unsuccessful acquires keeps the check
//! from passing. It is a violation if they certainly failed, at a node that granted other locks.

use std::collections::{BTreeMap, HashMap};

use itertools::Itertools;
use jepsen_checker::lock_checks::{Grant, GrantHistory};
use jepsen_checker::lock_operation::{
    DEFAULT_TTL_MS, Holder, LockAnswer, LockFunction, LockOperation, LockReader, Mode,
};
use jepsen_checker::{CheckReport, Conclusion, History, Malformed, OperationId, Value};

use crate::history::is_kill;
use crate::nemesis::HEALED;
use crate::system::read_count;
use crate::workload::open_leases::LONGEST_PROBED_TTL;

/// A lease must have ended after twice its TTL and this time.
const GRACE_MS: u64 = 20_000;
/// A lock that is due so soon after the faults must be seen to become free. Later ones would keep a run from ending.
const DUE_WITHIN_MS: u64 = 6_000;
/// Clients still want a lock if it was refused within this time before the end of the history.
const STILL_WANTED_MS: u64 = 5_000;
/// Fewer unsuccessful acquires in a row may have had other causes, unless the error is `lock_held`.
const SERIES: usize = 3;
/// Starts the explanation if a lock may be stuck, but has not been unavailable for long enough to prove it.
pub(super) const UNDECIDED: &str = "when the run ended";

/// The last request that may have extended a lease.
#[derive(Clone, Copy)]
struct LastUse {
    operation: OperationId,
    at_ms: u64,
    ttl_ms: u64,
    is_certain: bool,
}

#[derive(Default)]
struct LockUses {
    /// The leases that may have got the lock.
    leases: Vec<Holder>,
    /// The acquires that failed or have an unknown outcome.
    attempts: Vec<LockOperation>,
}

pub(super) fn check(record: &GrantHistory<'_>, is_adapter: bool) -> Result<CheckReport, Malformed> {
    let promise = "a lock becomes free if its holder neither renews nor releases it";
    let mut report = CheckReport::new("expiry", promise);
    report.examined = count_takeovers(record);
    let history = record.history;
    let time_ms = |event| history.time_ns(event).unwrap_or(0) / 1_000_000;
    let Some(healed_ms) = history.last_remark(HEALED).map(time_ms) else {
        return Ok(report);
    };
    let last_request = history.operations().last();
    let end_ms = last_request.map_or(0, |it| time_ms(it.invocation));
    let due_ms = |used: &LastUse| used.at_ms.max(healed_ms).saturating_add(used.ttl_ms);
    let limit_ms =
        |used: &LastUse| due_ms(used).saturating_add(used.ttl_ms.saturating_add(GRACE_MS));
    let (locks, last_uses) = read_uses(history)?;
    let node_of = |event| history.event(event).node.as_deref();
    let last_grants_ms: HashMap<_, _> = record
        .grants
        .iter()
        .map(|it| (node_of(it.invoked), time_ms(it.invoked)))
        .collect();
    // The earliest findings are the easiest to explain, because they come from trials.
    let first_attempt = |uses: &LockUses| uses.attempts.first().map(|it| it.invoked);
    for (lock, uses) in locks.into_iter().sorted_by_key(|it| first_attempt(&it.1)) {
        let of_leases = uses.leases.iter().filter_map(|lease| last_uses.get(lease));
        let Some(latest) = of_leases.clone().max_by_key(|it| (limit_ms(it), it.at_ms)) else {
            continue;
        };
        let attempts_after = |from_ms| {
            uses.attempts
                .iter()
                .filter(move |it| time_ms(it.invoked) > from_ms)
        };
        let describe = |used: &LastUse, attempt: &LockOperation| {
            let seconds = time_ms(attempt.invoked).saturating_sub(used.at_ms) / 1_000;
            format!(
                "{lock} was still unavailable {seconds} s after its last grant or renewal, with a TTL of {} ms",
                used.ttl_ms
            )
        };
        let is_at_serving_node = |it: &&LockOperation| {
            last_grants_ms
                .get(&node_of(it.invoked))
                .is_some_and(|at_ms| *at_ms > limit_ms(latest))
        };
        let rejections = attempts_after(due_ms(latest))
            .filter(is_at_serving_node)
            .collect_vec();
        let of_series = rejections
            .last()
            .copied()
            .filter(|_| is_adapter && rejections.len() >= SERIES);
        let mut proofs = uses
            .attempts
            .iter()
            .rfind(|it| says_held(it))
            .into_iter()
            .chain(of_series);
        if let Some(proof) = proofs.find(|it| time_ms(it.invoked) > limit_ms(latest)) {
            let kills = record
                .releases
                .iter()
                .filter(|it| is_kill(history.operation(it.id)));
            let kill = kills.filter(|it| {
                last_uses
                    .get(&it.holder)
                    .is_some_and(|used| used.operation == latest.operation)
            });
            report.find(
                kill.map(|it| it.id).chain([latest.operation, proof.id]),
                describe(latest, proof),
            );
            continue;
        }
        // Timeouts on a stuck lock must not excuse each other for ever.
        let excuses = of_leases.filter(|it| {
            !is_adapter
                || it.is_certain
                || time_ms(history.operation(it.operation).invocation) <= healed_ms
        });
        let Some(excuse) = excuses.max_by_key(|it| (due_ms(it), it.at_ms)) else {
            continue;
        };
        // A run also waits for an adapter's longer leases, if they began before the end of the faults.
        let is_probed = is_adapter && u128::from(excuse.ttl_ms) <= LONGEST_PROBED_TTL.as_millis();
        let due_within_ms = DUE_WITHIN_MS.max(if is_probed { excuse.ttl_ms } else { 0 });
        let is_series = is_adapter && attempts_after(due_ms(excuse)).count() >= SERIES;
        if let Some(last) = attempts_after(due_ms(excuse)).rfind(|it| is_series || says_held(it))
            && due_ms(excuse) <= healed_ms + due_within_ms
            && time_ms(last.invoked) + STILL_WANTED_MS > end_ms
        {
            report.conclusion =
                Conclusion::Unknown(format!("{UNDECIDED}, {}", describe(excuse, last)));
        }
    }
    if report.findings_in_all > 0 {
        report.conclusion = Conclusion::Fail;
    }
    Ok(report)
}

fn says_held(attempt: &LockOperation) -> bool {
    matches!(&attempt.answer, LockAnswer::Failed { code, reason } if code == "lock_held" && matches!(reason.as_deref(), None | Some("held")))
}

/// Counts the exclusive grants that nobody had released when their lock was granted again.
fn count_takeovers(record: &GrantHistory<'_>) -> usize {
    let is_takeover = |(old, new): &(&Grant, &Grant)| {
        let mut releases = record.releases_of(old);
        old.lock == new.lock
            && old.mode == Mode::Exclusive
            && releases.all(|release| {
                release.invoked > new.completed || is_kill(record.history.operation(release.id))
            })
    };
    let by_lock = record.grants.iter().sorted_by_key(|grant| &grant.lock);
    by_lock.tuple_windows().filter(is_takeover).count()
}

type Uses = (BTreeMap<Value, LockUses>, HashMap<Holder, LastUse>);

fn read_uses(history: &History) -> Result<Uses, Malformed> {
    let (mut locks, mut last_uses) = Uses::default();
    let mut reader = LockReader::new(history);
    for operation in history.operations() {
        let Some(read) = reader.read(operation)? else {
            continue;
        };
        let mut is_first_request = false;
        if let (LockFunction::Acquire, LockAnswer::Failed { .. } | LockAnswer::Unknown, [lock]) =
            (read.function, &read.answer, &read.locks[..])
        {
            let uses = locks.entry(lock.name.clone()).or_default();
            is_first_request = uses.leases.is_empty();
            uses.attempts.push(read.clone());
        }
        match (read.function, &read.answer, &read.locks[..]) {
            // A lock that is never granted counts as unavailable from its first request.
            (_, LockAnswer::Failed { .. }, _) if !is_first_request => {}
            (LockFunction::Acquire | LockFunction::Renew, answer, named) => {
                for lock in named {
                    let uses = locks.entry(lock.name.clone()).or_default();
                    uses.leases.push(read.holder.clone());
                }
                let ended = operation.completion.unwrap_or(operation.invocation);
                // A request without a final answer may be granted as long as it waits.
                let wait_ms = read_count(&operation.input, "wait_ms")
                    .filter(|_| !matches!(answer, LockAnswer::Ok { .. }));
                let mut used = LastUse {
                    operation: read.id,
                    is_certain: *answer != LockAnswer::Unknown
                        || read.function == LockFunction::Renew,
                    at_ms: history.time_ns(ended).unwrap_or(0) / 1_000_000 + wait_ms.unwrap_or(0),
                    ttl_ms: read.ttl_ms.unwrap_or(DEFAULT_TTL_MS),
                };
                if let Some(earlier) = last_uses.get(&read.holder) {
                    used.at_ms = used.at_ms.max(earlier.at_ms);
                    used.ttl_ms = used.ttl_ms.max(earlier.ttl_ms);
                }
                last_uses.insert(read.holder.clone(), used);
            }
            _ => {}
        }
    }
    Ok((locks, last_uses))
}

#[cfg(test)]
mod tests {
    use super::super::test_histories::story;
    use super::*;

    #[test]
    fn check_convicts_only_if_every_lease_has_long_ended() {
        let expand = |word: &str| match word {
            "grant" => r#"0 n1 acquire {"lease":"x","ttl_ms":2000} -> null"#.to_owned(),
            "long" => r#"0 n1 acquire {"lease":"x","ttl_ms":10000} -> null"#.to_owned(),
            "longer" => {
                r#"0 n1 acquire {"lease":"x","ttl_ms":2000} -> {"ttl_ms":30000}"#.to_owned()
            }
            "renew" | "release" => format!(r#"0 n1 {word} {{"lease":"x"}} -> null"#),
            "lock_held" | "info" | "fail" => {
                format!(r#"1 n1 acquire {{"lease":"y","ttl_ms":2000}} -> {word}"#)
            }
            "other" => r#"2 n1 acquire {"lease":"z","ttl_ms":2000} -> null"#.to_owned(),
            "kill" => r#"0 n1 release {"lease":"x","killed":true} -> info"#.to_owned(),
            "heal-all" => word.to_owned(),
            seconds => vec!["wait"; seconds.parse().unwrap()].join("\n"),
        };
        for (words, takeovers, expected) in [
            ("grant heal-all 3 other", 1, "Pass"),
            ("grant release heal-all other", 0, "Pass"),
            ("grant heal-all 30 lock_held", 0, "Fail"),
            ("grant 3 other heal-all 30 lock_held", 1, "Fail"),
            ("grant heal-all 8 lock_held", 0, "Unknown"),
            ("grant heal-all 8 lock_held other", 1, "Pass"),
            ("grant 30 heal-all lock_held", 0, "Pass"),
            ("grant 30 lock_held", 0, "Pass"),
            ("grant heal-all 30 renew lock_held", 0, "Pass"),
            ("grant heal-all 30 lock_held info", 0, "Unknown"),
            ("grant heal-all 8 fail", 0, "Pass"),
            ("grant heal-all 8 fail fail fail", 0, "Unknown"),
            ("grant heal-all 30 fail fail fail", 0, "Unknown"),
            ("grant heal-all 30 fail info fail", 0, "Unknown"),
            ("grant heal-all 30 info info info other", 1, "Pass"),
            ("fail heal-all 8 fail fail fail", 0, "Unknown"),
            ("grant kill heal-all other", 1, "Pass"),
            ("long heal-all 12 fail fail fail", 0, "Unknown"),
            ("long heal-all 12 fail fail fail other", 1, "Pass"),
            ("long heal-all 42 lock_held", 0, "Fail"),
            ("longer heal-all 30 lock_held", 0, "Pass"),
        ] {
            let history = story("lock/0", &words.split(' ').map(expand).join("\n"));
            let report = check(&GrantHistory::read(&history).unwrap(), true).unwrap();
            assert_eq!(report.examined, takeovers, "{words}");
            let found = format!("{:?}", report.conclusion);
            assert!(found.starts_with(expected), "{words}: {found}");
        }
    }
}
