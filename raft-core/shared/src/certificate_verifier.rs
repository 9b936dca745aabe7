//! Checks certificates against a file of CAs. A certificate must be issued by one of these CAs, or be in the file itself.
//! The second rule allows a self-signed certificate, as other TLS libraries do. rustls alone would reject it.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, VerifierBuilderError, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};

use crate::certificates::crypto_provider;

/// Verifies the certificates of servers and of clients.
#[derive(Debug)]
pub struct CertificateVerifier {
    authorities: Vec<CertificateDer<'static>>,
    client_verifier: Arc<dyn ClientCertVerifier>,
    server_verifier: Arc<WebPkiServerVerifier>,
}

/// Why the given CAs cannot be trusted.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum UnusableCa {
    /// A certificate is malformed.
    #[error(transparent)]
    Certificate(#[from] Error),
    /// There is no certificate.
    #[error(transparent)]
    Verifier(#[from] VerifierBuilderError),
}

impl CertificateVerifier {
    /// Trusts only `authorities`. Fails if there are none, or if one is malformed.
    pub fn new(authorities: Vec<CertificateDer<'static>>) -> Result<Self, UnusableCa> {
        let mut roots = RootCertStore::empty();
        for authority in &authorities {
            roots.add(authority.clone())?;
        }
        let (roots, provider) = (Arc::new(roots), crypto_provider());
        let client_verifier =
            WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build()?;
        let server_verifier =
            WebPkiServerVerifier::builder_with_provider(roots, provider).build()?;
        Ok(Self {
            authorities,
            client_verifier,
            server_verifier,
        })
    }
}

/// The signature checks, which are the same for `ClientCertVerifier` and `ServerCertVerifier`.
macro_rules! check_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.server_verifier
                .verify_tls12_signature(message, certificate, signed)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.server_verifier
                .verify_tls13_signature(message, certificate, signed)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.server_verifier.supported_verify_schemes()
        }
    };
}

impl ClientCertVerifier for CertificateVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.client_verifier.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self
            .client_verifier
            .verify_client_cert(certificate, intermediates, now);
        match verified {
            // rustls refuses a CA's own certificate with `Other`, and only after it has checked the dates.
            Err(Error::InvalidCertificate(CertificateError::Other(_)))
                if self.authorities.contains(certificate) =>
            {
                Ok(ClientCertVerified::assertion())
            }
            verified => verified,
        }
    }

    check_signatures!();
}

impl ServerCertVerifier for CertificateVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified =
            self.server_verifier
                .verify_server_cert(certificate, intermediates, name, ocsp, now);
        match verified {
            // The file can also have a server's certificate without its CA. Both errors come after the check of the dates.
            Err(Error::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::Other(_),
            )) if self.authorities.contains(certificate) => {
                verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }

    check_signatures!();
}
