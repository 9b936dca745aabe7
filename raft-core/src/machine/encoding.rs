//! Encodes commands, and makes sure that they can be read back.
//!
//! postcard writes neither the names nor the types of fields. So some types that serde accepts can be written, but
//! never read. Such a command would stop every node as soon as it is committed, and again at every start.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::skipped_fields::{SkippedField, find_skipped_field};
use crate::error::ProposeError;
use crate::types::encoding_errors::{
    describe_decoding_error, describe_encoding_error, needs_self_description,
};

/// Encodes `value` with postcard, and decodes it again as a check. Sessions store the texts of its errors, so never
/// change them.
pub(crate) fn encode_readable<T: Serialize + DeserializeOwned>(
    value: &T,
) -> Result<Vec<u8>, ProposeError> {
    let bytes = postcard::to_vec(value)
        .map_err(|error| ProposeError::Encoding(describe_encoding_error(error).to_owned()))?;
    let left_over = postcard::take_from_bytes::<T>(&bytes).map(|(_, rest)| rest.len());
    let cause = match (left_over, find_skipped_field(value)) {
        // The type's own `Deserialize` may expect that the last field is missing.
        (Ok(0), None | Some(SkippedField { is_last: true, .. })) => return Ok(bytes),
        // Decoding may even succeed, by taking the next field for the missing one.
        (_, Some(SkippedField { name, .. })) => format!(
            "`skip_serializing_if` leaves out the field `{name}`, and the encoding does not store field names"
        ),
        (Err(error), None) if needs_self_description(&error) => {
            "it has a type that needs a self-describing format, such as `serde_json::Value` or an enum with \
             `#[serde(untagged)]` or `#[serde(tag)]`; put JSON into a `String`"
                .to_owned()
        }
        (Err(error), None) => format!("its `Deserialize` rejects what its `Serialize` writes: {}", describe_decoding_error(error)),
        (Ok(bytes), None) => format!("its `Deserialize` leaves {bytes} of its bytes unread"),
    };
    Err(ProposeError::Unreadable(cause))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::num::NonZeroU8;
    use std::time::{Duration, UNIX_EPOCH};

    use serde::Deserialize;
    use serde_json::json;

    use super::*;
    use crate::types::format::default_if_absent;

    fn refusal<T: Serialize + DeserializeOwned>(value: T) -> String {
        encode_readable(&value).unwrap_err().to_string()
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Skipping {
        Put {
            #[serde(skip_serializing_if = "Option::is_none")]
            ttl: Option<u8>,
            key: Vec<u8>,
        },
    }

    #[test]
    fn encode_readable_refuses_self_describing_types() {
        #[derive(Serialize, Deserialize)]
        #[serde(untagged)]
        enum Untagged {
            Number(u8),
        }
        #[derive(Serialize, Deserialize)]
        #[serde(tag = "type")]
        enum Tagged {
            Put { key: u8 },
        }
        for refusal in [
            refusal(json!({"a": 1})),
            refusal(vec![Some(json!(null))]),
            refusal(Untagged::Number(1)),
            refusal(Tagged::Put { key: 1 }),
        ] {
            assert!(refusal.contains("`serde_json::Value`"), "{refusal}");
        }
    }

    #[test]
    fn encode_readable_names_a_skipped_field() {
        let put = |ttl| Skipping::Put { ttl, key: vec![] };
        let refusal = refusal(BTreeMap::from([(1, put(None))]));
        assert!(refusal.contains("the field `ttl`"), "{refusal}");
        assert!(encode_readable(&put(Some(1))).is_ok());
    }

    #[test]
    fn encode_readable_refuses_what_reads_as_another_value() {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        struct Pay {
            #[serde(skip_serializing_if = "is_zero")]
            tip: u8,
            amounts: Vec<u8>,
        }
        fn is_zero(number: &u8) -> bool {
            *number == 0
        }
        let pay = |tip, amounts| Pay { tip, amounts };
        let bytes = postcard::to_vec(&pay(0, vec![1, 5])).unwrap();
        assert_eq!(postcard::from_bytes(&bytes), Ok(pay(2, vec![5])));
        assert!(refusal(pay(0, vec![1, 5])).contains("the field `tip`"));
    }

    #[test]
    fn encode_readable_accepts_an_optional_last_field() {
        #[derive(Serialize, Deserialize)]
        struct Extended {
            key: u8,
            #[serde(
                skip_serializing_if = "Option::is_none",
                deserialize_with = "default_if_absent"
            )]
            ttl: Option<u8>,
        }
        assert_eq!(
            encode_readable(&Extended { key: 7, ttl: None }),
            Ok(vec![7])
        );
    }

    #[test]
    fn encode_readable_refuses_fields_of_one_direction() {
        #[derive(Serialize, Deserialize)]
        #[expect(dead_code, reason = "nothing writes the first field")]
        struct NotWritten(#[serde(skip_serializing)] u8, u8);
        #[derive(Serialize, Deserialize)]
        struct NotRead(#[serde(skip_deserializing)] u8, u8);
        assert!(refusal(NotWritten(1, 2)).contains("rejects what"));
        assert!(refusal(NotRead(1, 2)).contains("leaves 1 of its bytes"));
    }

    /// The texts are those of 0.8.0.
    #[test]
    fn encode_readable_keeps_the_causes_that_sessions_store() {
        /// Writes these bytes, and reads a `T`.
        #[derive(Serialize, Deserialize)]
        struct Misread<const N: usize, T>(
            #[serde(
                skip_deserializing,
                default = "zeros",
                bound(serialize = "[u8; N]: Serialize")
            )]
            [u8; N],
            #[serde(skip_serializing)] T,
        );
        fn zeros<const N: usize>() -> [u8; N] {
            [0; N]
        }
        fn cause<T: Serialize + DeserializeOwned>(value: T) -> String {
            let Err(ProposeError::Encoding(cause) | ProposeError::Unreadable(cause)) =
                encode_readable(&value)
            else {
                panic!("it is accepted");
            };
            cause
        }
        for (cause, expected) in [
            (
                cause(Misread([], 0u8)),
                "Hit the end of buffer, expected more data",
            ),
            (
                cause(Misread([255; 3], 0u16)),
                "Found a varint that didn't terminate. Is the usize too big for this platform?",
            ),
            (
                cause(Misread([2], false)),
                "Found a bool that wasn't 0 or 1",
            ),
            (
                cause(Misread([2], Some(0u8))),
                "Found an Option discriminant that wasn't 0 or 1",
            ),
            (
                cause(Misread([1, 255], String::new())),
                "Tried to parse invalid utf-8",
            ),
            (
                cause(Misread([1, 255], 'a')),
                "Found an invalid unicode char",
            ),
            (
                cause(Misread([0], NonZeroU8::MIN)),
                "Serde Deserialization Error",
            ),
        ] {
            assert_eq!(
                cause,
                format!("its `Deserialize` rejects what its `Serialize` writes: {expected}")
            );
        }
        let before_1970 = UNIX_EPOCH - Duration::from_secs(1);
        assert_eq!(cause(before_1970), "Serde Serialization Error");
    }

    #[test]
    fn encode_readable_names_flatten() {
        #[derive(Serialize, Deserialize)]
        struct Flat {
            #[serde(flatten)]
            more: BTreeMap<String, u8>,
        }
        let more = BTreeMap::new();
        assert!(refusal(Flat { more }).contains("flatten"));
    }
}
