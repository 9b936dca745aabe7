//! Lets the judge (`palisade-jepsen clients`) test this client like the clients of the other languages. This program
//! reads requests as lines of JSON from standard input, and writes the answers to standard output. The variable
//! `PLANTED_BUG` makes the program misbehave, to show that the judge finds the bug.
#![allow(clippy::print_stdout, reason = "what it prints is what it is for")]

mod election;
mod outages;

use std::collections::BTreeMap;
use std::error::Error as StdError;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use lock_api::ErrorCode;
use lock_client::{
    BootTime, BootTimer, Client, Clock, Error, FencingToken, HoldState, JobResult, LockGuard,
    LockName, LockValue, Metadata, Owner, Timer,
};
use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::sync::CancellationToken;

/// How long the program waits at its end for cancels and releases in the background.
const SETTLE_LIMIT: Duration = Duration::from_secs(10);
const SLOWNESS: u32 = 4;

/// A clock that is much too slow, so that everything that depends on it happens too late.
#[derive(Debug)]
struct SlowClock(BootTime);

#[derive(Debug)]
struct SlowTimer(BootTime, BootTimer);

impl Clock for SlowClock {
    fn now(&self) -> BootTime {
        self.0 + BootTime::now().saturating_since(self.0) / SLOWNESS
    }

    fn timer(&self) -> io::Result<Box<dyn Timer>> {
        Ok(Box::new(SlowTimer(self.0, BootTimer::new()?)))
    }
}

impl Timer for SlowTimer {
    fn sleep_until(&mut self, deadline: BootTime) -> BoxFuture<'_, ()> {
        let deadline = self.0 + deadline.saturating_since(self.0) * SLOWNESS;
        Box::pin(self.1.sleep_until(deadline))
    }
}

#[derive(Deserialize)]
struct Request {
    id: u64,
    f: String,
    #[serde(default)]
    endpoints: String,
    ca: Option<String>,
    token_file: Option<String>,
    proxy: Option<String>,
    certificate: Option<String>,
    key: Option<String>,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    path_prefix: Option<String>,
    request_timeout_ms: Option<u64>,
    #[serde(default)]
    name: String,
    #[serde(default)]
    and: Vec<String>,
    one_of: Option<Vec<String>>,
    owner: Option<Owner>,
    #[serde(default)]
    metadata: Metadata,
    value: Option<LockValue>,
    token: Option<FencingToken>,
    #[serde(default)]
    ttl_ms: u64,
    timeout_ms: Option<u64>,
    #[serde(default)]
    how: String,
    /// The whole request, for functions with fields of their own.
    #[serde(skip)]
    line: String,
}

type Answer = Result<Value, (&'static str, String)>;

fn usage(why: &str) -> (&'static str, String) {
    ("usage", why.to_owned())
}

/// Reads a function's own fields.
fn arguments<T: DeserializeOwned>(request: &Request) -> Result<T, (&'static str, String)> {
    serde_json::from_str(&request.line).map_err(|error| usage(&error.to_string()))
}

fn lock_name(request: &Request) -> Result<LockName, (&'static str, String)> {
    LockName::new(&request.name).map_err(|error| usage(&error.to_string()))
}

fn kind(error: &Error) -> &'static str {
    match error {
        Error::Refused { problem } => match problem.code {
            ErrorCode::LockHeld | ErrorCode::WaitTimeout => "held",
            ErrorCode::RunFailed => "run_failed",
            _ => "refused",
        },
        Error::Unavailable { .. } | Error::Unknown { .. } => "unavailable",
        Error::Lost(_) | Error::LostBeforeUse(_) => "lost",
        _ => "usage",
    }
}

fn failed(error: &Error) -> (&'static str, String) {
    (kind(error), error.to_string())
}

struct Held {
    guard: LockGuard,
    reporter: JoinHandle<()>,
    /// With the bug `believes-late-answers`: the time until which the program wrongly believes that it holds the lock.
    believed: Arc<Mutex<Option<BootTime>>>,
}

#[derive(Default)]
struct User {
    bug: String,
    client: Mutex<Option<Client>>,
    held: Mutex<Option<Held>>,
    taken: Mutex<Vec<LockGuard>>,
    election: Arc<election::Election>,
    /// Interrupts the request for a lock that is under way.
    interrupt: Mutex<CancellationToken>,
}

impl User {
    async fn answer(&self, request: &Request) -> Answer {
        match &*request.f {
            "open" => self.open(request).map_err(|error| failed(&error)),
            "lock" => self.lock(request).await,
            "once" => once(&self.client()?, &arguments(request)?).await,
            "lead" => {
                let id = Owner::new("candidate").map_err(|error| usage(&error.to_string()))?;
                let candidate = self.client()?.election(lock_name(request)?).candidate(id);
                let candidate = candidate.ttl(Duration::from_millis(request.ttl_ms));
                let stop = self.interrupt.lock().clone();
                tokio::spawn(Arc::clone(&self.election).lead(candidate, stop));
                Ok(json!({}))
            }
            "election" => Ok(self.election.state()),
            "end_work" => {
                self.election.end_work(request.how == "drops");
                Ok(json!({}))
            }
            "check" => match &*self.held.lock() {
                Some(held) => {
                    let believed = *held.believed.lock();
                    match held.guard.check() {
                        Err(loss) if believed.is_none_or(BootTime::is_reached) => {
                            Err(("lost", loss.to_string()))
                        }
                        _ => Ok(json!({"token": held.guard.token_unchecked()})),
                    }
                }
                None => Err(usage("there is no lock")),
            },
            "unlock" => {
                let taken = self.held.lock().take();
                let held = taken.ok_or_else(|| usage("there is no lock"))?;
                held.reporter.abort();
                let released = held.guard.release().await;
                released.map_err(|error| failed(&error))?;
                Ok(json!({}))
            }
            "cancel" => {
                self.interrupt.lock().cancel();
                Ok(json!({}))
            }
            "set_value" => {
                let held = self.held.lock().take();
                let held = held.ok_or_else(|| usage("there is no lock"))?;
                let set = held.guard.set_value(request.value.clone()).await;
                *self.held.lock() = Some(held);
                set.map(|()| json!({})).map_err(|error| failed(&error))
            }
            "fence" => {
                let token = request.token.ok_or_else(|| usage("there is no token"))?;
                let answer = self.client()?.fence(&lock_name(request)?, token).await;
                Ok(json!({"verdict": answer.map_err(|error| failed(&error))?.verdict}))
            }
            "holders" => {
                let view = self.client()?.lock_view(&lock_name(request)?).await;
                let holders = view.map_err(|error| failed(&error))?.lock.holders;
                Ok(json!({"tokens": holders.iter().map(|it| it.token).collect::<Vec<_>>()}))
            }
            "count_held" => {
                let taken = self.taken.lock();
                Ok(json!({"held": taken.iter().filter(|it| it.is_held()).count()}))
            }
            "tasks" => {
                let tasks = arguments(request)?;
                Ok(outages::run_tasks(self.client()?, tasks).await)
            }
            "take" => {
                let (taken, answer) = outages::take(&self.client()?, &arguments(request)?).await;
                self.taken.lock().extend(taken);
                Ok(answer)
            }
            "give_back" => {
                let taken = std::mem::take(&mut *self.taken.lock());
                Ok(outages::give_back(taken).await)
            }
            other => Err(usage(&format!("unknown request {other}"))),
        }
    }

    fn client(&self) -> Result<Client, (&'static str, String)> {
        let client = self.client.lock().clone();
        client.ok_or_else(|| usage("open comes first"))
    }

    fn open(&self, request: &Request) -> Result<Value, Error> {
        let mut builder = Client::builder();
        if !request.endpoints.is_empty() {
            builder = builder.endpoints([&request.endpoints]);
        }
        if let Some(file) = &request.token_file {
            builder = builder.bearer_token_file(file);
        }
        let read = |file| std::fs::read(file).map_err(|error| Error::SetUp(error.to_string()));
        if let Some(file) = &request.ca {
            builder = builder.certificate_authorities_file(file);
        }
        if let Some(url) = &request.proxy {
            builder = builder.proxy(url);
        }
        if let Some(file) = &request.certificate {
            let key = request.key.as_ref().unwrap_or(file);
            builder = builder.client_certificate(read(file)?, read(key)?);
        }
        for (name, value) in &request.headers {
            builder = builder.header(name, value);
        }
        if let Some(prefix) = &request.path_prefix {
            builder = builder.path_prefix(prefix);
        }
        if let Some(ms) = request.request_timeout_ms {
            builder = builder.request_timeout(Duration::from_millis(ms));
        }
        if self.bug == "renews-too-late" {
            builder = builder.clock(SlowClock(BootTime::now()));
        }
        *self.client.lock() = Some(builder.build()?);
        Ok(json!({}))
    }

    async fn lock(&self, request: &Request) -> Answer {
        let client = self.client()?;
        if let Some(held) = self.held.lock().take_if(|held| !held.guard.is_held()) {
            held.reporter.abort();
        }
        if self.held.lock().is_some() {
            return Err(usage("there is a lock already"));
        }
        let interrupt = CancellationToken::new();
        *self.interrupt.lock() = interrupt.clone();
        let ttl = Duration::from_millis(request.ttl_ms);
        let mut wanted = match &request.one_of {
            Some(names) => client.lock_one_of(names),
            None => client.lock(&request.name),
        };
        for name in &request.and {
            wanted = wanted.and(name);
        }
        if let Some(owner) = &request.owner {
            wanted = wanted.owner(owner.clone());
        }
        if let Some(value) = &request.value {
            wanted = wanted.value(value.clone());
        }
        let wanted = wanted.ttl(ttl).metadata(request.metadata.clone());
        // The default stop time is too long for a short TTL.
        let wanted = wanted.stop_time((ttl / 8).min(Duration::from_secs(1)));
        // Nobody waits for longer than an hour.
        let wait = Duration::from_millis(request.timeout_ms.unwrap_or(3_600_000));
        let mut acquire = Box::pin(wanted.wait(wait).acquire());
        let guard = tokio::select! {
            taken = &mut acquire => taken.map_err(|error| failed(&error))?,
            () = interrupt.cancelled() => {
                if self.bug == "forgets-to-cancel" {
                    tokio::spawn(async {
                        let _guard = acquire.await;
                        std::future::pending::<()>().await;
                    });
                }
                return Err(("cancelled", "interrupted".to_owned()));
            }
        };
        let token = guard.token_unchecked();
        let believed = Arc::default();
        let reporter = tokio::spawn(report(guard.watch(), json!(token), {
            let believes = self.bug == "believes-late-answers";
            believes.then(|| (ttl, Arc::clone(&believed)))
        }));
        *self.held.lock() = Some(Held {
            guard,
            reporter,
            believed,
        });
        Ok(json!({"token": token}))
    }
}

#[derive(Deserialize)]
struct Job {
    name: String,
    run: String,
    ttl_ms: u64,
    timeout_ms: u64,
    max_attempts: Option<u32>,
    #[serde(default)]
    retry_failed: bool,
    next_due_unix_ms: Option<u64>,
    #[serde(default)]
    fails: bool,
    #[serde(default)]
    stops: bool,
}

async fn once(client: &Client, job: &Job) -> Answer {
    let mut request = client.lock(&job.name).once(&job.run);
    request = request
        .ttl(Duration::from_millis(job.ttl_ms))
        .wait(Duration::from_millis(job.timeout_ms));
    if let Some(attempts) = job.max_attempts {
        request = request.max_attempts(attempts);
    }
    if let Some(unix_ms) = job.next_due_unix_ms {
        request = request.next_due(std::time::UNIX_EPOCH + Duration::from_millis(unix_ms));
    }
    if job.retry_failed {
        request = request.retry_failed();
    }
    let guard = match request.acquire().await {
        Err(error) if error.is_run_done() => return Ok(json!({"ran": false})),
        acquired => acquired.map_err(|error| failed(&error))?,
    };
    let attempt = guard
        .attempt()
        .cloned()
        .ok_or_else(|| usage("there is no attempt"))?;
    if job.stops {
        // In Rust, work is stopped by dropping its future, and with it the guard.
        return Err(("cancelled", "the work was stopped".to_owned()));
    }
    let result = if job.fails {
        JobResult::Failed
    } else {
        JobResult::Succeeded
    };
    guard
        .finish(result, None)
        .await
        .map_err(|error| failed(&error))?;
    if job.fails {
        return Err(("work", "the work has failed".to_owned()));
    }
    Ok(json!({"ran": true, "attempt": attempt.number, "previous": attempt.previous}))
}

/// Reports the loss of a lock. With `bug`, it wrongly counts the TTL from the arrival of each renewal's answer.
async fn report(
    mut hold: lock_client::HoldWatch,
    token: Value,
    bug: Option<(Duration, Arc<Mutex<Option<BootTime>>>)>,
) {
    loop {
        match (hold.next().await, &bug) {
            (HoldState::Held { .. }, None) => {}
            (HoldState::Held { .. }, Some((ttl, believed))) => {
                *believed.lock() = Some(BootTime::now() + *ttl);
            }
            (HoldState::Lost(loss), bug) => {
                if let Some((_, believed)) = bug {
                    let left = believed.lock().map(BootTime::remaining);
                    tokio::time::sleep(left.unwrap_or_default()).await;
                }
                println!(
                    "{}",
                    json!({"event": "lost", "token": token, "message": loss.to_string()})
                );
                return;
            }
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn StdError>> {
    let bug = std::env::var("PLANTED_BUG").unwrap_or_default();
    let user = Arc::new(User {
        bug,
        ..User::default()
    });
    let mut answers = JoinSet::new();
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        let mut request: Request = serde_json::from_str(&line)?;
        request.line = line;
        let user = Arc::clone(&user);
        answers.spawn(async move {
            let line = match user.answer(&request).await {
                Ok(ok) => json!({"id": request.id, "ok": ok}),
                Err((error, message)) => {
                    json!({"id": request.id, "error": error, "message": message})
                }
            };
            println!("{line}");
        });
    }
    user.interrupt.lock().cancel();
    answers.join_all().await;
    drop(user.held.lock().take());
    let client = user.client.lock().clone();
    if let Some(client) = client {
        client.settle(SETTLE_LIMIT).await;
    }
    Ok(())
}
