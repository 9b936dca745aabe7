//! Fencing tokens, positions, and the decoding of whole numbers in requests.

use std::fmt;
use std::marker::PhantomData;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A fencing token: the number that a protected resource compares. A larger fencing token is newer.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct FencingToken(#[serde(deserialize_with = "whole_number")] pub u64);

impl FencingToken {
    /// The largest fencing token that is ever issued: 2^53 − 1. JSON parsers in every language read integers up to this
    /// number exactly.
    pub const MAX: Self = Self((1 << 53) - 1);
}

impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The place of a response or an event in the cluster's history: a Raft log index and a number within that entry. Every
/// response to a change and every event has its own position, and positions are totally ordered. Text formats write
/// `index.ordinal`. Binary formats hold the two numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct Position {
    /// Raft log index.
    pub index: u64,
    /// Number of the response or event within the entry.
    pub ordinal: u32,
}

/// A text that is not a position.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected a position as `index.ordinal`, for example `4711.0`")]
pub struct InvalidPosition;

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.index, self.ordinal)
    }
}

impl FromStr for Position {
    type Err = InvalidPosition;

    fn from_str(text: &str) -> Result<Self, InvalidPosition> {
        let all_digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
        let (index, ordinal) = text.split_once('.').ok_or(InvalidPosition)?;
        // `parse` alone would accept a leading `+`.
        if !all_digits(index) || !all_digits(ordinal) {
            return Err(InvalidPosition);
        }
        Ok(Self {
            index: index.parse().map_err(|_| InvalidPosition)?,
            ordinal: ordinal.parse().map_err(|_| InvalidPosition)?,
        })
    }
}

impl Serialize for Position {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            serializer.collect_str(self)
        } else {
            (self.index, self.ordinal).serialize(serializer)
        }
    }
}

impl<'de> Deserialize<'de> for Position {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            let text = <std::borrow::Cow<'de, str>>::deserialize(deserializer)?;
            return text.parse().map_err(serde::de::Error::custom);
        }
        let (index, ordinal) = Deserialize::deserialize(deserializer)?;
        Ok(Self { index, ordinal })
    }
}

/// A whole number. It may be written as `5000.0`, because some languages have only floating-point numbers.
struct WholeNumber<T>(T);

impl<'de, T: TryFrom<u64>> Deserialize<'de> for WholeNumber<T> {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor<T>(PhantomData<T>);

        impl<T: TryFrom<u64>> serde::de::Visitor<'_> for Visitor<T> {
            type Value = T;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "a whole number from 0 to 2^{}-1", 8 * size_of::<T>())
            }

            fn visit_u64<E: serde::de::Error>(self, number: u64) -> Result<T, E> {
                let out_of_range =
                    |_| E::invalid_value(serde::de::Unexpected::Unsigned(number), &self);
                T::try_from(number).map_err(out_of_range)
            }

            fn visit_f64<E: serde::de::Error>(self, number: f64) -> Result<T, E> {
                // A floating-point number above 2^53 may have been rounded from a different integer.
                let is_exact = number.fract() == 0.0 && (0.0..=MAX_EXACT).contains(&number);
                if is_exact {
                    self.visit_u64(number as u64)
                } else {
                    Err(E::invalid_value(
                        serde::de::Unexpected::Float(number),
                        &self,
                    ))
                }
            }
        }

        let visitor = Visitor(PhantomData);
        deserializer.deserialize_u64(visitor).map(Self)
    }
}

/// The largest integer up to which floating-point numbers are exact: [`FencingToken::MAX`].
const MAX_EXACT: f64 = FencingToken::MAX.0 as f64;

/// Decodes a whole number in a required field.
pub(crate) fn whole_number<'de, D: serde::Deserializer<'de>, T: TryFrom<u64>>(
    deserializer: D,
) -> Result<T, D::Error> {
    WholeNumber::deserialize(deserializer).map(|WholeNumber(number)| number)
}

/// Decodes a whole number in a field that may be absent or `null`.
pub(crate) fn optional<'de, D: serde::Deserializer<'de>, T: TryFrom<u64>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    let number = Option::deserialize(deserializer)?;
    Ok(number.map(|WholeNumber(number)| number))
}

/// Decodes a whole number in a field that counts as 0 if it is absent or `null`.
pub(crate) fn or_zero<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    optional(deserializer).map(Option::unwrap_or_default)
}

/// Decodes milliseconds in a field that may be absent, but must not be zero.
pub(crate) fn positive_ms<'de, D: serde::Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<u64>, D::Error> {
    match optional(deserializer)? {
        Some(0) => Err(serde::de::Error::invalid_value(
            serde::de::Unexpected::Unsigned(0),
            &"a positive number of milliseconds",
        )),
        other => Ok(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_ordered_by_index_then_ordinal() {
        let early: Position = "9.10".parse().unwrap();
        let late: Position = "10.2".parse().unwrap();
        assert!(early < late);
        assert_eq!(serde_json::to_string(&late).unwrap(), "\"10.2\"");
        assert_eq!(serde_json::from_str::<Position>("\"10.2\"").unwrap(), late);
    }

    #[test]
    fn position_rejects_other_texts() {
        for text in "|1|.|1.|.1|+1.0|1.-1|1.2.3|99999999999999999999.0|1.4294967296".split('|') {
            assert!(text.parse::<Position>().is_err(), "{text}");
        }
    }
}
