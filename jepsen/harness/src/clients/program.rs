//! Starts a program that uses a client library, and talks to it in lines of JSON, which README.md describes. A program
//! holds at most one lock at a time.

use std::cell::Cell;
use std::collections::HashMap;
use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value as Json, json};
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, ChildStdin};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::{Ended, Result};
use crate::children::{LineProcess, spawn_line_process};
use crate::poll::wait_until;
use crate::run_directory::RunDirectory;

/// How long an answer may take in addition to the `timeout_ms` of the request. Every fault is shorter than this.
const ANSWER_LIMIT: Duration = Duration::from_secs(30);
/// How long a program may take to exit after its standard input is closed.
const END_LIMIT: Duration = Duration::from_secs(20);
/// How long a program may take to send the event `lost` once it knows that its lock is lost.
pub(super) const REPORT_LIMIT: Duration = Duration::from_secs(10);
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(25);

/// A result, or the kind of an error and its message.
pub(super) type Answer = std::result::Result<Json, (String, String)>;

pub(super) struct ClientProgram {
    /// `p1`, `p2`, …
    pub(super) name: String,
    process: Pid,
    child: Child,
    requests: tokio::sync::Mutex<ChildStdin>,
    shared: Arc<Mutex<Shared>>,
    /// What the program said about itself when it was opened.
    pub(super) nature: Nature,
    pub(super) holds: Cell<bool>,
    /// While this is set, the program does not release its lock, because a fault needs a holder.
    pub(super) must_keep: Cell<bool>,
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(default)]
pub(super) struct Nature {
    /// The program uses the Redis port. So it has no fencing tokens, is not told of a loss, and cannot cancel a
    /// request.
    pub(super) uses_redis: bool,
    /// The holder is another process, which the program stops on the request `pause`, and continues on `resume`.
    pauses_itself: bool,
}

#[derive(Default)]
struct Shared {
    last_id: u64,
    pending: HashMap<u64, oneshot::Sender<Json>>,
    /// The fencing tokens whose loss the program reported by itself.
    lost: Vec<u64>,
}

impl ClientProgram {
    /// Starts a program with a shell command. Its standard error goes to a file in the run's directory.
    pub(super) fn start(
        name: String,
        command: &str,
        directory: &RunDirectory,
    ) -> anyhow::Result<Self> {
        let folder = directory.node(&name);
        let failed = || format!("{name} cannot be started");
        std::fs::create_dir_all(&folder).with_context(failed)?;
        let mut shell = std::process::Command::new("sh");
        shell.arg("-c").arg(format!("exec {command}"));
        let log = File::create(folder.join("log")).with_context(failed)?;
        let LineProcess {
            child,
            pid,
            input,
            output: mut lines,
        } = spawn_line_process(shell, log.into()).with_context(failed)?;
        let shared = Arc::<Mutex<Shared>>::default();
        tokio::spawn({
            let shared = shared.clone();
            async move {
                while let Ok(Some(line)) = lines.next_line().await {
                    shared.lock().handle_line(&line);
                }
                // Dropping the senders tells all waiting callers that no answer will come.
                shared.lock().pending.clear();
            }
        });
        Ok(ClientProgram {
            name,
            process: pid,
            child,
            requests: tokio::sync::Mutex::new(input),
            shared,
            nature: Nature::default(),
            holds: Cell::new(false),
            must_keep: Cell::new(false),
        })
    }

    pub(super) async fn open(&mut self, request: Json) -> Result {
        let answer = self.demand("open", request).await?;
        self.nature = Option::deserialize(&answer)
            .with_context(|| format!("{} responded to `open` with {answer}", self.name))?
            .unwrap_or_default();
        Ok(())
    }

    /// Sends a request that has no reason to fail.
    async fn demand(&self, function: &str, request: Json) -> Result<Json> {
        let answer = self.call(function, request).await?;
        answer.map_err(|(kind, why)| Ended::Violation(format!("{function}: {kind}: {why}")))
    }

    pub(super) async fn call(&self, function: &str, mut request: Json) -> Result<Answer> {
        let (answer, mut line) = {
            let mut shared = self.shared.lock();
            shared.last_id += 1;
            let id = shared.last_id;
            let (sender, answer) = oneshot::channel();
            shared.pending.insert(id, sender);
            request["id"] = json!(id);
            request["f"] = json!(function);
            (answer, request.to_string())
        };
        line.push('\n');
        let ended = || Ended::Violation(format!("{} exited unexpectedly", self.name));
        let mut requests = self.requests.lock().await;
        let written = requests.write_all(line.as_bytes()).await;
        drop(requests);
        written.map_err(|_| ended())?;
        let limit = Duration::from_millis(request["timeout_ms"].as_u64().unwrap_or(0));
        let limit = ANSWER_LIMIT + limit;
        let name = &self.name;
        let late = |_| {
            Ended::Violation(format!(
                "{name} did not respond to {request} within {limit:?}"
            ))
        };
        let mut answer = timeout(limit, answer)
            .await
            .map_err(late)?
            .map_err(|_| ended())?;
        let text = |field: &str| answer[field].as_str().unwrap_or_default().to_owned();
        let error = text("error");
        if matches!(&*error, "refused" | "usage") {
            let why = format!("{name} responded to {request} with {answer}");
            return Err(Ended::Violation(why));
        }
        Ok(if error.is_empty() {
            Ok(answer["ok"].take())
        } else {
            Err((error, text("message")))
        })
    }

    pub(super) fn count_loss_reports(&self, token: u64) -> usize {
        let shared = self.shared.lock();
        shared.lost.iter().filter(|lost| **lost == token).count()
    }

    /// Waits up to [`REPORT_LIMIT`] for the first report that this fencing token is lost.
    pub(super) async fn wait_for_loss_report(&self, token: u64) {
        let is_reported = async || self.count_loss_reports(token) > 0;
        wait_until(Instant::now() + REPORT_LIMIT, CHECK_INTERVAL, is_reported).await;
    }

    pub(super) async fn set_paused(&self, is_paused: bool) -> Result {
        let (function, signal) = if is_paused {
            ("pause", Signal::SIGSTOP)
        } else {
            ("resume", Signal::SIGCONT)
        };
        if self.nature.pauses_itself {
            return self.demand(function, json!({})).await.map(drop);
        }
        Ok(killpg(self.process, signal).with_context(|| self.name.clone())?)
    }

    /// Closes the program's standard input. The program must then exit with status 0.
    pub(super) async fn end(self) -> Result {
        let (name, mut child) = (self.name, self.child);
        drop(self.requests);
        let why = match timeout(END_LIMIT, child.wait()).await {
            Ok(Ok(status)) if status.success() => return Ok(()),
            Ok(status) => format!("{name} exited with {status:?} after its input"),
            Err(_) => format!("{name} did not exit within {END_LIMIT:?} after its input"),
        };
        Err(Ended::Violation(why))
    }
}

impl Shared {
    fn handle_line(&mut self, line: &str) {
        let answer: Json = serde_json::from_str(line).unwrap_or_default();
        if answer["event"] == "lost" {
            self.lost.extend(answer["token"].as_u64());
        } else if let Some(waits) = answer["id"]
            .as_u64()
            .and_then(|id| self.pending.remove(&id))
        {
            // Nobody waits any more if the run is over.
            let _ = waits.send(answer);
        }
    }
}
