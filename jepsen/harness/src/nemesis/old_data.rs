//! Brings back old data: the backup of the whole cluster, or a copy of one node's disk.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use rand::RngExt;
use tokio::time::{Instant, sleep};

use super::injector::{Heal, Injected, Injector};
use crate::command::error_text;
use crate::poll::wait_until;
use crate::system::{Membership, palisade};
use crate::workload::{LONG_TTL_MS, TEAMS};

/// How long a restored cluster grants nothing. The default, an hour, is for the longest TTL that a client may choose.
const HOLD_MS: u64 = LONG_TTL_MS + 1_000;
const SERVE_LIMIT: Duration = Duration::from_secs(20);
/// How long a node may take to stop after SIGSTOP.
const STOP_LIMIT: Duration = Duration::from_secs(5);
const COPY_LIMIT: Duration = Duration::from_secs(30);

fn remove_folder(folder: &Path) -> Result<()> {
    match std::fs::remove_dir_all(folder) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(anyhow!("{}: {error}", folder.display()))
        }
        _ => Ok(()),
    }
}

/// Copies a folder with `cp`, which keeps holes, links and permissions.
async fn copy_folder(from: &Path, to: &Path) -> Result<()> {
    remove_folder(to)?;
    let mut command = tokio::process::Command::new("cp");
    command
        .arg("-a")
        .args([from, to])
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let output = tokio::time::timeout(COPY_LIMIT, command.output())
        .await
        .map_err(|_| anyhow!("`cp` did not exit within {COPY_LIMIT:?}"))?
        .context("`cp` cannot be started")?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}", said.trim());
    Ok(())
}

impl Injector<'_> {
    /// Follows docs/operating/backup.md.
    pub(super) async fn restore(&mut self) -> Result<Injected> {
        let members = self.members();
        // The backup must have the harness's own access token.
        self.issue_access_tokens().await?;
        let first = &self.cluster.nodes[members[0]].spec;
        let backup = first.data.with_file_name("backup");
        self.palisade()?.back_up(first, &backup).await?;
        // The backup does not know the locks that are granted meanwhile.
        let age = Duration::from_millis(self.rng.random_range(300..2_500));
        sleep(age).await;
        let target = format!("on {}, from a backup of {age:?} before", first.name);
        let replaced = self.replace_cluster(&members, &backup).await;
        let doubt = replaced.err().map(error_text);
        Ok(Injected::new(target, members, Heal::AccessTokens).with_doubt(doubt))
    }

    /// Destroys all members. The first is restored from the backup, and the others join it.
    async fn replace_cluster(&mut self, members: &[usize], backup: &Path) -> Result<()> {
        self.shared.begin_outage();
        members
            .iter()
            .try_for_each(|node| self.ensure_down(*node))?;
        for node in members {
            remove_folder(&self.cluster.nodes[*node].spec.data)?;
        }
        let tokens = &self.shared.access_tokens;
        for team in 0..TEAMS {
            tokens.invalidate(team);
        }
        let (program, first) = (
            &self.cluster.system.program,
            &self.cluster.nodes[members[0]].spec,
        );
        palisade::restore(program, backup, first, HOLD_MS, tokens.are_needed()).await?;
        let join = Membership::Join(vec![first.addresses.advertised_peer]);
        for number in members {
            let node = &mut self.cluster.nodes[*number];
            node.preload.accept_data(&node.spec.data)?;
            if *number != members[0] {
                node.membership = join.clone();
            }
        }
        for number in members {
            self.cluster.start(*number)?;
            self.cluster.wait_until_ready(*number, SERVE_LIMIT).await?;
        }
        self.issue_access_tokens().await
    }

    /// Copies the data of a running node as the snapshot of a virtual machine does.
    pub(super) async fn copy_disk(&mut self) -> Result<Injected> {
        let node = self.running_members()?[0];
        let data = self.cluster.nodes[node].spec.data.clone();
        let copy = data.with_file_name("older-data");
        self.cluster.pause(node)?;
        let deadline = Instant::now() + STOP_LIMIT;
        let has_stopped = async || self.cluster.nodes[node].process.has_stopped();
        let copied = if wait_until(deadline, Duration::from_millis(5), has_stopped).await {
            copy_folder(&data, &copy).await
        } else {
            let name = self.cluster.name(node);
            Err(anyhow!("{name} did not stop for the copy"))
        };
        self.cluster.resume(node)?;
        copied?;
        Ok(self.injected(vec![node], Heal::Rollback(copy)))
    }

    pub(super) fn roll_back(&mut self, number: usize, copy: &Path) -> Result<()> {
        self.ensure_down(number)?;
        let node = &mut self.cluster.nodes[number];
        remove_folder(&node.spec.data)?;
        std::fs::rename(copy, &node.spec.data).with_context(|| copy.display().to_string())?;
        node.preload.accept_data(&node.spec.data)?;
        self.cluster.start(number)
    }
}
