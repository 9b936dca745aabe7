//! Cuts the power of a learner while it starts, applies, syncs, purges, or installs a snapshot. Its leader runs in the test's
//! process, and increments a counter. The machine fails if an increment does not follow the one before.
//!
//! `PALISADE_CASES` sets the number of rounds. The timing varies, so a seed repeats the choices, but not always a failure.

use std::env;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Result, bail};
use power_cut::{Cut, Tear};
use raft_core::{Config, Member};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpSocket;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::prelude::*;

use super::machine::COUNTER;
use super::*;

const CHILD_TEST: &str = "disk::power_cuts::follow_until_power_cut";
/// The data directory, the learner's address, the leader's address, and the mistake, one in each line.
const SETTINGS: &str = "PALISADE_POWER_CUT_LEARNER";
const MISTAKES: [Mistake; 3] = [
    Mistake::None,
    Mistake::CommitsCheckpointSeparately,
    Mistake::DoesNotSync,
];

/// Words in the learner's log, soon after which the power is cut.
const APPLY: &str = "counting to";
const START: &str = "syncing at the start";
const SYNC: &str = "syncing commands";
const PURGE: &str = "purged";
const RECEIVE: &str = "receiving a snapshot";
const RESTORE: &str = "restoring";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "the process of the other tests in this file"]
async fn follow_until_power_cut() {
    let Ok(settings) = env::var(SETTINGS) else {
        return;
    };
    let [data, address, leader, mistake] = settings.lines().collect::<Vec<_>>()[..] else {
        panic!("{settings}");
    };
    let levels = Targets::new()
        .with_default(LevelFilter::INFO)
        .with_target("openraft", LevelFilter::OFF);
    tracing_subscriber::fmt().finish().with(levels).init();
    let start = Start::Join(vec![leader.to_owned()]);
    let mut config = Config::new(data, Member::new("learner", address), start);
    (
        config.snapshot_after_entries,
        config.keep_entries,
        config.stay_learner,
    ) = (20, 0, true);
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseport(true).unwrap();
    socket.bind(address.parse().unwrap()).unwrap();
    let mistake = MISTAKES
        .into_iter()
        .find(|it| format!("{it:?}") == mistake)
        .unwrap();
    let open = move |directory: &Path| Machine::<1>::open(directory, with_mistake(mistake));
    let failure = match DiskNode::open(config, socket.listen(64).unwrap(), open, ()).await {
        Ok(node) => {
            let report_purge = async {
                let before = node.status().progress.purged_index;
                wait_for("a purge", || node.status().progress.purged_index > before).await;
                tracing::info!("{PURGE}");
                std::future::pending().await
            };
            tokio::select! { never = report_purge => never, failure = node.wait_for_failure() => failure.to_string() }
        }
        Err(error) => error.to_string(),
    };
    println!("failed: {failure}");
}

struct Learner {
    cut: Cut,
    settings: String,
    random: StdRng,
}

impl Learner {
    /// Starts the process, and cuts its power between 0.1 and 100 ms after it has logged one of `words`.
    async fn cut_after(&mut self, words: &[&str]) -> Result<()> {
        let mut command = std::process::Command::new(env::current_exe()?);
        self.cut.env_for(&mut command);
        command.args([CHILD_TEST, "--exact", "--ignored", "--nocapture"]);
        let mut command = tokio::process::Command::from(command);
        command.env(SETTINGS, &self.settings).stdout(Stdio::piped());
        let mut process = command.kill_on_drop(true).spawn()?;
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let mut has_seen = false;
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
        }
        anyhow::ensure!(has_seen, "the learner has exited before {words:?}");
        self.cut.apply_torn(|unsynced_bytes| Tear {
            kept_bytes: self
                .random
                .random_range(0..=2 * unsynced_bytes)
                .saturating_sub(unsynced_bytes),
            zeroed_bytes: 0,
        })?;
        Ok(())
    }

    async fn run_round(&mut self, leader: &TestNode, with_copy: bool) -> Result<()> {
        for words in [START, APPLY, START, SYNC, APPLY, PURGE, SYNC, APPLY] {
            self.cut_after(&[words]).await?;
        }
        if with_copy {
            // The learner must lack an entry that is purged.
            leader.propose(put("other", ""), deadline()).await?;
            purge(leader).await;
            self.cut_after(&[RECEIVE]).await?;
            for _ in 0..4 {
                // `APPLY` is for the case that the last cut came after the installation.
                self.cut_after(&[RESTORE, APPLY]).await?;
            }
        }
        // The next increments show whether the last cut has done harm.
        self.cut_after(&[PURGE]).await
    }
}

async fn count(leader: &TestNode) -> Result<()> {
    let session = leader.open_session(deadline()).await?;
    for sequence in 1.. {
        let increment = || Command::CompareAndSet {
            key: COUNTER.to_owned(),
            old: (sequence > 1).then(|| (sequence - 1).to_string()),
            value: sequence.to_string(),
        };
        write_once(leader, CommandId { session, sequence }, increment).await;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

async fn run(rounds: u32, mistake: Mistake) -> Result<()> {
    let place = Place::new("leader", Start::Alone);
    let (leader, port, folder) = (
        start(&place).await,
        learner_of(&place),
        tempfile::tempdir()?,
    );
    let cut = Cut::begin(folder.path().join("disk"), folder.path().join("kept"))?;
    let data = cut.directory().join("data");
    let mut learner = Learner {
        settings: format!(
            "{}\n{}\n{}\n{mistake:?}",
            data.display(),
            port.address(),
            place.address()
        ),
        cut,
        random: StdRng::seed_from_u64(test_support::properties::seed()),
    };
    let cut_power = async {
        for _ in 0..rounds {
            // A copy would hide the effects of a mistake.
            learner.run_round(&leader, mistake == Mistake::None).await?;
        }
        Ok(())
    };
    tokio::select! { ended = count(&leader) => ended, ended = cut_power => ended }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn power_cuts_neither_lose_nor_repeat_a_command() {
    run(test_support::properties::cases(1), Mistake::None)
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checkpoint_that_is_committed_separately_is_caught() {
    let error = run(50, Mistake::CommitsCheckpointSeparately)
        .await
        .unwrap_err();
    assert!(error.to_string().contains("lost or repeated"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn machine_that_does_not_sync_is_caught() {
    let error = run(50, Mistake::DoesNotSync).await.unwrap_err().to_string();
    let reasons = ["`sync` has not made them durable", "checkpoint is missing"];
    assert!(reasons.iter().any(|it| error.contains(it)), "{error}");
}
