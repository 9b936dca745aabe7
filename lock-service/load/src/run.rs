//! Runs clients that do one operation after another, and records their latencies and errors.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use futures::{TryStreamExt, stream};
use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval_at, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use crate::Latencies;

const ERROR_PAUSE: Duration = Duration::from_millis(100);
/// How long running operations may continue after the measurement has ended. Then they are cancelled.
const GRACE_PERIOD: Duration = Duration::from_secs(2);
/// How long a client may take to release what it holds.
const CLEAN_UP_LIMIT: Duration = Duration::from_secs(10);
/// How many clients prepare at the same time.
const MAX_PREPARING: usize = 256;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// One client of the measured service.
pub trait Client: Send + 'static {
    /// Names the steps of one operation, in order.
    fn steps(&self) -> &'static [&'static str];

    /// Connects, and creates what the operations need. Called at the start, and again after a failed operation.
    fn prepare(&mut self) -> impl Future<Output = io::Result<()>> + Send;

    /// Does one step. The future may be dropped at any point. Returns the time from which the latency of the step
    /// counts. This time is `due`, unless the client knows a more exact start.
    fn step(
        &mut self,
        step: usize,
        due: Instant,
    ) -> impl Future<Output = io::Result<Instant>> + Send;

    /// Releases everything that the client may hold, also after a failed or dropped step.
    fn clean_up(&mut self) -> impl Future<Output = io::Result<()>> + Send;
}

/// How much load, and for how long.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// How long the load runs before the measurement begins.
    pub warm_up: Duration,
    /// How long to measure.
    pub duration: Duration,
    /// Operations per second, of all clients together. The latency of a late operation counts from the time when it was
    /// due. So a stall of the service shows in all operations that it delayed. If `None`, each client begins an
    /// operation as soon as its previous operation has ended.
    pub rate: Option<f64>,
}

/// What happened since the last report.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    /// The time since the load began.
    pub elapsed: Duration,
    /// Operations in the last second.
    pub operations: u64,
}

/// What the clients noticed. Only operations that ended within the measured time count.
#[derive(Clone, Debug, Default)]
pub struct Measured {
    /// How long the measurement took. This is less than planned if the measurement was interrupted.
    pub elapsed: Duration,
    /// The latencies of each step, and of whole operations if they have several steps.
    pub steps: Vec<(&'static str, Latencies)>,
    /// The number of failed operations.
    pub errors: u64,
    /// The error of the first failed operation.
    pub error: Option<String>,
    /// The number of clients that could not release what they held. Their locks become free when their leases expire.
    pub not_cleaned_up: u64,
    /// The share of the measured time in which the thread that runs all clients used the CPU.
    pub busy: f64,
}

impl Measured {
    /// How many operations ended.
    pub fn operations(&self) -> u64 {
        self.steps.last().map_or(0, |(_, whole)| whole.count())
    }

    /// Operations per second.
    pub fn per_second(&self) -> f64 {
        self.operations() as f64 / self.elapsed.as_secs_f64().max(f64::MIN_POSITIVE)
    }
}

struct Shared {
    plan: Plan,
    clients: usize,
    /// Tells the clients to begin no further operation.
    over: AtomicBool,
    record: Mutex<Record>,
}

#[derive(Default)]
struct Record {
    measuring: bool,
    /// The number of finished operations, including the operations of the warm-up.
    operations: u64,
    measured: Measured,
}

/// Puts load on a service until the plan is done or `interrupt` returns. Then the clients clean up.
///
/// Call this function on a runtime with one thread, because [`Measured::busy`] measures only the current thread. If a
/// client cannot prepare, all clients clean up, and the function returns the error of that client.
pub async fn run<C: Client>(
    mut clients: Vec<C>,
    plan: Plan,
    interrupt: impl Future<Output = ()>,
    mut report: impl FnMut(Progress),
) -> io::Result<Measured> {
    // Create one record of latencies for each step of an operation, and one record for the whole cycle.
    let names = clients.first().map_or(&[][..], Client::steps);
    let mut steps: Vec<_> = names
        .iter()
        .map(|name| (*name, Latencies::default()))
        .collect();
    if steps.len() > 1 {
        steps.push(("cycle", Latencies::default()));
    }
    let mut interrupt = std::pin::pin!(interrupt);
    // Prepare the clients, a few at a time. If one of them fails, no load begins.
    let preparing = stream::iter(clients.iter_mut().map(Ok));
    let prepared = tokio::select! {
        prepared = preparing.try_for_each_concurrent(MAX_PREPARING, Client::prepare) => prepared,
        () = &mut interrupt => Err(io::ErrorKind::Interrupted.into()),
    };
    if let Err(error) = prepared {
        join_all(clients.iter_mut().map(clean_up)).await;
        return Err(error);
    }

    let shared = Arc::new(Shared {
        plan,
        clients: clients.len(),
        over: AtomicBool::new(false),
        record: Mutex::new(Record {
            measured: Measured {
                steps,
                ..Measured::default()
            },
            ..Record::default()
        }),
    });
    // Start all clients. Each of them does operations until `over` is set.
    let give_up = CancellationToken::new();
    let began = Instant::now();
    let mut tasks = JoinSet::new();
    for (number, client) in clients.into_iter().enumerate() {
        tasks.spawn(run_client(
            client,
            number,
            began,
            shared.clone(),
            give_up.clone(),
        ));
    }

    // Wait until the measurement is over, and report the progress meanwhile. The measurement begins after the warm-up.
    let mut start = None;
    let mut begin = std::pin::pin!(sleep_until(began + plan.warm_up));
    let mut end = std::pin::pin!(sleep_until(began + plan.warm_up + plan.duration));
    let mut reports = interval_at(began + PROGRESS_INTERVAL, PROGRESS_INTERVAL);
    let mut reported = 0;
    loop {
        tokio::select! {
            biased;
            () = &mut interrupt => break,
            () = &mut begin, if start.is_none() => {
                shared.record.lock().measuring = true;
                start = Some((Instant::now(), thread_time()));
            }
            () = &mut end => break,
            _ = reports.tick() => {
                let operations = shared.record.lock().operations;
                report(Progress { elapsed: began.elapsed(), operations: operations - reported });
                reported = operations;
            }
        }
    }
    // Take the results before the clients have stopped, so that their last operations do not count.
    shared.over.store(true, Ordering::Relaxed);
    let mut measured = {
        let mut record = shared.record.lock();
        record.measuring = false;
        std::mem::take(&mut record.measured)
    };
    if let Some((at, thread)) = start {
        measured.elapsed = at.elapsed();
        measured.busy = (thread_time() - thread).as_secs_f64() / measured.elapsed.as_secs_f64();
    }

    // Wait until the clients have finished and cleaned up. Cancel the operations that take too long.
    let mut failed = 0;
    let mut join = async |tasks: &mut JoinSet<bool>| {
        while let Some(cleaned_up) = tasks.join_next().await {
            failed += u64::from(!cleaned_up.unwrap_or(false));
        }
    };
    if timeout(GRACE_PERIOD, join(&mut tasks)).await.is_err() {
        give_up.cancel();
        join(&mut tasks).await;
    }
    measured.not_cleaned_up = failed;
    Ok(measured)
}

async fn clean_up(client: &mut impl Client) -> bool {
    matches!(timeout(CLEAN_UP_LIMIT, client.clean_up()).await, Ok(Ok(())))
}

/// Runs one client until the load ends. Returns whether the client has released everything.
async fn run_client(
    mut client: impl Client,
    number: usize,
    began: Instant,
    shared: Arc<Shared>,
    give_up: CancellationToken,
) -> bool {
    let operating = run_operations(&mut client, number, began, &shared);
    give_up.run_until_cancelled(operating).await;
    clean_up(&mut client).await
}

async fn run_operations(client: &mut impl Client, number: usize, began: Instant, shared: &Shared) {
    // The clients take turns, so that operations are due at regular intervals.
    let interval = |rate: f64| Duration::from_secs_f64(shared.clients as f64 / rate);
    let first = |rate: f64| Duration::from_secs_f64(number as f64 / rate);
    let mut next = shared.plan.rate.map(|rate| began + first(rate));
    while !shared.over.load(Ordering::Relaxed) {
        let due = match (next, shared.plan.rate) {
            (Some(due), Some(rate)) => {
                sleep_until(due).await;
                next = Some(due + interval(rate));
                due
            }
            _ => Instant::now(),
        };
        if let Err(error) = run_operation(client, due, shared).await {
            {
                let mut record = shared.record.lock();
                if record.measuring {
                    record.measured.errors += 1;
                    record.measured.error.get_or_insert(error.to_string());
                }
            }
            sleep(ERROR_PAUSE).await;
            // Errors are ignored here, because the next operation then fails too.
            let _ = clean_up(client).await;
            let _ = client.prepare().await;
        }
    }
}

async fn run_operation(client: &mut impl Client, due: Instant, shared: &Shared) -> io::Result<()> {
    let mut from = due;
    let steps = client.steps().len();
    for step in 0..steps {
        let counted_from = client.step(step, from).await?;
        let now = Instant::now();
        let mut record = shared.record.lock();
        if record.measuring {
            record.measured.steps[step].1.add(now - counted_from);
        }
        if step + 1 == steps {
            record.operations += 1;
            if record.measuring && steps > 1 {
                record.measured.steps[steps].1.add(now - due);
            }
        }
        from = now;
    }
    Ok(())
}

fn thread_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::pending;
    use std::sync::atomic::AtomicUsize;

    /// A service that stalls from 1 s to 2 s after the load began.
    struct Stalling {
        began: Option<Instant>,
        held: Arc<AtomicUsize>,
    }

    impl Client for Stalling {
        fn steps(&self) -> &'static [&'static str] {
            &["read"]
        }

        async fn prepare(&mut self) -> io::Result<()> {
            self.held.fetch_add(1, Ordering::SeqCst);
            Ok(())
        }

        async fn step(&mut self, _: usize, due: Instant) -> io::Result<Instant> {
            let began = *self.began.get_or_insert_with(Instant::now);
            let stall = began + Duration::from_secs(1);
            if Instant::now() >= stall {
                sleep_until(stall + Duration::from_secs(1)).await;
            }
            sleep(Duration::from_millis(1)).await;
            Ok(due)
        }

        async fn clean_up(&mut self) -> io::Result<()> {
            self.held.fetch_sub(1, Ordering::SeqCst);
            Ok(())
        }
    }

    async fn measure(rate: Option<f64>, interrupt: impl Future<Output = ()>) -> Measured {
        let held = Arc::new(AtomicUsize::new(0));
        let client = |_| Stalling {
            began: None,
            held: held.clone(),
        };
        let plan = Plan {
            warm_up: Duration::from_millis(100),
            duration: Duration::from_secs(10),
            rate,
        };
        let clients = (0..2).map(client).collect();
        let measured = run(clients, plan, interrupt, |_| ()).await.unwrap();
        assert_eq!(held.load(Ordering::SeqCst), 0, "all clients clean up");
        assert_eq!(measured.not_cleaned_up, 0);
        measured
    }

    #[tokio::test(start_paused = true)]
    async fn open_loop_counts_operations_delayed_by_a_stall() {
        let open = measure(Some(100.0), pending()).await;
        // A tenth of the operations were due during the stall. On average, they waited for half of the stall.
        let (_, latencies) = &open.steps[0];
        assert!((995..=1_001).contains(&open.operations()), "{open:?}");
        assert!(latencies.quantile(0.95) > Duration::from_millis(400));
        let closed = measure(None, pending()).await;
        assert!(closed.steps[0].1.quantile(0.95) < Duration::from_millis(5));
    }

    #[tokio::test(start_paused = true)]
    async fn interrupted_run_reports_what_it_measured() {
        let measured = measure(Some(100.0), sleep(Duration::from_millis(600))).await;
        assert_eq!(measured.elapsed, Duration::from_millis(500));
        assert!((48..=52).contains(&measured.operations()));
    }

    #[tokio::test(start_paused = true)]
    async fn run_gives_up_a_step_that_never_ends() {
        struct Stuck;
        impl Client for Stuck {
            fn steps(&self) -> &'static [&'static str] {
                &["acquire", "release"]
            }
            async fn prepare(&mut self) -> io::Result<()> {
                Ok(())
            }
            async fn step(&mut self, _: usize, _: Instant) -> io::Result<Instant> {
                pending().await
            }
            async fn clean_up(&mut self) -> io::Result<()> {
                Err(io::ErrorKind::TimedOut.into())
            }
        }
        let plan = Plan {
            warm_up: Duration::ZERO,
            duration: Duration::from_secs(1),
            rate: None,
        };
        let measured = run(vec![Stuck], plan, pending(), |_| ()).await.unwrap();
        assert_eq!((measured.operations(), measured.not_cleaned_up), (0, 1));
    }
}
