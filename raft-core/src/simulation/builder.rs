//! Describes a test of a state machine, and runs it with each seed in each scenario.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt::Debug;
use std::io::{self, Write};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use itertools::iproduct;
use parking_lot::Mutex;

use super::cluster::Builds;
use super::machines::{Machines, encode};
use super::outcome::{Failure, Summary};
use super::random::Random;
use super::replay::{Invariant, Judge, Replay, compare_responses};
use super::replica::{Driver, Encoded, NewReplica};
use super::runner::{MAX_REAL_TIME, run_with_limit, simulate};
use super::scenario::{Length, Scenario};
use super::upgrade::{OldBuild, UpgradeLog};
use super::violation::{Cause, Violation, show};
use super::world::World;
use crate::machine::{EntryContext, StateMachine};

const SHOWN_TRACE_LINES: usize = 20;
const NO_VIEW: &str =
    "this simulation has `upgrade_from` and no `view`, so it can miss a `restore` that loses data";

type Generator<M> = Box<dyn FnMut(&mut Random, &M) -> <M as StateMachine>::Command + Send>;

/// Takes the seed of the run, and the conversion of stamps.
type OldReplicas = dyn Fn(u64, fn(Duration) -> u64) -> NewReplica;

/// The build from which each run is upgraded.
struct Old<M> {
    machines: Arc<dyn OldBuild<M>>,
    replicas: Box<OldReplicas>,
}

/// A test of a state machine on a simulated cluster. See the [module](super) for an example.
#[must_use = "a simulation does nothing until `run` is called"]
pub struct Simulation<M: StateMachine> {
    pub(super) machines: Machines<M>,
    /// Generators and judges have state, so each run gets new ones.
    new_generator: Box<dyn Fn() -> Generator<M>>,
    new_judges: Vec<Box<dyn Fn() -> Judge<M>>>,
    invariants: Vec<Invariant<M>>,
    old: Option<Old<M>>,
    seeds: Vec<u64>,
    scenarios: Vec<Scenario>,
    time_limit: Duration,
}

impl<M: StateMachine<Command: Debug, Response: Debug + PartialEq>> Simulation<M> {
    /// `empty` makes the machine with which a node starts. `command` makes the next command of a client, and sees the
    /// state of the client's node, which may be out of date. Each run starts with its own clone of `command`.
    ///
    /// A seed repeats a run if `command` depends only on its arguments, and not on the order of a hash map.
    pub fn new(
        empty: impl Fn() -> M + Send + Sync + 'static,
        command: impl FnMut(&mut Random, &M) -> M::Command + Clone + Send + 'static,
    ) -> Self {
        Self {
            machines: Machines::new(move |_| empty()),
            new_generator: Box::new(move || Box::new(command.clone())),
            new_judges: Vec::new(),
            invariants: Vec::new(),
            old: None,
            seeds: vec![1],
            scenarios: Scenario::ALL.to_vec(),
            time_limit: MAX_REAL_TIME,
        }
    }

    /// Adds a rule that must hold for the empty machine, after each command, and after `restore`. It may return an
    /// error or panic.
    pub fn invariant(
        mut self,
        holds: impl Fn(&M) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        self.invariants.push(Arc::new(holds));
        self
    }

    /// Adds a judge of responses. It gets each committed command once, in log order, and may return an error or panic.
    /// Each run starts with a clone of `model`, in which the judge can keep what it expects. To explain a failure, a
    /// second clone may get the commands with other stamps.
    pub fn judge<Model: Clone + Send + 'static>(
        mut self,
        model: Model,
        judge: impl Fn(&mut Model, EntryContext, &M::Command, &M::Response) -> Result<(), String>
        + Clone
        + Send
        + 'static,
    ) -> Self {
        self.new_judges.push(Box::new(move || {
            let (mut model, judge) = (model.clone(), judge.clone());
            Box::new(move |entry, command, response| judge(&mut model, entry, command, response))
        }));
        self
    }

    /// Says which part of a machine is its state: machines that got the same commands must have equal views. Views are
    /// compared instead of snapshots. They also show a field that is in no snapshot and in no response. If your
    /// machine `Bank` is `Clone`, `Debug` and `PartialEq`, pass `|bank| Bank::clone(bank)`, which also works with
    /// sessions.
    pub fn view<V: Debug + PartialEq + 'static>(
        mut self,
        view: impl Fn(&M) -> V + Send + Sync + 'static,
    ) -> Self {
        self.machines.view = Some(Arc::new(move |machine| Box::new(view(machine))));
        self
    }

    /// Begins each run with the machine of `old` on all nodes, and upgrades them one at a time, under load and faults.
    /// One node also goes back. Then the version of commands rises, and the scenario begins. Until then, commands above
    /// the old [`COMMAND_VERSION`](StateMachine::COMMAND_VERSION) are refused.
    ///
    /// This finds an old command whose encoding or effect has changed, a new command without a higher version, a
    /// snapshot that the other build cannot read, and a state that depends on when its node was upgraded: see
    /// [`Cause::Upgrade`]. The responses of the two builds are not compared, unless a session repeats one.
    ///
    /// Without a [`view`](Self::view), a `restore` that loses data can pass, so give each build one. Only the machine, the
    /// generator and the view of `old` are used.
    pub fn upgrade_from<OldMachine>(mut self, old: Simulation<OldMachine>) -> Self
    where
        OldMachine: StateMachine<Command: Debug, Response: Debug + PartialEq>,
    {
        self.old = Some(Old {
            machines: Arc::new(old.machines.clone()),
            replicas: Box::new(move |seed, stamp| {
                // With the same numbers, both generators would open the same sessions.
                let mut driver = old.driver(!seed);
                driver.machines.stamp = stamp;
                driver.into_replicas()
            }),
        });
        self
    }

    /// Converts the time on the leader's clock to [`EntryContext::stamp`]. By default, a stamp is that time in
    /// microseconds.
    ///
    /// The time is virtual, begins near 0, and a run covers some seconds of it. The clocks of the nodes differ by up to
    /// 3 s, and are set forward and back. So a stamp can be lower than the one before, even in the same term.
    pub fn stamps(mut self, stamp: fn(Duration) -> u64) -> Self {
        self.machines.stamp = stamp;
        self
    }

    /// Sets the seeds, for example `1..=100`. The default is the seed 1 alone, because a seed takes about ten seconds
    /// without optimisation.
    ///
    /// # Panics
    /// If there is none.
    pub fn seeds(mut self, seeds: impl IntoIterator<Item = u64>) -> Self {
        self.seeds = seeds.into_iter().collect();
        assert!(!self.seeds.is_empty(), "`seeds` needs at least one seed");
        self
    }

    /// Sets the scenarios. By default, [all](Scenario::ALL) run.
    ///
    /// # Panics
    /// If there is none.
    pub fn scenarios(mut self, scenarios: impl IntoIterator<Item = Scenario>) -> Self {
        self.scenarios = scenarios.into_iter().collect();
        assert!(
            !self.scenarios.is_empty(),
            "`scenarios` needs at least one scenario"
        );
        self
    }

    /// Sets how much real time the cluster of one run may take, and then the replay of its log. Two minutes by default.
    pub fn time_limit(mut self, limit: Duration) -> Self {
        self.time_limit = limit;
        self
    }

    /// Runs each scenario with each seed, one after the other, until something breaks. Blocking; needs no runtime.
    pub fn run(&self) -> Result<Summary, Box<Failure>> {
        let mut summary = Summary::default();
        for (&seed, &scenario) in iproduct!(&self.seeds, &self.scenarios) {
            let world = Arc::<World>::default();
            let violation = self.run_once(seed, scenario, &world, summary.runs == 0);
            let mut state = world.state();
            if let Some(violation) = violation {
                let trace = mem::take(&mut state.trace);
                return Err(Box::new(failure(seed, scenario, violation, trace)));
            }
            summary.runs += 1;
            summary.commands += state.applied.len() as u64;
            summary.leaders += state.leaders.len() as u64;
            summary.crashes += state.crashes;
            summary.snapshots_restored += state.snapshots_installed;
        }
        let can_compare = |machine: M| machine.freeze_for_comparison().is_some();
        summary.lacks_view = self.old.is_some()
            && self.machines.view.is_none()
            && !self.machines.empty().is_ok_and(can_compare);
        if summary.lacks_view {
            // The test runner would hide `eprintln!` in a test that passes. If this fails, the summary still says it.
            let _ = writeln!(io::stderr(), "warning: {NO_VIEW}");
        }
        Ok(summary)
    }

    /// Runs the cluster, and replays its log.
    fn run_once(
        &self,
        seed: u64,
        scenario: Scenario,
        world: &Arc<World>,
        is_first: bool,
    ) -> Option<Violation> {
        let builds = Builds {
            new: self.driver(seed).into_replicas(),
            old: self
                .old
                .as_ref()
                .map(|old| (old.replicas)(seed, self.machines.stamp)),
        };
        let old = self.old.as_ref().map(|old| old.machines.clone());
        world.state().old_version = old.as_ref().map(|old| old.command_version());
        let inside = world.clone();
        run_with_limit(world, self.time_limit, move || {
            simulate(seed, &inside, builds, async move |cluster| {
                scenario.play(cluster, Length::Short).await;
            })
        });
        let in_cluster = world.take_first_violation();
        let can_replay_explain = |violation: &Violation| {
            use Cause::{Command, MachineFailed, NodesDiffer, Snapshot};
            matches!(violation.cause, MachineFailed | NodesDiffer | Snapshot)
                || (violation.cause == Command && old.is_some())
        };
        if !in_cluster.as_ref().is_none_or(can_replay_explain) {
            return in_cluster;
        }
        let replay = Replay::new(self.machines.clone(), self.invariants.clone(), world.log());
        let judges = [(); 2].map(|()| self.new_judges.iter().map(|new| new()).collect());
        let has_cluster_failed = in_cluster.is_some();
        let (machines, commands) = (self.machines.clone(), world.log());
        let before_raise = world.state().applied_before_raise.unwrap_or(commands.len());
        let log = UpgradeLog {
            commands,
            before_raise,
        };
        run_with_limit(world, self.time_limit, move || {
            // In this order, so that a mistake of the new build alone is not blamed on the upgrade.
            old.iter().try_for_each(|old| old.check_commands(&log))?;
            replay.check(judges, is_first, has_cluster_failed)?;
            old.iter()
                .try_for_each(|old| old.check_states(&machines, &log))
        });
        world.take_first_violation().or(in_cluster)
    }

    fn driver(&self, seed: u64) -> Driver<M> {
        let (mut generate, mut random) = ((self.new_generator)(), Random::new(seed));
        let mut first_responses = BTreeMap::new();
        let check_response =
            move |entry: EntryContext, _: &[u8], response: M::Response| match first_responses
                .entry((entry.index, entry.ordinal))
            {
                Entry::Occupied(first) => compare_responses(first.get(), &response),
                Entry::Vacant(free) => {
                    free.insert(response);
                    Ok(())
                }
            };
        Driver {
            machines: self.machines.clone(),
            generate: Mutex::new(Box::new(move |state| generate(&mut random, state))),
            encode: encode_or_show::<M>,
            check_response: Mutex::new(Box::new(check_response)),
            proposes_own_commands: true,
        }
    }
}

fn encode_or_show<M: StateMachine<Command: Debug>>(command: &M::Command) -> Encoded {
    encode::<M>(command).map_err(|wrong| Violation {
        message: format!("`{}`: {}", show(command), wrong.message),
        ..wrong
    })
}

fn failure(seed: u64, scenario: Scenario, violation: Violation, trace: Vec<String>) -> Failure {
    let last_steps = match violation.cause {
        _ if !violation.steps.is_empty() => violation.steps,
        // What the cluster did has no part in these.
        Cause::Command | Cause::TestFunction | Cause::Invariant | Cause::Upgrade => Vec::new(),
        _ => trace[trace.len().saturating_sub(SHOWN_TRACE_LINES)..].to_vec(),
    };
    Failure {
        seed,
        scenario,
        cause: violation.cause,
        message: violation.message,
        entry: violation.entry,
        last_steps,
        trace,
    }
}
