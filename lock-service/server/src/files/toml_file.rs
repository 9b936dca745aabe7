//! Reads settings and access tokens from TOML files.

use std::path::Path;

use anyhow::anyhow;
use serde::de::DeserializeOwned;
use user_input::decode_text;

/// An error does not show an unknown field whose name is longer than this, because the name could be an access token.
const MAX_SHOWN_FIELD: usize = 32;

/// Reads a file with [`read_text`], and parses the text with [`parse`]. Blocking.
pub fn read<T: DeserializeOwned>(path: &Path) -> anyhow::Result<T> {
    parse(&read_text(path)?)
}

/// Reads a file, and decodes its text with [`decode_text`]. Blocking.
pub fn read_text(path: &Path) -> anyhow::Result<String> {
    let content = user_input::read_file(path)?;
    Ok(decode_text(&content)?.into_owned())
}

/// Parses TOML. Errors name the line and what was expected there. They quote no value, because it could be a secret.
pub fn parse<T: DeserializeOwned>(text: &str) -> anyhow::Result<T> {
    toml::from_str(text).map_err(|error| {
        let before = error.span().and_then(|span| text.get(..span.start));
        let line = before.unwrap_or_default().matches('\n').count() + 1;
        // The parser's error does not become the cause, because it quotes the line.
        anyhow!("line {line}: {}", remove_values(error.message()))
    })
}

/// Removes quoted values from an error of the parser. Such an error has the form "FOUND, expected WANTED".
fn remove_values(message: &str) -> &str {
    let is_harmless = match message.strip_prefix("unknown field `") {
        Some(field) => field
            .find('`')
            .is_some_and(|length| length <= MAX_SHOWN_FIELD),
        None => message.starts_with("missing field ") || !message.contains(['`', '"', '\'']),
    };
    match message.rfind(", expected ") {
        _ if is_harmless => message,
        Some(at) => &message[at + 2..],
        None => "this is not valid here",
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, Deserialize, PartialEq)]
    #[serde(deny_unknown_fields)]
    struct File {
        name: String,
        #[serde(default)]
        count: u32,
        #[serde(default)]
        kind: Kind,
    }

    #[derive(Debug, Default, Deserialize, PartialEq)]
    #[serde(rename_all = "lowercase")]
    enum Kind {
        #[default]
        Small,
    }

    #[test]
    fn parse_quotes_no_value_in_errors() {
        let secret = "5ebe2294ecd0e0f08eab7690d2a6ee69".repeat(2);
        let cases = "
            name = 'SECRET'; kind = 'SECRET' | line 2: expected `small`
            name = 'a'; ; count = 'SECRET' | line 3: expected u32
            name = SECRET | line 1:
            SECRET = 'a' | line 1: expected one of `name`, `count`, `kind`
            -----BEGIN PRIVATE KEY-----SECRET | line 1:
            name = 'a'; name = 'SECRET' | line 2:
            name = 'SECRET | line 1:
            nmae = 'a' | line 1: unknown field `nmae`, expected one of
            count = 1 | line 1: missing field `name`";
        for case in cases.trim().lines() {
            let (text, expected) = case.trim().split_once(" | ").unwrap();
            let text = text.replace("; ", "\n").replace("SECRET", &secret);
            let error = format!("{:#}", parse::<File>(&text).unwrap_err());
            assert!(error.contains(expected), "{case}: {error}");
            assert!(!error.contains(&secret), "{error}");
        }
    }
}
