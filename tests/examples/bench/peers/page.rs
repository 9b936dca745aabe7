//! Writes the handbook's page about performance: its table, its charts and its text.

use std::io;
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use lock_load::plot::{Chart, Panel, Point, Series as Line, number};

use super::{CLIENTS, Results, Rounds, Sample, Series};

const TEMPLATE: &str = include_str!("page.md");
const SYNCS: usize = 101;
/// The share of the leader's processor time that cannot run in parallel: writing the log, consensus and applying. The
/// figure comes from a profile of a leader with 64 clients.
const SEQUENTIAL: f64 = 0.28;

/// The page's placeholders for the machine and the programs, each with the shell command that prints its value.
const FACTS: [(&str, &str); 9] = [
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
];

/// Facts about the machine on which the benchmark ran.
pub struct Machine {
    facts: Vec<(&'static str, String)>,
}

impl Machine {
    /// `folder` is on the disk that the nodes use.
    pub fn inspect(etcd: &Path, folder: &Path) -> io::Result<Self> {
        let palisaded = ::tests::bin_dir().join("palisaded");
        let mut facts = vec![("sync_ms", number(sync_ms(folder)?))];
        let (build, options) = if ::tests::bin_dir().ends_with("dist") {
            ("optimised as for its package", "")
        } else {
            let build = "the build of `make run`. Its package is optimised further";
            (build, " PROGRAMS=target/release")
        };
        facts.extend([("build", build.to_owned()), ("options", options.to_owned())]);
        for (name, command) in FACTS {
            let mut shell = Command::new("sh");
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

/// The medians of Palisade and of etcd, and the median of the ratios between them in each round.
pub struct Comparison {
    pub palisade: Point,
    pub etcd: Point,
    pub ratio: Point,
}

impl Comparison {
    pub fn new(rounds: &Rounds, value: impl Fn(&Sample) -> f64) -> Self {
        let all = |samples: &[Sample]| samples.iter().map(&value).collect::<Vec<f64>>();
        let (palisade, etcd) = (all(&rounds.palisade), all(&rounds.etcd));
        let ratios = palisade.iter().zip(&etcd).map(|(one, other)| one / other);
        Self {
            ratio: median(ratios.collect()),
            palisade: median(palisade),
            etcd: median(etcd),
        }
    }

    fn row(&self, what: &str, unit: &str) -> String {
        format!(
            "| {what} | {}{unit} | {}{unit} | **{}** ({} to {}) |",
            number(self.palisade.y),
            number(self.etcd.y),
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

fn text(machine: &Machine, seconds: f64, results: &Results) -> String {
    let mut rows = Vec::new();
    for (series, rounds) in results {
        let speed = Comparison::new(rounds, |sample| sample.noticed.per_second);
        let what = match series {
            Series::Own { clients: 1 } => "cycles, 1 client".to_owned(),
            Series::Own { clients } => format!("cycles, {clients} clients"),
            Series::Read { clients } => format!("linearizable reads, {clients} clients"),
            Series::Shared { clients } => format!("hand-offs of one lock, {clients} clients"),
            Series::Live { .. } => continue,
        };
        rows.push(speed.row(&what, "/s"));
        if *series == (Series::Own { clients: 1 }) {
            let time = Comparison::new(rounds, |sample| sample.noticed.p50_ms);
            rows.push(time.row("median time of a cycle, 1 client", " ms"));
        }
    }
    let rounds_of = |clients| results.get(&Series::Own { clients }).cloned();
    let [busy, alone] = [CLIENTS, 1].map(|clients| rounds_of(clients).unwrap_or_default());
    let speed = Comparison::new(&busy, |sample| sample.noticed.per_second);
    let leader_us = Comparison::new(&busy, |sample| sample.leader_us).palisade.y;
    let others_us = Comparison::new(&busy, |sample| sample.others_us).palisade.y;
    let alone = Comparison::new(&alone, |sample| sample.noticed.p50_ms);
    let plan = [2.0, 4.0, 8.0].map(|processors: f64| {
        let at_most = processors.min(1.0 / SEQUENTIAL) * 1e6 / leader_us;
        format!("| {processors} | {} |", number(two_digits(at_most)))
    });
    let mut facts = machine.facts.clone();
    facts.extend([
        // A cycle makes two changes: an acquire and a release.
        ("change_ms", number(alone.palisade.y / 2.0)),
        ("own_64", number(two_digits(speed.palisade.y))),
        ("own_64_ratio", number(speed.ratio.y)),
        ("rows", rows.join("\n")),
        ("rounds", busy.palisade.len().to_string()),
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
                    .map(|(_, rounds)| point(Comparison::new(rounds, value)))
                    .collect(),
            };
            Panel {
                y_label,
                series: vec![
                    line("Palisade", |both| both.palisade),
                    line("etcd", |both| both.etcd),
                ],
            }
        };
        let chart = Chart {
            title: format!("{y_label} against {x_label}"),
            x_label: x_label.to_owned(),
            x: points.iter().map(|(x, _)| number(*x as f64)).collect(),
            panels: vec![
                panel(format!("{y_label} per second"), |sample| {
                    sample.noticed.per_second
                }),
                panel(
                    "99th percentile of their time, in ms".to_owned(),
                    |sample| sample.noticed.p99_ms,
                ),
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
            leader_us: 100.0,
            others_us: 60.0,
        };
        speeds.iter().map(sample).collect()
    }

    #[test]
    fn ratios_are_those_of_rounds_and_not_of_medians() {
        // In the last round, the machine was slow for both systems.
        let rounds = Rounds {
            palisade: samples(&[800.0, 600.0, 80.0]),
            etcd: samples(&[100.0, 200.0, 20.0]),
        };
        let speed = Comparison::new(&rounds, |sample| sample.noticed.per_second);
        assert_eq!((speed.palisade.y, speed.etcd.y), (600.0, 100.0));
        let ratio = &speed.ratio;
        assert_eq!((ratio.y, ratio.low, ratio.high), (4.0, 3.0, 8.0));
    }

    #[test]
    fn page_has_all_figures_and_no_placeholder() {
        let rounds = Rounds {
            palisade: samples(&[8_040.0]),
            etcd: samples(&[1_005.0]),
        };
        let own = Series::Own { clients: CLIENTS };
        let results = Results::from([(own, rounds)]);
        let machine = Machine::inspect(Path::new("true"), &std::env::temp_dir()).unwrap();
        let page = text(&machine, 1.6, &results);
        assert!(page.contains("| cycles, 64 clients | 8,040/s | 1,005/s | **8** (8 to 8) |"));
        // Two processors, of which each cycle takes 100 us.
        assert!(page.contains("| 2 | 20,000 |"), "{page}");
        assert!(!page.contains('{'), "{page}");
    }
}
