//! Faults of processes, and what operators do to a cluster.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rand::RngExt;
use rand::seq::SliceRandom;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Fault;
use super::injector::{Heal, Injected, Injector};
use crate::command::error_text;
use crate::system::AdminRequest;

/// How long a new member may take to serve.
const JOIN_LIMIT: Duration = Duration::from_secs(30);
/// How long to wait for a restarted node before restarting the next node.
const SERVE_LIMIT: Duration = Duration::from_secs(2);
/// How long the fault `pause-clients` waits for a client that is using an unguarded resource.
const RESOURCE_USER_LIMIT: Duration = Duration::from_secs(3);

impl Injector<'_> {
    /// Chooses the running members that a fault will affect.
    pub(super) async fn victims(&mut self, fault: Fault) -> Result<Vec<usize>> {
        if matches!(fault, Fault::KillLeader | Fault::PauseLeader) {
            return Ok(vec![self.leader().await?]);
        }
        let mut victims = self.running_members()?;
        victims.truncate(match fault {
            Fault::KillMinority | Fault::PauseMinority => self.minority(),
            Fault::KillAll | Fault::PowerCutAll => victims.len(),
            _ => 1,
        });
        Ok(victims)
    }

    pub(super) async fn kill(&mut self, fault: Fault) -> Result<Injected> {
        let victims = self.victims(fault).await?;
        self.shared.begin_outage();
        victims.iter().try_for_each(|it| self.cluster.kill(*it))?;
        Ok(self.injected(victims, Heal::Start))
    }

    pub(super) async fn pause(&mut self, fault: Fault) -> Result<Injected> {
        let victims = self.victims(fault).await?;
        victims.iter().try_for_each(|it| self.cluster.pause(*it))?;
        Ok(self.injected(victims, Heal::Resume))
    }

    pub(super) async fn pause_clients(&mut self) -> Result<Injected> {
        let (shortest_ms, _) = Fault::PauseClients.duration_ms();
        let needed = Duration::from_millis(shortest_ms);
        if self.deadline < Instant::now() + needed {
            bail!("the run ends too soon");
        }
        let mut clients: Vec<usize> = (0..self.shared.workload_clients).collect();
        clients.shuffle(&mut self.rng);
        // Clients that use an unguarded resource come first: they show what a pause can break.
        let wait_until = (Instant::now() + RESOURCE_USER_LIMIT).min(self.deadline - needed);
        let mut users = self.shared.resource_users();
        while users.is_empty() && Instant::now() < wait_until {
            tokio::time::sleep(Duration::from_millis(2)).await;
            users = self.shared.resource_users();
        }
        clients.sort_by_key(|client| !users.contains(client));
        clients.truncate((clients.len() / 3).max(1));
        for client in &clients {
            if let Err(error) = self.shared.processes[*client].pause() {
                self.resume_clients(&clients)?;
                bail!("client {client}: {error}");
            }
        }
        users.retain(|client| clients.contains(client));
        let target = format!(
            "clients {clients:?}, of which {} were using an unguarded resource",
            users.len()
        );
        let heal = Heal::ResumeClients(clients);
        Ok(Injected::new(target, Vec::new(), heal))
    }

    /// Tries to resume all of these clients, even if resuming one of them fails.
    pub(super) fn resume_clients(&self, clients: &[usize]) -> Result<()> {
        let resume = |client: &usize| {
            let resumed = self.shared.processes[*client].resume();
            resumed.with_context(|| format!("client {client}"))
        };
        clients.iter().map(resume).fold(Ok(()), Result::and)
    }

    pub(super) async fn restart_one(&mut self) -> Result<Injected> {
        let victims = self.victims(Fault::RestartOne).await?;
        let stopped = self.cluster.terminate(victims[0]).await;
        Ok(Injected {
            note: stopped.unwrap_or_else(|why| Some(error_text(why))),
            ..self.injected(victims, Heal::Start)
        })
    }

    pub(super) async fn restart_rolling(&mut self) -> Result<Injected> {
        let mut restarted = Vec::new();
        let mut problem = None;
        for node in self.cluster.running_members() {
            if Instant::now() >= self.deadline {
                break;
            }
            let stopped = self.cluster.terminate(node).await;
            problem = stopped
                .unwrap_or_else(|why| Some(error_text(why)))
                .or(problem);
            self.cluster.start(node)?;
            restarted.push(node);
            // A partition may keep the node from serving. The next node is restarted anyway.
            let _ = self.cluster.wait_until_ready(node, SERVE_LIMIT).await;
        }
        ensure!(!restarted.is_empty(), "the run ends too soon");
        Ok(Injected {
            note: problem,
            ..self.injected(restarted, Heal::Nothing)
        })
    }

    pub(super) async fn transfer_leadership(&mut self) -> Result<Injected> {
        let leader = self.leader().await?;
        let mut others = self.running_members()?;
        others.retain(|node| *node != leader);
        let to = others
            .first()
            .filter(|_| self.rng.random_bool(0.7))
            .map(|node| self.cluster.name(*node).to_owned());
        let (from, new) = (self.cluster.name(leader), to.as_deref());
        let target = format!("from {from} to {}", new.unwrap_or("any node"));
        let request = AdminRequest::TransferLeadership(to);
        let sent = self.cluster.send_admin_request(leader, &request).await;
        let doubt = sent.err().map(error_text);
        Ok(Injected::new(target, vec![leader], Heal::Nothing).with_doubt(doubt))
    }

    /// Lets a spare node join the cluster, and then removes an old member permanently.
    pub(super) async fn replace_member(&mut self) -> Result<Injected> {
        let spare = self.cluster.find_unused_node()?;
        let leaving = self.running_members()?[0];
        let (new, old) = (self.cluster.name(spare), self.cluster.name(leaving));
        let target = format!("{new} replaces {old}");
        self.cluster.start(spare)?;
        let mut injected = Injected::new(target, vec![spare, leaving], Heal::Nothing);
        injected.doubt = self.replace(spare, leaving).await.err().map(error_text);
        self.shared.set_members(&self.cluster.members);
        Ok(injected)
    }

    async fn replace(&mut self, spare: usize, leaving: usize) -> Result<()> {
        self.cluster.wait_until_ready(spare, JOIN_LIMIT).await?;
        self.cluster.members.push(spare);
        let request = AdminRequest::RemoveMember(self.cluster.name(leaving).to_owned());
        // The new node serves before it has its vote, and only one change may be under way.
        while let Err(why) = self.cluster.send_admin_request(spare, &request).await {
            if !why.to_string().starts_with("change_in_progress")
                || self.cluster.is_out_of_patience()
            {
                return Err(why);
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        self.cluster.members.retain(|node| *node != leaving);
        // A removed node may have exited.
        self.cluster.nodes[leaving].may_exit = true;
        let _ = self.cluster.terminate(leaving).await;
        Ok(())
    }

    /// Takes snapshots on all running members, again and again, until the task is aborted.
    pub(super) fn take_snapshots(&mut self) -> Injected {
        let nodes = self.cluster.running_members();
        let spec = |node: &usize| self.cluster.nodes[*node].spec.clone();
        let specs: Vec<_> = nodes.iter().map(spec).collect();
        let system = self.cluster.system.clone();
        let (confirm, is_confirmed) = watch::channel(false);
        let task = tokio::spawn(async move {
            loop {
                for node in &specs {
                    // Some requests may fail: the node may be down.
                    let taken = system.send_admin_request(node, &AdminRequest::TakeSnapshot);
                    if taken.await.is_ok() {
                        confirm.send_replace(true);
                    }
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        });
        self.injected(nodes, Heal::Snapshots(task, is_confirmed))
    }
}
