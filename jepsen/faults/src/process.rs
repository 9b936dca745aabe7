//! A program that is started, paused, killed and started again.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

use crate::descendants::{Descendant, kill_all, read_thread_files, visit_descendants};
use crate::dialers::listening_ports;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// On a machine that is too busy, time limits are multiplied by this factor.
const MAX_SLOWDOWN: u32 = 5;

/// A node or another program. The same value is used for all restarts of the program.
///
/// Dropping this value does not end the process. The caller must set up the command so that the process ends with the
/// caller. The harness uses the kernel's parent-death signal. That works for every program, but the signal comes as
/// soon as the starting thread ends. The black-box tests use `palisaded`'s standard input instead, because their
/// clusters outlive the test that started them.
#[derive(Debug)]
pub struct Process {
    name: String,
    log: PathBuf,
    /// The length of the log at the last start, in bytes.
    log_start: u64,
    child: Option<Child>,
    started: Instant,
    is_paused: bool,
    /// The descendants that have got SIGTERM. They may outlive their parents.
    terminated: Vec<Descendant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub enum ProcessState {
    /// It was started. It may have ended by itself: see [`Process::exit_status`].
    Running,
    Paused,
    /// It was not started, or it was ended.
    Down,
}

impl Process {
    /// Creates a process that is not started yet. Its errors begin with `name`, and its output is appended to `log`.
    pub fn new(name: impl Into<String>, log: impl Into<PathBuf>) -> Self {
        Self {
            name: name.into(),
            log: log.into(),
            log_start: 0,
            child: None,
            started: Instant::now(),
            is_paused: false,
            terminated: Vec::new(),
        }
    }

    /// Starts the process in its own process group, so that Ctrl-C at a terminal reaches neither it nor its children.
    pub fn start(&mut self, command: &mut Command) -> Result<()> {
        ensure!(self.child.is_none(), "{} is running already", self.name);
        let started = self.spawn(command);
        started.with_context(|| format!("{} cannot be started", self.name))
    }

    fn spawn(&mut self, command: &mut Command) -> io::Result<()> {
        let log = File::options().create(true).append(true).open(&self.log)?;
        self.log_start = log.metadata()?.len();
        command.stdout(log.try_clone()?).stderr(log);
        self.started = Instant::now();
        self.child = Some(command.process_group(0).spawn()?);
        self.is_paused = false;
        Ok(())
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    pub fn state(&self) -> ProcessState {
        match self.child {
            None => ProcessState::Down,
            Some(_) if self.is_paused => ProcessState::Paused,
            Some(_) => ProcessState::Running,
        }
    }

    fn child(&mut self) -> Result<&mut Child> {
        let child = self.child.as_mut();
        child.with_context(|| format!("{} is not running", self.name))
    }

    /// The exit status, if the process has ended by itself.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        // `try_wait` fails only for a process that is not our child.
        self.child.as_mut()?.try_wait().ok()?
    }

    /// Like [`Process::exit_status`], but also marks a process that has ended as down.
    pub fn take_exit_status(&mut self) -> Option<ExitStatus> {
        let status = self.exit_status()?;
        self.child = None;
        Some(status)
    }

    /// Sends a signal to the process and to each descendant.
    pub fn signal(&mut self, signal: Signal) -> Result<()> {
        self.signal_and_list(signal).map(drop)
    }

    /// Returns the descendants that got the signal.
    fn signal_and_list(&mut self, signal: Signal) -> Result<Vec<Descendant>> {
        // After a process has been reaped, its id may belong to another process.
        if let Some(status) = self.exit_status() {
            bail!("{} ended by itself: {status}", self.name);
        }
        let pid = self.child()?.id();
        let group = Pid::from_raw(pid.cast_signed());
        let descendants = if matches!(signal, Signal::SIGSTOP | Signal::SIGKILL) {
            // A stopped process starts no further child, so none escapes.
            killpg(group, Signal::SIGSTOP).with_context(|| self.name.clone())?;
            visit_descendants(pid, |process| process.signal(Signal::SIGSTOP))
        } else {
            self.list_descendants()
        };
        killpg(group, signal).with_context(|| self.name.clone())?;
        // Some programs take a second SIGTERM as an order to hurry.
        for process in descendants.iter().filter(|process| process.group != pid) {
            process.signal(signal);
        }
        Ok(descendants)
    }

    /// Sends SIGSTOP. The process may run for a moment longer: see [`Process::has_stopped`].
    pub fn pause(&mut self) -> Result<()> {
        self.signal(Signal::SIGSTOP)?;
        self.is_paused = true;
        Ok(())
    }

    fn read_thread_files(&self, file: &str) -> impl Iterator<Item = String> {
        let read = move |pid| read_thread_files(pid, file);
        self.pid().into_iter().flat_map(read)
    }

    /// Whether SIGSTOP has stopped every thread of the process.
    pub fn has_stopped(&self) -> bool {
        // The state follows the name, which is in brackets and may contain anything.
        let state = |stat: String| stat.rsplit(") ").next()?.chars().next();
        let mut threads = self.read_thread_files("stat");
        threads.all(|stat| state(stat) == Some('T'))
    }

    /// The TCP ports at which the process or a child listens.
    pub fn listening_ports(&self) -> BTreeSet<u16> {
        let descendants = self.list_descendants().into_iter().map(|it| it.pid);
        listening_ports(&Vec::from_iter(descendants.chain(self.pid())))
    }

    fn list_descendants(&self) -> Vec<Descendant> {
        let list = |pid| visit_descendants(pid, |_| {});
        self.pid().map(list).unwrap_or_default()
    }

    /// Whether the machine is too busy for this process. That is so if, since its start, its threads have waited for a
    /// processor longer than they ran, and for more than a quarter of the time. A process with children, such as a
    /// script that starts a server, also starves whenever the machine is overloaded.
    pub fn starves(&self) -> bool {
        let [ran, waited] = self.processor_times();
        let is_starving = waited > ran && waited > self.started.elapsed() / 4;
        is_starving || !self.list_descendants().is_empty() && is_machine_overloaded()
    }

    fn processor_times(&self) -> [Duration; 2] {
        let mut sums = [0; 2];
        // `schedstat` begins with the nanoseconds for which the thread ran, and for which it waited.
        for stat in self.read_thread_files("schedstat") {
            for (sum, number) in sums.iter_mut().zip(stat.split_whitespace()) {
                *sum += number.parse::<u64>().unwrap_or(0);
            }
        }
        sums.map(Duration::from_nanos)
    }

    /// Whether `limit` has passed since `began`. A process that starves gets up to five times as long.
    pub fn is_late(&self, began: Instant, limit: Duration) -> bool {
        let taken = began.elapsed();
        taken >= limit && (taken >= limit * MAX_SLOWDOWN || !self.starves())
    }

    pub fn resume(&mut self) -> Result<()> {
        self.signal(Signal::SIGCONT)?;
        self.is_paused = false;
        Ok(())
    }

    /// Sends SIGKILL and waits until the process and its descendants have ended.
    pub fn kill(&mut self) -> Result<()> {
        let mut descendants = match self.signal_and_list(Signal::SIGKILL) {
            Err(error) if self.exit_status().is_none() => return Err(error),
            signalled => signalled.unwrap_or_default(),
        };
        descendants.append(&mut self.terminated);
        let ended = self.child()?.wait();
        ended.with_context(|| self.name.clone())?;
        self.child = None;
        kill_all(&descendants).with_context(|| self.name.clone())
    }

    /// Sends SIGTERM and waits until the process and its descendants have ended. After `limit`, kills them, and returns
    /// an error if the process was among them.
    pub async fn terminate(&mut self, limit: Duration) -> Result<ExitStatus> {
        if let Some(status) = self.take_exit_status() {
            bail!("{} ended by itself: {status}", self.name);
        }
        if self.is_paused {
            self.resume()?;
        }
        self.terminated = self.signal_and_list(Signal::SIGTERM)?;
        let began = Instant::now();
        while !self.is_late(began, limit) {
            self.terminated.retain(Descendant::is_alive);
            if self.terminated.is_empty()
                && let Some(status) = self.take_exit_status()
            {
                return Ok(status);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let status = self.exit_status();
        self.kill()?;
        if let Some(status) = status {
            // Only a descendant was left, such as a helper that ignores SIGTERM.
            return Ok(status);
        }
        let (name, limit) = (&self.name, limit.as_secs());
        Err(anyhow!(
            "{name} did not end within {limit} s of SIGTERM and was killed"
        ))
    }

    pub fn log_file(&self) -> &Path {
        &self.log
    }

    pub fn log(&self) -> String {
        // Before the first start there is no file.
        let log = std::fs::read(&self.log).unwrap_or_default();
        String::from_utf8_lossy(&log).into_owned()
    }

    /// Whether the process has written this text since its last start.
    pub fn has_logged(&self, text: &str) -> bool {
        let log = std::fs::read(&self.log).unwrap_or_default();
        let start = usize::try_from(self.log_start).unwrap_or(usize::MAX);
        String::from_utf8_lossy(log.get(start..).unwrap_or_default()).contains(text)
    }

    pub fn panics(&self) -> Vec<String> {
        let log = self.log();
        log.lines()
            .filter(|line| line.contains("panicked at"))
            .map(str::to_owned)
            .collect()
    }
}

/// Whether the load average of the last minute is more than twice the number of processors.
pub fn is_machine_overloaded() -> bool {
    let load = std::fs::read_to_string("/proc/loadavg")
        .unwrap_or_default()
        .split(' ')
        .next()
        .and_then(|load| load.parse().ok());
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    load.unwrap_or(0.0) > 2.0 * processors as f64
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_support::{PATIENCE, until};

    #[tokio::test]
    async fn start_keeps_the_output_of_earlier_starts() {
        let folder = tempfile::tempdir().unwrap();
        let mut process = Process::new("n1", folder.path().join("log"));
        assert_eq!(process.kill().unwrap_err().to_string(), "n1 is not running");
        let mut sleep = Command::new("sh");
        sleep.args(["-c", "echo began >&2; exec sleep 60"]);
        process.start(&mut sleep).unwrap();
        until("it has begun", async || process.has_logged("began")).await;
        assert!(process.listening_ports().is_empty());
        assert!(!process.has_stopped());
        process.pause().unwrap();
        assert_eq!(process.state(), ProcessState::Paused);
        until("it has stopped", async || process.has_stopped()).await;
        // A paused process is resumed first, so that it can react to SIGTERM.
        let status = process.terminate(PATIENCE).await.unwrap();
        assert!(!status.success());
        assert_eq!(process.state(), ProcessState::Down);

        let mut panic = Command::new("sh");
        panic.args(["-c", "echo thread main panicked at x; exit 7"]);
        process.start(&mut panic).unwrap();
        until("it has ended", async || process.exit_status().is_some()).await;
        assert_eq!(process.state(), ProcessState::Running);
        assert_eq!(process.take_exit_status().unwrap().code(), Some(7));
        assert_eq!(process.state(), ProcessState::Down);
        assert_eq!(process.log(), "began\nthread main panicked at x\n");
        assert_eq!(process.panics(), ["thread main panicked at x"]);
        assert!(!process.has_logged("began"), "that was the start before");
    }

    #[tokio::test]
    async fn terminate_kills_a_process_that_ignores_sigterm() {
        let folder = tempfile::tempdir().unwrap();
        let mut process = Process::new("n1", folder.path().join("log"));
        let mut stubborn = Command::new("sh");
        stubborn.args(["-c", "trap '' TERM; echo ready; while :; do sleep 1; done"]);
        process.start(&mut stubborn).unwrap();
        until("it is ready", async || process.has_logged("ready")).await;
        let error = process.terminate(Duration::from_millis(50)).await;
        assert!(error.unwrap_err().to_string().contains("was killed"));
        assert_eq!(process.state(), ProcessState::Down);
    }

    /// Starts a shell whose child has a session of its own, as those of PostgreSQL have. Returns the child's `stat` file.
    async fn start_with_child(process: &mut Process, child: &str) -> String {
        let script = format!("setsid sh -c '{child}' & wait");
        process
            .start(Command::new("sh").args(["-c", &script]))
            .unwrap();
        until("the child runs", async || process.has_logged("\n")).await;
        format!("/proc/{}/stat", process.log().trim())
    }

    /// The state as `ps` shows it. A process that is gone counts as a zombie.
    fn state(stat: &str) -> char {
        let stat = std::fs::read_to_string(stat).unwrap_or("Z".to_owned());
        stat.rsplit(") ").next().unwrap().chars().next().unwrap()
    }

    #[tokio::test]
    async fn signals_reach_children_in_other_sessions() {
        let folder = tempfile::tempdir().unwrap();
        let mut process = Process::new("n1", folder.path().join("log"));
        let child = start_with_child(&mut process, "echo $$; exec sleep 60").await;
        process.pause().unwrap();
        until("it has stopped", async || state(&child) == 'T').await;
        process.resume().unwrap();
        until("it runs again", async || state(&child) == 'S').await;
        process.kill().unwrap();
        assert_eq!(state(&child), 'Z');
    }

    #[tokio::test]
    async fn terminate_waits_for_children_that_end_slowly() {
        let folder = tempfile::tempdir().unwrap();
        let mut process = Process::new("n1", folder.path().join("log"));
        let slowly =
            r#"trap "sleep 0.3; echo saved; exit" TERM; echo $$; while :; do sleep 1; done"#;
        let child = start_with_child(&mut process, slowly).await;
        process.terminate(PATIENCE).await.unwrap();
        assert!(process.has_logged("saved"));
        assert_eq!(state(&child), 'Z');
    }

    mod real_time {
        use super::*;

        #[tokio::test]
        #[ignore = "real time: `make campaigns` runs it"]
        async fn is_late_gives_starving_processes_more_time() {
            let folder = tempfile::tempdir().unwrap();
            let start = |name: String, script: &str| {
                let mut process = Process::new(&*name, folder.path().join(&name));
                // All processes share one processor.
                let mut command = Command::new("taskset");
                command.args(["-c", "0", "sh", "-c", script]);
                process.start(&mut command).unwrap();
                process
            };
            let mut idle = start("idle".to_owned(), "exec sleep 60");
            let mut busy: Vec<Process> = (0..4)
                .map(|number| start(format!("busy{number}"), "while :; do :; done"))
                .collect();
            let began = Instant::now();
            let is_clear = || began.elapsed() > Duration::from_secs(1) && !idle.starves();
            until("the busy processes starve", async || {
                is_clear() && busy.iter().all(Process::starves)
            })
            .await;
            let limit = began.elapsed().mul_f64(0.9);
            assert!(idle.is_late(began, limit));
            assert!(!busy[0].is_late(began, limit));
            assert!(busy[0].is_late(began, limit / MAX_SLOWDOWN));
            for process in busy.iter_mut().chain([&mut idle]) {
                process.kill().unwrap();
            }
        }
    }
}
