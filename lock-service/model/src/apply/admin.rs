//! Step 3 of an entry, for commands that concern the whole cluster: bootstrap, restore, settings, model version.

use super::Transition;
use crate::state::{Cluster, LockTable};
use crate::{
    ClusterId, Command, FencingToken, LeaseEnd, LeaseId, LockName, ModelVersion, Operation,
    QuotaChange, Refusal, Response, Settings,
};

impl LockTable {
    /// Carries out [`Operation::AdvanceFencingCounter`]. This must happen before anything is granted to a waiting request.
    pub(super) fn advance_fencing_counter(&mut self, command: &Command) {
        if let Operation::AdvanceFencingCounter { floor } = command.operation
            && self.has_version(command.version_of_operation())
        {
            self.advance_fencing_counter_to(floor);
        }
    }
}

impl Transition<'_> {
    pub(super) fn bootstrap(
        &mut self,
        cluster_id: ClusterId,
        token_floor: FencingToken,
        settings: &Settings,
        model_version: ModelVersion,
    ) -> Result<Response, Refusal> {
        if let Some(cluster) = self.table.cluster {
            return Ok(Response::Bootstrapped {
                cluster_id: cluster.id,
                repeated: true,
            });
        }
        settings.validate().map_err(Refusal::InvalidSettings)?;
        check_floor(token_floor)?;
        self.table.cluster = Some(Cluster {
            id: cluster_id,
            model_version,
        });
        self.table.settings = settings.clone();
        self.table.loosest_settings = settings.clone();
        self.table.token_counter = token_floor;
        self.table.remember_first_token();
        Ok(Response::Bootstrapped {
            cluster_id,
            repeated: false,
        })
    }

    pub(super) fn end_delay(&mut self, lock: &LockName) -> Result<Response, Refusal> {
        self.check_restore_hold()?;
        let ended = self.table.end_delay(lock);
        self.changed_queues.push(lock.clone());
        Ok(Response::DelayEnded {
            remaining_ms: ended.map_or(0, |delay| self.table.clock.ms_until(delay.until)),
        })
    }

    /// Fails during the time after a restore in which no lock is granted.
    pub(super) fn check_restore_hold(&self) -> Result<(), Refusal> {
        let Some(until) = self.table.restore_hold_until() else {
            return Ok(());
        };
        let remaining_ms = self.table.clock.ms_until(until);
        Err(Refusal::RestoreHold { remaining_ms })
    }

    pub(super) fn change_settings(&mut self, settings: &Settings) -> Result<Response, Refusal> {
        settings.validate().map_err(Refusal::InvalidSettings)?;
        self.table.loosest_settings = self.table.loosest_settings.loosest(settings);
        self.table.settings = settings.clone();
        self.table.expire_old_runs();
        Ok(Response::SettingsChanged)
    }

    pub(super) fn change_quota(&mut self, change: QuotaChange) -> Response {
        self.table.quota = change.over(self.table.quota);
        Response::QuotaChanged
    }

    pub(super) fn set_token_lead(&mut self, lead: u64) -> Response {
        self.table.restore_needs.token_lead = lead;
        Response::TokenLeadSet
    }

    pub(super) fn set_restore_date(&mut self, unix_ms: u64) -> Response {
        self.table.restored_unix_ms = Some(unix_ms);
        Response::RestoreDateSet
    }

    pub(super) fn raise_model_version(
        &mut self,
        model_version: ModelVersion,
    ) -> Result<Response, Refusal> {
        let old_rules = self.table.rules();
        let Some(cluster) = &mut self.table.cluster else {
            return Err(Refusal::NotBootstrapped);
        };
        let current = cluster.model_version;
        if model_version < current {
            return Err(Refusal::ModelVersionGoesBack {
                current: current.into(),
                given: model_version.into(),
            });
        }
        cluster.model_version = model_version;
        if !old_rules.remembers_for_restore() {
            self.table.remember_first_token();
            self.table.remember_old_delays();
        }
        if !old_rules.reserves_only_needed_permits() {
            let semaphores = self.table.contenders.iter().map(|(name, _)| name.clone());
            self.changed_queues.extend(semaphores);
        }
        Ok(Response::ModelVersionRaised {
            model_version,
            repeated: model_version == current,
        })
    }

    /// Ends all leases and all passing delays. A restore hold replaces them: no lock is granted for `hold_ms`. That is
    /// too short for a lease that never expires, so its locks get a delay that never ends.
    pub(super) fn restore(
        &mut self,
        cluster_id: ClusterId,
        token_floor: FencingToken,
        hold_ms: u64,
    ) -> Result<Response, Refusal> {
        check_floor(token_floor)?;
        let Some(cluster) = &mut self.table.cluster else {
            return Err(Refusal::NotBootstrapped);
        };
        let now = self.table.clock;
        let repeated = cluster.id == cluster_id;
        if !repeated {
            cluster.id = cluster_id;
            self.table.token_counter = self.table.token_counter.max(token_floor);
            // The positions of the old cluster's events mean nothing in the new cluster.
            self.table.events.clear();
            self.table.forgotten_events = self.table.last_position;
            let leases: Vec<LeaseId> = self.table.leases.keys().copied().collect();
            for id in leases {
                self.end_lease(id, LeaseEnd::Restored, true);
            }
            // Until here, the earlier first token tells which holds are from before model version 8.
            self.table.remember_first_token();
            for lock in &self.table.locks_with_passing_delays() {
                self.table.end_delay(lock);
            }
            let until = (hold_ms > 0).then(|| now.plus_ms(hold_ms));
            self.table.set_restore_hold(until);
        }
        let restore_hold_until = self.table.restore_hold_until();
        Ok(Response::Restored {
            cluster_id,
            token_counter: self.table.token_counter,
            hold_ms: restore_hold_until.map_or(0, |until| now.ms_until(until)),
            repeated,
        })
    }

    /// Ends the restore hold early. As at its normal end, the next entries grant the locks, a few at a time.
    pub(super) fn end_restore_hold(&mut self) -> Response {
        let now = self.table.clock;
        let Some(until) = self.table.restore_hold_until() else {
            return Response::RestoreHoldEnded { remaining_ms: 0 };
        };
        self.table.set_restore_hold(Some(now));
        // No lock has been held since the restore. So every passing delay exists only because of the restore hold.
        self.table.shorten_delays();
        Response::RestoreHoldEnded {
            remaining_ms: now.ms_until(until),
        }
    }
}

fn check_floor(given: FencingToken) -> Result<(), Refusal> {
    if given > FencingToken::MAX {
        Err(Refusal::TokenFloorTooHigh { given })
    } else {
        Ok(())
    }
}
