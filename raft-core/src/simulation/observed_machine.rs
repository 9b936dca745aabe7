//! The state machine that a simulated node runs. It wraps the machine under test, and reports to the world.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::machines::write;
use super::replica::{Command, Replica};
use super::violation::Violation;
use super::world::{Place, World};
use crate::machine::{EntryContext, MachineError, Priority, SnapshotWriter, StateMachine};
use crate::testbed::clock::note;

/// The number of a command of `after_election` or `before_handover`, which no client has proposed.
pub(super) const OWN_COMMAND: u64 = 0;

pub(super) struct ObservedMachine {
    /// The place, the stamp and the number of each applied command.
    pub seen: Vec<(Place, u64, u64)>,
    pub replica: Box<dyn Replica>,
    pub node: usize,
    world: Arc<World>,
    pub applied_stamp: Arc<AtomicU64>,
}

/// A command of the machine under test, with a unique number.
#[derive(Serialize, Deserialize)]
pub(super) struct Numbered {
    number: u64,
    bytes: Bytes,
    priority: Priority,
}

impl Command {
    pub fn numbered(self, number: u64) -> Numbered {
        Numbered {
            number,
            bytes: self.bytes.into(),
            priority: self.priority,
        }
    }
}

impl ObservedMachine {
    pub fn new(world: Arc<World>, node: usize, replica: Box<dyn Replica>) -> Self {
        Self {
            seen: Vec::new(),
            replica,
            node,
            world,
            applied_stamp: Arc::default(),
        }
    }

    fn own_command(&self, command: Result<Option<Command>, Violation>) -> Option<Numbered> {
        let command = command.map_err(|wrong| stop(&self.world, self.node, wrong));
        let command = command.ok()?.filter(|it| self.world.allows(it.version))?;
        Some(command.numbered(OWN_COMMAND))
    }
}

/// Ends the run, and returns an error that stops the node.
fn stop(world: &World, at: usize, violation: Violation) -> io::Error {
    let message = format!("n{at}: {}", violation.message);
    world.record(Violation {
        message: message.clone(),
        ..violation
    });
    io::Error::other(message)
}

impl StateMachine for ObservedMachine {
    type Command = Numbered;
    type Response = u64;

    fn apply(&mut self, entry: EntryContext, command: Numbered) -> Result<u64, MachineError> {
        let (place, node) = ((entry.index, entry.ordinal), self.node);
        let Numbered { number, bytes, .. } = command;
        self.world.record_applied(node, entry, number, &bytes);
        if self.seen.last().is_some_and(|last| last.0 >= place) {
            let again = format!("n{node} applies {place:?} again");
            self.world.violation(again);
        }
        self.seen.push((place, entry.stamp, number));
        self.applied_stamp.store(entry.stamp, Ordering::Relaxed);
        let applied = self.replica.apply(entry, &bytes);
        applied.map_err(|wrong| MachineError(stop(&self.world, node, wrong).to_string()))?;
        Ok(number)
    }

    fn priority(command: &Numbered) -> Priority {
        command.priority
    }

    fn after_election(&self) -> Option<Numbered> {
        self.own_command(self.replica.after_election())
    }

    fn before_handover(&self) -> Option<Numbered> {
        self.own_command(self.replica.before_handover())
    }

    fn freeze(&self) -> SnapshotWriter {
        note(format_args!("n{} freezes", self.node));
        let (seen, frozen) = (self.seen.clone(), self.replica.freeze());
        let (world, at) = (self.world.clone(), self.node);
        Box::new(move |out| {
            let seen = postcard::to_vec(&seen).map_err(io::Error::other)?;
            out.write_all(&seen)?;
            let state = frozen.and_then(write);
            out.write_all(&state.map_err(|wrong| stop(&world, at, wrong))?)
        })
    }

    fn restore(&self, snapshot: &mut dyn Read) -> io::Result<Self> {
        let mut bytes = Vec::new();
        snapshot.read_to_end(&mut bytes)?;
        let (seen, state): (Vec<(Place, u64, u64)>, &[u8]) =
            postcard::take_from_bytes(&bytes).map_err(io::Error::other)?;
        let (node, before, after) = (self.node, self.seen.len(), seen.len());
        note(format_args!(
            "n{node} restores {after} commands over {before}"
        ));
        let stamp = seen.last().map_or(0, |last| last.1);
        self.applied_stamp.store(stamp, Ordering::Relaxed);
        self.world.state().snapshots_installed += 1;
        let replica = self.replica.restore(state);
        Ok(Self {
            seen,
            replica: replica.map_err(|wrong| stop(&self.world, self.node, wrong))?,
            world: self.world.clone(),
            node: self.node,
            applied_stamp: self.applied_stamp.clone(),
        })
    }
}
