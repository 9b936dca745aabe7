//! The store of the example `sqlite`, with switches for faults and mistakes.

use std::fs;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use raft_core::disk::{Batch, DiskError, DiskStateMachine};
use raft_core::{EntryContext, SnapshotWriter};

use super::commands::{Command, Outcome};
use super::store::{Store, execute};

/// A `Put` of this key lasts while [`Switches::is_slow`].
pub const SLOW: &str = "slow";
/// A `Put` of this key fails.
pub const POISON: &str = "poison";
/// A `Put` of this key has version 2.
pub const NEW: &str = "new";
/// `CompareAndSet` must succeed for this key.
pub const COUNTER: &str = "counter";
/// Only the value of this key is compared between the nodes.
pub const COMPARED: &str = "compared";
/// `restore` waits while a file with this name is beside the data directory.
pub const SLOW_RESTORE: &str = "slow-restore";
/// Like some databases, the machine stores the path of its files, in a file with this name.
const RESTORED_AT: &str = "restored-at";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mistake {
    #[default]
    None,
    CommitsCheckpointSeparately,
    CommitsCheckpointFirst,
    StoresOnlyFirstCheckpoint,
    DoesNotSync,
    /// The frozen state includes the next batch, for which the writer waits while [`Switches::is_slow`].
    FreezesLate,
    HasOwnState,
}

#[derive(Default)]
pub struct Switches {
    pub mistake: Mistake,
    pub skipped_index: Option<u64>,
    pub is_slow: AtomicBool,
    pub is_waiting: AtomicBool,
    pub is_unreadable: AtomicBool,
    pub commands: AtomicUsize,
    pub batches: AtomicUsize,
    pub copies: AtomicUsize,
}

pub struct Machine<const VERSION: u32 = 1> {
    pub store: Arc<Store>,
    switches: Arc<Switches>,
}

fn wait_while(is_waiting: impl Fn() -> bool) {
    while is_waiting() {
        std::thread::sleep(Duration::from_millis(1));
    }
}

impl<const VERSION: u32> Machine<VERSION> {
    pub fn open(directory: &Path, switches: Arc<Switches>) -> Result<Self, DiskError> {
        if let Ok(restored_at) = fs::read_to_string(directory.join(RESTORED_AT))
            && directory.parent().is_some_and(|it| it.ends_with("state"))
            && directory.file_name() != Path::new(&restored_at).file_name()
        {
            return Err("the directory was renamed".into());
        }
        let store = Arc::new(Store::open(directory)?);
        Ok(Self { store, switches })
    }

    fn execute(
        &self,
        database: &rusqlite::Connection,
        command: Command,
    ) -> Result<Outcome, DiskError> {
        self.switches.commands.fetch_add(1, Ordering::SeqCst);
        match &command {
            Command::Put { key, .. } if key == POISON => return Err("it is poisoned".into()),
            Command::Put { key, .. } if key == SLOW => {
                self.switches.is_waiting.store(true, Ordering::SeqCst);
                wait_while(|| self.switches.is_slow.load(Ordering::SeqCst));
            }
            Command::CompareAndSet { key, value, .. } if key == COUNTER => {
                let number = value.clone();
                tracing::info!("counting to {number}.");
                return match execute(database, command)? {
                    Outcome::Done => Ok(Outcome::Done),
                    _ => Err(format!("a command before {number} was lost or repeated").into()),
                };
            }
            _ => {}
        }
        Ok(execute(database, command)?)
    }
}

impl<const VERSION: u32> DiskStateMachine for Machine<VERSION> {
    type Command = Command;
    type Response = Outcome;
    const COMMAND_VERSION: u32 = VERSION;

    fn apply(&self, batch: Batch<'_, Self>) -> Result<(), DiskError> {
        let mut writer = self.store.writer.lock();
        let transaction = writer.transaction()?;
        let checkpoint = batch.apply_each(|_, command| self.execute(&transaction, command))?;
        let store = match self.switches.mistake {
            Mistake::StoresOnlyFirstCheckpoint => {
                "INSERT INTO raft_checkpoint SELECT ?1, ?2 WHERE NOT EXISTS (SELECT 1 FROM raft_checkpoint)"
            }
            _ => "REPLACE INTO raft_checkpoint VALUES (?1, ?2)",
        };
        if self.switches.mistake == Mistake::CommitsCheckpointSeparately {
            transaction.execute_batch("COMMIT; BEGIN")?;
        }
        let mut changed_items = Vec::<(String, String)>::new();
        if self.switches.mistake == Mistake::CommitsCheckpointFirst {
            let mut items = transaction.prepare("SELECT * FROM items")?;
            let items = items.query_map((), |row| row.try_into())?;
            changed_items = items.collect::<Result<_, _>>()?;
            transaction.execute_batch("ROLLBACK; BEGIN")?;
        }
        for part in checkpoint {
            transaction.execute(store, part)?;
        }
        if !changed_items.is_empty() {
            transaction.execute_batch("COMMIT; BEGIN")?;
        }
        for item in changed_items {
            transaction.execute("REPLACE INTO items VALUES (?1, ?2)", item)?;
        }
        transaction.commit()?;
        self.switches.batches.fetch_add(1, Ordering::SeqCst);
        Ok(())
    }

    fn checkpoint(&self) -> Result<Vec<Vec<u8>>, DiskError> {
        self.store.checkpoint()
    }

    fn sync(&self) -> Result<(), DiskError> {
        match self.switches.commands.load(Ordering::SeqCst) {
            0 => tracing::info!("syncing at the start"),
            _ => tracing::info!("syncing commands"),
        }
        match self.switches.mistake {
            Mistake::DoesNotSync => Ok(()),
            _ => self.store.sync(),
        }
    }

    fn freeze(&self) -> Result<SnapshotWriter, DiskError> {
        let (store, switches) = (self.store.clone(), self.switches.clone());
        switches.copies.fetch_add(1, Ordering::SeqCst);
        if switches.is_unreadable.load(Ordering::SeqCst) {
            return Ok(Box::new(|_| Err(io::Error::other("a block is corrupt"))));
        }
        if switches.mistake != Mistake::FreezesLate {
            return store.freeze();
        }
        let frozen_at = switches.batches.load(Ordering::SeqCst);
        Ok(Box::new(move |out| {
            wait_while(|| {
                switches.batches.load(Ordering::SeqCst) == frozen_at
                    && switches.is_slow.load(Ordering::SeqCst)
            });
            store.freeze().unwrap()(out)
        }))
    }

    fn restore(snapshot: &mut dyn Read, directory: &Path) -> Result<(), DiskError> {
        tracing::info!("restoring");
        wait_while(|| {
            directory
                .ancestors()
                .any(|it| it.join(SLOW_RESTORE).exists())
        });
        fs::write(directory.join(RESTORED_AT), directory.to_str().unwrap())?;
        Store::restore(snapshot, directory)
    }

    fn freeze_for_comparison(&self) -> Result<Option<SnapshotWriter>, DiskError> {
        let state = (
            self.store.value(COMPARED)?,
            self.switches.mistake == Mistake::HasOwnState,
        );
        Ok(Some(Box::new(move |out| write!(out, "{state:?}"))))
    }

    fn version_of(command: &Command) -> u32 {
        match command {
            Command::Put { key, .. } if key == NEW => 2,
            _ => 1,
        }
    }

    fn is_skipped(&self, entry: EntryContext) -> bool {
        self.switches.skipped_index == Some(entry.index)
    }
}
