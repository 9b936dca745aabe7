//! A table of locks in PostgreSQL, on three servers of which two sync each change, under the load of `pgbench`.

use std::io;
use std::path::Path;
use std::time::Duration;

use faults::Ports;
use lock_load::{Latencies, Plan};
use tests::{Postgres, until};
use tokio::process::Command;

use crate::load::Noticed;

/// The most clients that are measured. By default, PostgreSQL takes 100 connections.
pub const CLIENTS_MAX: usize = 64;

/// `\gset` ends `pgbench` with an error unless the statement has changed a row.
const CYCLE: &str = "\
UPDATE locks SET token = token + 1, expires = now() + interval '15 s' WHERE name = :client_id AND expires < now() RETURNING token \\gset
UPDATE locks SET expires = '-infinity' WHERE name = :client_id AND token = :token RETURNING name \\gset
";

pub struct LockTable {
    primary: Postgres,
    _standbys: [Postgres; 2],
    _ports: Ports,
}

impl LockTable {
    pub async fn start(programs: &Path) -> io::Result<Self> {
        let ports = Ports::free(1)?;
        let port = ports.numbers().first().copied();
        let settings = ["synchronous_standby_names=ANY 1 (*)"];
        let primary = Postgres::start(programs, port, &settings).await;
        let table = Self {
            _standbys: [primary.start_standby().await, primary.start_standby().await],
            primary,
            _ports: ports,
        };
        let count = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'";
        let is_followed = async || table.ask(count).await.is_ok_and(|it| it.trim() == "2");
        until("both standbys follow", is_followed).await;
        let create = format!(
            "CREATE TABLE locks (name int PRIMARY KEY, token bigint, expires timestamptz);
             INSERT INTO locks SELECT generate_series(0, {CLIENTS_MAX} - 1), 0, '-infinity'"
        );
        table.ask(&create).await?;
        Ok(table)
    }

    async fn ask(&self, sql: &str) -> io::Result<String> {
        let options = ["--no-psqlrc", "--no-align", "--tuples-only", "--command"];
        output_of(self.primary.client("psql").args(options).arg(sql)).await
    }

    /// Lets each client acquire and release its own lock.
    pub async fn measure(&self, clients: usize, plan: Plan) -> io::Result<Noticed> {
        let folder = tempfile::tempdir()?;
        std::fs::write(folder.path().join("cycle.sql"), CYCLE)?;
        // A measurement that has failed may have left locks behind.
        self.ask("UPDATE locks SET expires = '-infinity'").await?;
        let seconds = (plan.warm_up + plan.duration).as_secs_f64().ceil();
        let mut pgbench = self.primary.client("pgbench");
        pgbench
            .args([
                "--no-vacuum",
                "--protocol=prepared",
                "--file=cycle.sql",
                "--log",
            ])
            .args([format!("--client={clients}"), format!("--time={seconds}")])
            .current_dir(&folder);
        output_of(&mut pgbench).await?;
        let mut log = String::new();
        for file in std::fs::read_dir(&folder)? {
            let file = file?;
            if file
                .file_name()
                .to_string_lossy()
                .starts_with("pgbench_log")
            {
                log += &std::fs::read_to_string(file.path())?;
            }
        }
        read_log(&log, plan).ok_or_else(|| io::Error::other("cannot read the log of pgbench"))
    }
}

async fn output_of(command: &mut Command) -> io::Result<String> {
    let output = command.output().await?;
    if !output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stderr)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Counts the cycles that end in the measured time, which begins after the warm-up.
fn read_log(log: &str, plan: Plan) -> Option<Noticed> {
    let cycle = |line: &str| {
        let numbers: Result<Vec<u64>, _> = line.split(' ').map(str::parse).collect();
        let [_client, _number, took, _script, seconds, micros] = numbers.ok()?[..] else {
            return None;
        };
        let end = Duration::from_secs(seconds) + Duration::from_micros(micros);
        Some((end, Duration::from_micros(took)))
    };
    let cycles: Vec<(Duration, Duration)> = log.lines().map(cycle).collect::<Option<_>>()?;
    let beginning = cycles
        .iter()
        .map(|(end, took)| end.saturating_sub(*took))
        .min()?
        + plan.warm_up;
    let mut latencies = Latencies::default();
    for (end, took) in cycles {
        if (beginning..beginning + plan.duration).contains(&end) {
            latencies.add(took);
        }
    }
    let quantiles = latencies.quantiles();
    Some(Noticed {
        per_second: latencies.count() as f64 / plan.duration.as_secs_f64(),
        p50_ms: quantiles.p50_ms,
        p99_ms: quantiles.p99_ms,
    })
}

#[test]
fn only_cycles_after_the_warm_up_count() {
    let plan = Plan {
        warm_up: Duration::from_secs(1),
        duration: Duration::from_secs(2),
        rate: None,
    };
    let log = "0 1 9000 0 100 9000\n0 2 2000 0 101 500000\n0 3 9000 0 103 1\n";
    let noticed = read_log(log, plan).unwrap();
    assert_eq!((noticed.per_second, noticed.p99_ms), (0.5, 2.0));
    assert!(read_log("0 1 failed 0 100 9000\n", plan).is_none());
}
