//! Bootstrap, and the restore of a backup as a new cluster.

use lock_model::*;

use crate::numbers::{LAST_TOKEN, NO_DEADLINE, after, left_ms};
use crate::quotas::FIRST_QUOTA;
use crate::settings::check_settings;
use crate::{Answer, Specification, ensure};

fn check_floor(given: FencingToken) -> Result<(), Refusal> {
    ensure(given <= LAST_TOKEN, Refusal::TokenFloorTooHigh { given })
}

impl Specification {
    /// The fencing tokens go a quarter of the way that the clock has gone. Many are left for grants.
    pub(crate) fn raise_tokens(&mut self, floor: FencingToken) {
        let by_clock = floor.0.saturating_add(self.token_lead);
        let mut wanted = self.first_token.0 + by_clock.saturating_sub(self.first_token.0) / 4;
        let mut highest = LAST_TOKEN.0 / 2;
        if self.model_version >= 9 {
            highest = LAST_TOKEN.0 / 4 * 3;
            // A minute of the clock.
            if self.first_token.0.saturating_sub(by_clock) > 60 << 20 {
                let (then, token) = *self.late_clock.get_or_insert((floor, self.last_token));
                wanted = token.0 + floor.0.saturating_sub(then.0) / 4;
            }
        }
        self.last_token = self.last_token.max(FencingToken(wanted.min(highest)));
    }

    pub(crate) fn bootstrap(
        &mut self,
        cluster_id: ClusterId,
        token_floor: FencingToken,
        settings: &Settings,
        model_version: ModelVersion,
    ) -> Answer {
        let repeated = self.cluster_id.is_some();
        if !repeated {
            check_settings(settings)?;
            check_floor(token_floor)?;
            self.last_token = token_floor;
            self.first_token = token_floor;
            self.settings = settings.clone();
            self.quota = FIRST_QUOTA;
            self.model_version = model_version.into();
        }
        Ok(Response::Bootstrapped {
            cluster_id: *self.cluster_id.get_or_insert(cluster_id),
            repeated,
        })
    }

    /// Ends all leases, and the delays that would end. Grants no lock for `hold_ms`, as locks granted after the backup may still be held.
    pub(crate) fn restore(
        &mut self,
        cluster_id: ClusterId,
        token_floor: FencingToken,
        hold_ms: u64,
    ) -> Answer {
        check_floor(token_floor)?;
        let repeated = self.cluster_id == Some(cluster_id);
        if !repeated {
            self.cluster_id = Some(cluster_id);
            self.last_token = self.last_token.max(token_floor);
            self.first_token = self.last_token;
            self.late_clock = None;
            self.events.clear();
            let leases: Vec<LeaseId> = self.leases.keys().copied().collect();
            for id in leases {
                self.end_lease(id, LeaseEnd::Restored, true);
            }
            self.delays
                .retain(|_, it| it.until == NO_DEADLINE && self.model_version >= 13);
            let until = after(self.clock, hold_ms);
            self.restore_hold_until = (hold_ms > 0).then_some(until);
        }
        let until = self.restore_hold_until.unwrap_or_default();
        Ok(Response::Restored {
            cluster_id,
            token_counter: self.last_token,
            hold_ms: left_ms(self.clock, until),
            repeated,
        })
    }

    /// From the next entry on, locks are granted again.
    pub(crate) fn end_restore_hold(&mut self) -> Response {
        let until = self.restore_hold_until.unwrap_or_default();
        let remaining_ms = left_ms(self.clock, until);
        if remaining_ms > 0 {
            self.restore_hold_until = Some(self.clock);
            let delays = self.delays.values_mut();
            for delay in delays.filter(|it| it.until != NO_DEADLINE || self.model_version < 13) {
                delay.until = delay.until.min(self.clock);
            }
        }
        Response::RestoreHoldEnded { remaining_ms }
    }

    /// Fails during the time after a restore in which no lock is granted.
    pub(crate) fn check_restore_hold(&self) -> Result<(), Refusal> {
        let until = self.restore_hold_until.unwrap_or_default();
        let remaining_ms = left_ms(self.clock, until);
        ensure(remaining_ms == 0, Refusal::RestoreHold { remaining_ms })
    }
}
