//! Configures which CAs the client trusts. The client always verifies the certificates of nodes.

use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use rustls_platform_verifier::BuilderVerifierExt;
use user_input::CertificateVerifier;

use crate::error::{Error, NO_CA_CERTIFICATES};

/// Returns the TLS settings of this crate, for your own connections to nodes. They trust the CAs in `authorities_pem`,
/// or the machine's CAs if it is `None`. Fails if the CAs cannot be used.
pub fn tls_config(authorities_pem: Option<&[u8]>) -> Result<ClientConfig, Error> {
    let authorities = authorities_pem.map(read_authorities).transpose()?;
    config(authorities.as_deref(), None)
}

pub(crate) fn read_file(path: &Path) -> Result<Vec<u8>, Error> {
    user_input::read_file(path)
        .map_err(|error| Error::SetUp(format!("cannot read {}: {error}", path.display())))
}

/// Parses the certificates of a file. Errors never quote the file, because it may be a private key given by mistake.
pub(crate) fn read_authorities(content: &[u8]) -> Result<Vec<CertificateDer<'static>>, Error> {
    user_input::certificates(content).map_err(|error| Error::SetUp(format!("the CA file {error}")))
}

/// Builds TLS settings that trust only these CAs, or the machine's CAs if `authorities` is `None`. `own` has the
/// contents of the files with the client's certificate and its key.
pub(crate) fn config(
    authorities: Option<&[CertificateDer<'static>]>,
    own: Option<&(Vec<u8>, Vec<u8>)>,
) -> Result<ClientConfig, Error> {
    let set_up = |error: rustls::Error| Error::SetUp(format!("TLS: {error}"));
    let provider = user_input::crypto_provider();
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(set_up)?;
    let builder = match authorities {
        Some([]) => builder.with_root_certificates(RootCertStore::empty()),
        Some(authorities) => {
            let verifier = CertificateVerifier::new(authorities.to_vec())
                .map_err(|error| Error::SetUp(format!("TLS: {error}")))?;
            let builder = builder.dangerous();
            builder.with_custom_certificate_verifier(Arc::new(verifier))
        }
        None => builder
            .with_platform_verifier()
            .map_err(|error| match error {
                // On Linux, the verifier has no other error of this kind.
                rustls::Error::General(_) => Error::SetUp(NO_CA_CERTIFICATES.to_owned()),
                error => set_up(error),
            })?,
    };
    let Some((certificate, key)) = own else {
        return Ok(builder.with_no_client_auth());
    };
    let chain = user_input::certificates(certificate)
        .map_err(|error| Error::SetUp(format!("the file of the client certificate {error}")))?;
    builder
        .with_client_auth_cert(chain, read_key(key)?)
        .map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => {
                Error::SetUp("the key does not belong to the client certificate".to_owned())
            }
            error => set_up(error),
        })
}

fn read_key(content: &[u8]) -> Result<PrivateKeyDer<'static>, Error> {
    user_input::private_key(content)
        .map_err(|error| Error::SetUp(format!("the key of the client certificate {error}")))
}
