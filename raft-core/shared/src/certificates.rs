//! Certificates and private keys in PEM or DER. No error quotes the file, which could be secret.

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::ParsedCertificate;

const BEGIN_CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----";

/// Why a file has no usable certificates or key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidPem {
    /// The file has zero bytes, but is not what was wanted in DER.
    #[error(
        "is neither PEM nor DER. If it is text in UTF-16, save it as UTF-8. If it is PKCS#12 (.p12 or .pfx), convert it with \
         `openssl pkcs12 -nodes`"
    )]
    Binary,
    /// The file is in the format PKCS#7.
    #[error("is PKCS#7 and not PEM; convert it with `openssl pkcs7 -print_certs`")]
    Pkcs7,
    /// The parser would skip the certificate that begins in this line.
    #[error(
        "is not valid PEM: line {0} must be {BEGIN_CERTIFICATE} alone, without indentation, quotes or a byte-order mark"
    )]
    Marker(usize),
    /// The file is text without a certificate.
    #[error("holds no PEM certificate")]
    NoCertificate,
    /// At least one certificate cannot be read.
    #[error("is corrupt: a part of it is not PEM, or is truncated")]
    Damaged,
    /// The key needs a password.
    #[error(
        "is encrypted; decrypt it with `openssl pkey -in OLD -out NEW`, and let only its user read it"
    )]
    Encrypted,
    /// The file is text without a key that can be read.
    #[error(
        "holds no PEM private key. Its BEGIN and END markers must each be alone in a line, without indentation or quotes"
    )]
    NoKey,
}

/// Reads the certificates in a file's content: any number in PEM, or one certificate in DER.
///
/// # Errors
/// Fails if there is no certificate, or if one of them cannot be read.
pub fn certificates(content: &[u8]) -> Result<Vec<CertificateDer<'static>>, InvalidPem> {
    let der = CertificateDer::from(content);
    if ParsedCertificate::try_from(&der).is_ok() {
        return Ok(vec![der.into_owned()]);
    }
    let text = pem_text(content)?;
    let expected = count_certificates(&text)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    match found {
        _ if expected == 0 && text.contains("BEGIN PKCS7") => Err(InvalidPem::Pkcs7),
        _ if expected == 0 => Err(InvalidPem::NoCertificate),
        Ok(found) if found.len() == expected && !has_lost_begin(&text) => Ok(found),
        _ => Err(InvalidPem::Damaged),
    }
}

/// Reads the first private key in a file's content, in PEM or DER.
///
/// # Errors
/// Fails if there is none, or if it is encrypted.
pub fn private_key(content: &[u8]) -> Result<PrivateKeyDer<'static>, InvalidPem> {
    if let Ok(key) = PrivateKeyDer::try_from(content) {
        return Ok(key.clone_key());
    }
    let text = pem_text(content)?;
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|_| {
        if text.contains("ENCRYPTED") {
            InvalidPem::Encrypted
        } else {
            InvalidPem::NoKey
        }
    })
}

/// Comments may be in any 8-bit encoding. The parser takes no tab at the end of a marker.
fn pem_text(content: &[u8]) -> Result<String, InvalidPem> {
    if content.contains(&0) {
        return Err(InvalidPem::Binary);
    }
    let text = String::from_utf8_lossy(content);
    let lines = text.trim_start_matches('\u{feff}').lines();
    Ok(Vec::from_iter(lines.map(str::trim_end)).join("\n"))
}

/// Counts the certificates that a person sees in the text. The parser silently skips one whose marker does not begin its
/// line, which would turn a bundle of two CAs into one.
fn count_certificates(text: &str) -> Result<usize, InvalidPem> {
    let is_marker = |line: &&str| {
        let is_comment = |sign| line.trim_start().starts_with(sign);
        // Word processors turn hyphens into dashes.
        let ends = ["CERTIFICATE-", "CERTIFICATE\u{2013}", "CERTIFICATE\u{2014}"];
        line.contains("BEGIN ")
            && ends.iter().any(|end| line.contains(end))
            && !["#", ";", "//"].into_iter().any(is_comment)
    };
    let mut count = 0;
    for (number, line) in (1..).zip(text.lines()) {
        for marker in line.split('\r').filter(is_marker) {
            if marker.trim_end() != BEGIN_CERTIFICATE {
                return Err(InvalidPem::Marker(number));
            }
            count += 1;
        }
    }
    Ok(count)
}

/// Whether a certificate ends that has no intact first marker. A certificate that is commented out has both.
fn has_lost_begin(text: &str) -> bool {
    let count = |marker| text.matches(marker).count();
    count("END CERTIFICATE-") + count("END CERTIFICATE -") > count("BEGIN CERTIFICATE-")
}

/// The cryptography of all TLS connections.
#[allow(
    deprecated,
    reason = "ring has no post-quantum algorithms, but it is small and quick to build"
)]
pub fn crypto_provider() -> std::sync::Arc<rustls::crypto::CryptoProvider> {
    rustls::crypto::ring::default_provider().into()
}
