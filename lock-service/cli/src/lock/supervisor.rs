//! Supervises the command between the grant and the release.
//!
//! If the lock is lost, the [`Work`] gets SIGTERM at the local deadline and SIGKILL after the grace period. The
//! watchdog, a separate process, also sends the SIGKILL, so the work dies even if this process is stopped. The lock is
//! renewed until all of the work is gone, and only then released.

use std::io;
use std::process::ExitCode;
use std::time::Duration;

use lock_api::ErrorCode;
use lock_client::{
    BootTime, BootTimer, Client, Error, HoldState, JobResult, LockGuard, LockValue, Loss,
};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getpid};

use super::arguments::LockArguments;
use super::on_lost::OnLost;
use super::relay::Relay;
use super::terminal::{self, Terminal};
use super::watchdog::{Ended, Plan, ROLE, Report};
use super::{interpreter, job, leftovers, value_file};
use crate::exit::{self, Failure, Outcome, say};
use crate::hold::acquisition::CANCEL_TIMEOUT;
use crate::log;
use crate::process::process_table;
use crate::process::signals::{self, END, Sender, Signals};
use crate::process::watchdog::{self, Watchdog};
use crate::process::work::{self, CHECK_INTERVAL, KILL_TIMEOUT, Work};

/// After the command has ended, its descendants have at least this long to end by themselves.
const SHORTEST_LINGER: Duration = Duration::from_millis(100);
/// How long to wait for a cluster that does not confirm a release at once.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(7);

pub(super) async fn run(
    client: &Client,
    held: LockGuard,
    variables: Vec<(&'static str, String)>,
    value: Option<LockValue>,
    arguments: &LockArguments,
    grace: Duration,
    mut signals: Signals,
) -> Outcome {
    let terminal = Terminal::open();
    if terminal.is_none() {
        // On a terminal, these signals stop and continue the whole job, including this process.
        signals.add(&[libc::SIGTSTP, libc::SIGCONT])?;
    }
    let error = match Supervisor::start(&held, variables, arguments, grace, signals, terminal).await
    {
        Ok(Some(mut supervisor)) => {
            let follow_value = async {
                match &arguments.value_file {
                    Some(path) => value_file::follow(path, &held, value).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = supervisor.wait_until_gone(&held) => {}
                never = follow_value => match never {},
            }
            match supervisor.start_error.take() {
                Some(error) => error,
                None => {
                    return Ok(supervisor
                        .finish(client, held, arguments.request.record)
                        .await);
                }
            }
        }
        Ok(None) => {
            let why = held.check().err().map(|loss| format!(": {loss}"));
            revoke_lost_lease(client, held).await;
            let message = format!(
                "the lock was lost before the command could start, so nothing was run{}",
                why.unwrap_or_default()
            );
            return Err(Failure::new(exit::NOT_ACQUIRED, message));
        }
        Err(error) => io::Error::other(format!("the watchdog did not start: {error}")),
    };
    let program = arguments.command.first().cloned().unwrap_or_default();
    let (status, why) = match error.kind() {
        io::ErrorKind::NotFound => {
            let missing = || format!("{error}. For shell syntax, use sh -c '...'");
            let why = interpreter::find_problem(&program).unwrap_or_else(missing);
            (exit::NOT_FOUND, why)
        }
        _ => (exit::CANNOT_EXECUTE, error.to_string()),
    };
    let message = format!("cannot run {}: {why}", program.display());
    if arguments.request.record {
        job::note(&held, &message).await;
    }
    // The command did not run and may be tried on another machine, so cancel: this also ends the minimum hold.
    give_back(client, held, LockGuard::cancel).await;
    Err(Failure::new(status, message))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Running,
    /// The command has ended. The other processes may end by themselves until this time.
    Lingering(BootTime),
    /// SIGTERM was sent. SIGKILL follows at this time.
    Terminated(BootTime),
    /// SIGKILL was sent. Processes that are still there at this time may be stuck.
    Killed(BootTime),
    /// SIGKILL was sent, and there are still processes.
    Stuck,
    /// No process of the work is left.
    Gone,
}

struct Supervisor {
    work: Work,
    /// `None` after it has ended.
    watchdog: Option<Watchdog<Report>>,
    terminal: Option<Terminal>,
    signals: Signals,
    relay: Relay,
    timer: BootTimer,
    grace: Duration,
    linger: Duration,
    deadline: BootTime,
    stage: Stage,
    /// Why the command could not be run.
    start_error: Option<io::Error>,
    ended: Option<Ended>,
    lost: bool,
    /// When `--maximum-hold` is over. Even then, the lock is kept until all processes of the work are gone.
    maximum_end: Option<BootTime>,
    /// Whether the command was stopped although the lock was held: after `--maximum-hold`, or without a watchdog.
    is_cut_short: bool,
    /// Why this process has stopped the command.
    stop_reason: Option<String>,
    /// Whether a process was stopped while it worked on the command's output.
    is_output_cut: bool,
    /// Whether processes were stopped that the user has not announced with `--linger 0`.
    has_stopped_leftovers: bool,
    environment: Vec<(&'static str, String)>,
    hook: Option<OnLost>,
}

impl Supervisor {
    /// Starts the watchdog and the command. Returns `None` if the lock has already been lost.
    async fn start(
        held: &LockGuard,
        variables: Vec<(&'static str, String)>,
        arguments: &LockArguments,
        grace: Duration,
        signals: Signals,
        terminal: Option<Terminal>,
    ) -> io::Result<Option<Self>> {
        let mut environment = vec![
            ("PALISADE_LOCK", held.name().to_owned()),
            ("PALISADE_FENCING_TOKEN", held.token_unchecked().to_string()),
            ("PALISADE_LOCKS", serde_json::to_string(held.holds())?),
        ];
        environment.extend(variables);
        let timer = BootTimer::new()?;
        // If the watchdog is killed, the work becomes ours.
        work::become_root()?;
        let mut words = arguments.command.iter().cloned();
        let plan = Plan {
            program: words.next().unwrap_or_default(),
            arguments: words.collect(),
            has_own_group: terminal.is_none(),
            on_lost: arguments.on_lost.clone(),
        };
        let mut watchdog_command = watchdog::command(ROLE);
        watchdog_command.envs(environment.clone());
        let mut watchdog = Watchdog::start(watchdog_command, &plan)?;
        let command = tokio::select! {
            _ = held.lost() => return Ok(None),
            report = watchdog.next_report() => match report {
                Some(Report::Forked(id)) => Pid::from_raw(id),
                _ => return Err(io::ErrorKind::UnexpectedEof.into()),
            },
        };
        let mut work = Work::new(watchdog.pid, command)?;
        let relay = Relay::start(command, terminal.is_some())?;
        for child in process_table::children(getpid()) {
            work.exclude(child);
        }
        log::catch_up();
        // A Ctrl-C before the fork has missed the command. A later one is still pending there, and merges with this.
        if signals.sender(libc::SIGINT) == Sender::Terminal {
            work.signal(Signal::SIGINT);
        }
        let Ok(deadline) = held.check() else {
            return Ok(None);
        };
        // This lets the command run.
        watchdog.set_deadline(deadline + grace);
        Ok(Some(Self {
            work,
            watchdog: Some(watchdog),
            terminal,
            signals,
            relay,
            timer,
            grace,
            linger: arguments.linger,
            deadline,
            stage: Stage::Running,
            start_error: None,
            ended: None,
            lost: false,
            maximum_end: arguments.maximum_hold.map(|hold| BootTime::now() + hold),
            is_cut_short: false,
            stop_reason: None,
            is_output_cut: false,
            has_stopped_leftovers: false,
            environment,
            hook: arguments.on_lost.clone().map(OnLost::new),
        }))
    }

    /// Supervises the work until none of its processes is left, or until the lock is lost and processes have survived
    /// SIGKILL.
    async fn wait_until_gone(&mut self, held: &LockGuard) {
        // If the lock's state has changed since the command started, `state` reports that immediately.
        let mut state = held.watch();
        while !self.is_done() {
            let next = self.next_check_at();
            let has_watchdog = self.watchdog.is_some();
            tokio::select! {
                // The loss of the lock has priority.
                biased;
                loss = held.lost(), if !self.lost => self.handle_loss(&loss),
                () = self.timer.sleep_until(next) => {}
                state = state.next(), if !self.lost => {
                    if let HoldState::Held { deadline } = state {
                        self.deadline = deadline;
                        self.tell_watchdog();
                    }
                }
                signal = self.signals.next() => self.handle_signal(signal),
                report = async { self.watchdog.as_mut()?.next_report().await }, if has_watchdog => {
                    self.handle_report(report);
                }
            }
            let is_over = self.maximum_end.is_some_and(BootTime::is_reached);
            if is_over && self.stage == Stage::Running {
                self.is_cut_short = true;
                self.stop_command("the command has run for longer than --maximum-hold");
            }
            self.relay.pass_on(&self.work);
            self.reap_children();
            self.advance_stage();
            self.start_hook();
        }
    }

    fn is_done(&self) -> bool {
        let has_ended = match self.stage {
            Stage::Stuck => self.lost,
            Stage::Gone => self.watchdog.is_none(),
            _ => false,
        };
        // If the first process of a container exits, the kernel kills `--on-lost`.
        has_ended && !self.hook.as_ref().is_some_and(OnLost::is_awaited)
    }

    /// Returns when the loop must check again if no event wakes it earlier.
    fn next_check_at(&self) -> BootTime {
        let soon = BootTime::now() + CHECK_INTERVAL;
        match self.stage {
            _ if self.relay.has_undecided() => soon,
            // The watchdog reports the end of the command, so the check after 60 s is only a safeguard.
            Stage::Running => {
                let safeguard = BootTime::now() + Duration::from_secs(60);
                self.maximum_end.map_or(safeguard, |end| end.min(safeguard))
            }
            Stage::Lingering(at) | Stage::Terminated(at) | Stage::Killed(at) => at.min(soon),
            Stage::Gone | Stage::Stuck => soon,
        }
    }

    /// Stops the command because the lock is lost. The work has the grace period to end.
    fn handle_loss(&mut self, loss: &Loss) {
        self.lost = true;
        // Otherwise the command is already being stopped, and ends before anybody else can get the lock.
        if !self.is_cut_short {
            self.stop_command(&format!("LOCK LOST: {loss}"));
            if matches!(loss, Loss::LeaseEnded(_)) {
                // The history knows how the lease has ended.
                self.stop_reason = Some("the command was stopped".to_owned());
            }
        }
    }

    fn handle_signal(&mut self, number: i32) {
        if END.contains(&number) {
            self.explain_if_forbidden();
            if let Stage::Lingering(end) = &mut self.stage {
                *end = (BootTime::now() + self.grace).min(*end);
            }
        }
        if number != libc::SIGCHLD
            && let Ok(signal) = Signal::try_from(number)
        {
            self.relay.receive(signal, self.signals.sender(number));
        }
    }

    /// Handles a report of the watchdog, or its end.
    fn handle_report(&mut self, report: Option<Report>) {
        match report {
            Some(Report::CannotRun(number)) => {
                self.start_error = Some(io::Error::from_raw_os_error(number));
            }
            Some(Report::Stopped) if self.terminal.is_none() => {
                say("the command was stopped; palisade keeps renewing the lock");
            }
            Some(Report::Forked(_) | Report::Stopped) => {}
            Some(Report::Ended(ended)) => {
                self.ended = Some(ended);
                if matches!(ended, Ended::Exited(_)) && self.stop_reason.is_none() {
                    self.work.spare_daemons();
                }
            }
            Some(Report::StartedOnLost) => {
                if let Some(hook) = &mut self.hook {
                    hook.leave_to_watchdog();
                }
            }
            Some(Report::Gone) => self.stage = Stage::Gone,
            None => {
                if let Some(watchdog) = self.watchdog.take() {
                    watchdog.reap();
                }
                if self.stage == Stage::Gone {
                    return;
                }
                // There is no grace period, because nobody would kill the work if this process died meanwhile.
                self.work.adopt();
                self.work.kill();
                self.stage = Stage::Killed(BootTime::now() + KILL_TIMEOUT);
                self.is_cut_short = true;
                self.stop_command("the watchdog was killed");
            }
        }
    }

    fn stop_command(&mut self, why: &str) {
        say(format_args!("{why}. Stopping the command."));
        self.stop_reason.get_or_insert_with(|| why.to_owned());
        if let Some(watchdog) = &self.watchdog {
            watchdog.announce_stop();
        }
        self.terminate();
        if let Some(hook) = &mut self.hook {
            hook.make_due(self.grace);
        }
    }

    fn start_hook(&mut self) {
        // After a pause, the watchdog may have started the hook. It reports that before the end of the work.
        let is_undecided = (self.deadline + self.grace).is_reached()
            && self.watchdog.is_some()
            && self.stage != Stage::Stuck;
        if let Some(hook) = &mut self.hook
            && !is_undecided
            && let Some(id) = hook.start(&self.environment)
        {
            self.work.exclude(id);
        }
    }

    fn terminate(&mut self) {
        if !matches!(self.stage, Stage::Running | Stage::Lingering(_)) {
            return;
        }
        // The local deadline leaves just enough time for the grace period, so never count it from a later moment.
        self.stage = Stage::Terminated(BootTime::now().min(self.deadline) + self.grace);
        self.include_current_sessions();
        self.work.terminate();
        self.tell_watchdog();
        self.explain_if_forbidden();
    }

    fn include_current_sessions(&mut self) {
        if let Some(watchdog) = self
            .watchdog
            .as_ref()
            .filter(|_| self.work.spares_daemons())
        {
            for session in self.work.include_current_sessions() {
                watchdog.include_session(session);
            }
        }
    }

    fn explain_if_forbidden(&self) {
        if self.work.is_forbidden() {
            say(
                "cannot stop the command, because it runs as another user. Use `sudo palisade lock ... -- COMMAND`, \
                 not `palisade lock ... -- sudo COMMAND`",
            );
        }
    }

    fn reap_children(&mut self) {
        for (id, status) in work::reap() {
            if !status.stopped() {
                if let Some(hook) = &mut self.hook {
                    hook.handle_end(id, status);
                }
            } else if self.watchdog.as_ref().is_some_and(|it| it.pid == id) {
                // If this fails, the watchdog continues by itself at its deadline.
                let _ = kill(id, Signal::SIGCONT);
            }
        }
        if self.watchdog.is_none() && self.stage != Stage::Gone && self.work.is_gone() {
            self.stage = Stage::Gone;
        }
    }

    fn advance_stage(&mut self) {
        match self.stage {
            Stage::Running if self.ended.is_some() && self.signals.has_arrived(libc::SIGTERM) => {
                // The command's group may still be cleaning up, and a second SIGTERM could interrupt it. The other
                // groups have got none so far.
                self.include_current_sessions();
                for signal in [Signal::SIGTERM, Signal::SIGCONT] {
                    self.work
                        .signal_groups(signal, |group| !self.relay.is_group_of_command(group));
                }
                self.stage = Stage::Lingering(BootTime::now() + SHORTEST_LINGER.max(self.grace));
            }
            Stage::Running if self.ended.is_some() => {
                // Nobody waits for the results of a command that was interrupted.
                let is_interrupted = matches!(self.ended, Some(Ended::Signalled(_)))
                    || self.signals.has_arrived(libc::SIGINT);
                let now = BootTime::now();
                let end = if is_interrupted {
                    now
                } else {
                    now + self.linger
                };
                let end = self.maximum_end.map_or(end, |maximum| maximum.min(end));
                self.stage = Stage::Lingering(end.max(now + SHORTEST_LINGER));
            }
            Stage::Lingering(end) if end.is_reached() => {
                self.report_leftovers();
                self.terminate();
            }
            Stage::Terminated(kill_at) if kill_at.is_reached() => {
                self.work.kill();
                self.stage = Stage::Killed(BootTime::now() + KILL_TIMEOUT);
            }
            Stage::Killed(end) if end.is_reached() => {
                self.stage = Stage::Stuck;
                let why = if self.work.is_forbidden() {
                    "is still running, because it belongs to another user"
                } else {
                    "has survived SIGKILL, perhaps stuck in the kernel"
                };
                let then = if self.lost {
                    "The lock is not released and becomes free after its TTL"
                } else {
                    "Palisade keeps the lock until the process has exited"
                };
                say(format_args!("a process of the command {why}. {then}"));
            }
            Stage::Killed(_) | Stage::Stuck => self.work.kill(),
            _ => {}
        }
    }

    fn report_leftovers(&mut self) {
        let processes = self.work.running();
        if processes.is_empty() {
            return;
        }
        self.has_stopped_leftovers = !self.linger.is_zero();
        self.is_output_cut = leftovers::has_unfinished_reader(&processes);
        let warning = if self.is_output_cut {
            " THE OUTPUT MAY BE INCOMPLETE."
        } else {
            ""
        };
        say(format_args!(
            "the command has exited but some of its processes are still running; stopping {}.{warning} Let the \
             command wait for them, or raise --linger. If they need not finish, use --linger 0",
            leftovers::list(&processes)
        ));
    }

    /// Tells the watchdog when to kill the work.
    fn tell_watchdog(&self) {
        let kill_at = match self.stage {
            Stage::Running | Stage::Lingering(_) => self.deadline + self.grace,
            Stage::Terminated(kill_at) => kill_at,
            Stage::Killed(_) | Stage::Stuck | Stage::Gone => return,
        };
        if let Some(watchdog) = &self.watchdog {
            watchdog.set_deadline(kill_at);
        }
    }

    /// The signal that has told this process to stop. Without a terminal, SIGHUP means to reload.
    fn stop_signal(&self) -> Option<i32> {
        let hang_up = self.terminal.is_some().then_some(libc::SIGHUP);
        let stops = [libc::SIGINT, libc::SIGQUIT, libc::SIGTERM].into_iter();
        stops
            .chain(hang_up)
            .find(|it| self.signals.has_arrived(*it))
    }

    /// What to record about the command. One that was killed or told to stop did not finish, even if it exits with 0.
    fn result(&self) -> Option<(JobResult, Option<String>)> {
        if self.is_cut_short || self.stop_signal().is_some() {
            return None;
        }
        let failure = match self.ended? {
            Ended::Signalled(_) => return None,
            Ended::Exited(0) if self.is_output_cut => "its output was cut off".to_owned(),
            Ended::Exited(0) if self.has_stopped_leftovers => {
                "some of its processes were stopped".to_owned()
            }
            Ended::Exited(0) => return Some((JobResult::Succeeded, None)),
            // These are the statuses by which a shell tells what has happened to its own commands.
            Ended::Exited(127) => "exit status 127 (command not found)".to_owned(),
            Ended::Exited(code @ 129..=159) => {
                format!("exit status {code} (perhaps {})", signal_name(code - 128))
            }
            Ended::Exited(code) => format!("exit status {code}"),
        };
        Some((JobResult::Failed, Some(failure)))
    }

    /// Why the command did not finish, if it did not.
    fn why_unfinished(&self) -> Option<String> {
        match (&self.stop_reason, self.stop_signal(), self.ended) {
            (Some(why), ..) => Some(why.clone()),
            (None, Some(signal), _) => {
                Some(format!("palisade was stopped by {}", signal_name(signal)))
            }
            (None, None, Some(Ended::Signalled(signal))) => {
                Some(format!("killed by {}", signal_name(signal)))
            }
            _ => None,
        }
    }

    async fn finish(self, client: &Client, held: LockGuard, is_recorded: bool) -> ExitCode {
        let result = self.result().filter(|_| is_recorded);
        let stop_of_run = self.stop_signal().filter(|_| held.attempt().is_some());
        let is_incomplete = self.is_output_cut || self.has_stopped_leftovers;
        let why_unfinished = self.why_unfinished().filter(|_| is_recorded);
        // Dying of a signal runs no destructor.
        drop(self.relay);
        if let Some(terminal) = &self.terminal {
            terminal.take_back();
        }
        let loss = held.check().err();
        let lost = self.lost || loss.is_some();
        if let Some(why) = why_unfinished {
            job::note(&held, &why).await;
        }
        let is_hook_done = !self.hook.as_ref().is_some_and(OnLost::is_unfinished);
        let has_stopped = self.stage == Stage::Gone && is_hook_done;
        if lost && has_stopped {
            // `--on-lost` may only have signalled remote work, which then has the whole grace period to stop.
            if self.hook.as_ref().is_some_and(OnLost::has_succeeded)
                && matches!(held.check(), Err(Loss::NotRenewed { .. }))
            {
                tokio::time::sleep((self.deadline + self.grace).remaining()).await;
            }
            revoke_lost_lease(client, held).await;
        } else if lost {
            held.abandon();
        } else if !is_hook_done {
            held.abandon();
            say(
                "--on-lost has not succeeded. The lock is not released and becomes free after its TTL",
            );
        } else if let Some((result, message)) = result {
            if let Some(status) = job::record_result(client, held, result, message.as_deref()).await
            {
                return ExitCode::from(status);
            }
        } else {
            if held.attempt().is_some() {
                say("the command was stopped, so the run counts as unfinished");
            }
            give_back(client, held, LockGuard::release).await;
        }
        if let Some(loss) = loss.filter(|_| !self.lost) {
            say(format_args!("LOCK LOST before the command exited: {loss}"));
        }
        // Bash ends a script at Ctrl-C only if its child dies of the signal. flock(1) does, whatever its command does.
        let is_script_interrupted = self.signals.sender(libc::SIGINT) == Sender::Terminal
            && terminal::is_called_by_script();
        ExitCode::from(match self.ended {
            _ if lost || self.is_cut_short => exit::LOST,
            _ if is_script_interrupted => return signals::die_of(libc::SIGINT),
            Some(Ended::Exited(0)) if is_incomplete => exit::LOST,
            // With a run, status 0 says that it is done.
            Some(Ended::Exited(0)) => stop_of_run.map_or(0, exit::status_by_signal),
            Some(Ended::Exited(code)) => u8::try_from(code & 0xff).unwrap_or(u8::MAX),
            Some(Ended::Signalled(signal)) if self.signals.has_arrived(signal) => {
                return signals::die_of(signal);
            }
            Some(Ended::Signalled(signal)) => exit::status_by_signal(signal),
            None => exit::status_by_signal(libc::SIGKILL),
        })
    }
}

fn signal_name(number: i32) -> String {
    Signal::try_from(number).map_or(format!("signal {number}"), |it| it.to_string())
}

/// Revokes a lease that could not be renewed, because leases do not expire during an outage. It tries only briefly: the
/// caller learns of the loss from the exit status.
async fn revoke_lost_lease(client: &Client, held: LockGuard) {
    if !matches!(held.check(), Err(Loss::NotRenewed { .. })) {
        return held.abandon();
    }
    let lease = held.into_secret();
    let why = match tokio::time::timeout(CANCEL_TIMEOUT, client.revoke_lease(&lease)).await {
        Ok(Ok(_)) => return,
        Ok(Err(error)) if error.code() == Some(&ErrorCode::LeaseNotFound) => return,
        Ok(Err(error)) => error.to_string(),
        Err(_) => "no response in time".to_owned(),
    };
    say(format_args!(
        "cannot revoke the lost lease ({why}); it expires after its TTL"
    ));
}

/// Gives the lock back with [`LockGuard::release`] or [`LockGuard::cancel`]. Reports a failure, unless the client's
/// retries in the background succeed.
async fn give_back<T>(
    client: &Client,
    held: LockGuard,
    how: impl AsyncFnOnce(LockGuard) -> Result<T, Error>,
) {
    let (name, ttl) = (held.name().to_owned(), held.ttl());
    let Err(error) = how(held).await else {
        // A lease with metadata ends by a request of its own. If that fails, it expires without locks.
        client.settle(CANCEL_TIMEOUT).await;
        return;
    };
    let is_retried = matches!(error, Error::Unknown { .. } | Error::Unavailable { .. });
    if is_retried && client.settle(RELEASE_TIMEOUT).await {
        return;
    }
    say(format_args!(
        "cannot release \"{name}\" ({error}); it becomes free within {}",
        crate::duration::show(ttl)
    ));
}
