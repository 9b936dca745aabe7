//! Reads input files, which may be compressed with gzip, be in UTF-16, or begin with a byte-order mark.

use std::io::Read;
use std::path::Path;

use flate2::read::MultiGzDecoder;

pub(super) fn is_stdin(file: &Path) -> bool {
    file == Path::new("-")
}

/// Reads a file, or standard input, as UTF-8 without a byte-order mark.
pub(super) fn read(file: &Path) -> Result<Vec<u8>, String> {
    let mut input = Vec::new();
    let read = if is_stdin(file) {
        std::io::stdin().lock().read_to_end(&mut input).map(|_| ())
    } else {
        std::fs::read(file).map(|bytes| input = bytes)
    };
    read.map_err(|error| format!("cannot be read: {error}"))?;
    decode(input)
}

fn decode(input: Vec<u8>) -> Result<Vec<u8>, String> {
    let wide = |pairs: &[u8], number: fn([u8; 2]) -> u16| {
        let (pairs, rest) = pairs.as_chunks();
        let letters: Vec<u16> = pairs.iter().map(|pair| number(*pair)).collect();
        let text = String::from_utf16(&letters).ok();
        let text = text.filter(|_| rest.is_empty());
        let text = text.ok_or("it begins like UTF-16 text, but is not UTF-16 text")?;
        Ok(text.into_bytes())
    };
    match &input[..] {
        [0x1f, 0x8b, ..] => {
            let mut text = Vec::new();
            let read = MultiGzDecoder::new(&input[..]).read_to_end(&mut text);
            read.map_err(|error| format!("cannot be decompressed: {error}"))?;
            decode(text)
        }
        [0xef, 0xbb, 0xbf, text @ ..] => Ok(text.to_vec()),
        [0xff, 0xfe, pairs @ ..] => wide(pairs, u16::from_le_bytes),
        [0xfe, 0xff, pairs @ ..] => wide(pairs, u16::from_be_bytes),
        // Without a byte-order mark, a zero byte in the first character shows UTF-16 and its byte order.
        [0, 0, ..] => Err("it is no text".to_owned()),
        [_, 0, ..] => wide(&input, u16::from_le_bytes),
        [0, _, ..] => wide(&input, u16::from_be_bytes),
        _ => Ok(input),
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
        assert!(decode(half).unwrap_err().contains("decompressed"));
        assert!(decode(vec![0xff, 0xfe, 0]).unwrap_err().contains("UTF-16"));
    }
}
