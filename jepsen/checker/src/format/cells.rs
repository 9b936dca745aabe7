//! Reads the cells of a table. A cell has no type: `1.10` may be a number or a name, and `NA` may be nil or a text. So
//! all cells of a column are examined first, and only then are they read.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use super::cell_words::{
    NIL, NIL_MARKS, NIL_WORDS, count_digits_of_short_form, is_error, may_be_nil, read_truth,
};
use super::{json_value, lock_events, names};
use crate::lock_operation::{LOCK_NAMES, LockFunction, find_no, with_aliases};
use crate::value::is_same_name;
use crate::{Malformed, Value};

/// A float with so many digits was written in full.
const DIGITS_OF_FLOAT: usize = 15;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Kind {
    /// Keys, locks and processes.
    Name,
    /// Leases and owners.
    Holder,
    Text,
    /// `value`, which may have numbers or text.
    Value,
    /// Fencing tokens, TTLs and indexes.
    Number,
    Time,
    /// Says yes or no about a lock operation.
    Flag,
    #[default]
    Other,
}

/// What a row does, as far as the meaning of its cells depends on it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    WriteRequest,
    ReadRequest,
    ReadAnswer,
    LockRequest,
    /// The `ok` of an `acquire`.
    Grant,
    LockAnswer,
    OtherRequest,
    OtherAnswer,
}

impl Role {
    /// The role of a row with these cells as `type` and `f`.
    pub(super) fn new(kind: &str, function: &str) -> Self {
        let plain = |cell| names::strip_colon(cell).to_ascii_lowercase();
        let is_lock = plain(function).parse::<LockFunction>().is_ok();
        match (&*plain(kind), &*plain(function)) {
            ("invoke", "write" | "put" | "append" | "add" | "enqueue") => Role::WriteRequest,
            ("invoke", "read" | "get" | "dequeue") => Role::ReadRequest,
            ("invoke", _) if is_lock => Role::LockRequest,
            ("invoke", _) => Role::OtherRequest,
            (_, "read" | "get" | "dequeue") => Role::ReadAnswer,
            ("ok", "acquire") => Role::Grant,
            _ if is_lock => Role::LockAnswer,
            _ => Role::OtherAnswer,
        }
    }

    fn is_of_lock(self) -> bool {
        matches!(self, Role::LockRequest | Role::Grant | Role::LockAnswer)
    }
}

/// Why a cell cannot be read. The message follows the name of the column and the cell.
#[derive(Debug, thiserror::Error)]
enum UnclearCell {
    #[error("an error of a spreadsheet. Use the original file")]
    SpreadsheetError,
    #[error(
        "a number that a spreadsheet has rounded. Use the original file, or import the column as text"
    )]
    Rounded,
    #[error(
        "which may be a text or mean nothing. Leave cells without a value empty, or write the history as JSON"
    )]
    TextOrNil,
    #[error(
        "and {first} in an earlier row. If they are the same, write them in the same way. If they differ, write the \
         history as JSON, with strings"
    )]
    OtherSpelling { first: String },
}

#[derive(Default)]
pub(super) struct Column {
    /// All rows share the name.
    pub(super) name: Arc<str>,
    kind: Kind,
    /// Whether the name is that of a field of events or of lock operations.
    is_known: bool,
    /// Whether the column has a number that would be changed by reading it as a number, such as `1.10` or `007`.
    is_text: bool,
    /// The first spelling of each number.
    spellings: HashMap<Value, String>,
    /// The words for nil, true or false that requests use as data.
    data_words: HashSet<String>,
    /// The words for nil that stand where no value can be: in the request of a read.
    nil_words: HashSet<String>,
    /// Whether some cell has text that is no word for nil, true or false.
    has_prose: bool,
    /// Whether some `acquire` answers a word for true.
    has_true_grant: bool,
    /// The first answer of an `acquire` that is an unknown word, and its line.
    unknown_grant: Option<(u64, String)>,
    /// The times in a short form.
    short_times: HashSet<String>,
    /// The first short time whose lost digits may change the verdict, and its line.
    unclear_time: Option<(u64, String)>,
    /// Whether some time is a float with all its digits. Then the shorter times only lack zeros.
    has_full_time: bool,
}

impl Column {
    pub(super) fn new(name: &str) -> Self {
        let is_one_of = |fields: &[&str]| {
            let mut names = fields.iter().copied().flat_map(with_aliases);
            names.any(|field| is_same_name(field, name))
        };
        let kind = if is_one_of(&["request", "position"]) {
            Kind::Text
        } else if is_one_of(&["value"]) {
            Kind::Value
        } else if is_one_of(&["token", "index", "ttl_ms"]) {
            Kind::Number
        } else if is_one_of(&names::TIMES) {
            Kind::Time
        } else if is_one_of(&["lease", "owner"]) {
            Kind::Holder
        } else if is_one_of(&["process"]) || is_one_of(&LOCK_NAMES) || is_one_of(&names::OTHER_KEYS)
        {
            Kind::Name
        } else if lock_events::is_flag(name) {
            Kind::Flag
        } else {
            Kind::Other
        };
        Column {
            name: name.into(),
            kind,
            is_known: names::is_known(name) || lock_events::is_known(name),
            is_text: kind == Kind::Text,
            ..Column::default()
        }
    }

    /// Takes note of a cell. Fails if the cell has lost its value, or if it may mean two things.
    pub(super) fn examine(&mut self, cell: &str, role: Role, line: u64) -> Result<(), Malformed> {
        if cell.is_empty() {
            return Ok(());
        }
        self.examine_loss(cell, role, line)
            .and_then(|()| self.examine_word(cell, role, line))
            .and_then(|()| self.examine_number(cell))
            .map_err(|problem| self.malformed(line, cell, problem))
    }

    fn malformed(&self, line: u64, cell: &str, problem: UnclearCell) -> Malformed {
        Malformed::new(line, format!("`{}` has {cell}, {problem}", self.name))
    }

    /// Fails if the cells are unclear together. Call it after all cells were examined.
    pub(super) fn conclude(&self) -> Result<(), Malformed> {
        match (&self.unclear_time, &self.unknown_grant) {
            (Some((line, cell)), _) if !self.has_full_time => {
                Err(self.malformed(*line, cell, UnclearCell::Rounded))
            }
            (_, Some((line, cell))) if self.has_true_grant => {
                let problem = format!(
                    "the `acquire` returns {cell}, and another one returns true. Write true or false in both"
                );
                Err(Malformed::new(*line, problem))
            }
            _ => Ok(()),
        }
    }

    fn examine_loss(&mut self, cell: &str, role: Role, line: u64) -> Result<(), UnclearCell> {
        if self.kind != Kind::Other && is_error(cell) {
            return Err(UnclearCell::SpreadsheetError);
        }
        let Some(digits) = count_digits_of_short_form(cell) else {
            return Ok(());
        };
        match self.kind {
            Kind::Other => {}
            Kind::Time if digits >= DIGITS_OF_FLOAT => self.has_full_time = true,
            // Rounding keeps the order of times that still differ. But leases also depend on durations.
            Kind::Time if self.short_times.insert(cell.to_owned()) && !role.is_of_lock() => {}
            Kind::Time => {
                self.unclear_time.get_or_insert((line, cell.to_owned()));
            }
            // Programs write floats with a small `e`. Those that round them keep 6 or 7 digits.
            Kind::Value if !role.is_of_lock() && cell.contains('e') && !matches!(digits, 6 | 7) => {
            }
            _ => return Err(UnclearCell::Rounded),
        }
        Ok(())
    }

    fn examine_word(&mut self, cell: &str, role: Role, line: u64) -> Result<(), UnclearCell> {
        let truth = read_truth(cell);
        let is_grant = self.kind == Kind::Value && role == Role::Grant;
        self.has_true_grant |= is_grant && truth == Some(true);
        if truth.is_none() && !may_be_nil(cell) {
            self.has_prose |=
                !NIL.contains(&cell) && !is_error(cell) && Value::number(cell).is_none();
            if is_grant && is_unknown_word(cell) {
                self.unknown_grant.get_or_insert((line, cell.to_owned()));
            }
            return Ok(());
        }
        match (self.kind, role) {
            (Kind::Value, Role::ReadRequest) if truth.is_none() => {
                self.nil_words.insert(cell.to_owned())
            }
            (Kind::Value, Role::WriteRequest)
            | (Kind::Other, Role::WriteRequest | Role::LockRequest | Role::OtherRequest) => {
                self.data_words.insert(cell.to_owned())
            }
            _ => false,
        };
        let is_unclear_holder =
            self.kind == Kind::Holder && role.is_of_lock() && NIL_WORDS.contains(&cell);
        if is_unclear_holder || self.nil_words.contains(cell) && self.data_words.contains(cell) {
            return Err(UnclearCell::TextOrNil);
        }
        Ok(())
    }

    fn examine_number(&mut self, cell: &str) -> Result<(), UnclearCell> {
        let Some(number) = Value::number(cell) else {
            return Ok(());
        };
        // Data frames write whole numbers as `7.0` if their column has gaps.
        let whole = |cell: &str| cell.strip_suffix(".0").unwrap_or(cell).to_owned();
        if matches!(self.kind, Kind::Name | Kind::Holder | Kind::Other) {
            self.is_text |= whole(cell) != number.to_string();
        }
        if matches!(self.kind, Kind::Name | Kind::Holder | Kind::Value) {
            let first = self
                .spellings
                .entry(number)
                .or_insert_with(|| cell.to_owned());
            let is_unclear = match self.kind {
                Kind::Value => whole(first) != whole(cell),
                _ => first != cell && whole(first) == whole(cell),
            };
            if is_unclear {
                return Err(UnclearCell::OtherSpelling {
                    first: first.clone(),
                });
            }
        }
        Ok(())
    }

    /// Reads a cell as a JSON value, such as `3` or `[1, 2]`, or else as text.
    pub(super) fn value(&self, cell: &str, role: Role) -> Value {
        let is_name = matches!(self.kind, Kind::Name | Kind::Holder | Kind::Text);
        if self.is_nil(cell, role) {
            return Value::Nil;
        }
        match json_value::read_value(cell) {
            Ok(Value::Integer(_) | Value::Decimal(_)) if self.is_text => Value::text(cell),
            Ok(Value::Bool(_)) | Err(_) if is_name => Value::text(cell),
            Ok(value) => value,
            Err(_) => read_truth(cell)
                .filter(|_| self.may_be_truth(cell, role))
                .map_or_else(|| Value::text(cell), Value::Bool),
        }
    }

    fn is_nil(&self, cell: &str, role: Role) -> bool {
        let is_mark = NIL_MARKS.contains(&cell);
        match self.kind {
            _ if NIL.contains(&cell) => true,
            Kind::Other if is_error(cell) => !self.is_known,
            _ if !may_be_nil(cell) => false,
            Kind::Name => false,
            Kind::Holder | Kind::Text => is_mark,
            Kind::Value if self.data_words.contains(cell) => false,
            Kind::Value => is_mark || role.is_of_lock() || self.nil_words.contains(cell),
            Kind::Other => is_mark || self.is_known || !self.has_prose,
            Kind::Number | Kind::Time | Kind::Flag => true,
        }
    }

    /// Whether a word such as `SAND`, which is Danish for true, has this meaning here.
    fn may_be_truth(&self, cell: &str, role: Role) -> bool {
        let says_outcome = matches!(role, Role::Grant | Role::LockAnswer | Role::OtherAnswer);
        ["TRUE", "True", "FALSE", "False"].contains(&cell)
            || self.kind == Kind::Flag
            || self.kind == Kind::Other && !self.has_prose
            || says_outcome && !self.data_words.contains(cell)
    }
}

/// Whether the answer of an `acquire` is one word that is not known to say yes or no.
fn is_unknown_word(cell: &str) -> bool {
    let is_yes = ["yes", "y", "t"].iter().any(|yes| is_same_name(yes, cell));
    cell.chars().all(char::is_alphabetic)
        && !is_yes
        && !lock_events::is_flag(cell)
        && find_no(cell).is_none()
}
