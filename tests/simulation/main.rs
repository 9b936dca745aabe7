//! Runs the lock table on three simulated nodes, under faults. Every response and event on every node must match the
//! specification, and no acknowledged command may be lost.
//!
//! `PALISADE_SEED` and `PALISADE_CASES` say where to begin and how many seeds to run.

#![cfg(test)]

#[path = "../../lock-service/model/tests/model/commands.rs"]
mod commands;
#[path = "../../lock-service/model/tests/model/workload.rs"]
#[allow(dead_code, reason = "the model's own tests use all of it")]
mod workload;

use std::collections::BTreeMap;
use std::io::{self, Read};

use lock_model::{self as model, Command, Entry, EntryOutcome, LockTable, Timestamp};
use lock_specification::{Specification, difference};
use raft_core::simulation::{
    Run, Subject, crash_all_repeatedly, cut_one_way_repeatedly, inject_random_faults,
    propose_to_a_leader_that_is_cut_off, read_at_a_replaced_leader,
    send_snapshots_to_troubled_followers, stop_a_leader_that_has_applied_nothing,
};
use raft_core::{EntryContext, MachineError, NodeId, SnapshotWriter, StateMachine};
use test_support::properties::seeds;
use workload::Workload;

/// The lock table, replicated as in `palisaded`.
struct LockMachine {
    table: LockTable,
    /// A planted bug: how much later than the log says this node applies an entry.
    late_ms: u64,
}

/// Converts a log entry's index and stamp to the model's `Entry`. The stamp is in microseconds.
fn entry(entry: EntryContext, late_ms: u64) -> Entry {
    Entry {
        index: entry.index,
        now: Timestamp(entry.stamp / 1_000 + late_ms),
    }
}

impl StateMachine for LockMachine {
    type Command = Command;
    type Response = EntryOutcome;

    fn apply(&mut self, at: EntryContext, command: Command) -> Result<EntryOutcome, MachineError> {
        let outcome = self.table.apply(entry(at, self.late_ms), &command);
        self.table
            .check()
            .map_err(|found| MachineError(found.to_string()))?;
        Ok(outcome)
    }

    fn freeze_for_comparison(&self) -> Option<SnapshotWriter> {
        Some(self.freeze())
    }

    fn freeze(&self) -> SnapshotWriter {
        let frozen = self.table.freeze();
        Box::new(move |mut out| frozen.write(&mut out))
    }

    fn restore(&self, mut snapshot: &mut dyn Read) -> io::Result<Self> {
        Ok(Self {
            table: LockTable::read(&mut snapshot).map_err(io::Error::other)?,
            late_ms: self.late_ms,
        })
    }
}

/// Sends random commands, and compares their outcomes with the specification.
struct Locks {
    workload: Workload,
    specification: Specification,
    /// The outcomes that the specification expects, by log index and by the command's number within its entry.
    expected: BTreeMap<(u64, u32), EntryOutcome>,
    late: Option<NodeId>,
}

impl Locks {
    fn new(seed: u64) -> Self {
        Self::with(Workload::new(seed))
    }

    fn with(workload: Workload) -> Self {
        Self {
            workload,
            specification: Specification::default(),
            expected: BTreeMap::new(),
            late: None,
        }
    }
}

impl Subject for Locks {
    type Machine = LockMachine;

    fn machine(&self, node: NodeId) -> LockMachine {
        LockMachine {
            table: LockTable::new(),
            late_ms: u64::from(self.late == Some(node)),
        }
    }

    fn command(&mut self, state: &LockMachine) -> Command {
        self.workload.next(&state.table).1
    }

    fn judge(
        &mut self,
        at: EntryContext,
        command: &Command,
        outcome: &EntryOutcome,
    ) -> Result<(), String> {
        let expected = self
            .expected
            .entry((at.index, at.ordinal))
            .or_insert_with(|| self.specification.apply(entry(at, 0), command));
        match difference(outcome, expected) {
            None => Ok(()),
            Some(other) => Err(format!("after {command:?}, {other}")),
        }
    }
}

/// The number of trace lines to print if a run fails.
const TAIL: usize = 200;

fn how_to_replay(seed: u64) -> String {
    format!(
        "replay: PALISADE_SEED={seed} PALISADE_CASES=1 \
         cargo test --workspace --test simulation"
    )
}

/// Runs a scenario with several seeds, and fails at the first violation.
fn check(scenario: fn(u64, Locks) -> Run, workload: fn(u64) -> Workload) {
    for seed in seeds(2) {
        let run = scenario(seed, Locks::with(workload(seed)));
        println!("seed {seed}: {}", run.summary);
        assert!(
            run.violations.is_empty(),
            "seed {seed}: {} violations, the first: {:#?}\n{}\nthe end of the trace:\n{}",
            run.violations.len(),
            &run.violations[..run.violations.len().min(3)],
            how_to_replay(seed),
            run.trace[run.trace.len().saturating_sub(TAIL)..].join("\n"),
        );
    }
}

#[test]
fn random_faults_change_no_answer_and_lose_no_command() {
    check(inject_random_faults, Workload::new);
}

#[test]
fn nodes_agree_which_clients_are_passed_over() {
    check(inject_random_faults, Workload::with_absent_clients);
}

#[test]
fn clients_are_served_soon_after_all_nodes_crash() {
    check(crash_all_repeatedly, Workload::new);
}

#[test]
fn clients_are_served_during_one_way_cuts() {
    check(cut_one_way_repeatedly, Workload::new);
}

#[test]
fn troubled_followers_catch_up_by_snapshots() {
    let scenario = |seed, subject| {
        let run = send_snapshots_to_troubled_followers(seed, subject);
        // At a start, a snapshot replaces no command.
        let is_sent = |line: &&String| line.contains(" restores ") && !line.ends_with(" over 0");
        let sent = run.trace.iter().filter(is_sent).count();
        assert!(
            sent > 0 || !run.violations.is_empty(),
            "seed {seed}: {sent}"
        );
        run
    };
    check(scenario, Workload::new);
}

#[test]
fn late_acknowledgements_confirm_no_replaced_leader() {
    check(read_at_a_replaced_leader, Workload::new);
}

#[test]
fn simulation_finds_a_node_that_uses_its_own_clock() {
    for seed in seeds(1) {
        let mut subject = Locks::new(seed);
        subject.late = Some(NodeId(2));
        let run = inject_random_faults(seed, subject);
        let is_found = run.violations.iter().any(|violation| {
            violation.contains(" instead of ") || violation.contains("different states")
        });
        assert!(is_found, "{:?}; {}", run.violations, how_to_replay(seed));
    }
}

#[test]
fn seed_determines_the_trace() {
    let trace = |seed| inject_random_faults(seed, Locks::new(seed)).trace;
    for seed in seeds(1) {
        let (first, second) = (trace(seed), trace(seed));
        let mut lines = first.iter().zip(&second);
        if let Some((one, other)) = lines.find(|(one, other)| one != other) {
            panic!("{one}\n{other}\n{}", how_to_replay(seed));
        }
        assert_eq!(first.len(), second.len(), "{}", how_to_replay(seed));
        assert_ne!(first, trace(seed + 1));
    }
}

#[test]
fn leader_without_quorum_pauses_between_attempts() {
    for seed in seeds(3) {
        let trace = propose_to_a_leader_that_is_cut_off(seed, Locks::new(seed)).trace;
        let comes = |line: &&String| line.contains("here it comes");
        let tries = trace
            .iter()
            .skip_while(|line| !comes(line))
            .filter(|line| line.contains(" stamps "))
            .count();
        let refused = trace
            .iter()
            .any(|line| line.contains("answered Err(NotProposed)"));
        let replay = how_to_replay(seed);
        assert!(refused && tries < 40, "{tries} tries; {replay}");
    }
}

#[test]
fn leader_that_stops_early_leaves_no_spinning_task() {
    for seed in seeds(3) {
        let run = stop_a_leader_that_has_applied_nothing(seed, Locks::new(seed));
        let replay = how_to_replay(seed);
        assert!(run.violations.is_empty(), "{:?}; {replay}", run.violations);
        let answered = run.trace.iter().any(|line| line.contains("answered Err("));
        assert!(answered, "{replay}");
    }
}
