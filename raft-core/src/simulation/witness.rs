//! The state machine that a simulated node runs. It wraps the machine under test, and reports to the world.

use std::io::{self, Read};
use std::sync::Arc;

use bytes::Bytes;
use openraft::Instant;
use openraft::type_config::TypeConfigExt;
use parking_lot::RwLock;

use super::machines::write;
use super::replica::Replica;
use super::violation::Violation;
use super::virtual_time::{C, Simulated};
use super::world::{Endpoint, Place, World};
use crate::machine::{EntryContext, MachineError, SnapshotWriter, Stamper, StateMachine};
use crate::runtime::InstantOf;

/// The number of a command of `after_election`, which no client has proposed.
pub(super) const AFTER_ELECTION: u64 = 0;

pub(super) struct Witness {
    /// The place, the stamp and the number of each applied command.
    pub seen: Vec<(Place, u64, u64)>,
    pub replica: Box<dyn Replica>,
    pub world: Arc<World>,
    pub at: Endpoint,
}

/// Ends the run, and returns an error that stops the node.
fn stop(world: &World, at: Endpoint, violation: Violation) -> io::Error {
    let message = format!("{at}: {}", violation.message);
    world.record(Violation {
        message: message.clone(),
        ..violation
    });
    io::Error::other(message)
}

impl StateMachine for Witness {
    /// A unique number, and the encoded command of the machine under test.
    type Command = (u64, Bytes);
    type Response = u64;

    fn apply(
        &mut self,
        entry: EntryContext,
        (number, command): Self::Command,
    ) -> Result<u64, MachineError> {
        let place = (entry.index, entry.ordinal);
        let is_new = self.seen.last().is_none_or(|last| last.0 < place);
        self.seen.push((place, entry.stamp, number));
        // The tasks of a crashed process may continue for a moment. That has no effect.
        if self.world.is_running(self.at) {
            self.world.record_applied(self.at, entry, number, &command);
            if !is_new {
                let again = format!("{} applies {place:?} again", self.at);
                self.world.violation(again);
            }
        }
        let applied = self.replica.apply(entry, &command);
        applied.map_err(|wrong| MachineError(stop(&self.world, self.at, wrong).to_string()))?;
        Ok(number)
    }

    fn after_election(&self) -> Option<Self::Command> {
        let command = self
            .replica
            .after_election()
            .map_err(|wrong| stop(&self.world, self.at, wrong));
        let command = command.ok()?.filter(|it| self.world.allows(it.version))?;
        Some((AFTER_ELECTION, command.bytes.into()))
    }

    fn freeze(&self) -> SnapshotWriter {
        self.world.note(format_args!("{} freezes", self.at));
        let (seen, frozen) = (self.seen.clone(), self.replica.freeze());
        let (world, at) = (self.world.clone(), self.at);
        Box::new(move |out| {
            let seen = postcard::to_allocvec(&seen).map_err(io::Error::other)?;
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
        self.world
            .note(format_args!("{} restores {} commands", self.at, seen.len()));
        self.world.state().snapshots_installed += 1;
        let replica = self.replica.restore(state);
        Ok(Self {
            seen,
            replica: replica.map_err(|wrong| stop(&self.world, self.at, wrong))?,
            world: self.world.clone(),
            at: self.at,
        })
    }
}

/// Stamps with microseconds, which rise from entry to entry.
pub(super) struct Clock {
    last: u64,
    /// The stamp and the time of the last rebase.
    base: (u64, InstantOf<Simulated>),
    machine: Arc<RwLock<Witness>>,
}

impl Clock {
    pub fn new(machine: Arc<RwLock<Witness>>) -> Self {
        Self {
            last: 0,
            base: (0, C::now()),
            machine,
        }
    }

    fn note(&self, what: &str) {
        let Witness { world, at, .. } = &*self.machine.read();
        world.note(format_args!("{at} {what} {}", self.last));
    }
}

impl Stamper for Clock {
    fn rebase(&mut self) {
        let applied = self.machine.read().seen.last().map_or(0, |seen| seen.1);
        self.last = self.last.max(applied);
        self.base = (self.last, C::now());
        self.note("rebases to");
    }

    fn stamp(&mut self) -> u64 {
        let (base, since) = self.base;
        let now = base + since.elapsed().as_micros() as u64;
        self.last = now.max(self.last + 1);
        self.note("stamps");
        self.last
    }
}
