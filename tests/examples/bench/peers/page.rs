//! Writes the handbook's page about performance: its table, its charts and its text.

use std::io;
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use lock_load::plot::{Chart, Panel, Point, Series as Line, number};

use super::{CLIENTS, Results, Rounds, Sample, Series, System};

const TEMPLATE: &str = include_str!("page.md");
const WITH_ETCD: [System; 2] = [System::Palisade, System::Etcd];
const SYNCS: usize = 101;
/// The share of the leader's processor time that cannot run in parallel: writing the log, consensus and applying. The
/// figure comes from a profile of a leader with 64 clients.
const SEQUENTIAL: f64 = 0.28;

/// The page's placeholders for the machine and the programs, each with the shell command that prints its value.
const FACTS: [(&str, &str); 10] = [
    ("date", "date +%F"),
    ("processors", "nproc"),
    (
        "model",
        "sed -n 's/^model name.*: //p' /proc/cpuinfo | uniq",
    ),
    (
        "memory",
        "awk '/^MemTotal/ {printf \"%.0f\", $2 / 2^20}' /proc/meminfo",
    ),
    ("kernel", "uname -r"),
    ("filesystem", "stat --file-system --format=%T \"$FOLDER\""),
    ("load", "cut -d ' ' -f 1 /proc/loadavg"),
    (
        "palisade_version",
        "\"$PALISADED\" --version | cut -d ' ' -f 2-",
    ),
    (
        "etcd_version",
        "\"$ETCD\" --version | awk 'NR == 1 {print $NF}'",
    ),
    (
        "postgres_version",
        "\"$POSTGRES\"/postgres --version | cut -d ' ' -f 3",
    ),
];

/// Facts about the machine on which the benchmark ran.
pub struct Machine {
    facts: Vec<(&'static str, String)>,
}

impl Machine {
    /// `folder` is on the disk that the nodes use.
    pub fn inspect(etcd: &Path, postgres: &Path, folder: &Path) -> io::Result<Self> {
        let palisaded = ::tests::bin_dir().join("palisaded");
        let mut facts = vec![("sync_ms", number(sync_ms(folder)?))];
        for (name, command) in FACTS {
            let mut shell = Command::new("sh");
            shell.env("POSTGRES", postgres);
            shell.env("ETCD", etcd).env("PALISADED", &palisaded);
            let output = shell.env("FOLDER", folder).args(["-c", command]).output()?;
            let printed = String::from_utf8_lossy(&output.stdout);
            facts.push((name, printed.trim().to_owned()));
        }
        Ok(Self { facts })
    }
}

/// The median time of an append with a sync.
fn sync_ms(folder: &Path) -> io::Result<f64> {
    let mut file = std::fs::File::create(folder.join("sync"))?;
    let mut times = Vec::new();
    for _ in 0..SYNCS {
        let began = Instant::now();
        file.write_all(&[0; 4096])?;
        file.sync_data()?;
        times.push(began.elapsed().as_secs_f64() * 1_000.0);
    }
    Ok(median(times).y)
}

fn median(mut values: Vec<f64>) -> Point {
    values.sort_by(f64::total_cmp);
    let at = |place: usize| values.get(place).copied().unwrap_or(f64::NAN);
    let last = values.len().saturating_sub(1);
    Point {
        y: (at(last / 2) + at(last.div_ceil(2))) / 2.0,
        low: at(0),
        high: at(last),
    }
}

pub fn speed(sample: &Sample) -> f64 {
    sample.noticed.per_second
}

/// The medians of two systems, and the median of the ratios between them in each round.
pub struct Comparison {
    pub ours: Point,
    pub theirs: Point,
    pub ratio: Point,
}

impl Comparison {
    pub fn new(rounds: &Rounds, systems: [System; 2], value: impl Fn(&Sample) -> f64) -> Self {
        let samples = systems.map(|system| rounds.get(&system).into_iter().flatten());
        let [ours, theirs] = samples.map(|samples| samples.map(&value).collect::<Vec<f64>>());
        let ratios = ours.iter().zip(&theirs).map(|(one, other)| one / other);
        Self {
            ratio: median(ratios.collect()),
            ours: median(ours),
            theirs: median(theirs),
        }
    }

    fn row(&self, what: &str, unit: &str) -> String {
        format!(
            "| {what} | {}{unit} | {}{unit} | **{}** ({} to {}) |",
            number(self.ours.y),
            number(self.theirs.y),
            number(self.ratio.y),
            number(self.ratio.low),
            number(self.ratio.high)
        )
    }
}

pub fn write(docs: &Path, machine: &Machine, seconds: f64, results: &Results) -> io::Result<()> {
    for (name, chart) in charts(results) {
        let file = docs.join(format!("images/performance-{name}.svg"));
        std::fs::write(file, chart.to_svg())?;
    }
    std::fs::write(docs.join("performance.md"), text(machine, seconds, results))
}

/// Compares both builds with PostgreSQL.
fn postgres_rows(results: &Results) -> String {
    let mut rows = Vec::new();
    for (series, rounds) in results
        .iter()
        .filter(|(_, it)| it.contains_key(&System::Postgres))
    {
        let (_, clients) = series.task();
        for (build, system) in [
            ("`make run`", System::Palisade),
            ("package", System::Package),
        ] {
            let systems = [system, System::Postgres];
            let p99 = Comparison::new(rounds, systems, |sample| sample.noticed.p99_ms);
            let row =
                Comparison::new(rounds, systems, speed).row(&format!("{clients} | {build}"), "/s");
            rows.push(format!(
                "{row} {} ms | {} ms |",
                number(p99.ours.y),
                number(p99.theirs.y)
            ));
        }
    }
    rows.join("\n")
}

fn text(machine: &Machine, seconds: f64, results: &Results) -> String {
    let mut rows = Vec::new();
    for (series, rounds) in results {
        let speed = Comparison::new(rounds, WITH_ETCD, speed);
        let what = match series {
            Series::Own { clients: 1 } => "cycles, 1 client".to_owned(),
            Series::Own { clients } => format!("cycles, {clients} clients"),
            Series::Read { clients } => format!("linearizable reads, {clients} clients"),
            Series::Shared { clients } => format!("hand-offs of one lock, {clients} clients"),
            Series::Live { .. } => continue,
        };
        rows.push(speed.row(&what, "/s"));
        if *series == (Series::Own { clients: 1 }) {
            let time = Comparison::new(rounds, WITH_ETCD, |sample| sample.noticed.p50_ms);
            rows.push(time.row("median time of a cycle, 1 client", " ms"));
        }
    }
    let rounds_of = |clients| results.get(&Series::Own { clients }).cloned();
    let [busy, alone] = [CLIENTS, 1].map(|clients| rounds_of(clients).unwrap_or_default());
    let with_postgres = |rounds| {
        Comparison::new(rounds, [System::Palisade, System::Postgres], speed)
            .ratio
            .y
    };
    let postgres_ratios = [&busy, &alone].map(with_postgres);
    let speed = Comparison::new(&busy, WITH_ETCD, speed);
    let [leader_us, others_us] = [0, 1].map(|part| {
        let us = |sample: &Sample| sample.processor_us.map_or(f64::NAN, |it| it[part]);
        Comparison::new(&busy, WITH_ETCD, us).ours.y
    });
    let alone = Comparison::new(&alone, WITH_ETCD, |sample| sample.noticed.p50_ms);
    let plan = [2.0, 4.0, 8.0].map(|processors: f64| {
        let at_most = processors.min(1.0 / SEQUENTIAL) * 1e6 / leader_us;
        format!("| {processors} | {} |", number(two_digits(at_most)))
    });
    let mut facts = machine.facts.clone();
    facts.extend([
        // A cycle makes two changes: an acquire and a release.
        ("change_ms", number(alone.ours.y / 2.0)),
        ("own_64", number(two_digits(speed.ours.y))),
        ("own_64_ratio", number(speed.ratio.y)),
        ("rows", rows.join("\n")),
        ("postgres_64_ratio", number(postgres_ratios[0])),
        ("postgres_1_ratio", number(postgres_ratios[1])),
        ("postgres_rows", postgres_rows(results)),
        (
            "rounds",
            busy.values().map(Vec::len).max().unwrap_or(0).to_string(),
        ),
        ("seconds", number(seconds)),
        ("leader_us", number(leader_us)),
        ("follower_us", number(others_us / 2.0)),
        ("plan", plan.join("\n")),
    ]);
    facts
        .iter()
        .fold(TEMPLATE.to_owned(), |text, (name, value)| {
            text.replace(&format!("{{{name}}}"), value)
        })
}

/// Rounds to two significant digits.
fn two_digits(value: f64) -> f64 {
    let unit = 10_f64.powf(value.log10().floor() - 1.0);
    (value / unit).round() * unit
}

fn charts(results: &Results) -> Vec<(&'static str, Chart)> {
    let chart = |name: &'static str, x_label: &str, y_label: &str| {
        let x_of = |series: &Series| match (name, *series) {
            ("clients", Series::Own { clients }) => Some(clients),
            ("waiters", Series::Shared { clients }) => Some(clients),
            ("held", Series::Live { locks }) => Some(locks),
            _ => None,
        };
        let points: Vec<(usize, &Rounds)> = results
            .iter()
            .filter_map(|(series, rounds)| Some((x_of(series)?, rounds)))
            .collect();
        let panel = |y_label: String, value: fn(&Sample) -> f64| {
            let line = |name: &str, point: fn(Comparison) -> Point| Line {
                name: name.to_owned(),
                points: points
                    .iter()
                    .map(|(_, rounds)| point(Comparison::new(rounds, WITH_ETCD, value)))
                    .collect(),
            };
            Panel {
                y_label,
                series: vec![
                    line("Palisade", |both| both.ours),
                    line("etcd", |both| both.theirs),
                ],
            }
        };
        let chart = Chart {
            title: format!("{y_label} against {x_label}"),
            x_label: x_label.to_owned(),
            x: points.iter().map(|(x, _)| number(*x as f64)).collect(),
            panels: vec![
                panel(format!("{y_label} per second"), speed),
                panel("p99 of their time, in ms".to_owned(), |sample| {
                    sample.noticed.p99_ms
                }),
            ],
        };
        (name, chart)
    };
    vec![
        chart("clients", "clients", "Cycles"),
        chart("waiters", "clients that want the lock", "Hand-offs"),
        chart("held", "held locks", "Cycles"),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::Noticed;

    fn samples(speeds: &[f64]) -> Vec<Sample> {
        let sample = |speed: &f64| Sample {
            noticed: Noticed {
                per_second: *speed,
                p50_ms: 1.0,
                p99_ms: 2.0,
            },
            processor_us: Some([100.0, 60.0]),
        };
        speeds.iter().map(sample).collect()
    }

    #[test]
    fn ratios_are_those_of_rounds_and_not_of_medians() {
        // In the last round, the machine was slow for both systems.
        let rounds = Rounds::from([
            (System::Palisade, samples(&[800.0, 600.0, 80.0])),
            (System::Etcd, samples(&[100.0, 200.0, 20.0])),
        ]);
        let speed = Comparison::new(&rounds, WITH_ETCD, speed);
        assert_eq!((speed.ours.y, speed.theirs.y), (600.0, 100.0));
        let ratio = &speed.ratio;
        assert_eq!((ratio.y, ratio.low, ratio.high), (4.0, 3.0, 8.0));
    }

    #[test]
    fn page_has_all_figures_and_no_placeholder() {
        let rounds = Rounds::from([
            (System::Palisade, samples(&[8_040.0])),
            (System::Package, samples(&[10_050.0])),
            (System::Etcd, samples(&[1_005.0])),
            (System::Postgres, samples(&[2_010.0])),
        ]);
        let own = Series::Own { clients: CLIENTS };
        let results = Results::from([(own, rounds)]);
        let machine =
            Machine::inspect(Path::new("true"), Path::new("none"), &std::env::temp_dir()).unwrap();
        let page = text(&machine, 1.6, &results);
        assert!(page.contains("| cycles, 64 clients | 8,040/s | 1,005/s | **8** (8 to 8) |"));
        assert!(
            page.contains("| 64 | package | 10,050/s | 2,010/s | **5** (5 to 5) | 2 ms | 2 ms |")
        );
        // Two processors, of which each cycle takes 100 us.
        assert!(page.contains("| 2 | 20,000 |"), "{page}");
        assert!(!page.contains('{'), "{page}");
    }
}
