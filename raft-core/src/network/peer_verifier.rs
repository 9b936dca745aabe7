//! Checks the certificates of peers. A certificate must be issued by a CA in this node's settings, or be one of these
//! CAs. The second rule lets all nodes use one self-signed certificate. Other TLS libraries allow that, but rustls
//! alone would reject the certificate.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, VerifierBuilderError, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};

#[derive(Debug)]
pub(super) struct PeerVerifier {
    authorities: Vec<CertificateDer<'static>>,
    client_verifier: Arc<dyn ClientCertVerifier>,
    server_verifier: Arc<WebPkiServerVerifier>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum UnusableCa {
    #[error(transparent)]
    Certificate(#[from] Error),
    #[error(transparent)]
    Verifier(#[from] VerifierBuilderError),
}

impl PeerVerifier {
    pub fn new(
        authorities: Vec<CertificateDer<'static>>,
        provider: Arc<CryptoProvider>,
    ) -> Result<Self, UnusableCa> {
        let mut roots = RootCertStore::empty();
        for authority in &authorities {
            roots.add(authority.clone())?;
        }
        let roots = Arc::new(roots);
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

    /// Whether the certificate is one of the trusted CAs, and rustls has rejected it only for being a CA. rustls
    /// reports this reason as `Other`, and only after it has checked that the certificate is valid at the current time.
    fn is_trusted_itself(&self, certificate: &CertificateDer<'_>, error: &Error) -> bool {
        matches!(error, Error::InvalidCertificate(CertificateError::Other(_)))
            && self.authorities.contains(certificate)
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

impl ClientCertVerifier for PeerVerifier {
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
            Err(error) if self.is_trusted_itself(certificate, &error) => {
                Ok(ClientCertVerified::assertion())
            }
            verified => verified,
        }
    }

    check_signatures!();
}

impl ServerCertVerifier for PeerVerifier {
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
            Err(error) if self.is_trusted_itself(certificate, &error) => {
                verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }

    check_signatures!();
}
