//! Everything that a node keeps on disk.
//!
//! The data directory holds the node's identity, its log (RocksDB) and its snapshots. Every record
//! carries a format version and a checksum.

pub(crate) mod checksummed_file;
pub(crate) mod codec;
pub(crate) mod data_directory;
pub(crate) mod durable_fs;
pub(crate) mod log;
pub(crate) mod snapshots;

/// Copies of a file, each with one flipped bit, and the place of the byte that has it. `step` leaves out bits.
#[cfg(test)]
pub(crate) fn flip_bits(whole: &[u8], step: usize) -> impl Iterator<Item = (usize, Vec<u8>)> {
    (0..8 * whole.len()).step_by(step).map(|bit| {
        let mut bytes = whole.to_vec();
        bytes[bit / 8] ^= 1 << (bit % 8);
        (bit / 8, bytes)
    })
}
