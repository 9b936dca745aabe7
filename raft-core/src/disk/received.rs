//! Restores a snapshot from the leader while it arrives.
//!
//! The snapshot is never stored. It can be many times as large as the files of a database that compresses, and nobody knows
//! its size before it is complete.

use std::io::{self, BufReader, Read};
use std::path::Path;

use bytes::{Buf, Bytes};

use super::{DiskStateMachine, directory, opened};
use crate::machine::MachineFailure;
use crate::storage::erased_store::RestoredCopy;
use crate::storage::position::Position;
use crate::storage::snapshots::{SnapshotStore, stream_snapshot};

const BUFFER_BYTES: usize = 64 << 10;

/// Restores `chunks` into a temporary directory in `state`. Fails if they are corrupt or incomplete, or if the disk has too
/// little space. Blocking.
pub(super) fn restore<M: DiskStateMachine>(
    state: &Path,
    snapshots: &SnapshotStore,
    chunks: impl Iterator<Item = Bytes>,
) -> io::Result<RestoredCopy> {
    let _in_progress = [snapshots.in_progress.begin(), snapshots.restoring.begin()];
    let files = directory::create_partial(state)?;
    let check_space = || snapshots.check_space(0, || directory::bytes(files.path()));
    let mut space = Ok(());
    let chunks = chunks.take_while(|_| {
        space = check_space();
        space.is_ok()
    });
    let current = Bytes::new();
    let received = restore_files::<M>(files.path(), ChunkReader { chunks, current });
    space?;
    let (position, restored) = received?;
    if restored.is_err() {
        // A full disk is not the machine's mistake.
        check_space()?;
    }
    Ok(RestoredCopy {
        position,
        files: restored.map(|()| files),
        _in_progress,
    })
}

/// The outer error is that of the snapshot, and the inner one that of the machine.
fn restore_files<M: DiskStateMachine>(
    directory: &Path,
    snapshot: impl Read,
) -> io::Result<(Position, io::Result<()>)> {
    let (position, mut body) = stream_snapshot(BufReader::with_capacity(BUFFER_BYTES, snapshot))?;
    let restored = MachineFailure::check_version(position.command_version, M::COMMAND_VERSION)
        .map_err(io::Error::from)
        .and_then(|()| opened::restore_files::<M>(directory, &mut body));
    // Only the end shows whether the snapshot is intact, and the machine may not have read that far.
    io::copy(&mut body, &mut io::sink())?;
    Ok((position, restored))
}

struct ChunkReader<I> {
    chunks: I,
    current: Bytes,
}

impl<I: Iterator<Item = Bytes>> Read for ChunkReader<I> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.current.is_empty() {
            let next = self.chunks.find(|chunk| !chunk.is_empty());
            self.current = next.unwrap_or_default();
        }
        (&mut self.current).reader().read(buffer)
    }
}
