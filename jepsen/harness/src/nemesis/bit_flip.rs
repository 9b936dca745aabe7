//! Flips a bit of a file, and restores it.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use derive_more::Display;
use rand::RngExt;
use rand::rngs::StdRng;

/// The size of the spared end of the log: more than the newest record plus the block in which that record begins. A
/// node that catches up writes large records.
const END_BYTES: u64 = 256 << 10;

#[derive(Debug, Display)]
#[display("byte {offset} of {}", file.file_name().unwrap_or_default().display())]
pub(super) struct BitFlip {
    file: PathBuf,
    offset: u64,
    original: u8,
    flipped: u8,
}

impl BitFlip {
    /// Flips a random bit in a file under `folder`. The end of the last log is spared.
    pub(super) fn random(folder: &Path, rng: &mut StdRng) -> io::Result<Self> {
        let mut files = Vec::new();
        collect(folder, &mut files)?;
        files.sort();
        exclude_end_of_last_log(&mut files);
        let all: u64 = files.iter().map(|(_, length)| length).sum();
        if all == 0 {
            return Err(io::Error::other("the node has no data"));
        }
        let mut at = rng.random_range(0..all);
        for (file, length) in files {
            if at < length {
                let mask = 1 << rng.random_range(0..8);
                let opened = OpenOptions::new().read(true).write(true).open(&file)?;
                let mut byte = [0];
                opened.read_exact_at(&mut byte, at)?;
                let flip = BitFlip {
                    file,
                    offset: at,
                    original: byte[0],
                    flipped: byte[0] ^ mask,
                };
                opened.write_all_at(&[flip.flipped], at)?;
                return Ok(flip);
            }
            at -= length;
        }
        Err(io::Error::other("the data changed meanwhile"))
    }

    /// Restores the bit, unless the byte was overwritten or the file was deleted meanwhile.
    pub(super) fn undo(&self) -> io::Result<()> {
        let opened = OpenOptions::new().read(true).write(true).open(&self.file);
        let file = match opened {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            file => file?,
        };
        let mut byte = [0];
        match file.read_exact_at(&mut byte, self.offset) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            read => read?,
        }
        if byte[0] == self.flipped {
            file.write_all_at(&[self.original], self.offset)?;
        }
        Ok(())
    }
}

/// Damage at the end of the last log looks like a write that was cut off by a crash (docs/internals/decisions.md), so a
/// node cannot detect it.
fn exclude_end_of_last_log(files: &mut [(PathBuf, u64)]) {
    let is_log = |(path, _): &&mut (PathBuf, u64)| path.extension().is_some_and(|ext| ext == "log");
    if let Some((_, length)) = files.iter_mut().rfind(is_log) {
        *length = length.saturating_sub(END_BYTES);
    }
}

fn collect(folder: &Path, into: &mut Vec<(PathBuf, u64)>) -> io::Result<()> {
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        if metadata.is_dir() {
            collect(&entry.path(), into)?;
        // RocksDB never reads its text log.
        } else if metadata.is_file() && !entry.file_name().as_encoded_bytes().starts_with(b"LOG") {
            into.push((entry.path(), metadata.len()));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn bit_flip_can_be_undone() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("sub/000004.log");
        std::fs::create_dir(folder.path().join("sub")).unwrap();
        std::fs::write(folder.path().join("sub/000005.log"), [0; 100]).unwrap();
        std::fs::write(&file, [0; 100]).unwrap();
        let flip = BitFlip::random(folder.path(), &mut StdRng::seed_from_u64(1)).unwrap();
        let bytes = std::fs::read(&file).unwrap();
        let ones: u32 = bytes.iter().map(|byte| byte.count_ones()).sum();
        assert_eq!(ones, 1);
        assert!(flip.to_string().ends_with("of 000004.log"));
        flip.undo().unwrap();
        assert_eq!(std::fs::read(&file).unwrap(), [0; 100]);
        // A byte that was overwritten stays, and a file that was deleted stays deleted.
        std::fs::write(&file, [3; 100]).unwrap();
        flip.undo().unwrap();
        assert_eq!(std::fs::read(&file).unwrap(), [3; 100]);
        std::fs::remove_file(&file).unwrap();
        flip.undo().unwrap();
        assert!(!file.exists());
    }
}
