//! `palisade top`: the busiest locks or owners of a range of time.

use clap::{Args, ValueEnum};
use lock_api::{MAX_PAGE_SIZE, TopBy, TopQuery, TopResponse, TopRow, TopSort};
use lock_client::Client;

use super::moment;
use super::past::{self, Range, TIMES_HELP};
use crate::exit::Outcome;
use crate::output::{Output, time};

/// Show the locks or owners with the most grants, waits or losses
///
/// Counts each hold and wait of which a part is in the range of time. A request that found its lock not free and did
/// not wait counts as a failed wait.
#[derive(Debug, Args)]
#[command(after_help = TIMES_HELP)]
pub(crate) struct TopArguments {
    /// Only locks whose names begin with this [default: all that you may read]
    prefix: Option<String>,

    /// What the rows are
    #[arg(long, default_value = "lock")]
    by: By,

    /// Which rows come first
    #[arg(long, default_value = "grants")]
    sort: Sort,

    /// Only owners whose names begin with this
    #[arg(long)]
    owner: Option<String>,

    #[command(flatten)]
    range: Range,

    /// Show N rows
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=MAX_PAGE_SIZE))]
    limit: u64,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum By {
    Lock,
    Owner,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Sort {
    Grants,
    Wait,
    Hold,
    Losses,
}

pub(crate) async fn run(client: &Client, arguments: TopArguments, output: Output) -> Outcome {
    let (since_unix_ms, until_unix_ms) = arguments.range.bounds()?;
    let (by, first_column) = match arguments.by {
        By::Lock => (TopBy::Lock, "LOCK"),
        By::Owner => (TopBy::Owner, "OWNER"),
    };
    let query = TopQuery {
        prefix: arguments.prefix,
        owner: arguments.owner,
        since_unix_ms,
        until_unix_ms,
        by: Some(by),
        sort: Some(match arguments.sort {
            Sort::Grants => TopSort::Grants,
            Sort::Wait => TopSort::Wait,
            Sort::Hold => TopSort::Hold,
            Sort::Losses => TopSort::Losses,
        }),
        page_size: Some(arguments.limit),
    };
    let top = client.top(&query).await.map_err(past::explain)?;
    output.show(&top, |top| describe(top, first_column, output))
}

fn describe(top: &TopResponse, first_column: &str, output: Output) -> String {
    let mut text = past::heading(&top.coverage);
    if top.rows.is_empty() {
        text += "no holds or waits were found\n";
    } else {
        let header = format!(
            "{first_column}  GRANTS  HELD  LONGEST HOLD  LOSSES  WAITS  WAITED  LONGEST WAIT  FAILED WAITS"
        );
        text += &output.table(&header, top.rows.iter().map(row));
    }
    if top.is_approximate {
        text += "these figures are lower bounds, because there are too many names: give a prefix or a shorter range\n";
    }
    for stall in &top.coverage.stalls {
        let began = moment::show(stall.began_unix_ms);
        text += &format!("stall: {}, from {began}\n", past::describe_stall(stall));
    }
    text + &past::caveats(&top.coverage)
}

fn row(row: &TopRow) -> [String; 9] {
    [
        if row.name.is_empty() { "-" } else { &row.name }.to_owned(),
        row.grants.to_string(),
        time(row.hold_total_ms),
        time(row.hold_max_ms),
        row.losses.to_string(),
        row.waits.to_string(),
        time(row.wait_total_ms),
        time(row.wait_max_ms),
        row.failed_waits.to_string(),
    ]
}
