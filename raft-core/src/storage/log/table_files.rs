//! Checks RocksDB's table files before RocksDB opens them.
//!
//! RocksDB verifies each block of a table before it parses the block, except the block with the table's properties.
//! Linux distributions build RocksDB with assertions, so a flipped bit in the properties would abort the process. This
//! check returns an error instead, which tells the operator what is damaged.
//!
//! RocksDB defines the format in `table/format.h`. A table consists of blocks and a footer. Each block is followed by
//! its compression type, and by a masked CRC-32C over the block and that type. The footer begins with the checksum type
//! and the location of an index block. It ends with the format version and a magic number.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use rocksdb::{BlockBasedOptions, ChecksumType};

use super::wal_damage::masked_crc32c;
use crate::error::{corrupt_data, with_context};
use crate::storage::codec::unknown_version;
use crate::storage::durable_fs::files;

/// The newest table format that all supported versions of RocksDB (6.6 and later) can read.
const FORMAT_VERSION: u8 = 5;
const MAGIC: [u8; 8] = 0x88e2_41b7_85f4_cff7_u64.to_le_bytes();
pub(super) const FOOTER_BYTES: usize = 53;
/// The bytes after each block: its compression type and its checksum.
const TRAILER_BYTES: usize = 5;
const CRC32C: u8 = 1;

pub(super) fn options() -> BlockBasedOptions {
    let mut options = BlockBasedOptions::default();
    options.set_format_version(FORMAT_VERSION.into());
    options.set_checksum_type(ChecksumType::CRC32c);
    options
}

/// Checks the properties of every completely written table in a database. Fails with `Unsupported` for a table of a
/// newer RocksDB, and with `InvalidData` for a damaged table.
pub(super) fn check(database: &Path) -> io::Result<()> {
    for path in files(database, "sst")? {
        check_table(&File::open(&path)?).map_err(|error| with_context(path.display(), error))?;
    }
    Ok(())
}

pub(super) fn check_table(file: &File) -> io::Result<()> {
    let end = usize::try_from(file.metadata()?.len()).map_err(io::Error::other)?;
    // A power cut during the write can leave a table without a footer, and RocksDB deletes such a table. If a complete
    // table has lost its footer, RocksDB reports the damage.
    let Some(blocks_end) = end.checked_sub(FOOTER_BYTES) else {
        return Ok(());
    };
    let footer = read(file, blocks_end, FOOTER_BYTES)?;
    let (version, magic) = footer[FOOTER_BYTES - 12..].split_at(4);
    if magic != MAGIC {
        return Ok(());
    }
    let version = u32::from_le_bytes([version[0], version[1], version[2], version[3]]);
    if version > FORMAT_VERSION.into() {
        return Err(unknown_version("the table", version, FORMAT_VERSION));
    }
    if footer[0] != CRC32C {
        // An older build wrote this table, with another type of checksum. Only RocksDB itself checks such a table.
        return Ok(());
    }
    let block = |mut place: &[u8]| -> io::Result<Vec<u8>> {
        let (offset, length) = (varint(&mut place), varint(&mut place));
        let all = length.saturating_add(TRAILER_BYTES);
        if offset.saturating_add(all) > blocks_end {
            return Err(corrupt_data("a block of the table is out of bounds"));
        }
        let mut block = read(file, offset, all)?;
        let checksum = block.split_off(length + 1);
        if checksum == masked_crc32c(&block).to_le_bytes() {
            Ok(block)
        } else {
            Err(corrupt_data("a block of the table fails its checksum"))
        }
    };
    let index = block(&footer[1..])?;
    let name = b"rocksdb.properties";
    let found = index
        .windows(name.len())
        .position(|window| window == name)
        .ok_or_else(|| corrupt_data("the table has no properties"))?;
    block(&index[found + name.len()..]).map(drop)
}

fn read(file: &File, offset: usize, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length];
    file.read_exact_at(&mut bytes, offset as u64)?;
    Ok(bytes)
}

/// Reads a varint: seven bits per byte, lowest bits first. If the varint is incomplete or too long, returns
/// `usize::MAX`, which is outside of every file.
pub(super) fn varint(bytes: &mut &[u8]) -> usize {
    let mut number = 0;
    for shift in (0..usize::BITS).step_by(7) {
        let Some((byte, rest)) = bytes.split_first() else {
            return usize::MAX;
        };
        *bytes = rest;
        number |= usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return number;
        }
    }
    usize::MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_accepts_incomplete_tables() {
        let folder = tempfile::tempdir().unwrap();
        for bytes in [0, 1, FOOTER_BYTES, 10 * FOOTER_BYTES] {
            std::fs::write(folder.path().join("000001.sst"), vec![0; bytes]).unwrap();
            check(folder.path()).unwrap();
        }
    }

    #[test]
    fn check_table_names_the_version_of_a_newer_rocksdb() {
        let folder = tempfile::tempdir().unwrap();
        let mut table = vec![0; FOOTER_BYTES];
        table[FOOTER_BYTES - 12] = 7;
        table[FOOTER_BYTES - 8..].copy_from_slice(&MAGIC);
        std::fs::write(folder.path().join("000001.sst"), table).unwrap();
        let error = check(folder.path()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::Unsupported);
        assert!(error.to_string().contains("version 7"), "{error}");
    }
}
