//! `palisade sidecar`: takes part in an election on behalf of an app, and reports the leader over HTTP.
//!
//! This module campaigns and resigns. `leader` tracks who leads. `http`, `leader_file` and `on_leader` report the
//! leader, and `contact` says why it is unknown. `health` and `polls` watch the app, and `hooks` and `watchdog` tell the
//! app to begin and to stop leading. `patience` decides how long to keep the lock if the app does not stop.

pub(crate) mod arguments;
mod backoff;
mod contact;
mod health;
mod hooks;
mod http;
mod leader;
mod leader_file;
mod leader_file_writer;
mod metrics;
mod on_leader;
mod patience;
mod polls;
mod resignation;
pub(crate) mod watchdog;

use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use backoff::Backoff;
use health::{Health, HealthState};
use hooks::Hooks;
use leader::LeaderTracker;
use leader_file_writer::LeaderFileWriter;
use lock_api::ErrorCode;
use lock_client::{
    BootTime, Candidate, Client, Election, Error, FencingToken, HoldState, HoldWatch, Leadership,
    Loss, LossCause, fits, smallest_ttl,
};
use patience::{Facts, Patience, patience};
use polls::Polls;
use resignation::Resignation;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use self::arguments::SidecarArguments;
use self::metrics::Hook;
use self::watchdog::Step;
use crate::exit::{Failure, Outcome, outside_limits, say};
use crate::log;
use crate::process::signals::{self, Signals};
use crate::process::{process_table, shell_hook, work};
use crate::{duration, exit};

/// How long to wait for a resignation. After that, it continues in the background.
const RESIGN_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a former leader checks whether an outage is over.
const OUTAGE_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// After an outage, the cluster usually needs this long to detect waiters that are gone. An earlier revocation would
/// grant the lock to one of them, for a whole TTL.
const DEAD_WAITER_DETECTION: Duration = Duration::from_secs(3);
/// How long an app may be unhealthy before the sidecar reports that it does not run for election.
const REPORTED_AFTER: Duration = Duration::from_secs(2);
/// How often to decide again whether to keep the lock for an app that has not stopped.
const PATIENCE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The sidecar reads the leader at least this often, even if there are no events.
const LONGEST_OBSERVATION_PERIOD: Duration = Duration::from_secs(2);

/// Runs the sidecar until it gets SIGINT or SIGTERM, or until the app's process ends.
pub(crate) async fn run(client: Client, mut arguments: SidecarArguments) -> Outcome {
    if !fits(arguments.ttl, arguments.stop_time) {
        return Err(Failure::usage(format_args!(
            "--ttl {} is too short for --stop-time {}: the smallest is {}",
            duration::show(arguments.ttl),
            duration::show(arguments.stop_time),
            duration::show(smallest_ttl(arguments.stop_time)),
        )));
    }
    let hooks = [
        ("--on-elected", &arguments.on_elected),
        ("--on-lost", &arguments.on_lost),
        ("--on-leader", &arguments.on_leader),
    ];
    if let Some((option, _)) = hooks.iter().find(|(_, script)| script.is_some()) {
        shell_hook::require_shell(option)?;
    }
    log::start().map_err(Failure::cannot("start a thread"))?;
    if let Some(path) = &mut arguments.leader_file {
        // Only once, so that the sidecar and its watchdog remove the same file that was written.
        *path = user_input::follow_links(path).map_err(Failure::cannot_write(path))?;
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
    polls: Polls,
    signals: Signals,
    /// Delays the next campaign after a failed promotion, or after the watchdog was killed.
    backoff: Backoff,
    /// The last `--on-lost` did not succeed, so this machine may still act as the leader.
    needs_clean_up: bool,
    /// The fencing token of the last leadership.
    last_token: Option<FencingToken>,
    leader_file: Option<LeaderFileWriter>,
    /// The HTTP server, the observer, the publisher and pending resignations. They end when this is dropped.
    tasks: JoinSet<()>,
}

impl Sidecar {
    async fn start(client: Client, arguments: SidecarArguments) -> Result<Self, Failure> {
        let address = arguments.http;
        let listener = user_input::bind(address).and_then(|it| it.listen(http::BACKLOG));
        let listener = listener.map_err(|error| {
            Failure::usage(format_args!(
                "cannot serve HTTP on {address}: {error}; choose with --http"
            ))
        })?;
        let signals = Signals::catch(&signals::END)?;
        let resign_signal = Signals::catch(&[libc::SIGUSR1])?;
        let metrics =
            metrics::install(&arguments).map_err(Failure::cannot("set up the metrics"))?;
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
        let polls = Polls::start(arguments.poll_timeout, &mut tasks);
        let shared = http::Shared {
            leader: Arc::clone(&leader),
            polls: polls.clone(),
            metrics,
            allows_resign: arguments.allow_resign,
        };
        tasks.spawn(http::serve(listener, shared));
        tasks.spawn(resign_at_signal(resign_signal, Arc::clone(&leader)));
        tasks.spawn(Arc::clone(&leader).observe());
        tasks.spawn(Arc::clone(&leader).publish());
        let leader_file = arguments.leader_file.clone().map(LeaderFileWriter::start);
        let leader_file = leader_file
            .transpose()
            .map_err(Failure::cannot("start a thread"))?;
        if let Some(file) = leader_file.clone() {
            tasks.spawn(leader_file_writer::keep_current(file, Arc::clone(&leader)));
        }
        if let Some(command) = arguments.on_leader.clone() {
            let (election, id) = (arguments.election.clone(), arguments.id.clone());
            tasks.spawn(on_leader::run(command, election, id, leader.published()));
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
            polls,
            signals,
            backoff: Backoff::default(),
            needs_clean_up: false,
            last_token: None,
            leader_file,
            tasks,
        })
    }

    async fn campaign_until_stopped(mut self) -> Outcome {
        // The previous sidecar may have been killed together with its watchdog.
        self.needs_clean_up =
            self.arguments.strict_hooks && !Hooks::clean_up(&self.arguments, None).await;
        let mut end = loop {
            match self.stand_by().await {
                Ok(leadership) => {
                    if let Some(end) = self.lead(leadership).await {
                        break end;
                    }
                }
                Err(end) => break end,
            }
        };
        if self.needs_clean_up && end.is_ok() {
            end = Err(app_not_stopped());
        }
        // Report a failure first, because a supervisor may kill this process during the clean-up.
        let status = end.unwrap_or_else(Failure::report);
        self.tasks.shutdown().await;
        self.client.settle(RESIGN_TIMEOUT).await;
        if let Some(file) = self.leader_file {
            file.remove().await;
        }
        Ok(status)
    }

    /// Campaigns between the retries of a failed `--on-lost`. Returns the outcome as the error if the sidecar must end.
    async fn stand_by(&mut self) -> Result<Leadership, Outcome> {
        let first_campaign = Instant::now() + self.backoff.delay();
        let mut clean_up_backoff = Backoff::default();
        loop {
            clean_up_backoff.increase();
            let campaign = async {
                sleep_until(first_campaign).await;
                campaign_while_healthy(&self.candidate, &self.health, &self.polls).await
            };
            tokio::select! {
                biased;
                end = wait_for_end(&mut self.signals, &self.health) => return Err(end),
                leadership = campaign => {
                    return leadership.map_err(|error| Err(explain_rejection(error, self.arguments.ttl)));
                }
                () = sleep(clean_up_backoff.delay()), if self.needs_clean_up => {}
            }
            // The candidacy is withdrawn, because --on-elected would have to wait for this hook, which can hang.
            tokio::select! {
                has_succeeded = Hooks::clean_up(&self.arguments, self.last_token) => self.needs_clean_up = !has_succeeded,
                end = wait_for_end(&mut self.signals, &self.health) => return Err(end),
            }
        }
    }

    /// Leads once, from `--on-elected` to the end of `--on-lost`. Returns the outcome if the sidecar must end.
    async fn lead(&mut self, leadership: Leadership) -> Option<Outcome> {
        metrics::count_election();
        let token = leadership.guard().token_unchecked();
        let (hold, hold_while_stopping) = (leadership.guard().watch(), leadership.guard().watch());
        let deadline = match leadership.guard().check() {
            Ok(deadline) => deadline,
            Err(loss) => {
                report_loss(&loss, leadership.guard().loss_cause());
                self.resign(leadership).await;
                return None;
            }
        };
        let mut hooks = match Hooks::start(&self.arguments, token, deadline) {
            Ok(hooks) => hooks,
            Err(error) => {
                let what = "start the watchdog, which ends the leadership";
                return Some(Err(Failure::cannot(what)(error)));
            }
        };
        self.last_token = Some(token);
        let request = self.leader.hold(leadership);
        if !self.arguments.strict_hooks || self.arguments.on_elected.is_none() {
            self.leader.announce();
        }
        say(format_args!("elected, fencing token {token}"));
        let next = self
            .wait_for_end_of_leadership(hold, &mut hooks, &request)
            .await;
        if matches!(next, Next::BackOff) {
            self.backoff.increase();
        } else {
            self.backoff = Backoff::default();
        }
        let end = match next {
            Next::Exit(end) => Some(end),
            Next::Campaign | Next::BackOff => None,
        };
        self.step_down(hooks, hold_while_stopping, end).await
    }

    async fn wait_for_end_of_leadership(
        &mut self,
        mut hold: HoldWatch,
        hooks: &mut Hooks,
        request: &Notify,
    ) -> Next {
        // The client's own maximum hold would release the lock after the stop time, even while a hook still runs.
        let maximum_hold = self.arguments.maximum_hold.unwrap_or(Duration::MAX);
        let mut is_promoting = self.arguments.on_elected.is_some();
        let mut maximum_end = pin!(sleep(maximum_hold));
        let resignation = loop {
            tokio::select! {
                biased;
                state = hold.next() => match state {
                    HoldState::Held { deadline } => hooks.set_deadline(deadline),
                    HoldState::Lost(loss) => {
                        hooks.set_deadline(BootTime::now());
                        report_loss(&loss, self.leader.loss().and_then(|(_, cause)| cause));
                        return Next::Campaign;
                    }
                },
                step = hooks.next_step() => {
                    if step == Some(Step::Promoted) {
                        is_promoting = false;
                        self.leader.announce();
                        continue;
                    }
                    if let Some((loss, cause)) = self.leader.loss() {
                        // The watchdog has noticed the deadline before this process did.
                        report_loss(&loss, cause);
                        return Next::Campaign;
                    }
                    if step.is_some() && is_promoting {
                        metrics::count_hook_failure(Hook::Elected);
                        break Resignation::PromotionFailed;
                    }
                    break Resignation::WatchdogExited;
                }
                end = wait_for_end(&mut self.signals, &self.health) => return Next::Exit(end),
                () = self.health.wait_until_unhealthy() => break Resignation::Unhealthy,
                () = self.polls.wait_until_silent() => break Resignation::NotPolled,
                () = &mut maximum_end => break Resignation::MaximumHold,
                () = request.notified() => break Resignation::Requested,
            }
        };
        say(format_args!("{resignation}: resigning"));
        metrics::count_resignation(resignation);
        match resignation {
            Resignation::PromotionFailed | Resignation::WatchdogExited => Next::BackOff,
            _ => Next::Campaign,
        }
    }

    /// Stops reporting the leadership, gives the app its time to stop, and only then resigns. Every leadership ends
    /// here, also a lost one, because even dropping a [`Leadership`] can free the lock.
    async fn step_down(
        &mut self,
        mut hooks: Hooks,
        hold: HoldWatch,
        mut end: Option<Outcome>,
    ) -> Option<Outcome> {
        // The lease is renewed as long as this value exists.
        let mut leadership = self.leader.step_down();
        let mut has_stopped = self.stop_app(&mut hooks, hold, &mut end).await;
        if has_stopped != Some(true) {
            hooks.count_failure();
            say(
                "giving up the lock, although the app has not been stopped. If it still runs, it is active beside the next leader",
            );
        }
        self.needs_clean_up = has_stopped != Some(true);
        // A hook that hangs must not block the election for ever. A lost lease expires by itself, so it can wait.
        if let Some(leadership) = leadership.take_if(|it| has_stopped.is_some() || it.is_leader()) {
            self.resign(leadership).await;
        }
        if end.is_some() {
            return end;
        }
        if has_stopped.is_none() {
            // The next --on-elected must not overtake this --on-lost.
            tokio::select! {
                has_succeeded = hooks.finish() => has_stopped = Some(has_succeeded),
                end = wait_for_end(&mut self.signals, &self.health) => return Some(end),
            }
            self.needs_clean_up = has_stopped != Some(true);
        }
        if let Some(leadership) = leadership {
            self.resign(leadership).await;
        }
        // Nothing tells this sidecar what has become of the app, so its supervisor has to find out.
        let is_blind = self.arguments.pid.is_none() && self.arguments.health_url.is_none();
        (self.needs_clean_up && is_blind).then(|| Err(app_not_stopped()))
    }

    /// Lets the watchdog stop the app, for as long as [`patience`] allows. Returns whether it has succeeded, or `None` if
    /// a hook is still running. Sets `end` if the sidecar must end afterwards.
    async fn stop_app(
        &mut self,
        hooks: &mut Hooks,
        mut hold: HoldWatch,
        end: &mut Option<Outcome>,
    ) -> Option<bool> {
        let (ttl, stop_time) = (self.arguments.ttl, self.arguments.stop_time);
        let (mut give_up_at, mut stop_time_end) =
            (Instant::now() + ttl, Instant::now() + stop_time);
        let (mut holds_lock, mut has_failed) = (true, false);
        hooks.stop();
        loop {
            tokio::select! {
                biased;
                state = hold.next(), if holds_lock => match state {
                    HoldState::Held { deadline } => hooks.set_deadline(deadline),
                    HoldState::Lost(_) => {
                        holds_lock = false;
                        hooks.set_deadline(BootTime::now());
                    }
                },
                step = hooks.next_step_of_stop() => match step {
                    Step::Promoted | Step::Over => {}
                    Step::Stopping if has_failed => {}
                    Step::Stopping => (give_up_at, stop_time_end) = (Instant::now() + ttl, Instant::now() + stop_time),
                    Step::Failed if std::mem::replace(&mut has_failed, true) => {}
                    Step::Failed => say("the app has not been stopped yet: retrying every second"),
                    Step::Stopped | Step::GaveUp => break,
                },
                outcome = wait_for_end(&mut self.signals, &self.health), if end.is_none() => *end = Some(outcome),
                () = sleep(PATIENCE_CHECK_INTERVAL) => {}
            }
            match patience(Facts {
                app: self.health.life(),
                has_failed,
                holds_lock,
                is_exiting: end.is_some(),
            }) {
                Patience::Unlimited => give_up_at = Instant::now() + ttl,
                Patience::OneTtl if Instant::now() < give_up_at => {}
                Patience::OneTtl | Patience::Exhausted => break,
            }
        }
        hooks.give_up();
        // The last attempt may be about to end, for example because a strict --on-lost times out after the TTL.
        let has_stopped = timeout(work::KILL_TIMEOUT, hooks.finish()).await.ok();
        if has_failed && has_stopped == Some(true) {
            // The app was told only now.
            stop_time_end = Instant::now() + stop_time;
        }
        // An app whose process has ended needs no stop time.
        let _ = timeout_at(stop_time_end, self.health.wait_for(HealthState::Ended)).await;
        has_stopped
    }

    /// Revokes the lease, even a lost one: leases do not expire during an outage, so it would block the next election.
    async fn resign(&mut self, leadership: Leadership) {
        if matches!(leadership.token(), Err(Loss::LeaseEnded(_))) {
            return;
        }
        let election = self.client.election(self.arguments.election.clone());
        let mut resignation = Box::pin(resign_when_reachable(election, leadership));
        if timeout(RESIGN_TIMEOUT, &mut resignation).await.is_err() {
            say(
                "cannot resign in time; the lease is revoked when the cluster responds, or expires after its TTL",
            );
            // The set keeps finished tasks until they are joined.
            while self.tasks.try_join_next().is_some() {}
            self.tasks.spawn(resignation);
        }
    }
}

/// What the sidecar does after a leadership.
enum Next {
    Campaign,
    /// Campaign after a delay.
    BackOff,
    Exit(Outcome),
}

fn report_loss(loss: &Loss, cause: Option<LossCause>) {
    say(format_args!("LEADERSHIP LOST: {loss}"));
    metrics::count_loss(cause);
}

async fn resign_at_signal(mut signal: Signals, leader: Arc<LeaderTracker>) {
    loop {
        signal.next().await;
        if leader.request_resignation().is_none() {
            say("ignoring SIGUSR1: this candidate is not the leader");
        }
    }
}

fn app_not_stopped() -> Failure {
    let message = "the app was not stopped, and may still act as the leader: check this machine. \
                   --on-lost must exit with 0 if there is nothing to stop";
    Failure::new(exit::LOST, message)
}

/// Waits for the cluster first, because an outage can outlast the retries of [`Leadership::resign`].
async fn resign_when_reachable(election: Election, leadership: Leadership) {
    let mut delay = Duration::ZERO;
    while election.leader().await.is_err_and(|it| it.is_outage()) {
        delay = DEAD_WAITER_DETECTION;
        sleep(OUTAGE_CHECK_INTERVAL).await;
    }
    sleep(delay).await;
    match leadership.resign().await {
        Ok(()) => say("resigned"),
        Err(error) if error.code() == Some(&ErrorCode::LeaseNotFound) => {
            say("the lease has already expired")
        }
        Err(error) => say(format_args!("cannot resign ({error})")),
    }
}

fn explain_rejection(error: Error, ttl: Duration) -> Failure {
    match error {
        Error::Refused { problem } if problem.field.as_deref() == Some("ttl_ms") => {
            Failure::usage(outside_limits(&problem, "--ttl", ttl))
        }
        error => error.into(),
    }
}

async fn campaign_while_healthy(
    candidate: &Candidate,
    health: &Health,
    polls: &Polls,
) -> Result<Leadership, lock_client::Error> {
    loop {
        let is_healthy = health.wait_for(HealthState::Healthy);
        if timeout(REPORTED_AFTER, is_healthy).await.is_err() {
            say("not campaigning until the app passes its health check");
            health.wait_for(HealthState::Healthy).await;
        }
        if timeout(REPORTED_AFTER, polls.wait_until_polled())
            .await
            .is_err()
        {
            say("not campaigning until the app sends GET /is-leader?poll");
            polls.wait_until_polled().await;
        }
        tokio::select! {
            biased;
            () = health.wait_until_unhealthy() => {}
            () = polls.wait_until_silent() => {}
            leadership = candidate.campaign() => return leadership,
        }
    }
}

async fn wait_for_end(signals: &mut Signals, health: &Health) -> Outcome {
    tokio::select! {
        _ = signals.next() => Ok(ExitCode::SUCCESS),
        () = health.wait_for(HealthState::Ended) => {
            Err(Failure::new(exit::LOST, "the app's process has exited"))
        }
    }
}
