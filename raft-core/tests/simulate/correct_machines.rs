//! Correct machines pass, even if their snapshots differ from node to node.

use std::collections::BinaryHeap;
use std::io::{self, Read};

use raft_core::simulation::{Scenario, Simulation};
use raft_core::{EntryContext, MachineError, SnapshotWriter, StateMachine};

use crate::store::{Quirk, simulation};

#[test]
fn run_accepts_hash_maps_in_snapshots_and_responses() {
    let simulation = simulation(Quirk::None).scenarios(Scenario::ALL.to_vec());
    let summary = simulation.run().unwrap();
    assert_eq!(summary.runs, 5);
    assert!(summary.commands > 500, "{summary}");
    assert!(summary.leaders > 10, "{summary}");
    assert!(summary.snapshots_restored > 2, "{summary}");
}

#[test]
fn run_accepts_a_checksum_of_a_hash_map() {
    simulation(Quirk::ChecksumInSnapshot).run().unwrap();
}

#[test]
fn run_accepts_the_time_of_day_in_a_snapshot() {
    simulation(Quirk::TimeInSnapshot).run().unwrap();
}

#[test]
fn run_accepts_a_view_with_a_hash_map_and_a_nan() {
    simulation(Quirk::None)
        .view(|store| store.state.clone())
        .run()
        .unwrap();
    simulation(Quirk::None).view(|_| f64::NAN).run().unwrap();
}

/// Keeps the smallest numbers. `restore` arranges the heap differently from the original.
#[derive(Default)]
struct Heap(BinaryHeap<u8>);

impl StateMachine for Heap {
    type Command = u8;
    type Response = Option<u8>;

    fn apply(&mut self, _: EntryContext, number: u8) -> Result<Option<u8>, MachineError> {
        self.0.push(number);
        Ok((self.0.len() > 50).then(|| self.0.pop().unwrap()))
    }

    fn freeze(&self) -> SnapshotWriter {
        let numbers = self.0.clone().into_vec();
        Box::new(move |out| out.write_all(&numbers))
    }

    fn restore(&self, snapshot: &mut dyn Read) -> io::Result<Self> {
        let mut numbers = Vec::new();
        snapshot.read_to_end(&mut numbers)?;
        Ok(Self(numbers.into_iter().rev().collect()))
    }
}

#[test]
fn run_accepts_a_heap_that_restore_rearranges() {
    Simulation::new(Heap::default, |random, _| random.number() as u8)
        .seeds([1])
        .scenarios([Scenario::AllNodesCrash])
        .run()
        .unwrap();
}
