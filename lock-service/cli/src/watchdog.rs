//! The watchdog: a second process of this program that kills the command's process group if palisade cannot.
//!
//! The kernel kills the command when palisade dies (the parent-death signal), but not the command's own children. The
//! kernel also kills nothing if the lock expires while palisade is stopped (SIGSTOP, Ctrl-Z). So palisade sends the
//! group's id and deadline to the watchdog through a pipe. The watchdog kills the group at the deadline, measured on
//! `CLOCK_BOOTTIME`. It also kills the group if the pipe closes unexpectedly, because then palisade has died. The
//! watchdog never uses the network.
//!
//! A sidecar's watchdog ends the leadership for the app instead of killing a group: it removes the leader file, runs the
//! command of `--on-lost`, and then exits.
//!
//! Limits: the watchdog does not see processes that left the group (`setsid`). If somebody kills palisade and the
//! watchdog at the same time, only the command itself is sure to die.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use lock_client::BootTime;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal, kill, killpg};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

use crate::exit::{self, Failure};
use crate::{leader_file, signals};

/// The hidden subcommand that runs the watchdog.
pub(crate) const SUBCOMMAND: &str = "__watchdog";

/// A placeholder group id for a sidecar's watchdog, which kills no group. Real process ids are smaller.
pub(crate) const NO_GROUP: Pid = Pid::from_raw(i32::MAX);

/// How long the watchdog may take to exit when it is no longer needed.
const EXIT_TIMEOUT: Duration = Duration::from_millis(500);

/// A message in the pipe: 8 bytes for the group's id, and 8 for its deadline in milliseconds on `CLOCK_BOOTTIME`. A
/// message is shorter than PIPE_BUF, so it is written and read as a whole. Both ends run the same executable.
type Message = [u8; 16];

/// Tells the watchdog to exit.
const END: Message = [0; 16];

fn encode(group: Pid, kill_at: BootTime) -> Message {
    let kill_at_ms = kill_at.elapsed_since_boot().as_millis();
    let kill_at_ms = u64::try_from(kill_at_ms).unwrap_or(u64::MAX);
    let group = u128::from(group.as_raw().cast_unsigned());
    (group << 64 | u128::from(kill_at_ms)).to_ne_bytes()
}

/// Returns the group and its deadline, or `None` if the watchdog must exit.
fn decode(message: Message) -> Option<(Pid, BootTime)> {
    let message = u128::from_ne_bytes(message);
    let group = i32::try_from(message >> 64).ok()?;
    let kill_at = Duration::from_millis(message as u64);
    (group > 1).then_some((Pid::from_raw(group), BootTime::since_boot(kill_at)))
}

/// Palisade's handle to the watchdog process, with the writing end of the pipe.
#[derive(Debug)]
pub(crate) struct Watchdog {
    pipe: io::PipeWriter,
    pub(crate) pid: Pid,
    alive: bool,
}

impl Watchdog {
    /// Starts a watchdog as a child of this process, in its own process group. `running` is the command's group and its
    /// deadline, if the command already runs. They are written to the pipe first, so the watchdog always knows them.
    pub(crate) fn start(running: Option<(Pid, BootTime)>) -> io::Result<Self> {
        Self::spawn(watchdog_command().stdout(Stdio::null()), running)
    }

    /// Starts a watchdog that removes a leader file and runs a shell command. It does so at the deadline, or earlier if
    /// the returned value is dropped. The command may be empty.
    pub(crate) fn start_hook(
        hook: &str,
        leader_file: Option<&Path>,
        environment: &[(&str, String)],
        deadline: BootTime,
    ) -> io::Result<Self> {
        let variables = environment.iter().map(|(name, value)| (*name, value));
        let command = &mut watchdog_command();
        if let Some(path) = leader_file {
            command.arg("--leader-file").arg(path);
        }
        command.args(["--", hook]).envs(variables);
        Self::spawn(command, Some((NO_GROUP, deadline)))
    }

    fn spawn(command: &mut Command, running: Option<(Pid, BootTime)>) -> io::Result<Self> {
        let (reader, mut pipe) = io::pipe()?;
        // If the watchdog does not read, palisade must not wait.
        fcntl(&pipe, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        if let Some((group, kill_at)) = running {
            pipe.write_all(&encode(group, kill_at))?;
        }
        // The child is reaped by `Watchdog::dismiss`, by `sidecar::on_lost`, or by `Group::reap`.
        let child = command.stdin(Stdio::from(reader)).spawn()?;
        Ok(Self {
            pipe,
            pid: Pid::from_raw(child.id().cast_signed()),
            alive: true,
        })
    }

    /// Returns the pipe's file descriptor, which a forked child passes to [`Watchdog::announce_group`].
    pub(crate) fn descriptor(&self) -> RawFd {
        self.pipe.as_raw_fd()
    }

    /// Sends the process group of the caller to the watchdog. The command's process calls this between fork and exec,
    /// so that the watchdog knows the group before the command runs.
    ///
    /// Async-signal-safe: it only makes system calls.
    #[expect(
        unsafe_code,
        reason = "between fork and exec only raw system calls are allowed"
    )]
    pub(crate) fn announce_group(descriptor: RawFd, kill_at: BootTime) -> io::Result<()> {
        let bytes = encode(nix::unistd::getpid(), kill_at);
        // SAFETY: the pointer and the length are those of a live array.
        let written = unsafe { libc::write(descriptor, bytes.as_ptr().cast(), bytes.len()) };
        match written {
            -1 => Err(io::Error::last_os_error()),
            _ => Ok(()),
        }
    }

    pub(crate) fn watch(&self, group: Pid, kill_at: BootTime) -> io::Result<()> {
        (&self.pipe).write_all(&encode(group, kill_at))
    }

    /// Whether the watchdog has received this signal since the last message. It blocks signals, so they stay pending.
    pub(crate) fn has_pending(&self, signal: i32) -> bool {
        signals::is_in_set("ShdPnd", self.pid.as_raw().cast_unsigned(), signal)
    }

    /// Notes that the watchdog has died and was reaped, so its process id may belong to another process.
    pub(crate) fn mark_dead(&mut self) {
        self.alive = false;
    }

    /// Stops the watchdog and waits for it. The group must be gone or have another watchdog.
    pub(crate) fn dismiss(mut self) {
        if !self.alive {
            return;
        }
        let asked = self.pipe.write_all(&END).is_ok();
        let end = BootTime::now() + EXIT_TIMEOUT;
        while asked && !end.is_reached() {
            match waitpid(self.pid, Some(WaitPidFlag::WNOHANG)) {
                Ok(WaitStatus::StillAlive) => {
                    std::thread::sleep(Duration::from_millis(1));
                }
                _ => return,
            }
        }
        // The watchdog may be stopped. If it continued later, it could kill another group with the same id.
        let _ = kill(self.pid, Signal::SIGKILL);
        let _ = waitpid(self.pid, None);
    }
}

fn watchdog_command() -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("palisade").arg(SUBCOMMAND).process_group(0);
    command
}

/// The main function of the watchdog process. Standard input is the pipe.
pub(crate) fn main(hook: Option<&str>, leader_file: Option<&Path>) -> ExitCode {
    // Block all signals. The watchdog reacts only to its pipe, SIGKILL and SIGSTOP.
    let _ = SigSet::all().thread_block();
    let end_leadership = hook.map(|hook| {
        move || {
            if let Some(path) = leader_file {
                leader_file::end_leadership(path);
            }
            if !hook.is_empty() {
                run_on_lost(hook);
            }
        }
    });
    match watch(end_leadership) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let message = format_args!("the watchdog failed: {error}");
            Failure::new(exit::LOST, message).report()
        }
    }
}

/// Waits for the deadline or the end of the pipe. Then calls `end_leadership` if it is given, or else kills the group.
fn watch(end_leadership: Option<impl Fn()>) -> io::Result<()> {
    let mut pipe = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let timer = TimerFd::new(ClockId::CLOCK_BOOTTIME, TimerFlags::TFD_CLOEXEC)?;
    let flags = SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC;
    let signals = SignalFd::with_flags(&SigSet::all(), flags)?;
    let mut watched: Option<(Pid, BootTime)> = None;
    loop {
        let mut descriptors = [
            PollFd::new(pipe.as_fd(), PollFlags::POLLIN),
            PollFd::new(timer.as_fd(), PollFlags::POLLIN),
        ];
        match poll(&mut descriptors, PollTimeout::NONE) {
            Err(nix::errno::Errno::EINTR) => continue,
            result => result?,
        };
        // Read messages first: palisade may have moved the deadline.
        if descriptors[0].any().unwrap_or(true) {
            let mut message = END;
            match pipe.read_exact(&mut message) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                    if let Some(end) = end_leadership {
                        end();
                    } else if let Some((group, _)) = watched {
                        let _ = killpg(group, Signal::SIGKILL);
                    }
                    return Ok(());
                }
                Err(error) => return Err(error),
            }
            watched = decode(message);
            let Some((_, kill_at)) = watched else {
                return Ok(());
            };
            // Discard the pending signals. See `Watchdog::has_pending`.
            while let Ok(Some(_)) = signals.read_signal() {}
            set_timer(&timer, kill_at)?;
        } else if let Some((group, kill_at)) = watched
            && kill_at.is_reached()
        {
            if let Some(end) = end_leadership {
                end();
                return Ok(());
            }
            let _ = killpg(group, Signal::SIGKILL);
            // Repeat until palisade reports that the group is gone, or dies.
            set_timer(&timer, BootTime::now() + Duration::from_millis(100))?;
        }
    }
}

#[expect(
    unsafe_code,
    reason = "the command must not inherit the watchdog's blocked signals"
)]
fn run_on_lost(hook: &str) {
    let mut shell = Command::new("sh");
    shell.args(["-c", hook]).stdin(Stdio::null());
    // SAFETY: the closure only makes a system call.
    unsafe { shell.pre_exec(|| Ok(SigSet::all().thread_unblock()?)) };
    match shell.status() {
        Ok(status) if status.success() => {}
        Ok(status) => exit::say(format_args!("--on-lost failed ({status})")),
        Err(error) => exit::say(format_args!("cannot start --on-lost: {error}")),
    }
}

fn set_timer(timer: &TimerFd, at: BootTime) -> io::Result<()> {
    // A time of zero would switch the timer off instead of firing at once.
    let at = at.elapsed_since_boot().max(Duration::from_nanos(1));
    let expiration = Expiration::OneShot(TimeSpec::from_duration(at));
    Ok(timer.set(expiration, TimerSetTimeFlags::TFD_TIMER_ABSTIME)?)
}
