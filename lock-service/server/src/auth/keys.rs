//! An issuer's public keys. Each key has one algorithm, so a token cannot choose how it is verified.

use std::sync::Arc;

use anyhow::{Context, anyhow, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::jwk::{
    AlgorithmParameters, CommonParameters, EllipticCurve, Jwk, KeyOperations, PublicKeyUse,
};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey};
use lock_api::check_key_is_public;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;

/// How many keys an issuer can have at one time.
const MAX_KEYS: usize = 32;
/// RFC 7518 demands 2,048 bits. Larger keys than these would be slow to verify.
const RSA_BYTES: std::ops::RangeInclusive<usize> = 256..=512;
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
        let jwk = Jwk::deserialize(json).map_err(|_| anyhow!("it is not a JSON Web Key"))?;
        let common = &jwk.common;
        let may_verify = |allowed: &Vec<_>| allowed.contains(&KeyOperations::Verify);
        ensure!(
            matches!(common.public_key_use, None | Some(PublicKeyUse::Signature))
                && common.key_operations.as_ref().is_none_or(may_verify),
            "it is not meant for signatures"
        );
        ensure!(
            common.key_id.as_ref().map_or(0, String::len) <= MAX_KEY_ID_BYTES,
            "its `kid` is longer than {MAX_KEY_ID_BYTES} bytes"
        );
        let usual = usual_algorithm(&jwk.algorithm)?;
        let is_rsa = |algorithm: Algorithm| algorithm.family() == AlgorithmFamily::Rsa;
        let algorithm = common
            .key_algorithm
            .map_or(Some(usual), |named| named.try_into().ok())
            .filter(|named| *named == usual || (is_rsa(*named) && is_rsa(usual)))
            .context("its `alg` does not fit its type")?;
        let decoding =
            DecodingKey::from_jwk(&jwk).map_err(|_| anyhow!("its numbers are not base64url"))?;
        let common = CommonParameters {
            key_id: jwk.common.key_id,
            key_algorithm: Some(algorithm.into()),
            ..CommonParameters::default()
        };
        Ok(Arc::new(Self {
            jwk: Jwk { common, ..jwk },
            algorithm,
            decoding,
        }))
    }

    /// Whether a token with this `kid` may have been signed with this key.
    pub fn fits(&self, id: Option<&str>) -> bool {
        let both = id.zip(self.jwk.common.key_id.as_deref());
        both.is_none_or(|(wanted, own)| wanted == own)
    }
}

/// The algorithm of a key that names none.
fn usual_algorithm(key: &AlgorithmParameters) -> anyhow::Result<Algorithm> {
    let bytes = |number: &str| URL_SAFE_NO_PAD.decode(number).unwrap_or_default();
    Ok(match key {
        AlgorithmParameters::RSA(key) => {
            let length = bytes(&key.n).iter().skip_while(|byte| **byte == 0).count();
            ensure!(
                RSA_BYTES.contains(&length),
                "an RSA key must have 2048 to 4096 bits"
            );
            Algorithm::RS256
        }
        AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P256 => {
            Algorithm::ES256
        }
        AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P384 => {
            Algorithm::ES384
        }
        AlgorithmParameters::OctetKeyPair(key)
            if key.curve == EllipticCurve::Ed25519 && bytes(&key.x).len() == ED25519_BYTES =>
        {
            Algorithm::EdDSA
        }
        _ => bail!("it is not a key for RSA, P-256, P-384 or Ed25519"),
    })
}

/// The keys of one issuer. As JSON, this is a JSON Web Key Set.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct KeySet {
    pub keys: Vec<Arc<Key>>,
    /// Keys that the issuer no longer lists, the latest first. Their tokens count as expired.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub withdrawn: Vec<Arc<Key>>,
}

impl KeySet {
    /// Reads the usable keys of an issuer's list, which may also have keys for other purposes. Fails if there are none.
    pub fn of(listed: &[Value]) -> anyhow::Result<Self> {
        let (mut keys, mut last_error) = (Vec::new(), anyhow!("the list is empty"));
        for key in listed.iter().map(Key::read) {
            match key {
                Ok(key) if keys.contains(&key) => {}
                Ok(key) => keys.push(key),
                Err(error) => last_error = error,
            }
            ensure!(
                keys.len() <= MAX_KEYS,
                "there are more than {MAX_KEYS} keys"
            );
        }
        ensure!(!keys.is_empty(), "no key can be used: {last_error}");
        let withdrawn = Vec::new();
        Ok(Self { keys, withdrawn })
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
        Ok(Self {
            withdrawn: stored
                .withdrawn
                .iter()
                .map(Key::read)
                .collect::<Result<_, _>>()?,
            ..Self::of(&stored.keys)?
        })
    }

    pub fn all(&self) -> impl Iterator<Item = &Arc<Key>> {
        self.keys.iter().chain(&self.withdrawn)
    }

    /// Returns the keys of `new`. Our other keys become withdrawn.
    pub fn replaced_by(&self, new: Self) -> Self {
        let withdrawn = self.all().filter(|key| !new.keys.contains(key));
        Self {
            withdrawn: withdrawn.take(MAX_KEYS).cloned().collect(),
            keys: new.keys,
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
            (rsa(256, json!({"alg": "HS256"})), "`alg` does not fit"),
            (rsa(256, json!({"alg": "RSA-OAEP"})), "`alg` does not fit"),
            (curve("P-256", json!("ES384")), "`alg` does not fit"),
            (curve("P-521", Value::Null), "not a key for"),
            (
                json!({"kty": "OKP", "crv": "Ed25519", "x": "AQAB"}),
                "not a key for",
            ),
            (rsa(256, json!({"use": "enc"})), "not meant for signatures"),
            (
                rsa(256, json!({"key_ops": ["encrypt"]})),
                "not meant for signatures",
            ),
            (rsa(256, json!({"d": "AQAB"})), "private or shared"),
            (json!({"kty": "oct", "k": x}), "private or shared"),
            (json!("key"), "not a JSON Web Key"),
        ];
        for (key, expected) in cases {
            let read = Key::read(&key)
                .map_or_else(|why| why.to_string(), |key| format!("{:?}", key.algorithm));
            assert!(read.contains(expected), "{key}: {read}");
        }
    }

    #[test]
    fn key_set_remembers_withdrawn_keys_until_they_return() {
        let listed = |ids: &[&str]| {
            let keys: Vec<_> = ids.iter().map(|id| rsa(256, json!({"kid": id}))).collect();
            KeySet::of(&keys).unwrap()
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
