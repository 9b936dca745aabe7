//! Reads and writes histories as text. Errors name the line.
//!
//! | format | one event | `fail` means |
//! |---|---|---|
//! | [`Format::Edn`] (Jepsen, Knossos) | a map: `{:process 0, :type :invoke, :f :read, :value nil}` | what the caller says; by convention *did not happen* |
//! | [`Format::JsonLines`] | an object on a line, with the same fields | what the caller says |
//! | [`Format::Csv`] | a row, below a header with the names of the same fields | what the caller says |
//! | [`Format::Etcd`] | `INFO  jepsen.util - 0  :invoke  :read  nil` | an observation |
//!
//! # Fields of EDN and JSON events
//!
//! `process`, `type` (`invoke`, `ok`, `fail`, `info`) and `f` are required, but transactions need no `f`. A `process`
//! is a number or a name. Events of `nemesis` are shown but not checked.
//! `value`, `key`, `error`, `time`, `node`, `index`, `request` (a string) and
//! `position` (`"index.ordinal"`) are optional. `time` is in nanoseconds, unless it clearly has another [`TimeUnit`].
//! Other fields are ignored, unless they look like a misspelling of a field above. Lock operations may have `lock` or
//! `name` in place of `key`.
//!
//! Events are sorted by `index`, or else by `time`, if all events have that field: see [`Order`]. If all values
//! are `[key value]` tuples, as Jepsen's `independent` makes them, the keys are moved to `key`.

mod cell_words;
mod cells;
mod conventions;
mod csv;
mod csv_header;
mod edn;
mod etcd;
mod fields;
mod json;
mod json_value;
mod lock_events;
mod names;
mod order;
mod recorded;
mod times;
mod unread;

use itertools::Itertools;
use strum::{Display, EnumString, VariantArray};

use crate::{Event, FailMeaning, History, Malformed};

pub use csv_header::has_csv_header;
#[cfg(test)]
pub(crate) use edn::value as edn_value;
pub use edn::write as write_edn;
pub use json::{write as write_json_lines, write_event as write_json_event};
pub use json_value::{InvalidJson, read_value as read_json_value};
pub use order::{Order, OrderDoubt, UnknownOrder};
pub use times::{TimeUnit, UnknownTimeUnit};
pub use unread::{Doubt, UnclearField};

#[derive(Clone, Copy, Debug, Display, EnumString, PartialEq, Eq, VariantArray)]
#[strum(serialize_all = "lowercase", parse_err_ty = UnknownFormat, parse_err_fn = UnknownFormat::from)]
pub enum Format {
    Edn,
    /// One JSON object on each line, or one array of objects.
    #[strum(to_string = "jsonl")]
    JsonLines,
    /// A table with a header, as spreadsheets write it.
    Csv,
    /// Jepsen's log of one cas-register on etcd.
    Etcd,
}

#[derive(Clone, Debug)]
pub struct Reading {
    pub history: History,
    /// Notes on how the input was adjusted, such as `events sorted by time`.
    pub notes: Vec<String>,
    /// The possible units of the times. The first unit was used. Empty if the history has no times.
    pub time_units: Vec<TimeUnit>,
    /// Fields that were ignored although they may change the verdict, sorted by line.
    pub unclear_fields: Vec<UnclearField>,
    /// Set if the order of the events was guessed, and their times allow another one.
    pub order_doubt: Option<OrderDoubt>,
}

/// A [`Reading`] whose events are still in the order of the file.
struct Events {
    events: Vec<Event>,
    notes: Vec<String>,
    time_units: Vec<TimeUnit>,
    unclear_fields: Vec<UnclearField>,
}

impl Format {
    pub fn fail_meaning(self) -> FailMeaning {
        match self {
            Format::Edn | Format::JsonLines | Format::Csv => FailMeaning::ObservationOfLoss,
            Format::Etcd => FailMeaning::Observation,
        }
    }

    /// Estimates how many bytes of memory it takes to read this input, without reading it.
    pub fn memory_bytes_for(self, input: &[u8]) -> u64 {
        const FOR_VALUE: usize = 40;
        const FOR_LIST: usize = 100;
        // The cost of an event includes the names and values of its own fields. The rows of a table are held twice.
        let is_table = self == Format::Csv;
        let (for_event, values_of_event) = if is_table { (800, 6) } else { (550, 12) };
        let events = match self {
            Format::Edn | Format::JsonLines => input
                .windows(7)
                .filter(|word| word.eq_ignore_ascii_case(b"process"))
                .count(),
            Format::Csv | Format::Etcd => input.split(|byte| *byte == b'\n').count(),
        };
        let is_gap = |byte: u8| byte.is_ascii_whitespace() || b",;]})".contains(&byte);
        // A value begins after a gap, or with a bracket. The quotation mark counts for strings without gaps.
        let values = input
            .windows(2)
            .filter(|pair| {
                is_gap(pair[0]) && !is_gap(pair[1])
                    || b"[(".contains(&pair[0])
                    || *pair == b"\"\""
                    || is_table && csv::DELIMITERS.contains(&pair[0])
            })
            .count();
        let inner_values = values.saturating_sub(values_of_event * events);
        let lists = input.iter().filter(|byte| b"[(".contains(byte)).count();
        (2 * input.len() + for_event * events + FOR_VALUE * inner_values + FOR_LIST * lists) as u64
    }

    /// Reads a history that this crate wrote: in its real order, with times in nanoseconds, and the answers as the
    /// system gave them.
    pub fn read(self, input: &[u8], fail_meaning: FailMeaning) -> Result<History, Malformed> {
        let read = self.read_events(input, Some(TimeUnit::Nanoseconds))?;
        History::new(read.events, fail_meaning)
    }

    /// Reads a history that another program wrote, and rejects it if it is ambiguous. If `time_unit` or `order` is
    /// `None`, it is guessed.
    pub fn read_with(
        self,
        input: &[u8],
        fail_meaning: FailMeaning,
        time_unit: Option<TimeUnit>,
        order: Option<Order>,
    ) -> Result<Reading, Malformed> {
        let mut read = self.read_events(input, time_unit)?;
        conventions::check(&read.events)?;
        let (history, order_doubt) =
            order::put_in_order(read.events, self, order, fail_meaning, &mut read.notes)?;
        Ok(Reading {
            history,
            notes: read.notes,
            time_units: read.time_units,
            unclear_fields: read.unclear_fields,
            order_doubt,
        })
    }

    fn read_events(self, input: &[u8], time_unit: Option<TimeUnit>) -> Result<Events, Malformed> {
        let text = std::str::from_utf8(input).map_err(|error| {
            let valid = &input[..error.valid_up_to()];
            let line = 1 + valid.iter().filter(|&&byte| byte == b'\n').count() as u64;
            Malformed::new(line, "this is not UTF-8 text")
        })?;
        let mut recorded = match self {
            Format::Edn => edn::read(text),
            Format::JsonLines => json::read(text),
            Format::Csv => csv::read(text),
            Format::Etcd => etcd::read(text),
        }?;
        conventions::name_transactions(&mut recorded)?;
        let mut notes = Vec::new();
        if conventions::number_clients(&mut recorded) {
            notes.push("clients numbered".to_owned());
        }
        let time_units = times::set_times(&mut recorded, time_unit)?;
        if let Some(unit) = time_units.first()
            && *unit != TimeUnit::Nanoseconds
        {
            notes.push(format!("times in {unit}"));
        }
        unread::mark_refusals(&mut recorded);
        let unclear_fields = unread::find_unclear_fields(&recorded);
        let mut events: Vec<Event> = recorded
            .into_iter()
            .map(|recorded| recorded.event)
            .collect();
        if conventions::split_tuples(&mut events) {
            notes.push("keys from [key value] tuples".to_owned());
        }
        Ok(Events {
            events,
            notes,
            time_units,
            unclear_fields,
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, derive_more::From, thiserror::Error)]
#[from(&str)]
#[error("there is no format {0:?}; use one of {names}", names = Format::VARIANTS.iter().join(", "))]
pub struct UnknownFormat(String);
