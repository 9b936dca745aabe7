//! Measures how much space a copy of the state takes, by restoring one.
//!
//! Nothing cheaper tells: the machine's files may be mostly free pages, and the bytes from `freeze` may be compressed, or lack
//! the indexes that `restore` builds.

use std::io::{self, BufWriter, Read, Write};
use std::panic::resume_unwind;
use std::path::Path;
use std::thread;

use super::{DiskStateMachine, directory, opened};
use crate::machine::SnapshotWriter;
use crate::storage::durable_fs::free_bytes;
use crate::storage::partial_directory::PartialDirectory;

/// Not a number, so it never counts as the machine's directory.
const DIRECTORY: &str = "measured-copy";

#[derive(Clone, Copy)]
pub(super) struct CopySize {
    copy_bytes: u64,
    /// The size of the machine's own files at that time.
    file_bytes: u64,
}

impl CopySize {
    /// Returns `None` if it has given up, because less than `floor_bytes` were free or it was no longer wanted. Blocking.
    pub fn measure<M: DiskStateMachine>(
        state: &Path,
        frozen: SnapshotWriter,
        floor_bytes: u64,
        is_wanted: &dyn Fn() -> bool,
    ) -> io::Result<Option<Self>> {
        let file_bytes = directory::bytes(state)?;
        let copy = PartialDirectory::create(state.join(DIRECTORY))?;
        let may_continue = || Ok(is_wanted() && free_bytes(state)? >= floor_bytes);
        let (input, output) = io::pipe()?;
        let mut input = Interruptible {
            input,
            may_continue: &may_continue,
            is_interrupted: false,
        };
        thread::scope(|scope| {
            let writer = scope.spawn(move || {
                let mut output = BufWriter::with_capacity(64 << 10, output);
                frozen(&mut output).and_then(|()| output.flush())
            });
            let restored = opened::restore_files::<M>(copy.path(), &mut input);
            // This makes a writer fail that has not finished.
            drop(input.input);
            let written = writer.join().unwrap_or_else(|panic| resume_unwind(panic));
            if input.is_interrupted {
                return Ok(None);
            }
            restored.and(written)?;
            Ok(Some(Self {
                copy_bytes: directory::bytes(copy.path())?,
                file_bytes,
            }))
        })
    }

    /// The size of a copy, now that the machine's files have `file_bytes`.
    pub fn estimate(self, file_bytes: u64) -> u64 {
        let growth = file_bytes.saturating_sub(self.file_bytes);
        file_bytes.min(self.copy_bytes + growth)
    }
}

struct Interruptible<'a> {
    input: io::PipeReader,
    may_continue: &'a dyn Fn() -> io::Result<bool>,
    is_interrupted: bool,
}

impl Read for Interruptible<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.is_interrupted = self.is_interrupted || !(self.may_continue)()?;
        if self.is_interrupted {
            return Err(io::Error::other("the copy is no longer needed"));
        }
        self.input.read(buffer)
    }
}
