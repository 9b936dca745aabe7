//! `palisade forget` and `retire`: delete what the cluster has recorded about jobs, or stop watching a job.

use std::time::Duration;

use clap::{ArgGroup, Args};
use lock_api::{ForgetOldRequest, ForgetRequest, HistoriesQuery, HistoryResponse, RetireRequest};
use lock_client::{Client, LockName, RunName};
use serde::Serialize;

use super::arguments::parse_run;
use crate::confirmation::{confirm, is_interactive};
use crate::exit::{self, Failure, Outcome, say};
use crate::output::Output;
use crate::text::date;

/// The exit status if the name is not known.
const UNKNOWN: u8 = 1;

/// Delete a run's state so that it can run again, or delete job histories
///
/// Needs the role `admin`. A run is not deleted while one of its attempts holds the lock, and a history is not deleted
/// while a recorded request holds the lock or waits for it.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples: palisade forget reports/nightly --run 2026-12-28T03:00Z
          palisade forget --prefix invoice/ --older-than 90d

Exit status: 0, 1 if there is nothing to delete, 75 if it is not confirmed or has changed meanwhile.")]
#[command(group = ArgGroup::new("what").args(["run", "all", "prefix"]).required(true))]
pub(crate) struct ForgetArguments {
    /// Name of the lock
    #[arg(required_unless_present = "prefix", conflicts_with_all = ["prefix", "older_than"])]
    pub(crate) name: Option<LockName>,

    /// Delete the old histories of all locks whose names begin with this, except for jobs with a schedule
    #[arg(long, requires = "older_than")]
    pub(crate) prefix: Option<String>,

    /// With --prefix: minimum time since the lock was last held, such as 90d or 2y
    #[arg(long, value_name = "DURATION", requires = "prefix", value_parser = humantime::parse_duration)]
    pub(crate) older_than: Option<Duration>,

    /// The run whose state to delete. Its attempts stay in the history
    #[arg(long, value_parser = parse_run)]
    pub(crate) run: Option<RunName>,

    /// Delete the whole history. All runs of the lock can then run again
    #[arg(long = "all", id = "all")]
    _all: bool,

    /// Do not ask for confirmation
    #[arg(long, short)]
    pub(crate) yes: bool,
}

pub(crate) async fn run(client: &Client, arguments: ForgetArguments, output: Output) -> Outcome {
    match (arguments.name, arguments.prefix.zip(arguments.older_than)) {
        (Some(lock), _) => forget_one(client, lock, arguments.run, arguments.yes, output).await,
        (None, Some((prefix, age))) => forget_old(client, prefix, age, arguments.yes, output).await,
        (None, None) => Err(Failure::usage("give a name, or --prefix and --older-than")),
    }
}

fn unknown(what: &str) -> Failure {
    Failure::new(
        UNKNOWN,
        format_args!("{what} was not found; nothing was changed"),
    )
}

async fn forget_one(
    client: &Client,
    lock: LockName,
    run: Option<RunName>,
    yes: bool,
    output: Output,
) -> Outcome {
    let what = match &run {
        Some(run) => format!("the run \"{run}\" of \"{lock}\""),
        None => format!("the history of \"{lock}\""),
    };
    // The answer to a repeated request cannot tell a wrong name from a success, so look first.
    let history = client.history(&lock, run.as_ref()).await?;
    if run.is_some() && history.run.is_none() {
        return Err(unknown(&what));
    }
    confirm(
        yes,
        &format!("Deleted runs can be executed again. Delete {what}?"),
    )?;
    if !yes && is_interactive() {
        let now = client.history(&lock, run.as_ref()).await?;
        let newest = |of: &HistoryResponse| of.holds.first().map(|it| (it.token, it.result));
        if newest(&now) != newest(&history) {
            let message = format!("{what} has had an attempt meanwhile; nothing was changed");
            return Err(Failure::new(exit::NOT_ACQUIRED, message));
        }
    }
    let forgotten = client.forget(&ForgetRequest { lock, run }).await?;
    if !forgotten.existed && history.run.is_none() && history.holds.is_empty() {
        return Err(unknown(&what));
    }
    output.show(&forgotten, |_| format!("{what} was deleted\n"))
}

#[derive(Default, Serialize)]
struct OldHistories {
    forgotten: Vec<LockName>,
    kept: u64,
}

async fn forget_old(
    client: &Client,
    prefix: String,
    age: Duration,
    yes: bool,
    output: Output,
) -> Outcome {
    // The age is counted by the cluster's date, so this machine's clock does not matter.
    let query = HistoriesQuery {
        prefix: Some(prefix.clone()),
        page_size: Some(1),
        ..HistoriesQuery::default()
    };
    let now = Duration::from_millis(client.histories(&query).await?.unix_ms);
    let ended_before_unix_ms = u64::try_from(now.saturating_sub(age).as_millis()).unwrap_or(0);
    let what = format!(
        "with the prefix {prefix:?}, last held before {}",
        date(ended_before_unix_ms)
    );
    let request = |dry_run| ForgetOldRequest {
        prefix: prefix.clone(),
        ended_before_unix_ms,
        dry_run: Some(dry_run),
        cursor: None,
    };
    let count = send_all(client, request(true)).await?.forgotten.len();
    if !yes {
        let question =
            format!("Deleted runs can be executed again. Delete {count} histories {what}?");
        if !is_interactive() {
            return Err(Failure::usage(format_args!(
                "{question} Cannot prompt without a terminal: pass --yes to confirm; nothing was changed"
            )));
        }
        confirm(false, &question)?;
    }
    let old = send_all(client, request(false)).await?;
    if let rest @ 1.. = count.saturating_sub(old.forgotten.len()) {
        say(format_args!(
            "{rest} more histories matched. They are in use now, or were deleted by a request whose response \
             was lost: see the audit log"
        ));
    }
    output.show(&old, |old| {
        let kept = match old.kept {
            0 => String::new(),
            kept => {
                format!("kept {kept} that are in use or have a schedule: see `palisade retire`\n")
            }
        };
        format!("deleted {} histories {what}\n{kept}", old.forgotten.len())
    })
}

async fn send_all(client: &Client, mut request: ForgetOldRequest) -> Result<OldHistories, Failure> {
    let mut all = OldHistories::default();
    loop {
        let page = client.forget_old(&request).await.inspect_err(|_| {
            if request.dry_run != Some(true) && !all.forgotten.is_empty() {
                say(format_args!(
                    "{} histories were deleted so far. Run the command again for the rest",
                    all.forgotten.len()
                ));
            }
        })?;
        all.forgotten.extend(page.forgotten);
        all.kept += page.kept;
        request.cursor = page.next_cursor;
        if request.cursor.is_none() {
            return Ok(all);
        }
    }
}

pub(crate) async fn retire(client: &Client, lock: LockName, output: Output) -> Outcome {
    let what = format!("the job \"{lock}\"");
    let retired = client.retire(&RetireRequest { lock }).await?;
    if !retired.existed {
        return Err(unknown(&what));
    }
    output.show(&retired, |_| {
        format!("{what} is retired: its overdue alert is off until it runs with a schedule again\n")
    })
}
