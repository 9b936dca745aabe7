//! The rules of the verdict.

use std::collections::{BTreeMap, BTreeSet};

use lock_api::{
    ClusterResponse, END_EARLIER, Finding, MemberSickness, MemberView, StopVerdict, Verdict,
    majority_of,
};

use super::facts::{CRASH_WINDOW_MS, MemberFacts, NodeFacts};

/// The topic of the finding about locks that only an administrator can free.
pub const BLOCKED_TOPIC: &str = "blocked";
/// As for the alert `PalisadeMemoryNearlyFull`.
const OLD_RUN_WARNING_RATIO: f64 = 0.7;
/// Clocks that differ by more than this make jobs look overdue, and let access tokens expire at the wrong time.
const CLOCK_TOLERANCE_MS: u64 = 60_000;

pub fn assess(cluster: &ClusterResponse, facts: &NodeFacts) -> Verdict {
    let mut members = Vec::from_iter(&cluster.members);
    members.sort_by_key(|member| &member.name);
    let voters = select(&members, |member| member.voter);
    let health = Health {
        cluster,
        facts,
        majority: majority_of(voters.len()),
        working: select(&voters, MemberView::is_working),
        voters,
        members,
    };
    let mut findings = health.find_outages();
    // A restart is how a node gets more memory, so a full lock table keeps no member from stopping.
    let is_up = findings.is_empty();
    let refusal = facts.refusal.as_ref();
    findings.extend(refusal.map(|why| outage("locks", format!("rejected: {why}"))));
    let can_grant = findings.is_empty();
    findings.extend(health.find_clones());
    findings.extend(health.find_troubled_members());
    findings.extend(health.find_crashes());
    findings.extend(health.find_problems_with_files());
    findings.extend(health.find_wrong_clocks());
    findings.extend(health.find_tls_errors());
    findings.extend(health.find_blocked_connections());
    findings.extend(health.find_distant_leader());
    findings.extend(health.find_open_members());
    findings.extend(health.find_failing_issuers());
    findings.extend(health.find_other_warnings());
    let mut verdict = Verdict::default();
    verdict.made_by = Some(cluster.answered_by);
    verdict.can_grant = can_grant;
    verdict.may_fail = health.count_spare_voters() as u32;
    verdict.voters = health.voters.len() as u32;
    verdict.working_voters = health.working.len() as u32;
    verdict.findings = findings;
    let stops = health.members.iter();
    verdict.stops = stops.map(|it| health.check_stop(it, is_up)).collect();
    verdict
}

/// Whether a member may stop, and why.
enum MayStop {
    Yes(String),
    No(String),
}

struct Health<'a> {
    cluster: &'a ClusterResponse,
    facts: &'a NodeFacts,
    /// Sorted by name, as are the next two.
    members: Vec<&'a MemberView>,
    voters: Vec<&'a MemberView>,
    working: Vec<&'a MemberView>,
    majority: usize,
}

impl Health<'_> {
    /// What a member has said about itself, if it still answers.
    fn facts_of(&self, member: &MemberView) -> Option<&MemberFacts> {
        self.facts
            .members
            .get(&member.node_id)
            .filter(|_| member.reachable)
    }

    fn select_by_facts(&self, is_wanted: impl Fn(&MemberFacts) -> bool) -> Vec<&MemberView> {
        select(&self.members, |it| {
            self.facts_of(it).is_some_and(&is_wanted)
        })
    }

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
                "lost: {count} of {all} voters {verb} (quorum is {majority}), so no lock is granted or renewed. If \
                 the others are permanently lost, see \"The last node\" in docs/operating/backup.md"
            );
            outage("quorum", text)
        };
        let replicating = select(&self.voters, |it| {
            it.is_working() || self.facts.replicating.contains(&it.node_id)
        });
        let has_stalled = |it: &&MemberView| {
            Some(it.node_id) == leader && it.sickness == Some(MemberSickness::CommitsNothing)
        };
        let mut outages = Vec::new();
        if answering < majority {
            outages.push(lost(answering, "are reachable"));
        } else if replicating.len() < majority && cluster.commits != Some(true) {
            outages.push(lost(self.working.len(), "are healthy"));
        } else if !has_leader {
            outages.push(outage(
                "election",
                "in progress: no lock is granted or renewed until a leader is elected",
            ));
        }
        if cluster.commits == Some(false) {
            let text = "NO: a test write showed that the cluster commits nothing, so no lock is granted or renewed";
            outages.push(outage("commits", text));
        } else if cluster.commits.is_none() && self.members.iter().any(has_stalled) {
            outages.push(outage(
                "commits",
                "NO: the leader commits nothing, so no lock is granted or renewed",
            ));
        }
        let has_space = replicating.iter().any(|voter| !voter.low_on_space);
        if outages.is_empty() && !replicating.is_empty() && !has_space {
            outages.push(outage(
                "locks",
                "rejected: no healthy voter has enough disk space",
            ));
        }
        outages
    }

    fn find_clones(&self) -> impl Iterator<Item = Finding> {
        let facts = self.members.iter().filter_map(|it| self.facts_of(it));
        let clones = BTreeSet::from_iter(facts.flat_map(|it| &it.clones));
        clones.into_iter().filter_map(|(id, host)| {
            let member = self.members.iter().find(|it| it.node_id == *id)?;
            let text = format!(
                "of {} ({}) connects from {}, and is rejected. Stop one copy: see \"A cloned machine\" in \
                 docs/operating/disk-snapshots.md",
                member.name,
                member.peer_address,
                host.map_or("an unknown address".to_owned(), |host| host.to_string())
            );
            Some(warning("clone", text, &[member]))
        })
    }

    fn find_troubled_members(&self) -> Vec<Finding> {
        let mut found = Vec::new();
        // The list of members shows those that do not answer, and crashes have a finding of their own.
        let listed = select(&self.members, |it| it.reachable || it.diverged);
        for member in select(&listed, |it| {
            it.sickness != Some(MemberSickness::KeepsCrashing)
        }) {
            found.extend(
                describe_trouble(member, self.facts).map(|text| warning("sick", text, &[member])),
            );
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
                "the network or the disks are too slow for the election timeout of {}: increase election_timeout_ms \
                 to {needed_ms} on all nodes, until they are fast again",
                names(&slow, ", ")
            );
            found.push(warning("timing", text, &slow));
        }
        let full = select(&self.members, |member| member.low_on_space);
        if !full.is_empty() {
            let text = format!(
                "nearly full: {}. When no voter has space, new locks are rejected",
                names(&full, ", ")
            );
            found.push(warning("disk", text, &full));
        }
        found
    }

    /// Also names a member that is down now, so that the finding lasts from one crash to the next.
    fn find_crashes(&self) -> impl Iterator<Item = Finding> {
        self.members.iter().filter_map(|member| {
            let facts = self.facts.members.get(&member.node_id).filter(|it| it.keeps_crashing())?;
            let text = format!(
                "{} keeps crashing: it has restarted {} times within {}. See its log, and whether it runs out of memory",
                member.name, facts.count_recent_crashes(), roughly(CRASH_WINDOW_MS)
            );
            Some(warning("crashes", text, &[member]))
        })
    }

    /// These members are healthy: they serve now, and their clients may well accept them.
    fn find_problems_with_files(&self) -> Vec<Finding> {
        // If no member's certificate has its advertised host, clients evidently connect by other names.
        let mut all = self.facts.members.values();
        let are_hosts_used = all.any(|it| it.certificate_has_host == Some(true));
        let mut found = Vec::new();
        for member in &self.members {
            let Some(facts) = self.facts_of(member) else {
                continue;
            };
            let mut warn = |topic, text: &str| {
                found.push(warning(topic, format!("{} {text}", member.name), &[member]));
            };
            if are_hosts_used && facts.certificate_has_host == Some(false) {
                warn(
                    "https",
                    "has a certificate that is not valid for the host in advertise_http, so clients may reject it",
                );
            }
            if facts.has_invalid_issuer {
                warn(
                    "https",
                    "has a CA in its certificate chain that has expired or is not valid yet, so clients may reject it. \
                     Replace that CA in http_cert, or remove it if it is a cross-signature",
                );
            }
            if let Some(check) = &facts.restart_obstacle {
                warn("files", &describe_restart_obstacle(check));
            }
        }
        found
    }

    /// The date of most members counts as right, whichever of them leads.
    fn find_wrong_clocks(&self) -> Vec<Finding> {
        let dates = self
            .members
            .iter()
            .filter_map(|it| Some((*it, self.facts_of(it)?.unix_ms)));
        let mut dates = Vec::from_iter(dates);
        dates.sort_by_key(|(_, date)| *date);
        let [(first, earliest), .., (last, latest)] = dates[..] else {
            return Vec::new();
        };
        let (all, (_, middle)) = (dates.len(), dates[dates.len() / 2]);
        dates.retain(|(_, date)| date.abs_diff(middle) > CLOCK_TOLERANCE_MS);
        if all - dates.len() < majority_of(all) {
            let text = format!(
                "{} is {} ahead of {}. Check the clocks on all nodes",
                last.name,
                roughly(latest - earliest),
                first.name
            );
            return vec![warning("clock", text, &[first, last])];
        }
        let describe = |(member, date): (&MemberView, u64)| {
            let text = format!(
                "{} is {} {} most nodes. Set its clock: fencing tokens, jobs and certificates depend on wall-clock \
                 time",
                member.name,
                roughly(date.abs_diff(middle)),
                if date > middle { "ahead of" } else { "behind" }
            );
            warning("clock", text, &[member])
        };
        dates.into_iter().map(describe).collect()
    }

    /// While a voter is missing, the nearer one may depend on it. And overload looks like distance.
    fn find_distant_leader(&self) -> Option<Finding> {
        let is_normal = self.working.len() == self.voters.len()
            && self.select_by_facts(|it| it.is_overloaded).is_empty();
        let (id, its_ms, leaders_ms) = self.facts.nearer_voter.filter(|_| is_normal)?;
        let nearer = self.voters.iter().find(|it| it.node_id == id)?;
        let name = &nearer.name;
        // The id needs no quotes in a shell.
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.:".contains(c);
        let member = if name.chars().all(is_plain) && !name.starts_with('-') {
            name.clone()
        } else {
            id.to_string()
        };
        let text = format!(
            "to a majority: {leaders_ms} ms from the leader, but {its_ms} ms from {name}. For faster locks, run \
             `palisade members transfer {member}`"
        );
        Some(warning("distance", text, &[nearer]))
    }

    fn find_open_members(&self) -> Option<Finding> {
        let [open, closed] = [false, true]
            .map(|wanted| self.select_by_facts(|it| it.requires_token == Some(wanted)));
        (!open.is_empty() && !closed.is_empty()).then(|| {
            let text = format!(
                "open: authentication is disabled on {}, but enabled on {}. Give all nodes the same auth_file",
                names(&open, " and "),
                names(&closed, " and ")
            );
            warning("access", text, &open)
        })
    }

    fn find_failing_issuers(&self) -> impl Iterator<Item = Finding> {
        let facts = self.members.iter().filter_map(|it| self.facts_of(it));
        let causes = BTreeMap::from_iter(facts.flat_map(|it| &it.failing_issuers));
        causes.into_iter().map(|(issuer, cause)| {
            let members = self.select_by_facts(|it| it.failing_issuers.contains_key(issuer));
            let text = format!(
                "{} cannot fetch the signing keys of {issuer}: {cause}. Tokens that are signed with a new key \
                 are rejected",
                names(&members, " and ")
            );
            warning("issuer", text, &members)
        })
    }

    fn tls_error(&self, from: &MemberView, to: &MemberView) -> Option<&str> {
        self.facts_of(from)?.blocked.get(&to.node_id)?.as_deref()
    }

    fn find_tls_errors(&self) -> impl Iterator<Item = Finding> {
        self.members.iter().filter_map(|to| {
            let from = select(&self.members, |from| self.tls_error(from, to).is_some());
            let why = self.tls_error(from.first()?, to)?;
            let text = format!(
                "{} cannot open connections to {}: {why}. `palisade status --details` shows the certificates",
                names(&from, " and "), to.name
            );
            Some(warning("tls", text, &[&from[..], &[to]].concat()))
        })
    }

    /// Whether `from` cannot connect, and TLS is not the reason. The reason can arrive later than the failure.
    fn is_network_at_fault(&self, from: &MemberView, to: &MemberView) -> bool {
        cannot_connect(from, to)
            && match self.facts_of(from) {
                Some(facts) => facts.blocked.get(&to.node_id) == Some(&None),
                None => self.members.iter().all(|it| {
                    self.tls_error(it, to)
                        .or(self.tls_error(it, from))
                        .is_none()
                }),
            }
    }

    /// Whether `to` runs, and the network lets neither member open connections to the other.
    fn is_link_cut(&self, from: &MemberView, to: &MemberView) -> bool {
        let is_silent = if to.reachable {
            self.is_network_at_fault(to, from)
        } else {
            let hearing = self.select_by_facts(|it| it.hears.contains(&to.node_id));
            !hearing.is_empty() && !hearing.contains(&from)
        };
        is_silent && self.is_network_at_fault(from, to)
    }

    fn find_blocked_connections(&self) -> Vec<Finding> {
        let (mut found, members) = (Vec::new(), &self.members);
        for (place, to) in members.iter().enumerate() {
            let (name, address) = (&to.name, &to.peer_address);
            let one_way = select(members, |from| {
                to.reachable && self.is_network_at_fault(from, to) && !cannot_connect(to, from)
            });
            if !one_way.is_empty() {
                let text = format!(
                    "{} cannot open connections to {name} ({address}), though {name} can in the other direction: a \
                     firewall may block this port",
                    names(&one_way, " and ")
                );
                found.push(warning("network", text, &[&one_way[..], &[to]].concat()));
            }
            for other in select(&members[..place], |other| {
                self.is_link_cut(to, other) || self.is_link_cut(other, to)
            }) {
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
            "changing; if this does not finish, the change was interrupted: run `palisade members finish-change`".to_owned()
        });
        let restored = self.cluster.held_back_ms.map(|ms| {
            format!(
                "none for another {}: the cluster was restored from a backup, and locks granted after the backup may \
                 still be held. {END_EARLIER}",
                rounded_up(ms)
            )
        });
        let overloaded = (!self.select_by_facts(|it| it.is_overloaded).is_empty()).then(|| {
            "too high: too many requests are in flight, so some new locks are rejected".to_owned()
        });
        let quotas = &self.facts.used_up_quotas;
        let quota = (!quotas.is_empty()).then(|| {
            format!(
                "exhausted: an access token has reached its {}. `palisade quota` shows what each one uses",
                quotas.join(" and ")
            )
        });
        let histories = self.facts.are_histories_full.then(|| {
            "full: new jobs are rejected. `palisade forget --prefix PREFIX --older-than AGE` makes room".to_owned()
        });
        let runs = (self.facts.old_run_ratio > OLD_RUN_WARNING_RATIO).then(|| {
            format!(
                "use {:.0}% of their memory, and at 100%, new runs are rejected. Lower the setting `run_retention_ms`, \
                 or give the nodes more memory",
                self.facts.old_run_ratio * 100.0
            )
        });
        let blocked = (self.facts.locks_blocked_forever > 0).then(|| {
            format!(
                "since a restore: {} of the locks had no TTL. After the wait, stop each holder, and free its lock with \
                 `palisade force-release NAME --now`",
                self.facts.locks_blocked_forever
            )
        });
        let upgrade = self.facts.unfinished_upgrade.map(|(used, known)| {
            format!(
                "not finished: the cluster uses model version {used}, and a node supports {known}. When all nodes are \
                 upgraded, run `palisade members finish-upgrade`"
            )
        });
        let tokens = self.facts.expiring_tokens.as_ref().map(|(count, date)| {
            let which = match count {
                1 => "an access token is".to_owned(),
                _ => format!("the first of {count} access tokens is"),
            };
            format!("expire: {which} valid only until {date}. Find it with `palisade token list`, and rotate or remove it")
        });
        [
            ("tokens", tokens),
            ("voters", joint),
            ("grants", restored),
            ("load", overloaded),
            ("quota", quota),
            ("histories", histories),
            ("runs", runs),
            (BLOCKED_TOPIC, blocked),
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

    fn check_stop(&self, member: &MemberView, is_up: bool) -> StopVerdict {
        let (may_stop, reason) = match self.may_stop(member, is_up) {
            MayStop::Yes(reason) => (true, reason),
            MayStop::No(reason) => (false, reason),
        };
        // A learner can become a voter while the caller waits.
        let is_final = may_stop || self.members.len() <= 2;
        StopVerdict::new(member.node_id, may_stop, reason, is_final)
    }

    fn may_stop(&self, member: &MemberView, is_up: bool) -> MayStop {
        let (name, all, majority) = (&member.name, self.voters.len(), self.majority);
        if let Some(check) = self
            .facts_of(member)
            .and_then(|it| it.restart_obstacle.as_ref())
        {
            return MayStop::No(format!("{name} {}", describe_restart_obstacle(check)));
        }
        if !member.voter {
            return MayStop::Yes(format!("{name} is a learner, which has no vote"));
        }
        if member.sickness == Some(MemberSickness::DiskHangs) && !is_up {
            return MayStop::Yes(format!(
                "the cluster grants no locks now, and {name} has a stalled disk"
            ));
        }
        let left = select(&self.working, |voter| voter.node_id != member.node_id);
        if let Some(obstacle) = self.find_obstacle(member, &left, is_up) {
            return MayStop::No(obstacle);
        }
        let enough = format!(
            "without {name}, {} of {all} voters are healthy (quorum is {majority})",
            left.len()
        );
        self.check_ttl(member, enough)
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
            "the voters are changing; if this does not finish, run `palisade members finish-change`"
                .to_owned()
        } else if left.len() < majority {
            let troubles = select(&self.voters, |voter| voter.node_id != member.node_id)
                .into_iter()
                .filter_map(|it| describe_trouble(it, self.facts));
            format!(
                "quorum is {majority} of {all} voters, and without {name} only {} would be healthy: {}",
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
    fn check_ttl(&self, member: &MemberView, enough: String) -> MayStop {
        let needed_ms = self.facts.needed_ttl_ms.get(&member.node_id);
        // The cluster does without a member that is down already.
        let Some(&needed_ms) = needed_ms.filter(|_| member.reachable) else {
            return MayStop::Yes(enough);
        };
        let slow = format!(
            "the other voters are so slow that leases with the default TTL may expire if {} stops. They need a TTL of \
             at least {}",
            member.name,
            rounded_up(needed_ms)
        );
        match self.facts.shortest_ttl_ms {
            Some(ttl_ms) if ttl_ms < needed_ms => MayStop::No(format!(
                "{slow}, and a lease has a TTL of {}",
                rounded_up(ttl_ms)
            )),
            _ => MayStop::Yes(format!("{enough}. But {slow}, which all leases have now")),
        }
    }
}

fn outage(topic: &str, text: impl Into<String>) -> Finding {
    let mut finding = warning(topic, text.into(), &[]);
    finding.stops_grants = true;
    finding
}

fn warning(topic: &str, text: String, members: &[&MemberView]) -> Finding {
    let mut finding = Finding::default();
    (finding.topic, finding.text) = (topic.to_owned(), text);
    finding.members = members.iter().map(|member| member.node_id).collect();
    finding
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

/// Rounds to the largest unit of which there are at least two.
fn roughly(ms: u64) -> String {
    let units = [
        (86_400_000, "days"),
        (3_600_000, "hours"),
        (60_000, "minutes"),
    ];
    let fitting = units.into_iter().find(|(unit_ms, _)| ms >= 2 * unit_ms);
    let (unit_ms, unit) = fitting.unwrap_or((1_000, "seconds"));
    format!("{} {unit}", ms.saturating_add(unit_ms / 2) / unit_ms)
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
fn describe_trouble(member: &MemberView, facts: &NodeFacts) -> Option<String> {
    let trouble = match &member.sickness {
        _ if member.diverged => {
            "has stopped, because its data has diverged from the cluster's: changes may be lost. See its log"
        }
        _ if !member.reachable => "is unreachable",
        None => return None,
        Some(MemberSickness::DiskHangs) => "has a stalled disk: a write does not complete",
        Some(MemberSickness::DropsLargePackets) => {
            "has a network link that drops large packets: check its MTU"
        }
        Some(MemberSickness::CommitsNothing) => "is the leader, but commits nothing: see its log",
        Some(MemberSickness::Behind) => {
            "lags behind the leader's log: unless it is catching up, check its disk and network"
        }
        Some(MemberSickness::Stuck) => "does not apply committed entries: see its log",
        Some(MemberSickness::DataLost) => {
            "has lost its data directory, and cannot start again: make a backup now, and then replace the node"
        }
        Some(MemberSickness::KeepsCrashing) => "keeps crashing",
        Some(MemberSickness::CertificateInvalid) => &format!(
            "has an HTTPS certificate that clients reject: it {}. Replace it",
            facts
                .certificate_defect(member.node_id)
                .unwrap_or("is invalid")
        ),
        Some(other) => return Some(format!("{} is unhealthy: {other}", member.name)),
    };
    Some(format!("{} {trouble}", member.name))
}

fn describe_restart_obstacle(check: &str) -> String {
    format!(
        "cannot restart with the {check} on its disk: keep the node running, and fix the file that its log names"
    )
}
