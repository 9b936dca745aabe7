//! `palisade-jepsen self-test`: shows that the harness finds bugs. It runs all workloads under all faults against a build
//! with planted bugs. For each bug, it repeats the run until the bug is found. Runs without a bug must find nothing.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use faults::Process;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use crate::arguments::SelfTestArguments;
use crate::children::{bind_to_this_thread, this_program};
use crate::command::{self, duration_argument, message, random_seed};
use crate::environment::PLANTED_BUG;
use crate::run_directory::{RESULTS, Results, RunDirectory, RunVerdict};

/// The output of `--version` contains this text if the build has planted bugs.
const VERSION_MARKER: &str = "PLANTED BUGS";
/// How long a run may take in addition to its `--time`, for recovery, checking and the report.
const RUN_GRACE: Duration = Duration::from_secs(300);
const SOUND_RUNS: usize = 3;

/// The results of the runs with one bug, or without any.
#[derive(Debug, Default)]
struct BugResult {
    /// `None` for runs without a bug.
    bug: Option<String>,
    runs: Vec<RunVerdict>,
    /// The checks that failed in the last run.
    found_by: Vec<String>,
    /// The summary of the first failed check.
    evidence: Option<String>,
    seconds: u64,
}

impl BugResult {
    fn found_something(&self) -> bool {
        self.runs.contains(&RunVerdict::Invalid)
    }

    fn line(&self) -> String {
        let name = self.bug.as_deref().unwrap_or("none");
        let runs = match self.runs.len() {
            1 => "1 run".to_owned(),
            runs => format!("{runs} runs"),
        };
        let seconds = self.seconds;
        if self.found_something() {
            let by = self.found_by.join(", ");
            format!("{name}: found by {by} in {runs}, {seconds} s")
        } else {
            let count = |wanted| self.runs.iter().filter(|run| **run == wanted).count();
            let (valid, unknown) = (count(RunVerdict::Valid), count(RunVerdict::Unknown));
            format!(
                "{name}: nothing found in {runs} ({valid} valid, {unknown} unknown), {seconds} s"
            )
        }
    }
}

pub(crate) async fn run(arguments: &SelfTestArguments) -> Result<u8> {
    let binary = match &arguments.binary {
        Some(binary) => binary.clone(),
        None => find_sibling_program("palisaded-planted")?,
    };
    let known = list_planted_bugs(&binary)?;
    if let Some(other) = arguments.bugs.iter().find(|bug| !known.contains(bug)) {
        let (binary, known) = (binary.display(), known.join(", "));
        bail!("{binary} has no bug {other:?}; choose from {known}");
    }
    let bugs = match &arguments.bugs[..] {
        [] => known,
        chosen => chosen.to_vec(),
    };
    let seed = arguments.seed.unwrap_or_else(random_seed);
    let name = format!("self-test-{seed}");
    let directory = RunDirectory::create_out(arguments.out.as_deref(), &name)?;
    message(&format!("seed {seed}, in {}", directory.root().display()));
    let mut tester = Tester {
        arguments,
        binary: std::path::absolute(&binary)?,
        directory,
        rng: StdRng::seed_from_u64(seed),
    };
    let mut outcomes = Vec::new();
    for bug in bugs {
        outcomes.push(tester.test(Some(bug), arguments.runs).await?);
    }
    if arguments.bugs.is_empty() {
        outcomes.push(tester.test(None, SOUND_RUNS).await?);
    }
    print_summary(&outcomes).context("cannot print the results")?;
    Ok(status(&outcomes))
}

/// A missed bug is a failure, and so is a finding without a bug. If no run without a bug is valid, the result is unknown.
fn status(outcomes: &[BugResult]) -> u8 {
    let wrong = |outcome: &BugResult| outcome.found_something() != outcome.bug.is_some();
    let shows_nothing =
        |outcome: &BugResult| outcome.bug.is_none() && !outcome.runs.contains(&RunVerdict::Valid);
    if outcomes.iter().any(wrong) {
        command::INVALID
    } else if outcomes.iter().any(shows_nothing) {
        command::UNKNOWN
    } else {
        command::VALID
    }
}

fn print_summary(outcomes: &[BugResult]) -> io::Result<()> {
    let mut out = io::stdout().lock();
    for outcome in outcomes {
        writeln!(out, "{}", outcome.line())?;
        if let Some(evidence) = &outcome.evidence {
            writeln!(out, "    {evidence}")?;
        }
    }
    let planted = outcomes.iter().filter(|outcome| outcome.bug.is_some());
    let found = planted.clone().filter(|outcome| outcome.found_something());
    writeln!(out, "found {} of {}", found.count(), planted.count())
}

fn find_sibling_program(name: &str) -> Result<PathBuf> {
    let path = std::env::current_exe()?.with_file_name(name);
    ensure!(
        path.is_file(),
        "{} does not exist; build it with `tests/campaigns/planted-bugs/run build` in Palisade's source, \
         and pass its path to --binary",
        path.display()
    );
    Ok(path)
}

fn list_planted_bugs(binary: &Path) -> Result<Vec<String>> {
    let ask = |name: &str, argument: &str| {
        let mut command = Command::new(binary);
        let asked = command.env(PLANTED_BUG, name).arg(argument).output();
        asked.with_context(|| format!("{} cannot be started", binary.display()))
    };
    let version = ask("", "--version")?.stdout;
    let version = String::from_utf8_lossy(&version);
    if !version.contains(VERSION_MARKER) {
        bail!(
            "no bug can be planted in {}, whose version is {:?}",
            binary.display(),
            version.trim()
        );
    }
    // When the program is given an unknown bug, its error lists the bugs that exist.
    let refusal = ask("?", "inspect")?.stderr;
    bug_names(&String::from_utf8_lossy(&refusal))
        .with_context(|| format!("{} does not list its bugs", binary.display()))
}

fn bug_names(refusal: &str) -> Option<Vec<String>> {
    let (_, names) = refusal.split_once(" is not one of ")?;
    // In a line of JSON, a quotation mark follows.
    let of_names = |letter: char| letter.is_ascii_alphanumeric() || "-, ".contains(letter);
    let end = names.find(|letter| !of_names(letter));
    let names = &names[..end.unwrap_or(names.len())];
    Some(names.split(", ").map(String::from).collect())
}

struct Tester<'a> {
    arguments: &'a SelfTestArguments,
    binary: PathBuf,
    directory: RunDirectory,
    rng: StdRng,
}

impl Tester<'_> {
    /// Repeats the run until it finds a violation, at most `runs` times.
    async fn test(&mut self, bug: Option<String>, runs: usize) -> Result<BugResult> {
        let mut outcome = BugResult {
            bug,
            ..BugResult::default()
        };
        let began = Instant::now();
        for _ in 0..runs {
            let seed = self.rng.random_range(0..1 << 32);
            let results = self.run(outcome.bug.as_deref(), seed).await?;
            outcome.runs.push(results.verdict);
            outcome.seconds = began.elapsed().as_secs();
            if results.verdict == RunVerdict::Invalid {
                for check in results.checks.iter().filter(|it| it.invalidates_run()) {
                    let summary = check.violation.as_deref().unwrap_or(check.summary());
                    outcome.evidence.get_or_insert_with(|| summary.to_owned());
                    outcome.found_by.push(check.check.clone());
                }
                break;
            }
        }
        message(&outcome.line());
        Ok(outcome)
    }

    async fn run(&self, bug: Option<&str>, seed: u64) -> Result<Results> {
        let name = format!("{}-{seed}", bug.unwrap_or("none"));
        let out = self.directory.path(&name);
        let duration = match bug {
            Some(_) => self.arguments.time,
            None => self.arguments.sound_time,
        };
        let mut command = this_program();
        command
            .args(["run", "--workload", "mixed", "--nemesis", "all"])
            .args(["--time", &duration_argument(duration)])
            .args(["--rate", "150"])
            .args(["--seed", &seed.to_string()])
            .arg("--binary")
            .arg(&self.binary)
            .arg("--out")
            .arg(&out);
        match bug {
            Some(bug) => command.env(PLANTED_BUG, bug),
            None => command.env_remove(PLANTED_BUG),
        };
        let log = self.directory.path(&format!("{name}.txt"));
        bind_to_this_thread(&mut command);
        let mut process = Process::new(&name, &log);
        process.start(command.stdin(Stdio::null()))?;
        let started = Instant::now();
        while process.take_exit_status().is_none() {
            if process.is_late(started.into_std(), duration + RUN_GRACE) {
                process.kill()?;
                bail!("{name} timed out; see {}", log.display());
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        RunDirectory::open(&out)
            .read(RESULTS)
            .map_err(|_| anyhow!("{name} has no results; see {}", log.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(bug: Option<&str>, verdicts: &[RunVerdict]) -> BugResult {
        BugResult {
            bug: bug.map(String::from),
            runs: verdicts.to_vec(),
            ..BugResult::default()
        }
    }

    #[test]
    fn status_fails_for_a_missed_bug() {
        use RunVerdict::{Invalid, Unknown, Valid};
        let found = || outcome(Some("a"), &[Valid, Unknown, Invalid]);
        let sound = outcome(None, &[Unknown, Valid]);
        assert_eq!(status(&[found(), sound]), command::VALID);
        assert_eq!(status(&[outcome(Some("a"), &[Valid])]), command::INVALID);
        for (verdict, expected) in [(Invalid, command::INVALID), (Unknown, command::UNKNOWN)] {
            assert_eq!(status(&[found(), outcome(None, &[verdict])]), expected);
        }
    }

    #[test]
    fn bug_names_are_read_from_the_refusal() {
        let refusal =
            r#"{"message":"PALISADE_PLANTED_BUG=? is not one of a-b, c","target":"main"}"#;
        assert_eq!(bug_names(refusal).unwrap(), ["a-b", "c"]);
        assert_eq!(bug_names("error: no such file"), None);
    }
}
