//! Runs a test with many seeds, each in a process of its own, because tokio also seeds its choices with a counter of the
//! process.

use std::collections::BTreeMap;
use std::env;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use itertools::Itertools;
use lock_service::simulated::calibrate_metrics;
use strum::IntoEnumIterator;
use tokio::process::Command;
use tokio::time::timeout;

use super::run::{Outcome, run};
use super::world::{RareState, World};

const SEED: &str = "PALISADE_SEED";
/// With this variable, a test runs one seed in its own process, and prints the trace.
const TRACE: &str = "PALISADE_SIMULATION_TRACE";
/// Names of faults for the random search, separated by commas.
pub const FAULTS: &str = "PALISADE_SIMULATION_FAULTS";
/// Begins the line of a child's output that has the [`Outcome`].
const OUTCOME: &str = "\noutcome: ";
/// A run takes a few seconds, unless a task spins.
const REAL_TIME_LIMIT: Duration = Duration::from_secs(600);
/// How many lines of the trace a failure shows.
const TAIL_LINES: usize = 100;

/// Whether this process is one run of a test. The test must then call [`run_child`].
pub fn is_child() -> bool {
    env::var_os(TRACE).is_some()
}

/// Runs the seed that the environment names. Prints the trace, the nodes' logs and the outcome.
pub fn run_child(clients: impl AsyncFnOnce(Arc<World>) + Send + 'static) {
    let seed = test_support::properties::seed();
    let folder = tempfile::tempdir().unwrap();
    env::set_current_dir(&folder).unwrap();
    calibrate_metrics();
    let outcome = std::thread::spawn(move || run(seed, clients))
        .join()
        .unwrap();
    println!("{OUTCOME}{}", serde_json::to_string(&outcome).unwrap());
    assert_eq!(outcome.violation, None);
}

/// The body of a test that must pass with each of these seeds.
pub fn test_seeds(
    seeds: impl Iterator<Item = u64>,
    clients: impl AsyncFnOnce(Arc<World>) + Send + 'static,
) {
    if is_child() {
        return run_child(clients);
    }
    // The test runner names each thread after its test.
    let thread = std::thread::current();
    let runs = run_seeds(thread.name().unwrap(), seeds).for_each(async |run| {
        println!("seed {}", run.seed);
        run.assert_passed();
    });
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build().unwrap().block_on(runs);
}

/// Runs the test with this name on all cores. Returns the runs in the order of their seeds.
pub fn run_seeds(test: &str, seeds: impl Iterator<Item = u64>) -> impl Stream<Item = Run> + Unpin {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    stream::iter(seeds)
        .map(move |seed| Run::of(test, seed))
        .buffered(cores)
}

pub struct Run {
    pub seed: u64,
    pub outcome: Outcome,
    pub trace: String,
    replay: String,
}

impl Run {
    pub async fn of(test: &str, seed: u64) -> Self {
        let faults = env::var(FAULTS).map_or(String::new(), |names| format!("{FAULTS}={names} "));
        let replay = format!(
            "{faults}{SEED}={seed} {TRACE}=1 cargo test --release --test simulation {test} -- --exact --nocapture"
        );
        // A child that is killed cannot remove its own folder.
        let folder = tempfile::tempdir().unwrap();
        let child = Command::new(env::current_exe().unwrap())
            // With more threads, the test runner would add a line to the trace after a minute of real time.
            .args([test, "--exact", "--nocapture", "--test-threads=1"])
            .env("TMPDIR", folder.path())
            .env(SEED, seed.to_string())
            .env(TRACE, "1")
            .env("RUST_BACKTRACE", "0")
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output();
        let output = timeout(REAL_TIME_LIMIT, child)
            .await
            .unwrap_or_else(|_| panic!("the run does not end: {replay}"))
            .unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        let output = String::from_utf8_lossy(&output.stdout);
        let (trace, mut outcome) = match output.rsplit_once(OUTCOME) {
            Some((trace, rest)) => {
                let outcome = serde_json::from_str(rest.lines().next().unwrap());
                (trace, outcome.unwrap())
            }
            None => {
                let outcome = Outcome {
                    violation: Some(format!("the run has no outcome: {errors}")),
                    ..Outcome::default()
                };
                (&*output, outcome)
            }
        };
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

    /// Panics with the end of the trace if the run has broken a promise or an assertion.
    pub fn assert_passed(&self) {
        if let Some(violation) = &self.outcome.violation {
            let end = self.trace.lines().tail(TAIL_LINES).join("\n");
            panic!("{end}\n{violation}\nreplay: {}", self.replay);
        }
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
