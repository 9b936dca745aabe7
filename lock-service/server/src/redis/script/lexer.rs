//! Splits a script into lexical tokens: names, keywords, symbols, strings and numbers.

use super::ScriptError;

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
        let trimmed = rest.trim_start();
        line += count_newlines(&rest[..rest.len() - trimmed.len()]);
        rest = trimmed;
        let Some(first) = rest.chars().next() else {
            tokens.push((Token::End, line));
            return Ok(tokens);
        };
        if let Some(comment) = rest.strip_prefix("--") {
            let is_long = comment.starts_with("[[");
            let end = if is_long { "]]" } else { "\n" };
            let length = comment.find(end).map_or(comment.len(), |at| at + end.len());
            line += count_newlines(&comment[..length]);
            rest = &comment[length..];
            continue;
        }
        let (token, length) = if is_name(rest) {
            let is_part = |c: char| c.is_ascii_alphanumeric() || c == '_';
            let length = rest.find(|c| !is_part(c)).unwrap_or(rest.len());
            (Token::Word(&rest[..length]), length)
        } else if first.is_ascii_digit() {
            let is_part = |c: char| c.is_ascii_alphanumeric() || c == '.';
            let length = rest.find(|c| !is_part(c)).unwrap_or(rest.len());
            let number = super::number(&rest[..length]).ok_or_else(|| {
                ScriptError::at(line, format!("`{}` is not a number", &rest[..length]))
            })?;
            (Token::Number(number), length)
        } else if first == '"' || first == '\'' {
            let why = "a string has no end, or an escape that is not supported";
            read_string(rest, first).ok_or_else(|| ScriptError::at(line, why))?
        } else if let Some(symbol) = SYMBOLS.iter().find(|symbol| rest.starts_with(**symbol)) {
            (Token::Word(symbol), symbol.len())
        } else {
            return Err(ScriptError::at(line, format!("`{first}` is not supported")));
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

fn count_newlines(text: &str) -> usize {
    text.bytes().filter(|byte| *byte == b'\n').count()
}

/// Reads a quoted string at the start of `rest`. Also returns its length in the script, including the quotes.
fn read_string(rest: &str, quote: char) -> Option<(Token<'_>, usize)> {
    let mut text = Vec::new();
    let mut characters = rest.char_indices().skip(1);
    while let Some((at, character)) = characters.next() {
        match character {
            _ if character == quote => return Some((Token::Text(text), at + 1)),
            '\n' => return None,
            '\\' => text.push(match characters.next()?.1 {
                'n' => b'\n',
                'r' => b'\r',
                't' => b'\t',
                escaped @ ('\\' | '"' | '\'') => u8::try_from(escaped).ok()?,
                _ => return None,
            }),
            _ => text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    None
}
