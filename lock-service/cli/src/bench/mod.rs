//! `palisade bench`: puts load on a cluster and shows what its clients notice.

mod client;
mod watch;

use std::io::{self, IsTerminal};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use lock_client::{Client, LockName};
use lock_load::plot::{Chart, Panel, Point, Series, number};
use lock_load::{Client as _, Latencies, Measured, Plan, Progress, Quantiles};
use rustix::process::{Resource, getrlimit, setrlimit};
use serde::Serialize;
use tokio::time::Instant;

use crate::arguments::{BenchArguments, BenchMode};
use crate::connection::Connection;
use crate::exit::{self, Failure, Outcome};
use crate::output::Output;
use crate::signals::{self, Signals};
use client::{LockClient, Node, Task};

/// Leases live for this much longer than the measurement needs.
const TTL_RESERVE: Duration = Duration::from_secs(60);
/// Files that are open beside the clients' connections.
const OTHER_FILES: u64 = 64;
/// From this share of a CPU core on, the clients may be slower than the cluster.
const BUSY: f64 = 0.8;
/// A cluster that does less than this share of the requested rate does not keep up.
const KEPT_UP: f64 = 0.95;

#[derive(Debug, Serialize)]
struct Results {
    mode: String,
    runs: Vec<Run>,
}

/// What one number of clients noticed.
#[derive(Debug, Serialize)]
struct Run {
    clients: u32,
    /// Operations a second that were asked for.
    rate: Option<f64>,
    seconds: f64,
    /// Each step of an operation, and last the whole operation.
    operations: Vec<Operation>,
    errors: u64,
    error: Option<String>,
    /// The share of one CPU core that the clients used.
    clients_busy: f64,
}

#[derive(Debug, Serialize)]
struct Operation {
    name: &'static str,
    count: u64,
    per_second: f64,
    #[serde(flatten)]
    quantiles: Quantiles,
}

pub(crate) async fn run(
    connection: &Connection,
    arguments: &BenchArguments,
    output: Output,
) -> Outcome {
    let bench = Bench::new(connection, arguments).map_err(Failure::usage)?;
    let mut signals = Signals::catch(&signals::STOP)?;
    let mut received = None;
    let mut results = Results {
        mode: format!("{:?}", arguments.mode).to_lowercase(),
        runs: Vec::new(),
    };
    for clients in &arguments.clients {
        let interrupt = async { received = Some(signals.next().await) };
        match bench.measure(*clients, interrupt).await {
            Ok(measured) => results.runs.push(Run::new(*clients, arguments, &measured)),
            Err(_) if received.is_some() => {}
            Err(error) => return Err(Failure::new(exit::UNAVAILABLE, error)),
        }
        if received.is_some() {
            break;
        }
    }
    if let Some(path) = &arguments.plot {
        draw(&results, path).map_err(Failure::cannot_write(path))?;
    }
    let shown = output.show(&results, |results| table(results, output));
    let shown = shown.unwrap_or_else(Failure::report);
    for run in &results.runs {
        run.comment();
    }
    Ok(match received {
        Some(signal) => ExitCode::from(exit::status_by_signal(signal)),
        None if results.runs.iter().any(Run::is_empty) => ExitCode::from(exit::UNAVAILABLE),
        None => shown,
    })
}

struct Bench<'a> {
    arguments: &'a BenchArguments,
    nodes: Arc<[Node]>,
    /// One for each node, for watchers.
    clients: Vec<Client>,
    /// What the names of this run's locks begin with.
    prefix: String,
}

impl<'a> Bench<'a> {
    fn new(connection: &Connection, arguments: &'a BenchArguments) -> Result<Self, String> {
        let clients = arguments.clients.iter().max().copied().unwrap_or(1);
        allow_files(u64::from(clients) + OTHER_FILES)?;
        let endpoints = connection.endpoints.iter();
        let clients = endpoints.map(|one| connection.client_of(std::slice::from_ref(one)));
        Ok(Self {
            arguments,
            nodes: Node::all(connection)?,
            clients: clients.collect::<Result<_, _>>()?,
            // Locks of an earlier run may still be held, if it was killed.
            prefix: format!("{}{:08x}/", arguments.prefix, rand::random::<u32>()),
        })
    }

    fn client(&self, number: usize, mode: BenchMode, lock: String) -> LockClient {
        let arguments = self.arguments;
        let task = Task {
            mode,
            lock,
            keep_lease: arguments.keep_lease,
            ttl: arguments.warm_up + arguments.duration + TTL_RESERVE,
            batch: arguments.batch,
        };
        LockClient::new(Arc::clone(&self.nodes), number, task)
    }

    async fn measure(
        &self,
        clients: u32,
        interrupt: impl Future<Output = ()>,
    ) -> io::Result<Measured> {
        let arguments = self.arguments;
        self.try_once().await?;
        let plan = Plan {
            warm_up: arguments.warm_up,
            duration: arguments.duration,
            rate: arguments.rate,
        };
        let is_terminal = io::stderr().is_terminal();
        let report = |progress: Progress| {
            if is_terminal {
                let all = (plan.warm_up + plan.duration).as_secs();
                let (seconds, operations) = (progress.elapsed.as_secs(), progress.operations);
                exit::write_to_stderr(&format!(
                    "\r\x1b[K{clients} clients, {seconds} of {all} s: {operations}/s"
                ));
            }
        };
        let count = clients as usize;
        let measured = if arguments.mode == BenchMode::Watch {
            let lock = format!("{}watched", self.prefix);
            let name: LockName = lock.parse().map_err(io::Error::other)?;
            let writer = self.client(0, BenchMode::Uncontended, lock);
            watch::run(count, &self.clients, &name, writer, plan, interrupt, report).await
        } else {
            let clients = (0..count).map(|number| {
                let lock = match arguments.mode {
                    BenchMode::Contended => format!("{}contended", self.prefix),
                    _ => format!("{}{number}", self.prefix),
                };
                self.client(number, arguments.mode, lock)
            });
            lock_load::run(clients.collect(), plan, interrupt, report).await
        };
        if is_terminal {
            exit::write_to_stderr("\r\x1b[K");
        }
        measured
    }

    /// Takes and releases one lock, so that a cluster which refuses that is reported at once.
    async fn try_once(&self) -> io::Result<()> {
        let mut client = self.client(0, BenchMode::Uncontended, format!("{}first", self.prefix));
        client.prepare().await?;
        for step in 0..client.steps().len() {
            client.step(step, Instant::now()).await?;
        }
        client.clean_up().await
    }
}

/// Raises the limit of open files, if it must be.
fn allow_files(needed: u64) -> Result<(), String> {
    let mut limit = getrlimit(Resource::Nofile);
    if limit.current.is_none_or(|current| current >= needed) {
        return Ok(());
    }
    limit.current = limit.maximum;
    if limit.maximum.is_some_and(|maximum| maximum < needed)
        || setrlimit(Resource::Nofile, limit).is_err()
    {
        return Err(format!(
            "so many clients need {needed} open files, more than the system allows; raise the limit (ulimit -n), \
             or use fewer --clients"
        ));
    }
    Ok(())
}

impl Run {
    fn new(clients: u32, arguments: &BenchArguments, measured: &Measured) -> Self {
        if measured.not_cleaned_up > 0 {
            exit::say(format_args!(
                "{} clients could not give back their locks, which end with their leases",
                measured.not_cleaned_up
            ));
        }
        let seconds = measured.elapsed.as_secs_f64();
        let operation = |(name, latencies): &(&'static str, Latencies)| Operation {
            name,
            count: latencies.count(),
            per_second: latencies.count() as f64 / seconds.max(f64::MIN_POSITIVE),
            quantiles: latencies.quantiles(),
        };
        Self {
            clients,
            rate: arguments.rate,
            seconds,
            operations: measured.steps.iter().map(operation).collect(),
            errors: measured.errors,
            error: measured.error.clone(),
            clients_busy: measured.busy,
        }
    }

    /// Whether no operation ended.
    fn is_empty(&self) -> bool {
        self.operations.last().is_none_or(|whole| whole.count == 0)
    }

    /// Explains what affects the figures.
    fn comment(&self) {
        let clients = self.clients;
        if let Some(error) = &self.error {
            let errors = self.errors;
            exit::say(format_args!(
                "{clients} clients: {errors} errors, such as: {error}"
            ));
        }
        if self.clients_busy > BUSY {
            exit::say(format_args!(
                "{clients} clients used {:.0}% of a CPU core: the cluster may be faster than this program. Run it \
                 on several machines at once",
                self.clients_busy * 100.0
            ));
        }
        if let (Some(rate), Some(whole)) = (self.rate, self.operations.last())
            && whole.name != "event"
            && whole.per_second < rate * KEPT_UP
        {
            exit::say(format_args!(
                "{clients} clients: the cluster serves only {:.0} of {rate:.0} operations a second, so \
                 latencies keep growing",
                whole.per_second
            ));
        }
    }
}

fn table(results: &Results, output: Output) -> String {
    let rows = results.runs.iter().flat_map(|run| {
        run.operations.iter().map(|operation| {
            let quantiles = &operation.quantiles;
            let ms = |ms: f64| format!("{} ms", number(ms));
            [
                run.clients.to_string(),
                operation.name.to_owned(),
                number(operation.per_second),
                ms(quantiles.p50_ms),
                ms(quantiles.p90_ms),
                ms(quantiles.p99_ms),
                ms(quantiles.p999_ms),
                ms(quantiles.max_ms),
            ]
        })
    });
    let header = "CLIENTS  OPERATION  PER SECOND  P50  P90  P99  P99.9  MAX";
    output.table(header, rows)
}

/// Draws whole operations against the number of clients.
fn draw(results: &Results, path: &Path) -> io::Result<()> {
    let wholes = || results.runs.iter().filter_map(|run| run.operations.last());
    let series = |name: &str, value: fn(&Operation) -> f64| Series {
        name: name.to_owned(),
        points: wholes().map(|whole| Point::once(value(whole))).collect(),
    };
    let name = wholes().next().map_or("operation", |whole| whole.name);
    let clients = results.runs.iter();
    let chart = Chart {
        title: format!("palisade bench {}", results.mode),
        x_label: "clients".to_owned(),
        x: clients.map(|run| run.clients.to_string()).collect(),
        panels: vec![
            Panel {
                y_label: format!("{name}s per second"),
                series: vec![series(&results.mode, |whole| whole.per_second)],
            },
            Panel {
                y_label: format!("time of one {name}, in ms"),
                series: vec![
                    series("median", |whole| whole.quantiles.p50_ms),
                    series("p99", |whole| whole.quantiles.p99_ms),
                ],
            },
        ],
    };
    std::fs::write(path, chart.to_svg())
}
