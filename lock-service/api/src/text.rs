//! Helpers for types that are strings in JSON. Some of these types are *open enums*: later versions can add values. An
//! open enum keeps an unknown value as text, so that old clients can read the responses of new servers.

use std::fmt::{self, Display};
use std::marker::PhantomData;
use std::str::FromStr;

/// Defines an enum of unit variants with fixed wire names, plus `Other(String)` for unknown names.
macro_rules! open_enum {
    (
        $(#[$meta:meta])*
        pub enum $name:ident {
            $( $(#[$variant_meta:meta])* $variant:ident = $wire:literal, )+
        }
    ) => {
        $(#[$meta])*
        #[derive(Debug, Clone, PartialEq, Eq, Hash)]
        #[non_exhaustive]
        pub enum $name {
            $( $(#[$variant_meta])* $variant, )+
            /// A value that this version does not know. This version never sends it.
            Other(String),
        }

        impl $name {
            /// All values that this version knows.
            pub const ALL: &'static [$name] = &[$( $name::$variant ),+];

            /// The value's text on the wire.
            pub fn as_str(&self) -> &str {
                match self {
                    $( $name::$variant => $wire, )+
                    $name::Other(text) => text,
                }
            }
        }

        impl From<&str> for $name {
            fn from(text: &str) -> Self {
                match text {
                    $( $wire => $name::$variant, )+
                    other => $name::Other(other.to_owned()),
                }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.as_str())
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(self.as_str())
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = <std::borrow::Cow<'de, str>>::deserialize(deserializer)?;
                Ok(Self::from(text.as_ref()))
            }
        }
    };
}

pub(crate) use open_enum;

/// Parses a JSON string. If the value is not a string, the error message says that `expected` was expected.
pub(crate) fn from_text<'de, T, D>(deserializer: D, expected: impl Display) -> Result<T, D::Error>
where
    T: FromStr<Err: Display>,
    D: serde::Deserializer<'de>,
{
    struct Visitor<T, E>(E, PhantomData<T>);

    impl<T: FromStr<Err: Display>, E: Display> serde::de::Visitor<'_> for Visitor<T, E> {
        type Value = T;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            self.0.fmt(f)
        }

        fn visit_str<Error: serde::de::Error>(self, text: &str) -> Result<T, Error> {
            text.parse().map_err(Error::custom)
        }
    }

    deserializer.deserialize_str(Visitor(expected, PhantomData))
}
