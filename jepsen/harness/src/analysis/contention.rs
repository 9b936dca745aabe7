//! Finds the requests for locks that were held. Only these can show two holders.

use itertools::Itertools;
use jepsen_checker::lock_checks::{Grant, GrantHistory};
use jepsen_checker::lock_operation::{DEFAULT_TTL_MS, Mode};
use jepsen_checker::{History, Operation, OperationOutcome, Value};

use crate::history::locks_of;
use crate::system::NOT_SERVED;

/// An acquire that began while another client held the lock, in a mode that can make the acquire wait.
pub(super) struct Contention<'h> {
    pub(super) acquire: &'h Operation,
    pub(super) holder: &'h Operation,
    /// Whether the acquire was open, and the lock not released, in the second half of the holder's TTL.
    pub(super) is_near_expiry: bool,
}

/// The process `p` of the history belongs to the client `p % clients`.
pub(super) fn find_all<'h>(record: &GrantHistory<'h>, clients: u64) -> Vec<Contention<'h>> {
    let history = record.history;
    let grants = record.grants.iter().into_group_map_by(|grant| &grant.lock);
    let is_decided_acquire =
        |it: &&Operation| &*it.function == "acquire" && is_decided(history, it);
    let acquires = history.operations().iter().filter(is_decided_acquire);
    acquires
        .filter_map(|acquire| {
            let locks = locks_of(acquire.key.as_ref(), &acquire.input);
            let of_locks = locks.iter().filter_map(|it| grants.get(it)).flatten();
            of_locks
                .filter_map(|grant| find_one(record, grant, acquire))
                .find(|it| it.holder.client % clients != acquire.client % clients)
        })
        .collect()
}

fn is_decided(history: &History, acquire: &Operation) -> bool {
    let error = history.error(acquire);
    let code = error.and_then(|error| error.field("code")?.as_str());
    acquire.outcome != OperationOutcome::Info && code.is_none_or(|it| !NOT_SERVED.contains(&it))
}

fn find_one<'h>(
    record: &GrantHistory<'h>,
    grant: &Grant,
    acquire: &'h Operation,
) -> Option<Contention<'h>> {
    let time_ms = |event| record.history.time_ns(event).unwrap_or(0) / 1_000_000;
    let age_ms = |event| time_ms(event).saturating_sub(time_ms(grant.completed));
    let ttl_ms = grant.ttl_ms.unwrap_or(DEFAULT_TTL_MS);
    if acquire.invocation < grant.completed || age_ms(acquire.invocation) >= ttl_ms {
        return None;
    }
    let is_shared = acquire.input.field("mode").and_then(Value::as_str) == Some("shared");
    let releases = record.releases_of(grant).map(|release| release.invoked);
    let end = releases.chain(acquire.completion).min()?;
    let is_in_the_way = acquire.invocation < end && !(is_shared && grant.mode == Mode::Shared);
    is_in_the_way.then(|| Contention {
        acquire,
        holder: record.history.operation(grant.operation),
        is_near_expiry: age_ms(end) >= ttl_ms / 2,
    })
}

#[cfg(test)]
mod tests {
    use super::super::test_histories::story;
    use super::*;

    #[test]
    fn find_all_needs_a_lock_that_another_client_still_holds() {
        for (first, between, second, expected) in [
            ("{}", "wait", "1 n2 acquire {}", Some(false)),
            (r#"{"ttl_ms":3000}"#, "wait", "1 n2 acquire {}", Some(true)),
            (r#"{"ttl_ms":500}"#, "wait", "1 n2 acquire {}", None),
            ("{}", "wait", "3 n2 acquire {}", None),
            ("{}", "0 n1 release {} -> null", "1 n2 acquire {}", None),
            (
                r#"{"mode":"shared"}"#,
                "wait",
                r#"1 n2 acquire {"mode":"shared"}"#,
                None,
            ),
        ] {
            let lines = format!("0 n1 acquire {first} -> null\n{between}\n{second} -> fail");
            let history = story("lock/0", &lines);
            let found = find_all(&GrantHistory::read(&history).unwrap(), 3);
            assert_eq!(
                found.first().map(|it| it.is_near_expiry),
                expected,
                "{lines}"
            );
        }
    }
}
