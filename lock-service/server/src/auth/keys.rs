//! An issuer's public keys. Each key has one algorithm, so a token cannot choose how it is verified.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use itertools::Itertools;
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey};
use lock_api::check_key_is_public;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Value, json};

pub const SUPPORTED_KEYS: &str = "RSA with 2048 to 4096 bits, P-256, P-384 or Ed25519";
/// A node remembers this many withdrawn keys, or as many as the issuer has listed at one time.
const WITHDRAWN_KEYS: usize = 32;
/// RFC 7518 demands 2,048 bits. Larger keys than these would be slow to verify.
const RSA_BYTES: std::ops::RangeInclusive<usize> = 256..=512;
const P256_BYTES: usize = 32;
const P384_BYTES: usize = 48;
const ED25519_BYTES: usize = 32;
const MAX_KEY_ID_BYTES: usize = 256;

#[derive(Debug)]
pub struct Key {
    /// Only its id, algorithm and public numbers.
    jwk: Jwk,
    pub algorithm: Algorithm,
    pub decoding: DecodingKey,
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.jwk == other.jwk
    }
}

impl Eq for Key {}

impl Serialize for Key {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.jwk.serialize(serializer)
    }
}

impl Key {
    /// Reads a JSON Web Key. Fails unless it is a public key for signatures.
    fn read(json: &Value) -> anyhow::Result<Arc<Self>> {
        check_key_is_public(json)?;
        ensure!(json.is_object(), "it is not a JSON Web Key");
        // SPIFFE has its own word for keys that sign JWTs.
        ensure!(
            matches!(read_text(json, "use")?, None | Some("sig" | "jwt-svid")),
            "it is not meant for signatures: its `use` is neither `sig` nor `jwt-svid`"
        );
        let may_verify = |allowed: &Vec<Value>| allowed.iter().any(|it| it == "verify");
        ensure!(
            json["key_ops"].is_null() || json["key_ops"].as_array().is_some_and(may_verify),
            "it is not meant for signatures: its `key_ops` is not a list with `verify`"
        );
        let id = read_text(json, "kid")?;
        ensure!(
            id.map_or(0, str::len) <= MAX_KEY_ID_BYTES,
            "its `kid` is longer than {MAX_KEY_ID_BYTES} bytes"
        );
        let (mut jwk, usual) = read_public_numbers(json)?;
        let is_rsa = |algorithm: Algorithm| algorithm.family() == AlgorithmFamily::Rsa;
        let algorithm = read_text(json, "alg")?
            .map_or(Some(usual), |named| named.parse().ok())
            .filter(|named| *named == usual || (is_rsa(*named) && is_rsa(usual)))
            .context("its `alg` does not match its type")?;
        jwk.common.key_id = id.map(str::to_owned);
        jwk.common.key_algorithm = Some(algorithm.into());
        Ok(Arc::new(Self {
            decoding: DecodingKey::from_jwk(&jwk)?,
            jwk,
            algorithm,
        }))
    }

    /// Whether a token with this `kid` may have been signed with this key.
    pub fn fits(&self, id: Option<&str>) -> bool {
        let both = id.zip(self.jwk.common.key_id.as_deref());
        both.is_none_or(|(wanted, own)| wanted == own)
    }
}

/// Returns the key's type and numbers in the form of RFC 7518, and its algorithm in case it names none.
fn read_public_numbers(key: &Value) -> anyhow::Result<(Jwk, Algorithm)> {
    let encode = |bytes: Vec<u8>| URL_SAFE_NO_PAD.encode(bytes);
    let point = |curve: &str, length: usize| {
        let [x, y] = ["x", "y"].map(|name| {
            let number = read_number(key, name)?;
            ensure!(
                number.len() <= length,
                "its `{name}` is too long for {curve}"
            );
            Ok(encode([vec![0; length - number.len()], number].concat()))
        });
        anyhow::Ok(json!({"kty": "EC", "crv": curve, "x": x?, "y": y?}))
    };
    let (numbers, algorithm) = match (key["kty"].as_str(), key["crv"].as_str()) {
        (Some("RSA"), _) => {
            let (n, e) = (read_number(key, "n")?, read_number(key, "e")?);
            ensure!(
                RSA_BYTES.contains(&n.len()),
                "an RSA key must have 2048 to 4096 bits"
            );
            let numbers = json!({"kty": "RSA", "n": encode(n), "e": encode(e)});
            (numbers, Algorithm::RS256)
        }
        (Some("EC"), Some(curve @ "P-256")) => (point(curve, P256_BYTES)?, Algorithm::ES256),
        (Some("EC"), Some(curve @ "P-384")) => (point(curve, P384_BYTES)?, Algorithm::ES384),
        (Some("OKP"), Some(curve @ "Ed25519")) => {
            let x = read_bytes(key, "x")?;
            ensure!(
                x.len() == ED25519_BYTES,
                "its `x` must have {ED25519_BYTES} bytes"
            );
            let numbers = json!({"kty": "OKP", "crv": curve, "x": encode(x)});
            (numbers, Algorithm::EdDSA)
        }
        _ => bail!("it is not a key for {SUPPORTED_KEYS} (`kty`, `crv`)"),
    };
    Ok((Jwk::deserialize(numbers)?, algorithm))
}

/// Drops leading zeros, because some issuers add one for the sign, and others leave out those that belong there.
fn read_number(key: &Value, name: &str) -> anyhow::Result<Vec<u8>> {
    let bytes = read_bytes(key, name)?.into_iter();
    Ok(bytes.skip_while(|byte| *byte == 0).collect())
}

/// Reads base64url, but also padding, line breaks and standard base64.
fn read_bytes(key: &Value, name: &str) -> anyhow::Result<Vec<u8>> {
    let text = read_text(key, name)?.with_context(|| format!("its `{name}` is missing"))?;
    let text = text
        .replace('+', "-")
        .replace('/', "_")
        .replace(['\r', '\n'], "");
    let bytes = URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok();
    bytes.with_context(|| format!("its `{name}` is not base64"))
}

/// An empty field counts as absent.
fn read_text<'a>(key: &'a Value, name: &str) -> anyhow::Result<Option<&'a str>> {
    match &key[name] {
        Value::Null => Ok(None),
        Value::String(text) => Ok(Some(text.as_str()).filter(|text| !text.is_empty())),
        _ => bail!("its `{name}` is not a string"),
    }
}

/// The keys of one issuer. As JSON, this is a JSON Web Key Set.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct KeySet {
    pub keys: Vec<Arc<Key>>,
    /// Keys that the issuer no longer lists, the latest first. Their tokens count as expired.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub withdrawn: Vec<Arc<Key>>,
    /// Why the other keys of the issuer's list cannot be used, by their `kid`.
    #[serde(skip)]
    unusable: BTreeMap<Option<String>, String>,
}

impl KeySet {
    /// Reads an issuer's list. This never fails, because a key that the list lacks must end, whatever else is in it.
    pub fn of(listed: &[Value]) -> Self {
        let mut set = Self::default();
        for json in listed {
            match Key::read(json) {
                Ok(key) if set.keys.contains(&key) => {}
                Ok(key) => set.keys.push(key),
                Err(why) => {
                    let id = json["kid"].as_str().map(str::to_owned);
                    set.unusable.insert(id, why.to_string());
                }
            }
        }
        set
    }

    /// Fails with the causes if the list had no usable key.
    pub fn check_has_keys(&self) -> anyhow::Result<()> {
        if self.keys.is_empty() {
            ensure!(!self.unusable.is_empty(), "the list of keys is empty");
            bail!(
                "no key can be used: {}",
                self.unusable.values().unique().join("; ")
            );
        }
        Ok(())
    }

    pub fn why_unusable(&self, id: Option<&str>) -> Option<String> {
        self.unusable.get(&id.map(str::to_owned)).cloned()
    }

    /// Reads what a node has serialized.
    pub fn from_stored(text: &str) -> anyhow::Result<Self> {
        #[derive(Deserialize)]
        struct Stored {
            keys: Vec<Value>,
            #[serde(default)]
            withdrawn: Vec<Value>,
        }
        let stored: Stored = serde_json::from_str(text)?;
        let (listed, withdrawn) = (Self::of(&stored.keys), Self::of(&stored.withdrawn));
        for (kid, why) in listed.unusable.iter().chain(&withdrawn.unusable) {
            tracing::warn!(kid, "cannot use a stored key of an issuer: {why}");
        }
        Ok(Self {
            withdrawn: withdrawn.keys,
            ..listed
        })
    }

    pub fn all(&self) -> impl Iterator<Item = &Arc<Key>> {
        self.keys.iter().chain(&self.withdrawn)
    }

    /// Returns the keys of `new`. Our other keys become withdrawn.
    pub fn replaced_by(&self, new: Self) -> Self {
        let withdrawn = self.all().filter(|key| !new.keys.contains(key));
        let limit = WITHDRAWN_KEYS
            .max(self.keys.len())
            .max(self.withdrawn.len());
        Self {
            withdrawn: withdrawn.take(limit).cloned().collect(),
            ..new
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn rsa(bytes: usize, more: Value) -> Value {
        let mut key =
            json!({"kty": "RSA", "e": "AQAB", "n": URL_SAFE_NO_PAD.encode(vec![0xc5; bytes])});
        key.as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        key
    }

    #[test]
    fn key_has_one_algorithm_or_is_refused() {
        let x = URL_SAFE_NO_PAD.encode([1; 32]);
        let curve =
            |curve, alg: Value| json!({"kty": "EC", "crv": curve, "x": x, "y": x, "alg": alg});
        let cases = [
            (rsa(256, json!({})), "RS256"),
            (rsa(512, json!({"alg": "PS384", "use": "sig"})), "PS384"),
            (curve("P-256", Value::Null), "ES256"),
            (json!({"kty": "OKP", "crv": "Ed25519", "x": x}), "EdDSA"),
            (rsa(128, json!({})), "2048 to 4096 bits"),
            (rsa(256, json!({"alg": "HS256"})), "`alg` does not match"),
            (rsa(256, json!({"alg": "RSA-OAEP"})), "`alg` does not match"),
            (curve("P-256", json!("ES384")), "`alg` does not match"),
            (curve("P-521", Value::Null), "not a key for"),
            (
                json!({"kty": "OKP", "crv": "Ed25519", "x": "AQAB"}),
                "`x` must have 32 bytes",
            ),
            (rsa(256, json!({"use": "enc"})), "not meant for signatures"),
            (
                rsa(256, json!({"key_ops": ["encrypt"]})),
                "not meant for signatures",
            ),
            (rsa(256, json!({"d": "AQAB"})), "private or shared"),
            (json!({"kty": "oct", "k": x}), "private or shared"),
            (rsa(256, json!({"use": "x509-svid"})), "its `use`"),
            (rsa(256, json!({"key_ops": "encrypt"})), "its `key_ops`"),
            (rsa(256, json!({"n": null})), "`n` is missing"),
            (rsa(256, json!({"e": "A:AB"})), "`e` is not base64"),
            (rsa(256, json!({"e": 65537})), "`e` is not a string"),
            (json!("key"), "not a JSON Web Key"),
        ];
        for (key, expected) in cases {
            let read = Key::read(&key)
                .map_or_else(|why| why.to_string(), |key| format!("{:?}", key.algorithm));
            assert!(read.contains(expected), "{key}: {read}");
        }
    }

    #[test]
    fn coordinates_get_the_length_of_their_curve() {
        let read = |zeros: usize, digits: usize| {
            let x = URL_SAFE_NO_PAD.encode([vec![0; zeros], vec![7; digits]].concat());
            let key = Key::read(&json!({"kty": "EC", "crv": "P-256", "x": x, "y": x}));
            key.map(|key| key.decoding.try_get_as_bytes().unwrap()[1..33].to_vec())
        };
        for zeros in 0..3 {
            assert_eq!(read(zeros, 31).unwrap(), [vec![0], vec![7; 31]].concat());
        }
        assert!(read(0, 33).is_err());
    }

    #[test]
    fn key_set_remembers_withdrawn_keys_until_they_return() {
        let listed = |ids: &[&str]| {
            let keys: Vec<_> = ids.iter().map(|id| rsa(256, json!({"kid": id}))).collect();
            KeySet::of(&keys)
        };
        let rotated = listed(&["a", "b"]).replaced_by(listed(&["b", "c"]));
        assert_eq!(rotated.withdrawn, listed(&["a"]).keys);
        let stored = serde_json::to_string(&rotated).unwrap();
        assert_eq!(KeySet::from_stored(&stored).unwrap(), rotated);
        assert_eq!(
            rotated.replaced_by(listed(&["a"])).withdrawn,
            listed(&["b", "c"]).keys
        );
    }
}
