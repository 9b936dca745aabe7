//! `palisade-jepsen check`: checks recorded histories.

mod detect;
mod doubts;
mod input;

use std::io::{ErrorKind, Write};
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use itertools::Itertools;
use jepsen_checker::bank::constant_total;
use jepsen_checker::format::{Format, Order, OrderDoubt, Reading, TimeUnit};
use jepsen_checker::models::{AnyModel, Locks};
use jepsen_checker::transactions::{Isolation, TransactionReport, check_transactions};
use jepsen_checker::witness::{LogDump, WitnessReport, WitnessVerdict};
use jepsen_checker::{
    Budget, CheckReport, Conclusion, History, Report, UnknownReason, Verdict, explain, html,
};

use crate::arguments::{CheckArguments, Model};
use crate::command::{self, error_text, message, printable};
use crate::run_directory::RunVerdict;
use input::{MemoryLimit, is_stdin, read};

pub(crate) fn run(arguments: &CheckArguments) -> u8 {
    if let Err(problem) = validate(arguments) {
        message(&error_text(problem));
        return command::FAILED;
    }
    let mut worst = command::VALID;
    for file in &arguments.files {
        let name = file.display().to_string();
        let result = check_file(arguments, file);
        let verdict = result.as_ref().map(|checked| checked.decision.verdict());
        let status = verdict.map_or(command::FAILED, |verdict| verdict as u8);
        worst = command::worst(worst, status);
        if let (Ok(checked), Some(page)) = (&result, &arguments.html)
            && let Err(problem) = write_page(checked, &name, page)
        {
            message(&error_text(problem));
            worst = command::worst(worst, command::FAILED);
        }
        match print(arguments, &name, &result) {
            Ok(()) => {}
            // The program that reads the output has closed the pipe, as `head` does.
            Err(error) if error.kind() == ErrorKind::BrokenPipe => return worst,
            Err(error) => {
                message(&format!("cannot print the result: {error}"));
                return command::worst(worst, command::FAILED);
            }
        }
    }
    worst
}

fn validate(arguments: &CheckArguments) -> Result<()> {
    let several = arguments.files.len() > 1;
    if several && arguments.html.is_some() {
        bail!("--html draws one history: name one FILE");
    }
    if several && arguments.log.is_some() {
        bail!("--log belongs to one history: name one FILE");
    }
    if arguments.files.iter().filter(|file| is_stdin(file)).count() > 1 {
        bail!("standard input contains one history: name `-` once");
    }
    Ok(())
}

enum Decision {
    Search(Report),
    Witness(WitnessReport),
    Transactions(TransactionReport, Isolation),
    Bank(CheckReport),
}

struct Checked {
    history: History,
    decision: Decision,
    /// The format and the model: `format edn (guessed), model kv`.
    read_as: String,
    /// The name of the model, if it was guessed.
    guessed_model: Option<String>,
    order_doubt: Option<OrderDoubt>,
    seconds: f64,
}

impl Decision {
    fn verdict(&self) -> RunVerdict {
        match self {
            Decision::Search(report) => match report.verdict {
                Verdict::Valid { .. } => RunVerdict::Valid,
                Verdict::Invalid(_) => RunVerdict::Invalid,
                Verdict::Unknown(_) => RunVerdict::Unknown,
            },
            Decision::Witness(report) => match report.verdict {
                WitnessVerdict::Proven => RunVerdict::Valid,
                WitnessVerdict::Refuted(_) => RunVerdict::Invalid,
                WitnessVerdict::Unknown(_) => RunVerdict::Unknown,
            },
            Decision::Transactions(report, isolation) => {
                RunVerdict::from(&report.conclusion(*isolation))
            }
            Decision::Bank(report) => RunVerdict::from(&report.conclusion),
        }
    }

    /// Turns `valid` into `unknown` if the history shows nothing. The checks of transactions and banks do that themselves.
    fn require_observation(&mut self, model: &AnyModel, history: &History) -> Result<()> {
        match self {
            Decision::Search(report) if report.verdict.is_valid() => {
                if let Some(reason) = model.find_missing_observation(history)? {
                    report.verdict = Verdict::Unknown(reason);
                }
            }
            // The log shows whether a write was kept, so no read is needed.
            Decision::Witness(report)
                if report.verdict == WitnessVerdict::Proven && !history.has_success() =>
            {
                let missing = "operation";
                let reason = UnknownReason::NothingObserved { missing };
                report.verdict = WitnessVerdict::Unknown(reason.to_string());
            }
            _ => {}
        }
        Ok(())
    }
}

fn check_file(arguments: &CheckArguments, file: &Path) -> Result<Checked> {
    let started = Instant::now();
    let limit = MemoryLimit::new(arguments.memory_mib);
    let input = read(file, limit)?;
    detect::refuse_jepsen_text(&input)?;
    let format = match arguments.format {
        Some(format) => format,
        None => detect::format(&input)?,
    };
    limit.refuse_more(format.memory_bytes_for(&input))?;
    let mut checked = check_in_order(arguments, &input, format, arguments.order, started)?;
    if let Some(OrderDoubt { order, evidence }) = &checked.order_doubt {
        // Even Jepsen's times contradict its index now and then. That is harmless if the verdict is the same.
        let by_time = check_in_order(arguments, &input, format, Some(Order::Time), Instant::now());
        let verdict = checked.decision.verdict();
        let by_time = by_time.map(|checked| checked.decision.verdict()).ok();
        if by_time != Some(verdict) {
            let by_time = by_time.map_or("unusable", |verdict| verdict.into_str());
            bail!(
                "by {order}, {evidence}. The history is {} by {order}, and {by_time} by time. If it was joined from \
                 several logs, add --order time. If the {order} has the order in which one observer saw the events, add \
                 --order {order}",
                verdict.into_str()
            );
        }
        checked.read_as += &format!(", the same verdict by {order} and by time");
    }
    Ok(checked)
}

fn check_in_order(
    arguments: &CheckArguments,
    input: &[u8],
    format: Format,
    order: Option<Order>,
    started: Instant,
) -> Result<Checked> {
    let fail = arguments.fail.unwrap_or(format.fail_meaning());
    let read = |unit| format.read_with(input, fail, unit, order);
    let Reading {
        history,
        notes,
        time_units,
        unclear_fields,
        order_doubt,
    } = read(arguments.time_unit)?;
    ensure!(!history.events().is_empty(), "the history is empty");
    let model = match &arguments.model {
        Some(model) => model.clone(),
        None => detect::model(&history)?,
    };
    if arguments.log.is_some() && !matches!(model, Model::Objects(_)) {
        bail!("--log does not check transactions or banks: leave it out");
    }
    let (decision, model_name) = match &model {
        Model::Transactions(isolation) => {
            doubts::refuse_lists_of_several_keys(&history, &arguments.ignore)?;
            let report = check_transactions(&history)?;
            let name = format!("transactions:{isolation}");
            (Decision::Transactions(report, *isolation), name)
        }
        Model::Bank(total) => {
            let report = constant_total(&history, *total, arguments.allow_negative_balances)?;
            (Decision::Bank(report), "bank".to_owned())
        }
        Model::Objects(model) => {
            match model {
                AnyModel::Locks(locks) => doubts::refuse_incomplete_locks(&history, *locks)?,
                AnyModel::Data(_) => doubts::refuse_ignored_values(&history, model.name())?,
            }
            doubts::refuse_unclear_fields(&unclear_fields, model, &arguments.ignore)?;
            let mut decision = check_objects(arguments, model, &history, started)?;
            if matches!(model, AnyModel::Locks(_))
                && let Some(other) = doubts::with_refusals(model, &history, &arguments.ignore)
            {
                let again = check_objects(arguments, model, &other.history, started)?.verdict();
                let differs = again != decision.verdict() && again != RunVerdict::Unknown;
                // An answer of 0 or 1 may mean no or yes, instead of being a fencing token.
                let is_fenced = matches!(model, AnyModel::Locks(Locks::FencedMutex));
                if differs || is_fenced && again == RunVerdict::Invalid {
                    bail!(other.problem);
                }
            }
            if let (AnyModel::Locks(Locks::LeaseLock), [_, others @ ..]) = (model, &time_units[..])
            {
                // Leases expire by time, so another time unit may lead to another verdict.
                for unit in others {
                    let again = read(Some(*unit))?.history;
                    let again = check_objects(arguments, model, &again, started)?;
                    if again.verdict() != decision.verdict() {
                        bail!(describe_unclear_unit(&history, &time_units));
                    }
                }
            }
            if let Decision::Search(Report {
                verdict: Verdict::Invalid(violation),
                ..
            }) = &decision
            {
                if matches!(model, AnyModel::Locks(_)) {
                    doubts::refuse_rounded_tokens(&history, violation)?;
                }
                for other in doubts::find_other_readings(model, &history, violation) {
                    let again = check_objects(arguments, &other.model, &other.history, started)?;
                    if again.verdict() == RunVerdict::Valid {
                        bail!(other.problem);
                    }
                }
            }
            decision.require_observation(model, &history)?;
            (decision, model.name().to_owned())
        }
    };
    let guessed = |is_guessed| if is_guessed { " (guessed)" } else { "" };
    let mut read_as = format!(
        "format {format}{}, model {model_name}{}",
        guessed(arguments.format.is_none()),
        guessed(arguments.model.is_none())
    );
    for note in notes {
        read_as = format!("{read_as}, {note}");
    }
    Ok(Checked {
        history,
        decision,
        read_as,
        guessed_model: arguments.model.is_none().then_some(model_name),
        order_doubt,
        seconds: started.elapsed().as_secs_f64(),
    })
}

fn describe_unclear_unit(history: &History, units: &[TimeUnit]) -> String {
    let last = history
        .events()
        .iter()
        .rev()
        .find_map(|event| Some((event.line, event.time_ns?)));
    let (line, time_ns) = last.unwrap_or_default();
    let (first, others) = (units[0], units[1..].iter().join(" or "));
    let seconds = time_ns as f64 / 1e9;
    format!(
        "line {line}: `time` would be {seconds} s if it is in {first}, but it can also be in {others}, and then leases \
         expire at different times: specify the unit with --time-unit, as in --time-unit ms"
    )
}

/// Searches for an order that the model allows. With `--log`, verifies the order in that log instead.
fn check_objects(
    arguments: &CheckArguments,
    model: &AnyModel,
    history: &History,
    started: Instant,
) -> Result<Decision> {
    if let Some(log) = &arguments.log {
        let log = read_log(log, MemoryLimit::new(arguments.memory_mib))?;
        return Ok(Decision::Witness(model.witness(history, &log)?));
    }
    let deadline = started.checked_add(arguments.timeout);
    let budget = Budget {
        steps: arguments.steps.unwrap_or(u64::MAX),
        memory_bytes: arguments.memory_mib << 20,
        stop: &|| deadline.is_some_and(|deadline| Instant::now() >= deadline),
    };
    Ok(Decision::Search(model.check(history, &budget)?))
}

fn read_log(file: &Path, limit: MemoryLimit) -> Result<LogDump> {
    let log = read(file, limit).and_then(|bytes| {
        limit.refuse_more(Format::JsonLines.memory_bytes_for(&bytes))?;
        let text = String::from_utf8(bytes)?;
        Ok(LogDump::read(&text)?)
    });
    log.with_context(|| format!("the log {}", file.display()))
}

/// Prints one line with the result for a file. If only one file is checked, also prints the explanation.
fn print(arguments: &CheckArguments, name: &str, result: &Result<Checked>) -> std::io::Result<()> {
    let mut out = std::io::stdout().lock();
    match result {
        Ok(checked) => {
            if let (RunVerdict::Invalid, Some(model)) =
                (checked.decision.verdict(), &checked.guessed_model)
            {
                message(&format!(
                    "{name}: the model {model} is only guessed. If the system has different guarantees, the following \
                     verdict is wrong: specify the model with --model"
                ));
            }
            let verdict = checked.decision.verdict().into_str();
            let read_as = &checked.read_as;
            let (count, seconds) = (checked.history.operations().len(), checked.seconds);
            writeln!(
                out,
                "{name}: {verdict}, {count} operations, {read_as}, {seconds:.3} s"
            )?;
            if arguments.files.len() == 1 {
                let text = match &checked.decision {
                    Decision::Search(report) => explain::report_text(&checked.history, report),
                    Decision::Witness(report) => report.to_string(),
                    Decision::Bank(report) => bank_text(report),
                    Decision::Transactions(report, isolation) => {
                        explain::transactions_text(&checked.history, report, *isolation)
                    }
                };
                for line in text.trim_end().lines() {
                    writeln!(out, "{}", printable(&abbreviate(line)))?;
                }
            }
        }
        Err(problem) => message(&format!(
            "{name}: unusable: {}",
            abbreviate(&error_text(problem))
        )),
    }
    out.flush()
}

fn bank_text(report: &CheckReport) -> String {
    let (reads, wrong) = (report.examined, report.findings_in_all);
    match &report.conclusion {
        Conclusion::Unknown(why) => format!("unknown: {why}"),
        Conclusion::Pass => format!(
            "valid: {reads} reads show the same total\nNot checked: whether the transfers were applied."
        ),
        Conclusion::Fail => {
            let findings = report.findings.iter().map(|it| &it.words).join("\n  ");
            format!("invalid: {wrong} of {reads} reads are wrong\n  {findings}")
        }
    }
}

/// Cuts the middle out of a long line, because a line may quote a whole file.
fn abbreviate(line: &str) -> String {
    const KEPT: usize = 400;
    let length = line.chars().count();
    if length <= 2 * KEPT {
        return line.to_owned();
    }
    let head: String = line.chars().take(KEPT).collect();
    let tail: String = line.chars().skip(length - KEPT).collect();
    format!("{head} … {tail}")
}

fn write_page(checked: &Checked, name: &str, page: &Path) -> Result<()> {
    let Decision::Search(report) = &checked.decision else {
        bail!("--html does not draw transactions or banks");
    };
    let facts = [
        ("operations", checked.history.operations().len().to_string()),
        ("read as", checked.read_as.clone()),
        ("decided in", format!("{:.3} s", checked.seconds)),
    ];
    std::fs::write(page, html::page(name, &checked.history, report, &facts))
        .with_context(|| format!("the page {} cannot be written", page.display()))
}
