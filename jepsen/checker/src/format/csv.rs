//! Reads CSV as spreadsheets write it: a header with the names of the fields, then one row for each event.

use super::cells::Column;
use super::fields::{self, Recorded};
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
    let mut columns: Vec<Column<'_>> = names.iter().map(Column::new).collect();
    let mut rows = Vec::new();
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
        for (column, cell) in columns.iter_mut().zip(&row) {
            column
                .examine(cell)
                .map_err(|problem| Malformed::new(line, problem))?;
        }
        rows.push((line, row));
    }
    let event = |(line, row): (u64, csv::StringRecord)| {
        let fields = columns
            .iter()
            .zip(&row)
            .filter(|(_, cell)| !cell.is_empty())
            .map(|(column, cell)| (Value::text(column.name), column.value(cell)));
        let fields = Value::unique_map(fields.collect())
            .map_err(|name| Malformed::new(line, format!("two columns are called {name}")))?;
        fields::event(&fields, line)
    };
    rows.into_iter().map(event).collect()
}
