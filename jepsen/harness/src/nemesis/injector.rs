//! Injects a fault into the cluster, and heals it. The other modules of the nemesis implement the faults.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use faults::{ProcessState, Rules};
use power_cut::Fsync;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Fault;
use super::bit_flip::BitFlip;
use crate::cluster::Cluster;
use crate::workload::Shared;

pub(super) struct Injected {
    /// What was affected, for people.
    pub(super) target: String,
    pub(super) nodes: Vec<usize>,
    /// Why the fault may not be in effect, or only in part.
    pub(super) doubt: Option<String>,
    /// What else was observed.
    pub(super) note: Option<String>,
    /// How many unsynced bytes a power cut discarded.
    pub(super) lost_bytes: Option<u64>,
    pub(super) heal: Heal,
}

impl Injected {
    pub(super) fn new(target: String, nodes: Vec<usize>, heal: Heal) -> Self {
        Injected {
            target,
            nodes,
            doubt: None,
            note: None,
            lost_bytes: None,
            heal,
        }
    }

    pub(super) fn with_doubt(self, doubt: Option<String>) -> Self {
        Injected { doubt, ..self }
    }
}

/// What must be done to end a fault.
pub(super) enum Heal {
    /// The fault is already over.
    Nothing,
    Network,
    /// Heal the network. The number is the count of large pieces before the fault.
    SmallMessages(u64),
    NetworkAndStart,
    /// Give new access tokens to the clients that have none.
    AccessTokens,
    /// Restart the node from this copy of its data. The fault takes effect only now.
    Rollback(PathBuf),
    Start,
    Resume,
    /// The clients with these numbers.
    ResumeClients(Vec<usize>),
    ClockOffsets,
    /// Restart the nodes with normal clocks.
    ClockRates,
    /// Free the disks and restart the nodes. The number is the count of refused writes before the fault.
    FullDisks(u64),
    /// The number is the count of slow or failed syncs before the fault.
    SlowSyncs(u64),
    /// Cut the node's power and start the node again. The number is as in `SlowSyncs`.
    FailedSyncs(u64),
    /// Restore the bit and restart the node.
    BitFlip(BitFlip),
    /// The task that requests snapshots, and whether a node has confirmed one.
    Snapshots(tokio::task::JoinHandle<()>, watch::Receiver<bool>),
}

/// The error says why a fault could not be injected or healed.
pub(super) struct Injector<'r> {
    pub(super) cluster: &'r mut Cluster,
    pub(super) shared: &'r Shared,
    pub(super) rng: StdRng,
    /// When the run ends. Faults that need more time are not injected.
    pub(super) deadline: Instant,
    /// The kinds of power cut that have already discarded all unsynced data of nodes that clients were using.
    pub(super) has_cut_all: BTreeSet<Fault>,
    /// Whether the clocks of all members have jumped past every lease while these members ran.
    pub(super) has_jumped_far: bool,
}

impl Injector<'_> {
    pub(super) async fn inject(&mut self, fault: Fault) -> Result<Injected> {
        match fault {
            Fault::PartitionHalves
            | Fault::PartitionOne
            | Fault::PartitionLeader
            | Fault::PartitionMajorityRing
            | Fault::PartitionOneWay
            | Fault::PartitionBridge => self.partition(fault).await,
            Fault::LinksDelayed
            | Fault::LinksReset
            | Fault::LinksHalfOpen
            | Fault::LinksClients => self.break_links(fault),
            Fault::LateReplies => self.hold_replies().await,
            Fault::LateRequests => self.delay_requests(),
            Fault::LateStop => self.stop_behind_slow_link().await,
            Fault::SmallMessages => self.drop_large_messages().await,
            Fault::TokensRemoved | Fault::TokensReplaced => self.change_access_tokens(fault).await,
            Fault::FsyncHangs => self.hang_syncs().await,
            Fault::Restore => self.restore().await,
            Fault::DiskRollback => self.copy_disk().await,
            Fault::KillOne | Fault::KillLeader | Fault::KillMinority | Fault::KillAll => {
                self.kill(fault).await
            }
            Fault::PauseOne | Fault::PauseLeader | Fault::PauseMinority => self.pause(fault).await,
            Fault::PauseClients => self.pause_clients().await,
            Fault::RestartOne => self.restart_one().await,
            Fault::RestartRolling => self.restart_rolling().await,
            Fault::Transfer => self.transfer_leadership().await,
            Fault::ReplaceMember if self.cluster.has_adapter() => {
                self.replace_member_of_adapter().await
            }
            Fault::ReplaceMember => self.replace_member().await,
            Fault::SnapshotStorm => Ok(self.take_snapshots()),
            Fault::ClockJump => self.clock_jump(),
            Fault::ClockRate | Fault::ClockDrift => self.change_clock_rates(fault).await,
            Fault::PowerCutOne | Fault::PowerCutAll => self.power_cut(fault).await,
            Fault::FsyncSlow => self.slow_syncs(),
            Fault::FsyncFails => self.fail_syncs().await,
            Fault::DiskFull => self.fill_disks(),
            Fault::BitFlip => self.flip_bit().await,
        }
    }

    /// Describes a fault whose target is the names of these nodes.
    pub(super) fn injected(&self, nodes: Vec<usize>, heal: Heal) -> Injected {
        Injected::new(self.cluster.names(&nodes), nodes, heal)
    }

    /// Heals a fault. Returns what effect was observed, if any.
    pub(super) async fn heal(&mut self, nodes: &[usize], heal: Heal) -> Result<Option<String>> {
        if matches!(
            heal,
            Heal::Start
                | Heal::FullDisks(_)
                | Heal::FailedSyncs(_)
                | Heal::BitFlip(_)
                | Heal::NetworkAndStart
                | Heal::Rollback(_)
        ) {
            self.shared.begin_outage();
        }
        match heal {
            Heal::Nothing => {}
            Heal::Network => self.cluster.network.set(&Rules::new()),
            Heal::SmallMessages(before) => return self.pass_large_messages(before).map(Some),
            Heal::NetworkAndStart => {
                self.cluster.network.set(&Rules::new());
                self.cluster.start(nodes[0])?;
            }
            Heal::AccessTokens => self.issue_access_tokens().await?,
            Heal::Rollback(copy) => self.roll_back(nodes[0], &copy)?,
            Heal::Start => nodes.iter().try_for_each(|it| self.cluster.start(*it))?,
            Heal::Resume => nodes.iter().try_for_each(|it| self.cluster.resume(*it))?,
            Heal::ResumeClients(clients) => self.resume_clients(&clients)?,
            Heal::ClockOffsets => {
                for node in nodes {
                    self.cluster.nodes[*node].preload.set_clock_offset(0)?;
                }
            }
            Heal::ClockRates => self.restore_clock_rates(nodes).await?,
            Heal::FullDisks(before) => return self.free_disks(nodes, before).map(Some),
            Heal::SlowSyncs(before) => {
                for node in nodes {
                    self.disk(*node)?.set_fsync(Fsync::Honest);
                }
                return self.describe_disturbed_syncs(nodes, before).map(Some);
            }
            Heal::FailedSyncs(before) => {
                self.replace_failed_disk(nodes[0]).await?;
                return self.describe_disturbed_syncs(nodes, before).map(Some);
            }
            Heal::BitFlip(flip) => self.restore_bit(nodes[0], &flip)?,
            Heal::Snapshots(task, is_confirmed) => {
                task.abort();
                ensure!(*is_confirmed.borrow(), "no node confirmed a snapshot");
            }
        }
        Ok(None)
    }

    /// Heals everything that can be broken, and waits until all members serve.
    pub(super) async fn heal_all(&mut self, limit: Duration) -> Result<()> {
        self.shared.end_faults();
        let clients: Vec<usize> = (0..self.shared.processes.len()).collect();
        self.resume_clients(&clients)?;
        self.cluster.network.set(&Rules::new());
        for node in self.cluster.members.clone() {
            self.cluster.nodes[node].preload.clock_rate = None;
        }
        let deadline = Instant::now() + limit;
        self.cluster.recover(limit).await?;
        self.issue_access_tokens_until(deadline).await
    }

    /// Returns the members in random order. There are at least [`Fault::least_nodes`].
    pub(super) fn members(&mut self) -> Vec<usize> {
        let mut members = self.cluster.members.clone();
        members.shuffle(&mut self.rng);
        members
    }

    pub(super) async fn leader(&self) -> Result<usize> {
        let leader = self.cluster.leader().await;
        leader.context("no node reports being the leader")
    }

    /// Returns the leader with this probability, if there is one. Otherwise returns any running member.
    pub(super) async fn leader_or_any(&mut self, probability: f64) -> Result<usize> {
        let any = self.running_members()?[0];
        if self.rng.random_bool(probability) {
            Ok(self.cluster.leader().await.unwrap_or(any))
        } else {
            Ok(any)
        }
    }

    /// The largest number of nodes that can fail and still leave a majority, but at least 1.
    pub(super) fn minority(&self) -> usize {
        ((self.cluster.members.len() - 1) / 2).max(1)
    }

    /// Returns the running members in random order. Fails if no member runs.
    pub(super) fn running_members(&mut self) -> Result<Vec<usize>> {
        let mut running = self.cluster.running_members();
        running.shuffle(&mut self.rng);
        ensure!(!running.is_empty(), "no node is running");
        Ok(running)
    }

    /// Kills a node, unless it has already exited because of a fault.
    pub(super) fn ensure_down(&mut self, node: usize) -> Result<()> {
        match self.cluster.state(node) {
            ProcessState::Down => Ok(()),
            _ => self.cluster.kill(node),
        }
    }
}
