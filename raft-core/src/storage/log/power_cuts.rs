//! Tests the log with power cuts at random moments. A process appends, votes, truncates and purges. It reports each
//! step twice: before the step begins, and after the log has acknowledged it. Then the test cuts the power. After a
//! restart, the log must be as it was after one of the steps, and must include all acknowledged steps.
//!
//! The process is this test executable, run under the shim of `power-cut`. Each run derives its steps and the moments
//! of its cuts from a seed, and prints the seed. `PALISADE_CASES` sets the number of cuts, and `PALISADE_SEED` sets
//! the seed. The timing of disk and scheduler varies, so a replay repeats the steps, but not always the failure.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, bail};
use openraft::storage::{IOFlushed, RaftLogReader, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use power_cut::{Cut, Fsync, Tear};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::{Deserialize, Serialize};

use super::*;
use crate::types::Proposal;

const CHILD_TEST: &str = "storage::log::power_cuts::use_log_until_power_cut";
const DIRECTORY: &str = "PALISADE_POWER_CUT_LOG";
const DEFAULT_CUTS: u32 = 30;
/// The power is cut within this time after the process has started, often during recovery. The test raises this time on
/// a busy machine, where recovery takes longer.
const MAX_RUN_TIME: Duration = Duration::from_millis(250);
/// The test fails if it has to raise [`MAX_RUN_TIME`] to this time.
const GIVE_UP_RUN_TIME: Duration = Duration::from_secs(60);
/// Distinguishes the output lines of the process from the lines of the test framework.
const PREFIX: &str = "@power-cut ";
const APPENDS_IN_FLIGHT: usize = 8;

/// The contents of a log that must survive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct State {
    /// The term of the vote, and whether it is committed.
    vote: (u64, bool),
    purged: Option<(u64, u64)>,
    /// The term and checksum of each entry.
    entries: BTreeMap<u64, (u64, u32)>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Step {
    Append(Vec<(u64, u64, u32)>),
    Vote(u64, bool),
    Truncate { first_removed: u64 },
    Purge { term: u64, upto: u64 },
}

#[derive(Debug, Serialize, Deserialize)]
enum Line {
    /// What the process found after its start.
    Found(State),
    /// The process begins this step.
    Does(Step),
    /// This many steps are durable.
    Acknowledged(usize),
}

impl State {
    fn last_entry(&self) -> Option<(u64, u64)> {
        self.entries
            .iter()
            .next_back()
            .map(|(index, (term, _))| (*term, *index))
            .or(self.purged)
    }

    fn apply(&mut self, step: &Step) {
        match step {
            Step::Append(entries) => {
                for (index, term, checksum) in entries {
                    self.entries.insert(*index, (*term, *checksum));
                }
            }
            Step::Vote(term, committed) => self.vote = (*term, *committed),
            Step::Truncate { first_removed } => {
                self.entries.split_off(first_removed);
            }
            Step::Purge { term, upto } => {
                self.purged = Some((*term, *upto));
                self.entries = self.entries.split_off(&(upto + 1));
            }
        }
    }

    /// A random next step that Raft could take.
    fn random_step(&self, random: &mut StdRng, commands: &mut Vec<bytes::Bytes>) -> Step {
        let end = self.last_entry().map_or(0, |(_, index)| index + 1);
        let kept = self.entries.len() as u64;
        match random.random_range(0..100) {
            0..5 => match self.vote {
                (term, false) if term > 0 => Step::Vote(term, true),
                (term, _) => Step::Vote(term + 1, false),
            },
            5..10 if kept > 1 => Step::Truncate {
                first_removed: end - random.random_range(1..kept.min(30)),
            },
            10..16 if kept > 200 => {
                let upto = end - random.random_range(1..kept);
                let (term, _) = self.entries.get(&upto).copied().unwrap_or_default();
                Step::Purge { term, upto }
            }
            _ => {
                let term = self
                    .vote
                    .0
                    .max(self.last_entry().map_or(0, |(term, _)| term));
                let entries = (0..random.random_range(1..20)).map(|offset| {
                    // Most commands are small, but some commands fill several blocks of the WAL.
                    let most = if random.random_bool(0.02) {
                        100_000
                    } else {
                        300
                    };
                    let mut command = vec![0; random.random_range(0..most)];
                    random.fill(&mut command[..]);
                    let checksum = crc32fast::hash(&command);
                    commands.push(command.into());
                    (end + offset, term, checksum)
                });
                Step::Append(entries.collect())
            }
        }
    }
}

fn log_id((term, index): (u64, u64)) -> LogId {
    LogId::new(term.into(), index)
}

fn print_line(line: &Line) {
    let text = serde_json::to_string(line).unwrap();
    let mut out = std::io::stdout().lock();
    writeln!(out, "\n{PREFIX}{text}").unwrap();
    out.flush().unwrap();
}

async fn read_state(log: &mut LogStore) -> State {
    let state = log.get_log_state().await.unwrap();
    let mut reader = log.get_log_reader().await;
    let entries = reader.try_get_log_entries(..).await.unwrap();
    let described = entries.iter().map(|entry| {
        let openraft::EntryPayload::Normal(proposal) = &entry.payload else {
            panic!("an entry that nobody appended");
        };
        let term = entry.log_id.leader_id.term;
        let checksum = crc32fast::hash(&proposal.command);
        (entry.log_id.index, (term, checksum))
    });
    let (vote, purged) = (log.shared.state.read().vote, state.last_purged_log_id);
    State {
        vote: vote.map_or((0, false), |vote| (vote.leader_id().term, vote.committed)),
        purged: purged.map(|purged| (purged.leader_id.term, purged.index)),
        entries: described.collect(),
    }
}

/// Not a test: the process that the tests below start and kill.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by the other tests of this file, in a process of its own"]
async fn use_log_until_power_cut() {
    let Ok(directory) = std::env::var(DIRECTORY) else {
        return;
    };
    let mut random = StdRng::seed_from_u64(test_support::properties::seed());
    let mut log = LogStore::open(Path::new(&directory), SyncPolicy::Always).unwrap();
    let mut state = read_state(&mut log).await;
    print_line(&Line::Found(state.clone()));
    let room = Arc::new(tokio::sync::Semaphore::new(APPENDS_IN_FLIGHT));
    for done in 1..usize::MAX {
        let mut commands = Vec::new();
        let step = state.random_step(&mut random, &mut commands);
        state.apply(&step);
        print_line(&Line::Does(step.clone()));
        match step {
            Step::Append(entries) => {
                let entries =
                    entries
                        .into_iter()
                        .zip(commands)
                        .map(|((index, term, _), command)| {
                            let proposal = Proposal {
                                command,
                                ..Proposal::default()
                            };
                            Entry::new(
                                log_id((term, index)),
                                openraft::EntryPayload::Normal(proposal),
                            )
                        });
                let permit = room.clone().acquire_owned().await.unwrap();
                let (flushed, wait) = <TypeConfig as TypeConfigExt>::oneshot();
                let entries: Vec<Entry> = entries.collect();
                log.append(entries, IOFlushed::signal(flushed))
                    .await
                    .unwrap();
                tokio::spawn(async move {
                    // After an error, the log has stopped and acknowledges nothing more.
                    if let Ok(Ok(())) = wait.await {
                        print_line(&Line::Acknowledged(done));
                    }
                    drop(permit);
                });
            }
            Step::Vote(term, committed) => {
                let mut vote = Vote::new(term, 7.into());
                vote.committed = committed;
                log.save_vote(&vote).await.unwrap();
                print_line(&Line::Acknowledged(done));
            }
            Step::Truncate { first_removed } => {
                let term = state.last_entry().map_or(0, |(term, _)| term);
                let last = first_removed
                    .checked_sub(1)
                    .map(|index| log_id((term, index)));
                log.truncate_after(last).await.unwrap();
                print_line(&Line::Acknowledged(done));
            }
            // The purge becomes durable with the next step.
            Step::Purge { term, upto } => log.purge(log_id((term, upto))).await.unwrap(),
        }
    }
}

/// The states that the log may have after a restart: the state after step `acknowledged`, or after any later step. The
/// vote may come from a later step than the entries, because the mark also stores the vote.
#[derive(Default)]
struct Expected {
    state: State,
    steps: Vec<Step>,
    acknowledged: usize,
}

impl Expected {
    fn check(&self, found: &State) -> anyhow::Result<()> {
        let mut state = self.state.clone();
        let votes = self.steps.iter().map(|step| match step {
            Step::Vote(term, committed) => (*term, *committed),
            _ => (0, false),
        });
        let last_vote = votes.fold(state.vote, Ord::max);
        for done in 0..=self.steps.len() {
            if let Some(before) = done.checked_sub(1) {
                state.apply(&self.steps[before]);
            }
            let log_is_same = (state.purged, &state.entries) == (found.purged, &found.entries);
            // That a candidate has won is written only with the next entries.
            let votes = (state.vote.0, false)..=last_vote;
            if done >= self.acknowledged && log_is_same && votes.contains(&found.vote) {
                return Ok(());
            }
        }
        let shown = |state: &State| (state.vote, state.purged, state.last_entry());
        bail!(
            "{} of {} steps were acknowledged, but the log is not in the state after any step from there on. Vote, purged \
             and last entry are {:?}, and {:?} after all steps",
            self.acknowledged,
            self.steps.len(),
            shown(found),
            shown(&state),
        )
    }
}

/// Starts the process, and kills it after `run_time`. Returns its exit status and the lines that it printed.
fn work_until_killed(cut: &Cut, seed: u64, run_time: Duration) -> (ExitStatus, Vec<Line>) {
    let mut command = Command::new(std::env::current_exe().unwrap());
    cut.env_for(&mut command);
    let mut process = command
        .args([CHILD_TEST, "--exact", "--ignored", "--nocapture"])
        .env(DIRECTORY, cut.directory())
        .env("PALISADE_SEED", seed.to_string())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let out = BufReader::new(process.stdout.take().unwrap());
    let reader = std::thread::spawn(move || {
        // The last line may be incomplete.
        out.lines()
            .map_while(Result::ok)
            .filter_map(|line| serde_json::from_str(line.strip_prefix(PREFIX)?).ok())
            .collect()
    });
    std::thread::sleep(run_time);
    // `kill` fails if the process has ended by itself. The exit status shows that case.
    let _ = process.kill();
    (process.wait().unwrap(), reader.join().unwrap())
}

/// Cuts the power of one log at least `cuts` times, and until more than `cuts` steps were acknowledged.
fn run(cuts: u32, fsync: Fsync) -> anyhow::Result<()> {
    let mut random = StdRng::seed_from_u64(test_support::properties::seed());
    let folder = tempfile::tempdir().unwrap();
    let cut = Cut::begin(folder.path().join("log"), folder.path().join("kept"))
        .unwrap()
        .with_fsync(fsync);
    let mut expected = Expected::default();
    let mut acknowledged = 0;
    let mut max_run_time = MAX_RUN_TIME;
    for number in 0.. {
        if number >= cuts && acknowledged > cuts as usize {
            break;
        }
        assert!(
            max_run_time < GIVE_UP_RUN_TIME,
            "the process acknowledges nothing"
        );
        let run_time = max_run_time.mul_f64(random.random());
        let (status, lines) = work_until_killed(&cut, random.random(), run_time);
        let recovered = !lines.is_empty();
        for line in lines {
            match line {
                Line::Found(state) => {
                    expected
                        .check(&state)
                        .with_context(|| format!("after cut {number}"))?;
                    expected = Expected {
                        state,
                        ..Expected::default()
                    };
                }
                Line::Does(step) => expected.steps.push(step),
                Line::Acknowledged(done) => {
                    expected.acknowledged = expected.acknowledged.max(done);
                }
            }
        }
        if status.code().is_some() {
            bail!("after cut {number}: it ended by itself: {status}");
        }
        max_run_time = if recovered && expected.acknowledged > 0 {
            MAX_RUN_TIME.max(max_run_time * 3 / 4)
        } else {
            max_run_time * 5 / 4
        };
        let applied = cut.apply_torn(|unsynced_bytes| {
            let kept_bytes = match random.random_range(0..3) {
                0 => 0,
                _ => random.random_range(0..=unsynced_bytes),
            };
            let zeroed_bytes = match random.random_range(0..4) {
                0 => random.random_range(0..=kept_bytes),
                _ => 0,
            };
            Tear {
                kept_bytes,
                zeroed_bytes,
            }
        });
        match applied {
            Ok(_) if recovered => acknowledged += expected.acknowledged,
            // The process was killed before its first step.
            Ok(_) | Err(power_cut::Error::NeverLoaded(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

#[test]
fn power_cuts_lose_no_acknowledged_entry_or_vote() {
    run(test_support::properties::cases(DEFAULT_CUTS), Fsync::Honest).unwrap();
}

/// Shows that the test above can fail: without syncs, entries are lost.
#[test]
fn run_notices_losses_if_the_disk_does_not_sync() {
    let lost = format!("{:#}", run(DEFAULT_CUTS, Fsync::Lie).unwrap_err());
    // Either the test finds the loss, or the log does and refuses to open.
    assert!(
        lost.contains("steps were acknowledged, but") || lost.contains("it ended by itself"),
        "{lost}"
    );
}
