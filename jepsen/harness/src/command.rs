//! What all subcommands share: exit statuses, messages, and the runtime.

use std::io::Write;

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

/// Runs the work of a subcommand on this thread, because child processes end with the thread that started them.
pub(crate) fn block_on(work: impl Future<Output = Result<u8, String>>) -> Result<u8, String> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build();
    runtime.map_err(|error| error.to_string())?.block_on(work)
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
