//! Machines inside `Sessions`.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use raft_core::simulation::{Cause, Scenario, Simulation};
use raft_core::{
    EntryContext, MachineError, SessionResponse, Sessions, SnapshotWriter, StateMachine,
};
use serde_json::Value;

use crate::planted_bugs::expect;
use crate::store::{Command, Quirk, Response, Store, random_command};

fn simulation(quirk: Quirk) -> Simulation<Sessions<Store>> {
    Simulation::with_sessions(move || Store::new(quirk), random_command)
        .scenarios([Scenario::AllNodesCrash])
}

#[test]
fn with_sessions_retries_commands_that_apply_once() {
    let repeated = Arc::new(AtomicU64::new(0));
    let counted = repeated.clone();
    simulation(Quirk::OwnCommands)
        .judge(0, move |puts, _, command, response| {
            match (command.command(), response) {
                (Some(Command::Put(..)), SessionResponse::Applied(response)) => {
                    *puts += 1;
                    assert_eq!(response, &Response::Version(*puts));
                }
                (_, SessionResponse::Repeated(_)) => drop(counted.fetch_add(1, Ordering::Relaxed)),
                _ => {}
            }
            Ok(())
        })
        .run()
        .unwrap();
    assert!(repeated.load(Ordering::Relaxed) > 10, "{repeated:?}");
}

#[test]
fn with_sessions_finds_bugs_of_the_inner_machine() {
    let random = simulation(Quirk::StoresRandomNumber);
    expect(random, Cause::NotDeterministic, "snapshots differ");
    let lossy = simulation(Quirk::FreezeDropsNote).view(|store| store.state.clone());
    expect(lossy, Cause::Snapshot, "views differ");
}

/// Its response cannot be read back.
struct Json;

impl StateMachine for Json {
    type Command = u8;
    type Response = Value;

    fn apply(&mut self, _: EntryContext, number: u8) -> Result<Value, MachineError> {
        Ok(number.into())
    }

    fn freeze(&self) -> SnapshotWriter {
        Box::new(|_| Ok(()))
    }

    fn restore(&self, _: &mut dyn Read) -> io::Result<Self> {
        Ok(Self)
    }
}

#[test]
fn with_sessions_finds_a_response_that_is_lost() {
    let simulation = Simulation::with_sessions(|| Json, |_, _| 7);
    expect(simulation, Cause::Judge, "its response is lost");
}
