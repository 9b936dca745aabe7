//! The state machine for the tests of this crate.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crate::machine::{EntryContext, MachineError, SnapshotWriter, StateMachine};

/// Remembers every command with its index and ordinal, and its stamp.
#[derive(Debug, Default)]
pub(crate) struct Register {
    pub seen: Vec<((u64, u32), u64, u64)>,
    /// Makes its snapshots larger, so that sending them takes a while.
    pub padding_bytes: usize,
    /// While this is `true`, `restore` does not return.
    pub restore_hangs: Arc<AtomicBool>,
    pub restored: Arc<AtomicU64>,
    pub is_closed: Arc<AtomicBool>,
}

impl Register {
    pub fn commands(&self) -> Vec<u64> {
        self.seen.iter().map(|(_, _, command)| *command).collect()
    }
}

impl StateMachine for Register {
    type Command = u64;
    type Response = usize;

    fn apply(&mut self, entry: EntryContext, command: u64) -> Result<usize, MachineError> {
        let place = (entry.index, entry.ordinal);
        self.seen.push((place, entry.stamp, command));
        Ok(self.seen.len())
    }

    fn rejects_new_members(&self) -> Option<String> {
        let is_closed = self.is_closed.load(Ordering::Relaxed);
        is_closed.then(|| "closed".to_owned())
    }

    fn freeze_for_comparison(&self) -> Option<SnapshotWriter> {
        Some(self.freeze())
    }

    fn freeze(&self) -> SnapshotWriter {
        let (seen, padding) = (self.seen.clone(), vec![0x5a; self.padding_bytes]);
        Box::new(move |out| {
            let bytes = postcard::to_vec(&seen).map_err(io::Error::other)?;
            out.write_all(&bytes)?;
            out.write_all(&padding)
        })
    }

    fn restore(&self, snapshot: &mut dyn Read) -> io::Result<Self> {
        let mut bytes = Vec::new();
        snapshot.read_to_end(&mut bytes)?;
        let (seen, padding) = postcard::take_from_bytes(&bytes).map_err(io::Error::other)?;
        assert_eq!(padding.len(), self.padding_bytes);
        while self.restore_hangs.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(5));
        }
        self.restored.fetch_add(1, Ordering::Relaxed);
        Ok(Self {
            seen,
            padding_bytes: self.padding_bytes,
            restore_hangs: self.restore_hangs.clone(),
            restored: self.restored.clone(),
            is_closed: self.is_closed.clone(),
        })
    }
}
