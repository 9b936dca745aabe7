//! Represents the values of a script, and converts them from and to replies.

use super::super::protocol::Reply;
use crate::settings::setting_values::MAX_EXACT;

#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    Nil,
    Bool(bool),
    Number(f64),
    Text(Vec<u8>),
    List(Vec<Value>),
    /// A table with the field `ok`.
    Status(String),
    /// A table with the field `err`.
    Error(String),
}

impl Value {
    /// Everything but `nil` and `false` is true.
    pub fn is_true(&self) -> bool {
        !matches!(self, Self::Nil | Self::Bool(false))
    }

    /// Returns the value as a number. A text that contains a number is converted.
    pub fn number(&self) -> Option<f64> {
        match self {
            Self::Number(number) => Some(*number),
            Self::Text(text) => super::number(std::str::from_utf8(text).ok()?.trim()),
            _ => None,
        }
    }

    /// Returns the value as text. A whole number up to `MAX_EXACT` keeps all its digits. Any other number is shortened
    /// to 14 digits, as in Lua.
    pub fn text(&self) -> Option<Vec<u8>> {
        match self {
            Self::Number(number) => Some(format_like_lua(*number).into_bytes()),
            value => value.argument(),
        }
    }

    /// Returns the value as an argument of a Redis command. A number keeps all its digits.
    pub fn argument(&self) -> Option<Vec<u8>> {
        match self {
            Self::Text(text) => Some(text.clone()),
            // `to_string` writes whole numbers without a decimal point.
            Self::Number(number) => Some(number.to_string().into_bytes()),
            _ => None,
        }
    }

    pub fn kind(&self) -> &'static str {
        match self {
            Self::Nil => "nil",
            Self::Bool(_) => "boolean",
            Self::Number(_) => "number",
            Self::Text(_) => "string",
            Self::List(_) | Self::Status(_) | Self::Error(_) => "table",
        }
    }
}

/// Formats a number like `%.14g` in C. But whole numbers keep all their digits, because a fencing token can have 16
/// digits.
fn format_like_lua(number: f64) -> String {
    const DIGITS: i32 = 14;
    if number.is_nan() {
        return "nan".to_owned();
    }
    if number.is_infinite() || (number.fract() == 0.0 && number.abs() <= MAX_EXACT) {
        return number.to_string();
    }
    let scientific = format!("{number:.13e}");
    let (digits, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let trim = |text: &str| match text.split_once('.') {
        Some(_) => text.trim_end_matches('0').trim_end_matches('.').to_owned(),
        None => text.to_owned(),
    };
    if (-4..DIGITS).contains(&exponent) {
        let decimals = usize::try_from(DIGITS - 1 - exponent).unwrap_or(0);
        trim(&format!("{number:.decimals$}"))
    } else {
        let sign = if exponent < 0 { '-' } else { '+' };
        format!("{}e{sign}{:02}", trim(digits), exponent.abs())
    }
}

impl From<Reply> for Value {
    fn from(reply: Reply) -> Self {
        match reply {
            Reply::Nil | Reply::NilArray => Self::Bool(false),
            #[expect(
                clippy::cast_precision_loss,
                reason = "fencing tokens and times are below 2^53"
            )]
            Reply::Integer(number) => Self::Number(number as f64),
            Reply::Bulk(bytes) => Self::Text(bytes),
            Reply::Status(status) => Self::Status(status),
            Reply::Error(error) => Self::Error(error),
            Reply::Array(items) | Reply::Push(items) | Reply::Batch(items) => {
                Self::List(items.into_iter().map(Self::from).collect())
            }
            Reply::Map(pairs) => Self::List(
                pairs
                    .into_iter()
                    .flat_map(|(key, value)| [Self::Text(key.into()), value.into()])
                    .collect(),
            ),
        }
    }
}

impl From<Value> for Reply {
    fn from(value: Value) -> Self {
        match value {
            Value::Nil | Value::Bool(false) => Self::Nil,
            Value::Bool(true) => Self::Integer(1),
            #[expect(clippy::cast_possible_truncation, reason = "as Redis does")]
            Value::Number(number) => Self::Integer(number as i64),
            Value::Text(text) => Self::Bulk(text),
            Value::List(items) => {
                let items = items.into_iter().take_while(|item| *item != Value::Nil);
                Self::Array(items.map(Self::from).collect())
            }
            Value::Status(status) => Self::Status(status),
            Value::Error(error) => Self::Error(error),
        }
    }
}
