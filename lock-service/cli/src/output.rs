//! Shows results: as tables for people and as JSON for programs, with colour only on a terminal.

use std::convert::Infallible;
use std::fmt::Display;
use std::io::{ErrorKind, IsTerminal, Write};
use std::process::ExitCode;
use std::time::Duration;

use serde::Serialize;
use user_input::is_hidden;

use crate::exit::{self, Failure, Outcome};
pub(crate) use crate::text::time;
use crate::text::{BOLD, NOT_BOLD, plain};

#[derive(Debug, Clone, Copy)]
pub(crate) struct Output {
    pub(crate) json: bool,
    colour: bool,
}

impl Output {
    /// Uses colour if standard output is a terminal, unless `NO_COLOR` is set.
    pub(crate) fn new(json: bool) -> Self {
        let plain = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        Self {
            json,
            colour: !plain && std::io::stdout().is_terminal(),
        }
    }

    /// Prints a result, as JSON or formatted by `format_text`.
    pub(crate) fn show<T: Serialize>(
        self,
        result: &T,
        format_text: impl FnOnce(&T) -> String,
    ) -> Outcome {
        let text = if self.json {
            json(serde_json::to_string_pretty(result))?
        } else {
            plain(&format_text(result))
        };
        self.print(&text)
    }

    /// Prints one result of a stream, on one line. Returns false if the reader has closed standard output.
    pub(crate) fn write_line<T: Serialize>(
        self,
        result: &T,
        format_text: impl FnOnce(&T) -> String,
    ) -> Result<bool, Failure> {
        self.write(&if self.json {
            json(serde_json::to_string(result))?
        } else {
            plain(&format_text(result))
        })
    }

    pub(crate) fn print(self, text: &str) -> Outcome {
        self.write(text).map(|_| ExitCode::SUCCESS)
    }

    /// Writes to standard output. Returns false if the reader has closed it.
    fn write(self, text: &str) -> Result<bool, Failure> {
        let mut out = std::io::stdout();
        match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
            Ok(()) => Ok(true),
            // The reader has gone away (`| head`).
            Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
            Err(error) => Err(Failure::cannot("write to standard output")(error)),
        }
    }

    /// Formats a table whose columns are as wide as their widest cells. Two spaces separate the names in the header.
    pub(crate) fn table<const N: usize>(
        self,
        header: &str,
        rows: impl IntoIterator<Item = [String; N]>,
    ) -> String {
        let mut lines: Vec<Vec<String>> = vec![header.split("  ").map(str::to_owned).collect()];
        // Escape hidden characters before measuring the widths, because the escapes are wider.
        let rows = rows.into_iter();
        lines.extend(rows.map(|row| row.iter().map(|cell| plain(cell)).collect()));
        let mut widths = [0; N];
        for (column, cell) in lines.iter().flat_map(|cells| (0..N).zip(cells)) {
            widths[column] = widths[column].max(cell.chars().count());
        }
        let text: String = lines
            .iter()
            .map(|cells| {
                cells
                    .iter()
                    .zip(widths)
                    .map(|(cell, width)| format!("{cell:width$}"))
                    .collect::<Vec<_>>()
                    .join("  ")
                    .trim_end()
                    .to_owned()
                    + "\n"
            })
            .collect();
        match text.split_once('\n') {
            Some((header, rest)) if self.colour => format!("{BOLD}{header}{NOT_BOLD}\n{rest}"),
            _ => text,
        }
    }
}

/// Appends a newline to the JSON text, and escapes its hidden characters. Hidden characters only occur inside strings,
/// so the escapes do not change what a parser reads.
fn json(written: serde_json::Result<String>) -> Result<String, Failure> {
    let written = written.map_err(|error| Failure::new(exit::UNAVAILABLE, error))?;
    let show = |c: char| {
        if is_hidden(c) && c != '\n' {
            let mut units = [0; 2];
            c.encode_utf16(&mut units)
                .iter()
                .map(|unit| format!("\\u{unit:04x}"))
                .collect()
        } else {
            c.to_string()
        }
    };
    Ok(written.chars().map(show).collect::<String>() + "\n")
}

/// How long a command waits before it explains what it is waiting for.
const EXPLAIN_AFTER: Duration = Duration::from_secs(1);

/// Prints the message after [`EXPLAIN_AFTER`] if standard error is a terminal. Never returns: use it in `select!`.
pub(crate) async fn explain_wait<T: Display>(message: impl Future<Output = T>) -> Infallible {
    if std::io::stderr().is_terminal() {
        tokio::time::sleep(EXPLAIN_AFTER).await;
        exit::say(message.await);
    }
    std::future::pending().await
}

pub(crate) fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hidden_characters_of_users_are_shown_and_json_keeps_them() {
        let text = "a\u{202e}b\u{9b}31m\u{e0041}\te\u{301}\n";
        assert_eq!(plain(text), "a\\u{202e}b\\u{9b}31m\\u{e0041}\te\u{301}\n");
        let json = json(serde_json::to_string(text)).unwrap();
        assert!(!json.trim_end().contains(is_hidden), "{json}");
        assert_eq!(serde_json::from_str::<String>(&json).unwrap(), text);
    }

    #[test]
    fn table_columns_are_as_wide_as_their_widest_cell() {
        let rows = [["a", "long cell"], ["bcd", "-"]].map(|row| row.map(str::to_owned));
        for (colour, header) in [(false, "X    Y"), (true, "\u{1b}[1mX    Y\u{1b}[0m")] {
            let json = false;
            let table = Output { json, colour }.table("X  Y", rows.clone());
            assert_eq!(table, format!("{header}\na    long cell\nbcd  -\n"));
        }
    }
}
