//! One view of all members: who answers, who works, and whom the others can do without. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::{Health, NodeProgress, Sickness, Status};
use crate::types::NodeId;

/// A voter is *much nearer* than another if twice its distance, plus this, is still less. Smaller differences may be jitter.
const DISTANCE_MARGIN: Duration = Duration::from_millis(15);

/// What a member has said about itself.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Report {
    /// Its progress and health.
    pub progress: NodeProgress,
    /// Its round trip to the nearest majority of the voters, which each commit takes while it leads. The fastest of
    /// the last few seconds counts, and so do voters that have become unreachable. `None` just after its start, and
    /// before 0.8.0.
    pub distance: Option<Duration>,
    /// When the report arrived.
    pub at: Instant,
    /// Set if it applies the log much later than another member: see `liveness::health::backlogs`.
    pub(crate) backlog: Option<Duration>,
}

/// What a node knows of all members at one moment. See [`RaftNode::view`](crate::RaftNode::view).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClusterView {
    /// What the node knows without asking.
    pub status: Status,
    /// The reports of the members that answer, the node itself included.
    pub reports: BTreeMap<NodeId, Report>,
}

impl ClusterView {
    pub(crate) fn new(
        status: Status,
        distance: Option<Duration>,
        mut reports: BTreeMap<NodeId, Report>,
        at: Instant,
    ) -> Self {
        reports.retain(|node, _| status.membership.contains(*node));
        let progress = status.progress.clone();
        reports.insert(
            status.node,
            Report {
                progress,
                distance,
                at,
                backlog: None,
            },
        );
        Self { status, reports }
    }

    fn leaders_report(&self) -> Option<&NodeProgress> {
        Some(&self.reports.get(&self.status.progress.leader?)?.progress)
    }

    /// The health that the leader has reported, with what it sees of each member.
    pub fn leaders_health(&self) -> Option<&Health> {
        self.leaders_report().map(|report| &report.health)
    }

    /// Whether the node's leader answers, and says that a quorum answers it.
    pub fn has_quorum(&self) -> bool {
        let report = self.leaders_report();
        report.is_some_and(|report| report.leader == self.status.progress.leader)
    }

    /// Why the cluster cannot rely on `node`, although it answers.
    pub fn sickness(&self, node: NodeId) -> Option<Sickness> {
        let unknown = Health::default();
        let leader = self.leaders_health().unwrap_or(&unknown);
        let progress = &self.reports.get(&node)?.progress;
        let backlog = if progress.committed_index > progress.applied_index {
            Sickness::Stuck
        } else {
            Sickness::Behind
        };
        let backlog = self.has_backlog(node).then_some(backlog);
        progress.sickness(node, leader).or(backlog)
    }

    pub(crate) fn has_backlog(&self, node: NodeId) -> bool {
        self.backlog(node).is_some()
    }

    pub(crate) fn backlog(&self, node: NodeId) -> Option<Duration> {
        self.reports.get(&node)?.backlog
    }

    /// The members that answer and are healthy.
    pub fn working(&self) -> BTreeSet<NodeId> {
        let answering = self.reports.keys().copied();
        answering
            .filter(|node| self.sickness(*node).is_none())
            .collect()
    }

    /// The election timeout to configure on all nodes, in milliseconds. `None` unless a majority of the voters
    /// [needs a longer one](crate::Health::needed_election_timeout_ms).
    pub fn needed_election_timeout_ms(&self) -> Option<u64> {
        let membership = &self.status.membership;
        let voters = self
            .reports
            .iter()
            .filter(|(node, _)| membership.is_voter(**node));
        let slow: BTreeMap<NodeId, u64> = voters
            .filter_map(|(node, it)| Some((*node, it.progress.health.needed_election_timeout_ms?)))
            .collect();
        membership.spare_voters(&slow.keys().copied().collect())?;
        slow.into_values().max()
    }

    /// The healthy voter with the shortest [`Report::distance`], if that is much shorter than the distance of `node`:
    /// less than half, with a margin of some milliseconds. The current leader is never the result.
    pub fn nearer_voter(&self, node: NodeId) -> Option<NodeId> {
        let distance = self.reports.get(&node)?.distance?;
        let can_take_over = |it: &NodeId| {
            self.status.membership.is_voter(*it) && Some(*it) != self.status.progress.leader
        };
        let candidates = self.working().into_iter().filter(can_take_over);
        let (shortest, nearest) = candidates
            .filter_map(|it| Some((self.reports[&it].distance?, it)))
            .min()?;
        (shortest < distance.saturating_sub(DISTANCE_MARGIN) / 2).then_some(nearest)
    }

    /// The sickness of the node that has this view, if the others can take over and would do better.
    pub(crate) fn step_down_reason(&self) -> Option<Sickness> {
        let (me, own) = (self.status.node, &self.status.progress);
        // If a command takes long to apply, it does so on the next leader too.
        let is_outrun = || self.has_backlog(me) && self.is_outranked(me);
        let would_help = |sickness: &Sickness| {
            self.can_others_take_over() && (*sickness != Sickness::Stuck || is_outrun())
        };
        own.health.sickness().filter(would_help)
    }

    /// Whether the other members can elect a leader and commit at once, without the node that has this view.
    fn can_others_take_over(&self) -> bool {
        let (membership, own) = (&self.status.membership, &self.status.progress);
        // A member that needs a snapshot would stall the next leader too, and each new leader would begin to send it again.
        let able: BTreeMap<NodeId, &NodeProgress> = self
            .reports
            .iter()
            .map(|(node, report)| (*node, &report.progress))
            .filter(|(node, _)| *node != self.status.node)
            .filter(|(_, report)| !report.health.log_hangs && !report.health.snapshot_hangs)
            .filter(|(_, report)| report.last_log_index >= own.purged_index)
            .collect();
        able.iter().any(|(candidate, its)| {
            let reached: BTreeSet<NodeId> = able
                .iter()
                .filter(|(node, theirs)| {
                    !its.cannot_connect_to.contains(node)
                        || !theirs.cannot_connect_to.contains(candidate)
                })
                .map(|(node, _)| *node)
                .collect();
            membership.is_voter(*candidate) && membership.spare_voters(&reached).is_some()
        })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::membership::Membership;
    use crate::status::ranking::Standing;
    use crate::status::{MemberHealth, Role};
    use crate::types::Member;

    /// A healthy follower of node 1.
    pub fn progress() -> NodeProgress {
        NodeProgress {
            role: Role::Follower,
            term: 1,
            leader: Some(NodeId(1)),
            last_log_index: Some(20),
            committed_index: Some(20),
            applied_index: Some(20),
            snapshot_index: None,
            purged_index: Some(10),
            low_on_space: false,
            cannot_connect_to: Vec::new(),
            health: Health::default(),
        }
    }

    /// The view of `node`, in a healthy cluster of the nodes 1 to 3.
    pub fn view_of(node: u64) -> ClusterView {
        let (nodes, at) = ([1, 2, 3].map(NodeId), Instant::now());
        let membership = Membership {
            version: None,
            committed: true,
            voters: vec![nodes.into()],
            members: nodes.map(|node| (node, Member::default())).into(),
        };
        let status = Status {
            node: NodeId(node),
            progress: progress(),
            members: Vec::new(),
            membership,
            failure: None,
        };
        let progress = progress();
        let report = Report {
            progress,
            distance: None,
            at,
            backlog: None,
        };
        ClusterView::new(
            status,
            None,
            nodes.map(|node| (node, report.clone())).into(),
            at,
        )
    }

    pub fn of(view: &mut ClusterView, node: u64) -> &mut NodeProgress {
        &mut view.reports.get_mut(&NodeId(node)).unwrap().progress
    }

    fn block(view: &mut ClusterView, from: u64, to: u64) {
        of(view, from).cannot_connect_to.push(NodeId(to));
    }

    #[test]
    fn view_of_the_leader_says_who_works_and_whether_the_others_can_take_over() {
        type Change = fn(&mut ClusterView);
        let is_behind: Change = |view| {
            of(view, 1).health.members.push(MemberHealth {
                node: NodeId(2),
                stored_index: Some(19),
                is_behind: true,
                drops_large_packets: false,
            });
        };
        let both_ways: Change = |view| {
            block(view, 2, 3);
            block(view, 3, 2);
        };
        let cases: [(&str, Change, &[u64], bool); 8] = [
            ("healthy", |_| {}, &[1, 2, 3], true),
            ("silent", |it| drop(it.reports.pop_last()), &[1, 2], false),
            (
                "hangs",
                |it| of(it, 2).health.log_hangs = true,
                &[1, 3],
                false,
            ),
            (
                "own disk",
                |it| of(it, 1).health.log_hangs = true,
                &[2, 3],
                true,
            ),
            (
                "purged",
                |it| of(it, 2).last_log_index = Some(9),
                &[1, 2, 3],
                false,
            ),
            ("behind", is_behind, &[1, 3], true),
            ("one way", |it| block(it, 2, 3), &[1, 2, 3], true),
            ("both ways", both_ways, &[1, 2, 3], false),
        ];
        for (case, change, working, can_take_over) in cases {
            let mut view = view_of(1);
            change(&mut view);
            let found: Vec<u64> = view.working().iter().map(|node| node.0).collect();
            assert_eq!(found, working, "{case}");
            assert_eq!(view.can_others_take_over(), can_take_over, "{case}");
        }
    }

    #[test]
    fn only_a_healthy_follower_that_is_much_nearer_makes_a_voter_distant() {
        // The distances of the nodes 1 to 3 in milliseconds, whether the disk of node 2 hangs, and the distant voters.
        let cases: [(_, _, &[u64]); _] = [
            ([Some(1), Some(1), Some(140)], false, &[3]),
            ([Some(1), Some(1), Some(140)], true, &[]),
            ([Some(1), None, Some(140)], false, &[]),
            ([Some(1), Some(1), Some(15)], false, &[]),
            ([Some(80), Some(80), Some(140)], false, &[]),
            ([Some(1), Some(140), Some(140)], false, &[]),
            ([Some(140), Some(1), Some(1)], false, &[]),
        ];
        for (distances, hangs, expected) in cases {
            let mut view = view_of(1);
            for (report, ms) in view.reports.values_mut().zip(distances) {
                report.distance = ms.map(Duration::from_millis);
            }
            of(&mut view, 2).health.log_hangs = hangs;
            let is_distant = |node: &u64| view.standing(NodeId(*node)) == Standing::Distant;
            let found = Vec::from_iter([2, 3].into_iter().filter(is_distant));
            assert_eq!(found, expected, "{distances:?} {hangs}");
        }
    }

    #[test]
    fn has_quorum_needs_the_word_of_the_leader() {
        let mut view = view_of(2);
        assert!(view.has_quorum());
        of(&mut view, 1).leader = None;
        assert!(!view.has_quorum());
        view.reports.pop_first();
        assert!(!view.has_quorum());
    }
}
