//! Reads CSV as spreadsheets write it: a header with the names of the fields, then one row for each event.

use super::cells::{Column, Role};
use super::csv_header::skip_preamble;
use super::fields;
use super::recorded::Recorded;
use crate::value::is_same_name;
use crate::{Malformed, Value};

pub(super) const DELIMITERS: [u8; 3] = *b",;\t";
/// As many as spreadsheets allow.
const MOST_COLUMNS: usize = 16_384;
/// Names are compared in every row, so a very long name would take a long time.
const MAX_NAME_BYTES: usize = 1_024;

pub(super) fn read(text: &str) -> Result<Vec<Recorded>, Malformed> {
    let (skipped_lines, text) = skip_preamble(text)?;
    let header = text.lines().next().unwrap_or_default();
    let count = |delimiter: &u8| header.bytes().filter(|byte| byte == delimiter).count();
    let delimiter = DELIMITERS.into_iter().max_by_key(count).unwrap_or(b',');
    let mut table = csv::ReaderBuilder::new()
        .delimiter(delimiter)
        .trim(csv::Trim::All)
        .flexible(true)
        .from_reader(text.as_bytes());
    let malformed = |error: csv::Error| {
        let line = skipped_lines + error.position().map_or(1, csv::Position::line);
        Malformed::new(line, format!("invalid CSV: {error}"))
    };
    let names = table.headers().map_err(malformed)?.clone();
    if names.len() > MOST_COLUMNS {
        let problem = format!("the header has more than {MOST_COLUMNS} columns");
        return Err(Malformed::new(skipped_lines + 1, problem));
    }
    if let Some(at) = names.iter().position(|name| name.len() > MAX_NAME_BYTES) {
        let problem = format!(
            "the name of column {} is longer than {MAX_NAME_BYTES} bytes",
            at + 1
        );
        return Err(Malformed::new(skipped_lines + 1, problem));
    }
    let find = |field| names.iter().position(|name| is_same_name(name, field));
    let (kind, function) = (find("type"), find("f"));
    let mut columns: Vec<Column> = names.iter().map(Column::new).collect();
    let mut rows = Vec::new();
    for row in table.records() {
        let row = row.map_err(malformed)?;
        let line = skipped_lines + row.position().map_or(0, csv::Position::line);
        // Concatenated files have the header several times.
        if row.iter().all(str::is_empty) || row == names || is_comment(&row, names.len()) {
            continue;
        }
        if row.len() != names.len() {
            let (cells, columns) = (row.len(), names.len());
            let problem = format!("the row has {cells} cells, and the header {columns}");
            return Err(Malformed::new(line, problem));
        }
        let cell = |at: Option<usize>| at.and_then(|at| row.get(at)).unwrap_or_default();
        let role = Role::new(cell(kind), cell(function));
        for (column, cell) in columns.iter_mut().zip(&row) {
            column.examine(cell, role, line)?;
        }
        rows.push((line, role, row));
    }
    columns.iter().try_for_each(Column::conclude)?;
    let event = |(line, role, row): (u64, Role, csv::StringRecord)| {
        let fields = columns
            .iter()
            .zip(&row)
            .filter(|(_, cell)| !cell.is_empty())
            .map(|(column, cell)| (Value::Text(column.name.clone()), column.value(cell, role)));
        let fields = Value::unique_map(fields.collect())
            .map_err(|name| Malformed::new(line, format!("two columns are called {name}")))?;
        fields::event(&fields, line)
    };
    rows.into_iter().map(event).collect()
}

/// A row that could be an event is not a comment, because a process or a key may be called `#1`.
fn is_comment(row: &csv::StringRecord, columns: usize) -> bool {
    let first = row.get(0).unwrap_or_default();
    first.starts_with('#') && row.iter().skip(1).all(str::is_empty)
        || first.starts_with("# ") && row.len() != columns
}
