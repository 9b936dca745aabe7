//! Runs many seeds, each in a process of its own, because tokio also seeds its choices with a counter of the process.

use std::collections::BTreeMap;
use std::env;
use std::ops::Range;
use std::process::Stdio;
use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use itertools::Itertools;
use strum::IntoEnumIterator;
use tokio::process::Command;
use tokio::time::timeout;
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::prelude::*;

use super::run::{Outcome, run};
use super::system_calls::now;
use super::world::RareState;
use crate::telemetry::metrics::Exposition;

const FIRST_SEED: &str = "PALISADE_SIMULATION_SEED";
const SEEDS: &str = "PALISADE_SIMULATION_SEEDS";
const FAULTS: &str = "PALISADE_SIMULATION_FAULTS";
/// With this value of [`FAULTS`], each seed chooses its own faults.
const ANY_FAULTS: &str = "any";
const BUG: &str = "PALISADE_PLANTED_BUG";
/// The test that calls [`run_child`].
const CHILD: &str = "simulation::tests::one_run";
/// Begins the line of a child's output that has the [`Outcome`].
const OUTCOME: &str = "outcome: ";
/// A run takes a few seconds, unless a task spins.
const REAL_TIME_LIMIT: Duration = Duration::from_secs(300);
/// How many lines of the trace a failure shows.
const TAIL_LINES: usize = 100;

fn number_from(variable: &str) -> Option<u64> {
    let text = env::var(variable).ok()?;
    Some(
        text.parse()
            .unwrap_or_else(|_| panic!("{variable}={text} is not a number")),
    )
}

/// The seeds to run: `count` seeds from 1, unless the environment sets another count or first seed.
pub fn seeds(count: u64) -> Range<u64> {
    let first = number_from(FIRST_SEED).unwrap_or(1);
    first..first + number_from(SEEDS).unwrap_or(count)
}

/// Runs the seed, the faults and the bug that the environment names. Prints the trace, the nodes' logs and the outcome.
pub fn run_child() -> Outcome {
    let bug = env::var(BUG).ok().map(|name| {
        name.parse()
            .unwrap_or_else(|_| panic!("{BUG}={name} is not a bug of `ServiceBug`"))
    });
    let faults = env::var(FAULTS)
        .ok()
        .filter(|names| names != ANY_FAULTS)
        .map(|names| {
            let parse = |name: &str| {
                name.parse()
                    .unwrap_or_else(|_| panic!("{FAULTS}: {name} is not a `Fault`"))
            };
            names.split(',').map(parse).collect()
        });
    let seed = seeds(1).start;
    let folder = tempfile::tempdir().unwrap();
    env::set_current_dir(&folder).unwrap();
    let virtual_time: fn(&mut Writer<'_>) -> _ = |out| write!(out, "{:.3}", now().as_secs_f64());
    let levels = Targets::new()
        .with_default(Level::INFO)
        .with_target("openraft", Level::ERROR);
    tracing_subscriber::fmt()
        .with_timer(virtual_time)
        .with_ansi(false)
        .finish()
        .with(levels)
        .init();
    // The first recorder of metrics calibrates a clock, which would never end on virtual time.
    drop(Exposition::unused());
    let outcome = std::thread::spawn(move || run(seed, faults, bug))
        .join()
        .unwrap();
    println!("{OUTCOME}{}", serde_json::to_string(&outcome).unwrap());
    outcome
}

/// What the runs of a campaign have in common.
#[derive(Clone, Copy, Default)]
pub struct Options {
    /// Names of faults, separated by commas. [`FAULTS`] overrides them. By default, each seed chooses its own.
    pub faults: Option<&'static str>,
    pub bug: Option<&'static str>,
}

/// Runs the seeds on all cores. Returns the runs in the order of their seeds.
pub fn run_seeds(seeds: Range<u64>, options: Options) -> impl Stream<Item = Run> + Unpin {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    stream::iter(seeds)
        .map(move |seed| Run::of(seed, options))
        .buffered(cores)
}

pub struct Run {
    pub seed: u64,
    pub outcome: Outcome,
    pub trace: String,
    replay: String,
}

impl Run {
    pub async fn of(seed: u64, options: Options) -> Self {
        let variables: Vec<_> = [
            Some((FIRST_SEED, seed.to_string())),
            env::var(FAULTS)
                .ok()
                .or(options.faults.map(str::to_owned))
                .map(|faults| (FAULTS, faults)),
            options.bug.map(|bug| (BUG, bug.to_owned())),
        ]
        .into_iter()
        .flatten()
        .collect();
        let replay = format!(
            "{} cargo test --release --workspace --lib {CHILD} -- --ignored --nocapture",
            variables
                .iter()
                .map(|(name, value)| format!("{name}={value}"))
                .join(" ")
        );
        // A child that is killed cannot remove its own folder.
        let folder = tempfile::tempdir().unwrap();
        let child = Command::new(env::current_exe().unwrap())
            .args([CHILD, "--exact", "--ignored", "--nocapture"])
            .env("TMPDIR", folder.path())
            .env_remove(BUG)
            .envs(variables)
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output();
        let output = timeout(REAL_TIME_LIMIT, child)
            .await
            .unwrap_or_else(|_| panic!("the run does not end: {replay}"))
            .unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        let output = String::from_utf8_lossy(&output.stdout);
        let Some((trace, rest)) = output.rsplit_once(OUTCOME) else {
            panic!("the run has crashed: {replay}\n{errors}");
        };
        let mut outcome: Outcome = serde_json::from_str(rest.lines().next().unwrap()).unwrap();
        // tokio catches the panic of a task, and the node may go on without that task.
        if outcome.violation.is_none() && errors.contains("panicked") {
            outcome.violation = Some(format!("a task has panicked: {errors}"));
        }
        Self {
            seed,
            outcome,
            trace: trace.to_owned(),
            replay,
        }
    }

    /// Describes the violation, if there is one.
    pub fn violation(&self) -> Option<String> {
        let violation = self.outcome.violation.as_ref()?;
        Some(format!("{violation}\nreplay: {}", self.replay))
    }

    pub fn end_of_trace(&self) -> String {
        self.trace.lines().tail(TAIL_LINES).join("\n")
    }
}

/// How often the runs of a campaign have reached each rare state.
#[derive(Default)]
pub struct Coverage(BTreeMap<String, u64>);

impl Coverage {
    pub fn add(&mut self, outcome: &Outcome) {
        for (state, count) in &outcome.reached {
            *self.0.entry(state.clone()).or_default() += count;
        }
    }

    pub fn is_complete(&self) -> bool {
        self.counts().all(|(_, count)| count > 0)
    }

    pub fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        RareState::iter().map(|state| {
            let name: &str = state.into();
            (name, self.0.get(name).copied().unwrap_or(0))
        })
    }
}
