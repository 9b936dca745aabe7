//! Single runs, for a test that needs more control than [`Simulation`](super::Simulation) gives.

use std::mem;
use std::sync::Arc;

use parking_lot::Mutex;

use super::cluster::{Builds, Cluster};
use super::library_scenarios;
use super::machines::{Machines, decode, encode};
use super::replica::Driver;
use super::runner::{MAX_REAL_TIME, run_with_limit, simulate};
use super::scenario::{Length, Scenario};
use super::violation::{Cause, check};
use super::world::World;
use crate::machine::{EntryContext, StateMachine};
use crate::types::NodeId;

/// What a single run tests: a state machine, the commands of its clients, and a check of its responses.
///
/// Prefer [`Simulation`](super::Simulation), which finds more and explains it better. Use this trait if the responses
/// of your machine cannot be compared with `==`, or if nodes must start with different machines. Only the commands
/// of [`command`](Self::command) are proposed. Stamps are microseconds, and rise from entry to entry.
pub trait Subject: Send + 'static {
    /// What the simulated nodes replicate.
    type Machine: StateMachine<Command: Clone>;

    /// The empty machine with which a process of this node starts. `NodeId(1)` is `n0` in the trace.
    fn machine(&self, node: NodeId) -> Self::Machine;

    /// The next command of a client that has seen this state.
    fn command(&mut self, state: &Self::Machine) -> <Self::Machine as StateMachine>::Command;

    /// Fails if a response is wrong. The responses of each node come in log order, mixed with those of the other nodes.
    fn judge(
        &mut self,
        entry: EntryContext,
        command: &<Self::Machine as StateMachine>::Command,
        response: &<Self::Machine as StateMachine>::Response,
    ) -> Result<(), String>;
}

/// What happened in the run of a [`Subject`].
pub struct Run {
    /// Every step, with its virtual time.
    pub trace: Vec<String>,
    /// Broken guarantees. There must be none. The run ends soon after the first.
    pub violations: Vec<String>,
    /// Numbers about the run, to print if there are no violations.
    pub summary: String,
}

fn run<S: Subject>(
    seed: u64,
    subject: S,
    scenario: impl AsyncFnOnce(&Cluster) + Send + 'static,
) -> Run {
    let subject = Arc::new(Mutex::new(subject));
    let (client, judge) = (subject.clone(), subject.clone());
    let driver = Driver {
        machines: Machines::new(move |node| subject.lock().machine(node)),
        generate: Mutex::new(Box::new(move |state| client.lock().command(state))),
        encode: encode::<S::Machine>,
        check_response: Mutex::new(Box::new(move |entry, command, response| {
            let command = decode::<S::Machine>(command)?;
            check(Cause::Judge, "the judge", || {
                judge.lock().judge(entry, &command, &response)
            })
        })),
        proposes_own_commands: false,
    };
    let world = Arc::<World>::default();
    world.state().has_rising_stamps = true;
    let inside = world.clone();
    let summary = run_with_limit(&world, MAX_REAL_TIME, move || {
        let new = driver.into_replicas();
        simulate(seed, &inside, Builds { new, old: None }, scenario)
    });
    let mut state = world.state();
    Run {
        trace: mem::take(&mut state.trace),
        violations: state.violations.drain(..).map(|it| it.message).collect(),
        summary: summary.unwrap_or_default(),
    }
}

fn run_long(seed: u64, subject: impl Subject, scenario: Scenario) -> Run {
    run(seed, subject, async move |cluster| {
        scenario.play(cluster, Length::Long).await;
    })
}

/// A long run of [`Scenario::RandomFaults`].
pub fn inject_random_faults(seed: u64, subject: impl Subject) -> Run {
    run_long(seed, subject, Scenario::RandomFaults)
}

/// A long run of [`Scenario::AllNodesCrash`].
pub fn crash_all_repeatedly(seed: u64, subject: impl Subject) -> Run {
    run_long(seed, subject, Scenario::AllNodesCrash)
}

/// A long run of [`Scenario::OneWayCuts`].
pub fn cut_one_way_repeatedly(seed: u64, subject: impl Subject) -> Run {
    run_long(seed, subject, Scenario::OneWayCuts)
}

/// A long run of [`Scenario::TroubledFollowers`].
pub fn send_snapshots_to_troubled_followers(seed: u64, subject: impl Subject) -> Run {
    run_long(seed, subject, Scenario::TroubledFollowers)
}

#[doc(hidden)]
pub fn stop_a_leader_that_has_applied_nothing(seed: u64, subject: impl Subject) -> Run {
    let scenario = library_scenarios::stop_a_leader_that_has_applied_nothing;
    run(seed, subject, scenario)
}

#[doc(hidden)]
pub fn propose_to_a_leader_that_is_cut_off(seed: u64, subject: impl Subject) -> Run {
    let scenario = library_scenarios::propose_to_a_leader_that_is_cut_off;
    run(seed, subject, scenario)
}

#[doc(hidden)]
pub fn read_at_a_replaced_leader(seed: u64, subject: impl Subject) -> Run {
    run(seed, subject, library_scenarios::read_at_a_replaced_leader)
}
