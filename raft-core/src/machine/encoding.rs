//! Encodes commands, and makes sure that they can be read back.
//!
//! postcard writes neither the names nor the types of fields. So some types that serde accepts can be written, but
//! never read. Such a command would stop every node as soon as it is committed, and again at every start.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::skipped_fields::{SkippedField, find_skipped_field};
use crate::error::ProposeError;

/// Encodes `value` with postcard, and decodes it again as a check.
pub(crate) fn encode_readable<T: Serialize + DeserializeOwned>(
    value: &T,
) -> Result<Vec<u8>, ProposeError> {
    let bytes = postcard::to_allocvec(value).map_err(|error| {
        ProposeError::Encoding(match error {
            postcard::Error::SerializeSeqLengthUnknown => {
                "it has a list or map of unknown length, as `#[serde(flatten)]` makes".to_owned()
            }
            error => error.to_string(),
        })
    })?;
    let left_over = postcard::take_from_bytes::<T>(&bytes).map(|(_, rest)| rest.len());
    let cause = match (left_over, find_skipped_field(value)) {
        // The type's own `Deserialize` may expect that the last field is missing.
        (Ok(0), None | Some(SkippedField { is_last: true, .. })) => return Ok(bytes),
        // Decoding may even succeed, by taking the next field for the missing one.
        (_, Some(SkippedField { name, .. })) => format!(
            "`skip_serializing_if` leaves out the field `{name}`, and the encoding does not store field names"
        ),
        (Err(postcard::Error::WontImplement), None) => {
            "it has a type that needs a self-describing format, such as `serde_json::Value` or an enum with \
             `#[serde(untagged)]` or `#[serde(tag)]`; put JSON into a `String`"
                .to_owned()
        }
        (Err(error), None) => format!("its `Deserialize` rejects what its `Serialize` writes: {error}"),
        (Ok(bytes), None) => format!("its `Deserialize` leaves {bytes} of its bytes unread"),
    };
    Err(ProposeError::Unreadable(cause))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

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
        let bytes = postcard::to_allocvec(&pay(0, vec![1, 5])).unwrap();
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
