//! Supervises the command between the grant and the release, and passes signals on to it.
//!
//! If the lock is lost, the command's group gets SIGTERM at the local deadline and SIGKILL after the grace
//! period. The watchdog, a separate process, also sends the SIGKILL, so the group dies even if this process is
//! stopped. The lock is released only when the whole group is gone.

use std::io;
use std::process::ExitCode;
use std::time::Duration;

use itertools::Itertools;
use lock_client::{BootTime, BootTimer, Client, Error, HoldState, LockGuard, Loss};

use super::group::{Ended, Group};
use super::interpreter;
use super::terminal::{self, Terminal};
use crate::arguments::LockArguments;
use crate::exit::{self, Failure, Outcome, say};
use crate::shell_hook::start_hook;
use crate::signals::{self, END, Signals};
use crate::watchdog::Watchdog;

/// After the command has ended, the other processes of its group have this long to end by themselves.
const LINGER: Duration = Duration::from_millis(100);
/// How long killed processes may take to disappear.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for proof that the service manager has sent a signal to the command too.
const GROUP_SIGNAL_WAIT: Duration = Duration::from_millis(250);
/// How long to wait for a cluster that does not confirm a release at once.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(7);
/// How often to check a group that is ending. Processes that are not our children send us no signal.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

pub(super) async fn run(
    client: &Client,
    held: LockGuard,
    arguments: &LockArguments,
    grace: Duration,
    signals: Signals,
) -> Outcome {
    let started = match Supervisor::start(client, &held, arguments, grace, signals) {
        Ok(supervisor) => supervisor,
        Err(error) => {
            // The command did not run and may be tried on another machine, so cancel: this also ends the minimum hold.
            give_back(client, held, LockGuard::cancel).await;
            let program = arguments.command.first().cloned().unwrap_or_default();
            let (status, why) = match error.kind() {
                io::ErrorKind::NotFound => {
                    let missing = || format!("{error}. For shell syntax, use sh -c '...'");
                    let why = interpreter::find_problem(&program).unwrap_or_else(missing);
                    (exit::NOT_FOUND, why)
                }
                _ => (exit::CANNOT_EXECUTE, error.to_string()),
            };
            let program = program.display();
            let message = format_args!("cannot run {program}: {why}");
            return Err(Failure::new(status, message));
        }
    };
    let Some(mut supervisor) = started else {
        held.abandon();
        let message = "the lock was lost before the command could start; nothing was run";
        return Err(Failure::new(exit::NOT_ACQUIRED, message));
    };
    supervisor.wait_until_gone(&held).await;
    Ok(supervisor.finish(client, held).await)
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
    /// No process of the group is left.
    Gone,
    /// SIGKILL was sent, and there are still processes.
    Stuck,
}

struct Supervisor {
    group: Group,
    watchdog: Watchdog,
    terminal: Option<Terminal>,
    signals: Signals,
    timer: BootTimer,
    grace: Duration,
    deadline: BootTime,
    stage: Stage,
    lost: bool,
    /// When `--maximum-hold` is over. Even then, the lock is kept until all processes of the group are gone.
    maximum_end: Option<BootTime>,
    has_overrun: bool,
    /// The last SIGHUP, SIGINT or SIGTERM that this process has received.
    end_signal: Option<i32>,
    /// Signals from the service manager, each with the time to pass it on. See `decide_delayed_signals`.
    delayed_signals: Vec<(i32, BootTime)>,
    environment: Vec<(&'static str, String)>,
    on_lost: Option<String>,
}

impl Supervisor {
    /// Starts the watchdog and the command. Returns `None` if the lock has already been lost.
    fn start(
        client: &Client,
        held: &LockGuard,
        arguments: &LockArguments,
        grace: Duration,
        signals: Signals,
    ) -> io::Result<Option<Self>> {
        let environment = vec![
            ("PALISADE_LOCK", first_lock_name(held)),
            ("PALISADE_FENCING_TOKEN", held.token_unchecked().to_string()),
            ("PALISADE_LOCKS", serde_json::to_string(held.holds())?),
            ("PALISADE_ENDPOINTS", client.endpoints().iter().join(",")),
        ];
        let timer = BootTimer::new()?;
        let watchdog = Watchdog::start(None)
            .map_err(|error| io::Error::other(format!("the watchdog did not start: {error}")))?;
        let terminal = Terminal::open_in_foreground();
        let Ok(deadline) = held.check() else {
            watchdog.dismiss();
            return Ok(None);
        };
        let group = Group::start(
            &arguments.command,
            &environment,
            terminal.as_ref(),
            &watchdog,
            deadline + grace,
        );
        let group = match group {
            Ok(group) => group,
            Err(error) => {
                // The child may have taken the terminal before it failed.
                if let Some(terminal) = &terminal {
                    terminal.give_to(nix::unistd::getpgrp());
                }
                watchdog.dismiss();
                return Err(error);
            }
        };
        Ok(Some(Self {
            group,
            watchdog,
            terminal,
            signals,
            timer,
            grace,
            deadline,
            stage: Stage::Running,
            lost: false,
            maximum_end: arguments.maximum_hold.map(|hold| BootTime::now() + hold),
            has_overrun: false,
            end_signal: None,
            delayed_signals: Vec::new(),
            environment,
            on_lost: arguments.on_lost.clone(),
        }))
    }

    /// Supervises the group until none of its processes is left, or until processes have survived SIGKILL.
    async fn wait_until_gone(&mut self, held: &LockGuard) {
        // If the lock's state has changed since the command started, `state` reports that immediately.
        let mut state = held.watch();
        while !matches!(self.stage, Stage::Gone | Stage::Stuck) {
            let next = self.next_check_at();
            let signal = tokio::select! {
                // The loss of the lock has priority.
                biased;
                loss = held.lost(), if !self.lost => {
                    self.handle_loss(&loss);
                    None
                }
                () = self.timer.sleep_until(next) => None,
                state = state.next(), if !self.lost => {
                    if let HoldState::Held { deadline } = state {
                        self.deadline = deadline;
                        self.set_deadline(deadline + self.grace);
                    }
                    None
                }
                signal = self.signals.next() => Some(signal),
            };
            if let Some(signal) = signal.filter(|signal| *signal != libc::SIGCHLD) {
                if END.contains(&signal) {
                    self.end_signal = Some(signal);
                }
                if self.signals.is_from_service_manager(signal) {
                    self.delayed_signals
                        .push((signal, BootTime::now() + GROUP_SIGNAL_WAIT))
                } else {
                    self.pass_on(signal)
                }
            }
            let is_over = self.maximum_end.is_some_and(BootTime::is_reached);
            if is_over && !self.has_overrun && self.stage == Stage::Running {
                self.has_overrun = true;
                self.stop_command("the command has run for longer than --maximum-hold");
            }
            self.decide_delayed_signals();
            self.reap_children(held);
            self.advance_stage();
        }
    }

    /// Returns when the loop must check again if no event wakes it earlier.
    fn next_check_at(&self) -> BootTime {
        let soon = BootTime::now() + CHECK_INTERVAL;
        match self.stage {
            _ if !self.delayed_signals.is_empty() => soon,
            // SIGCHLD reports the end of the command, so the check after 60 s is only a safeguard.
            Stage::Running => {
                let safeguard = BootTime::now() + Duration::from_secs(60);
                let end = self.maximum_end.filter(|_| !self.has_overrun);
                end.map_or(safeguard, |end| end.min(safeguard))
            }
            Stage::Lingering(at) | Stage::Terminated(at) | Stage::Killed(at) => at.min(soon),
            Stage::Gone | Stage::Stuck => soon,
        }
    }

    /// Stops the command because the lock is lost. The group has the grace period to end.
    fn handle_loss(&mut self, loss: &Loss) {
        self.lost = true;
        // After an overrun, the command is already being stopped, and ends before anybody else can get the lock.
        if !self.has_overrun {
            self.stop_command(&format!("LOCK LOST: {loss}"));
        }
    }

    fn stop_command(&mut self, why: &str) {
        say(format_args!("{why}. Stopping the command."));
        self.terminate();
        if let Some(command) = &self.on_lost
            && let Err(error) = start_hook(command, &self.environment)
        {
            say(format_args!("cannot start --on-lost: {error}"));
        }
    }

    fn terminate(&mut self) {
        // The local deadline leaves just enough time for the grace period, so never count it from a later moment.
        let kill_at = BootTime::now().min(self.deadline) + self.grace;
        if let Stage::Terminated(_) | Stage::Killed(_) = self.stage {
            return;
        }
        self.stage = Stage::Terminated(kill_at);
        self.ask_to_end(libc::SIGTERM);
        self.set_deadline(kill_at);
    }

    /// Passes on each signal of the service manager, unless the command has already received it. By default, systemd
    /// signals all processes (`KillMode=control-group`), and a second SIGTERM makes some programs skip their clean-up.
    ///
    /// If the watchdog has received the signal and is in the command's control group, the command has received it too.
    fn decide_delayed_signals(&mut self) {
        for (signal, pass_on_at) in std::mem::take(&mut self.delayed_signals) {
            if self.watchdog.has_pending(signal) && self.group.shares_cgroup_with(self.watchdog.pid)
            {
                // Any message makes the watchdog discard its pending signals, so that the next signal can be detected.
                self.set_deadline(self.kill_at());
            } else if pass_on_at.is_reached() {
                self.pass_on(signal);
            } else {
                self.delayed_signals.push((signal, pass_on_at));
            }
        }
    }

    fn pass_on(&mut self, signal: i32) {
        if signal == libc::SIGCONT && matches!(self.stage, Stage::Running) {
            // A shell has continued us, perhaps in the foreground.
            self.terminal = Terminal::open_in_foreground().or_else(|| self.terminal.take());
            if let Some(terminal) = &self.terminal
                && terminal.is_ours()
            {
                terminal.give_to(self.group.id);
            }
        }
        if END.contains(&signal) {
            self.ask_to_end(signal);
        } else {
            self.group.signal(signal);
        }
    }

    fn ask_to_end(&self, signal: i32) {
        self.group.signal(signal);
        // A stopped process handles the signal only after SIGCONT.
        self.group.signal(libc::SIGCONT);
        if self.group.is_forbidden() {
            say(
                "cannot stop the command, because it runs as another user. Use `sudo palisade lock ... -- COMMAND`, \
                 not `palisade lock ... -- sudo COMMAND`",
            );
        }
    }

    fn reap_children(&mut self, held: &LockGuard) {
        let changes = self.group.reap(self.watchdog.pid);
        if changes.watchdog_died {
            say("the watchdog was killed; starting another");
            self.watchdog.mark_dead();
            self.restart_watchdog();
        }
        if changes.stopped && self.stage == Stage::Running {
            self.handle_stop(held);
        }
        if self.group.is_gone() {
            self.stage = Stage::Gone;
        }
    }

    /// Handles a command that was stopped, for example by Ctrl-Z. If a shell can continue this process, takes the
    /// terminal back and stops this process too. Otherwise this process keeps renewing the lock.
    fn handle_stop(&mut self, held: &LockGuard) {
        let Some(terminal) = self
            .terminal
            .as_ref()
            .filter(|_| terminal::has_job_control())
        else {
            say("the command was stopped; palisade keeps renewing the lock");
            return;
        };
        terminal.take_back_from(self.group.id);
        say(format_args!(
            "stopped: \"{}\" is not renewed while stopped. In {} s it is lost and the command is killed",
            first_lock_name(held),
            (self.deadline + self.grace).remaining().as_secs()
        ));
        terminal::stop_self();
        // This process has been continued. The loop checks the deadline, and passes SIGCONT on to the command.
    }

    fn advance_stage(&mut self) {
        match self.stage {
            Stage::Running if self.group.ended.is_some() => {
                // After SIGTERM, the other processes may still be cleaning up. A second SIGTERM could interrupt them.
                let linger = match self.end_signal {
                    Some(libc::SIGTERM) => LINGER.max(self.grace),
                    _ => LINGER,
                };
                self.stage = Stage::Lingering(BootTime::now() + linger);
            }
            Stage::Lingering(end) if end.is_reached() => {
                say("the command has exited but processes of its group still run; stopping them");
                self.terminate();
            }
            Stage::Terminated(kill_at) if kill_at.is_reached() => {
                self.group.signal(libc::SIGKILL);
                self.stage = Stage::Killed(BootTime::now() + KILL_TIMEOUT);
            }
            Stage::Killed(end) if end.is_reached() => self.stage = Stage::Stuck,
            _ => {}
        }
    }

    /// When the watchdog kills the group.
    fn kill_at(&self) -> BootTime {
        match self.stage {
            Stage::Terminated(kill_at) => kill_at,
            _ => self.deadline + self.grace,
        }
    }

    fn set_deadline(&mut self, kill_at: BootTime) {
        if self.watchdog.watch(self.group.id, kill_at).is_err() {
            self.restart_watchdog();
        }
    }

    fn restart_watchdog(&mut self) {
        match Watchdog::start(Some((self.group.id, self.kill_at()))) {
            Ok(watchdog) => std::mem::replace(&mut self.watchdog, watchdog).dismiss(),
            Err(error) => say(format_args!(
                "cannot start the watchdog ({error}): if palisade is killed now, the command dies, but \
                 not the processes that it has started"
            )),
        }
    }

    async fn finish(self, client: &Client, held: LockGuard) -> ExitCode {
        if let Some(terminal) = &self.terminal {
            terminal.take_back_from(self.group.id);
        }
        let lost = self.lost || !held.is_held();
        if self.stage == Stage::Stuck {
            // Do not dismiss the watchdog: it kills the group again when its pipe closes.
            held.abandon();
            let why = if self.group.is_forbidden() {
                "still runs, because it belongs to another user"
            } else {
                "has survived SIGKILL, perhaps stuck in the kernel"
            };
            say(format_args!(
                "a process of the command's group {why}. The lock is not released and becomes free after its TTL"
            ));
        } else {
            self.watchdog.dismiss();
            if lost {
                held.abandon();
            } else {
                give_back(client, held, LockGuard::release).await;
            }
        }
        let status = match self.group.ended {
            _ if lost || self.has_overrun => exit::LOST,
            Some(Ended::Exited(code)) => u8::try_from(code & 0xff).unwrap_or(u8::MAX),
            Some(Ended::Signalled(signal)) if self.end_signal == Some(signal) => {
                return signals::die_of(signal);
            }
            Some(Ended::Signalled(libc::SIGINT)) if self.terminal.is_some() => {
                terminal::interrupt_own_group();
                return signals::die_of(libc::SIGINT);
            }
            Some(Ended::Signalled(signal)) => exit::status_by_signal(signal),
            None => exit::status_by_signal(libc::SIGKILL),
        };
        if lost && !self.lost {
            say("LOCK LOST before the command ended");
        }
        ExitCode::from(status)
    }
}

/// Gives the lock back with [`LockGuard::release`] or [`LockGuard::cancel`]. Reports a failure, unless the client's
/// retries in the background succeed.
async fn give_back<T>(
    client: &Client,
    held: LockGuard,
    how: impl AsyncFnOnce(LockGuard) -> Result<T, Error>,
) {
    let (name, ttl) = (first_lock_name(&held), held.ttl());
    let Err(error) = how(held).await else {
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

fn first_lock_name(held: &LockGuard) -> String {
    let first = held.holds().first();
    first.map(|hold| hold.lock.to_string()).unwrap_or_default()
}
