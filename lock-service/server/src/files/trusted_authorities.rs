//! Whom a node trusts when it connects to other services, such as a collector of traces or an issuer of tokens.

use std::path::Path;
use std::sync::Arc;

use anyhow::anyhow;
use raft_core::read_certificate_file;
use rustls::client::WantsClientCert;
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, WantsVerifier};
use rustls_platform_verifier::BuilderVerifierExt;
use user_input::CertificateVerifier;

pub fn tls_builder() -> anyhow::Result<ConfigBuilder<ClientConfig, WantsVerifier>> {
    let provider = user_input::crypto_provider();
    Ok(ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?)
}

/// For plain HTTP, which must work on a machine that has no CAs.
pub fn trust_nobody() -> anyhow::Result<ClientConfig> {
    let builder = tls_builder()?.with_root_certificates(RootCertStore::empty());
    Ok(builder.with_no_client_auth())
}

/// Trusts only the CAs in the file `authorities`, or else the machine's. Errors call the file `what`. Blocking.
pub fn tls_client(
    what: &str,
    authorities: Option<&Path>,
) -> anyhow::Result<ConfigBuilder<ClientConfig, WantsClientCert>> {
    let Some(path) = authorities else {
        return Ok(tls_builder()?.with_platform_verifier()?);
    };
    let name = format!("{what} {}", path.display());
    let content = read_certificate_file(&name, path).map_err(|error| anyhow!("{error}"))?;
    let trusted = user_input::certificates(&content).map_err(|error| anyhow!("{name} {error}"))?;
    let verifier = CertificateVerifier::new(trusted)
        .map_err(|error| anyhow!("{name} cannot be used: {error}"))?;
    let builder = tls_builder()?.dangerous();
    Ok(builder.with_custom_certificate_verifier(Arc::new(verifier)))
}
