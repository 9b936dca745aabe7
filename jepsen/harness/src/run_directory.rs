//! Reads and writes the folder of a run, and defines the types of its files. The report uses only this folder.
//!
//! ```text
//! DIR/
//!   run.json             what was run, and how to repeat it    RunDescription
//!   results.json         the verdict, by check                 Results
//!   report.html          a page made from all of this
//!   linearizability.html the first illegal step, if the lock models found one
//!   history.jsonl        what clients requested, and the answers
//!   history.edn          the same, for Jepsen's tools
//!   nemesis.jsonl        the faults                            FaultRecord
//!   cluster.jsonl        the nodes' status over time           ClusterSample
//!   commands.log         what the user's --fault and --heal printed
//!   events.jsonl         what subscriptions received
//!   checked.jsonl        the history as the lock models checked it, if the system has no log
//!   nodes/NAME/log       what the node printed
//!   nodes/NAME/applied.jsonl  the replicated log, as the node applied it
//!   nodes/NAME/data      its data, unless the run is valid
//! ```
//!
//! **Times** ending in `_ns`, and `time` in histories, are nanoseconds on one monotonic clock that starts with the
//! clients. Times ending in `_unix_ms` are wall-clock times, for people.
//!
//! **The history** has one event in each line; findings refer to line numbers, from 1.
//! [`jepsen_checker::lock_checks`] describes functions and fields. Keys begin with the workload: `lock/7`. The process
//! `nemesis` logs `F` when the fault `F` begins, `heal-F` when it ends, and `heal-all` when everything is healed.
//!
//! **The checked history** has one operation for each request, however often it was sent. It shows a cancel as a
//! release, and each holder that a read returned as a failed acquire. It lacks an adapter's `was_held`, and its releases
//! after the TTL. To check it again: `palisade-jepsen check --model lease-lock --fail observation checked.jsonl`.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use jepsen_checker::Conclusion;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use strum::{Display, IntoStaticStr};
use user_input::{NewMode, Replacement};

use crate::command;
use crate::gap::GapKind;

pub(crate) const RUN: &str = "run.json";
pub(crate) const RESULTS: &str = "results.json";
pub(crate) const REPORT: &str = "report.html";
pub(crate) const VIOLATION: &str = "linearizability.html";
pub(crate) const HISTORY: &str = "history.jsonl";
pub(crate) const HISTORY_EDN: &str = "history.edn";
pub(crate) const NEMESIS: &str = "nemesis.jsonl";
pub(crate) const CLUSTER: &str = "cluster.jsonl";
pub(crate) const EVENTS: &str = "events.jsonl";
pub(crate) const CHECKED: &str = "checked.jsonl";
pub(crate) const COMMANDS_LOG: &str = "commands.log";
pub(crate) const NODES: &str = "nodes";

// The checks that concern the run itself, and not the answers.
pub(crate) const ADAPTER_CHECK: &str = "adapter";
pub(crate) const COVERAGE_CHECK: &str = "coverage";
pub(crate) const NODES_CHECK: &str = "nodes";

/// `run.json`: written at the start of a run, and again at its end.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct RunDescription {
    /// Always `palisade-jepsen-run`.
    pub(crate) format: String,
    /// The version of this format: 1.
    pub(crate) version: u32,
    pub(crate) system: String,
    pub(crate) system_version: Option<String>,
    pub(crate) binary: String,
    pub(crate) workload: String,
    /// The value of `--nemesis`. For a replay, the trial's fault.
    pub(crate) nemeses: Vec<String>,
    /// The names of the first members.
    pub(crate) nodes: Vec<String>,
    /// The process `p` of the history belongs to the client `p % clients`.
    pub(crate) clients: u64,
    /// So many of the clients only run trials, and only while the machine has room.
    #[serde(default)]
    pub(crate) spare_clients: u64,
    pub(crate) seed: u64,
    pub(crate) rate: f64,
    /// How long faults and operations ran side by side.
    pub(crate) time_ms: u64,
    /// How long operations continued after everything was healed.
    pub(crate) recovery_ms: u64,
    /// The environment variables that affect the run, as shell assignments without an adapter's values.
    #[serde(default)]
    pub(crate) environment: Vec<String>,
    /// The shell command that repeats the run.
    pub(crate) command: String,
    pub(crate) harness_version: String,
    pub(crate) started_unix_ms: u64,
    /// The wall-clock time at which the clock of the `_ns` times was zero.
    pub(crate) clock_began_unix_ms: Option<u64>,
    /// Absent while the run is in progress, and if the run was killed.
    pub(crate) ended_unix_ms: Option<u64>,
    /// The faults, workloads and checks that the run did not use, and why. For people.
    pub(crate) left_out: Vec<String>,
    /// The workloads that the system offers, and that no client ran.
    #[serde(default)]
    pub(crate) workloads_left_out: Vec<String>,
    /// The endpoints of a cluster that already ran, in the order of `nodes`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) endpoints: Vec<String>,
    /// Patterns for the keys of the run in such a cluster: `set/3f9a01c277be-*`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) keys: Vec<String>,
}

#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub(crate) enum FaultOutcome {
    Installed,
    /// The fault was impossible at that moment. Nothing was changed.
    Skipped,
    /// The fault may not have been in effect, or only in part.
    Indeterminate,
}

/// A line of `nemesis.jsonl`: a fault, written when it is over.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct FaultRecord {
    /// Faults are numbered from 0, in the order in which they began.
    pub(crate) number: u64,
    pub(crate) fault: String,
    pub(crate) group: String,
    /// What was affected, for people: `n3 | n1 n2`.
    pub(crate) target: String,
    pub(crate) nodes: Vec<String>,
    pub(crate) outcome: FaultOutcome,
    pub(crate) begin_ns: u64,
    pub(crate) end_ns: u64,
    /// Why the fault was skipped or is indeterminate, or what was observed.
    pub(crate) reason: Option<String>,
    /// How many bytes were lost in a power cut, because they had been written but not synced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lost_bytes: Option<u64>,
}

/// A line of `cluster.jsonl`: the status of all nodes, several times a second.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ClusterSample {
    pub(crate) time_ns: u64,
    pub(crate) nodes: Vec<NodeSample>,
}

/// The status of a node. The harness asks the node directly, not through the proxies.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct NodeSample {
    pub(crate) node: String,
    /// `running`, `paused` or `down`.
    pub(crate) process: String,
    pub(crate) reachable: bool,
    #[serde(default)]
    pub(crate) leads: bool,
    pub(crate) term: Option<u64>,
}

#[derive(Clone, Copy, Debug, IntoStaticStr, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase", const_into_str)]
pub(crate) enum RunVerdict {
    /// No promise was broken, in a run that could have shown it.
    Valid = command::VALID as isize,
    Invalid = command::INVALID as isize,
    /// No broken promise was found, but too little happened to conclude that there is none.
    Unknown = command::UNKNOWN as isize,
}

impl From<&Conclusion> for RunVerdict {
    fn from(conclusion: &Conclusion) -> Self {
        match conclusion {
            Conclusion::Pass => RunVerdict::Valid,
            Conclusion::Fail => RunVerdict::Invalid,
            Conclusion::Unknown(_) => RunVerdict::Unknown,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Results {
    pub(crate) verdict: RunVerdict,
    pub(crate) why: String,
    pub(crate) checks: Vec<CheckResult>,
    pub(crate) operations: Vec<OperationCount>,
    pub(crate) faults: Vec<FaultCount>,
    /// How often the run reached each rare state. Empty for systems other than Palisade.
    #[serde(default)]
    pub(crate) states: std::collections::BTreeMap<String, u64>,
    #[serde(default)]
    pub(crate) trials: TrialCount,
    /// Set for a replay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) runs: Option<RunCount>,
    pub(crate) judged_ms: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct TrialCount {
    pub(crate) covered: usize,
    pub(crate) total: usize,
    /// The pairs of cast, role, fault and duration. Results of 0.7.0 do not say.
    #[serde(default)]
    pub(crate) covered_pairs: usize,
    #[serde(default)]
    pub(crate) total_pairs: usize,
}

#[derive(Clone, Copy, Debug, Default, derive_more::Display, PartialEq, Serialize, Deserialize)]
#[display("{failed} of {total} runs of the trial failed")]
pub(crate) struct RunCount {
    pub(crate) failed: usize,
    /// Without the runs that passed, but missed the moment of their fault.
    pub(crate) total: usize,
}

impl Results {
    /// Finds an earlier check that has failed for the same operations, so that a violation is shown only once.
    pub(crate) fn find_original(&self, check: &CheckResult) -> Option<&CheckResult> {
        // Two grants can overlap and also have wrong fencing tokens, which is a second violation.
        if !check.has_failed() || check.check == "fencing" {
            return None;
        }
        let is_duplicated = |original: &FindingRecord| {
            check.findings.iter().any(|it| {
                !it.lines.is_empty() && it.lines.iter().all(|line| original.lines.contains(line))
            })
        };
        let mut earlier = self.checks.iter().take_while(|it| it.check != check.check);
        earlier.find(|it| it.has_failed() && it.findings.iter().any(is_duplicated))
    }

    /// Returns the checks that affect the verdict first. Within each part, the order is invalid, unknown, valid.
    /// Omits the inconclusive checks that do not affect it, because nobody need act on those.
    pub(crate) fn by_importance(&self) -> Vec<&CheckResult> {
        let mut checks: Vec<&CheckResult> = self.checks.iter().collect();
        checks.retain(|it| it.counts || it.accepted || it.verdict != RunVerdict::Unknown);
        checks.sort_by_key(|check| {
            let by_verdict = match check.verdict {
                RunVerdict::Invalid => 0,
                RunVerdict::Unknown => 1,
                RunVerdict::Valid => 2,
            };
            (!check.counts, by_verdict)
        });
        checks
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct CheckResult {
    /// The name: `linearizability`, `fencing`, …
    pub(crate) check: String,
    /// The property that is true if the check passes.
    pub(crate) promise: String,
    pub(crate) verdict: RunVerdict,
    /// Whether the check affects the verdict on the run. False if, for example, a fault breaks its preconditions.
    pub(crate) counts: bool,
    /// Whether the check has not passed, and does not count only because `--accept` names it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) accepted: bool,
    /// The cases without which the check cannot pass: `reads of a held lock`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) needs: Option<String>,
    /// How many such cases the run had.
    pub(crate) examined: u64,
    /// If the check has failed, what has happened, in plain words. Results of 0.4.0 and earlier do not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) violation: Option<String>,
    /// The conclusion, for people. The first line is a summary.
    pub(crate) explanation: String,
    /// The evidence. If there are many findings, only the first ones are kept.
    pub(crate) findings: Vec<FindingRecord>,
    /// The first reason why the verdict is unknown, if it is of a known kind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) gap: Option<GapKind>,
}

impl CheckResult {
    pub(crate) fn new(name: &str, promise: &str, verdict: RunVerdict, explanation: String) -> Self {
        CheckResult {
            check: name.to_owned(),
            promise: promise.to_owned(),
            verdict,
            counts: true,
            accepted: false,
            needs: None,
            examined: 0,
            violation: None,
            explanation,
            findings: Vec::new(),
            gap: None,
        }
    }

    pub(crate) fn invalidates_run(&self) -> bool {
        self.counts && self.verdict == RunVerdict::Invalid
    }

    /// Whether the check has found a violation, accepted or not.
    pub(crate) fn has_failed(&self) -> bool {
        (self.counts || self.accepted) && self.verdict == RunVerdict::Invalid
    }

    /// Puts a new first line before the explanation.
    pub(crate) fn set_summary(&mut self, summary: String) {
        self.explanation = match &*self.explanation {
            "" => summary,
            rest => format!("{summary}\n{rest}"),
        };
    }

    /// Returns the first line of the explanation, without the verdict at its start.
    pub(crate) fn summary(&self) -> &str {
        let line = self.explanation.lines().next().unwrap_or_default();
        let after_verdict = line
            .strip_prefix(self.verdict.into_str())
            .and_then(|rest| rest.strip_prefix(": "));
        after_verdict.unwrap_or(line)
    }

    /// Returns the first line of the first finding, or the summary if there is no finding.
    pub(crate) fn first_finding(&self) -> &str {
        let first = self.findings.first();
        let words = first.and_then(|finding| finding.words.lines().next());
        words.unwrap_or_else(|| self.summary())
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct FindingRecord {
    pub(crate) words: String,
    /// The numbers of the lines in `history.jsonl` that show the finding.
    pub(crate) lines: Vec<u64>,
    /// The name of the trial in which it occurred.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) trial: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OperationCount {
    pub(crate) workload: String,
    pub(crate) function: String,
    pub(crate) ok: u64,
    pub(crate) fail: u64,
    /// Operations with an unknown outcome.
    pub(crate) info: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FaultCount {
    pub(crate) fault: String,
    pub(crate) group: String,
    pub(crate) installed: u64,
    /// How many of the installed faults have counted. Results of 0.3.0 and earlier do not say.
    pub(crate) counted: Option<u64>,
    pub(crate) skipped: u64,
    pub(crate) indeterminate: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct RunDirectory {
    root: PathBuf,
}

impl RunDirectory {
    /// Creates the folder. Fails if it is not empty, so that a run never overwrites another run.
    pub(crate) fn create(root: &Path) -> Result<Self> {
        let create = || {
            std::fs::create_dir_all(root)?;
            if std::fs::read_dir(root)?.next().is_some() {
                return Err(io::Error::other(
                    "it is not empty; choose a new directory with --out",
                ));
            }
            // Nodes run in another folder, so they need an absolute path.
            root.canonicalize()
        };
        let root =
            create().with_context(|| format!("the directory {} cannot be used", root.display()))?;
        Ok(RunDirectory { root })
    }

    /// Creates the folder that `--out` names, or else `name` in `jepsen-runs`.
    pub(crate) fn create_out(out: Option<&Path>, name: &str) -> Result<Self> {
        Self::create(out.unwrap_or(&Path::new("jepsen-runs").join(name)))
    }

    pub(crate) fn open(root: &Path) -> Self {
        RunDirectory {
            root: root.to_owned(),
        }
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    pub(crate) fn node(&self, name: &str) -> PathBuf {
        self.root.join(NODES).join(name)
    }

    /// Writes a JSON object to a file, completely or not at all.
    pub(crate) fn write<T: Serialize>(&self, name: &str, object: &T) -> io::Result<()> {
        let text = serde_json::to_string_pretty(object)? + "\n";
        Replacement::write(&self.path(name), NewMode::Umask, &text)?.finish()
    }

    pub(crate) fn read<T: DeserializeOwned>(&self, name: &str) -> io::Result<T> {
        Ok(serde_json::from_slice(&std::fs::read(self.path(name))?)?)
    }

    /// Creates a file of JSON lines.
    pub(crate) fn lines(&self, name: &str) -> io::Result<LinesWriter> {
        let out = BufWriter::new(File::create(self.path(name))?);
        Ok(LinesWriter { out })
    }

    /// Reads a file of JSON lines. If the run was killed, the last line may be incomplete and is ignored.
    pub(crate) fn read_lines<T: DeserializeOwned>(&self, name: &str) -> io::Result<Vec<T>> {
        let text = std::fs::read_to_string(self.path(name))?;
        let complete = text.rfind('\n').map_or("", |end| &text[..end]);
        complete
            .lines()
            .map(|line| Ok(serde_json::from_str(line)?))
            .collect()
    }
}

/// Writes a file of JSON lines. Each line is flushed at once, so that it survives if the run is killed.
#[derive(Debug)]
pub(crate) struct LinesWriter {
    out: BufWriter<File>,
}

impl LinesWriter {
    pub(crate) fn push(&mut self, item: &impl Serialize) -> io::Result<()> {
        serde_json::to_writer(&mut self.out, item)?;
        self.out.write_all(b"\n")?;
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn create_refuses_a_used_folder() {
        let folder = tempfile::tempdir().unwrap();
        let run = RunDirectory::create(&folder.path().join("run")).unwrap();
        run.write(RUN, &1).unwrap();
        let error = format!("{:#}", RunDirectory::create(run.root()).unwrap_err());
        assert!(error.contains("not empty"), "{error}");
    }

    #[test]
    fn read_lines_skips_an_incomplete_line() {
        let folder = tempfile::tempdir().unwrap();
        let run = RunDirectory::create(folder.path()).unwrap();
        let mut out = run.lines(NEMESIS).unwrap();
        out.push(&1).unwrap();
        out.push(&2).unwrap();
        let path = run.path(NEMESIS);
        let text = std::fs::read_to_string(&path).unwrap();
        std::fs::write(path, text + "\"cut o").unwrap();
        assert_eq!(run.read_lines::<u64>(NEMESIS).unwrap(), [1, 2]);
    }
}
