//! The Redis protocol, versions 2 and 3: reads commands and writes replies.
//!
//! The reader accepts only arrays of strings and inline commands (lines that a person types), because clients send
//! nothing else. The reader never allocates memory for data that has not arrived.

use std::io::Write;

use bytes::{Buf, BytesMut};

#[derive(Clone, Copy, Debug)]
pub struct CommandLimits {
    strings: usize,
    bytes: usize,
    /// The error message for a larger command.
    exceeded: &'static str,
}

impl CommandLimits {
    pub const DEFAULT: Self = Self {
        strings: 1_024,
        // The limit is low, because thousands of clients could each leave an unfinished command in memory.
        bytes: 64 * 1_024,
        exceeded: "the command is too long",
    };
    /// Enough for `HELLO` and `AUTH`.
    pub const BEFORE_AUTHENTICATION: Self = Self {
        strings: 10,
        bytes: 16 * 1_024,
        exceeded: "the command is too long for a client that has not authenticated",
    };

    /// The limit for a command as it is sent. It leaves each string enough bytes for its length and line breaks.
    fn sent_bytes(self) -> usize {
        self.bytes + 16 * self.strings
    }
}

/// The limit for one line. A line is either the length of an array or string, or an inline command.
const MAX_LINE_BYTES: usize = 4_096;

/// A client sent data that is not in the Redis protocol. The connection cannot be used any more.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("ERR Protocol error: {0}")]
pub struct ProtocolError(&'static str);

/// Removes the next command from `input` and returns it; `None` if the command has not arrived completely.
pub fn read_command(
    input: &mut BytesMut,
    limits: CommandLimits,
) -> Result<Option<Vec<Vec<u8>>>, ProtocolError> {
    while !input.is_empty() {
        let mut rest = &input[..];
        let Some(command) = parse_command(&mut rest, limits)? else {
            return Ok(None);
        };
        let read = input.len() - rest.len();
        input.advance(read);
        // Some clients send empty lists.
        if !command.is_empty() {
            return Ok(Some(command));
        }
    }
    Ok(None)
}

fn parse_command(
    rest: &mut &[u8],
    limits: CommandLimits,
) -> Result<Option<Vec<Vec<u8>>>, ProtocolError> {
    let available = rest.len();
    let Some(line) = take_line(rest)? else {
        return Ok(None);
    };
    let Some(count) = line.strip_prefix(b"*") else {
        let words = split_words(line).ok_or(ProtocolError("unbalanced quotes in request"))?;
        let name = words.first().map(|word| word.to_ascii_uppercase());
        // Any web page can make a browser send an HTTP request to this port. Its body must not run as commands.
        if matches!(name.as_deref(), Some(b"POST" | b"HOST:")) {
            return Err(ProtocolError("this port is for Redis clients, not HTTP"));
        }
        return Ok(Some(words));
    };
    let (mut strings, mut room) = (Vec::new(), limits.bytes);
    for _ in 0..parse_length(count, limits.strings, limits.exceeded)? {
        let Some(line) = take_line(rest)? else {
            return Ok(None);
        };
        let bytes = line.strip_prefix(b"$").filter(|it| !it.starts_with(b"-"));
        let expected = ProtocolError("expected the length of a string, `$` and digits");
        let bytes = parse_length(bytes.ok_or(expected)?, room, limits.exceeded)?;
        room -= bytes;
        // Zeros or spaces can make each length as long as a line.
        if available - rest.len() + bytes > limits.sent_bytes() {
            return Err(ProtocolError(limits.exceeded));
        }
        let Some((string, after)) = rest.split_at_checked(bytes + 2) else {
            return Ok(None);
        };
        strings.push(string[..bytes].to_vec());
        *rest = after;
    }
    Ok(Some(strings))
}

/// Removes a line from `input`, and returns it without the line break; `None` if the line is not complete.
fn take_line<'a>(input: &mut &'a [u8]) -> Result<Option<&'a [u8]>, ProtocolError> {
    let Some(end) = input
        .iter()
        .take(MAX_LINE_BYTES)
        .position(|byte| *byte == b'\n')
    else {
        return if input.len() < MAX_LINE_BYTES {
            Ok(None)
        } else {
            Err(ProtocolError("a line is too long"))
        };
    };
    let line = input[..end].trim_ascii_end();
    *input = &input[end + 1..];
    Ok(Some(line))
}

/// Splits an inline command into words. As in Redis, words can be in quotes, and double quotes allow escapes such as
/// `\n` and `\x0a`. Returns `None` if a closing quote is missing, or if text follows it without a space.
fn split_words(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (mut words, mut rest) = (Vec::new(), line.trim_ascii());
    while !rest.is_empty() {
        let end = rest
            .iter()
            .position(|byte| byte.is_ascii_whitespace() || b"\"'".contains(byte));
        let (word, after) = match rest.split_at(end.unwrap_or(rest.len())) {
            (plain, [quote @ (b'"' | b'\''), quoted @ ..]) => {
                let (word, after) = unescape(quoted, *quote)?;
                if !after.first().is_none_or(u8::is_ascii_whitespace) {
                    return None;
                }
                ([plain, &word].concat(), after)
            }
            (plain, after) => (plain.to_vec(), after),
        };
        words.push(word);
        rest = after.trim_ascii_start();
    }
    Some(words)
}

/// Reads a word up to its closing quote, and resolves its escapes. Also returns the text after the quote.
fn unescape(text: &[u8], quote: u8) -> Option<(Vec<u8>, &[u8])> {
    let is_double = quote == b'"';
    let (mut word, mut rest) = (Vec::new(), text);
    loop {
        let (byte, after) = match rest {
            [b'\\', b'x', high, low, after @ ..]
                if is_double && high.is_ascii_hexdigit() && low.is_ascii_hexdigit() =>
            {
                let digits = [*high, *low];
                let digits = std::str::from_utf8(&digits).ok()?;
                (u8::from_str_radix(digits, 16).ok()?, after)
            }
            [b'\\', escaped, after @ ..] if is_double => {
                let byte = match escaped {
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b't' => b'\t',
                    b'b' => 8,
                    b'a' => 7,
                    other => *other,
                };
                (byte, after)
            }
            [b'\\', b'\'', after @ ..] => (b'\'', after),
            [end, after @ ..] if *end == quote => return Some((word, after)),
            [byte, after @ ..] => (*byte, after),
            [] => return None,
        };
        word.push(byte);
        rest = after;
    }
}

fn parse_length(digits: &[u8], max: usize, exceeded: &'static str) -> Result<usize, ProtocolError> {
    let length = std::str::from_utf8(digits)
        .ok()
        .and_then(|number| number.parse::<i64>().ok());
    match length.map(usize::try_from) {
        Some(Ok(length)) if length <= max => Ok(length),
        Some(Ok(_)) => Err(ProtocolError(exceeded)),
        // A negative length means an empty list, which some clients send.
        Some(Err(_)) => Ok(0),
        None => Err(ProtocolError("invalid length")),
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    Nil,
    /// The reply to EXEC if a watched key has changed.
    NilArray,
    Status(String),
    /// An error message. It begins with a code in capital letters.
    Error(String),
    Integer(i64),
    Bulk(Vec<u8>),
    Array(Vec<Reply>),
    /// A message that the server sends without a command. Version 2 of the protocol encodes it as a list.
    Push(Vec<Reply>),
    /// Several replies or messages that are written one after another.
    Batch(Vec<Reply>),
    /// Version 2 of the protocol encodes a map as a list of keys and values.
    Map(Vec<(&'static str, Reply)>),
}

impl Reply {
    pub fn ok() -> Self {
        Self::Status("OK".to_owned())
    }

    pub fn error(problem: impl std::fmt::Display) -> Self {
        Self::Error(format!("ERR {problem}"))
    }

    pub fn text(text: impl Into<String>) -> Self {
        Self::Bulk(text.into().into_bytes())
    }

    pub fn write(&self, version: Version, to: &mut Vec<u8>) {
        let mut line = |kind: char, text: &dyn std::fmt::Display| {
            // Writing to a vector cannot fail.
            let _ = write!(to, "{kind}{text}\r\n");
        };
        match (self, version) {
            (Self::Nil, Version::Two) => line('$', &-1),
            (Self::NilArray, Version::Two) => line('*', &-1),
            (Self::Nil | Self::NilArray, Version::Three) => line('_', &""),
            (Self::Status(text), _) => line('+', &one_line(text)),
            (Self::Error(text), _) => line('-', &user_input::printable(&one_line(text))),
            (Self::Integer(number), _) => line(':', number),
            (Self::Bulk(bytes), _) => {
                line('$', &bytes.len());
                to.extend_from_slice(bytes);
                to.extend_from_slice(b"\r\n");
            }
            (Self::Array(items) | Self::Push(items), _) => {
                let is_push = matches!(self, Self::Push(_)) && version == Version::Three;
                line(if is_push { '>' } else { '*' }, &items.len());
                items.iter().for_each(|item| item.write(version, to));
            }
            (Self::Batch(replies), _) => replies.iter().for_each(|reply| reply.write(version, to)),
            (Self::Map(pairs), _) => {
                match version {
                    Version::Two => line('*', &(2 * pairs.len())),
                    Version::Three => line('%', &pairs.len()),
                }
                for (key, value) in pairs {
                    Self::text(*key).write(version, to);
                    value.write(version, to);
                }
            }
        }
    }
}

fn one_line(text: &str) -> String {
    text.replace(['\r', '\n'], " ")
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    Two,
    Three,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(pieces: &[&[u8]]) -> Result<Vec<Vec<String>>, ProtocolError> {
        let (mut input, mut commands) = (BytesMut::new(), Vec::new());
        for piece in pieces {
            input.extend_from_slice(piece);
            while let Some(command) = read_command(&mut input, CommandLimits::DEFAULT)? {
                let words = command.into_iter().map(String::from_utf8);
                commands.push(words.map(Result::unwrap).collect());
            }
        }
        Ok(commands)
    }

    #[test]
    fn read_command_joins_the_pieces_of_a_command() {
        let sent =
            b"*2\r\n$3\r\nGET\r\n$3\r\na\nb\r\n*0\r\nPING  now\r\n\r\n*-1\r\n*1\r\n$0\r\n\r\n";
        let expected = vec![vec!["GET", "a\nb"], vec!["PING", "now"], vec![""]];
        assert_eq!(read(&[sent]).unwrap(), expected);
        let bytes: Vec<&[u8]> = sent.chunks(1).collect();
        assert_eq!(read(&bytes).unwrap(), expected);
    }

    #[test]
    fn split_words_reads_quotes_as_redis_does() {
        for (line, expected) in [
            (r#"SET "ab" v NX"#, Some(vec!["SET", "ab", "v", "NX"])),
            (r#"GET 'it\'s "a"'"#, Some(vec!["GET", "it's \"a\""])),
            (r#"GET "a\x41\n\"" "" "#, Some(vec!["GET", "aA\n\"", ""])),
            (r#"GET a"b c""#, Some(vec!["GET", "ab c"])),
            (r#"GET a"b"#, None),
            ("  ", Some(vec![])),
            (r#"GET "a"#, None),
            (r#"GET "a"b"#, None),
        ] {
            let words = split_words(line.as_bytes());
            let expected = expected.map(|words| words.into_iter().map(Vec::from).collect());
            assert_eq!(words, expected, "{line}");
        }
    }

    #[test]
    fn read_command_rejects_long_commands() {
        for (sent, problem) in [
            ("*99999999\r\n", "too long"),
            ("*1\r\n$2147483647\r\n", "too long"),
            ("*1\r\n+OK\r\n", "length of a string"),
            ("*1\r\n$-1\r\n", "length of a string"),
            ("*one\r\n", "invalid length"),
            ("POST / HTTP/1.1\r\nHost: a\r\n\r\nDEL a\r\n", "not HTTP"),
            ("host: a\r\n\r\nDEL a\r\n", "not HTTP"),
            (&"x".repeat(MAX_LINE_BYTES), "line is too long"),
        ] {
            let error = read(&[sent.as_bytes()]).unwrap_err();
            assert!(error.to_string().contains(problem), "{error}");
        }
        // Each string is short enough, but both together are too long.
        let first = format!("*2\r\n$40000\r\n{}\r\n", "x".repeat(40_000));
        assert!(read(&[first.as_bytes()]).is_ok());
        assert!(read(&[first.as_bytes(), b"$40000\r\n"]).is_err());
    }

    #[test]
    fn replies_differ_between_the_versions() {
        let list = Reply::Array(vec![Reply::Integer(-1), Reply::error("two\nlines")]);
        let reply = Reply::Map(vec![("a", Reply::Nil), ("b", list)]);
        let written = |version| {
            let mut to = Vec::new();
            reply.write(version, &mut to);
            String::from_utf8(to).unwrap().replace("\r\n", " ")
        };
        let expected = "*4 $1 a $-1 $1 b *2 :-1 -ERR two lines ";
        assert_eq!(written(Version::Two), expected);
        let expected = "%2 $1 a _ $1 b *2 :-1 -ERR two lines ";
        assert_eq!(written(Version::Three), expected);
    }
}
