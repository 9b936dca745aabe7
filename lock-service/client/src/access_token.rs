//! Reads access tokens from files and texts, in all the forms in which editors, shells and other tools save them.
//! `tests/support/inputs/access-tokens.json` has the rules.

use std::io::{self, Read};
use std::path::Path;

use user_input::{InputFile, NotText, decode_text, unquote};

use crate::Error;

/// The longest file or text that is read for an access token.
const MAX_TOKEN_BYTES: u64 = 64 * 1024;
/// A part of a path with this length may be an access token, because file names are rarely so long.
const TOKEN_LIKE_LENGTH: usize = 20;

/// Why a text is no access token. A message shows no character of the text, except the code of an invisible one.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidToken {
    #[error("it is longer than {MAX_TOKEN_BYTES} bytes, so it is not an access token")]
    TooLong,
    #[error("this is not an access token: {0}")]
    NotText(NotText),
    #[error("the access token has the invisible character U+{:04X}; copy it again", u32::from(*.0))]
    InvisibleCharacter(char),
    #[error("write the access token without quotes")]
    UnpairedQuote,
    #[error("write the access token without the word Bearer")]
    WithBearer,
    #[error("this is not an access token: it has line breaks or other invalid characters")]
    ForeignCharacters,
}

impl From<InvalidToken> for io::Error {
    fn from(error: InvalidToken) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// Reads the access token in a file. Ignores spaces, quotes, a byte-order mark and line breaks around it.
///
/// # Errors
/// [`Error::SetUp`] if the file cannot be read or contains no access token. The error never quotes an access token.
pub fn read_token(path: &Path) -> Result<String, Error> {
    let shown = path.display();
    let content = InputFile::open(path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::InvalidFilename if may_be_token(path) => {
            let advice = "there is no file with the name that was given for the token file. To give the access token itself, \
                          use PALISADE_TOKEN";
            Error::SetUp(advice.to_owned())
        }
        _ => Error::SetUp(format!("cannot read {shown}: {error}")),
    })?;
    match token_in(content) {
        Ok(Some(token)) => Ok(token),
        Ok(None) => Err(Error::SetUp(format!("{shown} contains no access token"))),
        Err(error) => Err(Error::SetUp(format!("cannot read {shown}: {error}"))),
    }
}

/// Reads an access token, as [`read_token`] does. Returns `None` if the input has only whitespace. Fails if the input
/// is too long, without reading it to its end.
pub fn token_in(input: impl Read) -> io::Result<Option<String>> {
    let mut content = Vec::new();
    input.take(MAX_TOKEN_BYTES + 1).read_to_end(&mut content)?;
    if content.len() as u64 > MAX_TOKEN_BYTES {
        return Err(InvalidToken::TooLong.into());
    }
    let text = decode_text(&content).map_err(InvalidToken::NotText)?;
    Ok(parse_token(&text)?.map(str::to_owned))
}

/// Finds the access token in a text. Returns `None` if the text has only whitespace.
pub(crate) fn parse_token(text: &str) -> Result<Option<&str>, InvalidToken> {
    let token = unquote(text);
    let is_invisible = |c: &char| {
        let ranges = [
            '\u{80}'..='\u{a0}',
            '\u{200b}'..='\u{200f}',
            '\u{2028}'..='\u{206f}',
        ];
        matches!(c, '\u{ad}' | '\u{feff}') || ranges.iter().any(|range| range.contains(c))
    };
    if token.is_empty() {
        Ok(None)
    } else if let Some(invisible) = token.chars().find(is_invisible) {
        Err(InvalidToken::InvisibleCharacter(invisible))
    } else if token.trim_matches(['"', '\'']) != token {
        Err(InvalidToken::UnpairedQuote)
    } else if token.to_ascii_lowercase().starts_with("bearer ") {
        Err(InvalidToken::WithBearer)
    } else if !token.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
        Err(InvalidToken::ForeignCharacters)
    } else {
        Ok(Some(token))
    }
}

/// Whether somebody may have given an access token instead of the name of its file.
fn may_be_token(path: &Path) -> bool {
    let path = path.to_string_lossy();
    !path.contains('/') || path.split('/').any(|part| part.len() >= TOKEN_LIKE_LENGTH)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_in_ends_an_endless_input() {
        let error = token_in(io::repeat(b'x')).unwrap_err();
        assert!(error.to_string().contains("longer"), "{error}");
    }
}
