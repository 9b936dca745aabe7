//! Defines the commands and options. Clap turns their doc comments into the help text.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{ArgGroup, Args, Parser, Subcommand, ValueEnum};
use itertools::Itertools;
use jiff::tz::TimeZone;
use lock_api::{MembershipVersion, Principal, TokenRole};
use lock_client::{
    DEFAULT_ENDPOINTS, Endpoint, FencingToken, LeaseId, LockName, LockValue, Metadata, Owner,
    RunName, parse_endpoints,
};
use user_input::unquote;

use crate::duration;
use crate::period::Period;
use crate::schedule::{Schedule, parse_zone};

/// The help heading for the options that all commands share. It makes a command's own options appear first.
const COMMON: &str = "Options of all commands";
const GATEWAY: &str = "Proxies and gateways";

/// The version of this build, and its commit if it is a release.
static VERSION: LazyLock<String> = LazyLock::new(|| {
    let commit = option_env!("PALISADE_COMMIT").unwrap_or("built from source");
    format!("{} ({commit})", env!("CARGO_PKG_VERSION"))
});

/// Locks with fencing tokens, from the command line.
#[derive(Debug, Parser)]
#[command(name = "palisade", version = VERSION.as_str(), arg_required_else_help = true)]
pub(crate) struct Arguments {
    #[command(flatten)]
    pub(crate) connection: ConnectionArguments,

    /// Print JSON instead of tables
    #[arg(long, global = true, help_heading = COMMON)]
    pub(crate) json: bool,

    #[command(subcommand)]
    pub(crate) command: Command,
}

/// One value of `--endpoints`. The alias is needed because clap would treat a plain `Vec` as several values.
type EndpointList = Vec<Endpoint>;

/// How to reach the cluster.
#[derive(Debug, Args)]
pub(crate) struct ConnectionArguments {
    /// Addresses of the cluster's nodes, separated by commas or spaces: http://HOST:PORT or https://HOST:PORT
    #[arg(
        long,
        env = "PALISADE_ENDPOINTS",
        global = true,
        help_heading = COMMON,
        value_name = "URLS",
        default_value = DEFAULT_ENDPOINTS,
        value_parser = parse_endpoints
    )]
    pub(crate) endpoints: Vec<EndpointList>,

    /// Name of a cluster that `palisade login` has stored [default: the cluster of the last login]
    #[arg(long, env = "PALISADE_CLUSTER", global = true, help_heading = COMMON, value_name = "NAME")]
    pub(crate) cluster: Option<String>,

    /// File with the access token, if the cluster needs one [env: PALISADE_TOKEN holds the access token
    /// itself]
    #[arg(long, env = "PALISADE_TOKEN_FILE", global = true, help_heading = COMMON, value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,

    /// PEM file of the CAs to trust for https [default: the machine's]
    #[arg(long, env = "PALISADE_CA", global = true, help_heading = COMMON, value_name = "FILE")]
    pub(crate) ca: Option<PathBuf>,

    #[command(flatten)]
    pub(crate) gateway: GatewayArguments,
}

/// What stands between this program and the nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub(crate) struct GatewayArguments {
    /// Send all requests through this proxy: http://[USER:PASSWORD@]HOST:PORT [default: none, whatever HTTP_PROXY says]
    #[arg(long, env = "PALISADE_PROXY", hide_env_values = true, global = true, help_heading = GATEWAY, value_name = "URL")]
    pub(crate) proxy: Option<String>,

    /// PEM file of the certificate, if a gateway asks clients for one
    #[arg(long, env = "PALISADE_CLIENT_CERT", global = true, help_heading = GATEWAY, value_name = "FILE")]
    pub(crate) client_cert: Option<PathBuf>,

    /// PEM file of this certificate's key [default: the file of --client-cert]
    #[arg(long, env = "PALISADE_CLIENT_KEY", global = true, help_heading = GATEWAY, value_name = "FILE")]
    pub(crate) client_key: Option<PathBuf>,

    /// Add this header to every request. Repeat the option, or give one header per line
    #[arg(
        long = "header",
        env = "PALISADE_HEADERS",
        hide_env_values = true,
        global = true,
        help_heading = GATEWAY,
        value_name = "NAME: VALUE"
    )]
    pub(crate) headers: Vec<String>,

    /// The path under which a gateway serves the API, such as /locks
    #[arg(long, env = "PALISADE_PATH_PREFIX", global = true, help_heading = GATEWAY, value_name = "PATH")]
    pub(crate) path_prefix: Option<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Lock(Box<LockArguments>),
    Sidecar(Box<SidecarArguments>),
    Acquire(Box<AcquireArguments>),
    /// Keep a lock from `acquire` for another TTL, and print its fencing token
    #[command(
        after_help = "Exit status: 0 still held, 70 lost, 69 cluster unreachable. Go on only after 0."
    )]
    Renew(HoldArguments),
    /// Release a lock from `acquire`
    #[command(
        after_help = "Exit status: 0 released, 70 the lock was lost before, 69 cluster unreachable."
    )]
    Release {
        #[command(flatten)]
        hold: HoldArguments,

        /// The result to record, after `acquire --record`. The words of CI systems work too, such as success and failure
        #[arg(long, ignore_case = true)]
        result: Option<ResultWord>,
    },
    History(HistoryArguments),
    Forget(ForgetArguments),
    /// Stop expecting a job, so that it is no longer overdue
    ///
    /// Its history and its runs stay. It is expected again when it next runs with a schedule.
    Retire {
        /// Name of the job's lock
        name: LockName,
    },
    /// Show the state of the cluster and its members
    Status {
        /// Also show each member's version and certificates, and where settings differ
        #[arg(long)]
        details: bool,
    },
    /// List the locks that are held, waited for or blocked
    Locks {
        /// Only locks whose names begin with this
        #[arg(default_value = "")]
        prefix: String,
    },
    /// Show a lock, its holders and its queue
    LockInfo {
        /// Name of the lock
        name: LockName,
    },
    /// List the leases, their owners and their locks
    Leases,
    /// Print the events of locks as they happen
    Watch {
        /// Lock to watch [default: all]
        #[arg(conflicts_with = "prefix")]
        name: Option<LockName>,

        /// Watch all locks whose names begin with this
        #[arg(long)]
        prefix: Option<String>,

        /// Start after this position (index.ordinal) instead of now
        #[arg(long, value_name = "POSITION")]
        after: Option<String>,
    },
    /// Check whether a fencing token is still the newest of its lock
    #[command(after_help = "\
Exit status: 0 current (it was, a moment ago), 1 superseded (final), 3 larger than any issued fencing token.")]
    FenceCheck {
        /// Name of the lock
        name: LockName,

        /// The fencing token
        #[arg(value_parser = parse_token)]
        token: FencingToken,
    },
    /// Show the cluster's members, or change them
    Members {
        #[command(subcommand)]
        command: Option<MembersCommand>,
    },
    /// Back up the whole cluster
    Backup {
        /// File to write, which must not exist, and which only you can read; `-` is standard output
        file: PathBuf,
    },
    Bench(BenchArguments),
    ForceRelease(ForceReleaseArguments),
    /// Show and change the limits of the cluster, such as the longest TTL
    #[command(after_help = "Example: palisade settings ttl_max_ms=2h")]
    Settings {
        /// New values. Durations have a unit, or are in milliseconds
        #[arg(value_name = "NAME=VALUE")]
        changes: Vec<String>,
    },
    Quota(QuotaArguments),
    /// Manage the access tokens of the cluster
    Token {
        #[command(subcommand)]
        command: TokenCommand,
    },
    /// Grant locks again after a restore, before the waiting time is over
    ///
    /// A restored cluster grants nothing at first, because locks that were granted after the backup may still be held.
    /// Ending the wait early is only safe if all holders of these locks have stopped.
    EndRestoreHold {
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    Login(LoginArguments),
    /// Forget a cluster that `login` stored
    Logout {
        /// Name of the cluster [default: the current one]
        name: Option<String>,
    },
    /// Print a completion script for a shell
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
    Man(ManArguments),
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum ResultWord {
    #[value(aliases = ["success", "successful", "passed", "SucceededWithIssues"])]
    Succeeded,
    #[value(aliases = ["failure", "unstable", "timed_out", "timedout"])]
    Failed,
    /// No result is recorded
    #[value(aliases = ["canceled", "aborted", "skipped", "not_built"])]
    Cancelled,
}

/// Store how to reach a cluster, so that other commands need no options
///
/// Reads the access token from standard input, or asks for it, unless --token-file or PALISADE_TOKEN gives it. Checks
/// the access token, and stores it with the addresses and the CAs of --ca in ~/.config/palisade/clusters.json, which
/// only you can read. The cluster becomes the current cluster.
#[derive(Debug, Args)]
#[command(after_help = "Example: palisade login https://locks.example --ca ca.crt")]
pub(crate) struct LoginArguments {
    /// Addresses of the cluster's nodes, separated by commas
    #[arg(value_name = "URLS", value_parser = parse_endpoints, required = true)]
    pub(crate) nodes: Vec<EndpointList>,

    /// Name for the cluster, on this machine [default: the first host]
    #[arg(long)]
    pub(crate) name: Option<String>,
}

/// Run a command while holding a lock
///
/// The command gets PALISADE_LOCK, PALISADE_FENCING_TOKEN, PALISADE_LOCKS (JSON: all locks with their
/// fencing tokens) and PALISADE_ENDPOINTS. If the lock is lost, the command and its descendants get SIGTERM and, after
/// the grace period, SIGKILL, before the cluster can grant the lock to anybody else. When the command exits, palisade
/// stops its remaining descendants before it releases the lock.
///
/// With --schedule or --once, exit status 0 of the command is recorded as the run's success. If a holder dies before
/// that, even just before, the next one runs the command again. The command also gets PALISADE_RUN, PALISADE_ATTEMPT,
/// and PALISADE_PREVIOUS_ATTEMPT (unfinished, failed, or empty).
#[derive(Debug, Args)]
#[command(
    after_help = "Example: palisade lock reports/nightly --schedule '0 3 * * *' -- ./make-report"
)]
#[command(after_long_help = "\
Example: palisade lock reports/nightly --ttl 30s -- ./make-report

Exit status: that of the command (128+N if signal N ended it), or
  2    wrong arguments          69   cluster unreachable
  70   lock lost while the command ran, or its output cut off after --linger
  75   lock not acquired in time (or --conflict-exit-code)
  76   the run of --schedule or --once has failed, and is not tried again
  126  command cannot be run    127  command not found

If you stop the command with Ctrl-Z, palisade stops too and no longer renews the lock. When the lock \
expires, the command is killed. Palisade never stops daemons, which leave the session (setsid).

Palisade cannot stop work that a server does for the command, as with ssh, docker run, systemd-run, or \
sudo on a terminal. It can go on beside the next holder. Use ssh -tt or systemd-run --scope, or stop it \
with --on-lost, and let the work check its fencing token.")]
pub(crate) struct LockArguments {
    #[command(flatten)]
    pub(crate) request: RequestArguments,

    #[command(flatten)]
    pub(crate) once: OnceArguments,

    /// Stop the command after this time
    ///
    /// It is stopped as if the lock was lost, and the lock is released. Then a job that hangs does not block the next one.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    pub(crate) maximum_hold: Option<Duration>,

    /// Shell command to start if the lock is lost, along with the SIGTERM. It should end within the grace period
    #[arg(long, value_name = "CMD")]
    pub(crate) on_lost: Option<String>,

    /// A fact about the holder, for people and tools. Can be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_entry)]
    metadata: Vec<(String, String)>,

    /// Text to publish while the lock is held, such as an address
    #[arg(long, value_name = "TEXT", conflicts_with = "value_file")]
    pub(crate) value: Option<LockValue>,

    /// Publish the text of this file instead, and follow its changes, such as the command's progress
    #[arg(long, value_name = "FILE")]
    pub(crate) value_file: Option<PathBuf>,

    /// How long processes that outlive the command may go on under the lock, before palisade stops them
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration::parse)]
    pub(crate) linger: Duration,

    /// Time between SIGTERM and SIGKILL when palisade stops the command [default: 2s, but at most a fifth of the
    /// TTL]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    pub(crate) grace: Option<Duration>,

    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

/// Which locks to ask for, and how long to wait for them.
#[derive(Debug, Args)]
#[command(about = None, long_about = None)]
pub(crate) struct RequestArguments {
    /// Name of the lock. Quote it if it contains spaces
    #[arg(required_unless_present = "one_of")]
    pub(crate) name: Option<LockName>,

    /// Another lock to take at the same time: all of them or none. Can be repeated
    #[arg(long = "and", value_name = "NAME")]
    pub(crate) others: Vec<LockName>,

    /// Instead of NAME: take the first of these locks that is free. Separate up to 1024 names with commas.
    /// With `palisade lock`, PALISADE_LOCK tells the command which one it has
    #[arg(
        long,
        value_name = "NAMES",
        value_parser = parse_names,
        conflicts_with_all = ["name", "others", "shared", "permits", "limit"]
    )]
    one_of: Vec<Names>,

    /// Share the locks with other shared holders
    #[arg(long, short, conflicts_with_all = ["permits", "limit"])]
    pub(crate) shared: bool,

    /// Take this many of the lock's permits
    #[arg(long, value_name = "N", requires = "limit", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) permits: Option<u32>,

    /// How many permits the lock has. All holders must give the same number
    #[arg(long, value_name = "M", requires = "permits", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) limit: Option<u32>,

    /// How long the lock outlives a crash
    ///
    /// How long the lock stays held after the last renewal. Palisade renews it within a third of this.
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = duration::parse)]
    pub(crate) ttl: Duration,

    /// How long to wait
    ///
    /// How long to wait for the lock, also while the cluster is down. Without this option, palisade waits 30s for
    /// the lock, and 5s for the cluster. With --schedule or --once, it waits for up to a day.
    #[arg(
        long,
        short,
        visible_alias = "timeout",
        value_name = "DURATION",
        value_parser = duration::parse,
        conflicts_with = "try_once"
    )]
    pub(crate) wait: Option<Duration>,

    /// Fail if the lock is not free
    #[arg(long = "try", short = 'n', visible_alias = "nonblock")]
    pub(crate) try_once: bool,

    /// Be silent if there is nothing to do
    ///
    /// Print nothing if the run is done, or if --try finds the lock taken. Errors are still printed.
    #[arg(long, short)]
    pub(crate) quiet: bool,

    /// Keep the lock taken for at least this long, even if the command ends earlier. This keeps a short
    /// cron job from running again on a machine whose clock is late
    #[arg(
        long,
        value_name = "DURATION",
        default_value = "0",
        hide_default_value = true,
        value_parser = duration::parse,
        conflicts_with_all = ["shared", "permits", "limit"]
    )]
    pub(crate) at_least: Duration,

    /// Exit status if the lock is not acquired in time
    #[arg(long, short = 'E', value_name = "STATUS", default_value_t = crate::exit::NOT_ACQUIRED)]
    pub(crate) conflict_exit_code: u8,

    /// Name of the holder, for people [default: user@host:pid]
    #[arg(long, value_name = "TEXT", value_parser = parse_owner)]
    pub(crate) owner: Option<Owner>,

    /// Record the result, for `palisade history`
    #[arg(long, conflicts_with_all = NOT_ONE_LOCK)]
    pub(crate) record: bool,
}

/// The options that ask for more than one exclusive lock.
const NOT_ONE_LOCK: [&str; 5] = ["others", "one_of", "shared", "permits", "limit"];
const ONCE: &str = "Run once";

#[derive(Debug, Args)]
#[command(about = None, long_about = None)]
#[command(group = ArgGroup::new("run").args(["schedule", "once", "once_per"]).conflicts_with_all(NOT_ONE_LOCK))]
#[command(group = ArgGroup::new("calendar").args(["schedule", "once_per"]))]
pub(crate) struct OnceArguments {
    /// Succeed once for each scheduled time
    ///
    /// Like --once, and the run is the latest time of this schedule. Copy it from the crontab: '0 22 * * 1-5', or @monthly.
    /// Palisade starts nothing, but knows when the job is overdue. Waits for up to the time between two runs.
    #[arg(long, value_name = "CRON", help_heading = ONCE, value_parser = Schedule::parse)]
    pub(crate) schedule: Option<Schedule>,

    /// How long after its scheduled time a run must have succeeded [default: 1h or --maximum-hold, whichever is longer,
    /// but at most the time between two runs]
    #[arg(long, value_name = "DURATION", help_heading = ONCE, requires = "schedule", conflicts_with_all = ["once", "once_per"], value_parser = duration::parse)]
    pub(crate) overdue_after: Option<Duration>,

    /// Succeed once for this name
    ///
    /// Run the command only if no holder has succeeded with this run. Otherwise exit with 0. Waits
    /// for up to a day, unless --wait or --try is given. Implies --record.
    #[arg(long, value_name = "RUN", help_heading = ONCE, value_parser = parse_new_run)]
    pub(crate) once: Option<RunName>,

    /// Like --once, and the run is the current period by this machine's clock, such as today for 1d. Waits for up to
    /// one period. Prefer --schedule
    #[arg(long, value_name = "PERIOD", help_heading = ONCE, value_parser = Period::parse)]
    pub(crate) once_per: Option<Period>,

    /// The scheduler's time zone, such as Europe/Berlin. It must be the same on all machines [default: CRON_TZ, TZ, or the
    /// machine's zone. For --once-per: UTC]
    #[arg(long, value_name = "ZONE", help_heading = ONCE, requires = "calendar", conflicts_with = "once", value_parser = parse_zone)]
    pub(crate) time_zone: Option<TimeZone>,

    /// How many attempts the run may have, on all machines together [default: 3]
    #[arg(long, value_name = "N", help_heading = ONCE, requires = "run", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) max_attempts: Option<u32>,

    /// Also take over if the command has failed elsewhere, and not only if its holder has died
    /// [default: true with --schedule in a pod of Kubernetes, which starts failed jobs again]
    #[arg(long, help_heading = ONCE, requires = "run", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL", hide_possible_values = true)]
    pub(crate) retry_failed: Option<bool>,
}

/// Acquire a lock and leave it held, for the later steps of a pipeline or for a person
///
/// Prints the hold, a secret that `renew` and `release` need. The lock is free again after --ttl, unless you renew it.
/// NOTHING STOPS YOUR WORK THEN: it can overlap with the next holder. If the work is one command, use `palisade lock`.
#[derive(Debug, Args)]
#[command(after_help = "\
Example: palisade acquire deploy/prod --ttl 30m --reason 'release 7' --file deploy.hold

Exit status: 0 acquired, 2 wrong arguments, 69 cluster unreachable, 75 lock not acquired in time.")]
#[command(mut_arg("ttl", |ttl| ttl.default_value("15m").long_help(None).help("How long the lock stays held, from now and from each `palisade renew`")))]
pub(crate) struct AcquireArguments {
    #[command(flatten)]
    pub(crate) request: RequestArguments,

    /// Why you hold the lock. Others see it as the lock's value, and with --record in the history
    #[arg(long, value_name = "TEXT")]
    pub(crate) reason: Option<LockValue>,

    #[command(flatten)]
    pub(crate) hold: HoldArguments,
}

#[derive(Debug, Args)]
#[command(about = None, long_about = None)]
pub(crate) struct HoldArguments {
    /// File that carries the hold, which only you can read [default: the variable PALISADE_HOLD carries it]
    #[arg(long, env = "PALISADE_HOLD_FILE", value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
}

/// List the jobs, or show who held a lock when, and with which result
///
/// Only holds with --schedule, --once or --record are recorded. A lock keeps its last 100. Dates are in UTC.
#[derive(Debug, Args)]
#[command(after_help = "\
Example: palisade history >/dev/null || send-alert

Exit status: 0, or 1 if the list has an overdue job or the last success is older than --max-age, 69 if the cluster is unreachable.")]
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

/// Forget a run so that it can run again, or delete histories
#[derive(Debug, Args)]
#[command(after_help = "\
Examples: palisade forget reports/nightly --run 2026-12-28T03:00Z
          palisade forget --prefix invoice/ --older-than 90d")]
#[command(group = ArgGroup::new("what").args(["run", "all", "prefix"]).required(true))]
pub(crate) struct ForgetArguments {
    /// Name of the lock
    #[arg(required_unless_present = "prefix", conflicts_with_all = ["prefix", "older_than"])]
    pub(crate) name: Option<LockName>,

    /// Delete the old histories of all locks whose names begin with this, except for jobs with a schedule
    #[arg(long, requires = "older_than")]
    pub(crate) prefix: Option<String>,

    /// With --prefix: how long ago the last hold must have ended, such as 90d or 2y
    #[arg(long, value_name = "DURATION", requires = "prefix", value_parser = humantime::parse_duration)]
    pub(crate) older_than: Option<Duration>,

    /// The run to forget. Its holds stay in the history
    #[arg(long, value_parser = parse_run)]
    pub(crate) run: Option<RunName>,

    /// Delete the whole history. All runs of the lock can then run again
    #[arg(long = "all", id = "all")]
    _all: bool,

    /// Do not ask for confirmation
    #[arg(long, short)]
    pub(crate) yes: bool,
}

impl RequestArguments {
    /// The names of all locks, in the order of the command line.
    pub(crate) fn names(&self) -> impl Iterator<Item = &LockName> {
        let one_of = self.one_of.iter().flat_map(|names| &names.0);
        self.name.iter().chain(&self.others).chain(one_of)
    }

    pub(crate) fn one_of(&self) -> Vec<&LockName> {
        self.one_of.iter().flat_map(|names| &names.0).collect()
    }
}

impl LockArguments {
    pub(crate) fn metadata(&self) -> anyhow::Result<Metadata> {
        let mut entries = BTreeMap::new();
        for (key, value) in &self.metadata {
            let earlier = entries.insert(key.clone(), value.clone());
            ensure!(earlier.is_none(), "--metadata has the key {key:?} twice");
        }
        Metadata::new(entries).context("--metadata")
    }
}

/// Take part in an election on behalf of an app, and report the leader over HTTP
///
/// GET / returns {"name": ID}, like the Kubernetes leader-elector sidecar. GET /leader adds fencing token, value
/// and age. GET /is-leader returns 200 or 503. GET /events streams changes. The leader's own sidecar answers without
/// asking the cluster, until its local deadline. The other sidecars ask the cluster, and return 503 if the cluster does
/// not answer.
#[derive(Debug, Args)]
#[command(after_help = "\
On SIGTERM and SIGINT the sidecar resigns and exits with status 0. If the process of --pid ends, it
resigns and exits with status 70.

Commands run with `sh -c`. They get PALISADE_ELECTION, PALISADE_ID and PALISADE_FENCING_TOKEN.")]
pub(crate) struct SidecarArguments {
    /// Name of the election, which is also the name of its lock
    #[arg(long, value_name = "NAME", env = "PALISADE_ELECTION")]
    pub(crate) election: LockName,

    /// Name of this candidate. Every sidecar needs its own, such as the pod's name
    #[arg(long, value_name = "ID", env = "PALISADE_ID")]
    pub(crate) id: Owner,

    /// Address to serve HTTP on. It has no authentication, so keep it local
    #[arg(long, value_name = "ADDR:PORT", default_value = "127.0.0.1:4040", value_parser = parse_address)]
    pub(crate) http: SocketAddr,

    /// Text to publish while leading, such as the app's address
    #[arg(long, value_name = "TEXT")]
    pub(crate) value: Option<LockValue>,

    /// How long the leadership lasts after its last renewal. If a leader is killed, the next one follows
    /// after at most this time
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = duration::parse)]
    pub(crate) ttl: Duration,

    /// How long the app needs to stop leading. The sidecar reports a loss this much earlier, and waits this long before
    /// it resigns
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = duration::parse)]
    pub(crate) stop_time: Duration,

    /// Give up the leadership after this time, so that another candidate can lead
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    pub(crate) maximum_hold: Option<Duration>,

    /// Maximum age of an answer about another leader. 0 asks the cluster every time
    #[arg(long, value_name = "DURATION", default_value = "0", value_parser = duration::parse, hide = true)]
    pub(crate) max_age: Duration,

    /// Shell command to start when this candidate is elected. If it fails, the candidate still leads: add
    /// `|| kill $PPID` to resign. What it leaves running ends with the leadership, except for daemons (setsid)
    #[arg(long, value_name = "CMD")]
    pub(crate) on_elected: Option<String>,

    /// Shell command to start when this candidate loses or gives up the leadership, also if the sidecar is
    /// killed or hangs. It starts after --on-elected has ended
    #[arg(long, value_name = "CMD")]
    pub(crate) on_lost: Option<String>,

    /// Shell command to start when anybody becomes the leader, or when nobody leads any more. It gets PALISADE_LEADER
    /// (empty if nobody leads), PALISADE_LEADER_VALUE and the leader's PALISADE_FENCING_TOKEN
    #[arg(long, value_name = "CMD")]
    pub(crate) on_leader: Option<String>,

    /// File that contains the leader as JSON while the leader is known. The file may be out of date, but it never names
    /// this candidate after its leadership has ended
    #[arg(long, value_name = "PATH")]
    pub(crate) leader_file: Option<PathBuf>,

    /// The app's health check (http). While it fails, this candidate resigns and does not run for election. As in
    /// Kubernetes, any status from 200 to 399 is good
    #[arg(long, value_name = "URL", conflicts_with = "pid")]
    pub(crate) health_url: Option<String>,

    /// Interval of the health check [default: 1s]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    pub(crate) health_interval: Option<Duration>,

    /// How long the app may take to answer its health check [default: --health-interval if that is given, else 3s]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    pub(crate) health_timeout: Option<Duration>,

    /// The app's process. When it ends, the sidecar resigns and exits
    #[arg(long, value_name = "PID")]
    pub(crate) pid: Option<i32>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum MembersCommand {
    /// Show the members, like `members` alone
    #[command(hide = true)]
    List,
    /// Say whether a member may be stopped now
    ///
    /// Tests that the cluster commits, and that a majority of the voters works without this member. The exit status
    /// is 0 for yes, 75 for no, and 69 if no node answers. Stop only one member after each yes.
    #[command(
        after_help = "Example: palisade members may-stop a --wait 2m && systemctl restart palisaded"
    )]
    MayStop {
        /// Name or id of the member
        member: String,
        /// How long to keep asking while the answer is not yes
        #[arg(long, value_name = "DURATION", default_value = "0", value_parser = duration::parse)]
        wait: Duration,
    },
    /// Promote a learner to a voter, once it has caught up
    Promote {
        /// Name or id of the learner
        member: String,
        #[command(flatten)]
        condition: Condition,
    },
    /// Remove a member permanently
    Remove {
        /// Name or id of the member
        member: String,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
        #[command(flatten)]
        condition: Condition,
    },
    /// Replace a voter with a learner, in one change
    Replace {
        /// Name or id of the voter to remove
        old: String,
        /// Name or id of the learner, which must have caught up
        new: String,
        #[command(flatten)]
        condition: Condition,
    },
    /// Change the name or the addresses of a member. Normally, each node announces these itself
    #[command(hide = true)]
    Address {
        /// Name or id of the member
        member: String,
        /// Its new name
        #[arg(long)]
        name: Option<String>,
        /// Its new address for peers, as HOST:PORT
        #[arg(long)]
        peer: Option<String>,
        /// Its new address for clients, as HOST:PORT
        #[arg(long)]
        http: Option<String>,
        #[command(flatten)]
        condition: Condition,
    },
    /// Transfer the leadership to another voter
    Transfer {
        /// Name or id of the new leader [default: the voter with the most complete log]
        to: Option<String>,
    },
    /// Finish an interrupted change of voters
    FinishChange {
        #[command(flatten)]
        condition: Condition,
    },
    /// Enable new features after all members have been upgraded. This cannot be undone
    #[command(
        after_help = "Exit status: 0 finished, 75 some members still need the upgrade, 69 a member does not answer."
    )]
    FinishUpgrade,
    /// Check that all members have the same lock table. Exits with 1 if they differ, and 69 if one does not answer
    Compare,
    /// Make a node take a snapshot
    #[command(hide = true)]
    Snapshot,
}

/// A change takes effect on all nodes at once. The cluster stores only hashes, so an access token is shown only once.
#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Make an access token and print it, or accept a workload's own tokens
    ///
    /// The first access token of a cluster must be an administrator's. From then on, every request needs an access token.
    #[command(after_help = "\
Examples:
  palisade token add billing --prefixes billing/ --expires 90d --out billing.token
  palisade token add billing --prefixes billing/ --issuer https://issuer.example \\
      --audience palisade --subject system:serviceaccount:billing:worker")]
    Add {
        /// Name for the access token, which lists, quotas and logs show
        name: Principal,

        /// What the access token allows: `lock` includes `read`, `admin` includes both
        #[arg(long, default_value = "lock", value_parser = role_parser())]
        role: TokenRole,

        /// Restrict the access token to lock names with these prefixes [default: all names]
        #[arg(long, value_delimiter = ',', value_name = "PREFIX,...", value_parser = parse_token_prefix)]
        prefixes: Vec<LockName>,

        /// Write the access token to this file, which only you can read, instead of printing it
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,

        /// Let the access token expire after this time, such as 90d, and at most 365d [default: never]
        #[arg(long, value_name = "DURATION", value_parser = duration::parse_lifetime)]
        expires: Option<Duration>,

        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,

        #[command(flatten)]
        workload: WorkloadArguments,
    },
    /// List the access tokens by name
    List,
    /// Make a new access token in place of an old one, and print it
    ///
    /// The new access token has the same name, role and prefixes. Leases, quotas and places in queues are kept.
    #[command(after_help = "Example: palisade token rotate billing --out billing.token")]
    Rotate {
        /// Name of the access token
        name: Principal,

        /// How long the old access token stays valid. 0 ends it at once, for example if somebody has stolen it
        #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = duration::parse)]
        overlap: Duration,

        /// Write the access token to this file, which only you can read, instead of printing it
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,

        /// Let the new access token expire after this time. Required if the old one expires
        #[arg(long, value_name = "DURATION", value_parser = duration::parse_lifetime)]
        expires: Option<Duration>,

        /// For a workload: replace its issuer's public keys at once, by those in this file. Nodes then no longer fetch
        /// them. Can be repeated
        #[arg(long, value_name = "FILE", conflicts_with_all = ["overlap", "out", "expires"])]
        keys: Vec<PathBuf>,
    },
    /// Remove an access token, and stop what uses it
    Remove {
        /// Name of the access token
        name: Principal,

        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
}

/// The workload whose own tokens an access token accepts.
#[derive(Debug, Args)]
#[command(next_help_heading = "For a pod or pipeline that has signed tokens (JWTs) of its own")]
#[group(conflicts_with_all = ["out", "expires"], requires_all = ["issuer", "audience", "subject"])]
pub(crate) struct WorkloadArguments {
    /// The tokens' exact `iss`. Nodes fetch its public keys over HTTPS
    #[arg(long, value_name = "URL")]
    pub(crate) issuer: Option<String>,

    /// The tokens' exact `aud`. Choose one that no other service accepts, such as `palisade`
    #[arg(long)]
    pub(crate) audience: Option<String>,

    /// The tokens' exact `sub`
    #[arg(long)]
    pub(crate) subject: Option<String>,

    /// Store the issuer's public keys from this JSON Web Key Set, instead of fetching them. Can be repeated
    #[arg(long, value_name = "FILE")]
    pub(crate) keys: Vec<PathBuf>,
}

/// When to apply a membership change.
#[derive(Debug, Args)]
pub(crate) struct Condition {
    /// Only change anything if the membership has this version, which `members` shows
    #[arg(long, value_name = "TERM-INDEX", hide = true)]
    pub(crate) if_membership: Option<MembershipVersion>,
}

/// Measure the cluster's throughput and latency under load
///
/// Each client has its own connection. The clients are spread over the nodes in --endpoints. They only use locks
/// whose names begin with --prefix, and give them back at the end. The load slows other users of the cluster down.
#[derive(Debug, Args)]
#[command(after_help = "\
Example: palisade bench --clients 1,16,64 --plot bench.svg --endpoints http://a:7101,http://b:7101

Ctrl-C ends the measurement, shows what it has found, and exits with status 130.")]
pub(crate) struct BenchArguments {
    /// Workload
    #[arg(value_enum, default_value_t = BenchMode::Uncontended)]
    pub(crate) mode: BenchMode,

    /// Number of clients. Several numbers are measured one after the other
    #[arg(
        long,
        short,
        value_name = "N,...",
        value_delimiter = ',',
        default_value = "1,16,64",
        value_parser = clap::value_parser!(u32).range(1..=10_000)
    )]
    pub(crate) clients: Vec<u32>,

    /// How long to measure each number of clients, up to 30m
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_bench_time)]
    pub(crate) duration: Duration,

    /// How long to run the load before each measurement
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = parse_bench_time)]
    pub(crate) warm_up: Duration,

    /// Total operations per second, at regular intervals. The latency of a delayed operation includes the delay
    /// [default: each client starts the next operation when the last one has ended; `watch`: 10 per second]
    #[arg(long, value_name = "N", value_parser = parse_rate)]
    pub(crate) rate: Option<f64>,

    /// Use one lease for all locks of a client, instead of a lease for each lock
    #[arg(long)]
    pub(crate) keep_lease: bool,

    /// Leases in one request of `renew`
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_024))]
    pub(crate) batch: u32,

    /// Prefix of all lock names
    #[arg(long, value_name = "TEXT", default_value = "bench/", value_parser = parse_prefix)]
    pub(crate) prefix: String,

    /// Draw throughput and latencies against the number of clients, as SVG
    #[arg(long, value_name = "FILE")]
    pub(crate) plot: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum BenchMode {
    /// Each client acquires and releases its own lock
    Uncontended,
    /// All clients wait for the same lock
    Contended,
    /// Each client reads its own lock
    Read,
    /// Each client renews its leases
    Renew,
    /// All clients watch the same lock while it changes
    Watch,
}

/// End a holder's lease, for example if the holder hangs
///
/// Shows the holder first, and asks for confirmation on a terminal. The lease ends with all its locks.
/// Without --now, nobody can get these locks until the holder must have stopped, which takes up to the rest of its TTL.
/// If nobody holds the lock any more but it is still blocked, --now frees it. To end a request that waits for the lock,
/// name its lease with --lease.
///
/// --prefix and --access-token-name end many leases. Without a terminal, they need --yes.
#[derive(Debug, Args)]
#[command(after_help = "Example: palisade force-release --prefix imports/")]
pub(crate) struct ForceReleaseArguments {
    /// Name of the lock. Omit it with --prefix or --access-token-name
    #[arg(required = true)]
    pub(crate) name: Option<LockName>,

    /// End all leases that hold a lock whose name begins with this
    #[arg(long, conflicts_with_all = ["name", "lease", "token"])]
    pub(crate) prefix: Option<LockName>,

    /// End all leases of this access token that hold a lock. Give the name that `palisade quota` shows, not the secret
    #[arg(long, value_name = "NAME", conflicts_with_all = ["name", "lease", "token"])]
    pub(crate) access_token_name: Option<Principal>,

    /// Id of the lease to end. Needed if several leases share the lock, or if the lease only waits for the lock
    #[arg(long, value_name = "ID")]
    pub(crate) lease: Option<LeaseId>,

    /// Only end the lease if it holds the lock under this fencing token. Implies --yes
    #[arg(long, value_parser = parse_token, hide = true)]
    pub(crate) token: Option<FencingToken>,

    /// Free the locks immediately. Only safe if the holder has stopped
    #[arg(long)]
    pub(crate) now: bool,

    /// Do not ask for confirmation
    #[arg(long, short)]
    pub(crate) yes: bool,
}

/// Show and change the quotas of access tokens
///
/// A quota covers what an access token uses on all nodes together. Clusters without access tokens have no quotas.
#[derive(Debug, Args)]
pub(crate) struct QuotaArguments {
    /// Each access token can have this many live leases
    #[arg(long, value_name = "N")]
    pub(crate) leases_max: Option<u64>,

    /// Each access token can have this many leases and recently finished requests
    #[arg(long, value_name = "N")]
    pub(crate) tombstones_max: Option<u64>,

    /// Each access token can have this many places in the queues of locks
    #[arg(long, value_name = "N")]
    pub(crate) queue_places_max: Option<u64>,

    /// For each access token, the sum of its locks and its places in queues can be this large
    #[arg(long, value_name = "N")]
    pub(crate) locks_max: Option<u64>,
}

/// Print a manual page, or write all of them
#[derive(Debug, Args)]
#[command(after_help = "\
After `palisade man --out ~/.local/share/man/man1`, `man palisade-lock` shows the page.")]
pub(crate) struct ManArguments {
    /// Command whose page to print, such as `members promote` [default: the page of palisade itself]
    #[arg(value_name = "COMMAND", conflicts_with = "out")]
    pub(crate) command: Vec<String>,

    /// Write the pages of all commands into this folder
    #[arg(long, value_name = "DIR")]
    pub(crate) out: Option<PathBuf>,
}

// clap shows an error without its causes, so these parsers add no context to their errors.

fn parse_address(text: &str) -> Result<SocketAddr, &'static str> {
    text.replace("localhost:", "127.0.0.1:")
        .parse()
        .map_err(|_| "expected an IP address and a port, such as 127.0.0.1:4040")
}

/// The leases of a benchmark must outlast it, and by default a lease lasts at most an hour.
const MAX_BENCH_DURATION: Duration = Duration::from_secs(30 * 60);

fn parse_bench_time(text: &str) -> Result<Duration, &'static str> {
    match duration::parse(text)? {
        time if time > MAX_BENCH_DURATION => Err("too long: at most 30m"),
        time => Ok(time),
    }
}

fn parse_rate(text: &str) -> anyhow::Result<f64> {
    user_input::check_unambiguous(text.trim())?;
    text.parse()
        .ok()
        .filter(|rate| (0.1..=1e6).contains(rate))
        .context("expected a number from 0.1 to 1000000")
}

/// Accepts only plain characters, because the benchmark puts lock names into requests without escaping them.
fn parse_prefix(text: &str) -> Result<String, &'static str> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-/".contains(c);
    match text.len() {
        1..=400 if text.chars().all(is_plain) => Ok(text.to_owned()),
        _ => Err("expected up to 400 letters, digits and ._-/"),
    }
}

fn role_parser() -> impl TypedValueParser<Value = TokenRole> {
    let names = TokenRole::ALL.iter().map(TokenRole::as_str);
    PossibleValuesParser::new(names).map(|name| TokenRole::from(name.as_str()))
}

/// Parses one prefix. Ignores the spaces that people write after commas, and a `*` at the end.
fn parse_token_prefix(text: &str) -> anyhow::Result<LockName> {
    let prefix = text.trim().trim_end_matches('*');
    ensure!(
        !prefix.is_empty(),
        "the prefix is empty; omit --prefixes to allow all names"
    );
    Ok(LockName::new(prefix)?)
}

#[derive(Debug, Clone)]
struct Names(Vec<LockName>);

/// Splits at commas and line ends. Quotes may stand around the list, or around each name.
fn parse_names(list: &str) -> anyhow::Result<Names> {
    let inside = unquote(list);
    let list = if inside.contains(['"', '\'']) {
        list.trim()
    } else {
        inside
    };
    // A comma may end a line, but not the list: a variable that is not set would leave it there.
    let list = list
        .lines()
        .map(str::trim_end)
        .join("\n")
        .replace(",\n", "\n");
    let names = list
        .split([',', '\n'])
        .map(|name| LockName::new(unquote(name)));
    Ok(Names(names.collect::<Result<_, _>>()?))
}

/// Ignores spaces and line ends around the name, as from `$(cat VERSION)` of a Windows file.
fn parse_run(text: &str) -> anyhow::Result<RunName> {
    Ok(RunName::new(text.trim_start_matches('\u{feff}').trim())?)
}

/// systemd and Kubernetes pass `$(date)` on as text. The job would run once under that name, and then never again.
fn parse_new_run(text: &str) -> anyhow::Result<RunName> {
    anyhow::ensure!(
        !text.contains("$("),
        "no shell has replaced `$(...)`, so the run would always have the same name. Start palisade with sh -c"
    );
    parse_run(text)
}

fn parse_entry(text: &str) -> anyhow::Result<(String, String)> {
    let (key, value) = text.split_once('=').context("expected KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

fn parse_owner(text: &str) -> anyhow::Result<Owner> {
    ensure!(!text.is_empty(), "the owner is empty");
    Ok(text.parse()?)
}

fn parse_token(text: &str) -> Result<FencingToken, &'static str> {
    text.parse()
        .map(FencingToken)
        .map_err(|_| "expected a fencing token, a number as `palisade locks` shows it")
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn arguments_are_consistent() {
        Arguments::command().debug_assert();
    }
}
