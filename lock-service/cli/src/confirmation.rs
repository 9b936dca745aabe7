//! Asks the user before a command does something that cannot be undone.

use std::io::{self, BufRead, IsTerminal};

use user_input::printable;

use crate::exit::{self, Failure};

/// Whether somebody at a terminal can answer a question.
pub(crate) fn is_interactive() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Asks for confirmation on a terminal, unless `yes` is true. Without a terminal, it succeeds without asking.
pub(crate) fn confirm(yes: bool, question: &str) -> Result<(), Failure> {
    if yes || !is_interactive() {
        return Ok(());
    }
    exit::write_to_stderr(&format!("{} [y/N] ", printable(question)));
    let mut answer = String::new();
    let read = io::stdin().lock().read_line(&mut answer);
    if read.is_ok() && matches!(answer.trim(), "y" | "Y" | "yes") {
        Ok(())
    } else {
        Err(Failure::new(exit::NOT_ACQUIRED, "nothing was changed"))
    }
}
