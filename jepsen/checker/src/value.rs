//! The values in histories: the data types that EDN and JSON have in common. Values can be sorted and hashed.

use std::fmt;
use std::sync::Arc;

use derive_more::From;
use itertools::Itertools;

/// A value in a history: an argument, a result, a key, an error.
///
/// `1` and `"1"` differ, `1` and `1.0` do not. Maps with the same entries are equal, in any order. Cloning is cheap.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, From)]
pub enum Value {
    #[default]
    Nil,
    Bool(bool),
    /// A whole number. A number that does not fit into an `i64` is read as [`Value::Decimal`].
    #[from]
    Integer(i64),
    /// Any other number, as exact text, because rounding could make two different values equal. [`Value::number`] gives
    /// equal numbers the same text.
    Decimal(Arc<str>),
    #[from(&str)]
    Text(Arc<str>),
    /// An EDN keyword or symbol, without the colon. In JSON it becomes a string.
    Keyword(Arc<str>),
    /// An EDN vector or list, a JSON array.
    List(Arc<[Value]>),
    /// An EDN map, a JSON object; sorted by key, no key twice.
    Map(Arc<[(Value, Value)]>),
}

impl Value {
    pub fn text(text: &str) -> Self {
        Value::Text(text.into())
    }

    pub fn keyword(name: &str) -> Self {
        Value::Keyword(name.into())
    }

    /// Parses a decimal number, or returns `None`. `1`, `1.0` and `10e-1` give the same value.
    pub fn number(text: &str) -> Option<Self> {
        if let Ok(number) = text.parse() {
            return Some(Value::Integer(number));
        }
        let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
        let sign = if text.starts_with('-') { "-" } else { "" };
        let (mantissa, exponent) = match unsigned.split_once(['e', 'E']) {
            Some((mantissa, exponent)) => (mantissa, exponent.parse::<i64>().ok()?),
            None => (unsigned, 0),
        };
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let digits = [whole, fraction].concat();
        if whole.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        let significant = digits.trim_end_matches('0');
        // Adjust `exponent` so that the number is `significant` times 10 to the power of `exponent`.
        let dropped = (digits.len() - significant.len()) as i64;
        let exponent = exponent
            .checked_sub(fraction.len() as i64)?
            .checked_add(dropped)?;
        let significant = significant.trim_start_matches('0');
        let count = significant.len() as i64;
        let zeros = |count: i64| "0".repeat(count as usize);
        let text = match exponent {
            _ if count == 0 => return Some(Value::Integer(0)),
            0..=MAX_ZEROS => format!("{sign}{significant}{}", zeros(exponent)),
            MIN_EXPONENT..0 if count > -exponent => {
                let (whole, fraction) = significant.split_at((count + exponent) as usize);
                format!("{sign}{whole}.{fraction}")
            }
            MIN_EXPONENT..0 => format!("{sign}0.{}{significant}", zeros(-exponent - count)),
            _ => format!("{sign}{significant}e{exponent}"),
        };
        Some(match text.parse() {
            Ok(number) => Value::Integer(number),
            Err(_) => Value::Decimal(text.into()),
        })
    }

    /// Converts a number, or a text that contains a number, to a `u64`; `None` if it is negative or not whole.
    pub fn as_count(&self) -> Option<u64> {
        match self {
            Value::Integer(number) => u64::try_from(*number).ok(),
            Value::Decimal(number) => number.parse().ok(),
            Value::Text(text) => Value::number(text.trim())?.as_count(),
            _ => None,
        }
    }

    /// Creates a map. If two entries have the same key, returns that key as the error.
    pub fn unique_map(mut entries: Vec<(Value, Value)>) -> Result<Self, Value> {
        entries.sort_by(|(one, _), (other, _)| one.cmp(other));
        let same = entries.windows(2).find(|pair| pair[0].0 == pair[1].0);
        match same {
            Some(pair) => Err(pair[0].0.clone()),
            None => Ok(Value::Map(entries.into())),
        }
    }

    pub fn list(items: impl IntoIterator<Item = Value>) -> Self {
        Value::List(items.into_iter().collect())
    }

    /// Creates a map. If several entries have the same key, the last entry wins.
    pub fn map(entries: impl IntoIterator<Item = (Value, Value)>) -> Self {
        let sorted: std::collections::BTreeMap<_, _> = entries.into_iter().collect();
        Value::Map(sorted.into_iter().collect())
    }

    pub fn is_nil(&self) -> bool {
        matches!(self, Value::Nil)
    }

    /// The number, if this value is a [`Value::Integer`].
    pub fn as_integer(&self) -> Option<i64> {
        match self {
            Value::Integer(number) => Some(*number),
            _ => None,
        }
    }

    /// The text of a string or a keyword: EDN often has `:held` where JSON has `"held"`.
    pub fn as_str(&self) -> Option<&str> {
        match self {
            Value::Text(text) | Value::Keyword(text) => Some(text),
            _ => None,
        }
    }

    /// The text of a string or a keyword, without quotes or colon. Any other value is formatted as EDN.
    pub fn to_plain_text(&self) -> String {
        self.as_str().map_or_else(|| self.to_string(), String::from)
    }

    pub fn as_list(&self) -> Option<&[Value]> {
        match self {
            Value::List(items) => Some(items),
            _ => None,
        }
    }

    /// The entries of a map; empty if this is not a map.
    pub(crate) fn entries(&self) -> &[(Value, Value)] {
        match self {
            Value::Map(entries) => entries,
            _ => &[],
        }
    }

    /// Looks up the keyword or string `name` in a map; `None` if it is missing or this is not a map.
    pub fn field(&self, name: &str) -> Option<&Value> {
        let (_, value) = self
            .entries()
            .iter()
            .find(|(key, _)| key.as_str() == Some(name))?;
        Some(value)
    }

    /// The names of a map's fields; empty if this is not a map.
    pub(crate) fn field_names(&self) -> impl Iterator<Item = &str> {
        self.entries().iter().filter_map(|(name, _)| name.as_str())
    }

    /// [`Value::field`] in any spelling: `was_held` also finds `was-held`, `wasHeld` and `:WAS_HELD`.
    pub(crate) fn field_in_any_spelling(&self, name: &str) -> Option<&Value> {
        self.field(name).or_else(|| {
            let same = |key: &Value| key.as_str().is_some_and(|key| is_same_name(key, name));
            let (_, value) = self.entries().iter().find(|(key, _)| same(key))?;
            Some(value)
        })
    }
}

/// Whether two names have the same letters and digits, ignoring case and all other characters.
pub(crate) fn is_same_name(one: &str, other: &str) -> bool {
    fn letters(name: &str) -> impl Iterator<Item = u8> {
        name.bytes()
            .filter(u8::is_ascii_alphanumeric)
            .map(|letter| letter.to_ascii_lowercase())
    }
    letters(one).eq(letters(other))
}

/// A number is written with an exponent if it ends in more than `MAX_ZEROS` zeros, or its exponent is too small.
const MAX_ZEROS: i64 = 40;
const MIN_EXPONENT: i64 = -40;

impl fmt::Display for Value {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Nil => out.write_str("nil"),
            Value::Bool(truth) => write!(out, "{truth}"),
            Value::Integer(number) => write!(out, "{number}"),
            Value::Decimal(number) => out.write_str(number),
            Value::Text(text) => write_edn_string(out, text),
            Value::Keyword(name) => write!(out, ":{name}"),
            Value::List(items) => write!(out, "[{}]", items.iter().format(" ")),
            Value::Map(entries) => {
                let entries = entries.iter().map(|(key, value)| format!("{key} {value}"));
                write!(out, "{{{}}}", entries.format(", "))
            }
        }
    }
}

/// Prints EDN, as [`Display`](fmt::Display) does.
impl fmt::Debug for Value {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{self}")
    }
}

fn write_edn_string(out: &mut fmt::Formatter<'_>, text: &str) -> fmt::Result {
    use fmt::Write;
    out.write_char('"')?;
    for character in text.chars() {
        match character {
            '"' => out.write_str("\\\"")?,
            '\\' => out.write_str("\\\\")?,
            '\n' => out.write_str("\\n")?,
            '\r' => out.write_str("\\r")?,
            '\t' => out.write_str("\\t")?,
            // Escape control characters, so that they do not reach the terminal.
            other if other.is_control() => write!(out, "\\u{:04x}", u32::from(other))?,
            other => out.write_char(other)?,
        }
    }
    out.write_char('"')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_are_equal_in_any_order() {
        let one = Value::map([("a".into(), 1.into()), ("b".into(), 2.into())]);
        let other = Value::map([("b".into(), 2.into()), ("a".into(), 1.into())]);
        assert_eq!(one, other);
        assert_eq!(one.field("b"), Some(&Value::Integer(2)));
        assert_eq!(one.field("c"), None);
    }

    #[test]
    fn number_rounds_nothing() {
        for (text, expected) in [
            ("1.0", "1"),
            ("10e-1", "1"),
            ("-0.0", "0"),
            ("1.50", "1.5"),
            ("0.0150", "0.015"),
            ("-1.5e3", "-1500"),
            ("1E3", "1000"),
            ("9223372036854775808", "9223372036854775808"),
            ("92233720368547758.08e2", "9223372036854775808"),
            ("9223372036854775809.0", "9223372036854775809"),
            ("1e300", "1e300"),
            ("10.0e299", "1e300"),
            ("1.25e-300", "125e-302"),
        ] {
            let number = Value::number(text).unwrap();
            assert_eq!(number.to_string(), expected, "{text}");
            assert_eq!(Value::number(expected), Some(number), "{text}");
        }
        for text in [
            "",
            ".",
            "1/2",
            "x",
            "1e",
            "--1",
            "1.2.3",
            "0x1",
            "1e99999999999999999999",
        ] {
            assert_eq!(Value::number(text), None, "{text}");
        }
        let counts = [Value::text("7.0"), 7.into(), Value::text("x"), (-7).into()]
            .map(|value| value.as_count());
        assert_eq!(counts, [Some(7), Some(7), None, None]);
    }
}
