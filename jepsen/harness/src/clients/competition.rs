//! Lets the programs compete for a few locks. Each holder reads and writes a resource that its lock protects.

use std::cell::Cell;
use std::time::Duration;

use futures::future::{join, join_all};
use jepsen_checker::Value;
use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::program::{Answer, CHECK_INTERVAL, ClientProgram, REPORT_LIMIT};
use super::{Ended, Result};
use crate::history::{Completion, Invocation, Recorder, map, number};
use crate::workload::Resources;

/// Short, so that leases expire in a short run.
pub(super) const TTL: Duration = Duration::from_secs(2);
/// The TTL of the leases at the end of a run. It is long, so that a lease that a program fails to end is still there
/// when the harness looks for such leases.
const LONG_TTL: Duration = Duration::from_secs(60);

pub(super) struct Competition {
    pub(super) programs: Vec<ClientProgram>,
    pub(super) recorder: Recorder,
    resources: Resources,
    pub(super) is_over: Cell<bool>,
}

struct Held<'u> {
    program: &'u ClientProgram,
    lock: String,
    /// `None` for a lock of the Redis port.
    token: Option<u64>,
    /// The process number under which the history records this hold.
    process: u64,
}

/// The fields that name the holder. Without a fencing token, only a lease tells one hold of a program from the next.
fn holder_fields(program: &ClientProgram, process: u64, token: Option<u64>) -> Value {
    let owner = ("owner", Value::text(program.name.as_str()));
    let lease = Value::text(&format!("{}-{process}", program.name));
    let lease = program.nature.uses_redis.then_some(("lease", lease));
    let token = token.map(|token| ("token", number(token)));
    map([owner].into_iter().chain(lease).chain(token))
}

fn random_duration(rng: &mut StdRng, least: u64, most: u64) -> Duration {
    Duration::from_millis(rng.random_range(least..most))
}

impl Competition {
    pub(super) fn new(programs: Vec<ClientProgram>, recorder: Recorder) -> Self {
        Competition {
            programs,
            recorder,
            resources: Resources::default(),
            is_over: Cell::new(false),
        }
    }

    /// Acquires locks with one program until the run is over.
    pub(super) async fn compete(&self, program: &ClientProgram, mut rng: StdRng) -> Result {
        let locks = (self.programs.len() / 2).max(1);
        while !self.is_over.get() {
            let lock = format!("lock-{}", rng.random_range(0..locks));
            let wait = [Some(0), Some(3_000), None][rng.random_range(0..3)];
            let cancel_after = match wait {
                None => Some(random_duration(&mut rng, 1_000, 6_000)),
                Some(_) if rng.random_bool(0.3) => Some(random_duration(&mut rng, 0, 1_000)),
                Some(_) => None,
            };
            if let Some(held) = self.acquire(program, lock, TTL, wait, cancel_after).await? {
                program.holds.set(true);
                let used = self.use_lock(&held, &mut rng).await;
                program.holds.set(false);
                used?;
            }
            sleep(random_duration(&mut rng, 0, 100)).await;
        }
        Ok(())
    }

    /// Records an operation of a program. The inner result is the fencing token, if any, or the kind of the error.
    async fn call(
        &self,
        process: u64,
        invocation: Invocation,
        answer: impl Future<Output = Result<Answer>>,
    ) -> Result<std::result::Result<Option<u64>, String>> {
        self.recorder.invoke(process, None, &invocation);
        let answer = answer.await?;
        let token = answer.map(|ok| ok["token"].as_u64());
        let completion = match &token {
            Ok(token) => Completion::ok(map(token.map(|token| ("token", number(token))))),
            Err((kind, _)) if matches!(&**kind, "held" | "lost") => {
                Completion::failed(Value::text(kind.as_str()))
            }
            Err((kind, message)) => Completion::unknown(&format!("{kind}: {message}")),
        };
        self.recorder.complete(process, &invocation, completion);
        Ok(token.map_err(|(kind, _)| kind))
    }

    /// Requests a lock. With `cancel_after`, cancels the request if it is not answered by then.
    async fn acquire<'u>(
        &self,
        program: &'u ClientProgram,
        lock: String,
        ttl: Duration,
        wait_ms: Option<u64>,
        cancel_after: Option<Duration>,
    ) -> Result<Option<Held<'u>>> {
        let process = self.recorder.new_process();
        let mut request = json!({"name": lock, "ttl_ms": ttl.as_millis()});
        if let Some(wait_ms) = wait_ms {
            request["timeout_ms"] = json!(wait_ms);
        }
        let owner = holder_fields(program, process, None);
        let invocation = Invocation::new("acquire", Some(&lock), owner);
        let answer = async {
            let mut answer = std::pin::pin!(program.call("lock", request));
            if let Some(after) = cancel_after {
                if let Ok(answer) = timeout(after, &mut answer).await {
                    return answer;
                }
                let (cancelled, answer) = join(program.call("cancel", json!({})), answer).await;
                cancelled?.map_err(|(_, why)| Ended::Violation(format!("cancel failed: {why}")))?;
                return answer;
            }
            answer.await
        };
        match self.call(process, invocation, answer).await? {
            Ok(token) if token.is_some() != program.nature.uses_redis => Ok(Some(Held {
                program,
                lock,
                token,
                process,
            })),
            Ok(token) => Err(Ended::Violation(format!(
                "{} got the fencing token {token:?}",
                program.name
            ))),
            Err(_) => Ok(None),
        }
    }

    /// Holds a lock for a while, often for longer than the TTL, and writes to the resource that the lock protects.
    async fn use_lock(&self, held: &Held<'_>, rng: &mut StdRng) -> Result {
        let (least, most) = if rng.random_bool(0.25) {
            (2_500, 4_000)
        } else {
            (0, 300)
        };
        let until = Instant::now() + random_duration(rng, least, most);
        let by = (&self.recorder, held.process);
        let token = held.token;
        // Without a fencing token, nothing protects the resource from a paused holder.
        let read = token.map(|_| self.resources.read(by, &held.lock, token));
        loop {
            if !self.check(held).await? {
                return Ok(());
            }
            if (Instant::now() >= until || self.is_over.get()) && !held.program.must_keep.get() {
                // From here on, faults that need a holder must choose another program.
                held.program.holds.set(false);
                break;
            }
            sleep(CHECK_INTERVAL).await;
        }
        if let Some(Ok(saw)) = read {
            let new_value = i64::try_from(self.recorder.now_ns()).unwrap_or(i64::MAX);
            // The history tells whether the resource accepted the fencing token.
            let values = (saw, new_value);
            let _ = self.resources.write(by, &held.lock, token, values);
        }
        self.release(held).await
    }

    async fn release(&self, held: &Held<'_>) -> Result {
        let fields = holder_fields(held.program, held.process, held.token);
        let release = Invocation::new("release", Some(&held.lock), fields);
        let unlock = held.program.call("unlock", json!({}));
        // Whatever the outcome of the release is, the program no longer uses the lock.
        self.call(held.process, release, unlock).await.map(drop)
    }

    /// Asks a program whether it still holds its lock. If not, the program must send the event `lost` exactly once.
    async fn check(&self, held: &Held<'_>) -> Result<bool> {
        let (program, token) = (held.program, held.token);
        let value = map(token.map(|token| ("token", number(token))));
        let check = Invocation::new("check", Some(&held.lock), value);
        let answer = program.call("check", json!({}));
        let answer = self.call(held.process, check, answer).await?;
        let Some(token) = token else {
            return Ok(answer.is_ok());
        };
        match answer {
            Ok(Some(answered)) if answered == token => {
                if program.count_loss_reports(token) == 0 {
                    return Ok(true);
                }
                // The lock was lost right after the answer.
            }
            Ok(other) => {
                let name = &program.name;
                let why = format!("{name} has the token {other:?} instead of {token}");
                return Err(Ended::Violation(why));
            }
            Err(_) => {}
        }
        program.wait_for_loss_report(token).await;
        match program.count_loss_reports(token) {
            1 => Ok(false),
            reports => Err(Ended::Violation(format!(
                "{} knows that it lost {} with token {token}, and reported that {reports} times, not once, within \
                 {REPORT_LIMIT:?}",
                program.name, held.lock
            ))),
        }
    }

    /// Tests that programs clean up their leases. First, requests for a held lock time out or are cancelled. Next, requests
    /// for free locks are cancelled while `hold_back` delays the answers. Then all programs end, one of them with a lock.
    pub(super) async fn end_programs(self, hold_back: impl Fn(bool)) -> Result {
        let Some((first, others)) = self.programs.split_first() else {
            return Ok(());
        };
        let soon = Some(Duration::from_millis(500));
        let held = self.acquire(first, "end".to_owned(), LONG_TTL, Some(10_000), None);
        if held.await?.is_none() {
            let why = format!("{} could not take a free lock", first.name);
            return Err(Ended::Violation(why));
        }
        let wait = others.iter().enumerate().map(|(number, program)| {
            let (wait, cancel) = [(None, soon), (Some(500), None)][number % 2];
            self.acquire(program, "end".to_owned(), LONG_TTL, wait, cancel)
        });
        for taken in join_all(wait).await {
            if taken?.is_some() {
                return Err(Ended::Violation("a lock that is held was taken".to_owned()));
            }
        }
        hold_back(true);
        let interrupted = others
            .iter()
            .filter(|program| !program.nature.uses_redis)
            .map(|program| {
                let lock = format!("end-{}", program.name);
                self.acquire(program, lock, LONG_TTL, None, soon)
            });
        // A client tries to clean up only for a limited time. This delay must fit into that time.
        let deliver = async {
            sleep(Duration::from_millis(800)).await;
            hold_back(false);
        };
        let (interrupted, ()) = join(join_all(interrupted), deliver).await;
        for taken in interrupted {
            taken?;
        }
        let ended = join_all(self.programs.into_iter().map(ClientProgram::end)).await;
        ended.into_iter().collect()
    }
}
