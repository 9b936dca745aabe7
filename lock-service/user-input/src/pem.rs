//! Writes certificates.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::CertificateDer;

/// Writes a certificate as PEM that every program reads.
pub fn to_pem(certificate: &CertificateDer<'_>) -> String {
    // 48 bytes make a line of 64 characters.
    let lines: String = certificate
        .chunks(48)
        .map(|bytes| STANDARD.encode(bytes) + "\n")
        .collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}
