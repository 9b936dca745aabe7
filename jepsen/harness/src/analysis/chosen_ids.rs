//! Connects an acquire without ids with its repeats.

use jepsen_checker::{History, Malformed};

use crate::history::with_field;

/// Copies the lease that a node has chosen for an acquire from the answer into the request. The checks then know when
/// the request was first sent. Otherwise they would count its lease from the repeat, and accuse a correct system.
pub(super) fn fill_in(history: &History) -> Result<History, Malformed> {
    let mut events = history.events().to_vec();
    for operation in history.operations() {
        if &*operation.function == "acquire"
            && operation.input.field("lease").is_none()
            && let Some(lease) = history
                .completion(operation)
                .and_then(|it| it.value.field("lease"))
        {
            events[operation.invocation.0 as usize].value =
                with_field(&operation.input, "lease", lease.clone());
        }
    }
    History::new(events, history.fail_meaning())
}

#[cfg(test)]
mod tests {
    use jepsen_checker::Conclusion;
    use jepsen_checker::lock_checks::{GrantHistory, early_expiry};
    use serde_json::json;

    use super::super::test_histories::history;
    use super::*;

    #[test]
    fn fill_in_counts_a_lease_from_the_first_delivery() {
        let granted = |token: u64| json!({"value": {"token": token, "ttl_ms": 4_000}});
        let recorded = history(&[
            (
                1,
                2,
                json!({}),
                json!({"type": "info", "value": {"lease": "x"}, "request": "r"}),
            ),
            (
                3,
                4,
                json!({"value": {"lease": "x"}, "request": "r"}),
                granted(1),
            ),
            (5, 6, json!({"value": {"lease": "y"}}), granted(2)),
        ]);
        let check =
            |history: &History| early_expiry(&GrantHistory::read(history).unwrap()).conclusion;
        assert_eq!(check(&fill_in(&recorded).unwrap()), Conclusion::Pass);
    }
}
