//! The secret of a lease, the id of a lease, the id of a cluster, and the hash of an access token. Only the secret
//! gives access to anything. The ids and the hash are public.

use std::fmt;
use std::str::FromStr;

use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};

use crate::text::from_text;

/// Why a hexadecimal text was refused. The error never quotes the text, which may be a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected {expected}: exactly {digits} lower-case hexadecimal digits")]
pub struct InvalidHex {
    expected: &'static str,
    digits: usize,
}

fn parse_hex<const N: usize>(text: &str, expected: &'static str) -> Result<[u8; N], InvalidHex> {
    let (mut bytes, digits) = ([0; N], 2 * N);
    if text.len() == digits && HEXLOWER.decode_mut(text.as_bytes(), &mut bytes).is_ok() {
        Ok(bytes)
    } else {
        Err(InvalidHex { expected, digits })
    }
}

/// Implements parsing and serde for an id: lower-case hexadecimal digits in text formats, bytes in binary formats.
macro_rules! hex_serde {
    ($name:ident, $bytes:literal) => {
        impl FromStr for $name {
            type Err = InvalidHex;
            fn from_str(text: &str) -> Result<Self, InvalidHex> {
                parse_hex(text, Self::EXPECTED).map(Self)
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                if serializer.is_human_readable() {
                    serializer.serialize_str(&HEXLOWER.encode(&self.0))
                } else {
                    self.0.serialize(serializer)
                }
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let digits = 2 * $bytes;
                let expected = format_args!(
                    "{}: exactly {digits} lower-case hexadecimal digits",
                    Self::EXPECTED
                );
                if deserializer.is_human_readable() {
                    from_text(deserializer, expected)
                } else {
                    <[u8; $bytes]>::deserialize(deserializer).map(Self)
                }
            }
        }
    };
}

/// The secret of a lease: 128 random bits. In JSON, it is 32 lower-case hexadecimal digits in the field `lease`. Anyone
/// who knows the secret can acquire and release locks with the lease, and can renew and revoke the lease. `Debug` hides
/// the secret, and there is no `Display`. To write it out, use [`LeaseSecret::reveal`].
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct LeaseSecret([u8; 16]);

impl LeaseSecret {
    const EXPECTED: &'static str = "a lease secret";

    /// Wraps 128 bits, which must come from a cryptographic source of randomness.
    pub fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// The public id of the lease: the first 16 bytes of SHA-256 over the secret's 16 bytes.
    pub fn id(&self) -> LeaseId {
        let digest = Sha256::digest(self.0);
        let mut bytes = [0; 16];
        bytes.copy_from_slice(&digest[..16]);
        LeaseId(bytes)
    }

    /// Returns the secret as the text that requests contain. Do not log this text.
    pub fn reveal(&self) -> String {
        HEXLOWER.encode(&self.0)
    }
}

impl fmt::Debug for LeaseSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LeaseSecret(redacted)")
    }
}

hex_serde!(LeaseSecret, 16);

macro_rules! public_id {
    ($(#[$doc:meta])* $name:ident, $bytes:literal, $expected:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub [u8; $bytes]);

        impl $name {
            const EXPECTED: &'static str = $expected;
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&HEXLOWER.encode(&self.0))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self)
            }
        }

        hex_serde!($name, $bytes);
    };
}

public_id! {
    /// The id of a lease: a truncated SHA-256 of its secret. The id grants no access, so it may appear in URLs,
    /// listings and logs. In JSON, it is 32 lower-case hexadecimal digits in the field `lease_id`.
    LeaseId, 16, "a lease id"
}

public_id! {
    /// The id of a cluster, chosen when it is bootstrapped.
    ClusterId, 16, "a cluster id"
}

public_id! {
    /// The SHA-256 of an access token. The cluster stores only this hash, and not the access token. In JSON, the hash
    /// is 64 lower-case hexadecimal digits in the field `sha256`.
    TokenHash, 32, "the SHA-256 of an access token"
}

impl TokenHash {
    /// Hashes an access token. `token` is the text that clients send.
    pub fn of(token: &str) -> Self {
        Self(Sha256::digest(token).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_is_the_truncated_sha_256_of_the_secret() {
        let secret: LeaseSecret = "00000000000000000000000000000000".parse().unwrap();
        // From `head -c 16 /dev/zero | sha256sum`.
        assert_eq!(secret.id().to_string(), "374708fff7719dd5979ec875d56cd228");
    }

    #[test]
    fn lease_secret_is_never_shown() {
        let text = "0123456789abcdef0123456789abcdef";
        let secret: LeaseSecret = text.parse().unwrap();
        assert_eq!(secret.reveal(), text);
        assert!(!format!("{secret:?}").contains("ab"));
        for text in ["", "ab", &"AB".repeat(16), &("ab".repeat(15) + "aX")] {
            let error = text.parse::<LeaseSecret>().unwrap_err().to_string();
            let json = serde_json::from_value::<LeaseSecret>(text.into());
            for error in [error, json.unwrap_err().to_string()] {
                let expected = "32 lower-case hexadecimal digits";
                assert!(error.contains(expected), "{error}");
                assert!(!error.to_lowercase().contains("abab"), "{error}");
            }
        }
    }

    #[test]
    fn token_hash_is_that_of_the_text() {
        // From `printf abc | sha256sum`.
        let text = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(text.parse(), Ok(TokenHash::of("abc")));
        let error = "ab".parse::<TokenHash>().unwrap_err().to_string();
        assert!(error.contains("exactly 64 lower-case"), "{error}");
    }
}
