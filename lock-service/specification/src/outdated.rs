//! A command that names the moment at which its node has read the state runs only if nothing has outdated it since.

use lock_model::{StoredAcquire as Acquire, StoredCommand as Command, *};

use crate::numbers::after;
use crate::state::Thing;
use crate::time::{acquire_of, unwrapped};
use crate::{Specification, ensure};

const LIFETIME_MS: u64 = 15_000;

fn things_of(command: &Command) -> Vec<Thing> {
    vec![match command.clone() {
        Command::ForgetAll { locks } => return locks.into_iter().map(Thing::History).collect(),
        Command::ChangeCompleteQuota { .. } | Command::ChangeQuota { .. } => Thing::Quota,
        Command::ChangeSettings { .. } | Command::ChangeCompleteSettings { .. } => Thing::Settings,
        Command::ChangeTokens(change) | Command::ChangeTokensWithTerms { change, .. } => {
            match change {
                TokenChange::Remove { name }
                | TokenChange::Rotate { name, .. }
                | TokenChange::Add { name, .. } => Thing::AccessToken(name),
            }
        }
        Command::SetTimeZone { lock, .. } => Thing::History(lock),
        Command::EndDelay { lock } => Thing::Delay(lock),
        Command::Retire { lock } | Command::Note { lock, .. } | Command::Forget { lock, .. } => {
            Thing::History(lock)
        }
        Command::Update { lease, token, .. } => Thing::Value(lease, token),
        _ => return Vec::new(),
    }]
}

impl Specification {
    fn thing_of_key(&self, key: &ComparedLock) -> Thing {
        match key.change.clone() {
            Some(LockChange::Grant { value, .. })
                if key.holder.is_none() && self.model_version >= 10 =>
            {
                Thing::Grant(key.lock.clone(), value)
            }
            _ => Thing::Key(key.lock.clone()),
        }
    }

    /// Whether the command asks for nothing new, and concerns only holds and waits whose time is not over.
    fn goes_on(&self, command: &Command) -> bool {
        let lives = |id| {
            self.leases
                .get(id)
                .is_some_and(|it| it.deadline > self.clock)
        };
        if let Some(Acquire { lease, request, .. }) = acquire_of(command) {
            let is_it = |earlier: &Acquire| earlier.request == *request;
            let waits = self.waits_of(*lease);
            return waits
                .iter()
                .any(|it| is_it(&it.acquire) && self.is_live(it))
                || (lives(lease)
                    && self.leases[lease]
                        .holds
                        .values()
                        .any(|it| is_it(&it.acquire)));
        }
        match command {
            Command::CompareAndChange { locks, .. } => locks.iter().all(|key| match key.change {
                Some(LockChange::Grant { .. }) => false,
                _ => self
                    .holders(&key.lock)
                    .into_iter()
                    .all(|it| lives(&it.acquire.lease)),
            }),
            Command::Finish { lease, .. } => lives(lease),
            _ => false,
        }
    }

    pub(crate) fn check_is_current(&self, command: &Command, since: Moment) -> Result<(), Refusal> {
        ensure(
            self.clock <= after(since.clock, LIFETIME_MS),
            Refusal::Outdated,
        )?;
        let needs_no_room = self.model_version >= 11 && self.goes_on(unwrapped(command));
        ensure(!self.has_no_room || needs_no_room, Refusal::Outdated)?;
        let mut things = things_of(command);
        if let Command::CompareAndChange { locks, .. } = command {
            things.extend(locks.iter().map(|it| self.thing_of_key(it)));
        }
        for thing in things {
            let changed_at = self.changed_at.get(&thing);
            ensure(changed_at <= Some(&since.position), Refusal::Outdated)?;
        }
        // A shared lock keeps its fencing token, so a lease can get the same one twice.
        let (id, tokens) = match command {
            Command::ForceRelease { lease, token, .. } | Command::Update { lease, token, .. } => {
                (lease, &vec![*token])
            }
            Command::Release { lease, tokens } => (lease, tokens),
            _ => return Ok(()),
        };
        let mut holds = self
            .leases
            .get(id)
            .into_iter()
            .flat_map(|it| it.holds.values());
        let is_later = holds.any(|hold| {
            hold.mode == Mode::Shared && hold.place > since.position && tokens.contains(&hold.token)
        });
        ensure(!is_later, Refusal::Outdated)
    }

    /// Notes what a command that was not refused has changed.
    pub(crate) fn note_changes(&mut self, command: &Command, response: &Response) {
        let mut things = things_of(command);
        if let Response::Updated { lock } = response {
            things.push(Thing::Key(lock.clone()));
        }
        if let Command::CompareAndChange { locks, .. } = command {
            let changed = locks.iter().filter(|it| it.change.is_some());
            things.extend(
                changed.flat_map(|it| [Thing::Key(it.lock.clone()), self.thing_of_key(it)]),
            );
        }
        things.into_iter().for_each(|thing| self.note_change(thing));
    }

    /// A change is never forgotten here.
    pub(crate) fn note_change(&mut self, thing: Thing) {
        if self.model_version >= 9 {
            self.changed_at.insert(thing, self.command_start);
        }
    }
}
