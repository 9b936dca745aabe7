//! The command line.

use std::convert::Infallible;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Result, anyhow};
use clap::{Args, Parser, Subcommand, ValueEnum};
use jepsen_checker::FailMeaning;
use jepsen_checker::format::{Format, Order, TimeUnit};
use jepsen_checker::models::AnyModel;
use jepsen_checker::transactions::{ASK_ELLE, Isolation};

/// The version of this build, and its commit if it is a release.
static VERSION: LazyLock<String> = LazyLock::new(|| {
    let commit = option_env!("PALISADE_COMMIT").unwrap_or("built from source");
    format!("{} ({commit})", env!("CARGO_PKG_VERSION"))
});

/// Breaks real clusters and checks what their clients saw
#[derive(Debug, Parser)]
#[command(name = "palisade-jepsen", version = VERSION.as_str(), arg_required_else_help = true)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Run(Box<RunArguments>),
    New(NewArguments),
    SelfTest(SelfTestArguments),
    Check(CheckArguments),
    Report(ReportArguments),
    /// List workloads, faults and systems
    List,
    /// Judge client libraries for Palisade
    #[command(hide = true)]
    Clients(ClientsArguments),
    /// Run one client; `run` starts these
    #[command(hide = true)]
    Client,
}

/// Start a cluster or use one that runs, inject faults while clients use it, and judge what they saw
#[derive(Debug, Args)]
#[command(after_help = "\
Exit status:
  0  valid: no promise was broken, in a run that could have shown it
  1  invalid: a promise was broken
  2  unknown: no broken promise was found, but too little happened to conclude that there is none
  3  the run failed")]
pub(crate) struct RunArguments {
    /// What clients do: see `list`. `mixed` runs all workloads side by side [default: mixed, as far as there are three
    /// clients for each]
    #[arg(long, value_name = "WORKLOAD")]
    pub(crate) workload: Option<String>,

    /// The faults to inject: names or groups, separated by commas, or `all` or `none`. See `list` [default:
    /// all]
    #[arg(
        long,
        value_name = "FAULT,…",
        value_delimiter = ',',
        value_parser = trim
    )]
    pub(crate) nemesis: Vec<String>,

    /// The number of nodes [default: 3, or what the system always has]
    #[arg(long, value_name = "N", value_parser = parse_number_up_to(9))]
    pub(crate) nodes: Option<usize>,

    /// How long to inject faults. The rest of the run usually takes 10 to 20 seconds, and at most 6 minutes and a
    /// tenth of this time
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = parse_duration)]
    pub(crate) time: Duration,

    /// The time limit of the whole run: start, faults, recovery and verdict
    #[arg(long, value_name = "DURATION", conflicts_with = "time", value_parser = parse_duration)]
    pub(crate) within: Option<Duration>,

    /// The number of operations per second to aim for
    #[arg(long, value_name = "R", default_value_t = 100.0, value_parser = parse_rate)]
    pub(crate) rate: f64,

    /// The seed of all random choices [default: random]
    #[arg(long, value_name = "S")]
    pub(crate) seed: Option<u64>,

    /// The number of clients [default: 3 for each workload, and at least 10]
    #[arg(long, value_name = "N", value_parser = parse_number_up_to(100))]
    pub(crate) clients: Option<usize>,

    /// The system to test: palisade, or the path of an adapter, such as `new` writes
    #[arg(long, value_name = "SYSTEM", default_value = "palisade")]
    pub(crate) system: String,

    /// The isolation level of transactions, which the adapter must offer: read-uncommitted, read-committed,
    /// snapshot-isolation, serializable or strict-serializable [default: the strongest]
    #[arg(long, value_name = "LEVEL")]
    pub(crate) isolation: Option<Isolation>,

    /// Palisade's program [default: palisaded next to this program]
    #[arg(long, value_name = "PATH")]
    pub(crate) binary: Option<PathBuf>,

    /// The folder for the results, which must be new or empty [default: a new one in ./jepsen-runs]
    #[arg(long, value_name = "DIR")]
    pub(crate) out: Option<PathBuf>,

    /// Also write the results as JUnit's XML, which CI systems show
    #[arg(long, value_name = "FILE")]
    pub(crate) junit: Option<PathBuf>,

    #[command(flatten)]
    pub(crate) remote: RemoteArguments,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "A cluster that already runs")]
pub(crate) struct RemoteArguments {
    /// Start no nodes, and send requests only to these: URLs for palisade, HOST:PORT for an adapter
    #[arg(long, value_name = "ENDPOINT,…", conflicts_with_all = ["nodes", "binary", "nemesis"])]
    pub(crate) endpoints: Vec<String>,

    /// The file with Palisade's access token, which needs the role `lock`
    #[arg(long, value_name = "FILE", requires = "endpoints")]
    pub(crate) token_file: Option<PathBuf>,

    /// The file with the CAs to trust for Palisade's https [default: the machine's]
    #[arg(long, value_name = "FILE", requires = "endpoints")]
    pub(crate) ca: Option<PathBuf>,

    /// The start of all keys and lock names. A random id of the run follows it [default: palisade-jepsen/ for
    /// palisade, the workload for an adapter]
    #[arg(long, value_name = "TEXT", requires = "endpoints")]
    pub(crate) prefix: Option<String>,

    /// Send the adapter its request `setup`, which creates tables or buckets
    #[arg(long, requires = "endpoints")]
    pub(crate) setup: bool,

    /// A shell command that causes a fault. $FAULT_NODE (1, 2, …), $FAULT_ENDPOINT and $FAULT_HOST name a random
    /// endpoint. Several faults take turns
    #[arg(long = "fault", value_name = "COMMAND", requires = "endpoints")]
    pub(crate) faults: Vec<String>,

    /// The shell command that heals a --fault, with the same variables. It also runs after Ctrl-C
    #[arg(long = "heal", value_name = "COMMAND", requires = "endpoints")]
    pub(crate) heals: Vec<String>,

    /// How long a --fault lasts, and how long the cluster is then left alone
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_duration, requires = "faults")]
    pub(crate) fault_time: Duration,

    /// The time after which a --fault or --heal is killed
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_duration, requires = "faults")]
    pub(crate) command_timeout: Duration,

    /// Cause faults yourself. Type a name and Enter when a fault begins, and Enter alone when it is healed
    #[arg(long, requires = "endpoints", conflicts_with = "faults")]
    pub(crate) by_hand: bool,
}

/// Write an adapter with which `run` can test another system, and a small server with a bug to try it on
#[derive(Debug, Args)]
pub(crate) struct NewArguments {
    /// The adapter's path, which must be new
    #[arg(value_name = "PATH")]
    pub(crate) path: PathBuf,

    /// The language
    #[arg(long, value_enum, default_value_t = Language::Python)]
    pub(crate) language: Language,
}

/// A language in which `new` writes adapters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Language {
    /// Python 3.9 or later, with nothing but its standard library
    Python,
}

/// Show that the harness finds planted bugs, and finds nothing without them
#[derive(Debug, Args)]
#[command(after_help = "\
This needs a build with planted bugs. In Palisade's source, `tests/campaigns/planted-bugs/run build` makes one.

Exit status:
  0  every bug was found, and nothing without a bug
  1  a bug was missed, or something was found without a bug
  2  no run without a bug was valid, so nothing is shown
  3  a run failed")]
pub(crate) struct SelfTestArguments {
    /// The build with planted bugs [default: palisaded-planted next to this program]
    #[arg(long, value_name = "PATH")]
    pub(crate) binary: Option<PathBuf>,

    /// Test only these bugs [default: all bugs, then three runs without any]
    #[arg(long, value_name = "BUG,…", value_delimiter = ',')]
    pub(crate) bugs: Vec<String>,

    /// The number of runs in which each bug must be found
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = parse_number_up_to(1_000))]
    pub(crate) runs: usize,

    /// The `--time` of runs with a bug
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = parse_duration)]
    pub(crate) time: Duration,

    /// The `--time` of runs without a bug: long enough for every group of faults
    #[arg(long, value_name = "DURATION", default_value = "150s", value_parser = parse_duration)]
    pub(crate) sound_time: Duration,

    /// The seed from which the seeds of the runs are derived [default: random]
    #[arg(long, value_name = "S")]
    pub(crate) seed: Option<u64>,

    /// The folder for the runs, which must be new or empty [default: a new one in ./jepsen-runs]
    #[arg(long, value_name = "DIR")]
    pub(crate) out: Option<PathBuf>,
}

/// Have programs that use client libraries compete for locks under faults, and judge what they believe. They speak lines of
/// JSON: see jepsen/harness/src/clients/README.md
#[derive(Debug, Args)]
#[command(after_help = "\
Exit status:
  0  valid: no client broke a promise
  1  invalid: a client broke a promise, at which the run ends
  2  unknown: nothing was found, but too little happened
  3  the run failed")]
pub(crate) struct ClientsArguments {
    /// A program, as a command for the shell; once for each process
    #[arg(long = "program", value_name = "COMMAND", required = true)]
    pub(crate) programs: Vec<String>,

    /// How long to inject faults; each is injected at least once
    #[arg(long, value_name = "DURATION", default_value = "20s", value_parser = parse_duration)]
    pub(crate) time: Duration,

    /// The seed of all random choices [default: random]
    #[arg(long, value_name = "S")]
    pub(crate) seed: Option<u64>,

    /// Palisade's program [default: palisaded next to this program]
    #[arg(long, value_name = "PATH")]
    pub(crate) binary: Option<PathBuf>,

    /// The folder for logs and history, which must be new or empty [default: a new one in ./jepsen-runs]
    #[arg(long, value_name = "DIR")]
    pub(crate) out: Option<PathBuf>,
}

/// Write the report of an earlier run again: DIR/report.html
#[derive(Debug, Args)]
pub(crate) struct ReportArguments {
    /// The folder of the run
    #[arg(value_name = "DIR")]
    pub(crate) dir: PathBuf,
}

/// Check whether recorded histories are linearizable, and explain those that are not
#[derive(Debug, Args)]
#[command(after_help = "\
Exit status:
  0  all histories are valid       1  a history is invalid
  2  none is invalid, but one could not be decided within the limits
  3  an argument or an input cannot be used (and no history is invalid)

With several files, the result of each is one line. Check a single file for an explanation.")]
pub(crate) struct CheckArguments {
    /// Recorded histories; `-` is standard input
    #[arg(required = true, value_name = "FILE")]
    pub(crate) files: Vec<PathBuf>,

    /// The model: register, cas-register, kv, set, list, counter, queue, mutex, owner-mutex, fenced-mutex, rw-lock,
    /// semaphore:N, multi-lock or lease-lock. register:V and cas-register:V start with the value V, which may be nil.
    /// transactions:LEVEL looks for anomalies that an isolation level forbids. Without LEVEL, the level is
    /// strict-serializable. bank and bank:TOTAL check that all reads show the same total [default: guessed, if the
    /// operations allow only one]
    #[arg(long, value_name = "MODEL")]
    pub(crate) model: Option<Model>,

    /// For the model bank: accounts may be below zero
    #[arg(long)]
    pub(crate) allow_negative_balances: bool,

    /// The format: edn, jsonl, csv or etcd [default: guessed from the first line]
    #[arg(long, value_name = "FORMAT")]
    pub(crate) format: Option<Format>,

    /// The unit of `time`: s, ms, us or ns [default: recognised if it is certain, else ns]
    #[arg(long, value_name = "UNIT")]
    pub(crate) time_unit: Option<TimeUnit>,

    /// What tells the real order of the events: file, index or time. With time, equal times are concurrent [default:
    /// index, or else time, or else file]
    #[arg(long, value_name = "ORDER")]
    pub(crate) order: Option<Order>,

    /// Fields that say nothing about the operations, such as the name of a service
    #[arg(long, value_name = "FIELD,…", value_delimiter = ',')]
    pub(crate) ignore: Vec<String>,

    /// What a failed operation means: did-not-happen, which says nothing about the state, or observation, a rejection
    /// because of the state, which the model checks [default: did-not-happen; observation for etcd logs]
    #[arg(long, value_name = "MEANING", value_parser = parse_fail_meaning)]
    pub(crate) fail: Option<FailMeaning>,

    /// Verify the order that the positions in the answers claim, using this dump of the replicated log, instead
    /// of searching for an order
    #[arg(long, value_name = "LOG")]
    pub(crate) log: Option<PathBuf>,

    /// Draw the history and the explanation as a page
    #[arg(long, value_name = "OUT", conflicts_with = "log")]
    pub(crate) html: Option<PathBuf>,

    /// The time limit for each history
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = parse_duration)]
    pub(crate) timeout: Duration,

    /// The memory limit for each history, in MiB
    #[arg(
        long,
        value_name = "MIB",
        default_value_t = 1024,
        value_parser = clap::value_parser!(u64).range(1..=1 << 20)
    )]
    pub(crate) memory_mib: u64,

    /// The maximum number of steps of the model for each independent part of a history
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) steps: Option<u64>,
}

/// What `check` compares a history with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Model {
    /// A model of single objects, such as a register or a lock.
    Objects(AnyModel),
    Transactions(Isolation),
    /// Accounts whose total never changes, with this total if the user named it.
    Bank(Option<i64>),
}

impl Model {
    pub(crate) fn names() -> Vec<&'static str> {
        let objects = AnyModel::all().map(|model| model.name());
        objects.chain(["transactions", "bank"]).collect()
    }
}

impl FromStr for Model {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let (name, argument) = text.split_once(':').unzip();
        match (name.unwrap_or(text), argument) {
            ("transactions" | "list-append", None) => {
                Ok(Model::Transactions(Isolation::StrictSerializable))
            }
            ("transactions" | "list-append", Some(level)) => {
                Ok(Model::Transactions(level.parse()?))
            }
            ("bank", total) => total
                .map(str::parse)
                .transpose()
                .map(Model::Bank)
                .map_err(|_| anyhow!("the total of a bank is a whole number, as in bank:100")),
            ("rw-register" | "long-fork" | "set-full" | "comments" | "sequential", _) => Err(
                anyhow!("palisade-jepsen lacks the model {text}. {ASK_ELLE}"),
            ),
            _ => text
                .parse()
                .map(Model::Objects)
                .map_err(|why| anyhow!("{why}. There are also transactions:LEVEL and bank")),
        }
    }
}

fn parse_fail_meaning(text: &str) -> Result<FailMeaning> {
    match text {
        "did-not-happen" => Ok(FailMeaning::DidNotHappen),
        "observation" => Ok(FailMeaning::Observation),
        _ => Err(anyhow!("use did-not-happen or observation")),
    }
}

fn parse_number_up_to(most: usize) -> impl Fn(&str) -> Result<usize> + Clone {
    move |text| match text.parse() {
        Ok(number) if (1..=most).contains(&number) => Ok(number),
        _ => Err(anyhow!("expected a number from 1 to {most}")),
    }
}

fn trim(text: &str) -> Result<String, Infallible> {
    Ok(text.trim().to_owned())
}

fn parse_rate(text: &str) -> Result<f64> {
    match text.parse() {
        Ok(rate) if rate > 0.0 && rate <= 100_000.0 => Ok(rate),
        _ => Err(anyhow!("expected a number above 0, at most 100000")),
    }
}

fn parse_duration(text: &str) -> Result<Duration> {
    match user_input::duration(text).map_err(anyhow::Error::msg)? {
        Duration::ZERO => Err(anyhow!("the duration must be above zero")),
        duration => Ok(duration),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn arguments_are_consistent() {
        Arguments::command().debug_assert();
    }
}
