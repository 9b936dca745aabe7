//! Reads the cells of a table. A cell has no type: `1.10` may be a number or a name. So all cells of a column are
//! examined first, and then they are all read in the same way.

use std::collections::HashMap;

use super::{json, names};
use crate::Value;
use crate::lock_operation::{LOCK_NAMES, OTHER_NAMES};
use crate::value::is_same_name;

/// How databases, data frames and programs write that a cell has no value.
const NOTHING: [&str; 13] = [
    "null", "nil", "NULL", "None", "\\N", "NaN", "nan", "<NA>", "#N/A", "#NV", "(null)", "[NULL]",
    "<nil>",
];
/// What spreadsheets write instead of a value that they have lost.
const ERRORS: [&str; 7] = [
    "#DIV/0!", "#VALUE!", "#REF!", "#NAME?", "#NUM!", "#WERT!", "#####",
];
/// How spreadsheets write true and false in their languages.
const TRUE: &str = "TRUE WAHR VRAI VERDADERO VERDADEIRO VERO WAAR SANT SAND SANN TOSI IGAZ PRAWDA PRAVDA DOĞRU ИСТИНА";
const FALSE: &str =
    "FALSE FALSCH FAUX FALSO ONWAAR FALSKT FALSK USANN EPÄTOSI HAMIS FAŁSZ NEPRAVDA YANLIŞ ЛОЖЬ";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Keys, locks, holders and processes.
    Name,
    Text,
    /// `value`, which may have numbers or text.
    Value,
    /// Fencing tokens, times and indexes.
    Number,
    Other,
}

pub(super) struct Column<'t> {
    pub(super) name: &'t str,
    kind: Kind,
    /// Whether the column has a number that would be changed by reading it as a number, such as `1.10` or `007`.
    is_text: bool,
    /// The first spelling of each number.
    spellings: HashMap<Value, String>,
}

impl<'t> Column<'t> {
    pub(super) fn new(name: &'t str) -> Self {
        let is_one_of = |fields: &[&str]| {
            let aliases = OTHER_NAMES
                .iter()
                .filter(|(field, _)| fields.contains(field));
            let mut all = fields.iter().chain(aliases.map(|(_, alias)| alias));
            all.any(|field| is_same_name(field, name))
        };
        let kind = if is_one_of(&["request", "position"]) {
            Kind::Text
        } else if is_one_of(&["value"]) {
            Kind::Value
        } else if is_one_of(&["token", "index", "ttl_ms"]) || is_one_of(&names::TIMES) {
            Kind::Number
        } else if is_one_of(&["process", "lease", "owner"])
            || is_one_of(&LOCK_NAMES)
            || is_one_of(&names::OTHER_KEYS)
        {
            Kind::Name
        } else {
            Kind::Other
        };
        Column {
            name,
            kind,
            is_text: kind == Kind::Text,
            spellings: HashMap::new(),
        }
    }

    /// Takes note of a cell. Fails if the cell has lost digits, or if it may or may not mean the same as another cell.
    pub(super) fn examine(&mut self, cell: &str) -> Result<(), String> {
        let name = self.name;
        if self.kind != Kind::Other && is_rounded(cell) {
            return Err(format!(
                "`{name}` has {cell}, a number that a spreadsheet has rounded. Use the original file, or import the column as \
                 text"
            ));
        }
        if self.kind != Kind::Other && ERRORS.iter().any(|error| cell.starts_with(error)) {
            return Err(format!(
                "`{name}` has {cell}, an error of a spreadsheet. Use the original file"
            ));
        }
        let Some(number) = Value::number(cell) else {
            return Ok(());
        };
        // Data frames write whole numbers as `7.0` if their column has gaps.
        let whole = |cell: &str| cell.strip_suffix(".0").unwrap_or(cell).to_owned();
        if matches!(self.kind, Kind::Name | Kind::Other) {
            self.is_text |= whole(cell) != number.to_string();
        }
        if matches!(self.kind, Kind::Name | Kind::Value) {
            let first = self
                .spellings
                .entry(number)
                .or_insert_with(|| cell.to_owned());
            let is_unclear = match self.kind {
                Kind::Name => first != cell && whole(first) == whole(cell),
                _ => whole(first) != whole(cell),
            };
            if is_unclear {
                return Err(format!(
                    "`{name}` has {cell}, and {first} in an earlier row. If they are the same, write them in the same way. If \
                     they differ, write the history as JSON, with strings"
                ));
            }
        }
        Ok(())
    }

    /// Reads a cell as a JSON value, such as `3` or `[1, 2]`, or else as text.
    pub(super) fn value(&self, cell: &str) -> Value {
        let is_name = matches!(self.kind, Kind::Name | Kind::Text);
        // `NA` is how R writes nothing, but it is also a common name.
        if NOTHING.contains(&cell) || cell == "NA" && !is_name {
            return Value::Nil;
        }
        match json::read_value(cell) {
            Ok(Value::Integer(_) | Value::Decimal(_)) if self.is_text => Value::text(cell),
            Ok(Value::Bool(_)) | Err(_) if is_name => Value::text(cell),
            Ok(value) => value,
            Err(_) if cell == "True" || TRUE.split(' ').any(|word| word == cell) => {
                Value::Bool(true)
            }
            Err(_) if cell == "False" || FALSE.split(' ').any(|word| word == cell) => {
                Value::Bool(false)
            }
            Err(_) => Value::text(cell),
        }
    }
}

/// Whether a cell is a large number in the short form of spreadsheets, without its last digits: `1.88244E+15`.
fn is_rounded(cell: &str) -> bool {
    let Some((mantissa, exponent)) = cell.split_once("E+").or_else(|| cell.split_once("e+")) else {
        return false;
    };
    let digits = mantissa.bytes().filter(u8::is_ascii_digit).count();
    Value::number(&mantissa.replace(',', ".")).is_some()
        && exponent
            .parse()
            .is_ok_and(|exponent: usize| exponent >= 11 && digits <= exponent)
}
