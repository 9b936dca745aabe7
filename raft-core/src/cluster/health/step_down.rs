//! Makes a leader give up its term if it is sick, or reaches only a minority.
//!
//! An ordinary transfer needs openraft's main loop, a commit, and a successor that has the whole log. A sick leader may
//! have none of them, so it falls silent instead. It is not elected again while the next leader works, because
//! followers reject candidates as long as they get heartbeats.

use std::time::Duration;

use tokio::time::Instant;

use crate::network::Silence;
use crate::status::{ClusterView, MemberStatus, Report, Sickness, Status};

/// After a silence in vain, the leader serves for at least this many times as long before it tries again.
const RETRY_FACTOR: u32 = 10;

pub(super) struct StepDown {
    silence: Silence,
    /// The term of the last silence, and when it began.
    last_attempt: Option<(u64, Instant)>,
}

impl StepDown {
    pub fn new(silence: Silence) -> Self {
        Self {
            silence,
            last_attempt: None,
        }
    }

    /// Falls silent for `duration`, unless that cannot help.
    pub fn consider(&mut self, sickness: Sickness, view: &ClusterView, duration: Duration) {
        let own = &view.status.progress;
        let term = own.term;
        if self.has_tried(term, RETRY_FACTOR * duration) || !view.can_others_take_over() {
            return;
        }
        // If a command takes long to apply, it does so on the next leader too.
        let is_ahead = |report: &Report| report.progress.applied_index > own.applied_index;
        if sickness == Sickness::Stuck && !view.reports.values().any(is_ahead) {
            return;
        }
        tracing::warn!(
            term,
            "this node gives up the leadership, because it {sickness}"
        );
        self.fall_silent(term, duration);
    }

    /// For a leader without a quorum. The voters that still hear it reject candidates, and the others may need their
    /// votes. So it is silent for `duration`, and then calls for as long, in case its quorum comes back.
    pub fn release_minority(&mut self, status: &Status, duration: Duration) {
        let is_loyal_voter = |it: &MemberStatus| {
            it.node != status.node && it.heard == Some(true) && status.membership.is_voter(it.node)
        };
        let term = status.progress.term;
        if status.members.iter().any(is_loyal_voter) && !self.has_tried(term, 2 * duration) {
            self.fall_silent(term, duration);
        }
    }

    fn has_tried(&self, term: u64, within: Duration) -> bool {
        self.last_attempt
            .is_some_and(|(tried_in, at)| tried_in == term && at.elapsed() < within)
    }

    fn fall_silent(&mut self, term: u64, duration: Duration) {
        self.silence.begin(term, duration);
        self.last_attempt = Some((term, Instant::now()));
    }
}
