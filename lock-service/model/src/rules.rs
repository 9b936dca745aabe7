//! Which rules a model version has. Old logs must replay as they did, so old rules stay. Code asks for a rule by its
//! name, and only this table knows the numbers. `formats/needed_version.rs` does the same for commands.

use crate::{LockTable, ModelVersion};

/// The rules of a state. Before the bootstrap, it has none of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rules(Option<ModelVersion>);

impl LockTable {
    pub fn rules(&self) -> Rules {
        Rules(self.model_version())
    }
}

macro_rules! rules {
    ($( $(#[$doc:meta])* $version:ident $rule:ident; )+) => {
        impl Rules {
            $(
                $(#[$doc])*
                pub fn $rule(self) -> bool {
                    self.0 >= Some(ModelVersion::$version)
                }
            )+
        }
    };
}

rules! {
    /// Held and delayed locks count against a quota.
    V4 has_quota_of_locks;
    /// A lease that only waits ends when its client is gone.
    V5 ends_waits_without_client;
    /// A request whose deliveries are all over is skipped in its queues.
    V7 tracks_deliveries;
    /// A delivery has a node, and this node can withdraw it.
    V8 knows_nodes_of_deliveries;
    /// The state has its long holds, its first fencing token, and the lead of its fencing tokens.
    V8 remembers_for_restore;
    /// The same key names another lock in each database of the Redis port.
    V8 has_databases;
    /// A finished request is remembered for `tombstone_ttl_ms`, however many requests follow it.
    V9 remembers_by_time;
    /// The state knows its recent changes, and can refuse a command that they have outdated.
    V9 refuses_outdated_commands;
    /// Fencing tokens follow the clock, however far the cluster's first fencing token is ahead of it.
    V9 always_follows_clock;
    /// Requests for one lock of the same list wait together, and the list counts once against limits and quotas.
    V9 has_pools;
    /// Only a grant with the same value outdates the grant of a free key, and not each change of the key.
    V10 compares_values_of_grants;
    /// A full entry leaves further grants, and commands that use overdue items, to later entries.
    V10 limits_work_of_entries;
    /// A renewal, or a command that only continues a live hold or wait, runs even if its overdue items do not fit.
    V11 live_leases_skip_expiry_backlog;
    /// A success moves the due date even if only another request for its run has the dates.
    V11 shares_dates_of_runs;
    /// A run that a later success has overtaken does not make its job due earlier.
    V11 keeps_due_date_of_later_runs;
    /// A run keeps a due date that lies before the next run, even if that next run gets less time.
    V11 keeps_announced_due_date;
    /// A late start neither moves the due date back nor reactivates a retired job.
    V12 ignores_late_starts;
    /// A request can fill in or correct the schedule of an earlier hold.
    V12 amends_recorded_schedules;
    /// A run that no longer fits into its history keeps a compact record.
    V13 keeps_old_runs;
    /// Only an explicit request frees the lock of a lease that never expires. A restore leaves it blocked.
    V13 protects_endless_holds;
    /// A waiting request reserves only its own permits, and only while it is first in its other queues.
    V13 reserves_only_needed_permits;
    /// The withdrawal of an earlier delivery does not end a waiting request.
    V13 withdraws_only_last_deliveries;
}
