//! Reads and writes the part of EDN that histories need: <https://github.com/edn-format/edn>. Tags are ignored, and
//! sets become lists.

use std::io::{self, Write};

use super::fields;
use super::recorded::Recorded;
use crate::{History, Malformed, Value};

/// The limit protects the stack, because the reader is recursive. Real histories nest only a few levels deep.
const MAX_DEPTH: usize = 64;

pub(super) fn read(text: &str) -> Result<Vec<Recorded>, Malformed> {
    let mut reader = Reader {
        rest: text,
        line: 1,
    };
    let mut events = Vec::new();
    reader.skip_space(0)?;
    // The events may be enclosed in a vector or a list.
    let closing = match reader.peek() {
        Some('[') => Some(']'),
        Some('(') => Some(')'),
        _ => None,
    };
    if closing.is_some() {
        reader.bump();
    }
    loop {
        reader.skip_space(0)?;
        let line = reader.line;
        match (reader.peek(), closing) {
            (None, None) => break,
            (None, Some(closing)) => {
                return Err(reader.malformed(format!("the history ends without `{closing}`")));
            }
            (character, _) if character == closing => {
                reader.bump();
                reader.skip_space(0)?;
                if reader.peek().is_some() {
                    return Err(reader.malformed("something follows the end of the history"));
                }
                break;
            }
            _ => events.push(fields::event(&reader.value(0)?, line)?),
        }
    }
    Ok(events)
}

/// Writes a history as EDN: a vector of events.
pub fn write(history: &History, output: &mut dyn Write) -> io::Result<()> {
    output.write_all(b"[")?;
    for (index, event) in history.events().iter().enumerate() {
        output.write_all(if index == 0 { b"{" } else { b"\n {" })?;
        let fields = fields::fields(event, |name| Value::Keyword(name.clone()));
        for (number, (name, value)) in fields.into_iter().enumerate() {
            let comma = if number == 0 { "" } else { ", " };
            write!(output, "{comma}:{name} {value}")?;
        }
        output.write_all(b"}")?;
    }
    output.write_all(b"]\n")
}

pub(crate) fn value(text: &str, line: u64) -> Result<Value, Malformed> {
    let mut reader = Reader { rest: text, line };
    reader.skip_space(0)?;
    let value = reader.value(0)?;
    reader.skip_space(0)?;
    match reader.peek() {
        None => Ok(value),
        Some(_) => Err(reader.malformed(format!("{text:?} is more than one value"))),
    }
}

struct Reader<'t> {
    rest: &'t str,
    line: u64,
}

impl<'t> Reader<'t> {
    fn malformed(&self, problem: impl Into<String>) -> Malformed {
        Malformed::new(self.line, problem)
    }

    fn peek(&self) -> Option<char> {
        self.rest.chars().next()
    }

    fn bump(&mut self) -> Option<char> {
        let character = self.peek()?;
        self.rest = &self.rest[character.len_utf8()..];
        self.line += u64::from(character == '\n');
        Some(character)
    }

    /// Skips white space, commas, comments and discarded values. `depth` is the current nesting depth.
    fn skip_space(&mut self, depth: usize) -> Result<(), Malformed> {
        // `#_ #_ 1 2` discards two values.
        let mut discarded = 0u64;
        loop {
            match self.peek() {
                Some(character) if character.is_whitespace() || character == ',' => {
                    self.bump();
                }
                Some(';') => self.rest = self.rest.trim_start_matches(|it| it != '\n'),
                Some('#') if self.rest.starts_with("#_") => {
                    self.rest = &self.rest[2..];
                    discarded += 1;
                }
                _ if discarded > 0 => {
                    self.value(depth + 1)?;
                    discarded -= 1;
                }
                _ => return Ok(()),
            }
        }
    }

    fn value(&mut self, depth: usize) -> Result<Value, Malformed> {
        if depth > MAX_DEPTH {
            return Err(self.malformed(format!("values nest deeper than {MAX_DEPTH}")));
        }
        match self.peek() {
            None => Err(self.malformed("the text ends where a value should be")),
            Some('[') => self.list(']', depth),
            Some('(') => self.list(')', depth),
            Some('{') => self.map(depth),
            Some('"') => self.string(),
            Some('#') => {
                self.bump();
                match self.peek() {
                    Some('{') => return self.list('}', depth),
                    // A regular expression.
                    Some('"') => return self.string(),
                    // `##Inf`, `##NaN`
                    Some('#') => return Ok(Value::keyword(self.token())),
                    _ => {}
                }
                let tag = self.token();
                if tag.is_empty() {
                    return Err(self.malformed("`#` is followed by neither a tag nor a set"));
                }
                self.skip_space(depth + 1)?;
                self.value(depth + 1)
            }
            Some(':') => {
                self.bump();
                match self.token() {
                    "" => Err(self.malformed("`:` is followed by no name")),
                    name => Ok(Value::keyword(name)),
                }
            }
            Some(character) => match self.token() {
                "" => Err(self.malformed(format!("no value begins with {character:?}"))),
                "nil" => Ok(Value::Nil),
                "true" => Ok(Value::Bool(true)),
                "false" => Ok(Value::Bool(false)),
                token => self.number_or_symbol(token),
            },
        }
    }

    fn token(&mut self) -> &'t str {
        let ends = |character: char| {
            character.is_whitespace()
                || matches!(character, ',' | ';' | '"')
                || matches!(character, '[' | ']' | '(' | ')' | '{' | '}')
        };
        let length = self.rest.find(ends).unwrap_or(self.rest.len());
        let (token, rest) = self.rest.split_at(length);
        self.rest = rest;
        token
    }

    fn number_or_symbol(&self, token: &str) -> Result<Value, Malformed> {
        let digits = token.strip_prefix(['-', '+']).unwrap_or(token);
        if !digits.starts_with(|first: char| first.is_ascii_digit()) {
            return Ok(Value::keyword(token));
        }
        let whole = token.strip_suffix('N').unwrap_or(token);
        let number = whole.strip_suffix('M').unwrap_or(whole);
        if let Some(number) = Value::number(number) {
            return Ok(number);
        }
        if let Some(digits) = whole.strip_prefix("0x")
            && let Ok(number) = i64::from_str_radix(digits, 16)
        {
            return Ok(Value::Integer(number));
        }
        // Ratios are numbers too.
        let allowed = |character: char| {
            character.is_ascii_digit() || matches!(character, '.' | 'e' | 'E' | '+' | '-' | '/')
        };
        if number.chars().all(allowed) {
            return Ok(Value::Decimal(number.into()));
        }
        Err(self.malformed(format!("{token:?} is not a number")))
    }

    fn string(&mut self) -> Result<Value, Malformed> {
        let began = self.line;
        self.bump();
        let mut text = String::new();
        loop {
            match self.bump() {
                None => return Err(Malformed::new(began, "a string has no end")),
                Some('"') => return Ok(Value::text(&text)),
                Some('\\') => match self.bump() {
                    Some('n') => text.push('\n'),
                    Some('r') => text.push('\r'),
                    Some('t') => text.push('\t'),
                    Some('b') => text.push('\u{8}'),
                    Some('f') => text.push('\u{c}'),
                    Some(quoted @ ('"' | '\\')) => text.push(quoted),
                    Some('u') => text.push(self.unicode()?),
                    other => {
                        let other = other.map(String::from).unwrap_or_default();
                        let problem = format!("`\\{other}` means nothing in a string");
                        return Err(self.malformed(problem));
                    }
                },
                Some(character) => text.push(character),
            }
        }
    }

    fn unicode(&mut self) -> Result<char, Malformed> {
        let digits = self
            .rest
            .get(..4)
            .filter(|digits| digits.bytes().all(|b| b.is_ascii_hexdigit()));
        let code = digits.and_then(|digits| u32::from_str_radix(digits, 16).ok());
        let problem = "`\\u` is followed by four hexadecimal digits of a character";
        let character = code
            .and_then(char::from_u32)
            .ok_or_else(|| self.malformed(problem))?;
        self.rest = &self.rest[4..];
        Ok(character)
    }

    fn list(&mut self, closing: char, depth: usize) -> Result<Value, Malformed> {
        let began = self.line;
        self.bump();
        let mut items = Vec::new();
        loop {
            self.skip_space(depth + 1)?;
            match self.peek() {
                None => {
                    let problem = format!("no `{closing}` ends this list");
                    return Err(Malformed::new(began, problem));
                }
                Some(character) if character == closing => {
                    self.bump();
                    return Ok(Value::list(items));
                }
                Some(_) => items.push(self.value(depth + 1)?),
            }
        }
    }

    fn map(&mut self, depth: usize) -> Result<Value, Malformed> {
        let began = self.line;
        self.bump();
        let mut entries: Vec<(Value, Value)> = Vec::new();
        loop {
            self.skip_space(depth + 1)?;
            match self.peek() {
                None => return Err(Malformed::new(began, "no `}` ends this map")),
                Some('}') => {
                    self.bump();
                    return Value::unique_map(entries)
                        .map_err(|key| self.malformed(format!("the map has {key} twice")));
                }
                Some(_) => {
                    let key = self.value(depth + 1)?;
                    self.skip_space(depth + 1)?;
                    if self.peek() == Some('}') {
                        return Err(self.malformed(format!("the map has no value for {key}")));
                    }
                    entries.push((key, self.value(depth + 1)?));
                }
            }
        }
    }
}
