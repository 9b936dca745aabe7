//! Reads logs and snapshots of the build 846ffa0, which had model version 1. To end this support, delete this module
//! and what uses it: `ModelVersion::V1` and snapshot format 1.
//!
//! Such a log is replayed with the current rules. Afterwards, `correct_version_1` removes what version 1 did not store.
//! So a node that replays the log has the same state as a node that begins with a snapshot of that build.

use std::sync::Arc;

use crate::{Command, LockTable, ModelVersion, Operation, Response};

/// The snapshot format of version 1. It ends after the events.
pub(crate) const SNAPSHOT_FORMAT: u32 = 1;

impl LockTable {
    /// Moves from model version 1 to 3 if version 1 did not have this command. From then on, a node with the build
    /// 846ffa0 cannot apply the log.
    pub(crate) fn leave_version_1(&mut self, command: &Command) {
        if let Some(cluster) = &mut self.cluster
            && cluster.model_version == ModelVersion::V1
            && command.needed_version() == ModelVersion::V3
        {
            cluster.model_version = ModelVersion::V3;
        }
    }

    /// While the model version is 1, undoes those effects of the command just applied that version 1 did not have.
    pub(crate) fn correct_version_1(&mut self, operation: &Operation, response: &Response) {
        if self.model_version() != Some(ModelVersion::V1) {
            return;
        }
        match (operation, response) {
            (Operation::Acquire(_), Response::Queued(_)) => {
                if let Some((place, _)) = self.waits.get_max().cloned()
                    && let Some(wait) = self.waits.get_mut(&place)
                {
                    Arc::make_mut(wait).additions.queued_at = None;
                }
            }
            (
                Operation::ForceRelease { lease, .. } | Operation::RevokeById { lease, .. },
                Response::Ended { was_live: true, .. },
            ) => {
                if let Some(tombstone) = self.tombstones.get(lease).cloned() {
                    let mut tombstone = Arc::unwrap_or_clone(tombstone);
                    self.remove_tombstone(*lease);
                    tombstone.deadline = self.clock.plus_ms(self.settings.tombstone_ttl_ms);
                    self.put_tombstone(*lease, tombstone);
                }
            }
            _ => {}
        }
    }
}
