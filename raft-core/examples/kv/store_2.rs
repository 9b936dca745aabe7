//! Version 2 of `store.rs`, with counters beside the keys. `diff` shows what an upgrade changes.
//!
//! Every node applies the same commands in the same order, and must reach the same state. So nothing here reads a
//! clock. Times arrive inside the commands.

use std::io::{self, BufReader, BufWriter, Read, Write};

use imbl::{OrdMap, OrdSet};
use raft_core::{EntryContext, MachineError, SnapshotWriter, StateMachine};
use serde::{Deserialize, Serialize};

// `apply` uses these limits, so they are part of the commands' meaning. To change one, add a new command.
pub const MAX_VALUE_BYTES: usize = 64 << 10;
const MAX_EXPIRED_PER_COMMAND: usize = 1000;

/// Commands are stored in the log. Add new variants at the end, and never change the old ones.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    Put {
        key: String,
        item: Item,
    },
    Delete {
        key: String,
    },
    /// Puts `item` if the key has the value `old`. With `None`, the key must be absent.
    CompareAndSet {
        key: String,
        old: Option<String>,
        item: Item,
    },
    /// Adds `text` to the end of the value, and keeps the TTL. An absent key counts as empty.
    Append {
        key: String,
        text: String,
    },
    /// Removes keys whose TTL was over at this time. If it arrives late or twice, it still removes no other key.
    Expire {
        now_unix_ms: u64,
    },
    /// Since version 2. Adds `amount` to a counter, which begins at 0 and stops at `u64::MAX`.
    Add {
        counter: String,
        amount: u64,
    },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum Outcome {
    Done,
    ValueDiffers,
    ValueTooLong,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Item {
    pub value: String,
    pub expires_unix_ms: Option<u64>,
}

/// A part of a snapshot. Version 1 knows only items, and there are no counters before the first `Add`.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Record {
    Item(String, Item),
    Counter { counter: String, sum: u64 },
}

/// The collections of `imbl` share their memory with their clones, so a snapshot begins without copying the state.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Store {
    items: OrdMap<String, Item>,
    /// The keys that have a TTL, the earliest first.
    expiries: OrdSet<(u64, String)>,
    counters: OrdMap<String, u64>,
}

impl StateMachine for Store {
    type Command = Command;
    type Response = Outcome;

    const COMMAND_VERSION: u32 = 2;

    fn version_of(command: &Command) -> u32 {
        match command {
            Command::Add { .. } => 2,
            _ => 1,
        }
    }

    fn apply(&mut self, _: EntryContext, command: Command) -> Result<Outcome, MachineError> {
        Ok(match command {
            Command::Put { key, item } => self.put(key, item),
            Command::Delete { key } => self.delete(&key),
            Command::CompareAndSet { key, old, item } => self.compare_and_set(key, old, item),
            Command::Append { key, text } => self.append(key, &text),
            Command::Expire { now_unix_ms } => self.expire(now_unix_ms),
            Command::Add { counter, amount } => self.add(counter, amount),
        })
    }

    fn freeze(&self) -> SnapshotWriter {
        let (items, counters) = (self.items.clone(), self.counters.clone());
        Box::new(move |out| {
            let mut out = BufWriter::new(out);
            for (key, item) in items {
                serde_json::to_writer(&mut out, &Record::Item(key, item))?;
            }
            for (counter, sum) in counters {
                serde_json::to_writer(&mut out, &Record::Counter { counter, sum })?;
            }
            out.flush()
        })
    }

    fn restore(&self, snapshot: &mut dyn Read) -> io::Result<Self> {
        let mut store = Self::default();
        for record in serde_json::Deserializer::from_reader(BufReader::new(snapshot)).into_iter() {
            match record? {
                Record::Item(key, item) => store.insert(key, item),
                Record::Counter { counter, sum } => store.counters.extend([(counter, sum)]),
            }
        }
        Ok(store)
    }

    /// The keys are sorted, so equal stores give equal snapshots, and the nodes can compare them.
    fn freeze_for_comparison(&self) -> Option<SnapshotWriter> {
        Some(self.freeze())
    }
}

impl Store {
    pub fn item(&self, key: &str) -> Option<&Item> {
        self.items.get(key)
    }

    pub fn sum(&self, counter: &str) -> u64 {
        self.counters.get(counter).copied().unwrap_or(0)
    }

    pub fn expired_keys(&self, now_unix_ms: u64) -> impl Iterator<Item = &String> {
        self.expiries
            .iter()
            .take_while(move |(expiry, _)| *expiry <= now_unix_ms)
            .map(|(_, key)| key)
    }

    fn put(&mut self, key: String, item: Item) -> Outcome {
        if item.value.len() > MAX_VALUE_BYTES {
            return Outcome::ValueTooLong;
        }
        self.delete(&key);
        self.insert(key, item);
        Outcome::Done
    }

    fn insert(&mut self, key: String, item: Item) {
        if let Some(expiry) = item.expires_unix_ms {
            self.expiries.insert((expiry, key.clone()));
        }
        self.items.insert(key, item);
    }

    fn delete(&mut self, key: &str) -> Outcome {
        if let Some(expiry) = self.items.remove(key).and_then(|old| old.expires_unix_ms) {
            self.expiries.remove(&(expiry, key.to_owned()));
        }
        Outcome::Done
    }

    fn compare_and_set(&mut self, key: String, old: Option<String>, item: Item) -> Outcome {
        if self.item(&key).map(|current| &current.value) == old.as_ref() {
            self.put(key, item)
        } else {
            Outcome::ValueDiffers
        }
    }

    fn append(&mut self, key: String, text: &str) -> Outcome {
        let mut item = self.item(&key).cloned().unwrap_or_default();
        item.value.push_str(text);
        self.put(key, item)
    }

    fn add(&mut self, counter: String, amount: u64) -> Outcome {
        let sum = self.sum(&counter).saturating_add(amount);
        self.counters.insert(counter, sum);
        Outcome::Done
    }

    fn expire(&mut self, now_unix_ms: u64) -> Outcome {
        let keys: Vec<String> = self
            .expired_keys(now_unix_ms)
            .take(MAX_EXPIRED_PER_COMMAND)
            .cloned()
            .collect();
        for key in keys {
            self.delete(&key);
        }
        Outcome::Done
    }
}
