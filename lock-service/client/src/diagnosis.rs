//! Finds out why no renewal was confirmed before the local deadline. Nothing here reads a clock, moves a deadline, or
//! decides that a lock is lost.

use std::time::Duration;

use crate::error::{join_failures, rejects_token};
use crate::{AttemptFailure, BootTime, Endpoint, Loss, Problem};

/// Why no renewal was confirmed before the local deadline. If several causes apply, the first in this list counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum LossCause {
    /// The last attempt to renew has failed because an access token or a certificate was rejected.
    Rejected,
    /// This process was paused, suspended or starved: its renewals ran late by a quarter of the TTL, or did not run.
    Paused,
    /// No node responded in time, or the cluster could not serve requests.
    Unreachable,
}

impl LossCause {
    /// The name in lower case, for example for the label of a metric.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Rejected => "rejected",
            Self::Paused => "paused",
            Self::Unreachable => "unreachable",
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct RenewalFailure {
    reason: String,
    is_rejected_credential: bool,
}

impl RenewalFailure {
    pub(crate) fn of_problem(problem: &Problem) -> Self {
        Self {
            reason: problem.to_string(),
            is_rejected_credential: rejects_token(problem),
        }
    }

    pub(crate) fn other(reason: String) -> Self {
        Self {
            reason,
            is_rejected_credential: false,
        }
    }
}

/// What has happened to a lease since its last confirmed renewal. Holders share it with the renewal loop, because after a
/// pause they can notice the deadline first.
#[derive(Debug)]
pub(crate) struct Diagnosis {
    ttl: Duration,
    /// Unless the process is paused, the loop looks at the lease by this time.
    expected_at: BootTime,
    longest_delay: Duration,
    has_attempted: bool,
    last_failure: Option<RenewalFailure>,
    /// The nodes whose last attempt has ended with a rejected credential.
    rejecting: Vec<Endpoint>,
    /// The first conclusion stays, so that all holders get the same.
    conclusion: Option<(LossCause, Loss)>,
}

impl Diagnosis {
    pub(crate) fn new(ttl: Duration, expected_at: BootTime) -> Self {
        Self {
            ttl,
            expected_at,
            longest_delay: Duration::ZERO,
            has_attempted: false,
            last_failure: None,
            rejecting: Vec::new(),
            conclusion: None,
        }
    }

    /// Records that the loop runs `now`, and is due again at `next`.
    pub(crate) fn record_run(&mut self, now: BootTime, next: BootTime) {
        self.longest_delay = self.delay(now);
        // After a slow response, the next renewal is overdue through no fault of this process.
        self.expected_at = next.max(now);
    }

    pub(crate) fn record_attempt(&mut self) {
        self.has_attempted = true;
    }

    pub(crate) fn record_failure(&mut self, failure: RenewalFailure) {
        if !failure.is_rejected_credential {
            self.rejecting.clear();
        }
        self.last_failure = Some(failure);
    }

    /// `failures` has the last failure of each node in one call, and ends with the newest. A node that is down does not
    /// hide that the others reject a credential, whichever was asked last.
    pub(crate) fn record_failed_attempt(&mut self, failures: &[AttemptFailure]) {
        let Some(newest) = failures.last() else {
            return;
        };
        let has_rejected = self.rejecting.contains(&newest.endpoint);
        if newest.is_rejected_credential() {
            if !has_rejected {
                self.rejecting.push(newest.endpoint.clone());
            }
            self.record_failure(RenewalFailure {
                reason: newest.to_string(),
                is_rejected_credential: true,
            });
        } else if has_rejected || self.rejecting.is_empty() {
            self.record_failure(RenewalFailure::other(join_failures(failures)));
        }
    }

    /// Returns the loss of a lease whose deadline has passed.
    pub(crate) fn conclude(&mut self, now: BootTime) -> Loss {
        let conclusion = self.conclusion.take().unwrap_or_else(|| self.explain(now));
        self.conclusion.insert(conclusion).1.clone()
    }

    /// `None` before [`Self::conclude`].
    pub(crate) fn cause(&self) -> Option<LossCause> {
        self.conclusion.as_ref().map(|(cause, _)| *cause)
    }

    fn delay(&self, now: BootTime) -> Duration {
        now.saturating_since(self.expected_at)
            .max(self.longest_delay)
    }

    fn explain(&self, now: BootTime) -> (LossCause, Loss) {
        let delay = self.delay(now);
        let (cause, text) = match &self.last_failure {
            Some(failure) if failure.is_rejected_credential => (
                LossCause::Rejected,
                format!("a credential was rejected ({})", failure.reason),
            ),
            _ if delay >= self.ttl / 4 || !self.has_attempted => (
                LossCause::Paused,
                format!("this process was paused for {:.1} s", delay.as_secs_f64()),
            ),
            failure => {
                let reason = failure.as_ref().map_or("no response", |it| &it.reason);
                let text = format!("the cluster was unreachable ({reason})");
                (LossCause::Unreachable, text)
            }
        };
        let last_failure = Some(text);
        (cause, Loss::NotRenewed { last_failure })
    }
}
