//! Measures each member's *backlog*: for how long a voter has had an entry applied that this member has not. This
//! module does no I/O.
//!
//! The backlog estimates how long the member would need before it could lead. A count of entries would not, because one
//! command can take a microsecond or a minute. Nor can a member time its own work: after a restart it has measured nothing,
//! and a machine on disk shows no progress within a batch. The comparison covers stored and missing entries alike, needs
//! only the applied index that every release reports, and ignores a command that is slow on all nodes.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::types::NodeId;

/// With four steps of the clock in a second, backlogs of up to five minutes can be told apart.
const MAX_MARKS: usize = 1_200;

#[derive(Debug, Default)]
pub(super) struct Backlogs {
    /// Runs only while there is a leader. Without one, no member can catch up.
    clock: Duration,
    /// The highest index that any voter had applied, and the time. Both rise.
    marks: VecDeque<(u64, Duration)>,
    /// What each member had applied at its last report, and the time of that report.
    members: BTreeMap<NodeId, (Option<u64>, Duration)>,
}

impl Backlogs {
    pub fn advance_clock(&mut self, by: Duration) {
        self.clock += by;
    }

    /// Records a report that is at most `age` old. A learner cannot lead, so nobody has to keep up with it.
    pub fn record(&mut self, node: NodeId, is_voter: bool, applied: Option<u64>, age: Duration) {
        let at = self.clock.saturating_sub(age);
        self.members.insert(node, (applied, at));
        let highest = self.marks.back().map(|(index, _)| *index);
        if let Some(index) = applied.filter(|_| is_voter && applied > highest) {
            self.marks.pop_back_if(|(_, at)| *at == self.clock);
            self.marks.push_back((index, self.clock));
            if self.marks.len() > MAX_MARKS {
                self.marks.pop_front();
            }
        }
    }

    /// Forgets entries beyond the leader's log. After a rollback of disks, a node may have applied such entries.
    pub fn forget_after(&mut self, last: Option<u64>) {
        while self
            .marks
            .pop_back_if(|(index, _)| Some(*index) > last)
            .is_some()
        {}
    }

    pub fn keep_members(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.members.retain(|node, _| is_member(*node));
    }

    /// The backlog of a member that does not respond keeps growing. So it is known when the member returns, even before
    /// its first report.
    pub fn of(&self, node: NodeId, is_responding: bool) -> Duration {
        let Some((applied, reported_at)) = self.members.get(&node) else {
            return Duration::ZERO;
        };
        let at = if is_responding {
            *reported_at
        } else {
            self.clock
        };
        let reached = (self.marks).partition_point(|(index, _)| Some(*index) <= *applied);
        let next = self.marks.get(reached);
        next.map_or(Duration::ZERO, |(_, since)| at.saturating_sub(*since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backlog_is_the_time_since_another_member_was_further() {
        // In each second, what the members 1 and 2 have applied, and then the backlog of member 2. It does not respond at 0.
        type Applied = &'static [(u64, u64)];
        let cases: [(&str, Applied, u64); _] = [
            ("idle", &[(5, 5), (5, 5), (5, 5)], 0),
            ("busy", &[(100, 90), (200, 190), (300, 290)], 0),
            ("one long batch", &[(5, 5), (9, 5), (9, 5), (9, 5)], 2),
            (
                "half as fast",
                &[(2, 1), (4, 2), (6, 3), (8, 4), (10, 5)],
                2,
            ),
            ("down", &[(5, 5), (6, 0), (7, 0), (7, 0)], 2),
            ("down in an idle cluster", &[(5, 5), (5, 0), (5, 0)], 0),
            ("just back", &[(5, 5), (6, 0), (7, 0), (7, 5)], 2),
            ("caught up", &[(5, 5), (6, 0), (7, 0), (7, 7)], 0),
        ];
        for (case, seconds, expected) in cases {
            let (mut backlogs, mut is_responding) = (Backlogs::default(), true);
            for (first, second) in seconds {
                backlogs.advance_clock(Duration::from_secs(1));
                backlogs.record(NodeId(1), true, Some(*first), Duration::ZERO);
                is_responding = *second > 0;
                if is_responding {
                    backlogs.record(NodeId(2), true, Some(*second), Duration::ZERO);
                }
            }
            let found = backlogs.of(NodeId(2), is_responding);
            assert_eq!(found.as_secs(), expected, "{case}");
            assert_eq!(backlogs.of(NodeId(1), true), Duration::ZERO, "{case}");
        }
    }

    #[test]
    fn nobody_has_to_keep_up_with_a_learner_or_with_lost_entries() {
        let second = Duration::from_secs(1);
        for (is_voter, last_of_leader, expected) in [(true, 9, 1), (false, 9, 0), (true, 5, 0)] {
            let mut backlogs = Backlogs::default();
            backlogs.record(NodeId(1), is_voter, Some(9), Duration::ZERO);
            backlogs.advance_clock(second);
            backlogs.record(NodeId(2), true, Some(5), Duration::ZERO);
            backlogs.forget_after(Some(last_of_leader));
            assert_eq!(backlogs.of(NodeId(2), true), expected * second);
        }
    }

    #[test]
    fn time_that_a_report_has_travelled_is_no_backlog() {
        let (mut backlogs, round_trip) = (Backlogs::default(), Duration::from_secs(2));
        backlogs.record(NodeId(1), true, Some(9), Duration::ZERO);
        backlogs.advance_clock(round_trip);
        backlogs.record(NodeId(2), true, Some(5), round_trip);
        assert_eq!(backlogs.of(NodeId(2), true), Duration::ZERO);
    }
}
