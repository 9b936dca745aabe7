//! Makes the verdict from the facts, without IO. It is in this crate because the command line calls it for old nodes.

use std::collections::BTreeMap;

use super::{Finding, StopVerdict, Verdict};
use crate::{ClusterResponse, END_EARLIER, MemberSickness, MemberView, NodeId, majority_of};

/// What the answering node knows, besides its view of the members.
#[derive(Debug, Clone, Default)]
pub struct NodeFacts {
    /// Why it would refuse an ordinary new lock before a proposal, or the lock table after it.
    pub refusal: Option<String>,
    /// Whether it has so many proposals in flight that it refuses new locks.
    pub is_overloaded: bool,
    /// The quotas that an access token has used up.
    pub used_up_quotas: Vec<&'static str>,
    /// Whether histories have used up their share of its memory, or those of one access token have.
    pub are_histories_full: bool,
    /// Why TLS keeps it from opening connections to a member.
    pub tls_errors: BTreeMap<NodeId, String>,
    /// The members that are slower than the time limits follow, with the milliseconds that their syncs take.
    pub slow_members: BTreeMap<NodeId, u64>,
    /// The cluster's model version and the node's, if the node's is newer.
    pub unfinished_upgrade: Option<(u32, u32)>,
    /// The TTL that survives the stop of a member, where the default TTL does not.
    pub needed_ttl_ms: BTreeMap<NodeId, u64>,
    /// The shortest TTL of a live lease. Only needed with `needed_ttl_ms`.
    pub shortest_ttl_ms: Option<u64>,
}

impl Verdict {
    #[doc(hidden)]
    pub fn new(cluster: &ClusterResponse, facts: &NodeFacts) -> Self {
        let mut members = Vec::from_iter(&cluster.members);
        members.sort_by_key(|member| &member.name);
        let voters = select(&members, |member| member.voter);
        let judge = Judge {
            cluster,
            facts,
            majority: majority_of(voters.len()),
            working: select(&voters, MemberView::is_working),
            voters,
            members,
        };
        let mut findings = judge.find_outages();
        // A restart is how a node gets more memory, so a full lock table keeps no member from stopping.
        let is_up = findings.is_empty();
        let refusal = facts.refusal.as_ref();
        findings.extend(refusal.map(|why| outage("locks", format!("refused: {why}"))));
        let can_grant = findings.is_empty();
        findings.extend(judge.find_troubled_members());
        findings.extend(judge.find_blocked_connections());
        findings.extend(judge.find_other_warnings());
        Self {
            can_grant,
            may_fail: judge.count_spare_voters() as u32,
            voters: judge.voters.len() as u32,
            working_voters: judge.working.len() as u32,
            findings,
            stops: judge
                .members
                .iter()
                .map(|member| judge.judge_stop(member, is_up))
                .collect(),
        }
    }
}

/// Whether a member may stop, and why.
enum MayStop {
    Yes(String),
    No(String),
}

struct Judge<'a> {
    cluster: &'a ClusterResponse,
    facts: &'a NodeFacts,
    /// Sorted by name, as are the next two.
    members: Vec<&'a MemberView>,
    voters: Vec<&'a MemberView>,
    working: Vec<&'a MemberView>,
    majority: usize,
}

impl Judge<'_> {
    /// Returns why the cluster commits no grants.
    fn find_outages(&self) -> Vec<Finding> {
        let (cluster, all, majority) = (self.cluster, self.voters.len(), self.majority);
        let answering = select(&self.voters, |voter| voter.reachable).len();
        let leader = cluster.leader.as_ref().map(|leader| leader.node_id);
        let has_leader = self
            .members
            .iter()
            .any(|it| it.reachable && Some(it.node_id) == leader);
        let lost = |count: usize, verb: &str| {
            let text = format!(
                "lost: {count} of {all} voters {verb}, {majority} are needed to grant or renew locks"
            );
            outage("quorum", text)
        };
        let mut outages = Vec::new();
        if answering < majority {
            outages.push(lost(answering, "answer"));
        } else if self.working.len() < majority && cluster.commits != Some(true) {
            outages.push(lost(self.working.len(), "work"));
        } else if !has_leader {
            outages.push(outage(
                "election",
                "running: no lock is granted or renewed until it ends",
            ));
        }
        if cluster.commits == Some(false) {
            let text = "NO: a test found that the cluster commits nothing, so no lock is granted or renewed";
            outages.push(outage("commits", text));
        }
        if outages.is_empty() && self.working.iter().all(|voter| voter.low_on_space) {
            outages.push(outage(
                "locks",
                "refused: no voter that works has enough disk space",
            ));
        }
        outages
    }

    fn find_troubled_members(&self) -> Vec<Finding> {
        let mut found = Vec::new();
        // The list of members shows those that do not answer.
        for member in select(&self.members, |it| it.reachable || it.diverged) {
            found.extend(describe_trouble(member).map(|text| warning("sick", text, &[member])));
        }
        for member in &self.members {
            let name = &member.name;
            let text = match self.facts.slow_members.get(&member.node_id) {
                None => continue,
                Some(sync_ms @ 1_000..) => format!(
                    "{name} has a very slow disk: a sync takes {sync_ms} ms. Repair or replace it"
                ),
                Some(_) => format!(
                    "{name} measures very slow round trips to other members. Check the network"
                ),
            };
            found.push(warning("slow", text, &[member]));
        }
        let slow = select(&self.voters, |it| it.needed_election_timeout_ms.is_some());
        if let Some(needed_ms) = slow
            .iter()
            .filter_map(|it| it.needed_election_timeout_ms)
            .max()
        {
            let text = format!(
                "the network or the disks are too slow for the election timeout of {}: raise election_timeout_ms to \
                 {needed_ms} on all nodes, until they are fast again",
                names(&slow, ", ")
            );
            found.push(warning("timing", text, &slow));
        }
        let full = select(&self.members, |member| member.low_on_space);
        if !full.is_empty() {
            let text = format!(
                "nearly full: {}. When no voter has space, new locks are refused",
                names(&full, ", ")
            );
            found.push(warning("disk", text, &full));
        }
        found
    }

    fn find_blocked_connections(&self) -> Vec<Finding> {
        let mut found = Vec::new();
        let asked = select(&self.members, |it| it.node_id == self.cluster.answered_by);
        for to in &self.members {
            if let Some(why) = self.facts.tls_errors.get(&to.node_id) {
                let text = format!(
                    "{} cannot open connections to {}: {why}. `palisade status --details` shows the certificates",
                    names(&asked, ""),
                    to.name
                );
                found.push(warning("tls", text, &[&asked[..], &[to]].concat()));
            }
        }
        let members = select(&self.members, |it| {
            it.reachable && !self.facts.tls_errors.contains_key(&it.node_id)
        });
        for (place, to) in members.iter().enumerate() {
            let (name, address) = (&to.name, &to.peer_address);
            let one_way = select(&members, |from| {
                cannot_connect(from, to) && !cannot_connect(to, from)
            });
            if !one_way.is_empty() {
                let text = format!(
                    "{} cannot open connections to {name} ({address}), though {name} can in the other direction: a \
                     firewall may block this port",
                    names(&one_way, " and ")
                );
                found.push(warning("network", text, &[&one_way[..], &[to]].concat()));
            }
            for other in select(&members[..place], |other| !can_talk(to, other)) {
                let text = format!(
                    "{} ({}) and {name} ({address}) cannot reach each other",
                    other.name, other.peer_address
                );
                found.push(warning("network", text, &[other, to]));
            }
        }
        found
    }

    fn find_other_warnings(&self) -> impl Iterator<Item = Finding> {
        let joint = self.cluster.joint.then(|| {
            "changing; if this does not end, the change was interrupted: run `palisade members finish-change`".to_owned()
        });
        let restored = self.cluster.held_back_ms.map(|ms| {
            format!(
                "none for another {}: the cluster was restored from a backup, and locks granted after the backup may \
                 still be held. {END_EARLIER}",
                rounded_up(ms)
            )
        });
        let overloaded = self.facts.is_overloaded.then(|| {
            "too high: too many requests are in flight, so some new locks are refused".to_owned()
        });
        let quotas = &self.facts.used_up_quotas;
        let quota = (!quotas.is_empty()).then(|| {
            format!(
                "used up: an access token is refused because of its {}. `palisade quota` shows what each one uses",
                quotas.join(" and ")
            )
        });
        let histories = self.facts.are_histories_full.then(|| {
            "full: new jobs are refused. `palisade forget --prefix PREFIX --older-than AGE` makes room".to_owned()
        });
        let upgrade = self.facts.unfinished_upgrade.map(|(used, known)| {
            format!(
                "not finished: the cluster uses model version {used}, and this node knows {known}. When all nodes are \
                 upgraded, run `palisade members finish-upgrade`"
            )
        });
        [
            ("voters", joint),
            ("grants", restored),
            ("load", overloaded),
            ("quota", quota),
            ("histories", histories),
            ("upgrade", upgrade),
        ]
        .into_iter()
        .filter_map(|(topic, text)| Some(warning(topic, text?, &[])))
    }

    /// Whichever voters fail, one must be left that reaches a majority. Open connections do not count, because a new
    /// leader needs new ones.
    fn count_spare_voters(&self) -> usize {
        let survives = |failures: &usize| {
            let is_candidate = |voter: &MemberView| {
                count_reached(voter, &self.working) >= self.majority + failures
            };
            select(&self.working, is_candidate).len() > *failures
        };
        let by_number = self.cluster.may_fail.unwrap_or(0) as usize;
        (1..=by_number).take_while(survives).count()
    }

    fn judge_stop(&self, member: &MemberView, is_up: bool) -> StopVerdict {
        let (may_stop, reason) = match self.may_stop(member, is_up) {
            MayStop::Yes(reason) => (true, reason),
            MayStop::No(reason) => (false, reason),
        };
        StopVerdict {
            node_id: member.node_id,
            may_stop,
            // A learner can become a voter while the caller waits.
            is_final: may_stop || self.members.len() <= 2,
            reason,
        }
    }

    fn may_stop(&self, member: &MemberView, is_up: bool) -> MayStop {
        let (name, all, majority) = (&member.name, self.voters.len(), self.majority);
        if !member.voter {
            return MayStop::Yes(format!("{name} is a learner, which has no vote"));
        }
        if member.sickness == Some(MemberSickness::DiskHangs) && !is_up {
            return MayStop::Yes(format!(
                "the cluster grants no locks now, and {name} has a disk that hangs"
            ));
        }
        let left = select(&self.working, |voter| voter.node_id != member.node_id);
        if let Some(obstacle) = self.find_obstacle(member, &left, is_up) {
            return MayStop::No(obstacle);
        }
        let enough = format!(
            "without {name}, {} of {all} voters work, and {majority} must",
            left.len()
        );
        self.judge_ttl(member, enough)
    }

    /// Returns why the working voters that are `left` would grant no locks without `member`.
    fn find_obstacle(
        &self,
        member: &MemberView,
        left: &[&MemberView],
        is_up: bool,
    ) -> Option<String> {
        let (name, all, majority) = (&member.name, self.voters.len(), self.majority);
        let obstacle = if all == 1 {
            format!(
                "{name} is the only voter, so no lock is granted or renewed while it is stopped"
            )
        } else if all == 2 {
            "a cluster of two voters needs both; add a third".to_owned()
        } else if self.cluster.joint {
            "the voters are changing; if this does not end, run `palisade members finish-change`"
                .to_owned()
        } else if left.len() < majority {
            let troubles = select(&self.voters, |voter| voter.node_id != member.node_id)
                .into_iter()
                .filter_map(describe_trouble);
            format!(
                "{majority} of {all} voters must work, and without {name} only {} would: {}",
                left.len(),
                Vec::from_iter(troubles).join("; ")
            )
        } else if !is_up {
            "the cluster grants no locks now; see `palisade status`".to_owned()
        } else if !left.iter().any(|it| count_reached(it, left) >= majority) {
            format!("without {name}, too few voters reach each other; see `palisade status`")
        } else if left.iter().all(|voter| voter.low_on_space) {
            format!("the disks of all voters except {name} are nearly full")
        } else {
            return None;
        };
        Some(obstacle)
    }

    /// Decides whether the leases survive the stop of `member`. `enough` says that the other voters suffice.
    fn judge_ttl(&self, member: &MemberView, enough: String) -> MayStop {
        let needed_ms = self.facts.needed_ttl_ms.get(&member.node_id);
        // The cluster does without a member that is down already.
        let Some(&needed_ms) = needed_ms.filter(|_| member.reachable) else {
            return MayStop::Yes(enough);
        };
        let slow = format!(
            "the other voters are so slow that the default TTL may not survive the stop of {}. It takes a TTL of at least {}",
            member.name,
            rounded_up(needed_ms)
        );
        match self.facts.shortest_ttl_ms {
            Some(ttl_ms) if ttl_ms < needed_ms => {
                MayStop::No(format!("{slow}, and a lease has {}", rounded_up(ttl_ms)))
            }
            _ => MayStop::Yes(format!("{enough}. But {slow}, which all leases have now")),
        }
    }
}

fn outage(topic: &str, text: impl Into<String>) -> Finding {
    Finding {
        stops_grants: true,
        ..warning(topic, text.into(), &[])
    }
}

fn warning(topic: &str, text: String, members: &[&MemberView]) -> Finding {
    Finding {
        topic: topic.to_owned(),
        text,
        stops_grants: false,
        members: members.iter().map(|member| member.node_id).collect(),
    }
}

fn select<'a>(
    members: &[&'a MemberView],
    is_wanted: impl Fn(&MemberView) -> bool,
) -> Vec<&'a MemberView> {
    members.iter().copied().filter(|it| is_wanted(it)).collect()
}

fn names(members: &[&MemberView], separator: &str) -> String {
    Vec::from_iter(members.iter().map(|member| member.name.as_str())).join(separator)
}

fn rounded_up(ms: u64) -> String {
    match ms.div_ceil(1_000) {
        seconds @ ..600 => format!("{seconds}s"),
        seconds => format!("{}m", seconds.div_ceil(60)),
    }
}

fn cannot_connect(from: &MemberView, to: &MemberView) -> bool {
    from.cannot_connect_to.contains(&to.node_id)
}

/// A connection in one direction is enough.
fn can_talk(one: &MemberView, other: &MemberView) -> bool {
    !cannot_connect(one, other) || !cannot_connect(other, one)
}

/// How many of `voters` can talk to `from`, itself included.
fn count_reached(from: &MemberView, voters: &[&MemberView]) -> usize {
    select(voters, |to| can_talk(from, to)).len()
}

/// Says why the cluster cannot rely on this member, and what to check. `None` if the member works.
fn describe_trouble(member: &MemberView) -> Option<String> {
    let trouble = match &member.sickness {
        _ if member.diverged => {
            "has stopped, because its data contradicts the cluster's: changes may be lost. See its log"
        }
        _ if !member.reachable => "does not answer",
        None => return None,
        Some(MemberSickness::DiskHangs) => "has a disk that hangs: a write does not end",
        Some(MemberSickness::DropsLargePackets) => {
            "has a network link that drops large packets: check its MTU"
        }
        Some(MemberSickness::CommitsNothing) => {
            "leads, but commits nothing: check whether the network drops large packets"
        }
        Some(MemberSickness::Behind) => {
            "has not stored the newest entries: unless it is catching up, check its disk and network"
        }
        Some(MemberSickness::Stuck) => "does not apply committed entries: see its log",
        Some(other) => return Some(format!("{} is sick: {other}", member.name)),
    };
    Some(format!("{} {trouble}", member.name))
}
