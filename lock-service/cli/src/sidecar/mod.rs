//! `palisade sidecar`: takes part in an election on behalf of an app, and reports the leader over HTTP.
//!
//! This module campaigns and resigns. `leader` tracks who leads. `http`, `leader_file` and `on_leader` report the
//! leader. `health` watches the app, and `hooks` and `watchdog` tell the app to begin and to stop leading.

pub(crate) mod arguments;
mod health;
mod hooks;
mod http;
mod leader;
mod leader_file;
mod leader_file_writer;
mod on_leader;
pub(crate) mod watchdog;

use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use health::{Health, HealthState};
use hooks::Hooks;
use leader::LeaderTracker;
use lock_client::{
    BootTime, Candidate, Client, Error, HoldState, HoldWatch, Leadership, fits, smallest_ttl,
};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::timeout;

use self::arguments::SidecarArguments;
use crate::exit::{Failure, Outcome, outside_limits, say};
use crate::process::signals::{self, Signals};
use crate::process::{process_table, work};
use crate::{duration, exit};

/// How long resigning may take. After that, the leadership ends with its TTL.
const RESIGN_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause before running for election again if the watchdog has ended. The next watchdog could end at once too.
const WATCHDOG_PAUSE: Duration = Duration::from_secs(1);
/// How long an app may be unhealthy before the sidecar reports that it does not run for election.
const REPORTED_AFTER: Duration = Duration::from_secs(2);
/// The sidecar reads the leader at least this often, even if there are no events.
const LONGEST_OBSERVATION_PERIOD: Duration = Duration::from_secs(2);

/// Runs the sidecar until it gets SIGINT or SIGTERM, or until the app's process ends.
pub(crate) async fn run(client: Client, arguments: SidecarArguments) -> Outcome {
    if !fits(arguments.ttl, arguments.stop_time) {
        return Err(Failure::usage(format_args!(
            "--ttl {} is too short for --stop-time {}: the smallest is {}",
            duration::show(arguments.ttl),
            duration::show(arguments.stop_time),
            duration::show(smallest_ttl(arguments.stop_time)),
        )));
    }
    let sidecar = Sidecar::start(client, arguments).await?;
    sidecar.campaign_until_stopped().await
}

struct Sidecar {
    client: Client,
    arguments: SidecarArguments,
    candidate: Candidate,
    leader: Arc<LeaderTracker>,
    health: Health,
    signals: Signals,
    /// The HTTP server, the observer and the publisher. They end when this is dropped.
    tasks: JoinSet<()>,
}

impl Sidecar {
    async fn start(client: Client, arguments: SidecarArguments) -> Result<Self, Failure> {
        let address = arguments.http;
        let listener = TcpListener::bind(address).await.map_err(|error| {
            Failure::usage(format_args!(
                "cannot serve HTTP on {address}: {error}; choose with --http"
            ))
        })?;
        let signals = Signals::catch(&signals::END)?;
        let health = Health::start(&arguments).map_err(Failure::usage)?;
        let election = client.election(arguments.election.clone());
        let mut candidate = election.candidate(arguments.id.clone());
        candidate = candidate.ttl(arguments.ttl).stop_time(arguments.stop_time);
        if let Some(value) = &arguments.value {
            candidate = candidate.value(value.clone());
        }
        let period = (arguments.ttl / 3).min(LONGEST_OBSERVATION_PERIOD);
        let leader = Arc::new(LeaderTracker::new(election, &arguments, period));
        let mut tasks = JoinSet::new();
        if let Ok(address) = listener.local_addr() {
            say(format_args!("serving http://{address}"));
        }
        tasks.spawn(http::serve(listener, Arc::clone(&leader)));
        tasks.spawn(Arc::clone(&leader).observe());
        tasks.spawn(Arc::clone(&leader).publish());
        if let Some(path) = arguments.leader_file.clone() {
            tasks.spawn(leader_file_writer::keep_current(path, leader.published()));
        }
        if let Some(command) = arguments.on_leader.clone() {
            let election = arguments.election.clone();
            tasks.spawn(on_leader::run(command, election, leader.published()));
        }
        if process_table::is_first_process() {
            tasks.spawn(work::reap_orphans());
        }
        Ok(Self {
            client,
            arguments,
            candidate,
            leader,
            health,
            signals,
            tasks,
        })
    }

    async fn campaign_until_stopped(mut self) -> Outcome {
        let end = loop {
            let leadership = tokio::select! {
                biased;
                end = wait_for_end(&mut self.signals, &self.health) => break end,
                leadership = campaign_while_healthy(&self.candidate, &self.health) => leadership,
            };
            match leadership {
                Ok(leadership) => {
                    if let Some(end) = self.lead(leadership).await {
                        break end;
                    }
                }
                Err(Error::Refused { problem }) if problem.field.as_deref() == Some("ttl_ms") => {
                    let ttl = self.arguments.ttl;
                    let message = outside_limits(&problem, "--ttl", ttl, "ttl_max_ms");
                    break Err(Failure::usage(message));
                }
                Err(error) => break Err(error.into()),
            }
        };
        // Report a failure first, because a supervisor may kill this process during the clean-up.
        let status = end.unwrap_or_else(Failure::report);
        self.tasks.shutdown().await;
        self.client.settle(RESIGN_TIMEOUT).await;
        if let Some(path) = &self.arguments.leader_file
            && let Err(error) = leader_file::remove_if_exists(path)
        {
            say(format_args!("cannot remove {}: {error}", path.display()));
        }
        Ok(status)
    }

    /// Leads once, from `--on-elected` to the end of `--on-lost`. Returns the outcome if the sidecar must end.
    async fn lead(&mut self, leadership: Leadership) -> Option<Outcome> {
        let token = leadership.guard().token_unchecked();
        let hold = leadership.guard().watch();
        let environment = vec![
            ("PALISADE_ELECTION", self.arguments.election.to_string()),
            ("PALISADE_ID", self.arguments.id.to_string()),
            ("PALISADE_FENCING_TOKEN", token.to_string()),
        ];
        let deadline = match leadership.guard().check() {
            Ok(deadline) => deadline,
            Err(loss) => {
                say(format_args!("LEADERSHIP LOST: {loss}"));
                return None;
            }
        };
        let mut hooks = match Hooks::start(&self.arguments, environment, deadline) {
            Ok(hooks) => hooks,
            Err(error) => {
                let what = "start the watchdog, which ends the leadership";
                return Some(Err(Failure::cannot(what)(error)));
            }
        };
        self.leader.begin_leading(leadership);
        say(format_args!("elected, fencing token {token}"));
        let next = self.wait_for_end_of_leadership(hold, &mut hooks).await;
        self.step_down(hooks, next).await
    }

    async fn wait_for_end_of_leadership(&mut self, mut hold: HoldWatch, hooks: &mut Hooks) -> Next {
        // The client's own maximum hold would release the lock after the stop time, even while a hook still runs.
        let maximum_hold = self.arguments.maximum_hold.unwrap_or(Duration::MAX);
        let mut maximum_end = pin!(tokio::time::sleep(maximum_hold));
        loop {
            tokio::select! {
                biased;
                state = hold.next() => match state {
                    HoldState::Held { deadline } => hooks.set_deadline(deadline),
                    HoldState::Lost(loss) => {
                        hooks.set_deadline(BootTime::now());
                        say(format_args!("LEADERSHIP LOST: {loss}"));
                        return Next::Campaign;
                    }
                },
                () = hooks.wait_until_over() => {
                    if self.leader.is_leader() {
                        say("the watchdog has ended: resigning");
                        return Next::Pause;
                    }
                    // The watchdog has noticed the deadline before this process did.
                    say("LEADERSHIP LOST: its time is over");
                    return Next::Campaign;
                }
                end = wait_for_end(&mut self.signals, &self.health) => return Next::Exit(end),
                () = self.health.wait_until_unhealthy() => {
                    say("the app fails its health check: resigning");
                    return Next::Campaign;
                }
                () = &mut maximum_end => {
                    say("this candidate has led for --maximum-hold: resigning");
                    return Next::Campaign;
                }
            }
        }
    }

    /// Stops reporting the leadership, gives the app its time to stop, and only then resigns. Every leadership ends
    /// here, also a lost one, because even dropping a [`Leadership`] can free the lock.
    async fn step_down(&mut self, mut hooks: Hooks, next: Next) -> Option<Outcome> {
        // The lease is renewed as long as this value exists.
        let leadership = self.leader.step_down();
        let ttl = self.arguments.ttl;
        // The watchdog stops --on-elected within the TTL. If it does not, the wait for its end below reports that.
        let _ = timeout(ttl, hooks.begin_to_stop()).await;
        let mut hooks_end = Box::pin(hooks.finish());
        // An app whose process has ended needs no stop time.
        let app_end = self.health.wait_for(HealthState::Ended);
        let (_, in_time) = tokio::join!(
            timeout(self.arguments.stop_time, app_end),
            timeout(ttl, &mut hooks_end)
        );
        if in_time.is_err() {
            say(
                "--on-lost or a process of --on-elected is still running after a whole TTL. Another candidate may \
                 lead now, although this app may not have stopped. This candidate waits for their end",
            );
        }
        if let Some(leadership) = leadership
            && leadership.is_leader()
        {
            match timeout(RESIGN_TIMEOUT, leadership.resign()).await {
                Ok(Ok(())) => say("resigned"),
                Ok(Err(error)) => say(format_args!("cannot resign ({error})")),
                Err(_) => say("cannot resign in time; the leadership ends with its TTL"),
            }
        }
        match next {
            Next::Exit(end) => return Some(end),
            Next::Pause => tokio::time::sleep(WATCHDOG_PAUSE).await,
            Next::Campaign => {}
        }
        if in_time.is_ok() {
            return None;
        }
        // The next --on-elected must not overtake this --on-lost.
        tokio::select! {
            () = hooks_end => None,
            end = wait_for_end(&mut self.signals, &self.health) => Some(end),
        }
    }
}

/// What the sidecar does after a leadership.
enum Next {
    Campaign,
    /// Campaign after [`WATCHDOG_PAUSE`].
    Pause,
    Exit(Outcome),
}

async fn campaign_while_healthy(
    candidate: &Candidate,
    health: &Health,
) -> Result<Leadership, lock_client::Error> {
    loop {
        let is_healthy = health.wait_for(HealthState::Healthy);
        if timeout(REPORTED_AFTER, is_healthy).await.is_err() {
            say("not running for election until the app passes its health check");
            health.wait_for(HealthState::Healthy).await;
        }
        tokio::select! {
            biased;
            () = health.wait_until_unhealthy() => {}
            leadership = candidate.campaign() => return leadership,
        }
    }
}

async fn wait_for_end(signals: &mut Signals, health: &Health) -> Outcome {
    tokio::select! {
        _ = signals.next() => Ok(ExitCode::SUCCESS),
        () = health.wait_for(HealthState::Ended) => {
            Err(Failure::new(exit::LOST, "the app's process has ended"))
        }
    }
}
