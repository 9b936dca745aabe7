//! Power cuts and broken disks.

use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use faults::ProcessState;
use power_cut::{Cut, Fsync, Report, Tear};
use rand::RngExt;
use tokio::time::Instant;

use super::Fault;
use super::bit_flip::BitFlip;
use super::injector::{Heal, Injected, Injector};
use crate::command::error_text;
use crate::poll::{retry, wait_until};

/// How long a node with a flipped bit may take to serve or to exit.
const BIT_FLIP_LIMIT: Duration = Duration::from_secs(4);

/// How long a power cut waits until nodes serve and clients have written something.
const WRITE_LIMIT: Duration = Duration::from_secs(6);
/// How many operations must succeed before a power cut, so that there is data to lose.
const MIN_OPERATIONS_AT_RISK: u64 = 10;
const MAX_LISTED_FILES: usize = 4;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long the children of a killed node may take to end.
const CHILDREN_LIMIT: Duration = Duration::from_secs(2);

/// Reverts the data of a killed node to what was synced, once its children have ended too.
async fn lose_unsynced(disk: &Cut, mut kept: impl FnMut(u64) -> u64) -> Result<Report> {
    let deadline = Instant::now() + CHILDREN_LIMIT;
    let cut = async || {
        disk.apply_torn(|unsynced| Tear {
            kept_bytes: kept(unsynced),
            zeroed_bytes: 0,
        })
    };
    Ok(retry(deadline, POLL_INTERVAL, cut).await?)
}

fn describe_loss(report: &Report) -> String {
    let mut files: Vec<String> = report
        .changes
        .iter()
        .take(MAX_LISTED_FILES)
        .map(|path| path.display().to_string())
        .collect();
    if report.changes.len() > MAX_LISTED_FILES {
        files.push(format!("{} more", report.changes.len() - MAX_LISTED_FILES));
    }
    let files = match &files[..] {
        [] => "no file changed".to_owned(),
        files => format!("changed: {}", files.join(", ")),
    };
    match (report.unsynced_bytes, report.lost_bytes) {
        (0, _) => format!("all was synced, {files}"),
        (unsynced, lost) => format!("lost {lost} of {unsynced} unsynced bytes, {files}"),
    }
}

impl Injector<'_> {
    pub(super) async fn power_cut(&mut self, fault: Fault) -> Result<Injected> {
        let victims = self.victims(fault).await?;
        // The first power cut of each kind discards all unsynced data, and waits until clients have had successful
        // operations. Without such a cut, a run would prove nothing. Later cuts may also hit nodes that just started.
        let takes_all = !self.has_cut_all.contains(&fault);
        let mut doubt = None;
        if takes_all || self.rng.random_bool(0.8) {
            doubt = self.wait_for_writes(&victims).await.err();
        }
        if doubt.is_none() {
            self.has_cut_all.insert(fault);
        } else if !takes_all {
            doubt = None;
        }
        for victim in &victims {
            if let Some(process) = self.cluster.nodes[*victim].process.pid() {
                self.disk(*victim)?.check_mappings(process);
            }
        }
        self.shared.begin_outage();
        victims.iter().try_for_each(|it| self.cluster.kill(*it))?;
        let mut targets = Vec::new();
        let mut lost_bytes = 0;
        for victim in &victims {
            // Nothing, everything, or any part of the unsynced data survives.
            let rng = &mut self.rng;
            let kept = |unsynced: u64| match rng.random_range(0..3) {
                _ if takes_all => 0,
                0 => 0,
                1 => unsynced,
                _ => rng.random_range(0..=unsynced),
            };
            let disk = self.cluster.nodes[*victim].preload.disk()?;
            let lost = match lose_unsynced(disk, kept).await {
                Ok(report) => {
                    lost_bytes += report.lost_bytes;
                    describe_loss(&report)
                }
                Err(why) => {
                    doubt = Some(why);
                    self.has_cut_all.remove(&fault);
                    "killed, and lost nothing".to_owned()
                }
            };
            targets.push(format!("{} ({lost})", self.cluster.name(*victim)));
        }
        Ok(Injected {
            doubt: doubt.map(error_text),
            lost_bytes: Some(lost_bytes),
            ..Injected::new(targets.join(", "), victims, Heal::Start)
        })
    }

    /// Waits until the nodes serve, and then until clients have used them. The error says why that did not happen.
    async fn wait_for_writes(&self, nodes: &[usize]) -> Result<()> {
        let deadline = Instant::now() + WRITE_LIMIT;
        for node in nodes {
            let serves = async || self.cluster.is_serving(*node).await;
            if !wait_until(deadline, POLL_INTERVAL, serves).await {
                let name = self.cluster.name(*node);
                bail!("{name} did not serve, so it had nothing to lose");
            }
        }
        let succeeded = || self.shared.recorder.counts().0;
        let wanted = succeeded() + MIN_OPERATIONS_AT_RISK;
        if !wait_until(deadline, POLL_INTERVAL, async || succeeded() >= wanted).await {
            bail!("nothing was acknowledged before, so nothing was at risk");
        }
        Ok(())
    }

    pub(super) fn disk(&self, node: usize) -> Result<&Cut> {
        self.cluster.nodes[node].preload.disk()
    }

    /// Adds up one counter of the disks of these nodes.
    fn sum(&self, nodes: &[usize], count: impl Fn(&Cut) -> u64) -> Result<u64> {
        nodes.iter().map(|node| self.disk(*node).map(&count)).sum()
    }

    /// Says how many syncs were slow or failed since their count was `before`. Fails if there were none.
    pub(super) fn describe_disturbed_syncs(&self, nodes: &[usize], before: u64) -> Result<String> {
        // A rollback gives a node a new disk, whose count begins at 0.
        match self
            .sum(nodes, Cut::disturbed_syncs)?
            .saturating_sub(before)
        {
            0 => Err(anyhow!("no sync was slow or failed meanwhile")),
            count => Ok(format!("{count} syncs were slow or failed")),
        }
    }

    pub(super) fn slow_syncs(&mut self) -> Result<Injected> {
        let mut nodes = self.members();
        nodes.truncate(self.rng.random_range(1..=nodes.len()));
        let pause = Duration::from_millis(self.rng.random_range(10..250));
        let before = self.sum(&nodes, Cut::disturbed_syncs)?;
        for node in &nodes {
            self.disk(*node)?.set_fsync(Fsync::Slow(pause));
        }
        let target = format!("{}, by {pause:?}", self.cluster.names(&nodes));
        Ok(Injected::new(target, nodes, Heal::SlowSyncs(before)))
    }

    pub(super) async fn hang_syncs(&mut self) -> Result<Injected> {
        let node = self.leader_or_any(0.5).await?;
        let before = self.sum(&[node], Cut::disturbed_syncs)?;
        self.disk(node)?.set_fsync(Fsync::Hang);
        Ok(self.injected(vec![node], Heal::SlowSyncs(before)))
    }

    pub(super) async fn fail_syncs(&mut self) -> Result<Injected> {
        let node = self.victims(Fault::FsyncFails).await?[0];
        let before = self.sum(&[node], Cut::disturbed_syncs)?;
        self.cluster.nodes[node].may_exit = true;
        let fsync = Fsync::FailAfter(self.rng.random_range(0..3));
        self.disk(node)?.set_fsync(fsync);
        Ok(self.injected(vec![node], Heal::FailedSyncs(before)))
    }

    pub(super) async fn replace_failed_disk(&mut self, node: usize) -> Result<()> {
        self.ensure_down(node)?;
        self.cluster.nodes[node].may_exit = false;
        // After a failed sync, it is unknown which parts of the page cache have reached the disk.
        lose_unsynced(self.disk(node)?, |_| 0).await?;
        self.cluster.start(node)
    }

    pub(super) fn fill_disks(&mut self) -> Result<Injected> {
        let mut nodes = self.running_members()?;
        // Usually fill only a minority of the disks, so that the other nodes can continue.
        let most = if self.rng.random_bool(0.7) {
            self.minority().min(nodes.len())
        } else {
            nodes.len()
        };
        nodes.truncate(self.rng.random_range(1..=most));
        let before = self.sum(&nodes, Cut::refused_writes)?;
        for node in &nodes {
            self.cluster.nodes[*node].may_exit = true;
            self.disk(*node)?.set_full(true);
        }
        Ok(self.injected(nodes, Heal::FullDisks(before)))
    }

    /// Frees the disks and restarts the nodes. Returns a description of the effect that the full disks had.
    pub(super) fn free_disks(&mut self, nodes: &[usize], before: u64) -> Result<String> {
        self.cluster.record_exits();
        let refused = self.sum(nodes, Cut::refused_writes)? - before;
        let mut stopped = Vec::new();
        for node in nodes.iter().copied() {
            self.disk(node)?.set_full(false);
            match self.cluster.state(node) {
                ProcessState::Down => stopped.push(node),
                _ => self.cluster.kill(node)?,
            }
            self.cluster.nodes[node].may_exit = false;
            self.cluster.start(node)?;
        }
        let names = self.cluster.names(&stopped);
        match (refused, &stopped[..]) {
            (0, []) => Err(anyhow!("no node tried to write")),
            (0, _) => Err(anyhow!("{names} exited, but no write was rejected")),
            (_, []) => Ok(format!("{refused} writes were rejected")),
            _ => Ok(format!("{refused} writes were rejected, {names} stopped")),
        }
    }

    /// Flips a bit of a node's data and starts the node. The node must either work correctly or reject the data.
    pub(super) async fn flip_bit(&mut self) -> Result<Injected> {
        let node = self.victims(Fault::BitFlip).await?[0];
        self.cluster.kill(node)?;
        let flip = BitFlip::random(&self.cluster.nodes[node].spec.data, &mut self.rng);
        let flip = match flip {
            Ok(flip) => flip,
            Err(error) => {
                self.cluster.start(node)?;
                let doubt = Some(format!("no bit could be flipped: {error}"));
                return Ok(self.injected(vec![node], Heal::Nothing).with_doubt(doubt));
            }
        };
        let target = format!("{}, {flip}", self.cluster.name(node));
        self.cluster.nodes[node].may_exit = true;
        self.cluster.start(node)?;
        // A partition may keep the node from serving, so a timeout does not mean that the node rejects the data.
        let _ = self.cluster.wait_until_ready(node, BIT_FLIP_LIMIT).await;
        self.cluster.record_exits();
        let is_down = self.cluster.state(node) == ProcessState::Down;
        // The node may find the damage only later, when it reads the data.
        let mut injected = Injected::new(target, vec![node], Heal::BitFlip(flip));
        injected.note = is_down.then(|| {
            let line = self.cluster.last_log_line(node);
            format!("it rejected its data: {line}")
        });
        Ok(injected)
    }

    pub(super) fn restore_bit(&mut self, node: usize, flip: &BitFlip) -> Result<()> {
        self.ensure_down(node)?;
        flip.undo()?;
        self.cluster.nodes[node].may_exit = false;
        self.cluster.start(node)
    }
}

#[cfg(test)]
mod tests {
    use faults::Preload;

    use super::*;

    #[tokio::test]
    async fn lose_unsynced_waits_for_children() {
        let folder = tempfile::tempdir().unwrap();
        let preload = Preload::new(&folder.path().join("data"), true, false).unwrap();
        let mut node = std::process::Command::new("sh");
        // The child ends with its input.
        let (input, end_of_input) = std::io::pipe().unwrap();
        node.args(["-c", "exec 3<&0; cat <&3 &"]).stdin(input);
        preload.prepare(&mut node);
        assert!(node.status().unwrap().success());
        let disk = preload.disk().unwrap();
        assert!(disk.apply().is_err(), "the child still runs");
        let end_child = async { drop(end_of_input) };
        let (report, ()) = tokio::join!(biased; lose_unsynced(disk, |_| 0), end_child);
        assert_eq!(
            describe_loss(&report.unwrap()),
            "all was synced, no file changed"
        );
    }
}
