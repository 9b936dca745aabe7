//! `palisade sidecar`: takes part in an election on behalf of an app, and reports the leader over HTTP.
//!
//! This module campaigns and resigns. `leader` tracks who leads. `http`, `leader_file` and `on_leader` report the
//! leader. `health` watches the app, and `on_lost` tells the app to stop leading.

mod health;
mod http;
mod leader;
mod leader_file;
mod on_leader;
mod on_lost;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use lock_client::{Candidate, Client, Error, HoldState, Leadership, fits, smallest_ttl};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::arguments::SidecarArguments;
use crate::exit::{Failure, Outcome, outside_limits, say};
use crate::shell_hook::run_hook;
use crate::signals::{self, Signals};
use crate::{duration, exit};
use health::{Health, HealthState};
use leader::LeaderTracker;
use on_lost::OnLost;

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
        let signals = Signals::catch(&signals::STOP)?;
        let health = Health::start(&arguments).map_err(Failure::usage)?;
        let election = client.election(arguments.election.clone());
        let mut candidate = election.candidate(arguments.id.clone());
        candidate = candidate.ttl(arguments.ttl).stop_time(arguments.stop_time);
        if let Some(value) = &arguments.value {
            candidate = candidate.value(value.clone());
        }
        if let Some(hold) = arguments.maximum_hold {
            candidate = candidate.maximum_hold(hold);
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
            tasks.spawn(leader_file::keep_current(path, leader.published()));
        }
        if let Some(command) = arguments.on_leader.clone() {
            let election = arguments.election.clone();
            tasks.spawn(on_leader::run(command, election, leader.published()));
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
            && let Err(error) = crate::leader_file::remove_if_exists(path)
        {
            say(format_args!("cannot remove {}: {error}", path.display()));
        }
        Ok(status)
    }

    /// Leads until the leadership is lost, the app is unhealthy or has ended, or a signal arrives. Returns the
    /// outcome if the sidecar must end.
    async fn lead(&mut self, leadership: Leadership) -> Option<Outcome> {
        let token = leadership.guard().token_unchecked();
        let mut hold = leadership.guard().watch();
        let environment = [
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
        let command = self.arguments.on_lost.as_deref();
        let leader_file = self.arguments.leader_file.as_deref();
        let on_lost = if command.is_some() || leader_file.is_some() {
            let command = command.unwrap_or_default();
            match OnLost::start(command, leader_file, &environment, deadline) {
                Ok(on_lost) => Some(on_lost),
                Err(error) => {
                    let what = "start the watchdog, which ends the leadership";
                    return Some(Err(Failure::cannot(what)(error)));
                }
            }
        } else {
            None
        };
        self.leader.begin_leading(leadership);
        say(format_args!("elected, fencing token {token}"));
        if let Some(command) = self.arguments.on_elected.clone() {
            let environment = environment.clone();
            tokio::spawn(async move { run_hook("--on-elected", &command, &environment).await });
        }
        let lost = async {
            loop {
                match (hold.next().await, &on_lost) {
                    (HoldState::Lost(loss), _) => return loss,
                    (HoldState::Held { deadline }, Some(on_lost)) => on_lost.set_deadline(deadline),
                    _ => {}
                }
            }
        };
        let watchdog_ended = async {
            match &on_lost {
                Some(on_lost) => on_lost.wait_until_ended().await,
                None => std::future::pending().await,
            }
        };
        let mut pause = Duration::ZERO;
        let end = tokio::select! {
            biased;
            loss = lost => {
                say(format_args!("LEADERSHIP LOST: {loss}"));
                None
            }
            () = watchdog_ended => {
                if self.leader.is_leader() {
                    say("the watchdog has ended: resigning");
                    pause = WATCHDOG_PAUSE;
                } else {
                    // The watchdog has noticed the deadline before this process did.
                    say("LEADERSHIP LOST: its time is over");
                }
                None
            }
            end = wait_for_end(&mut self.signals, &self.health) => Some(end),
            () = self.health.wait_until_unhealthy() => {
                say("the app fails its health check: resigning");
                None
            }
        };
        let leadership = self.leader.step_down();
        // Run --on-lost before resigning, so that the app stops before another candidate can lead.
        if let Some(on_lost) = on_lost
            && timeout(self.arguments.stop_time, on_lost.run())
                .await
                .is_err()
        {
            say("--on-lost is still running after the stop time; continuing without it");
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
        tokio::time::sleep(pause).await;
        end
    }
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
