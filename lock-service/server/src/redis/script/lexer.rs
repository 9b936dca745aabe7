//! Splits a script into lexical tokens: names, keywords, symbols, strings and numbers.

use super::{ScriptError, is_space, number};

#[derive(Clone, Debug, PartialEq)]
pub enum Token<'a> {
    /// A name, a keyword or a symbol.
    Word(&'a str),
    Text(Vec<u8>),
    Number(f64),
    End,
}

/// All symbols. The first match wins, so `...` must come before `..`, and `==` before `=`.
const SYMBOLS: [&str; 25] = [
    "...", "..", "==", "~=", "<=", ">=", "<", ">", "=", "+", "-", "*", "/", "%", "#", "(", ")",
    "{", "}", "[", "]", ",", ";", ":", ".",
];

/// Returns the tokens of a script, each with its line number.
pub fn tokens(script: &str) -> Result<Vec<(Token<'_>, usize)>, ScriptError> {
    let mut tokens = Vec::new();
    let mut rest = script;
    let mut line = 1;
    loop {
        let trimmed = rest.trim_start_matches(is_space);
        line += count_newlines(&rest[..rest.len() - trimmed.len()]);
        rest = trimmed;
        let Some(first) = rest.chars().next() else {
            tokens.push((Token::End, line));
            return Ok(tokens);
        };
        if let Some(comment) = rest.strip_prefix("--") {
            let length = comment_length(comment)
                .ok_or_else(|| ScriptError::syntax(line, "unterminated comment"))?;
            line += count_newlines(&comment[..length]);
            rest = &comment[length..];
            continue;
        }
        let (token, length) = if is_name(rest) {
            let length = rest.len() - rest.trim_start_matches(is_part_of_name).len();
            (Token::Word(&rest[..length]), length)
        } else if is_number(rest) {
            let length = number_length(rest);
            let Ok(Some(number)) = number::parse(&rest.as_bytes()[..length]) else {
                let problem = format!("`{}` is not a number", &rest[..length]);
                return Err(ScriptError::syntax(line, problem));
            };
            (Token::Number(number), length)
        } else if first == '"' || first == '\'' {
            let why = "unterminated string, or unknown escape";
            read_string(rest.as_bytes()).ok_or_else(|| ScriptError::syntax(line, why))?
        } else if let Some(symbol) = SYMBOLS.iter().find(|symbol| rest.starts_with(**symbol)) {
            (Token::Word(symbol), symbol.len())
        } else {
            return Err(ScriptError::syntax(line, format!("`{first}` is unknown")));
        };
        tokens.push((token, line));
        line += count_newlines(&rest[..length]);
        rest = &rest[length..];
    }
}

/// Whether a text begins with a name or a keyword.
pub fn is_name(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_')
}

fn is_part_of_name(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

fn is_number(text: &str) -> bool {
    matches!(text.as_bytes(), [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..])
}

/// Lua reads digits and points, the sign of an exponent, and then all that could be part of a name.
fn number_length(text: &str) -> usize {
    let after_digits = text.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
    let after_sign = after_digits
        .strip_prefix(['e', 'E'])
        .and_then(|exponent| exponent.strip_prefix(['+', '-']))
        .unwrap_or(after_digits);
    text.len() - after_sign.trim_start_matches(is_part_of_name).len()
}

/// `text` follows `--`. A comment that begins with `[==[` ends with `]==]`, with any number of `=`, and others end with
/// their line. Returns `None` if the end is missing.
fn comment_length(text: &str) -> Option<usize> {
    let level = text
        .strip_prefix('[')
        .and_then(|rest| rest.split_at_checked(rest.find(|c| c != '=')?))
        .filter(|(_, after)| after.starts_with('['));
    match level {
        Some((equal_signs, _)) => {
            let end = format!("]{equal_signs}]");
            Some(text.find(&end)? + end.len())
        }
        None => Some(text.find(['\n', '\r']).unwrap_or(text.len())),
    }
}

fn count_newlines(text: &str) -> usize {
    text.bytes().filter(|byte| *byte == b'\n').count()
}

/// Reads a quoted string at the start of `script`. Also returns its length in the script, including the quotes.
fn read_string(script: &[u8]) -> Option<(Token<'static>, usize)> {
    let (quote, mut rest) = script.split_first()?;
    let mut text = Vec::new();
    loop {
        let (byte, after) = match rest.split_first()? {
            (byte, after) if byte == quote => {
                return Some((Token::Text(text), script.len() - after.len()));
            }
            (b'\n' | b'\r', _) => return None,
            (b'\\', escape) => read_escape(escape)?,
            (byte, after) => (*byte, after),
        };
        text.push(byte);
        rest = after;
    }
}

/// Reads what follows a backslash. Returns the byte that it stands for, and the text after it.
fn read_escape(text: &[u8]) -> Option<(u8, &[u8])> {
    let digits = text
        .iter()
        .take(3)
        .take_while(|byte| byte.is_ascii_digit())
        .count();
    let (escape, after) = text.split_at_checked(digits.max(1))?;
    let byte = match escape {
        b"a" => b'\x07',
        b"b" => b'\x08',
        b"f" => b'\x0c',
        b"n" => b'\n',
        b"r" => b'\r',
        b"t" => b'\t',
        b"v" => b'\x0b',
        [escaped @ (b'\\' | b'"' | b'\'')] => *escaped,
        _ => std::str::from_utf8(escape).ok()?.parse().ok()?,
    };
    Some((byte, after))
}
