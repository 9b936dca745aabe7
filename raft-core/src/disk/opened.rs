//! An open machine with its checkpoint. Every call of the machine is made here, and all functions block.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::batch::Batch;
use super::checkpoint::Ledger;
use super::{DiskError, DiskStateMachine, directory};
use crate::error::{corrupt_data, with_context};
use crate::machine::{MachineFailure, SnapshotWriter, catch_panic, guard_writer, read_completely};
use crate::storage::durable_fs;
use crate::storage::erased_store::Responses;
use crate::storage::position::Position;
use crate::storage::snapshots::SnapshotFile;
use crate::types::{Entry, NodeId};

/// The user's function that opens or creates a machine in a directory.
pub(super) type Open<'a, M> = &'a dyn Fn(&Path) -> Result<M, DiskError>;

pub(super) struct Opened<M> {
    pub machine: Arc<M>,
    pub ledger: Ledger,
    pub directory: PathBuf,
}

/// Where a snapshot comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Leader,
    /// A backup has the checkpoint of another cluster. If a machine in memory has written it, it has none.
    Backup,
}

fn failure(method: &'static str, message: impl Into<String>) -> io::Error {
    let message = message.into();
    MachineFailure::Disk { method, message }.into()
}

/// Calls the user's code, and turns its errors and panics into a [`MachineFailure`].
fn call<T>(method: &'static str, work: impl FnOnce() -> Result<T, DiskError>) -> io::Result<T> {
    match catch_panic(work) {
        Ok(result) => result.map_err(|error| failure(method, error.to_string())),
        Err(message) => Err(failure(method, format!("it panicked: {message}"))),
    }
}

pub(super) fn read_ledger<M: DiskStateMachine>(machine: &M) -> io::Result<Option<Ledger>> {
    let ledger = Ledger::from_parts(&call("checkpoint", || machine.checkpoint())?)?;
    if let Some(ledger) = &ledger {
        MachineFailure::check_version(ledger.position.command_version, M::COMMAND_VERSION)?;
    }
    Ok(ledger)
}

impl<M: DiskStateMachine> Opened<M> {
    fn new(machine: M, ledger: Ledger, directory: PathBuf) -> Self {
        Self {
            machine: Arc::new(machine),
            ledger,
            directory,
        }
    }

    /// Creates a machine in an empty directory, with a durable checkpoint.
    pub fn create(open: Open<'_, M>, directory: PathBuf, node: NodeId) -> io::Result<Self> {
        let (machine, ledger) = open_files(open, &directory)?;
        if ledger.is_some() {
            let why = "it has a checkpoint in an empty directory; keep its files in the directory that it is given";
            return Err(failure("open", why));
        }
        Self::new(machine, Ledger::new(node), directory).store_checkpoint()
    }

    /// Opens the files of `node`. `shown` is their path for errors.
    pub fn resume(
        open: Open<'_, M>,
        directory: PathBuf,
        shown: &Path,
        node: NodeId,
    ) -> io::Result<Self> {
        let machine = call("open", || open(&directory))?;
        let ledger = match read_ledger(&machine) {
            Ok(Some(ledger)) if ledger.node == node => Ok(ledger),
            Ok(Some(ledger)) => Err(corrupt_data(format!(
                "these files belong to node {}, and this is node {node}. They come from another node or cluster, or \
                 from before a restore",
                ledger.node
            ))),
            Ok(None) => Err(corrupt_data("the state machine's checkpoint is missing")),
            Err(error) if MachineFailure::of(&error).is_some() => return Err(error),
            Err(error) => Err(error),
        };
        let ledger = ledger.map_err(|error| with_context(shown.display(), error))?;
        Ok(Self::new(machine, ledger, directory))
    }

    /// Restores a snapshot into an empty directory, durably.
    pub fn install(
        open: Open<'_, M>,
        directory: PathBuf,
        node: NodeId,
        (snapshot, origin): (&SnapshotFile, Origin),
    ) -> io::Result<Self> {
        let position = snapshot.position()?;
        MachineFailure::check_version(position.command_version, M::COMMAND_VERSION)?;
        restore_files::<M>(&directory, &mut snapshot.body()?)?;
        Self::adopt(open, directory, node, (position, origin))
    }

    /// Opens the files that were restored from a snapshot at `position`, and makes them those of `node`, durably.
    pub fn adopt(
        open: Open<'_, M>,
        directory: PathBuf,
        node: NodeId,
        (position, origin): (Position, Origin),
    ) -> io::Result<Self> {
        let (machine, ledger) = open_files(open, &directory)?;
        let found = ledger.as_ref().map(|ledger| &ledger.position);
        if origin == Origin::Leader && found != Some(&position) {
            let why = format!(
                "the snapshot was taken at {}, but the restored files have {}. `freeze` must capture the state and the \
                 checkpoint at the time of its call. Correct the sender's build",
                describe(Some(&position)),
                describe(found)
            );
            return Err(failure("restore", why));
        }
        let mut ledger = ledger.unwrap_or_else(|| Ledger::new(node));
        (ledger.node, ledger.position) = (node, position);
        Self::new(machine, ledger, directory).store_checkpoint()
    }

    /// Opens files without reading their checkpoint. The ledger is that of a new machine.
    pub fn without_checkpoint(open: Open<'_, M>, directory: &Path) -> io::Result<Self> {
        let (machine, ledger) = (
            call("open", || open(directory))?,
            Ledger::new(NodeId::default()),
        );
        Ok(Self::new(machine, ledger, directory.to_owned()))
    }

    pub fn checkpoint_parts(&self) -> io::Result<Vec<Vec<u8>>> {
        call("checkpoint", || self.machine.checkpoint())
    }

    pub fn store_checkpoint(mut self) -> io::Result<Self> {
        self.apply(&[])?;
        self.sync()?;
        Ok(self)
    }

    /// After an error, the ledger is ahead of the files, and must not be used again.
    pub fn apply(&mut self, entries: &[Entry]) -> io::Result<Responses> {
        let mut outcome = None;
        let batch = Batch {
            machine: &*self.machine,
            entries,
            ledger: &mut self.ledger,
            outcome: &mut outcome,
        };
        let applied = call("apply", || self.machine.apply(batch));
        // The failure of a command says more than the copy that the machine has passed on.
        let responses = outcome.transpose()?;
        applied?;
        responses.ok_or_else(|| failure("apply", "it has not called `Batch::apply_each`"))
    }

    /// Makes the state durable, and checks that a restart would continue at its position.
    pub fn sync(&self) -> io::Result<()> {
        self.sync_machine()?;
        durable_fs::sync(&self.directory)?;
        let stored = read_ledger(&*self.machine)?.map(|ledger| (ledger.node, ledger.position));
        if stored != Some((self.ledger.node, self.ledger.position.clone())) {
            let why = format!(
                "it has applied the log up to {}, but returns {}. `apply` must store the checkpoint of every batch",
                describe(Some(&self.ledger.position)),
                describe(stored.as_ref().map(|(_, position)| position))
            );
            return Err(failure("checkpoint", why));
        }
        Ok(())
    }

    pub fn sync_machine(&self) -> io::Result<()> {
        call("sync", || self.machine.sync())
    }

    pub fn freeze(&self) -> io::Result<SnapshotWriter> {
        let write = call("freeze", || self.machine.freeze())?;
        Ok(guard_writer(write, |message| MachineFailure::Disk {
            method: "freeze",
            message,
        }))
    }

    /// If the machine fails, so does the writer.
    pub fn freeze_for_comparison(&self) -> Option<SnapshotWriter> {
        let frozen = call("freeze_for_comparison", || {
            self.machine.freeze_for_comparison()
        });
        Some(match frozen.transpose()? {
            Ok(writer) => self.ledger.sessions.freeze_for_comparison(writer),
            Err(error) => Box::new(|_| Err(error)),
        })
    }
}

/// Lets the machine create its files from a snapshot, and syncs them.
pub(super) fn restore_files<M: DiskStateMachine>(
    directory: &Path,
    snapshot: &mut dyn Read,
) -> io::Result<()> {
    let restore = |snapshot: &mut dyn Read| M::restore(snapshot, directory);
    call("restore", || read_completely(snapshot, restore))?;
    directory::sync_all(directory)
}

pub(super) fn open_files<M: DiskStateMachine>(
    open: Open<'_, M>,
    directory: &Path,
) -> io::Result<(M, Option<Ledger>)> {
    let machine = call("open", || open(directory))?;
    let ledger = read_ledger(&machine)?;
    Ok((machine, ledger))
}

fn describe(position: Option<&Position>) -> String {
    match position.map(Position::index) {
        Some(Some(index)) => format!("index {index}"),
        Some(None) => "the start of the log".to_owned(),
        None => "no checkpoint".to_owned(),
    }
}
