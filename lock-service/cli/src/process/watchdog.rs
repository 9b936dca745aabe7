//! Starts a watchdog, and connects it with palisade. A watchdog is a second process of this program. It runs the work
//! that needs a lock, and stops it in time even if palisade is killed or paused. It never uses the network.
//!
//! The two talk over a socket, in lines of JSON. Palisade sends a plan, and then each [`Order`]. The
//! watchdog sends a few reports. The end of the socket tells each side that the other has ended.
//!
//! A watchdog blocks all signals and has a session of its own, so signals for palisade's process group do not affect it.
//! `lock::watchdog` and `sidecar::watchdog` say what each kind does.

use std::io::{self, BufRead, BufReader, Write};
use std::marker::PhantomData;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::time::Duration;

use lock_client::BootTime;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigEvent, SigHandler, SigSet, SigevNotify, Signal, signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::time::TimeSpec;
use nix::sys::timer::{Expiration, Timer, TimerSetTimeFlags};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::time::ClockId;
use nix::unistd::Pid;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, Lines};

use super::work::CHECK_INTERVAL;
use crate::exit::{self, Failure};
use crate::log;

#[derive(Debug, Serialize, Deserialize)]
enum Order {
    /// On `CLOCK_BOOTTIME`.
    Deadline(Duration),
    Stop,
    IncludeSession(i32),
}

/// Returns a command that starts this program with all signals blocked. `main` knows the roles.
#[expect(
    unsafe_code,
    reason = "signals must be blocked before the program runs"
)]
pub(crate) fn command(role: &str) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("palisade").arg(role);
    // SAFETY: the closure only makes system calls, and the default action of a signal runs no code of ours.
    unsafe {
        command.pre_exec(|| {
            // If our caller has ignored SIGCHLD, the kernel would discard the exit statuses of the watchdog's children.
            signal(Signal::SIGCHLD, SigHandler::SigDfl)?;
            Ok(SigSet::all().thread_block()?)
        })
    };
    command
}

/// Palisade's handle to a watchdog that sends reports of type `R`. Dropping it closes the socket.
#[derive(Debug)]
pub(crate) struct Watchdog<R> {
    pub(crate) pid: Pid,
    socket: UnixStream,
    /// `None` after the watchdog has ended.
    reports: Option<Lines<tokio::io::BufReader<tokio::net::UnixStream>>>,
    kind: PhantomData<R>,
}

impl<R: DeserializeOwned> Watchdog<R> {
    /// Starts a [`command`], and sends it the plan. The plan is not an argument, so that `pkill -f JOB` does not find
    /// the watchdog.
    #[expect(unsafe_code, reason = "only this child may inherit the socket")]
    pub(crate) fn start(mut command: Command, plan: &impl Serialize) -> io::Result<Self> {
        let (socket, other_end) = UnixStream::pair()?;
        let number = other_end.as_raw_fd();
        // SAFETY: the closure only makes a system call. It runs during `spawn`, while `other_end` is open.
        unsafe {
            command.pre_exec(move || {
                let inherited = BorrowedFd::borrow_raw(number);
                fcntl(inherited, FcntlArg::F_SETFD(FdFlag::empty()))?;
                Ok(())
            })
        };
        // `reap` waits for the child.
        let child = command.arg(number.to_string()).spawn()?;
        drop(other_end);
        send(&socket, plan)?;
        // If the watchdog does not read, palisade must not wait.
        socket.set_nonblocking(true)?;
        let reader = tokio::net::UnixStream::from_std(socket.try_clone()?)?;
        Ok(Self {
            pid: Pid::from_raw(child.id().cast_signed()),
            socket,
            reports: Some(tokio::io::BufReader::new(reader).lines()),
            kind: PhantomData,
        })
    }

    pub(crate) fn set_deadline(&self, deadline: BootTime) {
        // If this fails, the watchdog has ended, or acts at the last deadline that it knows.
        let _ = send(
            &self.socket,
            &Order::Deadline(deadline.elapsed_since_boot()),
        );
    }

    /// Tells the watchdog that the work is being stopped.
    pub(crate) fn announce_stop(&self) {
        // If this fails, the watchdog has ended, or acts at the last deadline that it knows.
        let _ = send(&self.socket, &Order::Stop);
    }

    /// Tells the watchdog that the processes of a session are no daemons.
    pub(crate) fn include_session(&self, session: Pid) {
        // If this fails, the watchdog has ended.
        let _ = send(&self.socket, &Order::IncludeSession(session.as_raw()));
    }

    /// Makes the watchdog act as if palisade had died. It still sends its reports.
    pub(crate) fn hang_up(&self) {
        // This fails only if the watchdog has ended.
        let _ = self.socket.shutdown(std::net::Shutdown::Write);
    }

    /// Waits for a report. Returns `None` once the watchdog has ended. Cancellation safe.
    pub(crate) async fn next_report(&mut self) -> Option<R> {
        // An error means that the watchdog has ended without reading every deadline.
        while let Ok(Some(line)) = self.reports.as_mut()?.next_line().await {
            if let Ok(report) = serde_json::from_str(&line) {
                return Some(report);
            }
        }
        self.reports = None;
        None
    }

    /// Reaps a watchdog that has ended. After this, its children have their new parent.
    pub(crate) fn reap(self) {
        // This fails if the watchdog is already reaped.
        let _ = waitpid(self.pid, None);
    }

    /// For a watchdog with an `IoThread`, which a stalled disk can keep from exiting.
    pub(crate) fn reap_in_background(self) {
        let pid = self.pid;
        tokio::spawn(async move {
            while waitpid(pid, Some(WaitPidFlag::WNOHANG)) == Ok(WaitStatus::StillAlive) {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        });
    }
}

fn send(mut socket: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    // One write, so that a full socket takes a short message either whole or not at all.
    socket.write_all((serde_json::to_string(message)? + "\n").as_bytes())
}

/// Runs the main function of a watchdog process.
pub(crate) fn run<P: DeserializeOwned>(main: fn(Link, P) -> io::Result<()>) -> ExitCode {
    let status = match Link::open().and_then(|(link, plan)| main(link, plan)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let message = format_args!("the watchdog failed: {error}");
            Failure::new(exit::LOST, message).report()
        }
    };
    log::flush();
    status
}

/// The watchdog's end of the socket, with its timer and its signals.
#[derive(Debug)]
pub(crate) struct Link {
    socket: BufReader<UnixStream>,
    is_open: bool,
    timer: Timer,
    signals: SignalFd,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Event {
    Deadline(BootTime),
    /// See [`Watchdog::announce_stop`].
    Stop,
    /// See [`Watchdog::include_session`].
    IncludeSession(Pid),
    /// Palisade has died or hung up. This comes once.
    Closed,
    /// A signal has arrived. The timer sends SIGCONT.
    Signal {
        number: i32,
        sender: Pid,
    },
}

impl Link {
    #[expect(unsafe_code, reason = "the socket is inherited as a number")]
    fn open<P: DeserializeOwned>() -> io::Result<(Self, P)> {
        let number = std::env::args_os()
            .nth(2)
            .and_then(|argument| argument.to_str()?.parse::<u16>().ok())
            .ok_or_else(|| io::Error::other("only palisade can start it"))?;
        // SAFETY: `Watchdog::start` has left this descriptor open for us, and nothing else in this process uses it.
        let socket = unsafe { UnixStream::from_raw_fd(number.into()) };
        fcntl(&socket, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC))?;
        let mut socket = BufReader::new(socket);
        let mut plan = String::new();
        socket.read_line(&mut plan)?;
        // With SIGCONT, the timer wakes this process even if somebody has stopped it.
        let wake = SigEvent::new(SigevNotify::SigevSignal {
            signal: Signal::SIGCONT,
            si_value: 0,
        });
        let flags = SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC;
        let link = Self {
            socket,
            is_open: true,
            timer: Timer::new(ClockId::CLOCK_BOOTTIME, wake)?,
            signals: SignalFd::with_flags(&SigSet::all(), flags)?,
        };
        Ok((link, serde_json::from_str(&plan)?))
    }

    /// Sends a report. Send only a few, because this blocks once a paused palisade has let the socket fill up.
    pub(crate) fn report(&self, report: &impl Serialize) {
        // If palisade has died, nobody needs the report.
        let _ = send(self.socket.get_ref(), report);
    }

    /// Whether [`Link::wait`] would return a message of palisade, or its end.
    pub(crate) fn has_message(&self) -> bool {
        let mut socket = [PollFd::new(
            self.socket.get_ref().as_fd(),
            PollFlags::POLLIN,
        )];
        !self.socket.buffer().is_empty()
            || self.is_open && poll(&mut socket, PollTimeout::ZERO) != Ok(0)
    }

    /// Waits for an event, at most until `limit`. Messages come first, because palisade may have moved the deadline.
    pub(crate) fn wait(&mut self, limit: BootTime) -> io::Result<Event> {
        // A time of zero would switch the timer off instead of firing at once.
        let at = limit.elapsed_since_boot().max(Duration::from_nanos(1));
        let expiration = Expiration::OneShot(TimeSpec::from_duration(at));
        self.timer
            .set(expiration, TimerSetTimeFlags::TFD_TIMER_ABSTIME)?;
        while self.socket.buffer().is_empty() {
            let mut descriptors = vec![PollFd::new(self.signals.as_fd(), PollFlags::POLLIN)];
            if self.is_open {
                let socket = self.socket.get_ref().as_fd();
                descriptors.push(PollFd::new(socket, PollFlags::POLLIN));
            }
            match poll(&mut descriptors, PollTimeout::NONE) {
                Err(Errno::EINTR) => continue,
                result => result?,
            };
            if descriptors.get(1).is_some_and(|it| it.any() != Some(false)) {
                break;
            }
            if let Some(signal) = self.signals.read_signal()? {
                return Ok(Event::Signal {
                    number: signal.ssi_signo.cast_signed(),
                    sender: Pid::from_raw(signal.ssi_pid.cast_signed()),
                });
            }
        }
        let mut line = String::new();
        // An error means that palisade has ended without reading every report.
        if let Ok(0) | Err(_) = self.socket.read_line(&mut line) {
            self.is_open = false;
            return Ok(Event::Closed);
        }
        Ok(match serde_json::from_str(&line)? {
            Order::Deadline(deadline) => Event::Deadline(BootTime::since_boot(deadline)),
            Order::Stop => Event::Stop,
            Order::IncludeSession(session) => Event::IncludeSession(Pid::from_raw(session)),
        })
    }
}
