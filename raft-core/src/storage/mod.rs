//! Everything that a node keeps on disk.
//!
//! The data directory holds the node's identity, its log (RocksDB) and its snapshots. Every record
//! carries a format version and a checksum.

pub(crate) mod checksummed_file;
pub(crate) mod codec;
pub(crate) mod data_directory;
pub(crate) mod directory_lock;
pub(crate) mod diverged_builds;
pub(crate) mod durable_fs;
pub(crate) mod erased_store;
pub(crate) mod file_check;
pub(crate) mod identity;
pub(crate) mod log;
pub(crate) mod partial_directory;
pub(crate) mod position;
pub(crate) mod snapshots;
pub(crate) mod unfinished_writes;

use std::io;
use std::path::Path;

use crate::error::with_context;
use crate::failure::StartError;

/// Returns a function that adds the path of the data directory to an error.
fn in_directory(path: &Path) -> impl Fn(io::Error) -> StartError {
    move |error| with_context(format!("data directory {}", path.display()), error).into()
}

/// Flips every `step`-th bit of a file, one bit at a time. Yields the offset of the changed byte and the changed copy.
#[cfg(test)]
pub(crate) fn flip_bits(original: &[u8], step: usize) -> impl Iterator<Item = (usize, Vec<u8>)> {
    (0..8 * original.len()).step_by(step).map(|bit| {
        let mut bytes = original.to_vec();
        bytes[bit / 8] ^= 1 << (bit % 8);
        (bit / 8, bytes)
    })
}
