//! Runs one scenario with one seed, in a thread of its own.

use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::Duration;

use tokio::time::timeout;

use super::cluster::{Builds, Cluster};
use super::violation::{Cause, Violation, catch, check};
use super::world::World;
use crate::testbed::clock::trace_with;
use crate::testbed::random;

/// The limit of virtual time. No correct run needs this much.
const MAX_VIRTUAL_TIME: Duration = Duration::from_secs(600);
/// The usual limit of real time. A correct run takes seconds at most.
pub(super) const MAX_REAL_TIME: Duration = Duration::from_secs(120);
/// Without optimisation, the futures of three nodes need more than the stack of a test.
const STACK_BYTES: usize = 16 << 20;

/// Runs `work` in a thread, and records its panic in the world. An endless loop blocks that thread, and only a timeout
/// in real time can detect this. The thread then runs until the process ends.
pub(super) fn run_with_limit<T: Send + 'static>(
    world: &World,
    limit: Duration,
    work: impl FnOnce() -> Result<T, Violation> + Send + 'static,
) -> Option<T> {
    let (done, finished) = sync_channel(1);
    let guarded = move || {
        done.send(catch(Cause::Cluster, "the simulation", work))
            .is_ok()
    };
    let builder = thread::Builder::new().name("simulation".to_owned());
    builder.stack_size(STACK_BYTES).spawn(guarded).unwrap();
    let result = finished.recv_timeout(limit).unwrap_or_else(|_| {
        let late = format!(
            "not done after {limit:?} of real time: the machine is slow, or a loop is endless"
        );
        Err(Violation::new(Cause::TimeLimit, late))
    });
    result.flatten().map_err(|wrong| world.record(wrong)).ok()
}

/// Runs a scenario until its end or the first violation. Returns numbers about the run, for people. This thread
/// must be new.
pub(super) fn simulate(
    seed: u64,
    world: &Arc<World>,
    builds: Builds,
    scenario: impl AsyncFnOnce(&Cluster) + 'static,
) -> Result<String, Violation> {
    let what = "creating a directory for the nodes";
    let folder = check(Cause::Cluster, what, tempfile::tempdir)?;
    random::set_seed(seed);
    let tracing = world.clone();
    trace_with(move |line| tracing.state().trace.push(line));
    let cluster = Cluster::new(world.clone(), builds, folder.path().to_owned());
    let shared = cluster.clone();
    let clients = async move {
        let whole_run = async {
            shared.begin().await;
            scenario(&shared).await;
        };
        if timeout(MAX_VIRTUAL_TIME, whole_run).await.is_err() {
            let late = format!("not done after {MAX_VIRTUAL_TIME:?} of virtual time");
            shared.world.violation(late);
        }
    };
    cluster.testbed.run(
        clients,
        |host| cluster.clone().program(host),
        || !world.state().violations.is_empty(),
    );
    Ok(cluster.summary())
}
