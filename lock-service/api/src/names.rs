//! Lock names, owners, request ids, values and metadata, with their limits. Every value of these types is checked when
//! it is created. This includes values that are read from a request, a log or a snapshot.
//!
//! The limits here are fixed. The cluster's settings can set lower limits, which the lock model checks.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::Deserialize;
use serde::de::Error as _;

/// A text that breaks the rules of its type.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{found}, expected {expected}")]
pub struct InvalidText {
    expected: &'static str,
    found: String,
}

struct Rules {
    /// What a valid text is, in words.
    expected: &'static str,
    min_bytes: usize,
    max_bytes: usize,
    allows_controls: bool,
}

impl Rules {
    /// Creates rules that forbid control characters.
    const fn new(expected: &'static str, min_bytes: usize, max_bytes: usize) -> Self {
        Self {
            expected,
            min_bytes,
            max_bytes,
            allows_controls: false,
        }
    }

    fn check(&self, text: &str) -> Result<(), InvalidText> {
        let is_forbidden = |c: &char| !self.allows_controls && c.is_control();
        let found = if !(self.min_bytes..=self.max_bytes).contains(&text.len()) {
            match text.len() {
                0 => "empty text".to_owned(),
                bytes => format!("text of {bytes} bytes"),
            }
        } else if text.bytes().all(|byte| (b' '..=b'~').contains(&byte)) {
            // Most texts are printable ASCII, and this check is faster than decoding characters.
            return Ok(());
        } else if let Some(control) = text.chars().find(is_forbidden) {
            format!(
                "text with the control character U+{:04X}",
                u32::from(control)
            )
        } else {
            return Ok(());
        };
        let expected = self.expected;
        Err(InvalidText { expected, found })
    }
}

macro_rules! text_type {
    ($(#[$doc:meta])* $name:ident, $rules:expr) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(Arc<str>);

        impl $name {
            const RULES: Rules = $rules;

            /// The most bytes of UTF-8 that a value of this type can have.
            pub const MAX_BYTES: usize = Self::RULES.max_bytes;

            /// Checks and copies a text.
            pub fn new(text: impl AsRef<str>) -> Result<Self, InvalidText> {
                let text = text.as_ref();
                Self::RULES.check(text)?;
                Ok(Self(text.into()))
            }

            /// The text.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }

            /// The length in bytes of UTF-8.
            #[must_use]
            pub fn bytes(&self) -> usize {
                self.0.len()
            }
        }

        impl std::borrow::Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        text_impls!($name);
    };
}

/// Implements parsing, formatting and serde for a text type that has `new` and `as_str`.
macro_rules! text_impls {
    ($name:ident) => {
        impl std::str::FromStr for $name {
            type Err = InvalidText;

            fn from_str(text: &str) -> Result<Self, InvalidText> {
                Self::new(text)
            }
        }

        impl AsRef<str> for $name {
            fn as_ref(&self) -> &str {
                self.as_str()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.as_str())
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({:?})"), self.as_str())
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(self.as_str())
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                crate::text::from_text(deserializer, Self::RULES.expected)
            }
        }
    };
}

text_type! {
    /// The name of a lock: 1 to 512 bytes of UTF-8 without control characters. Cheap to clone. Names are compared and
    /// ordered by their bytes. So `é` as one character and `é` as `e` plus an accent are different names.
    LockName,
    Rules::new("a lock name of 1 to 512 bytes of UTF-8 without control characters", 1, 512)
}

text_type! {
    /// The human-readable name of a lease's owner: up to 1,024 bytes of UTF-8 without control characters. The default
    /// settings allow 256 bytes. Empty if the lease has no named owner. Cheap to clone.
    Owner,
    Rules::new("an owner of at most 1024 bytes of UTF-8 without control characters", 0, 1024)
}

impl Owner {
    /// This owner, or `None` if it is empty.
    #[must_use]
    pub fn named(&self) -> Option<Self> {
        (self.bytes() > 0).then(|| self.clone())
    }

    /// Decodes the owner in a request, and rejects an empty text. A request without an owner must omit the field.
    pub(crate) fn deserialize_named<'de, D: serde::Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<Self>, D::Error> {
        match Option::<Self>::deserialize(deserializer)? {
            Some(owner) if owner.bytes() == 0 => Err(D::Error::custom(
                "empty text, expected an owner of at least 1 byte",
            )),
            owner => Ok(owner),
        }
    }
}

impl Default for Owner {
    /// No named owner.
    fn default() -> Self {
        Self("".into())
    }
}

text_type! {
    /// The name of an access token: 1 to 1,024 bytes of UTF-8 without control characters. Quotas count leases, waiters
    /// and locks by this name. Cheap to clone.
    Principal,
    Rules::new("the name of an access token of 1 to 1024 bytes of UTF-8 without control characters", 1, 1024)
}

text_type! {
    /// The value that a holder attaches to its lock, such as the holder's address: up to 65,536 bytes of any UTF-8. The
    /// default settings allow 4 KiB. Cheap to clone.
    LockValue,
    Rules {
        expected: "a value of at most 65536 bytes of UTF-8",
        min_bytes: 0,
        max_bytes: 65_536,
        allows_controls: true,
    }
}

text_type! {
    /// The name of a run of a job, such as a date or a version: 1 to 128 bytes of UTF-8 without control characters.
    RunName,
    Rules::new("the name of a run of 1 to 128 bytes of UTF-8 without control characters", 1, 128)
}

text_type! {
    /// The name of a time zone, such as `Europe/Berlin`: 1 to 64 bytes of UTF-8 without control characters.
    TimeZoneName,
    Rules::new("the name of a time zone of 1 to 64 bytes of UTF-8 without control characters", 1, 64)
}

text_type! {
    /// A holder's result message: up to 512 bytes of any UTF-8.
    ResultMessage,
    Rules {
        expected: "a message of at most 512 bytes of UTF-8",
        min_bytes: 0,
        max_bytes: 512,
        allows_controls: true,
    }
}

impl ResultMessage {
    /// As much of the beginning of `text` as fits.
    #[must_use]
    pub fn shortened(text: &str) -> Self {
        Self(text[..text.floor_char_boundary(Self::MAX_BYTES)].into())
    }
}

/// The id of an acquire request, unique within its lease: 1 to 64 bytes of UTF-8 without control characters. A request
/// with the same id counts as a repeat of the first request.
///
/// The id is stored inline and not on the heap, because a lease remembers many request ids.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId {
    /// Padded with zero bytes. A request id never contains a zero byte.
    text: [u8; Self::MAX_BYTES],
    bytes: u8,
}

impl RequestId {
    const RULES: Rules = Rules::new(
        "a request id of 1 to 64 bytes of UTF-8 without control characters",
        1,
        Self::MAX_BYTES,
    );

    /// The most bytes of UTF-8 that a request id can have.
    pub const MAX_BYTES: usize = 64;

    /// The id `-`. It is used for grants whose request cannot be repeated.
    pub const NONE: Self = {
        let mut text = [0; Self::MAX_BYTES];
        text[0] = b'-';
        Self { text, bytes: 1 }
    };

    /// Checks and copies a text.
    pub fn new(text: impl AsRef<str>) -> Result<Self, InvalidText> {
        let text = text.as_ref();
        Self::RULES.check(text)?;
        let mut padded = [0; Self::MAX_BYTES];
        padded[..text.len()].copy_from_slice(text.as_bytes());
        // The rules have checked that the length is at most 64.
        let bytes = u8::try_from(text.len()).unwrap_or(u8::MAX);
        Ok(Self {
            text: padded,
            bytes,
        })
    }

    /// The text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        let text = self.text.get(..self.bytes()).unwrap_or_default();
        std::str::from_utf8(text).unwrap_or_default()
    }

    /// The length in bytes of UTF-8.
    #[must_use]
    pub fn bytes(&self) -> usize {
        usize::from(self.bytes)
    }

    /// Returns a hash that differs for most pairs of ids. It makes the search for an id among many ids fast.
    #[must_use]
    pub fn fingerprint(&self) -> u32 {
        let (words, _) = self.text.as_chunks();
        let mixed = words.iter().fold(0_u64, |mixed, word| {
            // The multiplier of Knuth's multiplicative hashing for 64 bits, 2^64 / golden ratio.
            (mixed.rotate_left(5) ^ u64::from_le_bytes(*word)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
        });
        u32::try_from(mixed >> 32).unwrap_or_default()
    }
}

text_impls!(RequestId);

/// Keys and values that the creator of a lease attaches to the lease, for people and tools. They have at most 65,536
/// bytes together, and the default settings allow 4 KiB. Keys are not empty and have no control characters. Cheap to
/// clone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Metadata(Option<Arc<BTreeMap<String, String>>>);

impl Metadata {
    const KEY_RULES: Rules = Rules::new(
        "a metadata key of 1 to 65536 bytes of UTF-8 without control characters",
        1,
        Self::MAX_BYTES,
    );

    /// The most bytes that keys and values can have together.
    pub const MAX_BYTES: usize = 65_536;

    /// Checks and wraps the entries.
    pub fn new(entries: BTreeMap<String, String>) -> Result<Self, InvalidText> {
        entries
            .keys()
            .try_for_each(|key| Self::KEY_RULES.check(key))?;
        let metadata = Self((!entries.is_empty()).then(|| Arc::new(entries)));
        let bytes = metadata.bytes();
        if bytes > Self::MAX_BYTES {
            return Err(InvalidText {
                expected: "metadata of at most 65536 bytes of UTF-8",
                found: format!("text of {bytes} bytes"),
            });
        }
        Ok(metadata)
    }

    /// Decodes the metadata in a request, where `null` means no entries.
    pub(crate) fn deserialize_optional<'de, D: serde::Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Self, D::Error> {
        Option::deserialize(deserializer).map(Option::unwrap_or_default)
    }

    /// Whether there are no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// The entries in key order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0
            .iter()
            .flat_map(|entries| entries.iter())
            .map(|(key, value)| (key.as_str(), value.as_str()))
    }

    /// The length of all keys and values in bytes of UTF-8.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.iter().fold(0, |sum, (key, value)| {
            sum.saturating_add(key.len()).saturating_add(value.len())
        })
    }
}

impl serde::Serialize for Metadata {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.0 {
            Some(entries) => entries.as_ref().serialize(serializer),
            None => BTreeMap::<String, String>::new().serialize(serializer),
        }
    }
}

impl<'de> serde::Deserialize<'de> for Metadata {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::new(BTreeMap::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_name_has_1_to_512_bytes() {
        for (characters, is_valid) in [(0, false), (1, true), (256, true), (257, false)] {
            let name = LockName::new("é".repeat(characters));
            assert_eq!(name.is_ok(), is_valid, "{name:?}");
        }
    }

    #[test]
    fn lock_name_is_not_normalized() {
        let [composed, decomposed] =
            ["caf\u{e9}", "cafe\u{301}"].map(|name| LockName::new(name).unwrap());
        assert_ne!(composed, decomposed);
        assert_eq!(decomposed.as_str(), "cafe\u{301}");
    }

    #[test]
    fn names_refuse_control_characters_by_code_point() {
        for text in ["a\nb", "\0", "\u{7f}", "\u{85}"] {
            let error = LockName::new(text).unwrap_err().to_string();
            assert!(error.contains("control character U+"), "{error}");
            assert!(RequestId::new(text).is_err());
            assert!(Owner::new(text).is_err());
            assert!(LockValue::new(text).is_ok());
        }
    }

    #[test]
    fn request_id_has_1_to_64_bytes() {
        let longest = "ü".repeat(32);
        let id = RequestId::new(&longest).unwrap();
        assert_eq!((id.as_str(), id.bytes()), (longest.as_str(), 64));
        assert_eq!(longest.parse(), Ok(id));
        assert!(RequestId::new("r".repeat(65)).is_err());
        assert!(RequestId::new("").is_err());
        assert!(RequestId::new("a").unwrap() < RequestId::new("ab").unwrap());
    }

    #[test]
    fn fingerprints_differ_for_most_pairs_of_ids() {
        let prints = (0..4_096).map(|n| RequestId::new(format!("r{n}")).unwrap().fingerprint());
        let distinct: std::collections::BTreeSet<u32> = prints.collect();
        assert!(distinct.len() > 4_000, "{}", distinct.len());
    }

    #[test]
    fn request_id_error_says_what_is_expected() {
        for text in ["\"\"", "7"] {
            let error = serde_json::from_str::<RequestId>(text).unwrap_err();
            let expected = "expected a request id of 1 to 64 bytes";
            assert!(error.to_string().contains(expected), "{error}");
        }
    }

    #[test]
    fn lock_name_is_checked_in_binary_formats() {
        for (text, is_valid) in [("a\nb", false), ("ab", true)] {
            let bytes = postcard::to_vec(text).unwrap();
            assert_eq!(postcard::from_bytes::<LockName>(&bytes).is_ok(), is_valid);
        }
    }

    #[test]
    fn metadata_counts_keys_and_values() {
        let one = |key: &str, value: &str| Metadata::new([(key.into(), value.into())].into());
        assert_eq!(one("host", "a").unwrap().bytes(), 5);
        assert!(one("", "a").is_err());
        assert!(one("a\n", "a").is_err());
        assert!(one("k", &"v".repeat(Metadata::MAX_BYTES)).is_err());
        let metadata = one("host", "a").unwrap();
        let text = serde_json::to_string(&metadata).unwrap();
        assert_eq!(text, r#"{"host":"a"}"#);
        assert_eq!(serde_json::from_str::<Metadata>(&text).unwrap(), metadata);
        let bytes = postcard::to_vec(&metadata).unwrap();
        assert_eq!(postcard::from_bytes::<Metadata>(&bytes).unwrap(), metadata);
    }
}
