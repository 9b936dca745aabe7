//! Remembers which nodes of the cluster work, and which leads. All calls of a client share this state, so only a few
//! calls try a node that has failed. This module reads no clock and sends nothing.

use std::time::Duration;

use crate::BootTime;

/// The pause between a node's failure and its first health check. The pause doubles up to [`LONGEST_PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
/// After so many replies of followers, the client looks for the leader. So a program that takes one lock and ends opens
/// no more connections.
const REPLIES_BEFORE_SEARCH: u32 = 3;
const SEARCH_PAUSE: Duration = Duration::from_secs(1);
pub(crate) const MIN_PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_PROBE_TIMEOUT: Duration = Duration::from_secs(8);
/// The slack shrinks by one second in this many seconds.
const SLACK_DECAY: u32 = 4;

#[derive(Debug)]
pub(crate) struct Nodes {
    /// When [`Self::slack`] reaches zero.
    slack_ends_at: BootTime,
    /// When any node last served a request.
    pub(crate) served_at: BootTime,
    /// How long the nodes usually take for a request that does not wait in a queue.
    pub(crate) usual_time: Duration,
    /// The number of the node that calls prefer: the last that has said that it leads.
    pub(crate) first: usize,
    /// The replies of followers since the last search for the leader.
    follower_replies: u32,
    next_search_at: BootTime,
    /// The failure of each node, or `None` if the node works.
    failures: Vec<Option<Failure>>,
}

#[derive(Debug, Clone)]
struct Failure {
    reason: String,
    /// The current pause between health checks. It ends at `check_at`.
    pause: Duration,
    check_at: BootTime,
}

impl Nodes {
    pub(crate) fn new(count: usize, first: usize, now: BootTime) -> Self {
        Self {
            slack_ends_at: now,
            served_at: now,
            usual_time: Duration::ZERO,
            first,
            follower_replies: 0,
            next_search_at: now,
            failures: vec![None; count],
        }
    }

    /// Chooses a node that is not in `asked`, and prefers nodes that work. Returns `None` if all nodes were asked.
    pub(crate) fn choose(&self, asked: &[usize]) -> Option<usize> {
        let count = self.failures.len();
        let order = (0..count).map(|distance| (self.first + distance) % count);
        let left = order.filter(|node| !asked.contains(node));
        // `min_by_key` returns the first node that works. If no node works, it returns the first node that is left.
        left.min_by_key(|node| self.failures[*node].is_some())
    }

    /// Records that a follower has answered a call. Returns whether the caller must look for the leader now.
    pub(crate) fn record_follower(&mut self, now: BootTime) -> bool {
        self.follower_replies = self.follower_replies.saturating_add(1);
        let is_due = self.follower_replies >= REPLIES_BEFORE_SEARCH && now >= self.next_search_at;
        if is_due {
            (self.follower_replies, self.next_search_at) = (0, now + SEARCH_PAUSE);
        }
        is_due
    }

    /// Extra time for probes and waits on a slow cluster, because moving the waits again and again would add load.
    pub(crate) fn slack(&self, now: BootTime) -> Duration {
        self.slack_ends_at.saturating_since(now) / SLACK_DECAY
    }

    /// Records the duration of a probe, whether it has succeeded or not.
    pub(crate) fn record_probe(&mut self, took: Duration, now: BootTime) {
        let needed = (3 * took).clamp(MIN_PROBE_TIMEOUT, MAX_PROBE_TIMEOUT) - MIN_PROBE_TIMEOUT;
        self.slack_ends_at = self.slack_ends_at.max(now + SLACK_DECAY * needed);
    }

    /// Records that the node works. Returns whether it had failed before.
    pub(crate) fn record_recovery(&mut self, node: usize) -> bool {
        self.failures[node].take().is_some()
    }

    /// Records that a node served a request. `time` is how long that took, or `None` for a request that can wait.
    pub(crate) fn record_answer(&mut self, now: BootTime, time: Option<Duration>) {
        self.served_at = self.served_at.max(now);
        if let Some(time) = time {
            self.usual_time = (7 * self.usual_time + time) / 8;
        }
    }

    /// Records that the node did not serve a request. Concurrent requests fail together, so a further failure only
    /// updates the reason, and does not lengthen the pause.
    pub(crate) fn record_failure(&mut self, node: usize, reason: String, now: BootTime) {
        let first = || Failure {
            reason: String::new(),
            pause: FIRST_PAUSE,
            check_at: now + FIRST_PAUSE,
        };
        self.failures[node].get_or_insert_with(first).reason = reason;
    }

    /// Returns a failed node whose health check is due. The caller must do the check, because this method does not
    /// return the node again before the next pause is over.
    pub(crate) fn take_due_check(&mut self, now: BootTime) -> Option<usize> {
        let (node, failure) =
            self.failures
                .iter_mut()
                .enumerate()
                .find_map(|(node, failure)| {
                    let failure = failure.as_mut().filter(|failure| failure.check_at <= now);
                    Some((node, failure?))
                })?;
        failure.pause = (2 * failure.pause).min(LONGEST_PAUSE);
        failure.check_at = now + failure.pause;
        Some(node)
    }

    pub(crate) fn failures(&self) -> impl Iterator<Item = (usize, &str)> {
        self.failures
            .iter()
            .enumerate()
            .filter_map(|(node, failure)| Some((node, failure.as_ref()?.reason.as_str())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> BootTime {
        BootTime::since_boot(Duration::from_millis(ms))
    }

    fn fail(nodes: &mut Nodes, node: usize, ms: u64) {
        nodes.record_failure(node, "gone".to_owned(), at(ms));
    }

    #[test]
    fn slack_follows_slow_probes_and_ends_without_further_probes() {
        let mut nodes = Nodes::new(3, 1, at(0));
        for (took_ms, slack_ms) in [(300, 0), (1_000, 2_000), (1, 2_000), (60_000, 7_000)] {
            nodes.record_probe(Duration::from_millis(took_ms), at(0));
            assert_eq!(nodes.slack(at(0)).as_millis(), slack_ms);
        }
        assert_eq!(nodes.slack(at(28_000)), Duration::ZERO);
    }

    #[test]
    fn choose_takes_failed_nodes_last() {
        let mut nodes = Nodes::new(3, 1, at(0));
        fail(&mut nodes, 1, 0);
        let mut asked = Vec::new();
        while let Some(next) = nodes.choose(&asked) {
            asked.push(next);
        }
        assert_eq!(asked, [2, 0, 1]);
    }

    #[test]
    fn calls_return_to_a_node_that_works_again() {
        let mut nodes = Nodes::new(2, 0, at(0));
        assert!(!nodes.record_recovery(0));
        fail(&mut nodes, 0, 0);
        assert_eq!(nodes.choose(&[]), Some(1));
        assert!(nodes.record_recovery(0));
        assert_eq!(nodes.choose(&[]), Some(0));
    }

    #[test]
    fn take_due_check_has_growing_pauses() {
        let mut nodes = Nodes::new(2, 0, at(0));
        assert_eq!(nodes.take_due_check(at(0)), None);
        fail(&mut nodes, 1, 0);
        let mut checks = Vec::new();
        for ms in (0..20_000).step_by(100) {
            fail(&mut nodes, 1, ms);
            if let Some(node) = nodes.take_due_check(at(ms)) {
                assert_eq!(node, 1);
                checks.push(ms);
            }
        }
        assert_eq!(checks, [500, 1_500, 3_500, 7_500, 12_500, 17_500]);
    }
}
