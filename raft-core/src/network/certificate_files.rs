//! Reads the certificates and private keys of nodes, in PEM or DER.
//!
//! Error messages never quote a file, because the file could contain a private key.

use std::io::Read;
use std::path::Path;

use raft_core_shared::certificates::{self, private_key};
use raft_core_shared::input_file::InputFile;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls::{Error, InconsistentKeys};

const MAX_BYTES: u64 = 1 << 20;
const P_521_OID: [u8; 7] = [0x06, 0x05, 0x2b, 0x81, 0x04, 0x00, 0x23];

/// Reads a file of at most 1 MiB. Blocking. `what` is the name of the file in error messages.
pub fn read_certificate_file(what: &str, path: &Path) -> Result<Vec<u8>, String> {
    let mut content = Vec::new();
    InputFile::open(path)
        .and_then(|file| file.take(MAX_BYTES + 1).read_to_end(&mut content))
        .map_err(|error| format!("{what} cannot be read: {error}"))?;
    if content.len() as u64 > MAX_BYTES {
        Err(format!("{what} is longer than 1 MiB"))
    } else {
        Ok(content)
    }
}

/// Finds the certificates in a file's content. Fails if there is no certificate, or if a certificate is damaged.
pub fn certificates(what: &str, content: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    certificates::certificates(content).map_err(|error| format!("{what} {error}"))
}

/// Finds the certificates and the private key in two files. Each argument is a file's name for error messages, and its
/// content. The certificate that belongs to the key is returned first. Fails if no certificate belongs to the key.
pub fn certificates_with_key(
    (certificate, chain): (&str, &[u8]),
    (key, private): (&str, &[u8]),
) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), String> {
    let mut chain = certificates(certificate, chain)?;
    let private = private_key(private).map_err(|error| format!("{key} {error}"))?;
    let signing = raft_core_shared::certificates::crypto_provider()
        .key_provider
        .load_private_key(private.clone_key())
        .map_err(|_| {
            let mut parts = private.secret_der().windows(P_521_OID.len());
            let why = if parts.any(|part| part == P_521_OID) {
                "is for the curve P-521, which is not supported; use P-256 or P-384"
            } else {
                "is of a kind that is not supported; use ECDSA with P-256 or P-384, Ed25519, or RSA with 2048 to 8192 bits"
            };
            format!("{key} {why}")
        })?;
    let belongs = |certificate: &CertificateDer<'static>| {
        let pair = CertifiedKey::new(vec![certificate.clone()], signing.clone());
        matches!(
            pair.keys_match(),
            Ok(()) | Err(Error::InconsistentKeys(InconsistentKeys::Unknown))
        )
    };
    let Some(own) = chain.iter().position(belongs) else {
        return Err(format!("{key} does not belong to {certificate}"));
    };
    chain[..=own].rotate_right(1);
    Ok((chain, private))
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::pem::PemObject;

    use super::super::tests::Authority;
    use super::*;

    /// Returns three PEM texts: a CA, a certificate that the CA has issued, and the key of that certificate.
    fn issue() -> (String, String, String) {
        let ca = Authority::new("ca");
        let (own, key) = ca.issue("localhost", |_| {});
        (ca.certificate, own, key)
    }

    fn read(chain: &[u8], key: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
        certificates_with_key(("the certificate", chain), ("the key", key)).map(|(chain, _)| chain)
    }

    #[test]
    fn certificates_with_key_accepts_any_order() {
        let (ca, own, key) = issue();
        let expected = read(own.as_bytes(), key.as_bytes()).unwrap();
        // `tests/support/inputs/ca-files.json` has more ways to save PEM.
        let [saved, saved_key] =
            [&own, &key].map(|text| format!("\u{feff}{}", text.replace('\n', "\r\n")));
        let found = read(saved.as_bytes(), saved_key.as_bytes());
        assert_eq!(found.as_ref(), Ok(&expected));
        let commented: String = issue()
            .2
            .lines()
            .map(|line| format!("# {line}\n"))
            .collect();
        let with_old_key = format!("BEGIN of the keys\n{commented}{key}");
        let found = read(own.as_bytes(), with_old_key.as_bytes());
        assert_eq!(found.as_ref(), Ok(&expected), "an old key in a comment");
        let der_key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
        let der = read(&expected[0], der_key.secret_der());
        assert_eq!(der.as_ref(), Ok(&expected), "DER");
        // The CA first, and everything in one file.
        let all = [&*ca, &key, &own].concat();
        let chain = read(all.as_bytes(), all.as_bytes()).unwrap();
        let authority = certificates("", ca.as_bytes()).unwrap();
        assert_eq!(chain, [expected, authority].concat());
    }

    #[test]
    fn certificates_with_key_reveals_no_key_in_errors() {
        let (_, own, key) = issue();
        let (_, _, other_key) = issue();
        let secret = key.lines().nth(1).unwrap();
        let cut = key.split_once("-----END").unwrap().0;
        let p_521 = "-----BEGIN PRIVATE KEY-----\n\
            MIHuAgEAMBAGByqGSM49AgEGBSuBBAAjBIHWMIHTAgEBBEIBxjvBdkUv0sPkxPXF\n\
            -----END PRIVATE KEY-----\n";
        let encrypted = format!(
            "-----BEGIN ENCRYPTED PRIVATE KEY-----\n{secret}\n-----END ENCRYPTED PRIVATE KEY-----"
        );
        let as_certificate = |key: &str| key.replace("PRIVATE KEY", "CERTIFICATE");
        let no_base64 = as_certificate(&key).replace(secret, "%%");
        let no_begin = key.replace("BEGIN PRIVATE KEY-----", "BEGIN ");
        let no_key = "the key holds no PEM private key";
        let no_certificate = "the certificate holds no PEM certificate";
        let (own, key) = (own.as_str(), key.as_str());
        for (chain, key, expected) in [
            (
                own,
                &*other_key,
                "the key does not belong to the certificate",
            ),
            (own, cut, no_key),
            (own, &no_begin, no_key),
            (own, &format!("  {key}"), "without indentation"),
            (own, own, no_key),
            (own, &encrypted, "the key is encrypted"),
            (own, p_521, "the curve P-521"),
            (key, key, no_certificate),
            ("", key, no_certificate),
            (&no_base64, key, "the certificate is corrupt"),
            (&as_certificate(cut), key, "the certificate is corrupt"),
        ] {
            let error = read(chain.as_bytes(), key.as_bytes()).unwrap_err();
            assert!(error.contains(expected), "expected `{expected}`: {error}");
            assert!(!error.contains(secret) && !error.contains("[45"), "{error}");
        }
    }
}
