//! `palisade history`: shows what the cluster has recorded about jobs, and tells scripts whether one is overdue.

use std::time::Duration;

use clap::Args;
use itertools::Itertools;
use lock_api::{
    ErrorCode, HistoriesQuery, HistoryResponse, HistorySummary, HoldState, JobHealth, RecordedHold,
};
use lock_client::{Client, LockName, RunName};

use super::arguments::parse_run;
use crate::duration;
use crate::exit::{Failure, Outcome};
use crate::output::{Output, or_dash, time};
use crate::text::date;

/// The exit status if a job is overdue, its last success is too old, or a prefix has no job.
const NO: u8 = 1;
/// How many overdue jobs the message names.
const NAMED_JOBS: usize = 10;

/// List the jobs, or show a job's history: holders, times and results
///
/// Only acquisitions with --schedule, --once or --record are recorded. A lock keeps its last 100. Times are in UTC.
#[derive(Debug, Args)]
#[command(after_help = "\
Example: palisade history >/dev/null || send-alert

Exit status: 0, or 1 if the list has an overdue job, --prefix finds no job, or the last success is older than --max-age; 69 if the cluster is unreachable.")]
pub(crate) struct HistoryArguments {
    /// Name of the lock [default: list the jobs]
    pub(crate) name: Option<LockName>,

    /// List only locks whose names begin with this
    #[arg(long, conflicts_with = "name")]
    pub(crate) prefix: Option<String>,

    /// Show only the attempts of this run
    #[arg(long, requires = "name", conflicts_with = "prefix", value_parser = parse_run)]
    pub(crate) run: Option<RunName>,

    /// Exit with 1 unless a holder has recorded a success within this time
    #[arg(long, value_name = "DURATION", requires = "name", conflicts_with_all = ["prefix", "run"], value_parser = duration::parse)]
    pub(crate) max_age: Option<Duration>,
}

pub(crate) async fn show(client: &Client, arguments: HistoryArguments, output: Output) -> Outcome {
    let Some(name) = &arguments.name else {
        return list(client, arguments.prefix, output).await;
    };
    let history = client.history(name, arguments.run.as_ref()).await?;
    let shown = output.show(&history, |history| {
        match (history.holds.as_slice(), &arguments.run) {
            ([], None) => {
                "no history is recorded. Use `palisade lock` with --schedule, --once or --record\n"
                    .to_owned()
            }
            ([], Some(run)) => match &history.run {
                Some(view) => format!(
                    "the run \"{run}\": {} in attempt {}, which is older than the history\n",
                    view.state, view.attempts
                ),
                None => format!("the run \"{run}\" was not found\n"),
            },
            (holds, run) => {
                let table = output.table(
                    "BEGAN  RUN  ATTEMPT  OWNER  TOKEN  DURATION  RESULT",
                    holds.iter().flat_map(|hold| rows(hold, run.is_none())),
                );
                match run.as_ref().filter(|_| history.run.is_none()) {
                    Some(run) => {
                        format!("{table}the run \"{run}\" was deleted, and can run again\n")
                    }
                    None => table + &describe_due_date(&history.health),
                }
            }
        }
    });
    arguments
        .max_age
        .map_or(Ok(()), |age| check_age(&history, age))?;
    shown
}

fn describe_due_date(health: &JobHealth) -> String {
    match health.due_unix_ms.map(date) {
        Some(due) if health.hanging => {
            format!("HANGING: a success was due by {due}, and the job is still running\n")
        }
        Some(due) if health.overdue => format!("OVERDUE: a success was due by {due}\n"),
        Some(due) => format!("the next success is due by {due}\n"),
        None if health.retired => "the job is retired\n".to_owned(),
        None => String::new(),
    }
}

/// The row of a hold, and then one for the runs that were missed before it.
fn rows(hold: &RecordedHold, shows_missed: bool) -> impl Iterator<Item = [String; 7]> {
    let missed = (shows_missed && hold.follows_missed_run == Some(true))
        .then(|| ["-", "-", "-", "-", "-", "-", "missed: one run or more"].map(str::to_owned));
    [row(hold)].into_iter().chain(missed)
}

fn row(hold: &RecordedHold) -> [String; 7] {
    [
        date(hold.began_unix_ms),
        or_dash(hold.run.as_ref()),
        or_dash(hold.attempt),
        or_dash(hold.owner.as_ref()),
        hold.token.to_string(),
        time(hold.duration_ms),
        result_of(hold),
    ]
}

fn result_of(hold: &RecordedHold) -> String {
    // These texts can have line ends.
    let texts = hold
        .message
        .iter()
        .chain(&hold.note)
        .map(|it| it.as_str().replace('\n', "\\n"));
    [HoldState::of(hold).to_string()]
        .into_iter()
        .chain(texts)
        .join(": ")
}

/// Compares two dates of the cluster, so this machine's clock does not matter.
fn check_age(history: &HistoryResponse, max_age: Duration) -> Result<(), Failure> {
    let lock = &history.lock;
    let Some(ended) = history
        .last_success
        .as_ref()
        .and_then(|it| it.ended_unix_ms)
    else {
        return Err(Failure::new(
            NO,
            format_args!("\"{lock}\" has no recorded success"),
        ));
    };
    let age_ms = history.unix_ms.abs_diff(ended);
    if Duration::from_millis(age_ms) <= max_age {
        return Ok(());
    }
    let (age, max_age) = (time(age_ms), duration::show(max_age));
    let message = if ended > history.unix_ms {
        format!(
            "the last success of \"{lock}\" is dated {age} in the future. Check the nodes' clocks"
        )
    } else {
        format!("\"{lock}\" last succeeded {age} ago, which is more than {max_age}")
    };
    Err(Failure::new(NO, message))
}

async fn list(client: &Client, prefix: Option<String>, output: Output) -> Outcome {
    let mut all = Vec::new();
    let mut query = HistoriesQuery {
        prefix,
        ..HistoriesQuery::default()
    };
    loop {
        let page = client
            .histories(&query)
            .await
            .map_err(|error| match error.code() {
                Some(ErrorCode::Forbidden) => {
                    Failure::with_advice(&error, " List your own jobs with --prefix.")
                }
                _ => error.into(),
            })?;
        all.extend(page.histories);
        query.cursor = page.next_cursor;
        if query.cursor.is_none() {
            break;
        }
    }
    let row = |it: &HistorySummary| {
        [
            it.lock.to_string(),
            state_of(&it.health).to_owned(),
            or_dash(it.last_success_unix_ms.map(date)),
            or_dash(it.health.due_unix_ms.map(date)),
            or_dash(it.last_hold.as_ref().map(result_of)),
        ]
    };
    let shown = output.show(&all, |all| match all.as_slice() {
        [] => "no history was found\n".to_owned(),
        all => output.table(
            "JOB  STATE  LAST SUCCESS  NEXT DUE  LAST RESULT",
            all.iter().map(row),
        ),
    });
    if let Some(prefix) = query
        .prefix
        .filter(|prefix| all.is_empty() && !prefix.is_empty())
    {
        return Err(Failure::new(
            NO,
            format_args!("no job's name begins with {prefix:?}. Check --prefix"),
        ));
    }
    let mut overdue = all.iter().filter(|it| it.health.overdue);
    let named = overdue
        .by_ref()
        .take(NAMED_JOBS)
        .map(|it| format!("\"{}\"", it.lock))
        .join(", ");
    match overdue.count() {
        _ if named.is_empty() => shown,
        0 => Err(Failure::new(NO, format_args!("overdue: {named}"))),
        more => Err(Failure::new(
            NO,
            format_args!("overdue: {named}, and {more} more"),
        )),
    }
}

fn state_of(health: &JobHealth) -> &'static str {
    match health {
        JobHealth { hanging: true, .. } => "hanging",
        JobHealth { overdue: true, .. } => "overdue",
        JobHealth { retired: true, .. } => "retired",
        JobHealth {
            due_unix_ms: Some(_),
            ..
        } => "on time",
        _ => "-",
    }
}
