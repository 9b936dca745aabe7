//! Faults in a cluster that already runs. The user's commands cause and heal them, or the user does so by hand and types
//! when. The harness cannot see whether such a fault has an effect.

use std::io::{self, BufRead};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::shell::Shell;
use super::{COVERAGE_LIMIT, new_record};
use crate::arguments::RemoteArguments;
use crate::command::{error_text, message};
use crate::gap::{Gap, GapKind};
use crate::run_directory::{FaultOutcome, FaultRecord, LinesWriter, NEMESIS, RunDirectory};
use crate::system::remote::Remote;
use crate::workload::Shared;

pub(crate) const BY_HAND: &str = "by-hand";
/// The group of the faults `command-1`, `command-2` and so on.
const COMMANDS: &str = "commands";
/// How long clients work before the first command, so that the cluster has something to lose.
const BEFORE_FIRST_FAULT: Duration = Duration::from_secs(1);

/// Checks the user's faults, and returns the names of those that must occur.
pub(crate) fn expected_user_faults(arguments: &RemoteArguments) -> Result<Vec<String>> {
    let (faults, heals) = (arguments.faults.len(), arguments.heals.len());
    if faults != heals {
        bail!(
            "each --fault needs its own --heal, but there are {faults} and {heals}; for a fault that heals by itself, \
             write --heal true"
        );
    }
    let by_hand = arguments.by_hand.then(|| BY_HAND.to_owned());
    Ok((0..faults).map(command_name).chain(by_hand).collect())
}

fn command_name(pair: usize) -> String {
    format!("command-{}", pair + 1)
}

struct ActiveFault {
    record: FaultRecord,
    /// The number of the `--heal`, and of the endpoint. `None` for a fault by hand.
    heal: Option<(usize, usize)>,
}

pub(crate) struct UserFaults<'r> {
    pub(crate) arguments: &'r RemoteArguments,
    remote: &'r Remote,
    shared: &'r Shared,
    shell: Shell<'r>,
    out: LinesWriter,
    active: Option<ActiveFault>,
    pub(crate) records: Vec<FaultRecord>,
}

impl<'r> UserFaults<'r> {
    pub(crate) fn new(
        arguments: &'r RemoteArguments,
        remote: &'r Remote,
        shared: &'r Shared,
        directory: &RunDirectory,
    ) -> io::Result<Self> {
        Ok(UserFaults {
            arguments,
            remote,
            shared,
            shell: Shell::new(remote, directory, arguments.command_timeout),
            out: directory.lines(NEMESIS)?,
            active: None,
            records: Vec::new(),
        })
    }

    /// Causes or records faults until `end`. Fails if a command fails. Call [`Self::heal`] afterwards, also if this
    /// function has failed or was cancelled.
    pub(crate) async fn run(&mut self, end: Instant, seed: u64) -> Result<(), Gap> {
        if self.arguments.by_hand {
            self.read_marks(end).await;
        } else {
            self.run_commands(end, seed).await?;
        }
        sleep_until(end).await;
        Ok(())
    }

    /// Causes the faults in turn. Between two faults, the cluster is left alone for as long as a fault lasts, and
    /// until the first one counts.
    async fn run_commands(&mut self, end: Instant, seed: u64) -> Result<(), Gap> {
        let arguments = self.arguments;
        let mut rng = StdRng::seed_from_u64(seed);
        let mut next = Instant::now() + BEFORE_FIRST_FAULT;
        for (pair, command) in arguments.faults.iter().enumerate().cycle() {
            if next >= end {
                break;
            }
            sleep_until(next).await;
            let node = rng.random_range(0..self.remote.endpoints.len());
            let target = if command.contains("FAULT_") {
                format!("n{}: {command}", node + 1)
            } else {
                command.clone()
            };
            self.begin(&command_name(pair), COMMANDS, &target, Some((pair, node)));
            self.set_doubt(Some("the run ended during the command".to_owned()));
            let Ok(started) = timeout_at(end, self.shell.run(command, node)).await else {
                break;
            };
            self.set_doubt(started.as_ref().err().map(error_text));
            started
                .map_err(|why| Gap::new(GapKind::FaultCommandFailed, format!("--fault {why:#}")))?;
            // The caller heals the last fault, because that must not be cancelled.
            let heal_at = Instant::now() + arguments.fault_time;
            if heal_at >= end {
                break;
            }
            sleep_until(heal_at).await;
            self.heal().await?;
            next = Instant::now() + arguments.fault_time;
            let limit = end.min(Instant::now() + COVERAGE_LIMIT);
            while self.shared.coverage.lock().is_waiting() && Instant::now() < limit {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            next = next.max(Instant::now());
        }
        Ok(())
    }

    /// Reads lines from standard input. A line with text begins a fault. Any line ends the fault before it.
    async fn read_marks(&mut self, end: Instant) {
        message(&format!(
            "for the next {} s: type a name and Enter when you cause a fault, and Enter alone when you have healed it",
            end.saturating_duration_since(Instant::now()).as_secs()
        ));
        let (sender, mut lines) = mpsc::channel(16);
        // Reading cannot be cancelled, and the runtime would wait for one of its own threads.
        std::thread::spawn(move || {
            for line in io::stdin().lock().split(b'\n').map_while(Result::ok) {
                if sender.blocking_send(line).is_err() {
                    return;
                }
            }
        });
        while let Ok(Some(line)) = timeout_at(end, lines.recv()).await {
            self.finish();
            match String::from_utf8_lossy(&line).trim() {
                "" => {}
                name => self.begin(BY_HAND, BY_HAND, name, None),
            }
        }
    }

    /// Heals the active fault, if there is one. If this is cancelled, the fault stays active.
    pub(crate) async fn heal(&mut self) -> Result<(), Gap> {
        let Some(active) = &self.active else {
            return Ok(());
        };
        let healed = match active.heal {
            Some((pair, node)) => {
                let ran = self.shell.run(&self.arguments.heals[pair], node).await;
                ran.map_err(|why| anyhow!("--heal {why:#}"))
            }
            None => Err(anyhow!(
                "`{}` was not marked as healed",
                active.record.target
            )),
        };
        let healed = healed.context("the cluster may still be broken");
        if let Err(why) = &healed {
            message(&error_text(why));
            self.set_doubt(Some(error_text(why)));
        }
        self.finish();
        healed.map_err(|why| Gap::new(GapKind::FaultNotHealed, why))
    }

    fn begin(&mut self, fault: &str, group: &str, target: &str, heal: Option<(usize, usize)>) {
        let target = self.remote.hide_token(target);
        let recorder = &self.shared.recorder;
        self.shared.begin_outage();
        recorder.nemesis(fault, &target, None);
        let mut record = new_record(self.records.len() as u64, fault, group, recorder.now_ns());
        record.target = target;
        self.shared.coverage.lock().begin_fault(record.number);
        self.active = Some(ActiveFault { record, heal });
    }

    fn set_doubt(&mut self, doubt: Option<String>) {
        if let Some(ActiveFault { record, .. }) = &mut self.active {
            record.outcome = match doubt {
                Some(_) => FaultOutcome::Indeterminate,
                None => FaultOutcome::Installed,
            };
            record.reason = doubt;
        }
    }

    fn finish(&mut self) {
        let Some(ActiveFault { mut record, .. }) = self.active.take() else {
            return;
        };
        let recorder = &self.shared.recorder;
        self.shared.begin_outage();
        record.end_ns = recorder.now_ns();
        let function = format!("heal-{}", record.fault);
        recorder.nemesis(&function, &record.target, record.reason.as_deref());
        self.shared.coverage.lock().end_fault(record.number);
        // If the disk is full, writing the results will fail too, and that error is reported.
        let _ = self.out.push(&record);
        self.records.push(record);
    }
}
