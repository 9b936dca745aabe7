//! Tracks the leader of the election, and decides what the sidecar may report.
//!
//! If this candidate leads, the sidecar reports that until the local deadline, by the clock. About other
//! leaders it reports the result of a linearizable read that began after the question. Without either, the
//! leader is unknown.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use lock_client::{
    BootTime, CLOCK_RATE_DIFFERENCE_PERCENT, Election, FencingToken, Leadership, LockValue,
    Observation, Owner,
};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::arguments::SidecarArguments;
use crate::exit::say;

/// How long an answer may wait for the cluster.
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
    /// sidecar has the same id, or the cluster has not noticed the end of our leadership.
    SameId,
    /// The cluster does not answer.
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct KnownLeader {
    pub(super) name: String,
    pub(super) token: FencingToken,
    pub(super) value: Option<LockValue>,
    /// Whether it is this candidate.
    pub(super) is_self: bool,
    /// When the leader was elected, on this machine's clock.
    since: BootTime,
}

impl KnownLeader {
    pub(super) fn age(&self) -> Duration {
        BootTime::now().saturating_since(self.since)
    }
}

/// This candidate's own leadership.
struct Own {
    leadership: Leadership,
    since: BootTime,
}

pub(super) struct LeaderTracker {
    election: Election,
    id: Owner,
    value: Option<LockValue>,
    max_age: Duration,
    period: Duration,
    ttl: Duration,
    own: Mutex<Option<Own>>,
    newest: Mutex<Option<Observation>>,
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
            max_age: arguments.max_age,
            period,
            ttl: arguments.ttl,
            own: Mutex::new(None),
            newest: Mutex::new(None),
            reading: tokio::sync::Mutex::new(()),
            changed: Notify::new(),
            published: watch::Sender::new(Status::Unknown),
        }
    }

    pub(super) fn begin_leading(&self, leadership: Leadership) {
        let since = BootTime::now();
        *self.own.lock() = Some(Own { leadership, since });
        self.changed.notify_waiters();
    }

    /// From now on, nobody is told that this candidate leads.
    pub(super) fn step_down(&self) -> Option<Leadership> {
        let own = self.own.lock().take();
        self.changed.notify_waiters();
        own.map(|own| own.leadership)
    }

    pub(super) fn is_leader(&self) -> bool {
        let own = self.own.lock();
        own.as_ref().is_some_and(|own| own.leadership.is_leader())
    }

    /// The leader without asking the cluster. Ignores reads that were sent before `not_before`.
    fn status_since(&self, not_before: BootTime) -> Status {
        if let Some(own) = &*self.own.lock()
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
        let rates = leader.remaining * CLOCK_RATE_DIFFERENCE_PERCENT / 100;
        if (found.sent + leader.remaining.saturating_sub(rates)).is_reached() {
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

    /// The leader at this moment. Asks the cluster unless this candidate leads, or the last read is recent enough.
    pub(super) async fn current_status(&self) -> Status {
        let now = BootTime::now().elapsed_since_boot();
        let not_before = BootTime::since_boot(now.saturating_sub(self.max_age));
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
        if let Ok(found) = self.election.leader().await {
            self.record(found);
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
        let mut succeeded = true;
        // After an outage or a restart, the other candidate can be our own old lease. Nobody renews that, so it ends
        // after its TTL, or after twice that if the cluster gets a new leader meanwhile.
        let mut namesake = Namesake::new(self.ttl * 2);
        while let Some(observation) = observations.next().await {
            let had_succeeded = std::mem::replace(&mut succeeded, observation.is_ok());
            match observation {
                Ok(found) => {
                    if !had_succeeded {
                        say("the cluster answers again");
                    }
                    let leader = found.leader.as_ref();
                    let has_namesake = leader.is_some_and(|leader| {
                        leader.has_namesake && leader.id == Some(self.id.clone())
                    });
                    if namesake.is_news(has_namesake, found.sent) {
                        say(format_args!(
                            "two candidates have the id \"{}\": give every sidecar its own --id",
                            self.id
                        ));
                    }
                    self.record(found);
                }
                Err(error) => {
                    // Leases do not expire during an outage.
                    namesake.since = None;
                    if had_succeeded {
                        say(format_args!("cannot read who leads: {error}. Retrying."));
                    }
                }
            }
        }
    }

    pub(super) async fn publish(self: Arc<Self>) {
        // One failed read does not make the leader unknown.
        let patience = self.period * 2 + READ_LIMIT;
        loop {
            let changed = self.changed.notified();
            let now = BootTime::now().elapsed_since_boot();
            let status = self.status_since(BootTime::since_boot(now.saturating_sub(patience)));
            if !is_same(&self.published.borrow(), &status) {
                if let Status::Leader(leader) = &status
                    && !leader.is_self
                {
                    let KnownLeader { name, token, .. } = leader;
                    say(format_args!("\"{name}\" leads, fencing token {token}"));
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

/// Another candidate with the same id.
struct Namesake {
    /// How long our own old lease can look like one.
    patience: Duration,
    since: Option<BootTime>,
    is_reported: bool,
}

impl Namesake {
    fn new(patience: Duration) -> Self {
        Self {
            patience,
            since: None,
            is_reported: false,
        }
    }

    /// Whether to report the namesake, which happens once. `at` is when the cluster was asked.
    fn is_news(&mut self, is_there: bool, at: BootTime) -> bool {
        if !is_there {
            *self = Self::new(self.patience);
            return false;
        }
        let since = *self.since.get_or_insert(at);
        let is_other = at.saturating_since(since) > self.patience;
        is_other && !std::mem::replace(&mut self.is_reported, true)
    }
}

/// Whether both name the same leader. The computed age differs a little between reads.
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
    fn is_news_reports_a_namesake_once_it_outlives_an_old_lease() {
        let at = |seconds| BootTime::since_boot(Duration::from_secs(seconds));
        let mut namesake = Namesake::new(Duration::from_secs(30));
        for (is_there, seconds, is_news) in [
            (true, 100, false),
            (true, 130, false),
            (false, 131, false),
            (true, 140, false),
            (true, 171, true),
            (true, 172, false),
        ] {
            let is_reported = namesake.is_news(is_there, at(seconds));
            assert_eq!(is_reported, is_news, "{seconds}");
        }
    }
}
