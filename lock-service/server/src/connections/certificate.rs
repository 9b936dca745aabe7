//! Loads the certificate of the HTTP API. SIGHUP reloads it. If the reload fails, the old certificate stays in use.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use metrics::gauge;
use parking_lot::RwLock;
use raft_core::{certificates_with_key, chain_validity, read_certificate_file, server_name};
use rustls::client::danger::ServerCertVerifier;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ServerConfig};
use tokio_rustls::TlsAcceptor;
use user_input::CertificateVerifier;

use crate::cluster_clock::unix_ms;
use crate::telemetry::metrics::CERTIFICATE_EXPIRY;

const HTTP_1_1: &[u8] = b"http/1.1";

pub struct Certificate {
    chain: PathBuf,
    key: PathBuf,
    /// The address that this node advertises to clients.
    pub address: String,
    current: RwLock<Loaded>,
}

impl Certificate {
    /// Reads the certificate and its key. Logs a warning if the certificate is not for the host in `address`. Blocking.
    pub fn open(chain: &Path, key: &Path, address: &str) -> anyhow::Result<Self> {
        let loaded = load_certificate(chain, key, address)?;
        if let Some(why) = &loaded.wrong_host {
            tracing::warn!("{why}");
        }
        if let Some(defect) = loaded.defect() {
            // The node starts nevertheless, because its peers need it.
            tracing::error!(
                "--http-cert {} {defect}, so clients reject it; replace it and send SIGHUP",
                chain.display()
            );
        }
        gauge!(CERTIFICATE_EXPIRY).set(loaded.validity.end);
        Ok(Self {
            current: RwLock::new(loaded),
            chain: chain.to_owned(),
            key: key.to_owned(),
            address: address.to_owned(),
        })
    }

    /// Reloads the certificate and its key for new connections. If the reload fails, or clients would accept only
    /// the old certificate, the old one stays in use. Blocking.
    pub fn reload(&self) -> anyhow::Result<()> {
        let new = load_certificate(&self.chain, &self.key, &self.address)?;
        if let Some(why) = &new.wrong_host {
            tracing::warn!("{why}");
        }
        if let (Some(defect), None) = (new.defect(), self.defect()) {
            bail!("--http-cert {} {defect}", self.chain.display());
        }
        gauge!(CERTIFICATE_EXPIRY).set(new.validity.end);
        *self.current.write() = new;
        Ok(())
    }

    pub fn acceptor(&self) -> TlsAcceptor {
        self.current.read().acceptor.clone()
    }

    /// Why all clients reject the current certificate.
    pub fn defect(&self) -> Option<Defect> {
        self.current.read().defect()
    }

    /// Why clients that use the advertised address reject the current certificate.
    pub fn wrong_host(&self) -> Option<String> {
        self.current.read().wrong_host.clone()
    }

    /// When the current certificate's chain expires, in Unix time.
    pub fn expires_at(&self) -> Duration {
        self.current.read().validity.end
    }
}

/// Why all clients reject a certificate. The text continues the certificate's name.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub enum Defect {
    #[error("has expired, or a CA in its chain has")]
    Expired,
    #[error("is not valid yet")]
    NotValidYet,
    #[error("lacks the extended key usage serverAuth")]
    WrongUsage,
}

/// Fails if clients and peers that connect to `address` reject the certificate.
pub fn check_host(own: &CertificateDer<'_>, address: &str) -> anyhow::Result<()> {
    let name = server_name(address)?;
    Ok(verify_server_name(
        &ParsedCertificate::try_from(own)?,
        &name,
    )?)
}

struct Loaded {
    acceptor: TlsAcceptor,
    /// When the whole chain is valid, in Unix time.
    validity: Range<Duration>,
    has_wrong_usage: bool,
    /// A warning if the certificate is not for the advertised host. This is no error: clients may use other host names.
    wrong_host: Option<String>,
}

impl Loaded {
    fn defect(&self) -> Option<Defect> {
        let now = Duration::from_millis(unix_ms());
        if now >= self.validity.end {
            Some(Defect::Expired)
        } else if now < self.validity.start {
            Some(Defect::NotValidYet)
        } else {
            self.has_wrong_usage.then_some(Defect::WrongUsage)
        }
    }
}

/// Whether the extended key usage excludes servers. rustls checks this before the issuer, which only clients know.
fn has_wrong_usage(own: &CertificateDer<'static>) -> anyhow::Result<bool> {
    let verifier = CertificateVerifier::new(vec![own.clone()])?;
    let verified =
        verifier.verify_server_cert(own, &[], &"localhost".try_into()?, &[], UnixTime::now());
    Ok(matches!(
        verified,
        Err(rustls::Error::InvalidCertificate(
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. }
        ))
    ))
}

fn load_certificate(chain: &Path, key: &Path, address: &str) -> anyhow::Result<Loaded> {
    let certificate = format!("--http-cert {}", chain.display());
    let private = format!("--http-key {}", key.display());
    let read = |what, path| read_certificate_file(what, path).map_err(anyhow::Error::msg);
    let (certificates, private) = certificates_with_key(
        (&certificate, &read(&certificate, chain)?),
        (&private, &read(&private, key)?),
    )
    .map_err(anyhow::Error::msg)?;
    // The chain has at least the certificate that belongs to the key.
    let own = &certificates[0];
    let now = Duration::from_millis(unix_ms());
    let validity = chain_validity(&certificates, now).unwrap_or(Duration::ZERO..Duration::MAX);
    let has_wrong_usage =
        has_wrong_usage(own).with_context(|| format!("{certificate} cannot be used"))?;
    let wrong_host = check_host(own, address).err().map(|why| {
        format!(
            "clients that connect to {address} (--advertise-http) reject --http-cert {}: {why:#}",
            chain.display()
        )
    });
    let provider = user_input::crypto_provider();
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(certificates, private)
        .with_context(|| format!("{certificate} cannot be used"))?;
    config.alpn_protocols = vec![HTTP_1_1.to_vec()];
    Ok(Loaded {
        acceptor: TlsAcceptor::from(Arc::new(config)),
        validity,
        has_wrong_usage,
        wrong_host,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reload_keeps_the_certificate_if_the_new_one_is_invalid() {
        let folder = tempfile::tempdir().unwrap();
        let (chain, key) = (folder.path().join("crt"), folder.path().join("key"));
        let key_pair = rcgen::KeyPair::generate().unwrap();
        std::fs::write(&key, key_pair.serialize_pem()).unwrap();
        let issue = |first_year: i32, last_year: i32| {
            let mut params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
            params.not_before = rcgen::date_time_ymd(first_year, 1, 1);
            params.not_after = rcgen::date_time_ymd(last_year, 1, 1);
            let certificate = params.self_signed(&key_pair).unwrap();
            std::fs::write(&chain, certificate.pem()).unwrap();
        };
        issue(1975, 4000);
        let certificate = Certificate::open(&chain, &key, "localhost:7101").unwrap();
        for (first_year, last_year, why) in [
            (1975, 2001, "has expired"),
            (3000, 4000, "is not valid yet"),
        ] {
            issue(first_year, last_year);
            let error = certificate.reload().unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
            // A node must start with it, because its peers need its vote.
            Certificate::open(&chain, &key, "localhost:7101").unwrap();
        }
        issue(2001, 3000);
        certificate.reload().unwrap();
    }
}
