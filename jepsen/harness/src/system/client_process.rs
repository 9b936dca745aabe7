//! Runs each client in its own process, so that SIGSTOP affects the client like any real program: its sockets fill up,
//! its timers fire late, and its next action happens only after the pause.
//!
//! The harness writes requests to a client's standard input and reads the answers from its standard output, as lines of
//! JSON (`system::protocol`). The harness chooses the requests and records the history. The client only keeps the
//! connections. For Palisade, a client process runs this program. For other systems, it runs the adapter.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Result;
use faults::is_machine_overloaded;
use jepsen_checker::Value;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::ChildStderr;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::children::{LineProcess, spawn_line_process, this_program};
use crate::command::{error_text, message};
use crate::history::{Completion, Invocation, map};

use super::remote::{Access, Remote};
use super::{
    RENEW_HAS_NO_KEY, System, WatchEnd, Watched, palisade, read_answer, read_count, request_line,
};

const SUBCOMMAND: &str = "client";
pub(crate) const HANGS: &str = "it hangs";

/// How long a client may take to answer, in addition to its timeout and to the time for which it is paused.
const ANSWER_LIMIT: Duration = Duration::from_secs(20);

/// On an overloaded machine, the time limit for an answer is multiplied by this factor.
const OVERLOAD_FACTOR: u32 = 3;

/// How long the harness waits after the last request, to see whether the client writes an extra answer.
const UNASKED_LIMIT: Duration = Duration::from_millis(100);

/// At the end of a run, a client counts as hanging if a request has had no answer for this long.
const UNANSWERED_LIMIT: Duration = Duration::from_secs(10);

const MAX_QUOTED_CHARS: usize = 200;

/// How long the harness waits for the rest of a client's standard error after the client has ended.
const STDERR_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs a client of Palisade, which answers each line of standard input. A line with an [`Access`] gets no answer.
pub(crate) async fn serve() -> io::Result<()> {
    let mut client = palisade::Palisade::new(None);
    let mut access = None;
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        if let Ok(given) = serde_json::from_str::<Access>(&line) {
            client = palisade::Palisade::with_access(&given).map_err(io::Error::other)?;
            access = Some(given);
            continue;
        }
        let mut answer = client
            .handle_line(&serde_json::from_str(&line)?)
            .await
            .to_string();
        if let Some(access) = &access {
            // A proxy may repeat the request in its error.
            answer = access.hide_token(&answer);
        }
        let mut out = io::stdout().lock();
        writeln!(out, "{answer}")?;
        out.flush()?;
    }
    Ok(())
}

/// Pauses and resumes a client process from outside.
#[derive(Clone, Debug)]
pub(crate) struct ClientHandle {
    state: Arc<Mutex<State>>,
    is_paused: watch::Sender<bool>,
    has_answered: Arc<AtomicBool>,
    /// When the unanswered request was sent, and its text.
    pending: Arc<Mutex<Option<(Instant, String)>>>,
    /// Describes the first suspicious answer. If a check fails later, the adapter is blamed instead of the system.
    doubt: Arc<Mutex<Option<String>>>,
}

#[derive(Debug)]
enum State {
    Running(Pid),
    /// The client has no process, or the run is over.
    Closed,
    /// The process ended although it was still needed. `is_mistake` means that its answers broke the protocol.
    Failed {
        why: String,
        is_mistake: bool,
    },
}

impl ClientHandle {
    fn signal(&self, signal: Signal) -> io::Result<()> {
        // While the mutex is held, nobody waits for the process, so its id cannot be reused.
        match *self.state.lock() {
            State::Running(pid) => killpg(pid, signal).map_err(io::Error::from),
            State::Closed | State::Failed { .. } => Ok(()),
        }
    }

    /// Sends SIGSTOP, unless the process has ended.
    pub(crate) fn pause(&self) -> io::Result<()> {
        self.is_paused.send_replace(true);
        self.signal(Signal::SIGSTOP)
    }

    /// Sends SIGCONT, unless the process has ended.
    pub(crate) fn resume(&self) -> io::Result<()> {
        self.signal(Signal::SIGCONT)?;
        self.is_paused.send_replace(false);
        Ok(())
    }

    fn set_failed(&self, why: &str, is_mistake: bool) -> io::Error {
        let why = why.to_owned();
        let error = io::Error::other(why.clone());
        *self.state.lock() = State::Failed { why, is_mistake };
        error
    }

    /// Why the process hung or exited although it was still needed.
    pub(crate) fn failure(&self) -> Option<String> {
        match &*self.state.lock() {
            State::Failed { why, .. } => Some(why.clone()),
            State::Running(_) | State::Closed => None,
        }
    }

    /// Describes how the client's answers broke the protocol, if they did.
    pub(crate) fn mistake(&self) -> Option<String> {
        match &*self.state.lock() {
            State::Failed { why, is_mistake } if *is_mistake => Some(why.clone()),
            _ => None,
        }
    }

    /// Describes the first suspicious answer, if there was one.
    pub(crate) fn doubt(&self) -> Option<String> {
        self.doubt.lock().clone()
    }

    pub(crate) fn has_answered(&self) -> bool {
        self.has_answered.load(Ordering::Relaxed)
    }

    /// Whether a request has no answer yet.
    pub(crate) fn is_waiting(&self) -> bool {
        self.pending.lock().is_some()
    }

    /// Describes the pending request if it has had no answer for longer than [`UNANSWERED_LIMIT`].
    pub(crate) fn describe_hang(&self) -> Option<String> {
        let pending = self.pending.lock();
        let (since, request) = pending.as_ref()?;
        let waited = since.elapsed();
        (waited > UNANSWERED_LIMIT).then(|| {
            let seconds = waited.as_secs();
            format!("{HANGS}: for {seconds} s it has not responded to {request}")
        })
    }
}

/// A client process. Dropping this value kills the process.
#[derive(Debug)]
pub(crate) struct ClientProcess {
    handle: ClientHandle,
    process: Option<LineProcess>,
    log: PathBuf,
    /// Copies the process's standard error to `log`, and returns the last line.
    stderr_reader: Option<JoinHandle<Option<String>>>,
    nodes: Vec<String>,
    /// Set for a cluster that already runs.
    remote: Option<Arc<Remote>>,
    /// Adapters get neither lease secrets nor request ids.
    adapter: Option<PathBuf>,
    isolation: Option<String>,
}

impl ClientProcess {
    /// Returns a client without a process.
    pub(crate) fn new(system: &System, nodes: &[impl ToString], log: PathBuf) -> Self {
        ClientProcess {
            handle: ClientHandle {
                state: Arc::new(Mutex::new(State::Closed)),
                is_paused: watch::Sender::new(false),
                has_answered: Arc::default(),
                pending: Arc::default(),
                doubt: Arc::default(),
            },
            process: None,
            log,
            stderr_reader: None,
            nodes: nodes.iter().map(ToString::to_string).collect(),
            remote: None,
            adapter: system.adapter().map(Path::to_owned),
            isolation: system.isolation.map(|level| level.to_string()),
        }
    }

    /// Starts the process. Call this from a thread that lives as long as the process should.
    pub(crate) fn spawn(&mut self) -> io::Result<()> {
        let (process, stderr_reader) = spawn(self.adapter.as_deref(), &self.log)?;
        *self.handle.state.lock() = State::Running(process.pid);
        (self.process, self.stderr_reader) = (Some(process), Some(stderr_reader));
        Ok(())
    }

    /// Like [`Self::spawn`], but an error marks the client as failed.
    pub(crate) async fn start(&mut self) {
        // The new process would escape the pause.
        self.wait_while_paused().await;
        if self.handle.failure().is_none()
            && let Err(error) = self.spawn()
        {
            self.handle
                .set_failed(&format!("it cannot be restarted: {error}"), false);
        }
    }

    /// Kills an adapter's client with its process group.
    pub(crate) async fn stop(&mut self) {
        if self.handle.failure().is_some() {
            return;
        }
        *self.handle.pending.lock() = None;
        match self.handle.signal(Signal::SIGKILL) {
            Ok(()) => {
                *self.handle.state.lock() = State::Closed;
                self.process = None;
            }
            Err(error) => drop(
                self.fail(&format!("it cannot be killed: {error}"), false)
                    .await,
            ),
        }
    }

    /// Makes this a client of a cluster that already runs. Call this before the first request.
    pub(crate) async fn use_remote(&mut self, remote: Arc<Remote>) -> io::Result<()> {
        if let (Some(access), Some(process)) = (&remote.access, &mut self.process) {
            let line = serde_json::to_string(access)? + "\n";
            process.input.write_all(line.as_bytes()).await?;
        }
        self.remote = Some(remote);
        Ok(())
    }

    pub(crate) fn handle(&self) -> ClientHandle {
        self.handle.clone()
    }

    pub(crate) fn is_adapter(&self) -> bool {
        self.adapter.is_some()
    }

    pub(crate) async fn wait_while_paused(&mut self) {
        let mut is_paused = self.handle.is_paused.subscribe();
        // This cannot fail, because `self.handle` owns the sender.
        let _ = is_paused.wait_for(|is_paused| !is_paused).await;
    }

    /// Makes one attempt at one node. `timeout` does not include the time that an acquire may wait.
    pub(crate) async fn call(
        &mut self,
        node: usize,
        request: &Invocation,
        timeout: Duration,
    ) -> Completion {
        if self.handle.failure().is_some() {
            return Completion::failed(map([("code", Value::text("client_process_ended"))]));
        }
        let remote = self.remote.clone();
        let mut sent = match &remote {
            Some(remote) => {
                remote.leases.note_request(request);
                remote.names.rename_request(request)
            }
            None => request.clone(),
        };
        let mut add =
            |name, text: &Option<String>| sent.options.extend(text.clone().map(|it| (name, it)));
        add("isolation", &self.isolation);
        if !self.is_adapter() {
            add("secret", &request.secret);
            add("request_id", &request.request_id);
        }
        let line = request_line(&sent, &self.nodes[node], timeout);
        let doubt = self.handle.doubt.clone();
        let read = |answer: &str| {
            let (completion, in_doubt) = read_answer(request, answer)?;
            if let Some(why) = in_doubt {
                doubt.lock().get_or_insert(why);
            }
            Ok(completion)
        };
        let wait = Duration::from_millis(read_count(&request.value, "wait_ms").unwrap_or(0));
        let answer = self
            .exchange(line, timeout + wait, read)
            .await
            .unwrap_or_else(|why| Completion::unknown(&format!("the client's process: {why}")));
        if self.is_adapter()
            && request.function == "renew"
            && let State::Failed { why, .. } = &mut *self.handle.state.lock()
        {
            *why += &format!(". Note that {RENEW_HAS_NO_KEY}");
        }
        let Some(remote) = remote else {
            return answer;
        };
        remote.leases.note_answer(request, &answer);
        remote.names.rename_answer(request, answer)
    }

    /// Receives events from one node of Palisade for `duration`.
    pub(crate) async fn watch(
        &mut self,
        node: usize,
        request: &Invocation,
        duration: Duration,
    ) -> Watched {
        let line = request_line(request, &self.nodes[node], duration);
        let read = |answer: &str| Ok(serde_json::from_str(answer)?);
        let watched = self.exchange(line, duration, read).await;
        watched.unwrap_or_else(|why| Watched::nothing(WatchEnd::Failed(why.to_string())))
    }

    /// Checks that an adapter writes no extra line after its last answer.
    pub(crate) async fn end(&mut self) {
        if self.is_adapter() && self.handle.failure().is_none() {
            tokio::time::sleep(UNASKED_LIMIT).await;
            self.refuse_unasked().await;
        }
    }

    /// Kills the process if it has written a line without a request. That line would be mistaken for the next answer.
    async fn refuse_unasked(&mut self) {
        if let Some(process) = &mut self.process
            && let Ok(Ok(Some(line))) =
                tokio::time::timeout(Duration::ZERO, process.output.next_line()).await
        {
            let why = format!(
                "the client responded with {}, which nobody asked for: it must write one line for each request, and nothing else",
                quote(&line)
            );
            self.fail(&why, true).await;
        }
    }

    /// Writes a line and reads the answer, which may take `expected` plus [`ANSWER_LIMIT`]. `read` parses the answer,
    /// or says how the answer breaks the protocol.
    async fn exchange<T>(
        &mut self,
        mut line: Vec<u8>,
        expected: Duration,
        read: impl FnOnce(&str) -> Result<T>,
    ) -> io::Result<T> {
        // The caller has recorded the request, so it is pending at every point at which this can be cancelled.
        let request = quote(&String::from_utf8_lossy(&line));
        *self.handle.pending.lock() = Some((Instant::now(), request.clone()));
        self.refuse_unasked().await;
        if let Some(why) = self.handle.failure() {
            return Err(io::Error::other(why));
        }
        let mut was_paused = self.handle.is_paused.subscribe();
        let mut answer = Box::pin(async {
            line.push(b'\n');
            let process = self.process.as_mut().ok_or(io::ErrorKind::NotConnected)?;
            process.input.write_all(&line).await?;
            let line = process.output.next_line().await?;
            line.ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))
        });
        let limit = expected + ANSWER_LIMIT;
        let asked = Instant::now();
        let answered = loop {
            match tokio::time::timeout(limit, &mut answer).await {
                Ok(answered) => break answered,
                // The client was paused, so it had less time than the limit.
                Err(_) if *was_paused.borrow() || was_paused.has_changed().unwrap_or(false) => {
                    was_paused.mark_unchanged();
                }
                Err(_) if is_machine_overloaded() && asked.elapsed() < limit * OVERLOAD_FACTOR => {}
                Err(_) => {
                    let seconds = asked.elapsed().as_secs();
                    // It stays alive, because a kill could free its locks while other clients still work.
                    let why = format!("{HANGS}: it did not respond to {request} in {seconds} s");
                    return Err(self.handle.set_failed(&why, false));
                }
            }
        };
        drop(answer);
        self.handle
            .has_answered
            .fetch_or(answered.is_ok(), Ordering::Relaxed);
        match answered.map(|line| read(&line)) {
            Ok(Ok(answer)) => {
                *self.handle.pending.lock() = None;
                Ok(answer)
            }
            Ok(Err(why)) => Err(self.fail(&error_text(why), true).await),
            Err(why) => Err(self.fail(&why.to_string(), false).await),
        }
    }

    /// Marks the process as failed and kills it, so that it has no further effect.
    async fn fail(&mut self, error: &str, is_mistake: bool) -> io::Error {
        // Set the state before waiting for the process: afterwards, its id may belong to another process.
        self.handle.set_failed(error, is_mistake);
        let Some(process) = &mut self.process else {
            return io::Error::other(error);
        };
        let killed = process.child.kill().await;
        if is_mistake {
            return io::Error::other(error);
        }
        let why = match killed.and(process.child.wait().await) {
            Ok(status) => format!("{error}, {status}"),
            Err(other) => format!("{error}, {other}"),
        };
        // The timeout is needed because children of the process may keep its standard error open.
        let last = self
            .stderr_reader
            .take()
            .map(|last| tokio::time::timeout(STDERR_TIMEOUT, last));
        let why = match futures::future::OptionFuture::from(last).await {
            Some(Ok(Ok(Some(last)))) => format!("{last} ({why})"),
            _ => why,
        };
        self.handle.set_failed(&why, is_mistake)
    }
}

/// Formats a line for a message: quoted, escaped, and shortened if it is long.
fn quote(line: &str) -> String {
    let shown: String = line.trim_end().chars().take(MAX_QUOTED_CHARS).collect();
    let is_all = shown.len() == line.trim_end().len();
    let shown = shown.escape_debug().to_string().replace("\\\"", "\"");
    format!("`{shown}{}`", if is_all { "" } else { "…" })
}

fn spawn(
    adapter: Option<&Path>,
    log: &Path,
) -> io::Result<(LineProcess, JoinHandle<Option<String>>)> {
    let mut command = adapter.map_or_else(this_program, std::process::Command::new);
    command.arg(SUBCOMMAND);
    log.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    let log = File::options().create(true).append(true).open(log)?;
    let mut process = spawn_line_process(command, Stdio::piped())?;
    let stderr = process
        .child
        .stderr
        .take()
        .ok_or(io::ErrorKind::BrokenPipe)?;
    Ok((process, tokio::spawn(save_stderr(stderr, log))))
}

/// Copies lines to the log, and returns the last line that is not empty.
async fn save_stderr(from: ChildStderr, log: File) -> Option<String> {
    let mut log = Some(log);
    let mut from = BufReader::new(from);
    let (mut line, mut last) = (Vec::new(), None);
    while let Ok(1..) = from.read_until(b'\n', &mut line).await {
        let text = String::from_utf8_lossy(&line);
        if let Some(Err(error)) = log.as_mut().map(|log| log.write_all(&line)) {
            message(&format!("a client's log cannot be written: {error}"));
            log = None;
        }
        let text = text.trim().to_owned();
        last = Some(text).filter(|text| !text.is_empty()).or(last);
        line.clear();
    }
    last
}

impl Drop for ClientProcess {
    fn drop(&mut self) {
        // The runtime kills the child and waits for it.
        let mut state = self.handle.state.lock();
        if matches!(*state, State::Running(_)) {
            *state = State::Closed;
        }
    }
}
