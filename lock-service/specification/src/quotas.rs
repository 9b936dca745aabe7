//! Quotas and limits.

use lock_model::{StoredCommand as Command, *};

use crate::state::Wait;
use crate::{Specification, ensure};

/// The quota of a new cluster.
pub(crate) const FIRST_QUOTA: Quota = Quota {
    locks_max: 500_000,
    queue_places_max: 100_000,
    tombstones_max: 500_000,
    leases_max: 125_000,
};

/// The access token whose quota a command uses.
pub(crate) fn principal_of(command: &Command) -> Option<Principal> {
    match command.clone() {
        Command::CancelFor { principal, .. } | Command::OpenLeaseFor { principal, .. } => {
            Some(principal)
        }
        Command::CompareAndChange { principal, .. } | Command::AcquireOneOf { principal, .. } => {
            principal
        }
        Command::AcquireAt { principal, .. } | Command::AcquireFor { principal, .. } => principal,
        Command::Start { principal, .. } | Command::StartScheduled { principal, .. } => principal,
        _ => None,
    }
}

pub(crate) fn check_limit(limit: Limit, count: u64, max: u64) -> Result<(), Refusal> {
    ensure(count <= max, Refusal::LimitReached { limit, max })
}

pub(crate) fn check_size(field: Field, bytes: usize, max_bytes: u64) -> Result<(), Refusal> {
    let bytes = bytes as u64;
    let refusal = Refusal::TooLong {
        field,
        bytes,
        max_bytes,
    };
    ensure(bytes <= max_bytes, refusal)
}

impl Specification {
    pub fn usage(&self, principal: &Principal) -> Usage {
        let is_theirs = |other: &Option<Principal>| other.as_ref() == Some(principal);
        let mut usage = Usage::default();
        for lease in self.leases.values() {
            if is_theirs(&lease.principal) {
                usage.leases += 1;
                usage.locks += lease.holds.len() as u64;
            }
        }
        let is_their_wait = |wait: &&Wait| self.principal_of(&wait.acquire) == Some(principal);
        usage.queue_places = Self::quota_places(self.waits.values().filter(is_their_wait));
        let delays = self.delays.values();
        usage.locks += delays.filter(|delay| is_theirs(&delay.principal)).count() as u64;
        let histories = self.histories.values();
        usage.locks += histories.filter(|it| is_theirs(&it.principal)).count() as u64;
        let tombstones = self.tombstones.values();
        usage.tombstones = tombstones.filter(|it| is_theirs(&it.principal)).count() as u64;
        let answers = self.older_answers.values();
        usage.tombstones += answers.filter(|it| is_theirs(&it.principal)).count() as u64;
        usage
    }

    /// Checks that a request names at least one lock, not too many locks, and no lock twice.
    pub(crate) fn check_names(names: &[&LockName], max: u64) -> Result<(), Refusal> {
        let given = names.len() as u64;
        let wrong_count = Refusal::LockCount { given, max };
        ensure((1..=max).contains(&given), wrong_count)?;
        names.iter().enumerate().try_for_each(|(number, name)| {
            let lock = LockName::clone(name);
            let is_new = !names[..number].contains(name);
            ensure(is_new, Refusal::LockNamedTwice { lock })
        })
    }

    pub(crate) fn check_room_for_leases(&self, new: u64) -> Result<(), Refusal> {
        let all = self.leases.len() as u64 + new;
        check_limit(Limit::Leases, all, self.settings.leases_max)?;
        if let Some(principal) = &self.principal {
            let all = self.usage(principal).leases + new;
            check_limit(Limit::LeasesOfPrincipal, all, self.quota.leases_max)?;
        }
        self.check_room_for_tombstones(new, self.principal.as_ref())
    }

    /// The next finished request of a full lease makes an older answer, which counts as a tombstone.
    pub(crate) fn check_room_for_answer(&self, id: LeaseId) -> Result<(), Refusal> {
        match (self.model_version, self.leases.get(&id)) {
            (9.., Some(lease)) if lease.decided.len() as u64 >= self.settings.decided_max => {
                self.check_room_for_tombstones(1, lease.principal.as_ref())
            }
            _ => Ok(()),
        }
    }

    /// Live leases count too, because each of them will need a tombstone when it ends.
    pub(crate) fn check_room_for_tombstones(
        &self,
        new: u64,
        principal: Option<&Principal>,
    ) -> Result<(), Refusal> {
        let all = self.leases.len() + self.tombstones.len() + self.older_answers.len();
        check_limit(
            Limit::Tombstones,
            all as u64 + new,
            self.settings.tombstones_max,
        )?;
        let Some(principal) = principal else {
            return Ok(());
        };
        let usage = self.usage(principal);
        let all = usage.leases + usage.tombstones + new;
        let max = self.quota.tombstones_max;
        check_limit(Limit::TombstonesOfPrincipal, all, max)
    }

    /// A request that will wait must pass this check too, because its grant cannot be refused later.
    pub(crate) fn check_room_for_locks(
        &self,
        names: &[&LockName],
        wanted: u64,
        principal: Option<&Principal>,
    ) -> Result<(), Refusal> {
        let existing = self.lock_names();
        let new = names
            .iter()
            .filter(|name| !existing.contains(**name))
            .count();
        if new > 0 {
            let all = (existing.len() + new) as u64;
            check_limit(Limit::Locks, all, self.settings.locks_max)?;
        }
        let Some(principal) = principal.filter(|_| self.model_version >= 4) else {
            return Ok(());
        };
        let usage = self.usage(principal);
        let all = usage.locks + usage.queue_places + wanted;
        check_limit(Limit::LocksOfPrincipal, all, self.quota.locks_max)
    }
}
