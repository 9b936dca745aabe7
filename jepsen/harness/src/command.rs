//! What all subcommands share: exit statuses, messages, and the runtime.

use std::borrow::Borrow;
use std::io::Write;
use std::time::Duration;

use anyhow::Result;
pub(crate) use user_input::printable;

// Exit statuses are part of the command's interface and never change.

/// Nothing is wrong.
pub(crate) const VALID: u8 = 0;
/// A promise was broken.
pub(crate) const INVALID: u8 = 1;
/// Nothing is known to be wrong, but too little was seen or checked.
pub(crate) const UNKNOWN: u8 = 2;
/// The arguments, an input or an output could not be used.
pub(crate) const FAILED: u8 = 3;

pub(crate) fn message(text: &str) {
    // If standard error is closed, nobody reads it.
    let _ = writeln!(std::io::stderr(), "palisade-jepsen: {}", printable(text));
}

/// Returns an error with all its causes. `to_string` would return only the outermost context.
pub(crate) fn error_text(error: impl Borrow<anyhow::Error>) -> String {
    format!("{:#}", error.borrow())
}

/// Runs the work of a subcommand on this thread, because child processes end with the thread that started them.
pub(crate) fn block_on(work: impl Future<Output = Result<u8>>) -> Result<u8> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(work)
}

/// Writes a duration as one word of a command line: `1m30s`.
pub(crate) fn duration_argument(duration: Duration) -> String {
    let text = humantime::format_duration(duration).to_string();
    text.replace(' ', "")
}

pub(crate) fn quote_for_shell(word: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-_./:,=".contains(letter);
    if !word.is_empty() && word.chars().all(is_plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

pub(crate) fn random_seed() -> u64 {
    rand::random_range(0..1 << 32)
}

/// Combines two exit statuses. `INVALID` wins, because a violation is certain whatever else went wrong.
pub(crate) fn worst(one: u8, other: u8) -> u8 {
    [INVALID, FAILED, UNKNOWN]
        .into_iter()
        .find(|status| *status == one || *status == other)
        .unwrap_or(VALID)
}
