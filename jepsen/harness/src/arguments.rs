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

/// Injects faults into real clusters and checks client histories for consistency violations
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

/// Start a cluster or connect to a running one, inject faults under client load, and check the history
#[derive(Debug, Args)]
#[command(after_help = "\
Exit status:
  0  valid: no violation was found, and the run covered the required checks and faults
  1  invalid: a guarantee was violated
  2  unknown: inconclusive, because coverage was insufficient or the adapter broke the protocol
  3  the run failed")]
pub(crate) struct RunArguments {
    /// The client workload: see `list`. `mixed` runs all workloads concurrently [default: mixed, limited to as many
    /// workloads as can have three clients each]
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

    /// The number of nodes [default: 3, or the adapter's fixed number]
    #[arg(long, value_name = "N", value_parser = parse_number_up_to(9))]
    pub(crate) nodes: Option<usize>,

    /// How long to inject faults. The rest of the run usually takes 10 to 20 seconds, and at most 6 minutes plus
    /// 10% of this duration. See also --search
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = parse_duration)]
    pub(crate) time: Duration,

    /// How long to start trials of an adapter's lock, in addition to --time. The search stops earlier if it has covered
    /// all trials, and 0s skips it [default: 75s. With --within, at most half of the time for faults]
    #[arg(long, value_name = "DURATION", value_parser = user_input::duration)]
    pub(crate) search: Option<Duration>,

    /// Replay only this trial, without workloads and other faults, and count how often it fails. A failed run prints the name
    #[arg(long, value_name = "NAME", conflicts_with = "endpoints")]
    pub(crate) trial: Option<String>,

    /// How long to start runs of the --trial. With 0s, it runs once, unless a failure needs confirmation [default: 30s]
    #[arg(long, value_name = "DURATION", value_parser = user_input::duration, requires = "trial")]
    pub(crate) repeat: Option<Duration>,

    /// Checks with a known finding, separated by commas. They are still reported, but do not affect the verdict
    #[arg(long, value_name = "CHECK,…", value_delimiter = ',', value_parser = trim)]
    pub(crate) accept: Vec<String>,

    /// The timeout for the whole run: startup, faults, recovery and checking
    #[arg(long, value_name = "DURATION", conflicts_with = "time", value_parser = parse_duration)]
    pub(crate) within: Option<Duration>,

    /// The target request rate, in operations per second
    #[arg(long, value_name = "R", default_value_t = 100.0, value_parser = parse_rate)]
    pub(crate) rate: f64,

    /// The seed of all random choices [default: random]
    #[arg(long, value_name = "S")]
    pub(crate) seed: Option<u64>,

    /// The number of clients [default: 3 for each workload, and at least 10. A search has 24, and adds up to 96 while the
    /// machine has room]
    #[arg(long, value_name = "N", value_parser = parse_number_up_to(100))]
    pub(crate) clients: Option<usize>,

    /// The system to test: palisade, or the path of an adapter (see `new`)
    #[arg(long, value_name = "SYSTEM", default_value = "palisade")]
    pub(crate) system: String,

    /// The transaction isolation level, which the adapter must support: read-uncommitted, read-committed,
    /// snapshot-isolation, serializable or strict-serializable [default: the strongest]
    #[arg(long, value_name = "LEVEL")]
    pub(crate) isolation: Option<Isolation>,

    /// The Palisade server binary [default: palisaded next to this binary]
    #[arg(long, value_name = "PATH")]
    pub(crate) binary: Option<PathBuf>,

    /// The output directory, which must be new or empty [default: a new one in ./jepsen-runs]
    #[arg(long, value_name = "DIR")]
    pub(crate) out: Option<PathBuf>,

    /// Also write the results as JUnit XML, for CI systems
    #[arg(long, value_name = "FILE")]
    pub(crate) junit: Option<PathBuf>,

    #[command(flatten)]
    pub(crate) remote: RemoteArguments,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Testing a running cluster")]
pub(crate) struct RemoteArguments {
    /// Send requests only to these endpoints instead of starting nodes: URLs for palisade, HOST:PORT for an adapter
    #[arg(long, value_name = "ENDPOINT,…", conflicts_with_all = ["nodes", "binary", "nemesis"])]
    pub(crate) endpoints: Vec<String>,

    /// A file containing a Palisade access token with the `lock` role
    #[arg(long, value_name = "FILE", requires = "endpoints")]
    pub(crate) token_file: Option<PathBuf>,

    /// The CA certificates for Palisade's HTTPS endpoints [default: the system trust store]
    #[arg(long, value_name = "FILE", requires = "endpoints")]
    pub(crate) ca: Option<PathBuf>,

    /// The prefix of all keys and lock names. A random run ID is appended [default: palisade-jepsen/ for
    /// palisade, the workload for an adapter]
    #[arg(long, value_name = "TEXT", requires = "endpoints")]
    pub(crate) prefix: Option<String>,

    /// Send the adapter the `setup` request, which creates tables or buckets
    #[arg(long, requires = "endpoints")]
    pub(crate) setup: bool,

    /// A shell command that injects a fault. $FAULT_NODE (1, 2, …), $FAULT_ENDPOINT and $FAULT_HOST name a random
    /// endpoint. Multiple faults run in rotation
    #[arg(long = "fault", value_name = "COMMAND", requires = "endpoints")]
    pub(crate) faults: Vec<String>,

    /// The shell command that heals a --fault, with the same variables. It also runs after Ctrl-C
    #[arg(long = "heal", value_name = "COMMAND", requires = "endpoints")]
    pub(crate) heals: Vec<String>,

    /// How long a --fault lasts, and how long the cluster can recover before the next one
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_duration, requires = "faults")]
    pub(crate) fault_time: Duration,

    /// The timeout after which a --fault or --heal command is killed
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_duration, requires = "faults")]
    pub(crate) command_timeout: Duration,

    /// Inject faults manually. Type a name and press Enter when a fault starts, and press Enter when it is healed
    #[arg(long, requires = "endpoints", conflicts_with = "faults")]
    pub(crate) by_hand: bool,
}

/// Write an adapter for a lock library, or for an example server with a bug
#[derive(Debug, Args)]
pub(crate) struct NewArguments {
    /// The adapter's path, which must be new
    #[arg(value_name = "PATH")]
    pub(crate) path: PathBuf,

    /// The language
    #[arg(long, value_enum, default_value_t = Language::Python)]
    pub(crate) language: Language,

    /// Write an adapter for a lock library, with a local Redis server
    #[arg(long)]
    pub(crate) lock: bool,
}

/// A language in which `new` writes adapters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Language {
    /// Python 3.15 or later
    Python,
    /// Node.js 26 or later. Implies --lock
    Node,
    /// Go 1.27 or later. PATH becomes a directory. Implies --lock
    Go,
    /// Java 25 or later, with Maven 3.10. PATH becomes a directory. Implies --lock
    Java,
}

/// Verify that the tester detects deliberately planted bugs and reports no false positives
#[derive(Debug, Args)]
#[command(after_help = "\
This needs a build with planted bugs. In Palisade's source, `tests/campaigns/planted-bugs/run build` makes one.

Exit status:
  0  every bug was detected, with no false positives
  1  a bug was missed, or a run without a bug reported a violation
  2  no run without a bug was valid, so the result is inconclusive
  3  a run failed")]
pub(crate) struct SelfTestArguments {
    /// The build with planted bugs [default: palisaded-planted next to this binary]
    #[arg(long, value_name = "PATH")]
    pub(crate) binary: Option<PathBuf>,

    /// Test only these bugs [default: all bugs, then three runs without any]
    #[arg(long, value_name = "BUG,…", value_delimiter = ',')]
    pub(crate) bugs: Vec<String>,

    /// The maximum number of runs to detect each bug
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

    /// The directory for the runs, which must be new or empty [default: a new one in ./jepsen-runs]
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

    /// The Palisade server binary [default: palisaded next to this binary]
    #[arg(long, value_name = "PATH")]
    pub(crate) binary: Option<PathBuf>,

    /// The directory for logs and history, which must be new or empty [default: a new one in ./jepsen-runs]
    #[arg(long, value_name = "DIR")]
    pub(crate) out: Option<PathBuf>,
}

/// Regenerate the report of an earlier run: DIR/report.html
#[derive(Debug, Args)]
pub(crate) struct ReportArguments {
    /// The run's output directory
    #[arg(value_name = "DIR")]
    pub(crate) dir: PathBuf,
}

/// Check whether recorded histories are linearizable, and explain those that are not
#[derive(Debug, Args)]
#[command(after_help = "\
Exit status:
  0  all histories are valid       1  a history is invalid
  2  none is invalid, but one has no observation, or could not be decided within the limits
  3  an argument or an input cannot be used (and no history is invalid)

With several files, each result is printed on one line. Check a single file for an explanation.")]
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

    /// Allow negative balances in the bank model
    #[arg(long)]
    pub(crate) allow_negative_balances: bool,

    /// The format: edn, jsonl, csv or etcd [default: guessed from the content]
    #[arg(long, value_name = "FORMAT")]
    pub(crate) format: Option<Format>,

    /// The unit of `time`: s, ms, us or ns [default: detected if unambiguous, otherwise ns]
    #[arg(long, value_name = "UNIT")]
    pub(crate) time_unit: Option<TimeUnit>,

    /// What defines the real-time order of events: file, index or time. With time, equal timestamps are concurrent [default:
    /// index, or else time, or else file]
    #[arg(long, value_name = "ORDER")]
    pub(crate) order: Option<Order>,

    /// Fields to ignore because they do not affect the operations, such as a service name
    #[arg(long, value_name = "FIELD,…", value_delimiter = ',')]
    pub(crate) ignore: Vec<String>,

    /// What a failed operation means: did-not-happen, which says nothing about the state, or observation, a rejection
    /// because of the state, which the model checks [default: did-not-happen, except for a release that failed as not-held;
    /// observation for etcd logs]
    #[arg(long, value_name = "MEANING", value_parser = parse_fail_meaning)]
    pub(crate) fail: Option<FailMeaning>,

    /// Verify the log positions in the responses against this dump of the replicated log, instead
    /// of searching for an order
    #[arg(long, value_name = "LOG")]
    pub(crate) log: Option<PathBuf>,

    /// Write a visualization of the history and its explanation to this HTML file
    #[arg(long, value_name = "OUT", conflicts_with = "log")]
    pub(crate) html: Option<PathBuf>,

    /// The timeout for each history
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

    /// The maximum number of search steps for each independent part of a history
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
            ("transactions" | "list-append", level) => {
                let level = level.map_or(Ok(Isolation::StrictSerializable), str::parse)?;
                Ok(Model::Transactions(level))
            }
            ("bank", total) => total
                .map(str::parse)
                .transpose()
                .map(Model::Bank)
                .map_err(|_| anyhow!("the bank total must be an integer, as in bank:100")),
            ("rw-register" | "long-fork" | "set-full" | "comments" | "sequential", _) => Err(
                anyhow!("palisade-jepsen does not support the model {text}. {ASK_ELLE}"),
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
