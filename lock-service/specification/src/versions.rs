//! Model versions: which version has which command.

use lock_model::{StoredCommand as Command, *};

use crate::{Answer, Specification, ensure};

/// The version that added a command.
fn version_of(command: &Command) -> u32 {
    match command {
        Command::SetTimeZone { .. } | Command::SetRestoreDate { .. } => 13,
        Command::ChangeCompleteSettings { .. } => 13,
        Command::StartScheduled { .. } | Command::Note { .. } => 10,
        Command::Retire { .. } | Command::ForgetAll { .. } => 10,
        Command::ChangeTokensWithTerms { .. } | Command::IfRepeated { .. } => 10,
        Command::IfUnchanged { .. } | Command::SetDate { .. } => 9,
        Command::Start { .. } | Command::Finish { .. } | Command::Forget { .. } => 9,
        Command::SetTokenLead { .. } | Command::AcquireAt { .. } => 8,
        Command::RaiseTokens { .. } | Command::AcquireOneOf { .. } => 8,
        Command::ReportDeliveries { state, .. } if *state == DeliveryState::Withdrawn => 8,
        Command::ReportDeliveries { .. } => 7,
        Command::EndRestoreHold | Command::ChangeTokens(_) => 6,
        Command::ChangeCompleteQuota { .. } => 4,
        // Quotas, and the commands that name who uses them. `AcquireFor` also has the minimum hold.
        Command::ChangeQuota { .. } | Command::OpenLeaseFor { .. } => 3,
        Command::AcquireFor { .. } | Command::CancelFor { .. } => 3,
        Command::Restore { .. } | Command::CompareAndChange { .. } | Command::EndDelay { .. } => 3,
        _ => 1,
    }
}

impl Specification {
    /// Only version 3 begins without an operator: with the first of its commands.
    pub(crate) fn leave_version_1(&mut self, command: &Command) {
        if (self.model_version, version_of(command)) == (1, 3) {
            self.model_version = 3;
        }
    }

    pub(crate) fn check_version(&self, command: &Command) -> Result<(), Refusal> {
        let needed = version_of(command);
        // The bootstrap itself runs before there is a version.
        let is_known = needed <= self.model_version.max(1);
        ensure(is_known, Refusal::NeedsModelVersion { needed })
    }

    pub(crate) fn raise_model_version(&mut self, model_version: ModelVersion) -> Answer {
        let (current, given) = (self.model_version, u32::from(model_version));
        let goes_back = Refusal::ModelVersionGoesBack { current, given };
        ensure(given >= current, goes_back)?;
        self.model_version = given;
        if current < 8 {
            self.first_token = self.last_token;
        }
        Ok(Response::ModelVersionRaised {
            model_version,
            repeated: given == current,
        })
    }
}
