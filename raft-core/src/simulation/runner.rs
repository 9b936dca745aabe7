//! Runs one scenario with one seed, in a thread of its own.
//!
//! The functions here are generic, and what they call in the cluster is `async`. So openraft is compiled for virtual
//! time only in programs that run a simulation, and not in every build that has the feature.

use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::Duration;

use openraft::AsyncRuntime;
use openraft::type_config::TypeConfigExt;
use openraft_rt_sim::SimRuntime;

use super::cluster::{Builds, Cluster};
use super::violation::{Cause, Violation, catch, check};
use super::virtual_time::{C, Simulated};
use super::world::World;
use crate::runtime::timeout_at;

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
    // An assertion in openraft panics, and so does the runtime's check for tasks that spin or deadlock.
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

/// Runs a scenario until its end or the first violation. Returns numbers about the run, for people.
pub(super) fn simulate(
    seed: u64,
    world: &Arc<World>,
    builds: Builds,
    scenario: impl AsyncFnOnce(&mut Cluster),
) -> Result<String, Violation> {
    let what = "creating a folder for snapshots";
    let folder = check(Cause::Cluster, what, tempfile::tempdir)?;
    let mut cluster = Cluster::new(world.clone(), builds, folder.path());
    let mut runtime = SimRuntime::with_seed(seed);
    let done = runtime.block_on(async {
        let until = C::now() + MAX_VIRTUAL_TIME;
        let whole_run = async {
            cluster.initialize().await;
            scenario(&mut cluster).await;
        };
        tokio::select! {
            biased;
            () = world.wait_for_violation() => Some(()),
            done = timeout_at::<Simulated, _>(until, whole_run) => done,
        }
    });
    if done.is_none() {
        world.violation(format!(
            "not done after {MAX_VIRTUAL_TIME:?} of virtual time"
        ));
    }
    drop(runtime);
    Ok(cluster.summary())
}
