//! What is different when the harness judges a cluster that it has not started.

use crate::run_directory::{CheckResult, RunVerdict};

/// Removes the check of the nodes' processes, which the harness has not seen. Also weakens the check of the recovery: the
/// cause may be the network to the cluster, another user, or a fault that is not really healed.
pub(super) fn keep_to_what_clients_know(checks: &mut Vec<CheckResult>) {
    checks.retain(|check| check.check != "nodes");
    for check in checks {
        if check.check == "recovery" && check.verdict == RunVerdict::Invalid {
            check.verdict = RunVerdict::Unknown;
            check.explanation = format!(
                "requests still failed after all faults were healed, in the cluster or on the way to it\n{}",
                check.explanation
            );
        }
    }
}
