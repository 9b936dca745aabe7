//! Plays the cast of one trial. Every member acquires the lock, holds it and releases it, and `fault` disturbs one of them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use jepsen_checker::lock_operation::Mode;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::space::{Call, Fault, Length, Role, Trial};
use super::{HANDOFF_LIMIT, has_room, try_other_lock};
use crate::system::{Feature, LockRequest};
use crate::workload::client::{Acquired, Client, TIMEOUT};
use crate::workload::grant::Grant;

/// Time for a running client to make a few round trips.
pub(super) const MOMENT: Duration = Duration::from_millis(250);
const QUITTER_WAIT: Duration = Duration::from_secs(1);
/// How long an old holder renews its lock before it dies.
const OLD_AGE: Duration = Duration::from_secs(12);
const POLL_INTERVAL: Duration = Duration::from_millis(15);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum State {
    #[default]
    Absent,
    /// It has requested the lock, so the next member may arrive.
    Present,
    Holding,
    Gone,
}

#[derive(Default)]
pub(super) struct Member {
    pub(super) client: usize,
    pub(super) state: Cell<State>,
    pub(super) call: Cell<Option<Call>>,
    pub(super) round_trips: RefCell<BTreeMap<Call, usize>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    Pending,
    Active,
    Healed(Instant),
    /// The trial has no fault, or its moment did not occur.
    NoFault,
    /// The fault could not be injected or healed.
    Failed,
}

pub(super) struct Stage<'s> {
    pub(super) trial: Trial,
    pub(super) lock: String,
    /// The real TTL of a usual lease.
    pub(super) ttl: Duration,
    pub(super) requested_ttl_ms: u64,
    pub(super) members: Vec<Member>,
    pub(super) intruder: Mutex<&'s mut Client>,
    pub(super) progress: Cell<Progress>,
    /// Whether the member has reached the moment of its fault.
    pub(super) is_at_moment: Cell<bool>,
    /// The mode of each grant, and the time from its request to its response.
    pub(super) grants: RefCell<Vec<(Mode, Range<Instant>)>>,
}

/// The timeout of the whole trial limits this wait.
pub(super) async fn until(is_so: impl Fn() -> bool) {
    while !is_so() {
        sleep(POLL_INTERVAL).await;
    }
}

pub(super) async fn within(limit: Duration, is_so: impl Fn() -> bool) -> bool {
    timeout(limit, until(is_so)).await.is_ok()
}

impl Stage<'_> {
    pub(super) async fn act(&self, member: usize, client: &mut Client) {
        self.wait_for_arrivals(member).await;
        if member > 0 && self.trial.has_old_holder() {
            until(|| self.members[0].state.get() == State::Gone).await;
        }
        let Some(grant) = self.acquire(member, client).await else {
            // If the lock is free, the member should have acquired it.
            self.intrude().await;
            return;
        };
        if self.trial.cast.roles[member] == Role::Dead {
            let death = Instant::now() + OLD_AGE * u32::from(self.trial.has_old_holder());
            while Instant::now() < death {
                sleep(MOMENT).await;
                if client.has(Feature::Renew) {
                    // With the lock's name, the trial's history has the TTL of the renewal.
                    client.renew_once(&grant, Some(&self.lock)).await;
                }
            }
            return client.crash().await;
        }
        self.hold(member, client, &grant).await;
        self.call(member, Call::Release, client.release_once(&grant))
            .await;
    }

    /// Each wait lasts for the longest fault, an expiry, and the time that a waiter may need to notice that.
    fn patience(&self, role: Role) -> Duration {
        let usual = 4 * self.ttl + HANDOFF_LIMIT + TIMEOUT;
        match role {
            Role::Quitter => QUITTER_WAIT,
            // After these faults, a waiter may never get the lock, so a longer wait would show nothing.
            _ if self.trial.is_long() || self.trial.hits_server() || !role.waits() => usual,
            _ => usual + self.trial.response_timeout(),
        }
    }

    async fn acquire(&self, member: usize, client: &mut Client) -> Option<Grant> {
        let (roles, own) = (self.trial.cast.roles, &self.members[member]);
        let role = roles[member];
        if roles[..=member] == [Role::Dead, Role::Rival] {
            sleep(self.ttl + MOMENT).await;
        }
        let deadline = Instant::now() + self.patience(role);
        let attempts = async {
            let mut wait = self.patience(role) * u32::from(role.waits());
            loop {
                match self.request(client, role, wait).await {
                    Acquired::Granted(grant) => return Some(grant),
                    Acquired::Pending => return None,
                    _ if Instant::now() + MOMENT > deadline => return None,
                    _ if role.waits() => wait = deadline - Instant::now(),
                    _ => self.pass(member, Call::Wake, State::Present),
                }
                client.pause(80, 120).await;
            }
        };
        let follow_wait = async {
            within(2 * MOMENT, || !own.round_trips.borrow().is_empty()).await;
            sleep(MOMENT).await;
            self.pass(member, Call::Enqueue, State::Present);
            self.wait_for_arrivals(roles.len()).await;
            self.idle(member, Call::Wait).await;
            self.call(member, Call::Wake, std::future::pending()).await
        };
        own.call.set(Some(if role.waits() {
            Call::Enqueue
        } else {
            Call::Acquire
        }));
        let grant = tokio::select! {
            grant = attempts => grant,
            never = follow_wait, if role.waits() => never,
        };
        self.pass(member, Call::Wake, State::Present);
        grant
    }

    async fn hold(&self, member: usize, client: &mut Client, grant: &Grant) {
        self.members[member].state.set(State::Holding);
        let (granted, progress) = (Instant::now(), self.progress.get());
        let mode = self.trial.cast.mode(self.trial.cast.roles[member]);
        // The response to an earlier request may only be late.
        let overtakes = |(other, call): &(Mode, Range<Instant>)| {
            call.start > granted && !has_room(&[mode], *other)
        };
        let is_overtaken = || self.grants.borrow().iter().any(overtakes);
        self.confirm(client, grant).await;
        self.wait_for_arrivals(self.members.len()).await;

        let fault = self.fault_of(member);
        let was_disturbed = fault.is_some() && self.trial.hits_holder();
        let is_long_hold =
            self.trial.fault.is_none() && self.trial.is_long() && !self.trial.has_old_holder();
        if is_long_hold {
            // A library may share one timer among its locks.
            try_other_lock(client).await;
        }
        let renews_itself = client.has(Feature::AutoRenew);
        let renew = async |client: &mut Client| {
            if client.has(Feature::Renew) {
                client.renew_once(grant, None).await;
            }
        };
        if renews_itself
            && (is_long_hold && member == 0 || fault.is_some_and(|it| it.call == Call::Renew))
        {
            let is_hit = || self.progress.get() == Progress::Active;
            self.call(member, Call::Renew, within(self.ttl, is_hit))
                .await;
        } else {
            self.call(member, Call::Renew, renew(client)).await;
        }
        self.idle(member, Call::Hold).await;
        if was_disturbed && !renews_itself {
            renew(client).await;
        }

        let ttls = match member {
            // The next holder waits for longer than its TTL, and then needs many renewals.
            0 if is_long_hold => 1,
            _ if is_long_hold && member == 1 => 4,
            // The fault may have stopped the background renewals.
            _ if was_disturbed && renews_itself && !self.trial.expects_handoff() => 2,
            _ => 0,
        };
        let held_until = Instant::now() + (self.ttl + MOMENT) * ttls;
        let is_done = || {
            (is_overtaken() || Instant::now() >= held_until) && self.may_release(member, progress)
        };
        loop {
            let is_last_turn = is_done();
            let intruder_mode = self.trial.cast.mode(Role::Rival);
            if !has_room(&self.modes(State::Holding), intruder_mode) {
                self.intrude().await;
            }
            if is_last_turn {
                break;
            } else if !within(self.ttl / 4, is_done).await && !renews_itself {
                renew(client).await;
            }
        }
        if is_overtaken() {
            // Most libraries only notice at their next renewal, so the history records only a belief that lasts.
            let deadline = Instant::now() + 2 * self.ttl + TIMEOUT + self.trial.response_timeout();
            while client.believes(grant).await {
                if Instant::now() > deadline {
                    return client.check(grant).await;
                }
                client.pause(100, 100).await;
            }
        }
    }

    /// `granted` is the progress of the fault when the member acquired the lock.
    fn may_release(&self, member: usize, granted: Progress) -> bool {
        let roles = self.trial.cast.roles;
        let other = self.trial.fault.filter(|it| it.member != member);
        let is_ready = other.is_none_or(|fault| match (self.progress.get(), self.trial.length) {
            (Progress::NoFault | Progress::Failed, _) | (Progress::Active, Length::LongFree) => {
                true
            }
            (Progress::Pending, _) => fault.call == Call::Wake,
            (Progress::Active, length) => length == Length::Short && granted == Progress::Pending,
            // What the disturbed member does next must not free this hold.
            (Progress::Healed(at), _) => {
                at.elapsed() > 2 * MOMENT
                    && self.members[fault.member].state.get() != State::Holding
            }
        });
        // A release would wake a waiter that has missed its turn to share the lock.
        let (held, wanted) = (self.modes(State::Holding), self.modes(State::Present));
        let awaits_sharer = roles[member].waits() && wanted.iter().any(|it| has_room(&held, *it));
        let mut members = roles.iter().zip(&self.members);
        let awaits_quitter =
            members.any(|(role, it)| *role == Role::Quitter && it.state.get() == State::Present);
        is_ready && (self.progress.get() == Progress::Active || !awaits_sharer && !awaits_quitter)
    }

    /// Tries to take the lock, and releases it at once. Only such a grant shows that a holder has lost the lock.
    pub(super) async fn intrude(&self) -> bool {
        let mut client = self.intruder.lock().await;
        // The kill of a member cancels its intrusion.
        if client.is_waiting() {
            client.crash().await;
        }
        let Acquired::Granted(grant) = self.request(&mut client, Role::Rival, Duration::ZERO).await
        else {
            return false;
        };
        self.confirm(&mut client, &grant).await;
        client.release_once(&grant).await;
        true
    }

    /// Records that a new holder believes in its grant, unless the lock may have moved on before the response arrived.
    async fn confirm(&self, client: &mut Client, grant: &Grant) {
        if self
            .grants
            .borrow()
            .iter()
            .filter(|it| it.1.end > grant.asked.into())
            .count()
            == 1
        {
            client.check(grant).await;
        }
    }

    /// Makes one attempt. Kills a client that blocks beyond its timeout, because some libraries wait forever.
    async fn request(&self, client: &mut Client, role: Role, wait: Duration) -> Acquired {
        let (lock, mode) = (self.lock.clone(), self.trial.cast.mode(role));
        let (requested, limit) = (Instant::now(), wait + client.timeout + TIMEOUT);
        let request = client.request(
            LockRequest { lock, mode },
            self.requested_ttl_ms,
            wait.as_millis() as u64,
        );
        let Ok(acquired) = timeout(limit, request).await else {
            client.crash().await;
            return Acquired::Pending;
        };
        if let Acquired::Granted(_) = acquired {
            self.grants
                .borrow_mut()
                .push((mode, requested..Instant::now()));
        }
        acquired
    }

    async fn call<T>(&self, member: usize, call: Call, work: impl Future<Output = T>) -> T {
        let is_disturbed =
            || self.fault_of(member).is_some() && self.progress.get() == Progress::Active;
        until(|| !is_disturbed()).await;
        self.members[member].call.set(Some(call));
        let result = work.await;
        self.pass(member, call, State::Present);
        until(|| !is_disturbed()).await;
        result
    }

    async fn idle(&self, member: usize, call: Call) {
        let is_target = self.fault_of(member).is_some_and(|it| it.call == call);
        self.call(
            member,
            call,
            until(|| !is_target || self.progress.get() != Progress::Pending),
        )
        .await;
    }

    /// Notes that a member is past a call, so that a fault for it or an earlier one can no longer hit.
    pub(super) fn pass(&self, member: usize, call: Call, state: State) {
        self.members[member].call.set(None);
        self.members[member].state.update(|it| it.max(state));
        let is_missed = self.fault_of(member).is_some_and(|it| it.call <= call);
        if is_missed && self.progress.get() == Progress::Pending {
            self.progress.set(Progress::NoFault);
        }
    }

    async fn wait_for_arrivals(&self, members: usize) {
        until(|| {
            self.members[..members]
                .iter()
                .all(|it| it.state.get() != State::Absent)
        })
        .await;
    }

    pub(super) fn fault_of(&self, member: usize) -> Option<Fault> {
        self.trial.fault.filter(|it| it.member == member)
    }

    fn modes(&self, state: State) -> Vec<Mode> {
        let members = self.trial.cast.roles.iter().zip(&self.members);
        let members = members.filter(|(_, it)| it.state.get() == state);
        members
            .map(|(role, _)| self.trial.cast.mode(*role))
            .collect()
    }
}
