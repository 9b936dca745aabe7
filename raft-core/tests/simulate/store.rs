//! A key-value store with a hash map, in which a test can plant one peculiarity.

use std::collections::HashMap;
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use raft_core::simulation::{Random, Scenario, Simulation};
use raft_core::{EntryContext, MachineError, SnapshotWriter, StateMachine};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Quirk {
    None,
    // These are correct.
    ChecksumInSnapshot,
    TimeInSnapshot,
    OwnCommands,
    // These are bugs.
    StoresSeconds,
    StoresRandomNumber,
    ListsInHashOrder,
    StoresHashOrder,
    EvictsInHashOrder,
    ComparesHashOrder,
    RestoreDropsNote,
    FreezeDropsVersion,
    FreezeDropsNote,
    RestoreMerges,
    FreezeSharesVersion,
    ComparisonSharesVersion,
    RestoreReadsOnce,
    RestoreFails,
    PanicsOnMissingKey,
    FailsOnMissingKey,
    ForgetsCommandVersion,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    Put(u64, u64),
    Delete(u64),
    List,
    /// Of version 2.
    Count,
    Elected,
    HandingOver,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Response {
    Version(u64),
    Deleted(Option<u64>),
    Keys(Vec<u64>),
    All(HashMap<u64, u64>),
    Done,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct State {
    pub values: HashMap<u64, u64>,
    /// The number of puts. Responses show it.
    pub version: u64,
    /// No response shows this.
    pub note: Vec<u64>,
}

pub struct Store {
    pub state: State,
    quirk: Quirk,
    shared_version: Arc<AtomicU64>,
}

#[expect(clippy::disallowed_methods, reason = "this is the planted bug")]
fn seconds() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.unwrap().as_secs()
}

impl Store {
    pub fn new(quirk: Quirk) -> Self {
        Self {
            state: State::default(),
            quirk,
            shared_version: Arc::default(),
        }
    }

    fn keys(&self) -> Vec<u64> {
        self.state.values.keys().copied().collect()
    }

    fn put(&mut self, key: u64, value: u64) -> Response {
        self.state.values.insert(key, value);
        self.state.version += 1;
        self.shared_version
            .store(self.state.version, Ordering::Relaxed);
        if self.quirk == Quirk::EvictsInHashOrder && self.state.values.len() > 5 {
            self.state.values.remove(&self.keys()[0]);
        }
        self.state.note = match self.quirk {
            Quirk::StoresSeconds => vec![seconds()],
            Quirk::StoresRandomNumber => vec![rand::random()],
            Quirk::StoresHashOrder => self.keys(),
            _ => vec![key],
        };
        Response::Version(self.state.version)
    }
}

impl StateMachine for Store {
    type Command = Command;
    type Response = Response;

    fn apply(&mut self, _: EntryContext, command: Command) -> Result<Response, MachineError> {
        Ok(match command {
            Command::Put(key, value) => self.put(key, value),
            Command::Delete(key) => match (self.state.values.remove(&key), self.quirk) {
                (None, Quirk::PanicsOnMissingKey) => panic!("key {key} is missing"),
                (None, Quirk::FailsOnMissingKey) => {
                    return Err(MachineError(format!("key {key} is missing")));
                }
                (value, _) => Response::Deleted(value),
            },
            Command::List if self.quirk == Quirk::ListsInHashOrder => Response::Keys(self.keys()),
            Command::List => Response::All(self.state.values.clone()),
            Command::Count | Command::Elected | Command::HandingOver => Response::Done,
        })
    }

    fn version_of(command: &Command) -> u32 {
        1 + u32::from(*command == Command::Count)
    }

    fn after_election(&self) -> Option<Command> {
        (self.quirk == Quirk::OwnCommands).then_some(Command::Elected)
    }

    fn before_handover(&self) -> Option<Command> {
        (self.quirk == Quirk::OwnCommands).then_some(Command::HandingOver)
    }

    fn freeze_for_comparison(&self) -> Option<SnapshotWriter> {
        if self.quirk == Quirk::ComparisonSharesVersion {
            let version = self.shared_version.clone();
            return Some(Box::new(move |out| write!(out, "{version:?}")));
        }
        (self.quirk == Quirk::ComparesHashOrder).then(|| self.freeze())
    }

    /// Writes a line with a header, and the state.
    fn freeze(&self) -> SnapshotWriter {
        let (mut state, quirk) = (self.state.clone(), self.quirk);
        let shared_version = self.shared_version.clone();
        Box::new(move |out| {
            match quirk {
                Quirk::FreezeDropsVersion => state.version = 0,
                Quirk::FreezeDropsNote => state.note.clear(),
                Quirk::FreezeSharesVersion => {
                    state.version = shared_version.load(Ordering::Relaxed);
                }
                _ => {}
            }
            let json = serde_json::to_string(&state)?;
            let header = match quirk {
                Quirk::ChecksumInSnapshot => crc32fast::hash(json.as_bytes()).into(),
                Quirk::TimeInSnapshot => seconds(),
                _ => 0,
            };
            write!(out, "{header}\n{json}")
        })
    }

    fn restore(&self, snapshot: &mut dyn Read) -> io::Result<Self> {
        let text = if self.quirk == Quirk::RestoreReadsOnce {
            let mut buffer = [0; 4096];
            let length = snapshot.read(&mut buffer)?;
            io::read_to_string(&buffer[..length])?
        } else {
            io::read_to_string(snapshot)?
        };
        let mut state: State = serde_json::from_str(text.split_once('\n').unwrap().1)?;
        match self.quirk {
            Quirk::RestoreDropsNote => state.note.clear(),
            Quirk::RestoreMerges => {
                let newer = std::mem::replace(&mut state.values, self.state.values.clone());
                state.values.extend(newer);
            }
            Quirk::RestoreFails if state.version > 0 => {
                return Err(io::Error::other("unknown format"));
            }
            _ => {}
        }
        Ok(Self {
            shared_version: Arc::new(state.version.into()),
            state,
            quirk: self.quirk,
        })
    }
}

pub fn random_command(random: &mut Random, store: &Store) -> Command {
    match random.below(10) {
        0 if store.quirk == Quirk::ForgetsCommandVersion => Command::Count,
        0 => Command::List,
        1..=3 => Command::Delete(random.below(10)),
        _ => Command::Put(random.below(10), random.below(1000)),
    }
}

/// One run, without a judge, an invariant or a view.
pub fn simulation(quirk: Quirk) -> Simulation<Store> {
    Simulation::new(move || Store::new(quirk), random_command)
        .seeds([1])
        .scenarios([Scenario::AllNodesCrash])
}
