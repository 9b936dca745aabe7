//! Quotes names for the commands that our messages suggest, which people paste into a shell.

use crate::is_hidden;

/// Quotes a text, if necessary, so that a shell passes it on as one word. Write the value of an option as
/// `--option={word}`, because it may begin with `-`.
pub fn shell_word(text: &str) -> String {
    // A backtick would appear to end the command that a message shows between backticks.
    let needs_escapes = text.contains(|c| is_hidden(c) || c == '`');
    match shlex::try_quote(text) {
        Ok(word) if !needs_escapes => word.into_owned(),
        _ => escaped(text),
    }
}

/// Like [`shell_word`], for a positional argument. Puts `--` before a name that begins with `-`, so no option may follow.
pub fn shell_operand(text: &str) -> String {
    let end_of_options = if text.starts_with('-') { "-- " } else { "" };
    format!("{end_of_options}{}", shell_word(text))
}

/// Writes `$'...'` without any quote inside, so a shell that lacks this form also executes none of the text.
fn escaped(text: &str) -> String {
    let escape = |byte: u8| match byte {
        b' '..=b'~' if !b"'`\\".contains(&byte) => char::from(byte).to_string(),
        _ => format!("\\{byte:03o}"),
    };
    format!("$'{}'", text.bytes().map(escape).collect::<String>())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn shell_passes_a_word_on_unchanged() {
        for name in [
            "",
            "a b",
            "o'$(echo ran)'",
            "\"$HOME\" \\ !! *",
            "~",
            "#a;b",
            "`echo ran`'\\",
            "é\u{1b}[2J\n\u{202e}1",
        ] {
            let word = shell_word(name);
            assert!(!word.contains(|c| is_hidden(c) || c == '`'), "{word}");
            let script = format!("printf '<%s>' {word}");
            let output = Command::new("bash").args(["-c", &script]).output().unwrap();
            assert_eq!(output.stdout, format!("<{name}>").as_bytes(), "{word}");
        }
    }

    #[test]
    fn ordinary_operand_is_unchanged_and_no_operand_becomes_an_option() {
        let shown = ["jobs/nightly-1.2", "--now"].map(shell_operand);
        assert_eq!(shown, ["jobs/nightly-1.2", "-- --now"]);
    }
}
