//! The rules of locks, written as plainly as possible. Tests compare the lock model and real nodes with these rules.
//!
//! This crate follows `docs/internals/rules.md` section by section, and knows all model versions. It shares the types
//! of commands and responses with the lock model, but none of the code for the rules: `clippy.toml` forbids calls of
//! the model. It has no indexes: every search goes through the whole state.
//!
//! The documentation of `lock_model` explains words such as *overdue* and *tombstone*.

#![forbid(unsafe_code)]
#![allow(
    missing_docs,
    reason = "no library for others: comments say what names, types and error messages do not"
)]

mod access;
mod away_clients;
mod compare;
mod deliveries;
mod jobs;
mod leases;
mod locks;
mod numbers;
mod outdated;
mod queues;
mod quotas;
mod record;
mod restore;
mod retries;
mod settings;
mod state;
mod time;
mod versions;

use lock_model::*;

use quotas::principal_of;
use settings::check_settings;

pub use deliveries::Deliveries;
/// The types of commands and responses.
pub use lock_model::{
    Cancelled, Entry, EntryOutcome, Event, EventKind, LeaseId, LockName, Position, RequestId,
    Response, StoredCommand as Command, Timestamp, WaitEnd,
};
pub use record::{AppliedCommand, AppliedLog, difference};
pub use state::{Decided, Delay, Hold, Lease, OlderAnswer, Specification, Tombstone, Wait};
pub use time::{acquire_of, unwrapped};

impl Specification {
    /// Applies a command of the log, and returns the outcome that every node must produce.
    pub fn apply(&mut self, entry: Entry, command: &Command) -> EntryOutcome {
        let is_first = entry.index > self.next_position.index;
        if is_first {
            let (index, ordinal) = (entry.index, 0);
            self.next_position = Position { index, ordinal };
        }
        self.command_start = self.next_position;
        self.clock = self.clock.max(entry.now);
        self.principal = principal_of(unwrapped(command));
        self.leave_version_1(command);
        if let (Command::RaiseTokens { floor }, 8..) = (command, self.model_version) {
            self.raise_tokens(*floor);
        }
        self.take_date(unwrapped(command));
        self.expire_old_runs();
        self.end_overdue(command, is_first);
        self.grant_waiters();
        let position = self.next_position();
        let response = self.run(command, position);
        if let Ok(response) = &response {
            self.note_changes(unwrapped(command), response);
        }
        self.grant_waiters();
        let events = std::mem::take(&mut self.new_events);
        self.events.extend_from_slice(&events);
        let stored = self.events.len() as u64;
        let surplus = stored.saturating_sub(self.settings.events_max);
        self.events.drain(..surplus as usize);
        EntryOutcome {
            position,
            response: response.unwrap_or_else(Response::Refused),
            events,
            more_due: !self.overdue().is_empty(),
        }
    }

    fn run(&mut self, command: &Command, position: Position) -> Answer {
        let can_run = self.cluster_id.is_some() || matches!(command, Command::Bootstrap { .. });
        ensure(can_run, Refusal::NotBootstrapped)?;
        self.check_version(command)?;
        match command {
            Command::Bootstrap {
                cluster_id,
                token_floor,
                settings,
                model_version,
            } => self.bootstrap(*cluster_id, *token_floor, settings, *model_version),
            Command::Restore {
                cluster_id,
                token_floor,
                hold_ms,
            } => self.restore(*cluster_id, *token_floor, *hold_ms),
            Command::Tick => Ok(Response::Ticked),
            Command::IfRepeated { command } => {
                let earlier =
                    time::acquire_of(unwrapped(command)).map(|it| self.find_earlier_answer(it));
                ensure(
                    matches!(earlier, Some(Ok(Some(_)) | Err(_))),
                    Refusal::NotRepeated,
                )?;
                self.run(command, position)
            }
            Command::IfUnchanged { command, since } => {
                self.check_is_current(command, *since)?;
                self.run(command, position)
            }
            Command::OpenLease {
                lease,
                metadata,
                owner,
                ttl_ms,
            } => self.open_lease(*lease, *ttl_ms, owner, metadata),
            // `self.principal` has what this command says more.
            Command::OpenLeaseFor {
                lease,
                metadata,
                owner,
                ttl_ms,
                principal: _,
            } => self.open_lease(*lease, *ttl_ms, owner, metadata),
            Command::Renew { leases } => {
                let renew = |(number, lease): (usize, &LeaseId)| Renewal {
                    lease: *lease,
                    position: match number {
                        0 => position,
                        _ => self.next_position(),
                    },
                    result: self.renew(*lease),
                };
                let renewals = leases.iter().enumerate().map(renew);
                Ok(Response::Renewed(renewals.collect()))
            }
            Command::Revoke { lease } => self.revoke(*lease),
            Command::ForceRelease {
                lease,
                lock,
                token,
                now,
            } => {
                self.check_holds(*lease, lock, *token)?;
                self.end_by_force(*lease, LeaseEnd::Forced, *now)
            }
            Command::RevokeById { lease, now } => self.revoke_by_id(*lease, *now),
            Command::CompareAndChange { owner, locks, .. } => {
                self.compare_and_change(owner, locks, position)
            }
            // Later model versions added the minimum hold, and then the node of the delivery.
            Command::AcquireAt {
                acquire,
                minimum_hold_ms: hold_ms,
                ..
            }
            | Command::AcquireFor {
                acquire,
                minimum_hold_ms: hold_ms,
                ..
            } => {
                let response = self.acquire(acquire, false, *hold_ms, None, position)?;
                if matches!(command, Command::AcquireAt { .. }) {
                    self.connect(acquire, position);
                }
                Ok(response)
            }
            Command::Acquire(acquire) => self.acquire(acquire, false, 0, None, position),
            Command::AcquireOneOf {
                acquire,
                minimum_hold_ms,
                ..
            } => {
                let response = self.acquire(acquire, true, *minimum_hold_ms, None, position)?;
                self.connect(acquire, position);
                Ok(response)
            }
            Command::Start {
                job,
                acquire,
                minimum_hold_ms: hold_ms,
                ..
            }
            | Command::StartScheduled {
                job,
                acquire,
                minimum_hold_ms: hold_ms,
                ..
            } => {
                let response = self.acquire(acquire, false, *hold_ms, Some(job), position)?;
                self.connect(acquire, position);
                Ok(response)
            }
            Command::Finish {
                report,
                lease,
                lock,
                token,
                ..
            } => self.finish(lock, *lease, *token, report),
            Command::Forget { lock, run } => self.forget(lock, run),
            Command::ForgetAll { locks } => self.forget_all(locks),
            Command::Note {
                note,
                lease,
                lock,
                token,
            } => self.note(lock, *lease, *token, note),
            Command::Retire { lock } => self.retire(lock),
            Command::SetTimeZone { lock, zone } => {
                let history = self.histories.get_mut(lock);
                let existed = history
                    .map(|it| it.time_zone = Some(zone.clone()))
                    .is_some();
                Ok(Response::TimeZoneSet { existed })
            }
            Command::SetRestoreDate { unix_ms } => {
                self.restored_unix_ms = Some(*unix_ms);
                Ok(Response::RestoreDateSet)
            }
            Command::SetDate { .. } => Ok(Response::DateSet),
            Command::SetTokenLead { lead } => {
                self.token_lead = *lead;
                Ok(Response::TokenLeadSet)
            }
            Command::RaiseTokens { .. } => Ok(Response::TokensRaised),
            Command::Release { lease, tokens } => self.release(*lease, tokens),
            Command::Cancel { lease, request } | Command::CancelFor { lease, request, .. } => {
                self.cancel(*lease, request)
            }
            Command::Update {
                lease,
                token,
                value,
            } => self.update(*lease, *token, value),
            Command::EndDelay { lock } => self.end_delay(lock),
            Command::ChangeSettings { settings } | Command::ChangeCompleteSettings { settings } => {
                check_settings(settings)?;
                self.settings = settings.clone();
                self.expire_old_runs();
                Ok(Response::SettingsChanged)
            }
            Command::ChangeQuota { quota } => {
                let locks_max = self.quota.locks_max;
                self.quota = Quota {
                    locks_max,
                    ..*quota
                };
                Ok(Response::QuotaChanged)
            }
            Command::ReportDeliveries { deliveries, state } => {
                Ok(self.report_deliveries(deliveries, *state))
            }
            Command::ChangeTokens(change) => self.change_tokens(change, None),
            Command::ChangeTokensWithTerms { change, terms } => {
                self.change_tokens(change, Some(terms))
            }
            Command::EndRestoreHold => Ok(self.end_restore_hold()),
            Command::ChangeCompleteQuota { quota } => {
                self.quota = *quota;
                Ok(Response::QuotaChanged)
            }
            Command::RaiseModelVersion { model_version } => {
                self.raise_model_version(*model_version)
            }
        }
    }

    /// The position of the last response or event.
    #[must_use]
    pub fn last_position(&self) -> Position {
        let Position { index, ordinal } = self.next_position;
        let ordinal = ordinal.saturating_sub(1);
        Position { index, ordinal }
    }

    fn next_position(&mut self) -> Position {
        let position = self.next_position;
        self.next_position.ordinal += 1;
        position
    }

    fn event(&mut self, kind: EventKind) {
        let position = self.next_position();
        self.new_events.push(Event { position, kind });
    }
}

type Answer = Result<Response, Refusal>;

fn ensure(holds: bool, refusal: Refusal) -> Result<(), Refusal> {
    if holds { Ok(()) } else { Err(refusal) }
}
