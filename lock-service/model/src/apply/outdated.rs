//! Step 3 of an entry, for `IfUnchanged`: refuses a command that is too old, or that a later change has outdated.

use super::Transition;
use crate::recent_changes::Subject;
use crate::state::LockTable;
use crate::{Command, LeaseId, Mode, Moment, Position, Refusal, Response, Token};

impl LockTable {
    /// The moment of this state, for [`Command::IfUnchanged`]. `None` if the model version does not have that command.
    pub fn moment(&self) -> Option<Moment> {
        let (position, clock) = (self.last_position, self.clock);
        let moment = Moment { position, clock };
        self.rules().refuses_outdated_commands().then_some(moment)
    }

    /// When the lease asked for the shared locks that it holds with these fencing tokens. A lease that joins a shared
    /// lock again can get the same fencing token, so that alone does not name the hold.
    pub fn shared_holds(&self, id: LeaseId, tokens: &[Token]) -> impl Iterator<Item = Position> {
        let holds = self.leases.get(&id).into_iter().flat_map(|it| &it.holds);
        holds
            .filter(|hold| hold.mode == Mode::Shared && tokens.contains(&hold.token))
            .map(|hold| hold.queued_position)
    }
}

/// What a command would replace.
fn subjects(command: &Command) -> Vec<Subject> {
    match command {
        Command::CompareAndChange { locks, .. } => {
            let names = locks.iter().map(|compared| compared.lock.clone());
            names.map(Subject::Key).collect()
        }
        Command::Update { lease, token, .. } => vec![Subject::Value(*lease, *token)],
        Command::EndDelay { lock } => vec![Subject::Delay(lock.clone())],
        Command::ChangeSettings { .. } => vec![Subject::Settings],
        Command::ChangeQuota { .. } | Command::ChangeCompleteQuota { .. } => vec![Subject::Quota],
        Command::ChangeTokens(change) => vec![Subject::AccessToken(change.name().clone())],
        _ => Vec::new(),
    }
}

impl Transition<'_> {
    pub(super) fn check_not_outdated(
        &self,
        command: &Command,
        since: Moment,
    ) -> Result<(), Refusal> {
        let table = &*self.table;
        let is_joined_again = |lease: &LeaseId, tokens: &[Token]| {
            let mut holds = table.shared_holds(*lease, tokens);
            holds.any(|asked_at| asked_at > since.position)
        };
        let names_later_hold = match command {
            Command::Release { lease, tokens } => is_joined_again(lease, tokens),
            Command::Update { lease, token, .. } | Command::ForceRelease { lease, token, .. } => {
                is_joined_again(lease, &[*token])
            }
            _ => false,
        };
        let has_changed = |subject: &Subject| table.recent_changes.has_changed(subject, since);
        if since.is_too_old(table.clock)
            || names_later_hold
            || subjects(command).iter().any(has_changed)
        {
            return Err(Refusal::Outdated);
        }
        Ok(())
    }

    /// Records what a command has changed. A change that was already in effect counts too: it is the newest wish.
    pub(super) fn record_changes(&mut self, command: &Command, response: &Response) {
        match (command, response) {
            (Command::CompareAndChange { locks, .. }, _) => {
                for changed in locks.iter().filter(|it| it.change.is_some()) {
                    self.record_change(Subject::Key(changed.lock.clone()));
                }
                return;
            }
            (_, Response::Updated { lock }) => self.record_change(Subject::Key(lock.clone())),
            _ => {}
        }
        for subject in subjects(command) {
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
