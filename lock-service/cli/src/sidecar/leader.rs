//! Tracks the leader of the election, and decides what the sidecar may report.
//!
//! While this candidate leads, the sidecar reports it as the leader until the local deadline, without asking the
//! cluster. Otherwise the sidecar reports the result of a linearizable read that began after the app's request. If
//! there is no such result, the leader is unknown.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use lock_client::{
    BootTime, CLOCK_RATE_DIFFERENCE_PERCENT, Election, Error, FencingToken, Leadership, LockValue,
    Loss, LossCause, Observation, Owner,
};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::arguments::SidecarArguments;
use super::contact::Contact;
use super::metrics;
use crate::exit::say;

/// How long a request of the app may wait for the cluster.
const READ_LIMIT: Duration = Duration::from_secs(2);
/// How often to check whether a deadline has passed.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The leader, as far as this sidecar knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Status {
    Leader(KnownLeader),
    /// The cluster reports that nobody leads.
    Nobody,
    /// The cluster reports a leader with this candidate's id, but this candidate does not lead. Either another
    /// sidecar has the same id, or a hook is still running, or the cluster has not noticed the end of our leadership.
    SameId,
    /// No read has succeeded in time. [`LeaderTracker::contact`] says why.
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct KnownLeader {
    pub(super) name: String,
    pub(super) token: FencingToken,
    pub(super) value: Option<LockValue>,
    /// Whether the leader is this candidate.
    pub(super) is_self: bool,
    /// When the leader was elected, on this machine's clock.
    since: BootTime,
}

impl KnownLeader {
    pub(super) fn age(&self) -> Duration {
        BootTime::now().saturating_since(self.since)
    }
}

struct OwnLeadership {
    leadership: Leadership,
    since: BootTime,
    is_announced: bool,
    /// It belongs to one leadership, so that a late request cannot end the next.
    resignation: Arc<Notify>,
}

pub(super) struct LeaderTracker {
    election: Election,
    id: Owner,
    value: Option<LockValue>,
    period: Duration,
    ttl: Duration,
    own: Mutex<Option<OwnLeadership>>,
    newest: Mutex<Option<Observation>>,
    /// The result of the last read. `None` until the first has ended.
    contact: Mutex<Option<Contact>>,
    /// Held while asking the cluster, so that concurrent callers share one read.
    reading: tokio::sync::Mutex<()>,
    changed: Notify,
    published: watch::Sender<Status>,
}

impl LeaderTracker {
    /// `period` is how often to read the leader if there are no events.
    pub(super) fn new(election: Election, arguments: &SidecarArguments, period: Duration) -> Self {
        Self {
            election,
            id: arguments.id.clone(),
            value: arguments.value.clone(),
            period,
            ttl: arguments.ttl,
            own: Mutex::new(None),
            newest: Mutex::new(None),
            contact: Mutex::new(None),
            reading: tokio::sync::Mutex::new(()),
            changed: Notify::new(),
            published: watch::Sender::new(Status::Unknown),
        }
    }

    /// Keeps the leadership, but does not report it before [`Self::announce`]. The result is notified by
    /// [`Self::request_resignation`].
    pub(super) fn hold(&self, leadership: Leadership) -> Arc<Notify> {
        let resignation = Arc::new(Notify::new());
        *self.own.lock() = Some(OwnLeadership {
            leadership,
            since: BootTime::now(),
            is_announced: false,
            resignation: Arc::clone(&resignation),
        });
        resignation
    }

    /// Asks the campaign to end the leadership, and returns its fencing token. A standby does nothing.
    pub(super) fn request_resignation(&self) -> Option<FencingToken> {
        let own = self.own.lock();
        let own = own.as_ref()?;
        let token = own.leadership.token().ok()?;
        own.resignation.notify_one();
        Some(token)
    }

    pub(super) fn announce(&self) {
        if let Some(own) = &mut *self.own.lock() {
            own.is_announced = true;
        }
        self.changed.notify_waiters();
    }

    /// Stops reporting that this candidate leads. Returns the leadership, so that the caller can resign.
    pub(super) fn step_down(&self) -> Option<Leadership> {
        let own = self.own.lock().take();
        self.changed.notify_waiters();
        own.map(|own| own.leadership)
    }

    /// The fencing token, if this candidate leads.
    pub(super) fn own_token(&self) -> Option<FencingToken> {
        let own = self.own.lock();
        let own = own.as_ref().filter(|own| own.is_announced)?;
        own.leadership.token().ok()
    }

    /// Why the lock of [`Self::hold`] is lost, if it is.
    pub(super) fn loss(&self) -> Option<(Loss, Option<LossCause>)> {
        let own = self.own.lock();
        let guard = own.as_ref()?.leadership.guard();
        Some((guard.check().err()?, guard.loss_cause()))
    }

    pub(super) fn contact(&self) -> Option<Contact> {
        self.contact.lock().clone()
    }

    /// Returns the known leader without asking the cluster. Ignores reads that were sent before `not_before`.
    fn status_since(&self, not_before: BootTime) -> Status {
        if let Some(own) = &*self.own.lock()
            && own.is_announced
            && let Ok(token) = own.leadership.token()
        {
            return Status::Leader(KnownLeader {
                name: self.id.to_string(),
                token,
                value: self.value.clone(),
                is_self: true,
                since: own.since,
            });
        }
        let newest = self.newest.lock();
        let Some(found) = newest.as_ref().filter(|found| found.sent >= not_before) else {
            return Status::Unknown;
        };
        let Some(leader) = &found.leader else {
            return Status::Nobody;
        };
        if leader.id.as_ref() == Some(&self.id) {
            return Status::SameId;
        }
        let drift = leader.remaining * CLOCK_RATE_DIFFERENCE_PERCENT / 100;
        if (found.sent + leader.remaining.saturating_sub(drift)).is_reached() {
            return Status::Unknown;
        }
        let since = found.sent.elapsed_since_boot().saturating_sub(leader.age);
        Status::Leader(KnownLeader {
            name: leader.id.as_ref().map(Owner::to_string).unwrap_or_default(),
            token: leader.token,
            value: leader.value.clone(),
            is_self: false,
            since: BootTime::since_boot(since),
        })
    }

    /// Returns the current leader. Asks the cluster, unless this candidate leads.
    pub(super) async fn current_status(&self) -> Status {
        let not_before = BootTime::now();
        match self.status_since(not_before) {
            Status::Unknown => {}
            known => return known,
        }
        // If the cluster does not answer in time, the leader stays unknown.
        let _ = tokio::time::timeout(READ_LIMIT, self.read(not_before)).await;
        self.status_since(not_before)
    }

    /// Asks the cluster, unless another caller has done so since `not_before`.
    async fn read(&self, not_before: BootTime) {
        let _reading = self.reading.lock().await;
        let fresh = |found: &Observation| found.sent >= not_before;
        if self.newest.lock().as_ref().is_some_and(fresh) {
            return;
        }
        let read = self.election.leader().await;
        self.record_contact(read.as_ref().err());
        if let Ok(found) = read {
            self.record(found);
        }
    }

    fn record_contact(&self, error: Option<&Error>) {
        let contact = Contact::after(error);
        let before = self.contact.lock().replace(contact.clone());
        metrics::set_contact(&contact);
        if let Some(news) = contact.news_since(before.as_ref()) {
            say(news);
        }
    }

    fn record(&self, found: Observation) {
        let mut newest = self.newest.lock();
        let is_older = |newest: &Observation| newest.sent <= found.sent;
        if newest.as_ref().is_none_or(is_older) {
            *newest = Some(found);
            self.changed.notify_waiters();
        }
    }

    pub(super) async fn observe(self: Arc<Self>) {
        let mut observations = std::pin::pin!(self.election.observe(self.period));
        // After an outage or a restart, our own old lease can look like another candidate with our id. Nobody renews
        // the old lease, so it ends after its TTL, or after two TTLs if the cluster gets a new leader meanwhile.
        let mut duplicate = DuplicateId::new(self.ttl * 2);
        while let Some(observation) = observations.next().await {
            self.record_contact(observation.as_ref().err());
            match observation {
                Ok(found) => {
                    let leader = found.leader.as_ref();
                    let has_namesake = leader.is_some_and(|leader| {
                        leader.has_namesake && leader.id == Some(self.id.clone())
                    });
                    if duplicate.should_report(has_namesake, found.sent) {
                        say(format_args!(
                            "two candidates have the id \"{}\": give every sidecar its own --id",
                            self.id
                        ));
                    }
                    self.record(found);
                }
                // Leases do not expire during an outage, so start measuring the time again.
                Err(_) => duplicate.since = None,
            }
        }
    }

    pub(super) async fn publish(self: Arc<Self>) {
        // Accept a read from two periods ago, so that one failed read does not make the leader unknown.
        let max_read_age = self.period * 2 + READ_LIMIT;
        let mut newest_token = None;
        loop {
            let changed = self.changed.notified();
            let now = BootTime::now().elapsed_since_boot();
            let status = self.status_since(BootTime::since_boot(now.saturating_sub(max_read_age)));
            if !is_same(&self.published.borrow(), &status) {
                if let Status::Leader(leader) = &status
                    && !leader.is_self
                {
                    let KnownLeader { name, token, .. } = leader;
                    say(format_args!(
                        "\"{name}\" is the leader, fencing token {token}"
                    ));
                }
                if let Status::Leader(leader) = &status
                    && newest_token.replace(leader.token) != Some(leader.token)
                {
                    metrics::record_new_leader(leader.token);
                }
                self.published.send_replace(status);
            }
            let _ = tokio::time::timeout(CHECK_INTERVAL, changed).await;
        }
    }

    pub(super) fn published(&self) -> watch::Receiver<Status> {
        self.published.subscribe()
    }
}

/// Detects another candidate that has the same id as this candidate.
struct DuplicateId {
    /// How long our own old lease can exist and look like such a candidate.
    old_lease_time: Duration,
    since: Option<BootTime>,
    is_reported: bool,
}

impl DuplicateId {
    fn new(old_lease_time: Duration) -> Self {
        Self {
            old_lease_time,
            since: None,
            is_reported: false,
        }
    }

    /// Returns true once, when the duplicate has existed longer than an old lease can. `at` is the time of the read.
    fn should_report(&mut self, is_there: bool, at: BootTime) -> bool {
        if !is_there {
            *self = Self::new(self.old_lease_time);
            return false;
        }
        let since = *self.since.get_or_insert(at);
        let is_other = at.saturating_since(since) > self.old_lease_time;
        is_other && !std::mem::replace(&mut self.is_reported, true)
    }
}

/// Whether two statuses name the same leader. Ignores the age, because it differs a little between reads.
fn is_same(one: &Status, other: &Status) -> bool {
    match (one, other) {
        (Status::Leader(one), Status::Leader(other)) => {
            (one.token, one.is_self, &one.value) == (other.token, other.is_self, &other.value)
        }
        (one, other) => one == other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_id_is_reported_once_it_outlives_an_old_lease() {
        let at = |seconds| BootTime::since_boot(Duration::from_secs(seconds));
        let mut duplicate = DuplicateId::new(Duration::from_secs(30));
        for (is_there, seconds, expected) in [
            (true, 100, false),
            (true, 130, false),
            (false, 131, false),
            (true, 140, false),
            (true, 171, true),
            (true, 172, false),
        ] {
            let is_reported = duplicate.should_report(is_there, at(seconds));
            assert_eq!(is_reported, expected, "{seconds}");
        }
    }
}
