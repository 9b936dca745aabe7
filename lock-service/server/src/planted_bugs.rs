//! Defines the bugs that `palisade-jepsen self-test` must find, and activates one of them when the node starts.
//!
//! Only builds with the cargo feature `planted-bugs` contain the bugs, and their `--version` says so. The simulation,
//! which is a test, can plant a `ServiceBug`, too. No handler knows of them: most are in `service/faulty_node.rs`.

#[cfg(not(feature = "planted-bugs"))]
use lock_model::{Command, Entry, EntryOutcome, Frozen, LockTable};
use raft_core::SyncPolicy;

/// A bug outside of the lock model.
#[cfg(any(test, feature = "planted-bugs"))]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(test, derive(strum::EnumString), strum(serialize_all = "kebab-case"))]
pub(crate) enum ServiceBug {
    /// A linearizable read returns this node's applied state, which can be outdated.
    ReadsWithoutReadIndex,
    /// A renewal is answered before it is committed.
    RenewalBeforeCommit,
    /// Each node applies entries with the time of its own wall clock.
    #[cfg(feature = "planted-bugs")]
    WallClockInApply,
    /// A vote is kept in memory only.
    #[cfg(feature = "planted-bugs")]
    VoteNotSynced,
    /// The log is never synced.
    #[cfg(feature = "planted-bugs")]
    LogNotSynced,
    /// An old acknowledgement confirms a leader that has been replaced. This bug is in `raft-core`.
    #[cfg(test)]
    StaleRead,
    /// A node cancels a request that it should withdraw, for example because its access token is removed.
    CancelAfterTokenRemoval,
    /// A stopping node cancels a request without ids, and tells the client the ids for a repeat.
    CancelAtStop,
    /// With the attempts at a lost node, the leader also reports those at the other followers as lost.
    BrokenQueue,
    /// A Redis command runs although its client has closed the connection.
    #[cfg(test)]
    LateRedisCommand,
}

#[cfg(test)]
thread_local! {
    /// The bug of the simulation that runs in this thread.
    pub(crate) static SIMULATED: std::cell::Cell<Option<ServiceBug>> = const { std::cell::Cell::new(None) };
}

#[cfg(all(test, not(feature = "planted-bugs")))]
pub(crate) fn is_planted(bug: ServiceBug) -> bool {
    SIMULATED.get() == Some(bug)
}

#[cfg(not(feature = "planted-bugs"))]
pub(crate) const fn is_any_planted() -> bool {
    false
}

#[cfg(not(feature = "planted-bugs"))]
pub(crate) fn apply(table: &mut LockTable, at: Entry, command: &Command) -> EntryOutcome {
    table.apply(at, command)
}

#[cfg(not(feature = "planted-bugs"))]
pub(crate) fn freeze(table: &LockTable) -> Frozen {
    table.freeze()
}

/// The text after the version number, if this build has planted bugs.
pub const WARNING: &str = if cfg!(feature = "planted-bugs") {
    " WITH PLANTED BUGS, for palisade-jepsen self-test and never for use"
} else {
    ""
};

/// Returns the faulty sync policy, if the planted bug is about syncing.
pub(crate) fn sync_policy() -> Option<SyncPolicy> {
    #[cfg(feature = "planted-bugs")]
    if is_planted(ServiceBug::LogNotSynced) {
        return Some(SyncPolicy::Never);
    }
    #[cfg(feature = "planted-bugs")]
    if is_planted(ServiceBug::VoteNotSynced) {
        return Some(SyncPolicy::ForgetVotes);
    }
    None
}

#[cfg(feature = "planted-bugs")]
mod chosen {
    use std::sync::OnceLock;

    use lock_model::planted_bugs::ModelBug::{self, *};
    use lock_model::{Command, Entry, EntryOutcome, Frozen, LockTable, Timestamp};

    use self::Bug::{Model, Service};
    use super::ServiceBug::{self, *};
    use crate::cluster_clock::unix_ms;

    /// The environment variable that names the bug to plant.
    const VARIABLE: &str = "PALISADE_PLANTED_BUG";

    static PLANTED: OnceLock<Bug> = OnceLock::new();

    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Bug {
        Model(ModelBug),
        Service(ServiceBug),
    }

    const BUGS: [(&str, Bug); 12] = [
        ("reads-without-read-index", Service(ReadsWithoutReadIndex)),
        ("expiry-ignores-renewal", Model(ExpiryIgnoresRenewal)),
        (
            "release-without-token-check",
            Model(ReleaseWithoutTokenCheck),
        ),
        (
            "snapshot-without-token-counter",
            Model(SnapshotWithoutTokenCounter),
        ),
        (
            "snapshot-without-ended-grants",
            Model(SnapshotWithoutEndedGrants),
        ),
        ("wall-clock-in-apply", Service(WallClockInApply)),
        ("vote-not-synced", Service(VoteNotSynced)),
        ("log-not-synced", Service(LogNotSynced)),
        ("grant-to-a-dead-lease", Model(GrantToADeadLease)),
        ("waiter-skipped", Model(WaiterSkipped)),
        ("renewal-before-commit", Service(RenewalBeforeCommit)),
        (
            "snapshot-without-newest-event",
            Model(SnapshotWithoutNewestEvent),
        ),
    ];

    /// Plants the bug that [`VARIABLE`] names, and returns its name.
    pub fn plant() -> anyhow::Result<Option<&'static str>> {
        let Some(wanted) = std::env::var_os(VARIABLE) else {
            return Ok(None);
        };
        let found = BUGS.iter().find(|(name, _)| wanted == *name);
        let Some((name, bug)) = found else {
            let all = BUGS.map(|(name, _)| name);
            anyhow::bail!(
                "{VARIABLE}={} is not one of {}",
                wanted.to_string_lossy(),
                all.join(", ")
            );
        };
        // Only fails if a bug was planted before; this is called once.
        let _ = PLANTED.set(*bug);
        Ok(Some(name))
    }

    pub(crate) fn is_planted(bug: ServiceBug) -> bool {
        PLANTED.get() == Some(&Service(bug))
    }

    pub(crate) fn is_any_planted() -> bool {
        PLANTED.get().is_some()
    }

    pub(crate) fn apply(table: &mut LockTable, at: Entry, command: &Command) -> EntryOutcome {
        match PLANTED.get() {
            Some(Model(bug)) => bug.apply(table, at, command),
            Some(Service(WallClockInApply)) => {
                let now = at.now.max(Timestamp(unix_ms()));
                table.apply(Entry { now, ..at }, command)
            }
            _ => table.apply(at, command),
        }
    }

    pub(crate) fn freeze(table: &LockTable) -> Frozen {
        match PLANTED.get() {
            Some(Model(bug)) => bug.freeze(table),
            _ => table.freeze(),
        }
    }
}

#[cfg(feature = "planted-bugs")]
pub(crate) use chosen::{apply, freeze, is_any_planted, is_planted, plant};
