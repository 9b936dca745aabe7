//! Tests a user's machine without a cluster.
//!
//! The *reference* gets one entry in each batch, and nothing else happens to it. The *subject* gets the same entries in larger
//! batches, and is replaced by its own copies. A *crash* opens a copy of the subject's files, which was taken while it was open.
//! At each position in the log, all must have the same state.

mod crashes;
mod disk_waits;
mod files;
mod history;

use std::fmt::{Debug, Display};
use std::io::{self, Read};
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use self::crashes::{Call, SAMPLE_PAUSE};
use self::disk_waits::DiskWaits;
use self::files::Files;
use self::history::{History, Step, typed};
use super::opened::{self, Open, Opened, Origin};
use super::{DiskError, DiskStateMachine};
use crate::machine::{SnapshotWriter, catch_panic};
use crate::simulation::Random;
use crate::storage::position::Position;
use crate::types::{Entry, NodeId};

const ROUNDS: u64 = 8;
const MAX_BATCH_ENTRIES: u64 = 16;
const NODE: NodeId = NodeId(1);
/// After this time, a machine that reads a clock of seconds gets another value.
const REPLAY_DELAY: Duration = Duration::from_secs(1);

const DETERMINISTIC: &str =
    "each command must see those before it in its batch, and must not depend on chance or a clock";
const ATOMIC: &str = "the changes of a batch must be stored in one transaction with its checkpoint, not in a second commit or \
                      another file";
const DURABLE: &str =
    "`sync` must make all batches and their checkpoint durable, in every file and column family";
const WHOLE_COPY: &str = "`freeze` and `restore` must carry over the whole state";
const SHORT_READS: &str = "`restore` must continue after a short read, as `read_exact` does";
const FROZEN: &str = "a frozen state must not see later batches";

/// Checks that a machine keeps the rules of [`DiskStateMachine`], with a few hundred commands in temporary directories. Needs
/// the feature `simulation`. Blocking.
///
/// - `open` is the function that you pass to [`DiskNode::open`](super::DiskNode::open).
/// - `command` makes the next command, and sees the current state. Use few keys, so that commands depend on each other.
/// - `view` reads the whole state without the checkpoint. Do not use `freeze` for that, or a table that it forgets is missed.
///
/// Most commands are in sessions. Their stamps are Unix milliseconds, which sometimes fall. The machine crashes during and after
/// `apply` and `sync`: its files are copied while it is open, and the copy is opened. Unlike a node, this also calls `checkpoint`
/// while `apply` runs, and then `sync` if the rows are visible before their checkpoint.
///
/// That finds a `sync` that does too little, a checkpoint that is outside of the batch's transaction or loses parts, a `freeze`
/// that sees later batches, a `restore` that loses rows or stops early, and a command that does not see those before it in its
/// batch, or depends on chance or a clock.
///
/// It does not cut the power. It finds a `sync` that leaves data in the page cache only if it never waits for the disk, and only
/// if `TMPDIR` is on a disk.
///
/// # Errors
/// The error says which rule the machine has broken. The same `seed` repeats the commands, but not the instant of each crash.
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
    let scratch = TempDir::new()?;
    let checked =
        Opened::create(&open, new_directory(scratch.path())?, NODE).and_then(|reference| {
            let mut run = Run {
                open: &open,
                view: &view,
                history: History::new(seed, reference, &mut command, &view),
                scratch: scratch.path(),
            };
            run.check()
        });
    checked.map_err(|error| format!("with the seed {seed}: {error}").into())
}

struct Run<'a, M: DiskStateMachine, V> {
    open: Open<'a, M>,
    view: &'a dyn Fn(&M) -> V,
    history: History<'a, M, V>,
    scratch: &'a Path,
}

/// When a machine has crashed, and what must have survived.
#[derive(Clone, Copy)]
struct Crash {
    when: &'static str,
    rule: &'static str,
    /// The log index of the last sync.
    synced: Option<u64>,
}

impl Crash {
    fn new(when: &'static str, rule: &'static str, synced: &Position) -> Self {
        let synced = synced.index();
        Self { when, rule, synced }
    }
}

impl<M, V> Run<'_, M, V>
where
    M: DiskStateMachine<Command: Debug, Response: Debug + PartialEq>,
    V: Debug + PartialEq,
{
    fn check(&mut self) -> io::Result<()> {
        let mut subject = self.create()?;
        self.history.extend(MAX_BATCH_ENTRIES)?;
        for _ in 0..ROUNDS {
            subject = self.run_round(subject)?;
        }
        let (replayed_entries, applied_at) = (self.history.steps.len(), Instant::now());
        self.check_that_sync_waits(&mut subject)?;
        self.crash_in_long_batches(&mut subject)?;
        let compared = [&self.history.reference, &subject];
        if let [Some(one), Some(other)] = compared.map(|it| it.freeze_for_comparison().map(write))
            && one? != other?
        {
            let rule = "`freeze_for_comparison` must write the same bytes for equal states";
            return Err(io::Error::other(rule));
        }
        // A new follower applies the same entries later.
        self.history.steps.truncate(replayed_entries);
        thread::sleep(REPLAY_DELAY.saturating_sub(applied_at.elapsed()));
        self.catch_up(&mut self.create()?)
    }

    /// Returns the subject of the next round: a copy from the beginning of this one.
    fn run_round(&mut self, mut subject: Opened<M>) -> io::Result<Opened<M>> {
        self.crash_in_sync(&mut subject)?;

        let (frozen, position) = (subject.freeze()?, subject.ledger.position.clone());
        let copied_at_once = write(subject.freeze()?)?;
        self.history.extend(MAX_BATCH_ENTRIES)?;
        self.catch_up(&mut subject)?;
        let copied_later = write(frozen)?;

        self.history.extend(MAX_BATCH_ENTRIES)?;
        self.crash_in_apply(&mut subject, &position)?;

        self.history.extend(MAX_BATCH_ENTRIES)?;
        self.panic_in_apply(subject)?;

        let mut in_pieces = ShortReads(&copied_at_once, 0);
        if let Err(error) = self.restore(&mut in_pieces, &position, WHOLE_COPY) {
            self.restore(&mut &copied_at_once[..], &position, WHOLE_COPY)?;
            return Err(broken(
                SHORT_READS,
                format_args!("With short reads: {error}"),
            ));
        }
        self.restore(&mut &copied_later[..], &position, FROZEN)
    }

    fn create(&self) -> io::Result<Opened<M>> {
        Opened::create(self.open, new_directory(self.scratch)?, NODE)
    }

    fn restore(
        &self,
        copy: &mut dyn Read,
        position: &Position,
        rule: &str,
    ) -> io::Result<Opened<M>> {
        let directory = new_directory(self.scratch)?;
        opened::restore_files::<M>(&directory, copy)?;
        let copy = (position.clone(), Origin::Leader);
        let restored = Opened::adopt(self.open, directory, NODE, copy)?;
        self.compare_state(&restored, rule)?;
        Ok(restored)
    }

    /// The steps that a machine has not applied, and their entries.
    fn rest_for(&self, machine: &Opened<M>) -> (&[Step<M, V>], Vec<Entry>) {
        let next = machine.ledger.position.index().map_or(0, |last| last + 1);
        let steps = self.history.steps.get(next as usize..).unwrap_or_default();
        (steps, steps.iter().map(|it| it.entry.clone()).collect())
    }

    /// Applies the rest of the log as one batch, and compares the responses.
    fn apply_rest(&self, machine: &mut Opened<M>) -> io::Result<()> {
        let (steps, entries) = self.rest_for(machine);
        let commands = steps.iter().flat_map(|step| &step.commands);
        for ((command, expected), found) in commands.zip(typed::<M>(machine.apply(&entries)?)) {
            if found != *expected {
                return Err(broken(
                    DETERMINISTIC,
                    format_args!(
                        "{command} has returned {expected:?} at first, but {found:?} in a larger batch"
                    ),
                ));
            }
        }
        Ok(())
    }

    fn catch_up(&self, machine: &mut Opened<M>) -> io::Result<()> {
        self.apply_rest(machine)?;
        self.compare_state(machine, DETERMINISTIC)
    }

    /// Applies the rest of the log to a subject that is synced, and syncs it again.
    fn crash_in_sync(&self, subject: &mut Opened<M>) -> io::Result<()> {
        let during = Crash::new("during `sync`", ATOMIC, &subject.ledger.position);
        self.catch_up(subject)?;
        let after = Crash::new("after `sync`", DURABLE, &subject.ledger.position);
        let ((), call) = Call::watch(&subject.directory, || subject.sync())?;
        // This comes first, because a `sync` that does too little explains the other failures too.
        self.restart(&call.after, after)?;
        self.crash_during(&call, during)
    }

    fn crash_in_apply(&self, subject: &mut Opened<M>, synced: &Position) -> io::Result<()> {
        let directory = subject.directory.clone();
        let ((), call) = Call::watch(&directory, || self.apply_rest(subject))?;
        self.compare_state(subject, DETERMINISTIC)?;
        self.crash_during(&call, Crash::new("during `apply`", ATOMIC, synced))?;
        let after = Crash::new("after `apply`", ATOMIC, synced);
        self.catch_up(&mut self.restart(&call.after, after)?.0)
    }

    fn crash_during(&self, call: &Call, crash: Crash) -> io::Result<()> {
        // These files are inferred. If the machine does not even open them, no crash may leave them so.
        for files in call.between_files() {
            if let Ok(restarted) = self.open_copy(&files)? {
                self.check_restart(Ok(restarted), crash)?;
            }
        }
        if let Some([shorter, with_zeros]) = call.torn() {
            let restarted = match self.open_copy(&shorter)? {
                Ok(restarted) => Ok(restarted),
                Err(_) => self.open_copy(&with_zeros)?,
            };
            self.check_restart(restarted, crash)?;
        }
        for files in &call.sampled {
            self.restart(files, crash)?;
        }
        Ok(())
    }

    /// Makes the time between two commits long, if the rows come before the checkpoint. The subject must be synced.
    fn crash_in_long_batches(&mut self, subject: &mut Opened<M>) -> io::Result<()> {
        let (began, mut is_suspected) = (Instant::now(), false);
        let directory = subject.directory.clone();
        let crash = Crash::new("during `apply`", ATOMIC, &subject.ledger.position);
        for batch in 0..200 {
            let (least_batches, least_ms) = if is_suspected { (20, 5_000) } else { (3, 300) };
            if batch >= least_batches && began.elapsed() > Duration::from_millis(least_ms) {
                break;
            }
            self.history.extend_with_many_sessions()?;
            let apply = || self.apply_beside_reads(subject, &mut is_suspected);
            let (flushed, call) = Call::watch(&directory, apply)?;
            self.crash_during(&call, crash)?;
            if let Some(files) = flushed {
                self.restart(&files, crash)?;
            }
        }
        Ok(())
    }

    /// A database without a write-ahead log keeps both commits in memory, and may flush between them at any time. So once a
    /// read has seen a batch's rows without its checkpoint, this forces such a flush with `sync`, and returns the files.
    fn apply_beside_reads(
        &self,
        subject: &mut Opened<M>,
        is_suspected: &mut bool,
    ) -> io::Result<Option<Files>> {
        let (machine, directory) = (subject.machine.clone(), subject.directory.clone());
        let (steps, entries) = self.rest_for(subject);
        let old = (self.view)(&machine);
        let new = steps.last().filter(|last| last.view != old);
        thread::scope(|scope| {
            let applying = scope.spawn(|| subject.apply(&entries));
            let mut flushed = None;
            while let Some(new) = new.filter(|_| !applying.is_finished()) {
                if !catch_panic(|| (self.view)(&machine) == new.view).unwrap_or(false) {
                    thread::sleep(SAMPLE_PAUSE);
                    continue;
                }
                // A node makes neither call during `apply`, so their errors are no mistakes.
                if !*is_suspected {
                    let stored = opened::read_ledger(&*machine).ok().flatten();
                    let index = stored.and_then(|ledger| ledger.position.index());
                    *is_suspected = index != Some(new.entry.log_id.index);
                } else if matches!(catch_panic(|| machine.sync()), Ok(Ok(()))) {
                    flushed = Some(Files::read(&directory)?);
                }
                break;
            }
            applying
                .join()
                .unwrap_or_else(|panic| resume_unwind(panic))?;
            Ok(flushed)
        })
    }

    /// Interrupts a batch before its checkpoint is stored, and closes the machine, which may flush what it has in memory.
    fn panic_in_apply(&self, mut subject: Opened<M>) -> io::Result<()> {
        let (directory, (_, entries)) = (subject.directory.clone(), self.rest_for(&subject));
        subject.ledger.crashes = true;
        if subject.apply(&entries).is_ok() {
            return Err(broken(
                ATOMIC,
                "`apply` has not taken the checkpoint's parts",
            ));
        }
        drop(subject);
        let restarted = Opened::resume(self.open, directory.clone(), &directory, NODE)?;
        self.compare_state(&restarted, ATOMIC)
    }

    fn check_that_sync_waits(&mut self, subject: &mut Opened<M>) -> io::Result<()> {
        self.catch_up(subject)?;
        let mut waits = DiskWaits::new(self.scratch)?;
        for _ in 0..disk_waits::CALLS {
            self.history.extend(1)?;
            waits.observe(|| {
                self.apply_rest(subject)?;
                subject.sync_machine()
            })?;
        }
        if waits.calls_skip_the_disk() {
            let why = "Neither `apply` nor `sync` waits for the disk, so a power cut would lose synced batches";
            return Err(broken(DURABLE, why));
        }
        Ok(())
    }

    /// Opens the files that a crash has left, and checks them.
    fn restart(&self, files: &Files, crash: Crash) -> io::Result<(Opened<M>, TempDir)> {
        self.check_restart(self.open_copy(files)?, crash)
    }

    /// The inner error is the machine's.
    fn open_copy(&self, files: &Files) -> io::Result<io::Result<(Opened<M>, TempDir)>> {
        let directory = TempDir::new_in(self.scratch)?;
        files.write(directory.path())?;
        let (path, shown) = (directory.path().to_owned(), Path::new("its files"));
        Ok(Opened::resume(self.open, path, shown, NODE).map(|opened| (opened, directory)))
    }

    fn check_restart(
        &self,
        restarted: io::Result<(Opened<M>, TempDir)>,
        Crash { when, rule, synced }: Crash,
    ) -> io::Result<(Opened<M>, TempDir)> {
        let rule = format!("{rule}. The machine has crashed {when}");
        let restarted =
            restarted.map_err(|error| broken(&rule, format_args!("It does not start: {error}")))?;
        let index = restarted.0.ledger.position.index();
        if let Some(synced) = synced.filter(|synced| index < Some(*synced)) {
            let found = index.map_or("the start".to_owned(), |index| index.to_string());
            return Err(broken(
                &rule,
                format_args!("It had synced log index {synced}, but its checkpoint is at {found}"),
            ));
        }
        self.compare_state(&restarted.0, &rule)?;
        Ok(restarted)
    }

    /// Compares a machine with what the reference was at the same position.
    fn compare_state(&self, machine: &Opened<M>, rule: &str) -> io::Result<()> {
        let (expected, place) = match machine.ledger.position.index() {
            Some(index) => (
                &self.history.steps[index as usize].view,
                format!("At log index {index}"),
            ),
            None => (
                &self.history.first_view,
                "At the start of the log".to_owned(),
            ),
        };
        match catch_panic(|| (self.view)(&machine.machine)) {
            Ok(found) if found == *expected => Ok(()),
            Ok(found) => Err(broken(
                rule,
                format_args!("{place}, the state should be {expected:?}, but is {found:?}"),
            )),
            Err(message) => Err(broken(
                rule,
                format_args!("{place}, `view` has panicked: {message}"),
            )),
        }
    }
}

fn broken(rule: &str, evidence: impl Display) -> io::Error {
    io::Error::other(format!("{rule}. {evidence}"))
}

fn new_directory(scratch: &Path) -> io::Result<PathBuf> {
    Ok(TempDir::new_in(scratch)?.keep())
}

fn write(frozen: SnapshotWriter) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    frozen(&mut bytes)?;
    Ok(bytes)
}

/// A copy, and how much of it was read. The first reads return one byte. Later ones grow, so that a large copy stays quick.
struct ShortReads<'a>(&'a [u8], usize);

impl Read for ShortReads<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Self(copy, at) = self;
        let read = copy[*at..].take(1 + *at as u64 / 256).read(buffer)?;
        *at += read;
        Ok(read)
    }
}
