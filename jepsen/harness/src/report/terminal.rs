//! Prints the results of a run: the verdict, the story of its violation, and a line for each check.

use std::io::{self, Write};

use itertools::Itertools;
use jepsen_checker::History;

use super::story::Story;
use super::{Sources, seconds_text, shorten};
use crate::command::printable;
use crate::history::is_kill;
use crate::run_directory::{CheckResult, Results, RunDirectory, RunVerdict};

/// How much of a finding is printed. The report shows the whole finding.
const MAX_FINDING_CHARS: usize = 500;

pub(crate) fn print_results(
    out: &mut dyn Write,
    results: &Results,
    left_out: &[String],
    directory: &RunDirectory,
) -> io::Result<()> {
    let why = printable(&results.why);
    writeln!(out, "{}: {why}", results.verdict.into_str())?;
    // If the directory cannot be read, writing the report has already failed with the reason.
    let has_failed = results.checks.iter().any(CheckResult::has_failed);
    let sources = (has_failed || results.verdict == RunVerdict::Unknown)
        .then(|| Sources::read(directory).ok())
        .flatten();
    let stories = sources.as_ref().map(Sources::stories).unwrap_or_default();
    for story in &stories {
        writeln!(out)?;
        if stories.len() > 1 {
            writeln!(out, "  {}:", story.check)?;
        }
        print_story(out, story)?;
    }
    if !stories.is_empty() {
        writeln!(out)?;
    }
    if results.verdict == RunVerdict::Unknown
        && let Some(history) = sources.and_then(|it| it.history)
    {
        print_persistent_errors(out, &history)?;
    }
    for check in results.by_importance() {
        let is_told = stories.iter().any(|it| it.check == check.check);
        print_check(out, results, check, is_told)?;
    }
    let (mut ok, mut fail, mut info) = (0, 0, 0);
    for count in &results.operations {
        ok += count.ok;
        fail += count.fail;
        info += count.info;
    }
    writeln!(out, "  operations: {ok} ok, {fail} failed, {info} unknown")?;
    let faults = results
        .faults
        .iter()
        .map(|fault| format!("{} {}", fault.installed, fault.fault))
        .join(", ");
    let faults = if faults.is_empty() { "none" } else { &faults };
    writeln!(out, "  faults: {faults}")?;
    for what in left_out {
        writeln!(out, "  left out: {}", printable(what))?;
    }
    writeln!(out, "  in {}", directory.root().display())
}

/// An operation that never succeeds usually shows a mistake in the adapter.
fn print_persistent_errors(out: &mut dyn Write, history: &History) -> io::Result<()> {
    let requests = history.operations().iter().filter(|it| !is_kill(it));
    for function in requests.clone().map(|it| &it.function).unique() {
        let mut calls = requests.clone().filter(|it| it.function == *function);
        if calls.clone().all(|it| it.answer().is_none())
            && let Some(error) = calls.find_map(|it| history.error_code(it))
        {
            let error = shorten(&error.to_plain_text(), MAX_FINDING_CHARS);
            writeln!(
                out,
                "  `{function}` never succeeded. Its first error: {}",
                printable(&error)
            )?;
        }
    }
    Ok(())
}

fn print_story(out: &mut dyn Write, story: &Story) -> io::Result<()> {
    for (number, step) in (1..).zip(&story.steps) {
        let mark = if step.is_blamed { '>' } else { ' ' };
        let time = seconds_text(step.time_ns);
        let line = format!("{mark} {number}. {time:>9}  {} {}", step.actor, step.text);
        writeln!(out, "{}", printable(&line))?;
    }
    let conclusion = shorten(&story.conclusion, MAX_FINDING_CHARS);
    writeln!(out, "  {}", printable(&conclusion))?;
    if let Some(command) = &story.replay {
        writeln!(out, "  To replay this trial: {}", printable(command))?;
    }
    Ok(())
}

fn print_check(
    out: &mut dyn Write,
    results: &Results,
    check: &CheckResult,
    is_told: bool,
) -> io::Result<()> {
    let note = if check.counts {
        ""
    } else if check.accepted {
        " (accepted)"
    } else {
        " (does not affect the verdict)"
    };
    let (verdict, name) = (check.verdict.into_str(), &check.check);
    let line = format!("  {verdict:8} {name}{note}: {}", printable(check.summary()));
    if let Some(original) = results.find_original(check) {
        return writeln!(out, "{line} (see {})", original.check);
    }
    writeln!(out, "{line}")?;
    match check.findings.first() {
        Some(first) if check.verdict == RunVerdict::Invalid && !is_told => {
            let mut words = shorten(&first.words, MAX_FINDING_CHARS);
            words.extend(first.trial.iter().map(|it| format!(" (--trial {it})")));
            writeln!(out, "           {}", printable(&words))
        }
        _ => Ok(()),
    }
}
