//! Tests the library itself in long runs. All nodes must apply the same commands, and lose none that was acknowledged.
//!
//! `PALISADE_SEED` and `PALISADE_CASES` say where to begin and how many seeds to run.

use std::collections::BTreeMap;
use std::io::{self, Read};

use raft_core::simulation::{
    Run, Subject, crash_all_repeatedly, cut_one_way_repeatedly, inject_random_faults,
    propose_to_a_leader_that_is_cut_off, read_at_a_replaced_leader,
    send_snapshots_to_troubled_followers, stop_a_leader_that_has_applied_nothing,
};
use raft_core::{EntryContext, MachineError, NodeId, SnapshotWriter, StateMachine};
use test_support::properties::seeds;

/// A checksum of all commands, with their places and stamps. Each response shows it.
struct Checksum {
    sum: u32,
    /// A planted bug: this node adds so much to each stamp.
    clock_error: u64,
}

impl StateMachine for Checksum {
    type Command = u64;
    type Response = u32;

    fn apply(&mut self, at: EntryContext, command: u64) -> Result<u32, MachineError> {
        for number in [
            at.index,
            at.ordinal.into(),
            at.stamp + self.clock_error,
            command,
        ] {
            self.sum = crc32c::crc32c_append(self.sum, &number.to_be_bytes());
        }
        Ok(self.sum)
    }

    fn freeze_for_comparison(&self) -> Option<SnapshotWriter> {
        Some(self.freeze())
    }

    fn freeze(&self) -> SnapshotWriter {
        let sum = self.sum;
        Box::new(move |out| write!(out, "{sum}"))
    }

    fn restore(&self, snapshot: &mut dyn Read) -> io::Result<Self> {
        let sum = io::read_to_string(snapshot)?
            .parse()
            .map_err(io::Error::other)?;
        Ok(Self { sum, ..*self })
    }
}

/// Sends numbered commands, and expects the same response from each node.
#[derive(Default)]
struct Clients {
    sent: u64,
    /// By log index, and by the command's number within its entry.
    first_responses: BTreeMap<(u64, u32), u32>,
    node_with_own_clock: Option<NodeId>,
}

impl Subject for Clients {
    type Machine = Checksum;

    fn machine(&self, node: NodeId) -> Checksum {
        Checksum {
            sum: 0,
            clock_error: u64::from(self.node_with_own_clock == Some(node)),
        }
    }

    fn command(&mut self, _: &Checksum) -> u64 {
        self.sent += 1;
        self.sent
    }

    fn judge(&mut self, at: EntryContext, command: &u64, sum: &u32) -> Result<(), String> {
        let place = (at.index, at.ordinal);
        let first = self.first_responses.entry(place).or_insert(*sum);
        if first == sum {
            return Ok(());
        }
        Err(format!("command {command} gives {sum} instead of {first}"))
    }
}

/// The number of trace lines to print if a run fails.
const TAIL: usize = 200;

fn how_to_replay(seed: u64) -> String {
    format!(
        "replay: PALISADE_SEED={seed} PALISADE_CASES=1 \
         cargo test --release --test simulate log::"
    )
}

/// Runs a scenario with several seeds, and fails at the first violation.
fn check(scenario: fn(u64, Clients) -> Run) {
    for seed in seeds(2) {
        let run = scenario(seed, Clients::default());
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
    check(inject_random_faults);
}

#[test]
fn clients_are_served_soon_after_all_nodes_crash() {
    check(crash_all_repeatedly);
}

#[test]
fn clients_are_served_during_one_way_cuts() {
    check(cut_one_way_repeatedly);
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
    check(scenario);
}

#[test]
fn late_acknowledgements_confirm_no_replaced_leader() {
    check(read_at_a_replaced_leader);
}

#[test]
fn simulation_finds_a_node_that_uses_its_own_clock() {
    for seed in seeds(1) {
        let subject = Clients {
            node_with_own_clock: Some(NodeId(2)),
            ..Clients::default()
        };
        let run = inject_random_faults(seed, subject);
        let is_found = run.violations.iter().any(|violation| {
            violation.contains(" instead of ") || violation.contains("different states")
        });
        assert!(is_found, "{:?}; {}", run.violations, how_to_replay(seed));
    }
}

#[test]
fn seed_determines_the_trace() {
    let trace = |seed| inject_random_faults(seed, Clients::default()).trace;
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
        let trace = propose_to_a_leader_that_is_cut_off(seed, Clients::default()).trace;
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
        let run = stop_a_leader_that_has_applied_nothing(seed, Clients::default());
        let replay = how_to_replay(seed);
        assert!(run.violations.is_empty(), "{:?}; {replay}", run.violations);
        let answered = run.trace.iter().any(|line| line.contains("answered Err("));
        assert!(answered, "{replay}");
    }
}
