//! Runs a node in a child process, and cuts its power. The child is an ignored test of this program.

use std::env;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use power_cut::{Cut, Tear};
use raft_core::disk::DiskStateMachine;
use raft_core::{Config, Member};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpSocket;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::prelude::*;

use super::*;

const SETTINGS: &str = "PALISADE_POWER_CUT_VICTIM";
/// The child logs this word when it has purged its log.
pub const PURGE: &str = "purged";

/// What the child is told.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    data: PathBuf,
    address: String,
    /// Without this address, the child leads a cluster of its own. Otherwise it is a learner.
    leader: Option<String>,
    pub mistake: Option<String>,
    pub acknowledged: u64,
}

impl Settings {
    /// `None` unless this process is the child.
    pub fn of_child() -> Option<Self> {
        Some(serde_json::from_str(&env::var(SETTINGS).ok()?).unwrap())
    }

    /// Runs the child's node and `work`, until either fails.
    pub async fn run<M: DiskStateMachine>(
        &self,
        open: impl Fn(&Path) -> Result<M, DiskError> + Send + Sync + 'static,
        work: impl AsyncFnOnce(&DiskNode<M>) -> String,
    ) {
        let levels = Targets::new()
            .with_default(LevelFilter::INFO)
            .with_target("openraft", LevelFilter::OFF);
        tracing_subscriber::fmt().finish().with(levels).init();
        let join = |leader| Start::Join(vec![leader]);
        let start = self.leader.clone().map_or(Start::Alone, join);
        let mut config = Config::new(&self.data, Member::new("victim", &self.address), start);
        (config.snapshot_after_entries, config.keep_entries) = (20, 0);
        config.stay_learner = self.leader.is_some();
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseport(true).unwrap();
        socket.bind(self.address.parse().unwrap()).unwrap();
        let failure = match DiskNode::open(config, socket.listen(64).unwrap(), open, ()).await {
            Ok(node) => {
                let report_purge = async {
                    let before = node.status().progress.purged_index;
                    wait_for("a purge", || node.status().progress.purged_index > before).await;
                    tracing::info!("{PURGE}");
                    std::future::pending().await
                };
                tokio::select! {
                    never = report_purge => never,
                    failure = work(&node) => failure,
                    failure = node.wait_for_failure() => failure.to_string(),
                }
            }
            Err(error) => error.to_string(),
        };
        println!("failed: {failure}");
    }
}

pub struct Victim {
    pub settings: Settings,
    child_test: &'static str,
    cut: Cut,
    random: StdRng,
    _port: Place,
    _folder: TempDir,
}

impl Victim {
    pub fn new(child_test: &'static str, leader: Option<&Place>) -> Result<Self> {
        let (port, folder) = (Place::new("victim", Start::Alone), tempfile::tempdir()?);
        let cut = Cut::begin(folder.path().join("disk"), folder.path().join("kept"))?;
        Ok(Self {
            settings: Settings {
                data: cut.directory().join("data"),
                address: port.address(),
                leader: leader.map(Place::address),
                mistake: None,
                acknowledged: 0,
            },
            child_test,
            cut,
            random: StdRng::seed_from_u64(test_support::properties::seed()),
            _port: port,
            _folder: folder,
        })
    }

    /// Starts the process, and cuts its power between 0.1 and 100 ms after it has logged one of `words`. Returns its output.
    pub async fn cut_after(&mut self, words: &[&str]) -> Result<Vec<String>> {
        let mut command = std::process::Command::new(env::current_exe()?);
        self.cut.env_for(&mut command);
        command.args([self.child_test, "--exact", "--ignored", "--nocapture"]);
        let mut command = tokio::process::Command::from(command);
        command.env(SETTINGS, serde_json::to_string(&self.settings)?);
        let mut process = command.stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let (mut has_seen, mut output) = (false, Vec::new());
        let delay = Duration::from_secs_f64(10_f64.powf(self.random.random_range(-4.0..-1.0)));
        let by = deadline().into();
        while let Some(line) = tokio::time::timeout_at(by, lines.next_line()).await?? {
            if line.contains("failed: ") {
                bail!("{line}");
            }
            if !has_seen && words.iter().any(|it| line.contains(it)) {
                has_seen = true;
                tokio::time::sleep(delay).await;
                process.kill().await?;
            }
            output.push(line);
        }
        ensure!(has_seen, "the child has exited before {words:?}");
        self.cut.apply_torn(|unsynced_bytes| Tear {
            kept_bytes: match self.random.random_range(0..3) {
                0 => 0,
                1 => unsynced_bytes,
                _ => self.random.random_range(0..=unsynced_bytes),
            },
            zeroed_bytes: 0,
        })?;
        Ok(output)
    }
}
