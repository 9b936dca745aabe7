//! Faults that let messages arrive when they are no longer true. A partition that begins and ends on all links at once
//! hardly ever does that.

use std::time::{Duration, Instant};

use anyhow::Result;
use faults::{End, Rule};
use itertools::{Itertools, iproduct};
use rand::RngExt;
use tokio::time::sleep;

use super::Fault;
use super::injector::{Heal, Injected, Injector};
use crate::command::error_text;
use crate::poll::wait_until;

/// How long `late-replies` waits for the other nodes to elect a leader.
const ELECTION_LIMIT: Duration = Duration::from_millis(1_500);

impl Injector<'_> {
    fn random_ms(&mut self, least: u64, most: u64) -> Duration {
        Duration::from_millis(self.rng.random_range(least..most))
    }

    /// First only the way to the node fails, so that replies pile up. Then the node is cut off, until another node has
    /// led for a moment. Then its connections come back in any order, mostly before their requests have timed out.
    pub(super) async fn hold_replies(&mut self) -> Result<Injected> {
        let node = self.leader_or_any(0.85).await?;
        let doubt = self.describe_direct_connection().await;
        let [outward, inward] = self.links_of(node);
        self.set_links(&inward, Rule::Blackhole);
        sleep(self.random_ms(250, 500)).await;
        let all = [outward, inward].concat();
        self.set_links(&all, Rule::Blackhole);
        let deadline = tokio::time::Instant::now() + ELECTION_LIMIT;
        let is_deposed = async || self.cluster.leader().await.is_some_and(|it| it != node);
        wait_until(deadline, Duration::from_millis(30), is_deposed).await;
        // Clients must first get answers from the new leader, and then ask the old one.
        sleep(self.random_ms(500, 850)).await;
        let (shortest_ms, _) = Fault::LateReplies.duration_ms();
        let (from, within) = (Instant::now(), Duration::from_millis(shortest_ms));
        self.set_links(&all, Rule::OneByOne { from, within });
        Ok(self.injected(vec![node], Heal::Network).with_doubt(doubt))
    }

    /// The requests that are on their way when the fault ends still arrive late.
    pub(super) fn delay_requests(&mut self) -> Result<Injected> {
        let mut nodes = self.members();
        nodes.truncate(self.minority());
        let (least, jitter) = (self.random_ms(2_500, 4_000), Duration::from_secs(2));
        let links = iproduct!(0..self.shared.workload_clients, &nodes)
            .map(|(client, node)| (End::Client(client), End::Node(*node)))
            .collect_vec();
        self.set_links(&links, Rule::Delay { least, jitter });
        let names = self.cluster.names(&nodes);
        let target = format!("to {names}, by {least:?} to {:?}", least + jitter);
        Ok(Injected::new(target, nodes, Heal::Network))
    }

    /// What the node sends while it stops arrives after it has answered its clients.
    pub(super) async fn stop_behind_slow_link(&mut self) -> Result<Injected> {
        let node = self.running_members()?[0];
        let doubt = self.describe_direct_connection().await;
        let [outward, _] = self.links_of(node);
        let (least, jitter) = (self.random_ms(300, 2_500), Duration::ZERO);
        self.set_links(&outward, Rule::Delay { least, jitter });
        sleep(self.random_ms(0, 200)).await;
        let stopped = self.cluster.terminate(node).await;
        let target = format!("{}, by {least:?}", self.cluster.name(node));
        Ok(Injected {
            doubt,
            note: stopped.unwrap_or_else(|why| Some(error_text(why))),
            ..Injected::new(target, vec![node], Heal::NetworkAndStart)
        })
    }
}
