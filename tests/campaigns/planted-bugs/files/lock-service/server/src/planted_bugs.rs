//! Lists the bugs that `palisade-jepsen self-test` must find, and plants those of the lock table.

use std::sync::LazyLock;

use lock_model::planted_bugs::ModelBug::{self, *};
use lock_model::{Command, Entry, EntryOutcome, Frozen, LockChange, LockTable, Operation, Timestamp};
use raft_core::planted_bugs::{VARIABLE, is_planted, planted};

use crate::cluster_clock::unix_ms;

/// The text after the version number.
pub const WARNING: &str = " WITH PLANTED BUGS, for palisade-jepsen self-test and never for use";

const HARNESS_BUGS: [(&str, Option<ModelBug>); 12] = [
    // A linearizable read returns this node's applied state, which can be outdated.
    ("reads-without-read-index", None),
    ("expiry-ignores-renewal", Some(ExpiryIgnoresRenewal)),
    (
        "release-without-token-check",
        Some(ReleaseWithoutTokenCheck),
    ),
    (
        "snapshot-without-token-counter",
        Some(SnapshotWithoutTokenCounter),
    ),
    (
        "snapshot-without-ended-grants",
        Some(SnapshotWithoutEndedGrants),
    ),
    // Each node applies entries with the time of its own wall clock.
    ("wall-clock-in-apply", None),
    // A vote is kept in memory only.
    ("vote-not-synced", None),
    // The log is never synced.
    ("log-not-synced", None),
    ("grant-to-a-dead-lease", Some(GrantToADeadLease)),
    ("waiter-skipped", Some(WaiterSkipped)),
    // A renewal is answered before it is committed.
    ("renewal-before-commit", None),
    (
        "snapshot-without-newest-event",
        Some(SnapshotWithoutNewestEvent),
    ),
];

static HARNESS_BUG: LazyLock<Option<(&str, Option<ModelBug>)>> =
    LazyLock::new(|| HARNESS_BUGS.into_iter().find(|(name, _)| is_planted(name)));

/// Logs which bug is planted. The error lists the bugs, and `self-test` reads this list.
pub fn announce() -> anyhow::Result<()> {
    if let (Some(unknown), None) = (planted(), *HARNESS_BUG) {
        let all = HARNESS_BUGS.map(|(name, _)| name).join(", ");
        anyhow::bail!("{VARIABLE}={unknown} is not one of {all}");
    }
    let bug = planted().unwrap_or("none");
    tracing::warn!(bug, "this build has planted bugs");
    Ok(())
}

/// Nodes must not stop when their states differ, because the harness must find the bug.
pub fn may_compare_states() -> bool {
    HARNESS_BUG.is_none()
}

pub fn apply(table: &mut LockTable, at: Entry, command: &Command, ended: &mut Vec<lock_model::EndedSpan>) -> EntryOutcome {
    if is_planted("busy-lease-forgets") {
        lock_model::planted_bugs::forget_older_answers(table);
    }
    let is_unchecked = match &command.operation {
        Operation::CompareAndChange { locks, .. } => {
            let releases = locks.iter().any(|it| it.change == Some(LockChange::Release));
            releases && is_planted("hold-known-by-deadline")
        }
        Operation::ChangeSettings { .. } => is_planted("settings-not-compared"),
        _ => false,
    };
    let unchecked = is_unchecked.then(|| command.clone().if_unchanged_since(None));
    let command = unchecked.as_ref().unwrap_or(command);
    match *HARNESS_BUG {
        Some((_, Some(bug))) => bug.apply(table, at, command),
        Some(("wall-clock-in-apply", _)) => {
            let now = at.now.max(Timestamp(unix_ms()));
            table.apply(Entry { now, ..at }, command)
        }
        _ => table.apply_and_report(at, command, ended),
    }
}

pub fn freeze(table: &LockTable) -> Frozen {
    match *HARNESS_BUG {
        Some((_, Some(bug))) => bug.freeze(table),
        _ => table.freeze(),
    }
}
