//! Shows results: as tables for people and as JSON for programs, with colour only on a terminal.

use std::convert::Infallible;
use std::fmt::Display;
use std::io::{ErrorKind, IsTerminal, Write};
use std::process::ExitCode;
use std::sync::LazyLock;
use std::time::Duration;

use serde::Serialize;
use user_input::{printable, printable_json};

use crate::exit::{self, Failure, Outcome};
pub(crate) use crate::text::time;

/// Begins the header of a table, until [`for_terminal`] makes it bold. It is random, so that no user's text contains it.
static HEADER_MARK: LazyLock<String> = LazyLock::new(|| format!("{:032x}", rand::random::<u128>()));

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
            for_terminal(&format_text(result))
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
            for_terminal(&format_text(result))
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
        let escape = |cell: &String| printable(cell).replace('\n', "\\n");
        let rows = rows.into_iter();
        lines.extend(rows.map(|row| row.iter().map(escape).collect()));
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
        if self.colour {
            format!("{}{text}", *HEADER_MARK)
        } else {
            text
        }
    }
}

/// Escapes hidden characters, such as `\u{202e}`, and then makes the headers of tables bold.
fn for_terminal(text: &str) -> String {
    let style = |line: &str| match line.strip_prefix(HEADER_MARK.as_str()) {
        Some(header) => format!("\x1b[1m{}\x1b[0m\n", header.trim_end()),
        None => line.to_owned(),
    };
    printable(text).split_inclusive('\n').map(style).collect()
}

/// Appends a newline to the JSON text, and escapes its hidden characters.
fn json(written: serde_json::Result<String>) -> Result<String, Failure> {
    let written = written.map_err(|error| Failure::new(exit::UNAVAILABLE, error))?;
    Ok(format!("{}\n", printable_json(&written)))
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
    use user_input::is_hidden;

    use super::*;

    #[test]
    fn hidden_characters_of_users_are_shown_and_json_keeps_them() {
        let text = "a\u{202e}b\u{9b}31m\u{e0041}\te\u{301}\n";
        assert_eq!(
            for_terminal(text),
            "a\\u{202e}b\\u{9b}31m\\u{e0041}\te\u{301}\n"
        );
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
            let expected = format!("{header}\na    long cell\nbcd  -\n");
            assert_eq!(for_terminal(&table), expected);
        }
    }

    #[test]
    fn text_of_users_becomes_neither_bold_nor_a_row() {
        let (json, colour) = (false, true);
        for text in ["\u{1b}[1m", "\\u{1b}[1m"] {
            let table = Output { json, colour }.table("X", [[format!("{text}\nrow")]]);
            let shown = for_terminal(&format!("{text}\n{table}"));
            let expected = "\\u{1b}[1m\n\u{1b}[1mX\u{1b}[0m\n\\u{1b}[1m\\nrow\n";
            assert_eq!(shown, expected);
        }
    }
}
