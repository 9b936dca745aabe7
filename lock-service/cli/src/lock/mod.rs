//! `palisade lock`: runs a command while holding a lock.
//!
//! ```text
//! palisade ─┬─ watchdog ── command ── its descendants
//!           └─ decoy
//! ```
//!
//! `supervisor` keeps the lock while the command runs, and stops the command if the lock is
//! lost. `watchdog` does so if this process cannot. `relay` passes signals on. `decoy` detects those
//! that the whole group got. `job` names the run, and records the result.

pub(crate) mod arguments;
pub(crate) mod decoy;
mod interpreter;
mod job;
mod leftovers;
mod naming;
mod on_lost;
mod relay;
mod supervisor;
mod terminal;
mod value_file;
pub(crate) mod watchdog;

use std::time::Duration;

use anyhow::bail;
use itertools::Itertools;
use lock_client::{Client, Endpoint, fits, smallest_ttl};

use self::arguments::LockArguments;
use crate::duration;
use crate::exit::{Failure, Outcome};
use crate::hold::acquisition::{self, NotAcquired};
use crate::log;
use crate::process::shell_hook;
use crate::process::signals::Signals;
use crate::process::work::KILL_ALLOWANCE;

/// The signals to catch: SIGCHLD, and the signals that are passed on to the command. Every other signal cannot be
/// caught, concerns only this process (SIGPIPE, SIGSEGV...), belongs to job control, or is a real-time signal, which
/// nobody sends to a wrapper.
const SIGNALS: [i32; 9] = [
    libc::SIGCHLD,
    libc::SIGHUP,
    libc::SIGINT,
    libc::SIGQUIT,
    libc::SIGTERM,
    libc::SIGUSR1,
    libc::SIGUSR2,
    libc::SIGALRM,
    libc::SIGWINCH,
];
const MAX_DEFAULT_GRACE: Duration = Duration::from_secs(2);
/// The smallest TTL that a cluster allows by default. Only used in advice, because a cluster can allow shorter TTLs.
const DEFAULT_MIN_TTL: Duration = Duration::from_secs(2);

pub(crate) async fn run(
    client: Client,
    endpoints: &[Endpoint],
    mut arguments: LockArguments,
) -> Outcome {
    let grace = grace(arguments.request.ttl, arguments.grace).map_err(Failure::usage)?;
    if arguments.on_lost.is_some() {
        shell_hook::require_shell("--on-lost")?;
    }
    // A program that traces passes its trace context to its children in this variable. The command inherits it.
    let trace_parent = std::env::var("TRACEPARENT").ok();
    let client = client.with_trace(trace_parent.and_then(|text| text.parse().ok()));
    let run = job::choose_run(&mut arguments).map_err(Failure::usage)?;
    let value = match &arguments.value_file {
        Some(path) => value_file::read_first(path).await.map_err(Failure::usage)?,
        None => arguments.value.clone(),
    };
    let request = acquisition::request(&client, &arguments.request, value.clone())
        .metadata(arguments.metadata().map_err(Failure::usage)?)
        .stop_time(grace + KILL_ALLOWANCE);
    job::check_request(&client, run.as_ref(), &arguments).await?;
    let request = job::ask_once(&client, request, run.as_ref(), &arguments).await;
    log::start().map_err(Failure::cannot("start a thread"))?;
    let mut signals = Signals::catch(&SIGNALS)?;
    let has_terminal = terminal::Terminal::open().is_some();
    match acquisition::acquire(
        &client,
        request,
        &arguments.request,
        &mut signals,
        has_terminal,
    )
    .await
    {
        Ok(held) => match job::begin_attempt(&client, &held, run.as_ref(), &arguments).await {
            Ok(mut variables) => {
                variables.push(("PALISADE_ENDPOINTS", endpoints.iter().join(",")));
                supervisor::run(&client, held, variables, value, &arguments, grace, signals).await
            }
            Err(failure) => {
                job::cancel(held).await;
                Err(failure)
            }
        },
        Err(NotAcquired::Taken(taken)) => job::explain_taken(&client, taken, run, &arguments).await,
        Err(NotAcquired::RunOver(problem)) => {
            job::explain_run_over(&client, &problem, run, &arguments).await
        }
        Err(NotAcquired::Reported(status)) => Ok(status),
    }
}

/// Returns the grace period: `asked`, or else the default. Fails if the TTL is too short for this grace period.
fn grace(ttl: Duration, asked: Option<Duration>) -> anyhow::Result<Duration> {
    let default = |ttl: Duration| (ttl / 5).min(MAX_DEFAULT_GRACE);
    let grace = asked.unwrap_or_else(|| default(ttl));
    if fits(ttl, grace + KILL_ALLOWANCE) {
        return Ok(grace);
    }
    let long_enough = match asked {
        Some(grace) => smallest_ttl(grace + KILL_ALLOWANCE),
        // The default grace period grows with the TTL, so search for the smallest TTL that is long enough.
        None => (1..)
            .map(Duration::from_millis)
            .find(|ttl| fits(*ttl, default(*ttl) + KILL_ALLOWANCE))
            .unwrap_or(Duration::MAX),
    };
    let smallest = long_enough.max(DEFAULT_MIN_TTL);
    let hint = if asked.is_some() {
        ", or give a shorter --grace"
    } else {
        ""
    };
    bail!(
        "--ttl {} is too short to stop the command in time (grace {}, margin 350ms and 1% of the \
         TTL, 500ms for a renewal): the smallest is {}{hint}",
        duration::show(ttl),
        duration::show(grace),
        duration::show(smallest),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn grace_is_at_most_a_fifth_of_the_ttl() {
        assert_eq!(grace(ms(15_000), None).unwrap(), ms(2_000));
        assert_eq!(grace(ms(2_000), None).unwrap(), ms(400));
        assert_eq!(grace(ms(15_000), Some(ms(5_000))).unwrap(), ms(5_000));
    }

    #[test]
    fn grace_names_the_smallest_ttl_that_has_room() {
        for asked in [None, Some(ms(0)), Some(ms(2_000)), Some(ms(30_000))] {
            let message = grace(ms(100), asked).unwrap_err().to_string();
            let smallest = message
                .split("the smallest is ")
                .nth(1)
                .unwrap()
                .split(", ")
                .next()
                .unwrap();
            let smallest = duration::parse(smallest).unwrap();
            assert!(grace(smallest, asked).is_ok(), "{message}");
            assert!(smallest >= DEFAULT_MIN_TTL, "{message}");
            if smallest > DEFAULT_MIN_TTL {
                assert!(grace(smallest - ms(1), asked).is_err(), "{message}");
            }
        }
    }
}
