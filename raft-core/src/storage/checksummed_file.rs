//! Files with a header, a body of any length and a final checksum over both.
//!
//! Snapshots and backups use this format. A file is written in one pass, so that it can be streamed. A reader knows
//! only at the end whether the file is intact.
//!
//! Layout: magic (8 bytes), header length (u32 LE), header (versioned postcard), body, and at the end
//! the body's length (u64 LE) and the CRC-32 of everything before it.

use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use serde::{Serialize, de::DeserializeOwned};

use crate::error::corrupt_data;
use crate::storage::codec;

pub(crate) type Magic = [u8; 8];

const START_BYTES: u64 = 12;
const TRAILER_BYTES: u64 = 12;
const MAX_HEADER_BYTES: u32 = 1 << 20;

/// Writes a complete file to `out`. The function `body` writes the body.
pub(crate) fn write(
    out: &mut dyn Write,
    magic: &Magic,
    header: &impl Serialize,
    body: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let mut out = ChecksumWriter::new(out);
    let header = codec::encode(header)?;
    let header_bytes = u32::try_from(header.len())
        .ok()
        .filter(|bytes| *bytes <= MAX_HEADER_BYTES)
        .ok_or_else(|| corrupt_data("the header is too long"))?;
    out.write_all(magic)?;
    out.write_all(&header_bytes.to_le_bytes())?;
    out.write_all(&header)?;
    let body_start = out.bytes;
    body(&mut out)?;
    let body_bytes = out.bytes - body_start;
    out.write_all(&body_bytes.to_le_bytes())?;
    let checksum = out.checksum.finalize();
    out.inner.write_all(&checksum.to_le_bytes())
}

/// Returns the header and the offset of the body, without verifying the checksum. Blocking.
fn read_header(file: &File, magic: &Magic) -> io::Result<(Vec<u8>, u64)> {
    let mut start = [0; START_BYTES as usize];
    read_exact(file, &mut start, 0)?;
    let (found, length) = start.split_at(magic.len());
    if found != magic {
        return Err(corrupt_data("wrong file type"));
    }
    let header_bytes = u32::from_le_bytes([length[0], length[1], length[2], length[3]]);
    if header_bytes > MAX_HEADER_BYTES {
        return Err(corrupt_data("its header is too long"));
    }
    let mut header = vec![0; header_bytes as usize];
    read_exact(file, &mut header, START_BYTES)?;
    Ok((header, START_BYTES + u64::from(header_bytes)))
}

fn read_exact(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    match file.read_exact_at(buffer, offset) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            Err(corrupt_data("it is truncated"))
        }
        other => other,
    }
}

/// Computes the length of the body from the length of the file.
fn body_bytes(file: &File, body_start: u64) -> io::Result<u64> {
    let total = file.metadata()?.len();
    let body_bytes = total.checked_sub(body_start + TRAILER_BYTES);
    body_bytes.ok_or_else(|| corrupt_data("it is truncated"))
}

/// Returns the header. The file must have been verified. Blocking.
pub(crate) fn header<H: DeserializeOwned>(file: &File, magic: &Magic, what: &str) -> io::Result<H> {
    codec::decode(what, &read_header(file, magic)?.0)
}

/// Returns a reader for the body. The file must have been verified. Blocking.
pub(crate) fn body(file: &Arc<File>, magic: &Magic) -> io::Result<impl Read + use<>> {
    let (_, body_start) = read_header(file, magic)?;
    Ok(read_from(file, body_start).take(body_bytes(file, body_start)?))
}

/// Reads the file from `offset`, independently of other readers. Blocking.
pub(crate) fn read_from(file: &Arc<File>, offset: u64) -> impl Read + use<> {
    let read_at = ReadAt {
        file: file.clone(),
        offset,
    };
    BufReader::with_capacity(1 << 20, read_at)
}

/// Verifies length and checksum, and returns the header. Blocking. Fails with `InvalidData` if the file is damaged, and
/// with `Unsupported` if the file is intact but has an unknown format version.
pub(crate) fn verify<H: DeserializeOwned>(
    file: &Arc<File>,
    magic: &Magic,
    what: &str,
) -> io::Result<H> {
    let (header, body_start) = read_header(file, magic)?;
    let body_bytes = body_bytes(file, body_start)?;
    let mut trailer = [0; TRAILER_BYTES as usize];
    read_exact(file, &mut trailer, body_start + body_bytes)?;
    let (length, checksum) = trailer.split_at(8);
    if length != body_bytes.to_le_bytes() {
        return Err(corrupt_data("it is truncated or corrupt"));
    }
    let mut summed = ChecksumWriter::new(io::sink());
    let bytes = body_start + body_bytes + length.len() as u64;
    io::copy(&mut read_from(file, 0).take(bytes), &mut summed)?;
    if checksum != summed.checksum.finalize().to_le_bytes() {
        return Err(corrupt_data("its checksum does not match"));
    }
    // Decode the header last. Otherwise, a damaged version byte would look like the format of another build.
    codec::decode(what, &header)
}

struct ReadAt {
    file: Arc<File>,
    offset: u64,
}

impl Read for ReadAt {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(buffer, self.offset)?;
        self.offset += read as u64;
        Ok(read)
    }
}

struct ChecksumWriter<W> {
    inner: W,
    checksum: crc32fast::Hasher,
    bytes: u64,
}

impl<W> ChecksumWriter<W> {
    fn new(inner: W) -> Self {
        Self {
            inner,
            checksum: crc32fast::Hasher::new(),
            bytes: 0,
        }
    }
}

impl<W: Write> Write for ChecksumWriter<W> {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        let written = self.inner.write(buffer)?;
        self.checksum.update(&buffer[..written]);
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::flip_bits;

    const KIND: Magic = *b"TESTFILE";

    fn add_checksum(body: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        write(&mut bytes, &KIND, &7u32, |out| out.write_all(body)).unwrap();
        bytes
    }

    fn verify_bytes(bytes: &[u8]) -> io::Result<u32> {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(bytes).unwrap();
        verify(&Arc::new(file), &KIND, "test header")
    }

    #[test]
    fn verify_notices_every_flipped_bit_and_cut() {
        let whole = add_checksum(b"some state");
        assert_eq!(verify_bytes(&whole).unwrap(), 7);
        for (at, bytes) in flip_bits(&whole, 1) {
            let error = verify_bytes(&bytes).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidData, "byte {at}");
            assert!(verify_bytes(&whole[..at]).is_err(), "cut to {at}");
        }
    }

    #[test]
    fn verify_names_an_unknown_version() {
        let mut bytes = add_checksum(b"");
        bytes[START_BYTES as usize] = 9;
        let end = bytes.len() - 4;
        let checksum = crc32fast::hash(&bytes[..end]);
        bytes[end..].copy_from_slice(&checksum.to_le_bytes());
        let error = verify_bytes(&bytes).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::Unsupported);
        assert!(error.to_string().contains("version 9"), "{error}");
    }
}
