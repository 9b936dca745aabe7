//! Step 3 of an entry, for the condition `unchanged_since`: refuses a command that is too old, or that a later change has outdated.

use super::Transition;
use crate::recent_changes::Subject;
use crate::state::{Hold, LockTable};
use crate::{
    ComparedLock, FencingToken, LeaseId, LockChange, Mode, Moment, Operation, Refusal, Response,
    Rules,
};

impl LockTable {
    /// The moment of this state, for the condition `unchanged_since`. `None` if the model version does not have it.
    pub fn moment(&self) -> Option<Moment> {
        let (position, clock) = (self.last_position, self.clock);
        let moment = Moment { position, clock };
        self.rules().refuses_outdated_commands().then_some(moment)
    }

    /// Whether the lease holds a lock with each of these fencing tokens, and can never get one of them again. A lease that
    /// joins a shared lock again can get the same fencing token.
    pub fn is_release_safe_to_replay(&self, id: LeaseId, tokens: &[FencingToken]) -> bool {
        let holds = self.holds_with(id, tokens);
        holds.filter(|hold| hold.mode != Mode::Shared).count() == tokens.len()
    }

    fn holds_with(&self, id: LeaseId, tokens: &[FencingToken]) -> impl Iterator<Item = &Hold> {
        let holds = self.leases.get(&id).into_iter().flat_map(|it| &it.holds);
        holds.filter(|hold| tokens.contains(&hold.token))
    }
}

/// The grant of a free key replaces nothing. But it must not follow its own repeat, which may have been released since.
fn grant_of_free_key(compared: &ComparedLock, rules: Rules) -> Option<Subject> {
    match (&compared.holder, &compared.change) {
        (None, Some(LockChange::Grant { value, .. })) if rules.compares_values_of_grants() => Some(
            Subject::Grant(Box::new((compared.lock.clone(), value.clone()))),
        ),
        _ => None,
    }
}

/// What a command would replace.
fn subjects(operation: &Operation, rules: Rules) -> Vec<Subject> {
    match operation {
        Operation::CompareAndChange { locks, .. } => {
            let subject =
                |it| grant_of_free_key(it, rules).unwrap_or_else(|| Subject::Key(it.lock.clone()));
            locks.iter().map(subject).collect()
        }
        Operation::Update { lease, token, .. } => vec![Subject::Value(*lease, *token)],
        Operation::EndDelay { lock } => vec![Subject::Delay(lock.clone())],
        Operation::Forget { lock, .. }
        | Operation::Note { lock, .. }
        | Operation::SetTimeZone { lock, .. }
        | Operation::Retire { lock } => {
            vec![Subject::History(lock.clone())]
        }
        Operation::ForgetAll { locks } => locks.iter().cloned().map(Subject::History).collect(),
        Operation::ChangeSettings { .. } => vec![Subject::Settings],
        Operation::ChangeQuota(_) => vec![Subject::Quota],
        Operation::ChangeAccessToken { change, .. } => {
            vec![Subject::AccessToken(change.name().clone())]
        }
        _ => Vec::new(),
    }
}

impl Transition<'_> {
    pub(super) fn check_not_outdated(
        &self,
        operation: &Operation,
        since: Moment,
    ) -> Result<(), Refusal> {
        let table = &*self.table;
        let is_joined_again = |lease: &LeaseId, tokens: &[FencingToken]| {
            let mut holds = table.holds_with(*lease, tokens);
            holds.any(|hold| hold.mode == Mode::Shared && hold.queued_position > since.position)
        };
        let names_later_hold = match operation {
            Operation::Release { lease, tokens } => is_joined_again(lease, tokens),
            Operation::Update { lease, token, .. }
            | Operation::ForceRelease { lease, token, .. } => is_joined_again(lease, &[*token]),
            _ => false,
        };
        let has_changed = |subject: &Subject| table.recent_changes.has_changed(subject, since);
        if since.is_too_old(table.clock)
            || self.must_wait_for_expiry(operation)
            || names_later_hold
            || subjects(operation, table.rules()).iter().any(has_changed)
        {
            return Err(Refusal::Outdated);
        }
        Ok(())
    }

    /// Records what a command has changed. A write that changes nothing still counts as the latest write.
    pub(super) fn record_changes(&mut self, operation: &Operation, response: &Response) {
        let rules = self.table.rules();
        match (operation, response) {
            (Operation::CompareAndChange { locks, .. }, _) => {
                for changed in locks.iter().filter(|it| it.change.is_some()) {
                    self.record_change(Subject::Key(changed.lock.clone()));
                    if let Some(grant) = grant_of_free_key(changed, rules) {
                        self.record_change(grant);
                    }
                }
                return;
            }
            (_, Response::Updated { lock }) => self.record_change(Subject::Key(lock.clone())),
            _ => {}
        }
        for subject in subjects(operation, rules) {
            self.record_change(subject);
        }
    }

    pub(super) fn record_change(&mut self, subject: Subject) {
        if self.table.rules().refuses_outdated_commands() {
            let (position, clock) = (self.last_position, self.table.clock);
            self.table
                .recent_changes
                .add(subject, Moment { position, clock });
        }
    }
}
