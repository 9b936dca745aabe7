//! Texts, paths and lists.

use std::borrow::Cow;
use std::env::home_dir;
use std::path::{Path, PathBuf};

use encoding_rs::UTF_8;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// The error for a file that is neither UTF-8 nor UTF-16 with a byte-order mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it is not in UTF-8, nor in UTF-16 with a byte-order mark; save it as UTF-8")]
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
    let (text, encoding, is_malformed) = UTF_8.decode(content);
    // Without its byte-order mark, UTF-16 looks like UTF-8 with zero bytes.
    if is_malformed || (encoding == UTF_8 && content.iter().take(2).any(|byte| *byte == 0)) {
        return Err(NotText);
    }
    Ok(text)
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
        for unmarked in [b"a\0b\0", b"\0a\0b"] {
            assert_eq!(decode_text(unmarked), Err(NotText));
        }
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
