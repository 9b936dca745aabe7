//! Tests a user's machine without a cluster.
//!
//! The *reference* gets one command in each batch, and nothing else happens to it. The *subject* gets the same commands in
//! larger batches, and is crashed, restarted and replaced by its own copies. The two must not differ.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::{fs, io};

use itertools::Itertools;
use openraft::EntryPayload;
use tempfile::TempDir;

use super::opened::{self, Open, Opened, Origin};
use super::{DiskError, DiskStateMachine, directory};
use crate::machine::SnapshotWriter;
use crate::node::encode;
use crate::sessions::{SessionCommand, SessionResponse};
use crate::simulation::Random;
use crate::storage::erased_store::Responses;
use crate::types::{Entry, LogId, NodeId, Proposal, ProposalId};

const ROUNDS: u64 = 12;
const MAX_BATCH_COMMANDS: u64 = 16;
const NODE: NodeId = NodeId(1);
const ATOMIC: &str = "the changes of a batch must be stored in one transaction with its checkpoint, and `sync` must keep both";

/// The contents of the files in a directory, by their relative paths.
type Files = BTreeMap<PathBuf, Vec<u8>>;

/// Checks that a machine keeps the rules of [`DiskStateMachine`], with a few hundred commands in temporary directories. Needs
/// the feature `simulation`. Blocking.
///
/// - `open` is the function that you pass to [`DiskNode::open`](super::DiskNode::open).
/// - `command` makes the next command, and sees the current state. Use few keys, so that commands depend on each other.
/// - `view` reads the whole state without the checkpoint. Do not use `freeze` for that, or a table that it forgets is missed.
///
/// It finds a command that does not see those before it in its batch, a checkpoint outside of the batch's transaction, a
/// `freeze` that sees later batches, a `restore` that loses rows, and a state that depends on chance. It does not cut the
/// power, so it cannot find a `sync` that does too little. In a store without a write-ahead log, it finds a second commit
/// only if the first comes before `apply` takes the checkpoint's parts.
///
/// # Errors
/// The error says which rule the machine has broken. The same `seed` repeats the run.
pub fn check_machine<M, V>(
    seed: u64,
    open: impl Fn(&Path) -> Result<M, DiskError>,
    mut command: impl FnMut(&mut Random, &M) -> M::Command,
    view: impl Fn(&M) -> V,
) -> Result<(), DiskError>
where
    M: DiskStateMachine<Command: Debug, Response: Debug + PartialEq>,
    V: Debug + PartialEq,
{
    let mut run = Run {
        open: &open,
        command: &mut command,
        view: &view,
        random: Random::new(seed),
        scratch: TempDir::new()?,
        steps: Vec::new(),
    };
    let checked = run.check();
    checked.map_err(|error| format!("with the seed {seed}: {error}").into())
}

/// One entry of the log, and what the reference has made of it.
struct Step<M: DiskStateMachine, V> {
    entry: Entry,
    command: String,
    response: Option<SessionResponse<M::Response>>,
    view: V,
}

struct Run<'a, M: DiskStateMachine, V> {
    open: Open<'a, M>,
    command: &'a mut dyn FnMut(&mut Random, &M) -> M::Command,
    view: &'a dyn Fn(&M) -> V,
    random: Random,
    scratch: TempDir,
    /// By log index.
    steps: Vec<Step<M, V>>,
}

impl<M, V> Run<'_, M, V>
where
    M: DiskStateMachine<Command: Debug, Response: Debug + PartialEq>,
    V: Debug + PartialEq,
{
    fn check(&mut self) -> io::Result<()> {
        let mut reference = Opened::create(self.open, self.new_directory()?, NODE)?;
        let mut directory = self.new_directory()?;
        let mut subject = Opened::create(self.open, directory.clone(), NODE)?;
        for _ in 0..ROUNDS {
            self.extend_log(&mut reference)?;
            self.catch_up(&mut subject)?;
            let (frozen, position) = (subject.freeze()?, subject.ledger.position.clone());
            let copied_at_once = write(subject.freeze()?)?;
            self.extend_log(&mut reference)?;
            self.catch_up(&mut subject)?;
            let copied_later = write(frozen)?;
            subject.sync()?;

            self.extend_log(&mut reference)?;
            let before = read_files(&directory)?;
            self.catch_up(&mut subject)?;
            self.tear_last_commit(&before, read_files(&directory)?)?;
            subject.sync()?;
            self.extend_log(&mut reference)?;
            self.crash(subject, &directory)?;

            let restore = |copy: Vec<u8>, rule| {
                let directory = self.new_directory()?;
                opened::restore_files::<M>(&directory, &mut &copy[..])?;
                let copy = (position.clone(), Origin::Leader);
                let restored = Opened::adopt(self.open, directory.clone(), NODE, copy)?;
                self.compare_state(&restored, rule)?;
                io::Result::Ok((restored, directory))
            };
            restore(
                copied_at_once,
                "`freeze` and `restore` must carry over the whole state",
            )?;
            (subject, directory) =
                restore(copied_later, "a frozen state must not see later batches")?;
        }
        self.catch_up(&mut subject)?;
        let compared = [reference, subject].map(|it| it.freeze_for_comparison().map(write));
        if let [Some(one), Some(other)] = compared
            && one? != other?
        {
            let rule = "`freeze_for_comparison` must write the same bytes for equal states";
            return Err(io::Error::other(rule));
        }
        Ok(())
    }

    fn new_directory(&self) -> io::Result<PathBuf> {
        Ok(TempDir::new_in(&self.scratch)?.keep())
    }

    /// Adds commands to the log, and lets the reference apply them one by one.
    fn extend_log(&mut self, reference: &mut Opened<M>) -> io::Result<()> {
        for _ in 0..=self.random.below(MAX_BATCH_COMMANDS) {
            let command = (self.command)(&mut self.random, &reference.machine);
            let (index, shown) = (self.steps.len() as u64, format!("{command:?}"));
            let encoded = encode(&SessionCommand::without_session(command));
            let encoded = encoded.map_err(|error| io::Error::other(format!("{shown}: {error}")))?;
            let id = ProposalId {
                node: NODE,
                sequence: index,
            };
            let entry = Entry {
                log_id: LogId::new(1.into(), index),
                payload: EntryPayload::Normal(Proposal::new(index, vec![(id, encoded)])),
            };
            let responses = reference.apply(std::slice::from_ref(&entry))?;
            self.steps.push(Step {
                entry,
                command: shown,
                response: typed::<M>(responses).next().flatten(),
                view: (self.view)(&reference.machine),
            });
        }
        Ok(())
    }

    /// The steps that a machine has not applied, and their entries.
    fn rest_for(&self, machine: &Opened<M>) -> (&[Step<M, V>], Vec<Entry>) {
        let next = machine.ledger.position.index().map_or(0, |last| last + 1);
        let steps = self.steps.get(next as usize..).unwrap_or_default();
        (steps, steps.iter().map(|it| it.entry.clone()).collect())
    }

    /// Applies the rest of the log as one batch.
    fn catch_up(&self, subject: &mut Opened<M>) -> io::Result<()> {
        const RULE: &str =
            "each command must see those before it in its batch, and must not depend on chance";
        let (steps, entries) = self.rest_for(subject);
        for (step, response) in steps.iter().zip(typed::<M>(subject.apply(&entries)?)) {
            if response != step.response {
                return Err(io::Error::other(format!(
                    "{RULE}. {} has returned {:?} in a batch of its own, but {response:?} in a larger one",
                    step.command, step.response
                )));
            }
        }
        self.compare_state(subject, RULE)
    }

    /// Interrupts a batch before its checkpoint is stored, and restarts the machine.
    fn crash(&self, mut subject: Opened<M>, directory: &Path) -> io::Result<()> {
        let (synced, (_, entries)) = (subject.ledger.position.clone(), self.rest_for(&subject));
        subject.ledger.crashes = true;
        let is_stored = subject.apply(&entries).is_ok();
        drop(subject);
        let restarted = Opened::resume(self.open, directory.to_owned(), directory, NODE)?;
        if is_stored || restarted.ledger.position != synced {
            return Err(io::Error::other(ATOMIC));
        }
        self.compare_state(&restarted, ATOMIC)
    }

    /// If a batch has only appended to one file, such as a write-ahead log, a crash could have cut off its last byte. That
    /// loses the last commit, which must be the whole batch.
    fn tear_last_commit(&self, before: &Files, mut after: Files) -> io::Result<()> {
        let has_same_names = before.keys().eq(after.keys());
        let pairs = after.values_mut().zip(before.values());
        match pairs.filter(|(new, old)| new != old).exactly_one() {
            Ok((new, old)) if has_same_names && new.starts_with(old) => new.pop(),
            _ => return Ok(()),
        };
        let directory = self.new_directory()?;
        for (name, bytes) in after {
            let path = directory.join(name);
            fs::create_dir_all(path.parent().unwrap_or(&directory))?;
            fs::write(path, bytes)?;
        }
        let restarted = Opened::resume(self.open, directory.clone(), &directory, NODE)?;
        self.compare_state(&restarted, ATOMIC)
    }

    /// Compares a machine with what the reference was at the same position.
    fn compare_state(&self, machine: &Opened<M>, rule: &str) -> io::Result<()> {
        let index = machine.ledger.position.index().unwrap_or_default();
        let expected = &self.steps[index as usize].view;
        let found = (self.view)(&machine.machine);
        if found != *expected {
            return Err(io::Error::other(format!(
                "{rule}. At log index {index}, the state should be {expected:?}, but is {found:?}"
            )));
        }
        Ok(())
    }
}

/// Leaves out SQLite's shared memory, which changes with each commit, and which SQLite rebuilds after a crash.
fn read_files(root: &Path) -> io::Result<Files> {
    let mut files = Files::new();
    directory::walk(root, &mut |path, metadata| {
        if metadata.is_file() && !path.to_string_lossy().ends_with("-shm") {
            let name = path.strip_prefix(root).map_err(io::Error::other)?;
            files.insert(name.to_owned(), fs::read(path)?);
        }
        Ok(())
    })?;
    Ok(files)
}

fn typed<M: DiskStateMachine>(
    responses: Responses,
) -> impl Iterator<Item = Option<SessionResponse<M::Response>>> {
    let responses = responses.into_iter();
    responses.map(|response| Some(*response?.downcast().ok()?))
}

fn write(frozen: SnapshotWriter) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    frozen(&mut bytes)?;
    Ok(bytes)
}
