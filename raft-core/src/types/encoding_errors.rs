//! Describes the errors of postcard, whose own messages only name a variant, such as `Pop`.
//!
//! These texts are a stored format. A session keeps the reason why a response was lost, and members compare the
//! hashes of their snapshots. So every build must use the same words, whichever features its postcard has.

use std::convert::Infallible;

use postcard::{DecodeError, DeserializerError, SerializerError, UnexpectedEnd};

pub(crate) fn describe_encoding_error(
    error: SerializerError<Infallible, Infallible>,
) -> &'static str {
    match error {
        SerializerError::SeqLengthUnknown => {
            "it has a list or map of unknown length, as `#[serde(flatten)]` makes"
        }
        _ => "Serde Serialization Error",
    }
}

pub(crate) fn describe_decoding_error(
    error: DeserializerError<UnexpectedEnd, Infallible>,
) -> &'static str {
    match error {
        DeserializerError::Decode(DecodeError::Pop(_)) => {
            "Hit the end of buffer, expected more data"
        }
        DeserializerError::Decode(DecodeError::BadVarint) => {
            "Found a varint that didn't terminate. Is the usize too big for this platform?"
        }
        DeserializerError::Decode(DecodeError::BadBool) => "Found a bool that wasn't 0 or 1",
        DeserializerError::Decode(DecodeError::BadOption) => {
            "Found an Option discriminant that wasn't 0 or 1"
        }
        DeserializerError::Decode(DecodeError::BadUtf8) => "Tried to parse invalid utf-8",
        DeserializerError::Decode(DecodeError::BadChar) => "Found an invalid unicode char",
        error if needs_self_description(&error) => "the type needs a self-describing format",
        _ => "Serde Deserialization Error",
    }
}

/// Whether the type asks for the names or types of its fields, which postcard does not store.
pub(crate) fn needs_self_description(error: &DeserializerError<UnexpectedEnd, Infallible>) -> bool {
    matches!(
        error,
        DeserializerError::UnsupportedDeserAny
            | DeserializerError::UnsupportedDeserIdent
            | DeserializerError::UnsupportedDeserIgnoredAny
    )
}
