//! The options that `palisade lock` and `palisade acquire` share.

use std::time::Duration;

use anyhow::{bail, ensure};
use clap::Args;
use itertools::Itertools;
use lock_client::{LockName, Owner};
use user_input::unquote;

use crate::duration;
use crate::text::shell_word;

/// The options that ask for more than one exclusive lock.
pub(crate) const NOT_ONE_LOCK: [&str; 5] = ["others", "one_of", "shared", "permits", "limit"];

/// Which locks to ask for, and how long to wait for them.
#[derive(Debug, Args)]
#[command(about = None, long_about = None)]
pub(crate) struct RequestArguments {
    /// Name of the lock. Quote it if it contains spaces
    #[arg(required_unless_present = "one_of")]
    pub(crate) name: Option<LockName>,

    /// Another lock to acquire atomically: all of them or none. Can be repeated
    #[arg(long = "and", value_name = "NAME")]
    pub(crate) others: Vec<LockName>,

    /// Instead of NAME: acquire the first of these locks that is free. Separate up to 1024 names with commas or
    /// newlines. With `palisade lock`, PALISADE_LOCK tells the command which one it has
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

    /// Acquire this many of the lock's permits
    #[arg(long, value_name = "N", requires = "limit", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) permits: Option<u32>,

    /// How many permits the lock has. All holders must give the same number
    #[arg(long, value_name = "M", requires = "permits", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) limit: Option<u32>,

    /// Time to live of the lease
    ///
    /// How long the lock stays held after the last renewal, for example if the holder crashes. Palisade renews it
    /// within a third of this.
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = duration::parse)]
    pub(crate) ttl: Duration,

    /// How long to wait
    ///
    /// How long to wait for the lock, also while the cluster is down. Without this option, palisade waits 30s for the
    /// lock. It gives up after about 5s if the cluster is down, or about 22s if nodes accept connections but do not
    /// respond. With --schedule or --once, it waits for up to a day.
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

    /// Suppress messages about skipped runs
    ///
    /// Print nothing if the run has already succeeded, or if --try finds the lock held. Errors are still printed. With
    /// --schedule, this applies only near the scheduled time, and not on a terminal.
    #[arg(long, short)]
    pub(crate) quiet: bool,

    /// Hold the lock for at least this long, even if the command exits earlier. This keeps a short cron job from
    /// running again on a machine whose clock is behind
    ///
    /// Use it with --try, and choose a time above your clock skew and below the interval between runs, by default at
    /// most 1h. A cluster outage extends this minimum hold, so the next run can be skipped; `palisade force-release
    /// NAME --now` ends it. No other machine takes over if the job crashes, so prefer --schedule.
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

    /// Human-readable name of the holder [default: user@host:pid]
    #[arg(long, value_name = "TEXT", value_parser = parse_owner)]
    pub(crate) owner: Option<Owner>,

    /// Record the result, for `palisade history`
    #[arg(long, conflicts_with_all = NOT_ONE_LOCK)]
    pub(crate) record: bool,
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

    /// A lock's name may contain spaces and semicolons, so they do not separate names. But a worker that took `a b` for one
    /// name would not exclude the holders of `a` and `b`.
    pub(super) fn check_one_of(&self) -> anyhow::Result<()> {
        let names = self.one_of();
        let is_separator =
            |c: char| c == '"' || (names.len() == 1 && (c.is_whitespace() || c == ';'));
        if let Some(name) = names
            .iter()
            .find(|name| name.as_str().contains(is_separator))
        {
            bail!(
                "--one-of would take {} as the name of one lock. Separate the names with commas, as in a,b. For a \
                 single lock, give its name without --one-of",
                shell_word(name.as_str())
            );
        }
        Ok(())
    }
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

fn parse_owner(text: &str) -> anyhow::Result<Owner> {
    ensure!(!text.is_empty(), "the owner is empty");
    Ok(text.parse()?)
}
