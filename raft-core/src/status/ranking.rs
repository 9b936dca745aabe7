//! The one rule that ranks the candidates for the leadership, in elections and in handovers. This module does no I/O.
//!
//! Each node ranks by its own view. The classes are coarse, so that the views nearly always agree. If they do not, an
//! election takes one more attempt.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{ClusterView, Sickness};
use crate::types::NodeId;

/// How well a voter would lead, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Standing {
    /// Nothing is known against it.
    Ready,
    /// Another voter is [much nearer](ClusterView::nearer_voter) to a majority, and would commit faster.
    Distant,
    /// It would reject ordinary proposals.
    LowOnSpace,
    /// It would accept no proposal until it has caught up. It is behind by this time, or by zero if that is unknown.
    Backlogged(Duration),
    Unhealthy,
}

impl ClusterView {
    pub(crate) fn standing(&self, node: NodeId) -> Standing {
        let Some(report) = self.reports.get(&node) else {
            // It keeps its turn, because the others may hear it.
            return Standing::Ready;
        };
        match (self.sickness(node), report.backlog) {
            (Some(Sickness::DiskHangs | Sickness::DropsLargePackets), _) => Standing::Unhealthy,
            (_, Some(backlog)) => Standing::Backlogged(backlog),
            (Some(Sickness::Behind | Sickness::Stuck), None) => {
                Standing::Backlogged(Duration::ZERO)
            }
            (Some(_), None) => Standing::Unhealthy,
            (None, None) if report.progress.low_on_space => Standing::LowOnSpace,
            (None, None) if self.nearer_voter(node).is_some() => Standing::Distant,
            (None, None) => Standing::Ready,
        }
    }

    /// Sorts these nodes, the best first. The lower id breaks a tie.
    pub(crate) fn rank(&self, nodes: impl IntoIterator<Item = NodeId>) -> Vec<(Standing, NodeId)> {
        let mut ranked = Vec::from_iter(nodes.into_iter().map(|it| (self.standing(it), it)));
        ranked.sort();
        ranked
    }

    /// The voters that respond and do not lead, the best first.
    pub(crate) fn candidates(&self) -> Vec<(Standing, NodeId)> {
        let mut voters = self.status.membership.goal();
        voters
            .retain(|it| self.reports.contains_key(it) && Some(*it) != self.status.progress.leader);
        self.rank(voters)
    }

    /// If `standing` is a backlog: the candidates that have none, or less than half of it.
    fn much_better_than(&self, standing: Standing) -> Vec<NodeId> {
        let Standing::Backlogged(backlog) = standing else {
            return Vec::new();
        };
        let is_better =
            |(standing, _): &(Standing, _)| *standing < Standing::Backlogged(backlog / 2);
        let better = self.candidates().into_iter().filter(is_better);
        better.map(|(_, voter)| voter).collect()
    }

    /// Whether `node` has a backlog, and another voter would be a much better leader.
    pub(crate) fn is_outranked(&self, node: NodeId) -> bool {
        !self.much_better_than(self.standing(node)).is_empty()
    }

    /// Whether a much better voter than `candidate`, whose log ends at `last_index`, has a long enough log to win.
    pub(crate) fn can_better_voter_win(
        &self,
        (standing, candidate): (Standing, NodeId),
        last_index: Option<u64>,
    ) -> bool {
        let logs = self.reports.iter();
        let mut logs =
            BTreeMap::from_iter(logs.map(|(node, it)| (*node, it.progress.last_log_index)));
        logs.insert(candidate, last_index);
        // The report of a leader that has just failed may still be in the view.
        logs.retain(|node, _| Some(*node) != self.status.progress.leader);
        self.much_better_than(standing).iter().any(|better| {
            let supporters = logs.iter().filter(|(_, last)| **last <= logs[better]);
            let supporters = BTreeSet::from_iter(supporters.map(|(node, _)| *node));
            self.status.membership.spare_voters(&supporters).is_some()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::view::tests::{of, view_of};

    fn backlog(view: &mut ClusterView, node: u64, seconds: u64) {
        let backlog = Duration::from_secs(seconds);
        view.reports.get_mut(&NodeId(node)).unwrap().backlog = Some(backlog);
    }

    fn make_distant(view: &mut ClusterView, far: u64) {
        for (node, report) in &mut view.reports {
            report.distance = Some(Duration::from_millis(if node.0 == far { 140 } else { 1 }));
        }
    }

    #[test]
    #[rustfmt::skip]
    fn backlog_counts_before_space_and_distance() {
        type Change = fn(&mut ClusterView);
        // The better one of the followers 2 and 3, and whether it is much better.
        let cases: [(&str, Change, u64, bool); _] = [
            ("equal", |_| {}, 2, false),
            ("distant", |it| make_distant(it, 2), 3, false),
            ("backlog", |it| backlog(it, 2, 20), 3, true),
            ("its own word", |it| of(it, 2).health.is_stuck = true, 3, true),
            ("backlog or distant", |it| { backlog(it, 2, 20); make_distant(it, 3) }, 3, true),
            ("no space or distant", |it| { of(it, 2).low_on_space = true; make_distant(it, 3) }, 3, false),
            ("similar backlogs", |it| { backlog(it, 2, 20); backlog(it, 3, 15) }, 3, false),
            ("smaller backlog", |it| { backlog(it, 2, 20); backlog(it, 3, 2) }, 3, true),
            ("backlog or hanging disk", |it| { backlog(it, 3, 20); backlog(it, 2, 4); of(it, 2).health.log_hangs = true }, 3, false),
            ("backlog or unreachable", |it| { backlog(it, 2, 20); it.reports.pop_last(); }, 2, false),
        ];
        for (case, change, best, is_much_better) in cases {
            let mut view = view_of(2);
            change(&mut view);
            assert_eq!(view.candidates()[0].1, NodeId(best), "{case}");
            assert_eq!(view.is_outranked(NodeId(2)), is_much_better, "{case}");
            assert!(!view.is_outranked(NodeId(3)), "{case}");
        }
    }

    #[test]
    fn better_voter_can_win_only_with_the_log_of_a_majority() {
        let slow = Standing::Backlogged(Duration::from_secs(20));
        let mut view = view_of(3);
        // The candidate has just returned.
        view.reports.remove(&NodeId(2));
        let can_win = |standing, last| view.can_better_voter_win((standing, NodeId(2)), Some(last));
        assert!(can_win(slow, 20));
        assert!(!can_win(slow, 21));
        assert!(!can_win(Standing::Distant, 20));
    }
}
