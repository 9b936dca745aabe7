//! Clocks that jump, or run too fast or too slow.

use std::time::Duration;

use anyhow::{Result, bail};
use rand::RngExt;

use super::Fault;
use super::injector::{Heal, Injected, Injector};
use crate::command::error_text;

/// How long to wait for a restarted node before restarting the next node. A partition may keep a node from serving.
const READY_LIMIT: Duration = Duration::from_secs(5);

impl Injector<'_> {
    /// Sets the wall clocks of all members, each by a different offset. The first jump goes hours ahead.
    pub(super) fn clock_jump(&mut self) -> Result<Injected> {
        let mut nodes = self.members();
        nodes.retain(|node| self.cluster.nodes[*node].preload.clock_rate.is_none());
        if nodes.is_empty() {
            bail!("the clocks of all nodes already run at a wrong rate");
        }
        let mut offsets = Vec::new();
        for node in &nodes {
            let exponent = if self.has_jumped_far {
                self.rng.random_range(0..6)
            } else {
                5
            };
            let most = 10i64.pow(exponent).min(86_400);
            let distance = self.rng.random_range(most / 10 + 1..=most);
            let is_backwards = self.has_jumped_far && self.rng.random_bool(0.5);
            let seconds = if is_backwards { -distance } else { distance };
            let preload = &self.cluster.nodes[*node].preload;
            preload.set_clock_offset(seconds)?;
            offsets.push(format!("{} by {seconds:+} s", self.cluster.name(*node)));
        }
        let members = self.cluster.members.len();
        self.has_jumped_far |=
            nodes.len() == members && self.cluster.listening_members().len() == members;
        // Perhaps only the leader's clock matters.
        let missed = (!self.has_jumped_far).then(|| "it did not reach every node".to_owned());
        let doubt = self.check_clocks(&nodes).err().map(error_text).or(missed);
        Ok(Injected::new(offsets.join(", "), nodes, Heal::ClockOffsets).with_doubt(doubt))
    }

    /// Restarts some members, each with a different clock rate. The rate cannot change while a process runs: that
    /// would make its monotonic clock jump.
    pub(super) async fn change_clock_rates(&mut self, fault: Fault) -> Result<Injected> {
        let mut nodes = self.running_members()?;
        nodes.truncate(self.rng.random_range(1..=nodes.len()));
        let mut rates = Vec::new();
        let mut problem = None;
        for node in &nodes {
            // Leases tolerate that two clocks differ by 1%.
            let deviation = match fault {
                Fault::ClockRate => self.rng.random_range(0.001..0.0045),
                _ => self.rng.random_range(0.05..0.5),
            };
            let rate = 1.0 + [deviation, -deviation][self.rng.random_range(0..2)];
            rates.push(format!("{} x{rate:.4}", self.cluster.name(*node)));
            let restarted = self.restart_at_rate(*node, Some(rate)).await;
            problem = restarted.err().or(problem);
        }
        let doubt = problem
            .or_else(|| self.check_clocks(&nodes).err())
            .map(error_text);
        Ok(Injected::new(rates.join(", "), nodes, Heal::ClockRates).with_doubt(doubt))
    }

    fn check_clocks(&self, nodes: &[usize]) -> Result<()> {
        nodes.iter().try_for_each(|node| {
            let node = &self.cluster.nodes[*node];
            match node.process.pid() {
                Some(pid) => node.preload.check_clocks(pid),
                None => Ok(()),
            }
        })
    }

    async fn restart_at_rate(&mut self, node: usize, rate: Option<f64>) -> Result<()> {
        let stopped = if self.cluster.running_members().contains(&node) {
            self.cluster.terminate(node).await.map(|_| ())
        } else {
            self.ensure_down(node)
        };
        self.cluster.nodes[node].preload.clock_rate = rate;
        self.cluster.start(node)?;
        // A partition may keep the node from serving. The next node is restarted anyway.
        let _ = self.cluster.wait_until_ready(node, READY_LIMIT).await;
        stopped
    }

    pub(super) async fn restore_clock_rates(&mut self, nodes: &[usize]) -> Result<()> {
        let mut restored = Ok(());
        for node in nodes {
            restored = restored.and(self.restart_at_rate(*node, None).await);
        }
        restored
    }
}
