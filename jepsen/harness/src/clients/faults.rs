//! Injects faults into the cluster, its links and the programs, one after the other.

use std::collections::BTreeMap;
use std::time::Duration;

use ::faults::{End, Rule, Rules};
use itertools::Itertools;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IteratorRandom, SliceRandom};
use strum::{Display, VariantArray};
use tokio::time::{Instant, sleep};

use super::Result;
use super::competition::{Competition, TTL};
use super::program::ClientProgram;
use super::tokens::Tokens;
use crate::cluster::Cluster;
use crate::poll::retry;

const READY_LIMIT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, PartialOrd, Ord, VariantArray)]
pub(super) enum Fault {
    #[strum(to_string = "leader killed")]
    LeaderKilled,
    #[strum(to_string = "node cut off")]
    NodeCutOff,
    #[strum(to_string = "holder paused beyond its TTL")]
    HolderPaused,
    #[strum(to_string = "renewal responses delayed, then lost")]
    AnswersLate,
    #[strum(to_string = "responses lost")]
    AnswersLost,
    #[strum(to_string = "access token replaced")]
    TokenReplaced,
}

pub(super) struct Injector<'r> {
    pub(super) competition: &'r Competition,
    pub(super) cluster: &'r mut Cluster,
    pub(super) tokens: &'r mut Tokens,
    pub(super) rng: StdRng,
}

/// Builds the rules for the links between these clients and all nodes.
pub(super) fn rules_between(
    clients: &[usize],
    nodes: usize,
    to_client: Rule,
    to_node: Rule,
) -> Rules {
    let mut rules = Rules::new();
    for client in clients.iter().map(|client| End::Client(*client)) {
        for node in (0..nodes).map(End::Node) {
            rules.extend([((node, client), to_client), ((client, node), to_node)]);
        }
    }
    rules
}

impl Injector<'_> {
    /// Injects all faults in random order, in rounds, until the time is over. Returns how often each fault happened.
    pub(super) async fn run(&mut self, time: Duration) -> Result<BTreeMap<Fault, usize>> {
        let end = Instant::now() + time;
        let mut counts = BTreeMap::new();
        let mut is_first_round = true;
        loop {
            let mut faults = Fault::VARIANTS.to_vec();
            faults.shuffle(&mut self.rng);
            for fault in faults {
                if Instant::now() >= end && !is_first_round {
                    return Ok(counts);
                }
                if self.inject(fault).await? {
                    *counts.entry(fault).or_default() += 1;
                }
                self.cluster.network.set(&Rules::new());
                self.pause(100, 400).await;
            }
            is_first_round = false;
        }
    }

    async fn pause(&mut self, least: u64, most: u64) {
        sleep(Duration::from_millis(self.rng.random_range(least..most))).await;
    }

    fn set_rules(&mut self, client: usize, to_client: Rule, to_node: Rule) {
        let nodes = self.cluster.nodes.len();
        let rules = rules_between(&[client], nodes, to_client, to_node);
        self.cluster.network.set(&rules);
    }

    /// Injects a fault and heals it. Returns whether it happened.
    async fn inject(&mut self, fault: Fault) -> Result<bool> {
        match fault {
            Fault::LeaderKilled => {
                let Some(leader) = self.cluster.leader().await else {
                    return Ok(false);
                };
                self.cluster.kill(leader)?;
                self.pause(500, 1_500).await;
                self.cluster.start(leader)?;
                self.cluster.wait_until_ready(leader, READY_LIMIT).await?;
            }
            Fault::NodeCutOff => {
                let nodes = self.cluster.nodes.len();
                let cut_off = self.rng.random_range(0..nodes);
                let clients = (0..self.competition.programs.len()).map(End::Client);
                let others = clients.chain((0..nodes).map(End::Node));
                let node = End::Node(cut_off);
                let links = others.flat_map(|other| [(node, other), (other, node)]);
                let rules = links.map(|link| (link, Rule::Blackhole)).collect();
                self.cluster.network.set(&rules);
                self.pause(1_500, 3_000).await;
            }
            Fault::HolderPaused | Fault::AnswersLate => {
                let Some(client) = self.find_holder().await else {
                    return Ok(false);
                };
                let competition = self.competition;
                let holder = &competition.programs[client];
                holder.must_keep.set(true);
                let injected = match fault {
                    Fault::HolderPaused => self.pause_holder(client, holder).await,
                    _ => {
                        // Delay the answer to a renewal, but not beyond the local deadline. Then cut all links.
                        self.set_rules(client, Rule::Blackhole, Rule::Pass);
                        sleep(TTL * 45 / 100).await;
                        self.cluster.network.set(&Rules::new());
                        sleep(TTL / 25).await;
                        self.set_rules(client, Rule::Blackhole, Rule::Blackhole);
                        sleep(TTL * 5 / 4).await;
                        Ok(())
                    }
                };
                holder.must_keep.set(false);
                injected?;
            }
            Fault::AnswersLost => {
                for _ in 0..3 {
                    let client = self.rng.random_range(0..self.competition.programs.len());
                    self.set_rules(client, Rule::Blackhole, Rule::Pass);
                    self.pause(50, 400).await;
                    self.set_rules(client, Rule::Reset, Rule::Reset);
                    self.pause(10, 50).await;
                    self.cluster.network.set(&Rules::new());
                    self.pause(50, 200).await;
                }
            }
            Fault::TokenReplaced => self.tokens.replace(self.cluster).await?,
        }
        Ok(true)
    }

    /// Returns the number of a program that holds a lock, or `None` if no program holds one within 5 s.
    async fn find_holder(&mut self) -> Option<usize> {
        let deadline = Instant::now() + Duration::from_secs(5);
        let choose = async || {
            let programs = self.competition.programs.iter();
            let holders = programs.positions(|it| it.holds.get());
            holders.choose(&mut self.rng).ok_or(())
        };
        retry(deadline, Duration::from_millis(5), choose).await.ok()
    }

    /// Stops a process for longer than its TTL. The answer to a renewal may arrive meanwhile.
    async fn pause_holder(&mut self, client: usize, holder: &ClientProgram) -> Result {
        if self.rng.random_bool(0.5) {
            self.set_rules(client, Rule::Blackhole, Rule::Pass);
            sleep(TTL * 2 / 5).await;
        }
        holder.set_paused(true).await?;
        self.cluster.network.set(&Rules::new());
        sleep(TTL).await;
        self.pause(300, 1_200).await;
        holder.set_paused(false).await
    }
}
