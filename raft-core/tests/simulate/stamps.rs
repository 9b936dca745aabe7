//! A machine that measures time with stamps. docs/library/state-machine.md shows the safe way.

use std::io::{self, Read};

use raft_core::simulation::{Cause, Scenario, Simulation};
use raft_core::{EntryContext, MachineError, SnapshotWriter, StateMachine};

use crate::planted_bugs::expect;

/// Returns the milliseconds since the previous command.
type Advance = fn(&mut Stopwatch, EntryContext) -> u64;

struct Stopwatch {
    now_ms: u64,
    advance: Advance,
}

impl Stopwatch {
    fn advance_time(&mut self, entry: EntryContext) -> u64 {
        let elapsed_ms = entry.stamp.saturating_sub(self.now_ms);
        self.now_ms = self.now_ms.max(entry.stamp);
        elapsed_ms
    }

    fn subtract_previous_stamp(&mut self, entry: EntryContext) -> u64 {
        let elapsed_ms = entry.stamp - self.now_ms;
        self.now_ms = entry.stamp;
        elapsed_ms
    }

    fn count_time_twice(&mut self, entry: EntryContext) -> u64 {
        let elapsed_ms = entry.stamp.saturating_sub(self.now_ms);
        self.now_ms = entry.stamp;
        elapsed_ms
    }
}

impl StateMachine for Stopwatch {
    type Command = ();
    type Response = u64;

    fn apply(&mut self, entry: EntryContext, (): ()) -> Result<u64, MachineError> {
        Ok((self.advance)(self, entry))
    }

    fn freeze(&self) -> SnapshotWriter {
        let now_ms = self.now_ms;
        Box::new(move |out| write!(out, "{now_ms}"))
    }

    fn restore(&self, snapshot: &mut dyn Read) -> io::Result<Self> {
        let now_ms = serde_json::from_reader(snapshot)?;
        Ok(Self { now_ms, ..*self })
    }
}

fn simulation(advance: Advance) -> Simulation<Stopwatch> {
    Simulation::new(move || Stopwatch { now_ms: 0, advance }, |_, _| ())
        .stamps(|time| 1_800_000_000_000 + time.as_millis() as u64)
        .scenarios([Scenario::Handovers])
        .judge((0, 0), |(sum, highest), entry, (), elapsed_ms| {
            (*sum, *highest) = (*sum + elapsed_ms, entry.stamp.max(*highest));
            assert_eq!(sum, highest, "time was lost or counted twice");
            Ok(())
        })
}

#[test]
fn run_accepts_a_machine_that_keeps_the_highest_stamp() {
    simulation(Stopwatch::advance_time).run().unwrap();
}

#[test]
fn each_scenario_finds_a_subtraction_of_the_previous_stamp() {
    for &scenario in Scenario::ALL {
        let simulation = simulation(Stopwatch::subtract_previous_stamp).scenarios([scenario]);
        let text = "subtract with overflow. The stamp fell from ";
        expect(simulation, Cause::MachineFailed, text);
    }
}

#[test]
fn run_blames_a_stamp_that_fell_before_the_failure() {
    let simulation = simulation(Stopwatch::count_time_twice);
    expect(simulation, Cause::Judge, "Keep the highest timestamp");
}

#[test]
fn run_does_not_blame_stamps_for_another_mistake() {
    let simulation = simulation(Stopwatch::advance_time).judge((), |(), entry, (), _| {
        assert!(entry.term < 5, "too many terms");
        Ok(())
    });
    let failure = expect(simulation, Cause::Judge, "too many terms");
    assert!(!failure.message.contains("stamp"));
}
