//! Finds the header of a CSV history, which may follow a title, comments, blank lines or Excel's `sep=;`.

use super::csv::DELIMITERS;
use crate::value::is_same_name;
use crate::{EventKind, Malformed};

const REQUIRED: [&str; 3] = ["process", "type", "f"];

/// Whether a line of the text names at least two of the columns `process`, `type` and `f`.
pub fn has_csv_header(text: &str) -> bool {
    find(text).is_some()
}

/// Returns the number of lines above the header, and the text from the header on. Rejects an event above the header,
/// because skipping it could change the verdict.
pub(super) fn skip_preamble(text: &str) -> Result<(u64, &str), Malformed> {
    // With unknown column names, the first row gets an error that says which column to rename.
    let first_row = || {
        let is_row = |line: &str| cells(line).count() > 1 && !is_comment(line);
        lines(text).find(|(_, line)| is_row(line)).map(|(at, _)| at)
    };
    let (preamble, table) = text.split_at(find(text).or_else(first_row).unwrap_or(0));
    let count_lines = |text: &str| text.matches('\n').count() as u64;
    if let Some((at, _)) = lines(preamble).find(|(_, line)| is_event(line)) {
        let problem = "this event is above the header: move the header to the top";
        return Err(Malformed::new(count_lines(&text[..at]) + 1, problem));
    }
    Ok((count_lines(preamble), table))
}

/// Returns the offset of the first line that names the most required columns. A comment may describe the columns, so it
/// is the header only if no other line is as good. NumPy writes its header as a comment.
fn find(text: &str) -> Option<usize> {
    let mut best = None;
    for (at, line) in lines(text) {
        let is_named = |name: &&&str| cells(line).any(|cell| is_same_name(cell, name));
        let rank = (REQUIRED.iter().filter(is_named).count(), !is_comment(line));
        if rank.0 >= 2 && best.is_none_or(|(best, _)| rank > best) {
            best = Some((rank, at));
        } else if best.is_some() && is_event(line) {
            break;
        }
    }
    best.map(|(_, at)| at)
}

/// Each line with its offset.
fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    text.split_inclusive(['\n', '\r']).scan(0, |end, line| {
        *end += line.len();
        Some((*end - line.len(), line))
    })
}

/// The cells that are not empty.
fn cells(line: &str) -> impl Iterator<Item = &str> {
    line.split(DELIMITERS.map(char::from))
        .map(|cell| cell.trim().trim_matches(['"', ':']))
        .filter(|cell| !cell.is_empty())
}

fn is_comment(line: &str) -> bool {
    line.trim_start().starts_with('#')
}

fn is_event(line: &str) -> bool {
    let is_kind = |cell: &str| cell.to_ascii_lowercase().parse::<EventKind>().is_ok();
    !is_comment(line) && cells(line).count() >= REQUIRED.len() && cells(line).any(is_kind)
}
