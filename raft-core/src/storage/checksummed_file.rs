//! Files with a header, a body of any length and a final checksum over both.
//!
//! Snapshots and backups use this format. A file is written in one pass, so that it can be streamed. A reader knows
//! only at the end whether the file is intact.
//!
//! Layout: magic (8 bytes), header length (u32 LE), header (versioned postcard), body, and at the end
//! the body's length (u64 LE) and the CRC-32 of everything before it.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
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
fn read_header(mut input: impl Read, magic: &Magic) -> io::Result<(Vec<u8>, u64)> {
    let mut start = [0; START_BYTES as usize];
    read_exact(&mut input, &mut start)?;
    let (found, length) = start.split_at(magic.len());
    if found != magic {
        return Err(corrupt_data("wrong file type"));
    }
    let header_bytes = u32::from_le_bytes([length[0], length[1], length[2], length[3]]);
    if header_bytes > MAX_HEADER_BYTES {
        return Err(corrupt_data("its header is too long"));
    }
    let mut header = vec![0; header_bytes as usize];
    read_exact(input, &mut header)?;
    Ok((header, START_BYTES + u64::from(header_bytes)))
}

fn read_exact(mut input: impl Read, buffer: &mut [u8]) -> io::Result<()> {
    match input.read_exact(buffer) {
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
pub(crate) fn header<H: DeserializeOwned>(
    file: &Arc<File>,
    magic: &Magic,
    what: &str,
) -> io::Result<H> {
    codec::decode(what, &read_header(ReadAt::new(file, 0), magic)?.0)
}

/// Returns a reader for the body. The file must have been verified. Blocking.
pub(crate) fn body(file: &Arc<File>, magic: &Magic) -> io::Result<impl Read + use<>> {
    let (_, body_start) = read_header(ReadAt::new(file, 0), magic)?;
    Ok(read_from(file, body_start).take(body_bytes(file, body_start)?))
}

/// Reads the file from `offset`, independently of other readers. Blocking.
pub(crate) fn read_from(file: &Arc<File>, offset: u64) -> impl Read + use<> {
    BufReader::with_capacity(1 << 20, ReadAt::new(file, offset))
}

/// Verifies length and checksum, and returns the header. Blocking. Fails with `InvalidData` if the file is damaged, and
/// with `Unsupported` if the file is intact but has an unknown format version.
pub(crate) fn verify<H: DeserializeOwned>(
    file: &Arc<File>,
    magic: &Magic,
    what: &str,
) -> io::Result<H> {
    let (header, body_start) = read_header(ReadAt::new(file, 0), magic)?;
    let body_bytes = body_bytes(file, body_start)?;
    let mut trailer = [0; TRAILER_BYTES as usize];
    read_exact(ReadAt::new(file, body_start + body_bytes), &mut trailer)?;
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

/// Returns the header and the body of a file that is still arriving. Neither is verified before the body has been read to
/// its end: there, the reader of a corrupt or incomplete file fails instead of returning 0. Blocking.
pub(crate) fn stream<H: DeserializeOwned, R: BufRead>(
    mut input: R,
    magic: &Magic,
    what: &str,
) -> io::Result<(H, impl Read + use<H, R>)> {
    let (header, _) = read_header(&mut input, magic)?;
    let mut checksum = crc32fast::Hasher::new();
    for part in [&magic[..], &(header.len() as u32).to_le_bytes(), &header] {
        checksum.update(part);
    }
    let body = StreamedBody {
        input,
        ahead: VecDeque::new(),
        checksum,
        bytes: 0,
    };
    Ok((codec::decode(what, &header)?, BufReader::new(body)))
}

struct StreamedBody<R> {
    input: R,
    /// What was read from `input` and not returned yet. Its end may be the trailer.
    ahead: VecDeque<u8>,
    checksum: crc32fast::Hasher,
    bytes: u64,
}

impl<R> StreamedBody<R> {
    fn check_trailer(&self) -> io::Result<()> {
        let (length, mut checksum) = (self.bytes.to_le_bytes(), self.checksum.clone());
        checksum.update(&length);
        if self.ahead != [&length[..], &checksum.finalize().to_le_bytes()].concat() {
            return Err(corrupt_data("it is truncated or corrupt"));
        }
        Ok(())
    }
}

impl<R: BufRead> Read for StreamedBody<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.ahead.len() <= TRAILER_BYTES as usize {
            let arrived = self.input.fill_buf()?;
            if arrived.is_empty() {
                return self.check_trailer().map(|()| 0);
            }
            let bytes = self.ahead.write(arrived)?;
            self.input.consume(bytes);
        }
        let most = buffer.len().min(self.ahead.len() - TRAILER_BYTES as usize);
        let read = self.ahead.read(&mut buffer[..most])?;
        self.checksum.update(&buffer[..read]);
        self.bytes += read as u64;
        Ok(read)
    }
}

struct ReadAt {
    file: Arc<File>,
    offset: u64,
}

impl ReadAt {
    fn new(file: &Arc<File>, offset: u64) -> Self {
        let file = file.clone();
        Self { file, offset }
    }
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
    fn stream_reaches_its_end_only_if_the_file_is_intact() {
        let read = |bytes: &[u8], piece_bytes| {
            let pieces = BufReader::with_capacity(piece_bytes, bytes);
            let (header, body) = stream::<u32, _>(pieces, &KIND, "test header")?;
            io::Result::Ok((header, io::read_to_string(body)?))
        };
        for body in ["", "a state that is longer than the trailer"] {
            let whole = add_checksum(body.as_bytes());
            for piece_bytes in [1, 5, 12, 13, 100] {
                assert_eq!(read(&whole, piece_bytes).unwrap(), (7, body.to_owned()));
                for (at, bytes) in flip_bits(&whole, 1) {
                    assert!(read(&bytes, piece_bytes).is_err(), "byte {at}");
                    assert!(read(&whole[..at], piece_bytes).is_err(), "cut to {at}");
                }
            }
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
