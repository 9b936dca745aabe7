//! Reads CSV as spreadsheets write it: a header with the names of the fields, then one row for each event.

use super::fields::{self, Recorded};
use super::json;
use crate::{Malformed, Value};

const DELIMITERS: [u8; 3] = [b',', b';', b'\t'];

pub(super) fn read(text: &str) -> Result<Vec<Recorded>, Malformed> {
    // Excel may name the delimiter in an extra first line: `sep=;`.
    if let Some((first, rest)) = text.split_once('\n')
        && first.starts_with("sep=")
    {
        let read = read(rest);
        return read.map_err(|error| Malformed::new(error.line + 1, error.problem));
    }
    let header = text.lines().next().unwrap_or_default();
    let count = |delimiter: &u8| header.bytes().filter(|byte| byte == delimiter).count();
    let delimiter = DELIMITERS.into_iter().max_by_key(count).unwrap_or(b',');
    let mut table = csv::ReaderBuilder::new()
        .delimiter(delimiter)
        .trim(csv::Trim::All)
        .flexible(true)
        .from_reader(text.as_bytes());
    let malformed = |error: csv::Error| {
        let line = error.position().map_or(1, csv::Position::line);
        Malformed::new(line, format!("this is no table: {error}"))
    };
    let names = table.headers().map_err(malformed)?.clone();
    let mut events = Vec::new();
    for row in table.records() {
        let row = row.map_err(malformed)?;
        let line = row.position().map_or(0, csv::Position::line);
        if row.iter().all(str::is_empty) {
            continue;
        }
        if row.len() != names.len() {
            let (cells, columns) = (row.len(), names.len());
            let problem = format!("the row has {cells} cells, and the header {columns}");
            return Err(Malformed::new(line, problem));
        }
        let cells = names.iter().zip(&row).filter(|(_, cell)| !cell.is_empty());
        let fields = cells.map(|(name, cell)| (Value::text(name), cell_value(cell)));
        let fields = Value::unique_map(fields.collect())
            .map_err(|name| Malformed::new(line, format!("two columns are called {name}")))?;
        events.push(fields::event(&fields, line)?);
    }
    Ok(events)
}

/// Reads a cell as a JSON value, such as `3` or `[1, 2]`, or else as text.
fn cell_value(cell: &str) -> Value {
    let value = json::read_value(cell);
    value.unwrap_or_else(|_| match cell {
        "TRUE" | "True" => Value::Bool(true),
        "FALSE" | "False" => Value::Bool(false),
        "nil" | "NULL" | "None" => Value::Nil,
        text => Value::text(text),
    })
}
