//! `palisade history` and `forget`: show and delete what the cluster has recorded about jobs.

use std::time::Duration;

use lock_api::{
    EndReason, ForgetRequest, HistoriesQuery, HistoryResponse, HistorySummary, RecordedHold,
};
use lock_client::{Client, JobResult};

use crate::admin::confirm;
use crate::arguments::{ForgetArguments, HistoryArguments};
use crate::duration;
use crate::exit::{Failure, Outcome};
use crate::output::{Output, or_dash, time};
use crate::text::date;

/// The exit status if the last success is too old, or if there is nothing to forget.
const NO: u8 = 1;

pub(crate) async fn show(client: &Client, arguments: HistoryArguments, output: Output) -> Outcome {
    let Some(name) = &arguments.name else {
        return list(client, arguments.prefix, output).await;
    };
    let history = client.history(name, arguments.run.as_ref()).await?;
    let shown = output.show(&history, |history| {
        match (history.holds.as_slice(), &arguments.run) {
            ([], None) => {
                "no hold is recorded. Use `palisade lock` with --record, --once or --once-per\n"
                    .to_owned()
            }
            ([], Some(run)) => match &history.run {
                Some(view) => format!(
                    "the run \"{run}\": {} in attempt {}, which is older than the history\n",
                    view.state, view.attempts
                ),
                None => format!("the run \"{run}\" is not known\n"),
            },
            (holds, run) => {
                let table = output.table(
                    "BEGAN  RUN  ATTEMPT  OWNER  TOKEN  DURATION  RESULT",
                    holds.iter().map(row),
                );
                match run.as_ref().filter(|_| history.run.is_none()) {
                    Some(run) => {
                        format!("{table}the run \"{run}\" is forgotten, and can run again\n")
                    }
                    None => table,
                }
            }
        }
    });
    arguments
        .max_age
        .map_or(Ok(()), |age| check_age(&history, age))?;
    shown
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
    let result = match (hold.result, &hold.end) {
        (Some(JobResult::Succeeded), _) => "succeeded",
        (Some(JobResult::Failed), _) => "failed",
        (None, None) => "running",
        (None, Some(EndReason::Cancel)) => "cancelled before it began",
        (None, Some(EndReason::LeaseExpired)) => "unfinished: the lease expired",
        (None, Some(EndReason::LeaseForced | EndReason::LeaseRevokedById)) => {
            "unfinished: released by force"
        }
        (None, Some(EndReason::Restored)) => "unfinished: the cluster was restored",
        (None, Some(_)) if hold.run.is_some() => {
            "unfinished: stopped, or released without a result"
        }
        (None, Some(_)) => "released without a result",
    };
    match &hold.message {
        // A message can have line ends.
        Some(message) => format!("{result}: {}", message.as_str().escape_debug()),
        None => result.to_owned(),
    }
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
        let page = client.histories(&query).await?;
        all.extend(page.histories);
        query.cursor = page.next_cursor;
        if query.cursor.is_none() {
            break;
        }
    }
    let row = |it: &HistorySummary| {
        [
            it.lock.to_string(),
            or_dash(it.last_success_unix_ms.map(date)),
            or_dash(it.last_hold.as_ref().map(|hold| date(hold.began_unix_ms))),
            or_dash(it.last_hold.as_ref().map(result_of)),
        ]
    };
    output.show(&all, |all| match all.as_slice() {
        [] => "no lock has a history\n".to_owned(),
        all => output.table("LOCK  LAST SUCCESS  LAST HOLD  RESULT", all.iter().map(row)),
    })
}

pub(crate) async fn forget(client: &Client, arguments: ForgetArguments, output: Output) -> Outcome {
    let (lock, run) = (arguments.name, arguments.run);
    let what = match &run {
        Some(run) => format!("the run \"{run}\" of \"{lock}\""),
        None => format!("the history of \"{lock}\""),
    };
    // The answer to a repeated request cannot tell a wrong name from a success, so look first.
    let history = client.history(&lock, run.as_ref()).await?;
    if run.is_some() && history.run.is_none() {
        return Err(Failure::new(
            NO,
            format_args!("{what} is not known; nothing was changed"),
        ));
    }
    confirm(
        arguments.yes,
        &format!("What is forgotten can run again. Forget {what}?"),
    )?;
    let forgotten = client.forget(&ForgetRequest { lock, run }).await?;
    if !forgotten.existed && history.run.is_none() && history.holds.is_empty() {
        return Err(Failure::new(
            NO,
            format_args!("{what} is not known; nothing was changed"),
        ));
    }
    output.show(&forgotten, |_| format!("{what} is forgotten\n"))
}
