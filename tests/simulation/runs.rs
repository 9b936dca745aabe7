//! Checks that a run succeeds once: no attempt follows a recorded success, and nobody hears that a run is done unless
//! its last attempt has sent a success.

use std::collections::BTreeSet;

/// What a client has done or heard about a run. The numbers are fencing tokens. Clients hear these things in any order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fact {
    Granted(u64),
    /// The holder has begun to send a success.
    SuccessSent(u64),
    /// The cluster has confirmed that success.
    Recorded(u64),
    /// The cluster has said that this attempt is over without a success.
    NotRecorded(u64),
    Done,
}

/// Returns the promise that the facts about one run break.
pub fn broken_promise(facts: &BTreeSet<Fact>) -> Option<&'static str> {
    let tokens = facts.iter().filter_map(|fact| match fact {
        Fact::Granted(token) => Some(*token),
        _ => None,
    });
    let last = tokens.max().unwrap_or_default();
    let is_earlier_success = |fact: &Fact| matches!(fact, Fact::Recorded(token) if *token < last);
    let can_be_done =
        facts.contains(&Fact::SuccessSent(last)) && !facts.contains(&Fact::NotRecorded(last));
    if facts.iter().any(is_earlier_success) {
        Some("run happens twice")
    } else if facts.contains(&Fact::Done) && !can_be_done {
        Some("run is skipped")
    } else {
        None
    }
}

#[test]
fn only_the_last_attempt_of_a_run_may_succeed() {
    use Fact::{Done, Granted, NotRecorded, Recorded, SuccessSent};
    let after_two_attempts = |more: &[Fact]| {
        let facts = [Granted(1), SuccessSent(1), Granted(2)];
        broken_promise(&facts.iter().chain(more).copied().collect())
    };
    assert_eq!(
        after_two_attempts(&[SuccessSent(2), Done, Recorded(2)]),
        None
    );
    assert_eq!(
        after_two_attempts(&[Recorded(1)]),
        Some("run happens twice")
    );
    assert_eq!(after_two_attempts(&[Done]), Some("run is skipped"));
    let lost = [SuccessSent(2), Done, NotRecorded(2)];
    assert_eq!(after_two_attempts(&lost), Some("run is skipped"));
}
