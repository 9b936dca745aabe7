//! Turns a requested membership change into a step for openraft, or rejects it. This module does no I/O.
//!
//! The rules protect the quorum: a majority of the voters must be alive and up to date after the change. This also
//! holds during the change, while the membership is *joint* (has both the old and the new voters).

use std::collections::{BTreeMap, BTreeSet};

use openraft::ChangeMembers;

use crate::membership::{
    CAUGHT_UP_ENTRIES, MAX_MEMBER_TEXT_BYTES, MemberField, Membership, MembershipChange,
    MembershipError, majority_of,
};
use crate::status::ranking::Standing;
use crate::status::{ClusterView, MemberStatus};
use crate::types::{Member, NodeId};

/// What the leader knows.
#[derive(Clone, Debug)]
pub(crate) struct LeaderView {
    pub me: NodeId,
    pub membership: Membership,
    /// How many entries each member lags behind, if it has answered.
    pub lag_entries: BTreeMap<NodeId, u64>,
    /// Members that the leader has heard from recently, itself included. Before a change, unhealthy ones are removed.
    pub heard: BTreeSet<NodeId>,
    /// How well each member would lead.
    pub standings: BTreeMap<NodeId, Standing>,
}

/// The change for openraft; `None` if there is nothing to change.
pub(super) type Step = Option<ChangeMembers<NodeId, Member>>;

impl LeaderView {
    pub fn new(view: &ClusterView) -> Self {
        let (me, members) = (view.status.node, view.status.members.iter());
        let heard = members.clone().filter(|member| member.heard == Some(true));
        let standing = |member: &MemberStatus| (member.node, view.standing(member.node));
        Self {
            me,
            heard: heard.map(|member| member.node).chain([me]).collect(),
            standings: members.clone().map(standing).collect(),
            lag_entries: members
                .filter_map(|member| Some((member.node, member.lag_entries?)))
                .collect(),
            membership: view.status.membership.clone(),
        }
    }

    pub fn plan(&self, change: &MembershipChange) -> Result<Step, MembershipError> {
        let membership = &self.membership;
        if !membership.committed {
            return Err(MembershipError::InProgress);
        }
        if membership.is_joint() {
            return if self.resumes_change(change) {
                self.finish()
            } else {
                Err(MembershipError::Interrupted)
            };
        }
        let voters = membership.goal();
        match change {
            MembershipChange::AddLearner { node, member } => {
                if membership.contains(*node) {
                    return Ok(None);
                }
                self.check_member(*node, member)?;
                let added = BTreeMap::from([(*node, member.clone())]);
                Ok(Some(ChangeMembers::AddNodes(added)))
            }
            MembershipChange::Promote { node } => {
                self.check_known(*node)?;
                if voters.contains(node) {
                    return Ok(None);
                }
                self.check_caught_up(*node)?;
                self.change_voters(&voters | &[*node].into())
            }
            MembershipChange::Remove { node } => {
                self.check_known(*node)?;
                if !voters.contains(node) {
                    return Ok(Some(ChangeMembers::RemoveNodes([*node].into())));
                }
                let rest = &voters - &[*node].into();
                if rest.is_empty() {
                    return Err(MembershipError::LastVoter { node: *node });
                }
                self.change_voters(rest)
            }
            MembershipChange::Replace { old, new } => {
                self.check_known(*new)?;
                if voters.contains(new) {
                    return if membership.contains(*old) {
                        Err(MembershipError::NotALearner { node: *new })
                    } else {
                        Ok(None)
                    };
                }
                self.check_known(*old)?;
                if !voters.contains(old) {
                    return Err(MembershipError::NotAVoter { node: *old });
                }
                self.check_caught_up(*new)?;
                let others = &voters - &[*old].into();
                self.change_voters(&others | &[*new].into())
            }
            MembershipChange::Update { node, member } => {
                self.check_known(*node)?;
                if membership.members.get(node) == Some(member) {
                    return Ok(None);
                }
                self.check_member(*node, member)?;
                let changed = BTreeMap::from([(*node, member.clone())]);
                Ok(Some(ChangeMembers::SetNodes(changed)))
            }
            MembershipChange::Finish => Ok(None),
        }
    }

    /// Chooses the next leader: `to`, or else the best voter, and of equals the one with the longest log. Fails if that node cannot lead now.
    pub fn successor(&self, to: Option<NodeId>) -> Result<NodeId, MembershipError> {
        if !self.membership.committed {
            return Err(MembershipError::InProgress);
        }
        if let Some(to) = to {
            self.check_known(to)?;
            if !self.membership.is_voter(to) {
                return Err(MembershipError::NotAVoter { node: to });
            }
            self.check_caught_up(to)?;
            return Ok(to);
        }
        let voters = self.membership.goal();
        let ready = |node: &NodeId| *node != self.me && self.check_caught_up(*node).is_ok();
        voters
            .into_iter()
            .filter(ready)
            .min_by_key(|node| (self.standings.get(node), self.lag_entries.get(node)))
            .ok_or(MembershipError::NoSuccessor)
    }

    /// Whether `change` asks for the same result as the change that was interrupted.
    fn resumes_change(&self, change: &MembershipChange) -> bool {
        let goal = self.membership.goal();
        match change {
            MembershipChange::Finish => true,
            MembershipChange::Promote { node } => goal.contains(node),
            MembershipChange::Remove { node } => {
                self.membership.is_voter(*node) && !goal.contains(node)
            }
            MembershipChange::Replace { old, new } => goal.contains(new) && !goal.contains(old),
            MembershipChange::AddLearner { .. } | MembershipChange::Update { .. } => false,
        }
    }

    fn finish(&self) -> Result<Step, MembershipError> {
        self.check_live(&self.membership.goal())?;
        // Adds no voter. openraft continues from the joint membership to its goal.
        Ok(Some(ChangeMembers::AddVoterIds(BTreeSet::new())))
    }

    fn change_voters(&self, voters: BTreeSet<NodeId>) -> Result<Step, MembershipError> {
        self.check_live(&voters)?;
        Ok(Some(ChangeMembers::ReplaceAllVoters(voters)))
    }

    fn check_live(&self, voters: &BTreeSet<NodeId>) -> Result<(), MembershipError> {
        let live = voters.intersection(&self.heard).count();
        let needed = majority_of(voters.len());
        if live < needed {
            return Err(MembershipError::QuorumLost {
                voters: voters.len(),
                live,
                needed,
            });
        }
        Ok(())
    }

    fn check_known(&self, node: NodeId) -> Result<(), MembershipError> {
        if self.membership.contains(node) {
            Ok(())
        } else {
            Err(MembershipError::UnknownMember { node })
        }
    }

    fn check_caught_up(&self, node: NodeId) -> Result<(), MembershipError> {
        if !self.heard.contains(&node) {
            return Err(MembershipError::Silent { node });
        }
        let lag_entries = self.lag_entries.get(&node).copied();
        if lag_entries.is_none_or(|lag| lag > CAUGHT_UP_ENTRIES) {
            return Err(MembershipError::Lagging {
                node,
                lag_entries,
                limit: CAUGHT_UP_ENTRIES,
            });
        }
        Ok(())
    }

    /// Checks that name and addresses are valid and unique.
    fn check_member(&self, node: NodeId, member: &Member) -> Result<(), MembershipError> {
        let fields = |member: &Member| {
            [
                (MemberField::Name, member.name.clone()),
                (MemberField::PeerAddress, member.peer_address.clone()),
                (MemberField::ServiceAddress, member.service_address.clone()),
            ]
        };
        for (field, value) in fields(member) {
            check_text(field, &value)?;
        }
        let members = self.membership.members.iter();
        for (other, theirs) in members.filter(|(other, _)| **other != node) {
            let node = *other;
            for ((field, value), (_, taken)) in fields(member).into_iter().zip(fields(theirs)) {
                if !value.is_empty() && value == taken {
                    return Err(MembershipError::Duplicate { field, value, node });
                }
            }
        }
        Ok(())
    }
}

fn check_text(field: MemberField, value: &str) -> Result<(), MembershipError> {
    let invalid = |why: &str| {
        Err(MembershipError::Invalid {
            field,
            why: format!("`{value}` {why}"),
        })
    };
    if field == MemberField::Name && value.is_empty() {
        return invalid("is empty");
    }
    if value.len() > MAX_MEMBER_TEXT_BYTES {
        return invalid(&format!("is longer than {MAX_MEMBER_TEXT_BYTES} bytes"));
    }
    if value.chars().any(char::is_control) {
        return invalid("holds a control character");
    }
    let is_address = || {
        let parts = value.rsplit_once(':');
        parts.is_some_and(|(host, port)| {
            !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0)
        })
    };
    if field == MemberField::PeerAddress && !is_address() {
        return invalid("is not HOST:PORT");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::MembershipVersion;

    /// Each line has a group, a change, and the expected plan. In a group, the learners follow `|`. A joint group has
    /// `>` between the old and the new voters. Node 1 leads. After a node, `x` means dead, `~` lags, `-` lags a little,
    /// `^` is distant, and `?` has not answered yet. `!` marks a membership that is not committed.
    const PLANS: &str = "
        # A learner that has caught up gets a vote.
        1 2 3 | 4         : promote 4   : ReplaceAllVoters 1 2 3 4
        1 2 3 | 4         : promote 2   : nothing
        1 2 3 | 4~        : promote 4   : Lagging 4 1001 1000
        1 2 3 | 4?        : promote 4   : Lagging 4 1000
        1 2 3 | 4x        : promote 4   : Silent 4
        # The living must be a majority of the voters after the change.
        1 2 3x | 4        : promote 4   : ReplaceAllVoters 1 2 3 4
        1 2x 3x | 4       : promote 4   : QuorumLost 4 2 3
        1 2 3x 4x | 5     : promote 5   : ReplaceAllVoters 1 2 3 4 5
        1 2 3             : remove 3    : ReplaceAllVoters 1 2
        1 2 3             : remove 1    : ReplaceAllVoters 2 3
        1 2 3x            : remove 3    : ReplaceAllVoters 1 2
        1 2 3x            : remove 2    : QuorumLost 2 1 2
        1 | 2             : remove 1    : LastVoter 1
        1 2x 3 | 4x       : remove 4    : RemoveNodes 4
        # A dead voter is replaced by a learner in one change.
        1 2 3x | 4        : replace 3 4 : ReplaceAllVoters 1 2 4
        1 2 3x | 4x       : replace 3 4 : Silent 4
        1 2 3 | 4 5       : replace 5 4 : NotAVoter 5
        1 2 3             : replace 3 2 : NotALearner 2
        1 2 4             : replace 3 4 : nothing
        1 2 3 | 4         : replace 2 9 : UnknownMember 9
        1 2 3 | 4         : replace 9 4 : UnknownMember 9
        1 2 3 | 4         : promote 9   : UnknownMember 9
        1 2 3 | 4         : remove 9    : UnknownMember 9
        # An interrupted change is finished by a call or by its repeat, and blocks all others.
        1 2 3 > 1 2 4 | 5 : finish      : AddVoterIds
        1 2 3 > 1 2 4 | 5 : replace 3 4 : AddVoterIds
        1 2 3 > 1 2 4 | 5 : promote 4   : AddVoterIds
        1 2 3 > 1 2 4 | 5 : remove 3    : AddVoterIds
        1 2 3 > 1 2 4 | 5 : promote 5   : Interrupted
        1 2 3 > 1 2 4 | 5 : remove 2    : Interrupted
        1 2 3 > 1 2 4 | 5 : replace 2 5 : Interrupted
        1 2x 3 > 1 2x 4x  : finish      : QuorumLost 3 1 2
        1 2 3 | 4 !       : finish      : InProgress
        1 2 3 | 4 !       : promote 4   : InProgress
        1 2 3 | 4 !       : successor   : InProgress
        # The successor of the leader is the best voter, and of equals the one with the longest log.
        1 2- 3^ | 4       : successor   : NodeId 2
        1 2x 3^ | 4       : successor   : NodeId 3
        1 2- 3 | 4        : successor   : NodeId 3
        1 2- 3 | 4        : successor 2 : NodeId 2
        1 2~ 3x           : successor   : NoSuccessor
        1 2 3 | 4         : successor 4 : NotAVoter 4
        1 2~ 3            : successor 2 : Lagging 2 1001 1000
        1 2 3x            : successor 3 : Silent 3";

    fn id(word: &str) -> NodeId {
        word.trim_end_matches(['x', '~', '-', '?', '^'])
            .parse()
            .unwrap()
    }

    fn member(node: NodeId) -> Member {
        Member {
            name: format!("n{}", node.0),
            peer_address: format!("host{}:7201", node.0),
            service_address: format!("host{}:7101", node.0),
        }
    }

    fn group(text: &str) -> LeaderView {
        let voters = text
            .split('|')
            .next()
            .unwrap()
            .split('>')
            .map(|set| set.split_whitespace().map(id).collect());
        let all = text
            .split([' ', '|', '>', '!'])
            .filter(|word| !word.is_empty());
        let answered = all.clone().filter(|word| !word.ends_with('?'));
        let alive = all.clone().filter(|word| !word.ends_with('x'));
        let lag = |word: &str| match word.chars().last() {
            Some('~') => CAUGHT_UP_ENTRIES + 1,
            Some('-') => 5,
            _ => 0,
        };
        let standing = |word: &str| match word.chars().last() {
            Some('^') => Standing::Distant,
            _ => Standing::Ready,
        };
        LeaderView {
            me: NodeId(1),
            standings: all.clone().map(|it| (id(it), standing(it))).collect(),
            lag_entries: answered.map(|word| (id(word), lag(word))).collect(),
            heard: alive.map(id).collect(),
            membership: Membership {
                version: Some(MembershipVersion { term: 1, index: 5 }),
                committed: !text.contains('!'),
                voters: voters.collect(),
                members: all.map(|word| (id(word), member(id(word)))).collect(),
            },
        }
    }

    fn change(text: &str) -> MembershipChange {
        let words: Vec<&str> = text.split_whitespace().collect();
        match words[..] {
            ["promote", node] => MembershipChange::Promote { node: id(node) },
            ["remove", node] => MembershipChange::Remove { node: id(node) },
            ["replace", old, new] => MembershipChange::Replace {
                old: id(old),
                new: id(new),
            },
            _ => MembershipChange::Finish,
        }
    }

    /// The name of the step, the successor or the error, and its numbers.
    fn plan(group: &LeaderView, text: &str) -> String {
        let planned = match text.strip_prefix("successor") {
            Some(to) => group
                .successor(to.trim().parse().ok())
                .map(|node| format!("NodeId {node}")),
            None => group
                .plan(&change(text))
                .map(|step| step.map_or("nothing".to_owned(), |step| format!("{step:?}"))),
        };
        let text = planned.unwrap_or_else(|error| format!("{error:?}"));
        let name = text.split(|c: char| !c.is_alphabetic()).take(1);
        let numbers = text.split(|c: char| !c.is_ascii_digit());
        let numbers = numbers.filter_map(|number| Some(number.parse::<u64>().ok()?.to_string()));
        let words = name.map(str::to_owned).chain(numbers);
        words.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn plan_needs_a_live_majority_that_has_caught_up() {
        let lines = PLANS.lines().map(str::trim);
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let parts: Vec<&str> = line.split(':').map(str::trim).collect();
            assert_eq!(plan(&group(parts[0]), parts[1]), parts[2], "{line}");
        }
    }

    #[test]
    fn plan_refuses_duplicate_and_invalid_members() {
        let (group, node) = (group("1 2 3"), NodeId(4));
        let add = |member| MembershipChange::AddLearner { node, member };
        let fresh = ChangeMembers::AddNodes([(node, member(node))].into());
        assert_eq!(group.plan(&add(member(node))), Ok(Some(fresh)));
        type Take = fn(&mut Member);
        let taken: [(MemberField, Take); 3] = [
            (MemberField::Name, |member| member.name = "n2".into()),
            (MemberField::PeerAddress, |member| {
                member.peer_address = "host2:7201".into();
            }),
            (MemberField::ServiceAddress, |member| {
                member.service_address = "host2:7101".into();
            }),
        ];
        for (expected, take) in taken {
            let mut member = member(node);
            take(&mut member);
            let refused = group.plan(&add(member));
            assert!(
                matches!(refused, Err(MembershipError::Duplicate { field, node: NodeId(2), .. })
                    if field == expected),
                "{expected}: {refused:?}"
            );
        }
        for address in ["", "host", "host:", ":1", "host:0", "host:70000", "a\n:1"] {
            let wrong = Member {
                peer_address: address.to_owned(),
                ..member(node)
            };
            let refused = group.plan(&add(wrong));
            assert!(
                matches!(refused, Err(MembershipError::Invalid { .. })),
                "{address}: {refused:?}"
            );
        }
    }

    #[test]
    fn plan_lets_a_member_keep_its_name_when_it_moves() {
        let (group, node) = (group("1 2 3"), NodeId(2));
        let moved = Member {
            peer_address: "elsewhere:7201".to_owned(),
            ..member(node)
        };
        let update = |node, member| group.plan(&MembershipChange::Update { node, member });
        let step = ChangeMembers::SetNodes([(node, moved.clone())].into());
        assert_eq!(update(node, moved), Ok(Some(step)));
        assert_eq!(update(node, member(node)), Ok(None));
        let unknown = MembershipError::UnknownMember { node: NodeId(9) };
        assert_eq!(update(NodeId(9), member(node)), Err(unknown));
    }
}
