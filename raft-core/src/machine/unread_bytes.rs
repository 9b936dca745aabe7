//! Detects a `restore` that returns before the end of its snapshot, and so may have lost a part of the state.
//!
//! A buffered reader takes more than it uses, and would take a small snapshot whole. So the last bytes come in a read of
//! their own, which such a reader makes only when it has used all the others.

use std::io::{self, Read};

/// Longer than a final newline or the checksum of gzip, which a decoder takes into its buffer but may never look at.
const TAIL_BYTES: usize = 16;
const BUFFER_BYTES: usize = 64 << 10;

/// Calls `restore` with `snapshot`, and fails if it leaves bytes unread. It need not see the end of the file.
pub(crate) fn read_completely<T, E: From<io::Error>>(
    snapshot: &mut dyn Read,
    restore: impl FnOnce(&mut dyn Read) -> Result<T, E>,
) -> Result<T, E> {
    let mut snapshot = SeparateTail {
        input: snapshot,
        buffer: vec![0; BUFFER_BYTES],
        start: 0,
        end: 0,
    };
    let restored = restore(&mut snapshot)?;
    match io::copy(&mut snapshot, &mut io::sink())? {
        0 => Ok(restored),
        unread => Err(io::Error::other(format!(
            "it has left the last {unread} bytes of the snapshot unread, so the state may be incomplete. A short read \
             is not the end. If those bytes are only padding, read them too"
        ))
        .into()),
    }
}

struct SeparateTail<'a> {
    input: &'a mut dyn Read,
    /// From `start` to `end`, it has what was read from `input` and not returned yet.
    buffer: Vec<u8>,
    start: usize,
    end: usize,
}

impl Read for SeparateTail<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.end - self.start <= TAIL_BYTES {
            self.buffer.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
            match self.input.read(&mut self.buffer[self.end..])? {
                0 => break,
                read => self.end += read,
            }
        }
        let mut ahead = &self.buffer[self.start..self.end];
        if ahead.len() > TAIL_BYTES {
            ahead = &ahead[..ahead.len() - TAIL_BYTES];
        }
        let read = ahead.read(out)?;
        self.start += read;
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use std::io::BufReader;

    use super::*;

    const LENGTHS: [usize; 7] = [0, 1, 16, 17, 100, BUFFER_BYTES, 3 * BUFFER_BYTES + 5];

    /// Restores the first `used` bytes of a snapshot, without looking for its end.
    fn restore(length: usize, used: usize, is_buffered: bool) -> io::Result<()> {
        let snapshot: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
        read_completely(&mut &snapshot[..], |input| {
            let mut bytes = vec![0; used];
            let capacity = if is_buffered { 1 << 20 } else { 0 };
            BufReader::with_capacity(capacity, input).read_exact(&mut bytes)?;
            assert!(snapshot.starts_with(&bytes));
            Ok(())
        })
    }

    #[test]
    fn reader_may_stop_exactly_at_the_end() {
        for length in LENGTHS {
            restore(length, length, false).unwrap();
            restore(length, length, true).unwrap();
        }
    }

    #[test]
    fn buffered_reader_may_ignore_a_short_trailer() {
        for length in &LENGTHS[2..] {
            restore(*length, length - 8, true).unwrap();
        }
    }

    #[test]
    fn reader_that_stops_early_is_rejected_even_if_all_fits_into_its_buffer() {
        for length in &LENGTHS[2..] {
            let error = restore(*length, length - 1, false).unwrap_err();
            assert!(error.to_string().contains("last 1 bytes"), "{error}");
            restore(*length, length - TAIL_BYTES, true).unwrap_err();
        }
    }
}
