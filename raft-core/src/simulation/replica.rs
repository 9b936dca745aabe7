//! One node's copy of the machine under test, without its type. So a program compiles the simulated cluster once, for
//! any number of machines.

use std::any::Any;
use std::sync::Arc;

use parking_lot::Mutex;

use super::comparison::{Histories, difference};
use super::machines::{self, Machines};
use super::violation::{Cause, Violation, catch};
use crate::machine::{EntryContext, Priority, SnapshotWriter, StateMachine};
use crate::types::NodeId;

/// An encoded command.
pub(super) struct Command {
    pub bytes: Vec<u8>,
    pub priority: Priority,
    pub version: u32,
}

pub(super) trait Replica: Any + Send + Sync {
    /// The next command of a client that has seen this state.
    fn next_command(&self) -> Result<Command, Violation>;
    fn after_election(&self) -> Result<Option<Command>, Violation>;
    fn before_handover(&self) -> Result<Option<Command>, Violation>;
    fn apply(&mut self, entry: EntryContext, command: &[u8]) -> Result<(), Violation>;
    fn freeze(&self) -> Result<SnapshotWriter, Violation>;
    fn restore(&self, snapshot: &[u8]) -> Result<Box<dyn Replica>, Violation>;
    /// How the state differs from that of another replica of this run.
    fn difference(&self, other: &dyn Replica) -> Result<Option<String>, Violation>;
}

/// Makes the empty replica with which a process starts.
pub(super) type NewReplica =
    Box<dyn Fn(NodeId) -> Result<Box<dyn Replica>, Violation> + Send + Sync>;

pub(super) type Encoded = Result<Vec<u8>, Violation>;
type Generate<M> = dyn FnMut(&M) -> <M as StateMachine>::Command + Send;
type CheckResponse<M> =
    dyn FnMut(EntryContext, &[u8], <M as StateMachine>::Response) -> Result<(), Violation> + Send;

/// What the replicas of one run share.
pub(super) struct Driver<M: StateMachine> {
    pub machines: Machines<M>,
    pub generate: Mutex<Box<Generate<M>>>,
    /// Encodes a command, or says what is wrong with it.
    pub encode: fn(&M::Command) -> Encoded,
    /// Gets each response of each node, with the encoded command.
    pub check_response: Mutex<Box<CheckResponse<M>>>,
    /// Whether the commands of `after_election` and `before_handover` are proposed.
    pub proposes_own_commands: bool,
}

impl<M: StateMachine> Driver<M> {
    pub fn into_replicas(self) -> NewReplica {
        let driver = Arc::new(self);
        Box::new(move |node| {
            let machine = driver.machines.empty_of(node)?;
            let driver = driver.clone();
            Ok(Box::new(Typed { machine, driver }))
        })
    }
}

struct Typed<M: StateMachine> {
    machine: M,
    driver: Arc<Driver<M>>,
}

impl<M: StateMachine> Typed<M> {
    fn encode(&self, command: &M::Command) -> Result<Command, Violation> {
        Ok(Command {
            bytes: (self.driver.encode)(command)?,
            priority: catch(Cause::MachineFailed, "`priority`", || M::priority(command))?,
            version: catch(Cause::MachineFailed, "`version_of`", || {
                M::version_of(command)
            })?,
        })
    }

    fn own_command(
        &self,
        what: &str,
        ask: fn(&M) -> Option<M::Command>,
    ) -> Result<Option<Command>, Violation> {
        if !self.driver.proposes_own_commands {
            return Ok(None);
        }
        let command = catch(Cause::MachineFailed, what, || ask(&self.machine))?;
        command.map(|command| self.encode(&command)).transpose()
    }
}

impl<M: StateMachine> Replica for Typed<M> {
    fn next_command(&self) -> Result<Command, Violation> {
        let generate = || self.driver.generate.lock()(&self.machine);
        self.encode(&catch(Cause::TestFunction, "the generator", generate)?)
    }

    fn after_election(&self) -> Result<Option<Command>, Violation> {
        self.own_command("`after_election`", M::after_election)
    }

    fn before_handover(&self) -> Result<Option<Command>, Violation> {
        self.own_command("`before_handover`", M::before_handover)
    }

    fn apply(&mut self, entry: EntryContext, command: &[u8]) -> Result<(), Violation> {
        let entry = self.driver.machines.restamp(entry);
        let response = machines::apply(&mut self.machine, entry, command)?;
        self.driver.check_response.lock()(entry, command, response).map_err(|wrong| wrong.at(entry))
    }

    fn freeze(&self) -> Result<SnapshotWriter, Violation> {
        machines::freeze(&self.machine)
    }

    fn restore(&self, snapshot: &[u8]) -> Result<Box<dyn Replica>, Violation> {
        Ok(Box::new(Self {
            machine: machines::restore(&self.machine, snapshot)?,
            driver: self.driver.clone(),
        }))
    }

    fn difference(&self, other: &dyn Replica) -> Result<Option<String>, Violation> {
        let other: &Self = (other as &dyn Any).downcast_ref().unwrap();
        let pair = [&self.machine, &other.machine];
        difference(&self.driver.machines, pair, Histories::Different)
    }
}
