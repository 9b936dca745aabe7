//! Texts, paths and lists.

use std::borrow::Cow;
use std::env::home_dir;
use std::path::{Path, PathBuf};

const BYTE_ORDER_MARK: char = '\u{feff}';

/// The error for a file that is neither UTF-8 nor UTF-16 with a byte-order mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it is not in UTF-8; save it in this encoding")]
pub struct NotText;

/// The error for a path that begins with `~`, because no shell has replaced it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("only shells replace `~`, and only at the start of a word; write {}", .meant.display())]
pub struct UnreplacedTilde {
    meant: PathBuf,
}

/// Decodes UTF-8 or UTF-16, and removes the byte-order mark.
///
/// # Errors
/// Fails if the content is neither UTF-8 nor UTF-16 with a byte-order mark.
pub fn decode_text(content: &[u8]) -> Result<Cow<'_, str>, NotText> {
    let from_utf_16 = |units: &[u8], decode: fn([u8; 2]) -> u16| {
        // Ignore an odd last byte: a caller that reads only the first line may get half of the line break.
        let units = units.as_chunks().0.iter().copied().map(decode);
        let text: Result<String, _> = char::decode_utf16(units).collect();
        text.map(Cow::Owned).map_err(|_| NotText)
    };
    match content {
        [0xff, 0xfe, units @ ..] => from_utf_16(units, u16::from_le_bytes),
        [0xfe, 0xff, units @ ..] => from_utf_16(units, u16::from_be_bytes),
        _ => {
            let text = std::str::from_utf8(content).map_err(|_| NotText)?;
            Ok(text.trim_start_matches(BYTE_ORDER_MARK).into())
        }
    }
}

/// Removes white space, a byte-order mark and one pair of quotes around a value. This is needed because `docker
/// --env-file` keeps quotes, and files from Windows have carriage returns.
pub fn unquote(text: &str) -> &str {
    let text = trim_spaces(text);
    let inside = |quote: char| text.strip_prefix(quote)?.strip_suffix(quote);
    trim_spaces(inside('"').or_else(|| inside('\'')).unwrap_or(text))
}

fn trim_spaces(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || c == BYTE_ORDER_MARK)
}

/// Splits a list at commas, semicolons, spaces and quotes. Leaves out empty parts.
pub fn split_list(text: &str) -> impl Iterator<Item = &str> {
    let is_separator =
        |c: char| c.is_whitespace() || matches!(c, ',' | ';' | '"' | '\'' | BYTE_ORDER_MARK);
    text.split(is_separator).filter(|part| !part.is_empty())
}

/// Reads one item of `--prefixes`. Removes the spaces and quotes around it, and `*` at its end.
///
/// # Errors
/// Fails if the item is empty, or looks like a list with other separators than commas.
pub fn prefix(text: &str) -> Result<&str, &'static str> {
    let prefix = unquote(text);
    if prefix.is_empty() {
        return Err("a prefix is empty; omit --prefixes to allow all locks");
    }
    // `my team/` is one prefix, because only its last word ends like a prefix.
    let ends_like_prefix = |word: &str| !word.ends_with(char::is_alphanumeric);
    let is_list = match prefix.split_whitespace().collect::<Vec<_>>()[..] {
        [] | [_] => prefix.contains([';', '"']),
        [ref words @ .., last] => {
            !ends_like_prefix(last) || words.iter().copied().any(ends_like_prefix)
        }
    };
    let is_quoted = prefix != trim_spaces(text);
    if is_list && !is_quoted {
        return Err(
            "separate prefixes with commas, as in a/,b/. If this is one prefix, put a second pair of quotes around it, \
             as in '\"a b\"'",
        );
    }
    Ok(prefix.trim_end_matches('*'))
}

/// Removes the quotes around a path, unless a file exists whose name includes the quotes.
///
/// # Errors
/// Fails if the path begins with `~` and does not exist. Only shells replace `~` by the home directory.
pub fn path(path: &Path) -> Result<PathBuf, UnreplacedTilde> {
    let unquoted = match path.to_str().map(unquote) {
        Some(unquoted) if !unquoted.is_empty() && !path.exists() => Path::new(unquoted),
        _ => path,
    };
    match (unquoted.strip_prefix("~"), home_dir()) {
        (Ok(rest), Some(home)) if !unquoted.exists() => Err(UnreplacedTilde {
            meant: home.join(rest),
        }),
        _ => Ok(unquoted.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decode_text_reads_utf_8_and_utf_16() {
        let utf_16 = |encode: fn(u16) -> [u8; 2]| -> Vec<u8> {
            let units = "\u{feff}é\r\n".encode_utf16();
            units.flat_map(encode).collect()
        };
        for content in [
            "é\r\n".into(),
            "\u{feff}é\r\n".into(),
            utf_16(u16::to_le_bytes),
            utf_16(u16::to_be_bytes),
        ] {
            assert_eq!(decode_text(&content).as_deref(), Ok("é\r\n"));
        }
        // Latin-1.
        assert_eq!(decode_text(b"\xe9\r\n"), Err(NotText));
    }

    #[test]
    fn unquote_keeps_quotes_within_a_value() {
        for (text, expected) in [
            (" 'a' ", "a"),
            ("\"a\"\r", "a"),
            ("\" a \"", "a"),
            ("Jess'", "Jess'"),
            ("\"", "\""),
            ("", ""),
        ] {
            assert_eq!(unquote(text), expected, "{text}");
        }
    }

    #[test]
    fn prefix_is_no_list() {
        for text in [
            "a/ b/", "a/* b/*", "a b", "a/;b/", "a/; b/", "a/\nb/", " ", "[\"a/\"",
        ] {
            assert!(prefix(text).is_err(), "{text}");
        }
        for (text, expected) in [
            (" a/*", "a/"),
            ("my team/", "my team/"),
            ("\"a b\"", "a b"),
            ("'a;b'", "a;b"),
        ] {
            assert_eq!(prefix(text), Ok(expected));
        }
    }

    #[test]
    fn path_refuses_a_tilde_that_no_shell_replaced() {
        let error = path(Path::new("~/no-such-folder")).unwrap_err().to_string();
        let home = home_dir().unwrap().join("no-such-folder");
        assert!(error.contains(&home.display().to_string()), "{error}");
        assert_eq!(path(Path::new("a~")), Ok(PathBuf::from("a~")));
    }
}
