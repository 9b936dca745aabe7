//! Writes the report of a run from the files in the run's folder. The report is one self-contained HTML page.

mod evidence;
mod headline;
mod holds;
mod junit;
mod story;
mod terminal;
mod timeline;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, bail};
use askama::Template;
use itertools::Itertools;
use jepsen_checker::format::Format;
use jepsen_checker::lock_checks::GrantHistory;
use jepsen_checker::{FailMeaning, History, OperationOutcome, html};

use crate::arguments::ReportArguments;
use crate::command::{self, message};
use crate::environment;
use crate::run_directory::{
    CLUSTER, CheckResult, ClusterSample, FaultOutcome, FaultRecord, HISTORY, NEMESIS, NODES,
    REPORT, RESULTS, RUN, Results, RunDescription, RunDirectory, RunVerdict, VIOLATION,
};
use crate::workload::trials::{TrialFault, injected_faults};
use evidence::{Evidence, evidence};
use headline::Headline;
pub(crate) use junit::{check_junit, write_junit};
use story::Story;
pub(crate) use terminal::print_results;
use timeline::Timeline;

/// The maximum length of each list of errors, findings or faults.
const MOST_LISTED: usize = 25;

pub(crate) fn run(arguments: &ReportArguments) -> Result<u8> {
    let page = write(&RunDirectory::open(&arguments.dir))?;
    message(&format!("report: {}", page.display()));
    Ok(command::VALID)
}

/// Writes `report.html` into the folder of a run, and returns its path.
pub(crate) fn write(directory: &RunDirectory) -> Result<PathBuf> {
    let sources = Sources::read(directory)?;
    let path = directory.path(REPORT);
    write_page(&path, &Page::new(&sources))?;
    Ok(path)
}

fn write_page(path: &Path, page: &impl Template) -> Result<()> {
    let text = page.render().map_err(std::io::Error::other);
    text.and_then(|text| std::fs::write(path, text))
        .with_context(|| format!("{} cannot be written", path.display()))
}

struct Sources {
    directory: RunDirectory,
    run: RunDescription,
    results: Option<Results>,
    history: Option<History>,
    faults: Vec<FaultRecord>,
    trial_faults: Vec<TrialFault>,
    samples: Vec<ClusterSample>,
    problems: Vec<String>,
}

impl Sources {
    fn read(directory: &RunDirectory) -> Result<Self> {
        let mut run: RunDescription = directory.read(RUN).with_context(|| {
            let folder = directory.root().display();
            format!("{folder} is not the output directory of a run: {RUN} cannot be read")
        })?;
        if run.version != 1 {
            bail!("{RUN} has the unknown version {}", run.version);
        }
        environment::hide_stored_values(&mut run);
        let mut problems = Vec::new();
        let mut problem = |name: &str, error: &dyn ToString| {
            problems.push(format!("{name} cannot be read: {}", error.to_string()));
        };
        let results = directory
            .read(RESULTS)
            .map_err(|error| problem(RESULTS, &error));
        let faults = directory
            .read_lines(NEMESIS)
            .map_err(|error| problem(NEMESIS, &error));
        let samples = directory
            .read_lines(CLUSTER)
            .map_err(|error| problem(CLUSTER, &error));
        let history = std::fs::read(directory.path(HISTORY))
            .map_err(anyhow::Error::from)
            .and_then(|text| Ok(Format::JsonLines.read(&text[..], FailMeaning::Observation)?))
            .map_err(|error| problem(HISTORY, &error));
        Ok(Sources {
            directory: directory.clone(),
            run,
            results: results.ok(),
            trial_faults: history.as_ref().map(injected_faults).unwrap_or_default(),
            history: history.ok(),
            faults: faults.unwrap_or_default(),
            samples: samples.unwrap_or_default(),
            problems,
        })
    }

    /// Explains a violation of each failed check, unless an earlier check has found the same one.
    fn stories(&self) -> Vec<Story> {
        let Some(results) = &self.results else {
            return Vec::new();
        };
        let checks = results.by_importance().into_iter();
        checks
            .filter(|check| check.has_failed() && results.find_original(check).is_none())
            .filter_map(|check| self.story(check))
            .collect()
    }

    fn story(&self, check: &CheckResult) -> Option<Story> {
        let mut story = Story::new(
            check,
            self.history.as_ref()?,
            &self.faults,
            self.run.clients,
        )?;
        let command = self.run.command.split(" --trial ").next()?;
        let trial = check.findings.first()?.trial.as_ref();
        story.replay = trial.map(|trial| format!("{command} --trial {trial}"));
        Some(story)
    }

    /// A client gets a new process number after each unknown outcome.
    fn client_of(&self, process: u64) -> u64 {
        process % self.run.clients.max(1)
    }

    /// Returns the time of the last event or sample, but at least 1.
    fn end_ns(&self) -> u64 {
        let last_event = self.history.iter().flat_map(History::events).last();
        let last_sample = self.samples.last().map(|sample| sample.time_ns);
        let last_event = last_event.and_then(|event| event.time_ns);
        last_event.max(last_sample).unwrap_or(0).max(1)
    }
}

#[derive(Template)]
#[template(path = "report.html")]
struct Page<'r> {
    run: &'r RunDescription,
    verdict: RunVerdict,
    headline: Headline,
    stories: Vec<Story>,
    results: Option<&'r Results>,
    problems: &'r [String],
    timeline: Timeline,
    evidence: Vec<Evidence<'r>>,
    has_violation_page: bool,
    facts: Vec<(&'static str, String)>,
    /// Faults that were skipped or are indeterminate, and why.
    doubtful_faults: Vec<&'r FaultRecord>,
    latencies: Vec<(&'r str, usize, [String; 4])>,
    errors: Vec<(FailedOperations<'r>, usize)>,
    /// The links to the nodes' logs, and to all files.
    logs: Vec<String>,
    files: Vec<String>,
    styles: [&'static str; 2],
    script: &'static str,
}

/// A function, its outcome, and the reason for that.
type FailedOperations<'r> = (&'r str, &'static str, String);

impl<'r> Page<'r> {
    fn new(sources: &'r Sources) -> Self {
        let run = &sources.run;
        let results = sources.results.as_ref();
        let verdict = results.map_or(RunVerdict::Unknown, |results| results.verdict);
        let evidence = evidence(sources);
        let lines: BTreeSet<u64> = evidence
            .iter()
            .flat_map(|it| &it.check.findings)
            .flat_map(|finding| finding.lines.clone())
            .collect();
        let record = sources.history.as_ref().map(GrantHistory::read);
        let holds = match record {
            Some(Ok(record)) => holds::holds(&record, sources.end_ns()),
            _ => Vec::new(),
        };
        let doubtful = sources
            .faults
            .iter()
            .filter(|fault| fault.outcome != FaultOutcome::Installed);
        let history = sources.history.as_ref();
        Page {
            run,
            verdict,
            headline: Headline::new(run, results),
            stories: sources.stories(),
            results,
            problems: &sources.problems,
            timeline: Timeline::new(sources, &holds, &lines),
            evidence,
            has_violation_page: sources.directory.path(VIOLATION).exists(),
            facts: facts(run),
            doubtful_faults: doubtful.take(MOST_LISTED).collect(),
            latencies: history.map(latencies).unwrap_or_default(),
            errors: history.map(errors).unwrap_or_default(),
            logs: list_names(&sources.directory, NODES),
            files: list_names(&sources.directory, ""),
            styles: [html::STYLE, include_str!("../../templates/report.css")],
            script: include_str!("../../templates/report.js"),
        }
    }

    fn checks(&self) -> Vec<&CheckResult> {
        self.results.map(Results::by_importance).unwrap_or_default()
    }
}

fn facts(run: &RunDescription) -> Vec<(&'static str, String)> {
    let time = |unix_ms: u64| {
        let time = UNIX_EPOCH + Duration::from_millis(unix_ms);
        humantime::format_rfc3339_seconds(time).to_string()
    };
    let ended = run.ended_unix_ms.map(time);
    let mut nodes = run.nodes.clone();
    for (node, endpoint) in nodes.iter_mut().zip(&run.endpoints) {
        *node += &format!(" ({endpoint})");
    }
    let spares = (run.spare_clients > 0).then(|| format!("up to {}", run.spare_clients));
    let mut variables = run.environment.iter().map(|it| environment::name_of(it));
    let mut facts = vec![
        ("system", run.system_version.clone().unwrap_or_default()),
        ("binary", run.binary.clone()),
        ("environment variables", variables.join(", ")),
        ("nodes", nodes.join(", ")),
        ("keys", run.keys.join(", ")),
        (
            "clients",
            run.clients.saturating_sub(run.spare_clients).to_string(),
        ),
        ("spare clients for trials", spares.unwrap_or_default()),
        ("target rate", format!("{} operations/s", run.rate)),
        ("faults", run.nemeses.join(", ")),
        ("duration", duration_text(run.time_ms * 1_000_000)),
        ("recovery", duration_text(run.recovery_ms * 1_000_000)),
        ("started", time(run.started_unix_ms)),
        ("finished", ended.unwrap_or_else(|| "killed".to_owned())),
    ];
    facts.retain(|(_, fact)| !fact.is_empty());
    facts
}

/// Returns for each function the number of successes, and their latency: 50th, 90th and 99th percentile, and maximum.
fn latencies(history: &History) -> Vec<(&str, usize, [String; 4])> {
    let mut functions: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for operation in history.operations() {
        let begin = history.time_ns(operation.invocation);
        let end = operation.completion.and_then(|end| history.time_ns(end));
        if let (Some(_), Some(begin), Some(end)) = (operation.answer(), begin, end) {
            let latencies = functions.entry(&operation.function).or_default();
            latencies.push(end - begin);
        }
    }
    functions
        .into_iter()
        .map(|(function, mut sorted)| {
            sorted.sort_unstable();
            let percentiles = [50, 90, 99, 100].map(|percent| {
                let rank = (sorted.len() * percent).div_ceil(100);
                duration_text(sorted[rank - 1])
            });
            (function, sorted.len(), percentiles)
        })
        .collect()
}

/// The most frequent reasons for which operations failed or have an unknown outcome.
fn errors(history: &History) -> Vec<(FailedOperations<'_>, usize)> {
    let mut counts: BTreeMap<FailedOperations<'_>, usize> = BTreeMap::new();
    for operation in history.operations() {
        let outcome = match operation.outcome {
            OperationOutcome::Ok(_) => continue,
            OperationOutcome::Fail(_) => "failed",
            OperationOutcome::Info => "unknown",
        };
        let reason = match history.error_code(operation) {
            Some(code) => code.to_plain_text(),
            None => "still in flight when the run finished".to_owned(),
        };
        // Hide the digits, so that errors that differ only in a port number are counted together.
        let reason = reason.replace(|letter: char| letter.is_ascii_digit(), "#");
        let key = (&*operation.function, outcome, shorten(&reason, 160));
        *counts.entry(key).or_default() += 1;
    }
    let mut errors: Vec<_> = counts.into_iter().collect();
    errors.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    errors.truncate(MOST_LISTED);
    errors
}

fn list_names(directory: &RunDirectory, folder: &str) -> Vec<String> {
    std::fs::read_dir(directory.path(folder))
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| entry.file_name().into_string().ok())
        .filter(|name| name != REPORT && name != NODES)
        .sorted()
        .collect()
}

pub(crate) fn shorten(text: &str, most: usize) -> String {
    match text.char_indices().nth(most) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

fn seconds_text(time_ns: u64) -> String {
    format!("{:.3} s", time_ns as f64 / 1e9)
}

fn duration_text(duration_ns: u64) -> String {
    let ms = duration_ns as f64 / 1e6;
    let (number, unit) = match duration_ns {
        1_000_000_000.. => (ms / 1e3, "s"),
        _ => (ms, "ms"),
    };
    // Three digits are enough.
    let decimals = match number {
        100.0.. => 0,
        10.0.. => 1,
        _ => 2,
    };
    let text = format!("{number:.decimals$}");
    let text = match text.split_once('.') {
        Some(_) => text.trim_end_matches('0').trim_end_matches('.'),
        None => &text,
    };
    format!("{text} {unit}")
}

#[cfg(test)]
mod tests;
