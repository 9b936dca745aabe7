//! Restores a snapshot from the leader while it arrives.
//!
//! The snapshot is never stored. It can be many times as large as the files of a database that compresses, and nobody knows
//! its size before it is complete.

use std::cell::{Cell, OnceCell};
use std::io::{self, BufReader, Read};
use std::path::PathBuf;

use bytes::{Buf, Bytes};

use super::{DiskStateMachine, directory, opened};
use crate::machine::MachineFailure;
use crate::storage::erased_store::RestoredCopy;
use crate::storage::partial_directory::PartialDirectory;
use crate::storage::position::Position;
use crate::storage::snapshots::{SnapshotStore, stream_snapshot};

const BUFFER_BYTES: usize = 64 << 10;

/// Fails if the chunks are corrupt or incomplete, or if the disk has too little space. `create_directory` returns `None` if
/// the node does not need the snapshot. Blocking.
pub(super) fn restore<M: DiskStateMachine>(
    snapshots: &SnapshotStore,
    chunks: impl Iterator<Item = Bytes>,
    create_directory: impl FnOnce(&Position) -> io::Result<Option<PartialDirectory>>,
) -> io::Result<RestoredCopy> {
    let _in_progress = [snapshots.in_progress.begin(), snapshots.restoring.begin()];
    let (path, shortage) = (OnceCell::<PathBuf>::new(), Cell::new(None));
    let check_space = || match path.get() {
        Some(path) => snapshots.check_space(0, || directory::bytes(path)),
        None => Ok(()),
    };
    let has_space = |_: &Bytes| check_space().map_err(|it| shortage.set(Some(it))).is_ok();
    let reader = ChunkReader {
        chunks: chunks.take_while(has_space),
        current: Bytes::new(),
    };
    let (position, mut body) = stream_snapshot(BufReader::with_capacity(BUFFER_BYTES, reader))?;
    let directory = create_directory(&position)?;
    let restored = directory.as_ref().map(|directory| {
        let path = path.get_or_init(|| directory.path().to_owned());
        MachineFailure::check_version(position.command_version, M::COMMAND_VERSION)?;
        opened::restore_files::<M>(path, &mut body)
    });
    // Only the end shows whether the snapshot is intact, and the machine may not have read that far.
    let verified = io::copy(&mut body, &mut io::sink());
    verified.map_err(|error| shortage.take().unwrap_or(error))?;
    let files = match directory.zip(restored) {
        Some((directory, Ok(()))) => Ok(directory),
        // A full disk is not the machine's mistake.
        Some((_directory, Err(failure))) => check_space().map(|()| Err(failure))?,
        None => Err(io::Error::other("the state is ahead of this snapshot")),
    };
    Ok(RestoredCopy {
        position,
        files,
        _in_progress,
    })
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
