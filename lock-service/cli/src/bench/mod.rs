//! `palisade bench`: puts load on a cluster, and shows the throughput and latencies that the clients measure.

pub(crate) mod arguments;
mod client;
mod watch;

use std::io::{self, IsTerminal};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure};
use client::{LockClient, Node, Task};
use lock_client::{Client, LockName};
use lock_load::plot::{Chart, Panel, Point, Series, number};
use lock_load::{Client as _, Latencies, Measured, Plan, Progress, Quantiles};
use rustix::process::{Resource, getrlimit, setrlimit};
use serde::Serialize;
use tokio::time::Instant;

use self::arguments::{BenchArguments, BenchMode};
use crate::access::connection::Connection;
use crate::exit::{self, Failure, Outcome};
use crate::output::Output;
use crate::process::signals::{self, Signals};

/// Leases live for this much longer than the measurement needs.
const TTL_RESERVE: Duration = Duration::from_secs(60);
/// How many open files this program needs in addition to the clients' connections.
const OTHER_FILES: u64 = 64;
/// If the clients use more than this share of a CPU core, they may be slower than the cluster.
const BUSY_CPU_SHARE: f64 = 0.8;
/// If the cluster serves less than this share of the requested rate, it is reported as too slow.
const MIN_RATE_SHARE: f64 = 0.95;

#[derive(Debug, Serialize)]
struct Results {
    mode: String,
    runs: Vec<Run>,
}

/// The results of the measurement with one number of clients.
#[derive(Debug, Serialize)]
struct Run {
    clients: u32,
    /// The requested number of operations per second.
    rate: Option<f64>,
    seconds: f64,
    /// The figures for each step of an operation. The last entry is for the whole operation.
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
    let mut signals = Signals::catch(&signals::END)?;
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
    let shown = output
        .show(&results, |results| table(results, output))
        .unwrap_or_else(Failure::report);
    for run in &results.runs {
        run.print_warnings();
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
    /// One client for each node. The mode `watch` uses them.
    clients: Vec<Client>,
}

impl<'a> Bench<'a> {
    fn new(connection: &Connection, arguments: &'a BenchArguments) -> anyhow::Result<Self> {
        ensure!(
            connection.is_direct(),
            "the benchmark connects directly to the nodes, so it cannot use --proxy, --client-cert, --header or \
             --path-prefix"
        );
        let clients = arguments.clients.iter().max().copied().unwrap_or(1);
        raise_file_limit(u64::from(clients) + OTHER_FILES)?;
        let clients = connection
            .endpoints
            .iter()
            .map(|one| connection.client_of(std::slice::from_ref(one)));
        Ok(Self {
            arguments,
            nodes: Node::all(connection)?,
            clients: clients.collect::<Result<_, _>>()?,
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
        // An earlier measurement may still hold locks, if it was killed or could not release them in time.
        let prefix = format!("{}{:08x}/", arguments.prefix, rand::random::<u32>());
        self.try_once(&prefix).await?;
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
            let lock = format!("{prefix}watched");
            let name: LockName = lock.parse().map_err(io::Error::other)?;
            let writer = self.client(0, BenchMode::Uncontended, lock);
            watch::run(count, &self.clients, &name, writer, plan, interrupt, report).await
        } else {
            let clients = (0..count).map(|number| {
                let lock = match arguments.mode {
                    BenchMode::Contended => format!("{prefix}contended"),
                    _ => format!("{prefix}{number}"),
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

    /// Acquires and releases one lock, so that the user sees at once if the cluster refuses these requests.
    async fn try_once(&self, prefix: &str) -> io::Result<()> {
        let mut client = self.client(0, BenchMode::Uncontended, format!("{prefix}first"));
        client.prepare().await?;
        for step in 0..client.steps().len() {
            client.step(step, Instant::now()).await?;
        }
        client.clean_up().await
    }
}

/// Raises the limit of open files if it is below `needed`.
fn raise_file_limit(needed: u64) -> anyhow::Result<()> {
    let mut limit = getrlimit(Resource::Nofile);
    if limit.current.is_none_or(|current| current >= needed) {
        return Ok(());
    }
    limit.current = limit.maximum;
    if limit.maximum.is_some_and(|maximum| maximum < needed)
        || setrlimit(Resource::Nofile, limit).is_err()
    {
        bail!(
            "so many clients need {needed} open files, more than the system allows; increase the limit (ulimit -n), \
             or use fewer --clients"
        );
    }
    Ok(())
}

impl Run {
    fn new(clients: u32, arguments: &BenchArguments, measured: &Measured) -> Self {
        if measured.not_cleaned_up > 0 {
            exit::say(format_args!(
                "{} clients could not release their locks, which expire with their leases",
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

    /// Whether no operation was completed.
    fn is_empty(&self) -> bool {
        self.operations.last().is_none_or(|whole| whole.count == 0)
    }

    /// Prints warnings about errors and overload, which affect the figures.
    fn print_warnings(&self) {
        let clients = self.clients;
        if let Some(error) = &self.error {
            let errors = self.errors;
            exit::say(format_args!(
                "{clients} clients: {errors} errors, such as: {error}"
            ));
        }
        if self.clients_busy > BUSY_CPU_SHARE {
            exit::say(format_args!(
                "{clients} clients used {:.0}% of a CPU core: the cluster may be faster than this load generator. Run \
                 it on several machines at once",
                self.clients_busy * 100.0
            ));
        }
        if let (Some(rate), Some(whole)) = (self.rate, self.operations.last())
            && whole.name != "event"
            && whole.per_second < rate * MIN_RATE_SHARE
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

/// Plots the throughput and latency of whole operations against the number of clients.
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
