//! Compares Palisade with etcd and PostgreSQL, three nodes each on this machine, in alternating rounds, and writes the
//! page of the handbook about speed.

mod etcd;
mod grpc;
mod page;
mod postgres;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use clap::Args;
use lock_load::{Measured, Plan};
use serde_json::json;
use tests::measure::processor_time;
use tests::{Cluster, Postgres, new_secret, replace_program};

use self::etcd::{Etcd, EtcdClient, Task};
use self::postgres::LockTable;
use crate::load::{self, Noticed};

/// How long the load runs before each measurement begins.
const WARM_UP: Duration = Duration::from_millis(400);
/// How much longer than planned a measurement may take.
const RESERVE: Duration = Duration::from_secs(30);
const ATTEMPTS: usize = 3;
const LOCKS_PER_REQUEST: usize = 1_000;
/// The number of clients in the series that do not vary it.
const CLIENTS: usize = 64;

/// Palisade, etcd and PostgreSQL on this machine, in alternating rounds
#[derive(Args)]
pub struct Arguments {
    /// Number of measurements of each system
    #[arg(long, default_value_t = 5)]
    rounds: usize,

    /// Length of each measurement, in seconds
    #[arg(long, default_value_t = 1.6)]
    seconds: f64,

    /// The most locks that are held while others are taken
    #[arg(long, default_value_t = 100_000)]
    live_locks: usize,

    /// The etcd to run [default: the one that is installed]
    #[arg(long, env = "ETCD")]
    etcd: Option<PathBuf>,

    /// The folder with the programs of the package
    #[arg(long)]
    package: PathBuf,

    /// The folder of the handbook
    #[arg(long, default_value = "docs")]
    docs: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Series {
    /// Each client takes and releases its own lock.
    Own { clients: usize },
    /// Each client reads its own lock.
    Read { clients: usize },
    /// All clients wait for one lock.
    Shared { clients: usize },
    /// Each client acquires and releases its own lock, while `locks` other locks are held.
    Live { locks: usize },
}

impl Series {
    /// Returns the task of the clients in this series, and their number.
    fn task(self) -> (Task, usize) {
        match self {
            Self::Own { clients } => (Task::Own, clients),
            Self::Read { clients } => (Task::Read, clients),
            Self::Shared { clients } => (Task::Shared, clients),
            Self::Live { .. } => (Task::Own, CLIENTS),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum System {
    /// The build of `make run`.
    Palisade,
    /// The build of `make package`.
    Package,
    Etcd,
    Postgres,
}

impl System {
    fn takes_part_in(self, series: Series) -> bool {
        match self {
            Self::Palisade | Self::Etcd => true,
            Self::Package | Self::Postgres => {
                matches!(series, Series::Own { clients } if clients <= postgres::CLIENTS_MAX)
            }
        }
    }
}

/// The measurements of one system in one round.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    pub noticed: Noticed,
    /// Only of Palisade: processor time for one operation, in microseconds, of the leader and of all other nodes together.
    pub processor_us: Option<[f64; 2]>,
}

/// The samples of each system, in the order of the rounds.
pub type Rounds = BTreeMap<System, Vec<Sample>>;

pub type Results = BTreeMap<Series, Rounds>;

pub async fn run(arguments: &Arguments) -> io::Result<()> {
    let Some(binary) = arguments.etcd.clone().or_else(etcd::find) else {
        let advice = "etcd was not found: run `scripts/set-up bench`, or name it with --etcd";
        return Err(io::Error::other(advice));
    };
    let Some(postgres) = Postgres::installation() else {
        return Err(io::Error::other(
            "PostgreSQL was not found: run `scripts/set-up bench`",
        ));
    };
    let builder = || Cluster::builder(3).unchecked().default_timeouts();
    let palisade = builder().start().await;
    let packaged = arguments.package.join("palisaded");
    let package =
        builder().customise(move |_, command| replace_program(command, Command::new(&packaged)));
    let machine = page::Machine::inspect(&binary, &postgres, palisade.folder())?;
    let folder = palisade.folder().join("etcd");
    std::fs::create_dir(&folder)?;
    let systems = Systems {
        palisade,
        package: package.start().await,
        etcd: Etcd::start(&binary, &folder).await?,
        postgres: LockTable::start(&postgres).await?,
        plan: Plan {
            warm_up: WARM_UP,
            duration: Duration::from_secs_f64(arguments.seconds),
            rate: None,
        },
    };

    let mut results = Results::new();
    let clients = [1, 16, 64, 256];
    let waiters = [4, 16, 64];
    let series = clients
        .map(|clients| Series::Own { clients })
        .into_iter()
        .chain([Series::Read { clients: CLIENTS }])
        .chain(waiters.map(|clients| Series::Shared { clients }));
    for series in series {
        let rounds = systems.rounds(series, arguments.rounds).await?;
        results.insert(series, rounds);
    }
    let mut held = 0;
    for locks in [0, arguments.live_locks / 10, arguments.live_locks] {
        systems.hold(held..locks).await?;
        held = locks;
        let series = Series::Live { locks };
        let rounds = systems.rounds(series, arguments.rounds).await?;
        results.insert(series, rounds);
    }
    page::write(&arguments.docs, &machine, arguments.seconds, &results)
}

struct Systems {
    palisade: Cluster,
    package: Cluster,
    etcd: Etcd,
    postgres: LockTable,
    plan: Plan,
}

impl Systems {
    async fn rounds(&self, series: Series, rounds: usize) -> io::Result<Rounds> {
        let mut order = vec![
            System::Palisade,
            System::Etcd,
            System::Package,
            System::Postgres,
        ];
        order.retain(|system| system.takes_part_in(series));
        let mut all = Rounds::new();
        for _ in 0..rounds {
            for &system in &order {
                let sample = self.repeat(system, series).await?;
                all.entry(system).or_default().push(sample);
            }
            // No system is always measured right after the same other one.
            order.reverse();
        }
        for &system in all.keys() {
            let speed = page::Comparison::new(&all, [System::Palisade, system], page::speed);
            println!(
                "{series:?}: {system:?} {:.0}/s. Palisade is {:.2} times as fast ({:.2} to {:.2})",
                speed.theirs.y, speed.ratio.y, speed.ratio.low, speed.ratio.high
            );
        }
        Ok(all)
    }

    /// Repeats a measurement that fails, for example because of an election, so that the whole run is not lost.
    async fn repeat(&self, system: System, series: Series) -> io::Result<Sample> {
        let limit = self.plan.warm_up + self.plan.duration + RESERVE;
        let mut failure = io::Error::from(io::ErrorKind::TimedOut);
        for _ in 0..ATTEMPTS {
            match tokio::time::timeout(limit, self.measure(system, series)).await {
                Ok(Ok(sample)) => return Ok(sample),
                Ok(Err(error)) => failure = error,
                Err(_) => {}
            }
            println!("{series:?} of {system:?} is measured again: {failure}");
        }
        Err(failure)
    }

    async fn measure(&self, system: System, series: Series) -> io::Result<Sample> {
        let noticed = match system {
            System::Palisade => return self.measure_palisade(&self.palisade, series).await,
            System::Package => return self.measure_palisade(&self.package, series).await,
            System::Etcd => self.measure_etcd(series).await?,
            System::Postgres => self.postgres.measure(series.task().1, self.plan).await?,
        };
        Ok(Sample {
            noticed,
            processor_us: None,
        })
    }

    async fn measure_palisade(&self, cluster: &Cluster, series: Series) -> io::Result<Sample> {
        let leader = cluster.leader().await;
        let (task, clients) = series.task();
        let mode = match task {
            Task::Own => "uncontended",
            Task::Read => "read",
            Task::Shared => "contended",
        };
        let nodes = (0..cluster.len()).map(|node| cluster.pid(node));
        let processors = Processors::of(nodes.collect(), leader);
        let (palisade, leader) = (tests::palisade(), cluster.http(leader));
        let (load, plan) = ((mode, clients), &self.plan);
        let noticed = load::run(&palisade, load, &leader.base, plan.warm_up, plan.duration);
        let noticed = noticed.await?;
        let operations = noticed.per_second * (plan.warm_up + plan.duration).as_secs_f64();
        let processor_us = processors
            .used()
            .map(|time| time.as_secs_f64() * 1e6 / operations);
        Ok(Sample {
            noticed,
            processor_us: Some(processor_us),
        })
    }

    async fn measure_etcd(&self, series: Series) -> io::Result<Noticed> {
        let leader = self.etcd.leader().await?;
        let (task, clients) = series.task();
        let run = rand::random::<u32>();
        let client = |number: usize| {
            let lock = match task {
                Task::Shared => format!("bench/{run:08x}/contended"),
                Task::Own | Task::Read => format!("bench/{run:08x}/{number}"),
            };
            EtcdClient::new(self.etcd.address(leader), task, lock)
        };
        let clients = (0..clients).map(client).collect();
        let never = std::future::pending();
        let measured: Measured = lock_load::run(clients, self.plan, never, |_| ()).await?;
        if let Some(error) = &measured.error {
            let problem = format!("{} errors, such as {error}", measured.errors);
            return Err(io::Error::other(problem));
        }
        let whole = measured
            .steps
            .last()
            .map(|(_, whole)| whole.quantiles())
            .ok_or_else(|| io::Error::other("nothing was measured"))?;
        Ok(Noticed {
            per_second: measured.per_second(),
            p50_ms: whole.p50_ms,
            p99_ms: whole.p99_ms,
        })
    }

    /// Takes more locks in Palisade and in etcd, and keeps them.
    async fn hold(&self, locks: std::ops::Range<usize>) -> io::Result<()> {
        self.etcd.hold(locks.clone()).await?;
        let leader = self.palisade.http(self.palisade.leader().await);
        let locks: Vec<_> = locks
            .map(|lock| json!({"name": format!("held/{lock:08}")}))
            .collect();
        for some in locks.chunks(LOCKS_PER_REQUEST) {
            let body = json!({"locks": some, "lease": new_secret(), "ttl_ms": 3_600_000});
            let reply = leader.try_post(lock_api::path::ACQUIRE, &body).await?;
            if reply.status != 200 {
                let problem = format!("cannot hold locks: {}", reply.body);
                return Err(io::Error::other(problem));
            }
        }
        Ok(())
    }
}

/// The processor time that each node of a cluster had used when a measurement began.
struct Processors {
    nodes: Vec<u32>,
    leader: usize,
    before: Vec<Duration>,
}

impl Processors {
    fn of(nodes: Vec<u32>, leader: usize) -> Self {
        Self {
            before: nodes.iter().map(|pid| processor_time(*pid)).collect(),
            nodes,
            leader,
        }
    }

    /// Returns the processor time used since the measurement began: by the leader, and by all other nodes together.
    fn used(&self) -> [Duration; 2] {
        let mut used = [Duration::ZERO; 2];
        for (number, (pid, before)) in self.nodes.iter().zip(&self.before).enumerate() {
            used[usize::from(number != self.leader)] += processor_time(*pid) - *before;
        }
        used
    }
}
