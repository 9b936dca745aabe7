//! Lists the commands. Clap turns doc comments into the help text. A command with many options defines them itself.

use std::path::PathBuf;
use std::sync::LazyLock;

use clap::{Parser, Subcommand};
use lock_client::{FencingToken, LockName};

use crate::access::connection::{COMMON, ConnectionArguments};
use crate::access::login::LoginArguments;
use crate::access::quota::QuotaArguments;
use crate::access::token::TokenCommand;
use crate::bench::arguments::BenchArguments;
use crate::cluster::members::MembersCommand;
use crate::force_release::arguments::ForceReleaseArguments;
use crate::hold::pipeline::{AcquireArguments, HoldArguments, ResultWord};
use crate::inspect::holds::HoldsArguments;
use crate::inspect::locks::parse_token;
use crate::inspect::top::TopArguments;
use crate::inspect::watch::WatchArguments;
use crate::jobs::forget::ForgetArguments;
use crate::jobs::history::HistoryArguments;
use crate::lock::arguments::LockArguments;
use crate::manual::ManArguments;
use crate::sidecar::arguments::SidecarArguments;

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

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Lock(Box<LockArguments>),
    Sidecar(Box<SidecarArguments>),
    Acquire(Box<AcquireArguments>),
    /// Renew a lock from `acquire` for another TTL, and print its fencing token
    #[command(
        after_help = "Exit status: 0 still held, 70 lost, 69 cluster unreachable. Continue only after 0."
    )]
    Renew(HoldArguments),
    /// Release a lock from `acquire`
    #[command(
        after_help = "Exit status: 0 released, 70 the lock was lost before, 69 cluster unreachable (retry), 2 invalid usage (still held)."
    )]
    Release {
        #[command(flatten)]
        hold: HoldArguments,

        /// The result to record, after `acquire --record`. CI status names are also accepted, such as success and
        /// failure
        #[arg(long, ignore_case = true)]
        result: Option<ResultWord>,
    },
    History(HistoryArguments),
    Forget(ForgetArguments),
    /// Turn off a job's overdue alert
    ///
    /// The job's history and runs are kept. The alert is turned on again when the job next starts with a schedule.
    /// Needs the role `admin`.
    Retire {
        /// Name of the job's lock
        name: LockName,
    },
    /// Show the health of the cluster and its members
    #[command(after_help = "\
Tests the cluster by committing a no-op write, which needs only the role `read`.

Exit status: 0, or 69 if that write fails, the endpoints belong to different clusters, or the cluster cannot grant locks \
for another reason than the wait after a restore.")]
    Status {
        /// Also show each member's version, certificates, memory use and sync latency, and where settings differ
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
    Watch(WatchArguments),
    Holds(HoldsArguments),
    Top(TopArguments),
    /// List the clients of all nodes, with their libraries and errors
    ///
    /// Shows the clients that are connected or were seen in the last 24 hours. A node forgets its clients when it
    /// restarts. Needs the role `admin`.
    Clients,
    /// Check whether a lock is still held with a fencing token
    #[command(after_help = "\
Exit status: 0 current (at the time of the check), 1 superseded (the lock was released or lost, which is final), \
3 larger than any issued fencing token.")]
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
    /// End the wait after a restore, and grant locks again
    ///
    /// A restored cluster grants nothing at first, because locks that were granted after the backup may still be held.
    /// Ending this wait early is only safe if all holders of these locks have stopped.
    EndRestoreHold {
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    Login(LoginArguments),
    /// Delete the endpoints and credentials that `login` saved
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

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn arguments_are_consistent() {
        Arguments::command().debug_assert();
    }
}
