//! Reads and writes single values as JSON.

use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, Visitor};
use serde::ser::{Serialize, Serializer};
use serde_json::value::RawValue;

use crate::Value;

#[derive(Debug, thiserror::Error)]
#[error("invalid JSON: {0}")]
pub struct InvalidJson(pub(super) serde_json::Error);

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Value::Nil => serializer.serialize_unit(),
            Value::Bool(truth) => serializer.serialize_bool(*truth),
            Value::Integer(number) => serializer.serialize_i64(*number),
            // Numbers that JSON cannot express, such as ratios, become strings.
            Value::Decimal(number) => match RawValue::from_string(number.to_string()) {
                Ok(number) => number.serialize(serializer),
                Err(_) => serializer.serialize_str(number),
            },
            Value::Text(text) | Value::Keyword(text) => serializer.serialize_str(text),
            Value::List(items) => serializer.collect_seq(items.iter()),
            Value::Map(entries) => {
                let entries = entries.iter();
                serializer.collect_map(entries.map(|(key, value)| (key.to_plain_text(), value)))
            }
        }
    }
}

pub fn read_value(text: &str) -> Result<Value, InvalidJson> {
    serde_json::from_str(text).map_err(InvalidJson)
}

/// The limit protects the stack, because reading is recursive. Real histories nest only a few levels deep.
const MAX_DEPTH: usize = 64;

/// Numbers keep all their digits, and a repeated field is an error.
impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // Take the raw text, because parsing a number as a float would round it.
        let raw = <&'de RawValue>::deserialize(deserializer)?.get();
        let read = match raw.as_bytes().first() {
            Some(b'[' | b'{') if depth(raw) > MAX_DEPTH => {
                let problem = format!("values nest deeper than {MAX_DEPTH}");
                return Err(D::Error::custom(problem));
            }
            Some(b'[') => serde_json::from_str::<Vec<Value>>(raw).map(Value::list),
            Some(b'{') => serde_json::Deserializer::from_str(raw).deserialize_map(Object),
            Some(b'"') => serde_json::from_str::<String>(raw).map(|text| Value::text(&text)),
            Some(b't') => Ok(Value::Bool(true)),
            Some(b'f') => Ok(Value::Bool(false)),
            Some(b'n') => Ok(Value::Nil),
            _ => Ok(Value::number(raw).unwrap_or_else(|| Value::Decimal(raw.into()))),
        };
        // Remove the position from the message: it is relative to this value, not to the file.
        read.map_err(|error| {
            let error = error.to_string();
            let (words, _) = error.split_once(" at line ").unwrap_or((&error, ""));
            D::Error::custom(words)
        })
    }
}

/// The deepest nesting of arrays and objects in a JSON text.
fn depth(text: &str) -> usize {
    let (mut depth, mut deepest, mut in_string, mut is_escaped) = (0usize, 0, false, false);
    for byte in text.bytes() {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = in_string,
            b'"' => in_string = !in_string,
            _ if in_string => {}
            b'[' | b'{' => {
                depth += 1;
                deepest = deepest.max(depth);
            }
            b']' | b'}' => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    deepest
}

struct Object;

impl<'de> Visitor<'de> for Object {
    type Value = Value;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut map: Vec<(Value, Value)> = Vec::new();
        while let Some((name, value)) = entries.next_entry::<String, Value>()? {
            map.push((Value::text(&name), value));
        }
        let twice = |name| A::Error::custom(format!("the object has {name} twice"));
        Value::unique_map(map).map_err(twice)
    }
}
