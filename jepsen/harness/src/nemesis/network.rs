//! Partitions, and other faults of the links between nodes and to clients.

use std::time::Duration;

use anyhow::{Result, anyhow};
use faults::{End, Rule, Rules};
use itertools::iproduct;
use rand::RngExt;

use super::Fault;
use super::injector::{Heal, Injected, Injector};

/// Blocks all traffic from the nodes in `from` to the nodes in `to`.
fn cut_links(rules: &mut Rules, from: &[usize], to: &[usize]) {
    for (from, to) in iproduct!(from, to) {
        rules.insert((End::Node(*from), End::Node(*to)), Rule::Blackhole);
    }
}

fn cut_both_ways(rules: &mut Rules, one: &[usize], other: &[usize]) {
    cut_links(rules, one, other);
    cut_links(rules, other, one);
}

impl Injector<'_> {
    /// The links from a node to all other members, and those back to it.
    pub(super) fn links_of(&self, node: usize) -> [Vec<(End, End)>; 2] {
        let others = self.cluster.members.iter().filter(|other| **other != node);
        let outward = others.map(|other| (End::Node(node), End::Node(*other)));
        let inward = outward.clone().map(|(node, other)| (other, node));
        [outward.collect(), inward.collect()]
    }

    /// Gives these links one rule, and lets all other links pass.
    pub(super) fn set_links(&self, links: &[(End, End)], rule: Rule) {
        let rules: Rules = links.iter().map(|link| (*link, rule)).collect();
        self.cluster.network.set(&rules);
    }

    pub(super) async fn drop_large_messages(&mut self) -> Result<Injected> {
        let node = self.leader_or_any(0.5).await?;
        // Far below a real packet, because the workloads write only small values. Heartbeats still pass.
        let max_bytes = self.rng.random_range(100..300);
        let heal = Heal::SmallMessages(self.cluster.network.large_pieces());
        self.set_links(&self.links_of(node).concat(), Rule::SmallOnly { max_bytes });
        let target = format!("{}, up to {max_bytes} bytes", self.cluster.name(node));
        let doubt = self.describe_direct_connection().await;
        Ok(Injected::new(target, vec![node], heal).with_doubt(doubt))
    }

    /// Says how many connections were stopped since their count was `before`. Fails if there were none.
    pub(super) fn pass_large_messages(&self, before: u64) -> Result<String> {
        self.cluster.network.set(&Rules::new());
        match self.cluster.network.large_pieces() - before {
            0 => Err(anyhow!("no message was too large meanwhile")),
            count => Ok(format!("{count} connections stopped at a large message")),
        }
    }

    pub(super) async fn partition(&mut self, fault: Fault) -> Result<Injected> {
        let members = self.members();
        let isolated = match fault {
            Fault::PartitionLeader => self.leader().await?,
            _ => members[0],
        };
        let towards = self.rng.random_bool(0.5);
        let names = |nodes: &[usize]| self.cluster.names(nodes);
        let mut rules = Rules::new();
        let (target, nodes) = match fault {
            Fault::PartitionHalves => {
                let (one, other) = members.split_at(members.len() / 2);
                cut_both_ways(&mut rules, one, other);
                (format!("{} | {}", names(one), names(other)), one.to_vec())
            }
            Fault::PartitionOne | Fault::PartitionLeader => {
                let mut others = members.clone();
                others.retain(|node| *node != isolated);
                cut_both_ways(&mut rules, &[isolated], &others);
                let target = format!("{} | {}", names(&[isolated]), names(&others));
                (target, vec![isolated])
            }
            Fault::PartitionMajorityRing => {
                let count = members.len();
                // Each node reaches its nearest neighbours on both sides: just enough for a majority.
                let reach = (count / 2).div_ceil(2);
                for (one, other) in iproduct!(0..count, 0..count) {
                    let distance = one.abs_diff(other);
                    if distance.min(count - distance) > reach {
                        cut_links(&mut rules, &[members[one]], &[members[other]]);
                    }
                }
                (format!("a ring of {}", names(&members)), members)
            }
            Fault::PartitionOneWay => {
                let (one, others) = members.split_at(1);
                let target = if towards {
                    cut_links(&mut rules, others, one);
                    format!("{} receives nothing", names(one))
                } else {
                    cut_links(&mut rules, one, others);
                    format!("nobody receives anything from {}", names(one))
                };
                (target, one.to_vec())
            }
            _ => {
                let (bridge, rest) = members.split_at(1);
                let (one, other) = rest.split_at(rest.len() / 2);
                cut_both_ways(&mut rules, one, other);
                let bridge_name = names(bridge);
                let target = format!(
                    "{} | {}, connected by {bridge_name}",
                    names(one),
                    names(other)
                );
                (target, bridge.to_vec())
            }
        };
        self.cluster.network.set(&rules);
        let doubt = self.describe_direct_connection().await;
        Ok(Injected::new(target, nodes, Heal::Network).with_doubt(doubt))
    }

    /// Describes a connection between two nodes that no rule can affect, if there is one.
    pub(super) async fn describe_direct_connection(&self) -> Option<String> {
        let direct = self.cluster.network.find_direct_connection().await;
        direct.map(|(one, other)| {
            let [one, other] = [one, other].map(|node| self.cluster.name(node));
            format!(
                "{one} dials the port that {other} has bound, and not the one in `peers`, so their connection cannot be broken"
            )
        })
    }

    pub(super) fn break_links(&mut self, fault: Fault) -> Result<Injected> {
        let members = self.members();
        let clients = 0..self.shared.workload_clients;
        let (rule, nodes, target) = match fault {
            Fault::LinksDelayed => {
                let least = Duration::from_millis(self.rng.random_range(1..50));
                let jitter = Duration::from_millis(self.rng.random_range(0..100));
                let target = format!("all links, by {least:?} to {:?}", least + jitter);
                (Rule::Delay { least, jitter }, members.clone(), target)
            }
            Fault::LinksReset | Fault::LinksHalfOpen => {
                let rule = match fault {
                    Fault::LinksReset => Rule::Reset,
                    _ => Rule::HalfOpen,
                };
                let nodes = members[..self.minority()].to_vec();
                let target = format!("links to {}", self.cluster.names(&nodes));
                (rule, nodes, target)
            }
            _ => {
                let (nodes, reached) = members.split_at(members.len().div_ceil(2));
                let target = format!("clients reach only {}", self.cluster.names(reached));
                (Rule::Blackhole, nodes.to_vec(), target)
            }
        };
        let between_nodes = fault != Fault::LinksClients;
        let both_ways = matches!(fault, Fault::LinksDelayed | Fault::LinksClients);
        let mut rules = Rules::new();
        for node in nodes.iter().map(|node| End::Node(*node)) {
            let others = members
                .iter()
                .map(|other| End::Node(*other))
                .filter(|other| between_nodes && *other != node);
            for other in others.chain(clients.clone().map(End::Client)) {
                rules.insert((other, node), rule);
                if both_ways {
                    rules.insert((node, other), rule);
                }
            }
        }
        self.cluster.network.set(&rules);
        Ok(Injected::new(target, nodes, Heal::Network))
    }
}
