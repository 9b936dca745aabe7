//! Without a judge, the simulation finds the usual mistakes, and says which one it is.

use std::collections::HashSet;
use std::fmt::Debug;
use std::io::{self, Read};
use std::marker::PhantomData;

use raft_core::simulation::{Cause, Failure, Scenario, Simulation};
use raft_core::{EntryContext, MAX_COMMAND_BYTES, MachineError, SnapshotWriter, StateMachine};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::store::{Quirk, simulation};

#[track_caller]
pub fn expect<M>(simulation: Simulation<M>, cause: Cause, text: &str) -> Box<Failure>
where
    M: StateMachine<Command: Debug, Response: Debug + PartialEq>,
{
    let failure = simulation.run().unwrap_err();
    println!("{failure}");
    assert_eq!(failure.cause, cause);
    assert!(failure.message.contains(text), "expected: {text}");
    failure
}

#[test]
fn run_finds_a_clock_of_whole_seconds() {
    let simulation = simulation(Quirk::StoresSeconds);
    expect(simulation, Cause::NotDeterministic, "a clock");
}

#[test]
fn run_finds_a_random_number_in_the_state() {
    let simulation = simulation(Quirk::StoresRandomNumber);
    expect(simulation, Cause::NotDeterministic, "snapshots differ");
}

#[test]
fn run_finds_hash_order_in_a_response() {
    let simulation = simulation(Quirk::ListsInHashOrder);
    let failure = expect(simulation, Cause::NotDeterministic, "differ: `Keys([");
    assert!(failure.last_steps.last().unwrap().contains("List -> Keys"));
}

#[test]
fn run_finds_an_eviction_in_hash_order() {
    let simulation = simulation(Quirk::EvictsInHashOrder);
    expect(simulation, Cause::NotDeterministic, "order of a hash map");
}

#[test]
fn run_finds_hash_order_in_a_view() {
    let simulation = simulation(Quirk::StoresHashOrder).view(|store| store.state.note.clone());
    expect(simulation, Cause::NotDeterministic, "views differ");
}

/// Removes duplicates with a hash set, and keeps the set's order. No response shows it.
struct Tags(Vec<u8>);

impl StateMachine for Tags {
    type Command = u8;
    type Response = ();

    fn apply(&mut self, _: EntryContext, tag: u8) -> Result<(), MachineError> {
        let tags: HashSet<u8> = self.0.drain(..).chain([tag]).collect();
        self.0.extend(tags);
        Ok(())
    }

    fn freeze(&self) -> SnapshotWriter {
        let tags = self.0.clone();
        Box::new(move |out| out.write_all(&tags))
    }

    fn restore(&self, snapshot: &mut dyn Read) -> io::Result<Self> {
        let mut tags = Vec::new();
        snapshot.read_to_end(&mut tags)?;
        Ok(Self(tags))
    }
}

#[test]
fn run_finds_hash_order_in_a_stored_list() {
    let simulation = Simulation::new(|| Tags(Vec::new()), |random, _| random.below(20) as u8);
    expect(simulation, Cause::NotDeterministic, "snapshots differ");
}

/// In production, this would stop nodes.
#[test]
fn run_finds_hash_order_in_freeze_for_comparison() {
    let simulation = simulation(Quirk::ComparesHashOrder);
    let text = "`freeze_for_comparison` differ";
    expect(simulation, Cause::NotDeterministic, text);
}

#[test]
fn run_finds_a_field_that_restore_loses() {
    let simulation = simulation(Quirk::RestoreDropsNote);
    expect(simulation, Cause::Snapshot, "Look for a field");
}

#[test]
fn run_finds_a_field_that_freeze_loses() {
    let simulation = simulation(Quirk::FreezeDropsVersion);
    let text = "responses differ: `Version(2)` and `Version(1)`";
    expect(simulation, Cause::Snapshot, text);
}

#[test]
fn view_finds_a_lost_field_that_nothing_else_shows() {
    simulation(Quirk::FreezeDropsNote).run().unwrap();
    let simulation = simulation(Quirk::FreezeDropsNote).view(|store| store.state.clone());
    expect(simulation, Cause::Snapshot, ", note: []}`");
}

#[test]
fn run_finds_a_restore_that_keeps_old_keys() {
    let simulation = simulation(Quirk::RestoreMerges);
    expect(simulation, Cause::Snapshot, "the state that it replaces");
}

#[test]
fn run_finds_a_writer_that_sees_later_commands() {
    let simulation = simulation(Quirk::FreezeSharesVersion);
    expect(simulation, Cause::Snapshot, "applied later");
}

#[test]
fn run_finds_a_comparison_that_sees_later_commands() {
    let simulation = simulation(Quirk::ComparisonSharesVersion);
    let text = "`freeze_for_comparison` returns sees commands";
    expect(simulation, Cause::Snapshot, text);
}

#[test]
fn run_finds_a_restore_that_ignores_short_reads() {
    let simulation = simulation(Quirk::RestoreReadsOnce);
    expect(simulation, Cause::Snapshot, "Use `read_exact`");
}

#[test]
fn run_reports_the_error_of_restore() {
    let simulation = simulation(Quirk::RestoreFails);
    let text = "`restore` failed: unknown format";
    expect(simulation, Cause::Snapshot, text);
}

#[test]
fn run_reports_message_and_index_of_a_failed_apply() {
    for (quirk, text) in [
        (Quirk::PanicsOnMissingKey, "`apply` panicked: key"),
        (Quirk::FailsOnMissingKey, "`apply` failed: key"),
    ] {
        let failure = expect(simulation(quirk), Cause::MachineFailed, text);
        let (index, last) = (failure.entry.unwrap().index, failure.last_steps.last());
        assert!(last.unwrap().starts_with(&format!("entry {index}, ")));
        assert!(last.unwrap().contains("Delete"));
    }
}

/// Ignores its commands.
struct Sink<C>(PhantomData<fn(C)>);

impl<C: Serialize + DeserializeOwned + Send + 'static> StateMachine for Sink<C> {
    type Command = C;
    type Response = ();

    fn apply(&mut self, _: EntryContext, _: C) -> Result<(), MachineError> {
        Ok(())
    }

    fn freeze(&self) -> SnapshotWriter {
        Box::new(|_| Ok(()))
    }

    fn restore(&self, _: &mut dyn Read) -> io::Result<Self> {
        Ok(Self(PhantomData))
    }
}

fn proposing<C>(command: C) -> Simulation<Sink<C>>
where
    C: Serialize + DeserializeOwned + Clone + Debug + Send + 'static,
{
    Simulation::new(|| Sink(PhantomData), move |_, _| command.clone())
        .scenarios([Scenario::RandomFaults])
}

#[test]
fn run_finds_a_command_that_cannot_be_read_back() {
    #[derive(Clone, Debug, Serialize, Deserialize)]
    struct Put {
        #[serde(skip_serializing_if = "Option::is_none")]
        ttl: Option<u64>,
    }
    let skipped = proposing(Put { ttl: None });
    let failure = expect(skipped, Cause::Command, "the field `ttl`");
    assert!(failure.message.starts_with("`Put { ttl: None }`: "));
    let json = proposing(serde_json::json!(7));
    expect(json, Cause::Command, "`Number(7)`: ");
}

#[test]
fn run_finds_a_command_of_a_version_that_is_too_high() {
    let simulation = simulation(Quirk::ForgetsCommandVersion);
    expect(simulation, Cause::Command, "`Count`: it has version 2");
}

#[test]
fn run_finds_a_command_that_is_too_large() {
    let large = proposing("x".repeat(MAX_COMMAND_BYTES));
    let failure = expect(large, Cause::Command, &MAX_COMMAND_BYTES.to_string());
    assert!(failure.message.len() < 1_000);
}
