//! What must hold for any bytes that a Redis client sends. The property tests and `tests/campaigns/fuzz` call these checks.

use allocation_counter::measure;
use bytes::BytesMut;

use super::protocol::{CommandLimits, ProtocolError, Reply, read_command};
use super::script::{Script, ScriptError};

/// The most that a connection may keep of a command that has not arrived completely.
const MAX_UNFINISHED_BYTES: usize = 96 << 10;
const MAX_READING_BYTES: u64 = 256 << 10;
const MAX_SCRIPT_MEMORY_BYTES: u64 = 8 << 20;

/// Reads commands within the limits of memory, and with the same result however the input is split.
pub fn check_resp(input: &[u8]) {
    for limits in [CommandLimits::DEFAULT, CommandLimits::BEFORE_AUTHENTICATION] {
        let whole = read_commands([input], limits);
        let piece_bytes = 1 + input.len() / 32;
        assert_eq!(read_commands(input.chunks(piece_bytes), limits), whole);
    }
}

/// Parses and runs a script within the limit of memory.
pub fn check_lua(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let used = measure(|| drop(run_script(&text))).bytes_max;
    assert!(used <= MAX_SCRIPT_MEMORY_BYTES, "{used} bytes");
}

/// Returns the commands up to the first error, and that error.
fn read_commands<'a>(
    pieces: impl IntoIterator<Item = &'a [u8]>,
    limits: CommandLimits,
) -> (Vec<Vec<Vec<u8>>>, Option<ProtocolError>) {
    let (mut input, mut commands) = (BytesMut::new(), Vec::new());
    for piece in pieces {
        input.extend_from_slice(piece);
        loop {
            let mut read = Ok(None);
            let used = measure(|| read = read_command(&mut input, limits)).bytes_max;
            assert!(used <= MAX_READING_BYTES, "{used} bytes");
            match read {
                Ok(Some(command)) => commands.push(command),
                Ok(None) => break,
                Err(error) => return (commands, Some(error)),
            }
        }
        assert!(input.len() <= MAX_UNFINISHED_BYTES, "{} bytes", input.len());
    }
    (commands, None)
}

/// Runs a script whose `ARGV[3]` is long, so that copies of it show in the memory.
fn run_script(text: &str) -> Result<Reply, ScriptError> {
    let keys = [b"a".to_vec(), b"b".to_vec()];
    let arguments = [b"mine".to_vec(), b"12".to_vec(), vec![b'x'; 16 << 10]];
    let mut call = |words: Vec<Vec<u8>>| match words.first().map(Vec::as_slice) {
        Some(b"get") => Reply::text("mine"),
        Some(b"mget") => Reply::Array(words.into_iter().map(Reply::Bulk).collect()),
        Some(b"set") => Reply::ok(),
        Some(b"del" | b"pttl" | b"pexpire") => Reply::Integer(1),
        _ => Reply::error("no such command"),
    };
    Script::parse(text)?.run(&keys, &arguments, &mut 0, &mut call)
}

#[cfg(test)]
mod tests;
