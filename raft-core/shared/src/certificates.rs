//! Certificates in PEM or DER.

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::server::ParsedCertificate;

/// Why a file has no usable certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidCertificates {
    /// The file is binary, but is not a certificate.
    #[error("is neither PEM nor a certificate in DER; convert it with openssl")]
    Binary,
    /// The file is in the format PKCS#7.
    #[error("is PKCS#7 and not PEM; convert it with `openssl pkcs7 -print_certs`")]
    Pkcs7,
    /// The file is text without a certificate.
    #[error("holds no PEM certificate")]
    Missing,
    /// At least one certificate cannot be read.
    #[error("is corrupt: a part of it is not PEM, or is truncated")]
    Damaged,
}

/// Reads the certificates in a file's content: any number in PEM, or one certificate in DER.
///
/// # Errors
/// Fails if there is no certificate, or if a certificate is damaged.
pub fn certificates(content: &[u8]) -> Result<Vec<CertificateDer<'static>>, InvalidCertificates> {
    if is_der(content) {
        let certificate = CertificateDer::from(content.to_vec());
        return if ParsedCertificate::try_from(&certificate).is_ok() {
            Ok(vec![certificate])
        } else {
            Err(InvalidCertificates::Binary)
        };
    }
    let pem = tidy_pem(content);
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) if pem.contains("BEGIN PKCS7") => Err(InvalidCertificates::Pkcs7),
        Ok(_) => Err(InvalidCertificates::Missing),
        // The parser's error is dropped, because it quotes the file, which could be secret.
        Err(_) => Err(InvalidCertificates::Damaged),
    }
}

/// Whether a file's content is DER and not PEM.
pub fn is_der(content: &[u8]) -> bool {
    const SEQUENCE: u8 = 0x30;
    let begin = b"-----BEGIN ";
    let has_begin = || content.windows(begin.len()).any(|window| window == begin);
    content.first() == Some(&SEQUENCE) && !has_begin()
}

/// Repairs PEM text. Puts each `BEGIN` and `END` marker on its own line, even if line breaks were lost or are written
/// as `\n`. Removes zero bytes and bytes that are not ASCII, which drops byte-order marks and turns UTF-16 into ASCII.
/// Leaves out what is commented out with `#`, `;` or `//`.
pub fn tidy_pem(content: &[u8]) -> String {
    let ascii: String = content
        .iter()
        .filter(|byte| (1..=127).contains(*byte))
        .map(|byte| char::from(*byte))
        .collect();
    let text = ascii.replace("\\r", "").replace("\\n", "\n");
    let text = without_commented_markers(&text);
    text.split("-----")
        .map(|part| {
            if is_marker(part) {
                format!("\n-----{part}-----\n")
            } else {
                part.to_owned()
            }
        })
        .collect()
}

/// Removes the comment lines that have a `BEGIN` marker. What follows such a line is then text outside of any block.
fn without_commented_markers(text: &str) -> String {
    let line_ends = ['\r', '\n'];
    // If all line breaks were lost, a comment at the start does not reach to the end.
    if !text.trim().contains(line_ends) {
        return text.to_owned();
    }
    let is_comment = |line: &str| {
        ["#", ";", "//"]
            .iter()
            .any(|sign| line.trim_start().starts_with(sign))
    };
    text.split_inclusive(line_ends)
        .filter(|line| !(is_comment(line) && line.contains("-----BEGIN")))
        .collect()
}

/// Whether the text between two rows of dashes begins or ends a certificate or a key. Other text is a comment, even if
/// it begins with `BEGIN`.
fn is_marker(text: &str) -> bool {
    let label = text
        .strip_prefix("BEGIN ")
        .or_else(|| text.strip_prefix("END "));
    label.is_some_and(|label| {
        matches!(label, "CERTIFICATE" | "PKCS7")
            || (label.ends_with("PRIVATE KEY") && !label.contains('\n'))
    })
}

/// The cryptography of all TLS connections.
#[allow(
    deprecated,
    reason = "ring has no post-quantum algorithms, but it is small and quick to build"
)]
pub fn crypto_provider() -> std::sync::Arc<rustls::crypto::CryptoProvider> {
    rustls::crypto::ring::default_provider().into()
}
