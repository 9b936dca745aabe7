//! Reads input files, which may be compressed with gzip, be in UTF-16, or begin with a byte-order mark.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail};
use flate2::read::MultiGzDecoder;

pub(super) fn is_stdin(file: &Path) -> bool {
    file == Path::new("-")
}

/// A gzip file can contain itself.
const MOST_GZIP_LAYERS: usize = 4;

/// The memory that an input may take.
#[derive(Clone, Copy)]
pub(super) struct MemoryLimit {
    mib: u64,
}

impl MemoryLimit {
    /// A very small `--memory-mib` limits only the search.
    const LEAST_MIB: u64 = 64;

    pub(super) fn new(mib: u64) -> Self {
        MemoryLimit {
            mib: mib.max(Self::LEAST_MIB),
        }
    }

    pub(super) fn refuse_more(self, needed_bytes: u64) -> Result<()> {
        if needed_bytes <= self.mib << 20 {
            return Ok(());
        }
        Err(anyhow!(
            "reading it takes about {} MiB of memory, and the limit is {} MiB: increase --memory-mib, or record a shorter history",
            needed_bytes.div_ceil(1 << 20),
            self.mib
        ))
    }

    /// Reads to the end, unless the text leaves no room for what is made of it. `failure` begins the message of an
    /// error.
    fn read_all(self, input: io::Result<impl Read>, failure: &str) -> Result<Vec<u8>> {
        let most_mib = self.mib / 4;
        let mut bytes = Vec::new();
        let length = input
            .and_then(|input| input.take((most_mib << 20) + 1).read_to_end(&mut bytes))
            .with_context(|| failure.to_string())?;
        if length as u64 > most_mib << 20 {
            bail!(
                "it has more than {most_mib} MiB of text, too much for {} MiB of memory: increase --memory-mib, or record a \
                 shorter history",
                self.mib
            );
        }
        Ok(bytes)
    }
}

/// Reads a file, or standard input, as UTF-8 without a byte-order mark.
pub(super) fn read(file: &Path, limit: MemoryLimit) -> Result<Vec<u8>> {
    let input = if is_stdin(file) {
        limit.read_all(Ok(io::stdin().lock()), "cannot be read")
    } else {
        limit.read_all(File::open(file), "cannot be read")
    };
    decode(decompress(input?, limit)?)
}

fn decompress(mut input: Vec<u8>, limit: MemoryLimit) -> Result<Vec<u8>> {
    for _ in 0..=MOST_GZIP_LAYERS {
        if !input.starts_with(&[0x1f, 0x8b]) {
            return Ok(input);
        }
        input = limit.read_all(
            Ok(MultiGzDecoder::new(&input[..])),
            "cannot be decompressed",
        )?;
    }
    Err(anyhow!(
        "it is compressed more than {MOST_GZIP_LAYERS} times"
    ))
}

fn decode(input: Vec<u8>) -> Result<Vec<u8>> {
    match user_input::decode_text(&input) {
        // A history can take most of the memory, so it is not copied.
        Ok(Cow::Borrowed(text)) if text.len() == input.len() => Ok(input),
        Ok(text) => Ok(text.into_owned().into_bytes()),
        // The parser names the line that is not UTF-8.
        Err(_) if !input.contains(&0) => Ok(input),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    #[test]
    fn decode_accepts_gzip_and_byte_order_marks() {
        let decode = |input| decompress(input, MemoryLimit::new(1)).and_then(decode);
        let text = "{:value \"é\"}";
        let wide = |bytes: fn(u16) -> [u8; 2]| {
            let letters = std::iter::once(0xfeff).chain(text.encode_utf16());
            letters.flat_map(bytes).collect::<Vec<u8>>()
        };
        let marked = [b"\xef\xbb\xbf", text.as_bytes()].concat();
        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        gzip.write_all(&marked).unwrap();
        let gzip = gzip.finish().unwrap();
        let half = gzip[..gzip.len() / 2].to_vec();
        for input in [
            text.as_bytes().to_vec(),
            marked,
            gzip,
            wide(u16::to_le_bytes),
            wide(u16::to_be_bytes),
        ] {
            assert_eq!(decode(input).unwrap(), text.as_bytes());
        }
        for (input, words) in [(half, "decompressed"), (vec![0xff, 0xfe, 0], "UTF-16")] {
            assert!(decode(input).unwrap_err().to_string().contains(words));
        }
    }
}
