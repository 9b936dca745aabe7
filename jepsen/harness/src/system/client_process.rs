//! Clients run in processes of their own, so that SIGSTOP affects them as it affects any program: their sockets
//! fill up, their timers fire late, and what they were about to do happens when they continue.
//!
//! The harness writes requests to a client's standard input and reads the answers from its standard output, as lines of
//! JSON (`system::protocol`). The harness decides what to request and records the history; the process only keeps
//! connections. Palisade's clients are this program, and those of other systems their adapters.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use faults::is_machine_overloaded;
use jepsen_checker::Value;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::children::{spawn_line_process, this_program};
use crate::command::printable;
use crate::history::{Completion, Invocation, map};

use super::{System, WatchEnd, Watched, palisade, read_answer, request_line};

const SUBCOMMAND: &str = "client";

/// How long a client may take to answer, in addition to its timeout and to the time for which it is paused.
const ANSWER_LIMIT: Duration = Duration::from_secs(20);

/// How many times longer an answer may take on an overloaded machine.
const MOST_PATIENCE: u32 = 3;

/// How long after its last request an answer may come that nobody asked for.
const UNASKED_LIMIT: Duration = Duration::from_millis(100);

/// A client that has not answered for this long at the end of a run hangs.
const UNANSWERED_LIMIT: Duration = Duration::from_secs(10);

/// How many characters of a line are shown.
const MOST_QUOTED: usize = 200;

/// How long the last words of a client that has ended may take to arrive.
const STDERR_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs a client of Palisade: answers the lines on standard input until it ends.
pub(crate) async fn serve() -> io::Result<()> {
    let client = palisade::Palisade::new(None);
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        let answer = client.answer(&serde_json::from_str(&line)?).await;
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
    /// The request that it has not answered yet, and when it got it.
    pending: Arc<Mutex<Option<(Instant, String)>>>,
    /// An answer that may be an adapter's mistake: only the verdict tells.
    doubt: Arc<Mutex<Option<String>>>,
}

#[derive(Debug)]
enum State {
    Running(Pid),
    /// The run is over. The process id may belong to another process.
    Closed,
    /// The process ended although it was still needed; if it is wrong, because its answers do not follow the protocol.
    Failed {
        why: String,
        is_wrong: bool,
    },
}

impl ClientHandle {
    fn signal(&self, signal: Signal) -> io::Result<()> {
        // While the lock is held nobody waits for the process, so its id cannot be reused.
        match *self.state.lock() {
            State::Running(pid) => kill(pid, signal).map_err(io::Error::from),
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

    /// Why the process ended although it was still needed.
    pub(crate) fn failure(&self) -> Option<String> {
        match &*self.state.lock() {
            State::Failed { why, .. } => Some(why.clone()),
            State::Running(_) | State::Closed => None,
        }
    }

    /// How its answers break the protocol.
    pub(crate) fn mistake(&self) -> Option<String> {
        match &*self.state.lock() {
            State::Failed { why, is_wrong } if *is_wrong => Some(why.clone()),
            _ => None,
        }
    }

    /// An answer that explains a broken promise, if there is one.
    pub(crate) fn doubt(&self) -> Option<String> {
        self.doubt.lock().clone()
    }

    /// What it has not answered for longer than it may take.
    pub(crate) fn hangs(&self) -> Option<String> {
        let pending = self.pending.lock();
        let (since, request) = pending.as_ref()?;
        let waited = since.elapsed();
        (waited > UNANSWERED_LIMIT).then(|| {
            let seconds = waited.as_secs();
            format!("it hangs: for {seconds} s it has not answered {request}")
        })
    }
}

/// A client process. It is killed when this is dropped.
#[derive(Debug)]
pub(crate) struct ClientProcess {
    handle: ClientHandle,
    child: Child,
    commands: ChildStdin,
    answers: Lines<BufReader<ChildStdout>>,
    /// Forwards what the process writes to standard error, and returns the last line.
    stderr_reader: Option<JoinHandle<Option<String>>>,
    nodes: Vec<SocketAddr>,
    /// Adapters get neither secrets nor ids of requests.
    is_adapter: bool,
    isolation: Option<String>,
}

impl ClientProcess {
    /// Starts a client. Call this from a thread that lives as long as the process should.
    pub(crate) async fn start(system: &System, nodes: Vec<SocketAddr>) -> io::Result<Self> {
        let mut command = match system.adapter() {
            Some(program) => std::process::Command::new(program),
            None => this_program(),
        };
        command.arg(SUBCOMMAND);
        let mut process = spawn_line_process(command, Stdio::piped())?;
        let stderr = process.child.stderr.take();
        let stderr = stderr.ok_or(io::ErrorKind::BrokenPipe)?;
        Ok(ClientProcess {
            handle: ClientHandle {
                state: Arc::new(Mutex::new(State::Running(process.pid))),
                is_paused: watch::Sender::new(false),
                pending: Arc::default(),
                doubt: Arc::default(),
            },
            commands: process.input,
            answers: process.output,
            stderr_reader: Some(tokio::spawn(forward_stderr(stderr))),
            child: process.child,
            nodes,
            is_adapter: system.adapter().is_some(),
            isolation: system.isolation.map(|level| level.to_string()),
        })
    }

    pub(crate) fn handle(&self) -> ClientHandle {
        self.handle.clone()
    }

    pub(crate) async fn wait_while_paused(&mut self) {
        let mut is_paused = self.handle.is_paused.subscribe();
        // The sender lives as long as this process.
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
        let isolation = self.isolation.as_deref().map(|level| ("isolation", level));
        let mut more = Vec::from_iter(isolation);
        if !self.is_adapter {
            let (secret, id) = (request.secret.as_deref(), request.request_id.as_deref());
            more.extend(secret.map(|text| ("secret", text)));
            more.extend(id.map(|text| ("request_id", text)));
        }
        let line = request_line(request, self.nodes[node], timeout, more);
        let doubt = self.handle.doubt.clone();
        let read = |answer: &str| {
            let (completion, in_doubt) = read_answer(request, answer)?;
            if let Some(why) = in_doubt {
                doubt.lock().get_or_insert(why);
            }
            Ok(completion)
        };
        let answer = self.exchange(line, timeout, read).await;
        answer.unwrap_or_else(|why| Completion::unknown(&format!("the client's process: {why}")))
    }

    /// Receives events from one node of Palisade for a while.
    pub(crate) async fn watch(
        &mut self,
        node: usize,
        request: &Invocation,
        duration: Duration,
    ) -> Watched {
        let line = request_line(request, self.nodes[node], duration, []);
        let read = |answer: &str| serde_json::from_str(answer).map_err(|error| error.to_string());
        let watched = self.exchange(line, duration, read).await;
        watched.unwrap_or_else(|why| Watched::nothing(WatchEnd::Failed(why.to_string())))
    }

    /// Ends the conversation: after the last answer there must be no other.
    pub(crate) async fn end(&mut self) {
        if self.is_adapter && self.handle.failure().is_none() {
            tokio::time::sleep(UNASKED_LIMIT).await;
            self.refuse_unasked().await;
        }
    }

    /// Fails the process if it has answered what nobody asked. Otherwise that would be taken for the next answer.
    async fn refuse_unasked(&mut self) {
        let unasked = tokio::time::timeout(Duration::ZERO, self.answers.next_line()).await;
        if let Ok(Ok(Some(line))) = unasked {
            let why = format!(
                "the client answered {}, which nobody asked for: it must write one line for each request, and nothing else",
                quote(&line)
            );
            self.fail(&why, true).await;
        }
    }

    /// Writes a line and reads the answer, which may take `expected` and a while longer. The error of `read` says how the
    /// answer breaks the protocol.
    async fn exchange<T>(
        &mut self,
        mut line: Vec<u8>,
        expected: Duration,
        read: impl FnOnce(&str) -> Result<T, String>,
    ) -> io::Result<T> {
        self.refuse_unasked().await;
        if let Some(why) = self.handle.failure() {
            return Err(io::Error::other(why));
        }
        let request = quote(&String::from_utf8_lossy(&line));
        *self.handle.pending.lock() = Some((Instant::now(), request.clone()));
        let mut was_paused = self.handle.is_paused.subscribe();
        let mut answer = Box::pin(async {
            line.push(b'\n');
            self.commands.write_all(&line).await?;
            let line = self.answers.next_line().await?;
            line.ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))
        });
        let limit = expected + ANSWER_LIMIT;
        let asked = Instant::now();
        let answered = loop {
            match tokio::time::timeout(limit, &mut answer).await {
                Ok(answered) => break answered.map_err(|error| error.to_string()),
                // The client was paused, so it had less time than the limit.
                Err(_) if *was_paused.borrow() || was_paused.has_changed().unwrap_or(false) => {
                    was_paused.mark_unchanged();
                }
                Err(_) if is_machine_overloaded() && asked.elapsed() < limit * MOST_PATIENCE => {}
                Err(_) => {
                    let seconds = asked.elapsed().as_secs();
                    break Err(format!(
                        "it hangs: it did not answer {request} in {seconds} s"
                    ));
                }
            }
        };
        drop(answer);
        *self.handle.pending.lock() = None;
        match answered.map(|line| read(&line)) {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(why)) => Err(self.fail(&why, true).await),
            Err(why) => Err(self.fail(&why, false).await),
        }
    }

    /// Kills a process that cannot be talked to, so that it has no further effect. `is_wrong` says that it breaks the
    /// protocol.
    async fn fail(&mut self, error: &str, is_wrong: bool) -> io::Error {
        let set = |why: &str| {
            let why = why.to_owned();
            *self.handle.state.lock() = State::Failed { why, is_wrong };
        };
        // Before the process is waited for: afterwards its id may belong to another one.
        set(error);
        let killed = self.child.kill().await;
        if is_wrong {
            return io::Error::other(error);
        }
        let why = match killed.and(self.child.wait().await) {
            Ok(status) => format!("{error}, {status}"),
            Err(other) => format!("{error}, {other}"),
        };
        // Its children may keep the other end open.
        let last = self.stderr_reader.take();
        let last = last.map(|last| tokio::time::timeout(STDERR_TIMEOUT, last));
        let why = match futures::future::OptionFuture::from(last).await {
            Some(Ok(Ok(Some(last)))) => format!("{last} ({why})"),
            _ => why,
        };
        set(&why);
        io::Error::other(why)
    }
}

/// A line as it is shown, shortened if it is long.
fn quote(line: &str) -> String {
    let shown: String = line.trim_end().chars().take(MOST_QUOTED).collect();
    let is_all = shown.len() == line.trim_end().len();
    let shown = shown.escape_debug().to_string().replace("\\\"", "\"");
    format!("`{shown}{}`", if is_all { "" } else { "…" })
}

/// Copies lines to this program's standard error, and returns the last one that says anything.
async fn forward_stderr(from: ChildStderr) -> Option<String> {
    let mut from = BufReader::new(from);
    let (mut line, mut last) = (Vec::new(), None);
    while let Ok(1..) = from.read_until(b'\n', &mut line).await {
        let text = String::from_utf8_lossy(&line);
        // If standard error is closed, nobody reads it.
        let _ = io::stderr().write_all(printable(&text).as_bytes());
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
