//! How ids and hashes are serialized: as hexadecimal text for people, and as numbers in files and between peers.
//!
//! Earlier builds wrote ids to JSON as decimal numbers, and as decimal strings where an id was the key of a map. A
//! deserializer does not say whether a string is a key. So every string that looks like a decimal number is one, and
//! hexadecimal text that would look like one gets a leading zero. New node ids never need it.

use std::any::type_name;
use std::fmt::{self, Display};

use serde::de::{self, Deserializer, MapAccess, SeqAccess, Unexpected, Visitor};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::RawValue;

use super::{ClusterId, NodeId, StateHash};

/// Asks `serde_json` for the text of the next value. This is the only way to accept both a string and a number of 128
/// bits, which `serde_json` would otherwise round. Its own [`RawValue`] does the same, but fails inside a
/// flattened struct or a tagged enum.
const RAW_JSON: &str = "$serde_json::private::RawValue";
// Without its feature `raw_value`, `serde_json` would ignore the request. Then this line does not compile.
const _: Option<&RawValue> = None;

/// Whether `text` is a number as JSON writes it.
pub(super) fn is_decimal(text: &str) -> bool {
    !text.starts_with('0') && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn serialize_id<S: Serializer>(id: impl Display, out: S) -> Result<S::Ok, S::Error> {
    let text = id.to_string();
    let zero = if is_decimal(&text) { "0" } else { "" };
    out.collect_str(&format_args!("{zero}{text}"))
}

fn parse_hexadecimal(text: &str) -> Option<u128> {
    let has_only_digits = text.bytes().all(|byte| byte.is_ascii_hexdigit());
    u128::from_str_radix(text, 16)
        .ok()
        .filter(|_| has_only_digits)
}

/// Reads an id from text or from a number. The field says what is expected.
struct IdVisitor(&'static str);

impl<'de> Visitor<'de> for IdVisitor {
    type Value = u128;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }

    fn visit_u64<E>(self, id: u64) -> Result<u128, E> {
        Ok(id.into())
    }

    fn visit_u128<E>(self, id: u128) -> Result<u128, E> {
        Ok(id)
    }

    fn visit_i64<E: de::Error>(self, id: i64) -> Result<u128, E> {
        u128::try_from(id).map_err(|_| E::invalid_value(Unexpected::Signed(id), &self))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<u128, E> {
        let id = if is_decimal(text) {
            text.parse().ok()
        } else {
            parse_hexadecimal(text)
        };
        id.ok_or_else(|| E::invalid_value(Unexpected::Str(text), &self))
    }

    /// The answer to [`RAW_JSON`] if the value was parsed already.
    fn visit_newtype_struct<D: Deserializer<'de>>(self, input: D) -> Result<u128, D::Error> {
        input.deserialize_any(self)
    }

    /// The answer to [`RAW_JSON`], or a number if `serde_json` has the feature `arbitrary_precision`.
    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<u128, A::Error> {
        let entry = map.next_entry::<String, String>()?;
        let Some((_, json)) = entry.filter(|(key, _)| key.starts_with("$serde_json::")) else {
            return Err(de::Error::invalid_type(Unexpected::Map, &self));
        };
        match serde_json::from_str::<String>(&json) {
            Ok(text) => self.visit_str(&text),
            Err(_) => json
                .parse()
                .map_err(|_| de::Error::invalid_value(Unexpected::Other(&json), &self)),
        }
    }
}

impl Serialize for NodeId {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        if out.is_human_readable() {
            serialize_id(self, out)
        } else {
            self.0.serialize(out)
        }
    }
}

impl<'de> Deserialize<'de> for NodeId {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        const EXPECTED: &str = "a node id of at most 16 hexadecimal digits";
        if !input.is_human_readable() {
            return u64::deserialize(input).map(Self);
        }
        let id = input.deserialize_any(IdVisitor(EXPECTED))?;
        u64::try_from(id)
            .map(Self)
            .map_err(|_| de::Error::invalid_value(Unexpected::Other("a longer id"), &EXPECTED))
    }
}

impl Serialize for ClusterId {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        if out.is_human_readable() {
            serialize_id(self, out)
        } else {
            self.0.serialize(out)
        }
    }
}

impl<'de> Deserialize<'de> for ClusterId {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        let visitor = IdVisitor("a cluster id of at most 32 hexadecimal digits");
        let id = if !input.is_human_readable() {
            u128::deserialize(input)
        } else if type_name::<D::Error>() == type_name::<serde_json::Error>() {
            input.deserialize_newtype_struct(RAW_JSON, visitor)
        } else {
            input.deserialize_any(visitor)
        };
        id.map(Self)
    }
}

/// Reads a hash from text, or from the list of 16 bytes that earlier builds wrote.
struct HashVisitor;

impl<'de> Visitor<'de> for HashVisitor {
    type Value = [u8; 16];

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a hash of 32 hexadecimal digits")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<[u8; 16], E> {
        parse_hexadecimal(text)
            .filter(|_| text.len() == 32)
            .map(u128::to_be_bytes)
            .ok_or_else(|| E::invalid_value(Unexpected::Str(text), &self))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, bytes: A) -> Result<[u8; 16], A::Error> {
        Deserialize::deserialize(de::value::SeqAccessDeserializer::new(bytes))
    }
}

impl Serialize for StateHash {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        if out.is_human_readable() {
            out.collect_str(self)
        } else {
            self.0.serialize(out)
        }
    }
}

impl<'de> Deserialize<'de> for StateHash {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        if input.is_human_readable() {
            input.deserialize_any(HashVisitor).map(Self)
        } else {
            Deserialize::deserialize(input).map(Self)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fmt::Debug;

    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};
    use serde::de::DeserializeOwned;
    use serde_json::{from_str, from_value, json, to_string, to_value};

    use super::*;

    /// serde reads the content of such an enum into a buffer first.
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum Tagged<T> {
        One { value: T },
    }

    fn check_round_trip<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: T) {
        let text = to_string(&value).unwrap();
        assert_eq!(from_str::<T>(&text).unwrap(), value);
        let streamed: T = serde_json::from_reader(text.as_bytes()).unwrap();
        assert_eq!(streamed, value);
        assert_eq!(from_value::<T>(to_value(&value).unwrap()).unwrap(), value);
        let tagged = Tagged::One { value };
        let text = to_string(&tagged).unwrap();
        assert_eq!(from_str::<Tagged<T>>(&text).unwrap(), tagged);
    }

    /// Numbers of all lengths, and those whose decimal or hexadecimal text could be taken for the other.
    fn numbers() -> Vec<u128> {
        let mut random = SmallRng::seed_from_u64(1);
        let mut numbers = vec![
            0,
            10,
            0x10,
            123_456_789_012,
            0x1234_5678_9012,
            0x0123_4567_8901,
            0x1234_5678_9e12,
            0x1234_5678_9012_3456,
            u64::MAX.into(),
            10_u128.pow(31),
            0x1234_5678_9012_3456_7890_1234_5678_9012,
            u128::MAX,
        ];
        numbers.extend((0..2048).map(|count| random.random::<u128>() >> (count % 128)));
        numbers
    }

    #[test]
    fn serialize_writes_the_text_that_is_printed() {
        let (node, cluster, hash) = (NodeId(0xab), ClusterId(1 << 127 | 0xc), StateHash([1; 16]));
        for (value, text) in [
            (json!(node), node.to_string()),
            (json!(cluster), cluster.to_string()),
            (json!(hash), hash.to_string()),
        ] {
            assert_eq!(value, text);
        }
        let keys = json!(BTreeMap::from([(node, BTreeMap::from([(cluster, 1)]))]));
        assert_eq!(keys[node.to_string()][cluster.to_string()], 1);
    }

    #[test]
    fn serialize_marks_text_that_looks_decimal() {
        let node = NodeId(0x1234_5678_9012);
        assert_eq!(json!(node), "0123456789012");
        assert_eq!("0123456789012".parse(), Ok(node));
    }

    #[test]
    fn random_ids_serialize_as_they_print() {
        // One in 300 ids would need the leading zero.
        for _ in 0..20_000 {
            let node = NodeId::random();
            assert_eq!(json!(node), node.to_string());
        }
    }

    #[test]
    fn deserialize_reads_what_serialize_writes() {
        for number in numbers() {
            let (node, cluster) = (NodeId(number as u64), ClusterId(number));
            check_round_trip((node, cluster, StateHash(number.to_be_bytes())));
            check_round_trip(BTreeMap::from([(node, BTreeMap::from([(cluster, ())]))]));
        }
    }

    /// Earlier builds serialized an id like its number, and a hash like its bytes.
    #[test]
    fn deserialize_reads_json_of_earlier_builds() {
        for number in numbers() {
            let (short, bytes) = (number as u64, number.to_be_bytes());
            let (node, cluster) = (NodeId(short), ClusterId(number));
            let values = to_string(&(short, number, bytes)).unwrap();
            let expected = (node, cluster, StateHash(bytes));
            assert_eq!(from_str(&values).ok(), Some(expected), "{values}");
            let keys = json!(BTreeMap::from([(short, BTreeMap::from([(number, 1)]))]));
            let expected = Some(BTreeMap::from([(node, BTreeMap::from([(cluster, 1)]))]));
            assert_eq!(from_str(&keys.to_string()).ok(), expected, "{keys}");
            assert_eq!(from_value(keys).ok(), expected);
        }
    }

    #[test]
    fn postcard_bytes_are_those_of_the_numbers() {
        for number in numbers() {
            let plain = (number as u64, number, number.to_be_bytes());
            let ids = (NodeId(plain.0), ClusterId(plain.1), StateHash(plain.2));
            let bytes = postcard::to_vec(&plain).unwrap();
            assert_eq!(postcard::to_vec(&ids).unwrap(), bytes);
            assert_eq!(postcard::from_bytes(&bytes), Ok(ids));
        }
    }

    #[test]
    fn deserialize_refuses_what_is_no_id() {
        let too_long = format!("\"{}\"", "f".repeat(33));
        let too_large = "9".repeat(40);
        let wrong = [r#""""#, r#""n1""#, r#""+a""#, "-1", "1.5", "null", "{}"];
        for json in wrong.into_iter().chain([&*too_long, &*too_large]) {
            for (error, expected) in [
                (from_str::<NodeId>(json).unwrap_err(), "a node id"),
                (from_str::<ClusterId>(json).unwrap_err(), "a cluster id"),
                (from_str::<StateHash>(json).unwrap_err(), "a hash"),
            ] {
                assert!(error.to_string().contains(expected), "{json}: {error}");
            }
        }
        assert!(from_str::<NodeId>(r#""1ffffffffffffffff""#).is_err());
    }
}
