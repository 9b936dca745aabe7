//! Loads and reloads the certificate of the HTTP API. If a reload fails, the old certificate stays in use.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use metrics::gauge;
use raft_core::{
    certificate_validity, certificates_with_key, chain_validity, read_certificate_file, server_name,
};
use rustls::client::danger::ServerCertVerifier;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ServerConfig};
use tokio_rustls::TlsAcceptor;
use user_input::{CertificateVerifier, Contents, Reload, Reloadable};

use crate::cluster_clock::unix_ms;
use crate::files::{Trigger, is_stream};
use crate::telemetry::metrics::CERTIFICATE_EXPIRY;

const HTTP_1_1: &[u8] = b"http/1.1";

pub struct Certificate {
    source: Source,
    loaded: Reloadable<Arc<Loaded>, 2>,
}

#[derive(PartialEq, Eq)]
struct Source {
    chain: PathBuf,
    key: PathBuf,
    address: String,
}

impl Certificate {
    /// Reads the certificate and its key. Logs why clients may reject them. Blocking.
    pub fn open(chain: &Path, key: &Path, address: &str) -> anyhow::Result<Self> {
        let source = Source::new(chain, key, address);
        let contents = source.read().map_err(anyhow::Error::msg)?;
        let loaded = source.load(&contents)?;
        // The node starts even with a defect, because its peers need it.
        source.announce(&loaded);
        let loaded = Reloadable::new(contents, Arc::new(loaded));
        Ok(Self { source, loaded })
    }

    /// Uses changed files for new connections, and logs the result. Blocking.
    pub fn reload(&self, trigger: Trigger) {
        let source = &self.source;
        match trigger {
            Trigger::Hangup => self.loaded.invalidate(),
            Trigger::Poll if is_stream(&source.chain) || is_stream(&source.key) => return,
            Trigger::Poll => {}
        }
        let load = |contents: &_| self.load_replacement(source, contents, trigger);
        match self.loaded.reload(|| source.read(), load) {
            Reload::Unchanged => {}
            Reload::Done => {
                source.announce(&self.loaded.current());
                tracing::info!("reloaded the HTTPS certificate");
            }
            Reload::Failed(why) => {
                tracing::error!("cannot reload the certificate, the old one stays in use: {why}");
            }
        }
    }

    /// Why a restart with these settings would fail, or would serve a worse certificate. Blocking.
    pub fn restart_obstacle(&self, chain: &Path, key: &Path, address: &str) -> Option<String> {
        let next = Source::new(chain, key, address);
        if next == self.source {
            return self.loaded.failure();
        }
        let load = |contents| self.load_replacement(&next, &contents, Trigger::Poll);
        next.read().and_then(load).err()
    }

    /// Fails if clients accept the current certificate, and reject the new one. A poll also fails if they might.
    fn load_replacement(
        &self,
        source: &Source,
        contents: &Contents<2>,
        trigger: Trigger,
    ) -> Result<Arc<Loaded>, String> {
        let (old, chain) = (self.loaded.current(), source.chain.display());
        let check = |new: Loaded| {
            if old.defect().is_some() {
                return Ok(new);
            }
            if let Some(defect) = new.defect() {
                bail!("--http-cert {chain} {defect}");
            }
            let is_new = |doubt: &Doubt| trigger == Trigger::Poll && !old.doubts().contains(doubt);
            match new.doubts().into_iter().find(is_new) {
                Some(doubt) => bail!("--http-cert {chain} {doubt}. To use it anyway, send SIGHUP"),
                None => Ok(new),
            }
        };
        let new = source.load(contents).and_then(check);
        new.map(Arc::new).map_err(|error| format!("{error:#}"))
    }

    /// The address that this node advertises to clients.
    pub fn address(&self) -> &str {
        &self.source.address
    }

    pub fn acceptor(&self) -> TlsAcceptor {
        self.loaded.current().acceptor.clone()
    }

    /// Why all clients reject the current certificate.
    pub fn defect(&self) -> Option<Defect> {
        self.loaded.current().defect()
    }

    /// Why some clients may reject the current certificate.
    pub fn doubts(&self) -> Vec<Doubt> {
        self.loaded.current().doubts()
    }

    /// When the current certificate's chain expires, in Unix time.
    pub fn expires_at(&self) -> Duration {
        self.loaded.current().expires_at()
    }
}

/// Why all clients reject a certificate. The text continues the certificate's name.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub enum Defect {
    #[error("has expired")]
    Expired,
    #[error("is not valid yet")]
    NotValidYet,
    #[error("lacks the extended key usage serverAuth")]
    WrongUsage,
}

/// Why clients may reject a certificate, depending on their host names and CAs. The text continues its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Doubt {
    #[error("is not valid for the host in --advertise-http")]
    WrongHost,
    /// Clients that trust a newer root ignore an expired cross-signature.
    #[error("has a CA in its chain that has expired, or is not valid yet")]
    InvalidIssuer,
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
    /// In Unix time, as is the next field.
    own_validity: Range<Duration>,
    chain_validity: Range<Duration>,
    has_wrong_usage: bool,
    has_wrong_host: bool,
}

impl Loaded {
    fn defect(&self) -> Option<Defect> {
        let now = Duration::from_millis(unix_ms());
        if now >= self.own_validity.end {
            Some(Defect::Expired)
        } else if now < self.own_validity.start {
            Some(Defect::NotValidYet)
        } else {
            self.has_wrong_usage.then_some(Defect::WrongUsage)
        }
    }

    /// A CA that has expired already has a warning of its own, and must not hide the certificate's expiry.
    fn expires_at(&self) -> Duration {
        if self.doubts().contains(&Doubt::InvalidIssuer) {
            self.own_validity.end
        } else {
            self.chain_validity.end
        }
    }

    fn doubts(&self) -> Vec<Doubt> {
        let now = Duration::from_millis(unix_ms());
        let has_invalid_issuer =
            self.own_validity.contains(&now) && !self.chain_validity.contains(&now);
        let wrong_host = self.has_wrong_host.then_some(Doubt::WrongHost);
        let invalid_issuer = has_invalid_issuer.then_some(Doubt::InvalidIssuer);
        wrong_host.into_iter().chain(invalid_issuer).collect()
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

impl Source {
    fn new(chain: &Path, key: &Path, address: &str) -> Self {
        Self {
            chain: chain.to_owned(),
            key: key.to_owned(),
            address: address.to_owned(),
        }
    }

    /// The names of both files in messages.
    fn names(&self) -> [String; 2] {
        [
            format!("--http-cert {}", self.chain.display()),
            format!("--http-key {}", self.key.display()),
        ]
    }

    fn read(&self) -> Result<Contents<2>, String> {
        let [chain, key] = self.names();
        Ok([
            read_certificate_file(&chain, &self.chain)?,
            read_certificate_file(&key, &self.key)?,
        ])
    }

    fn load(&self, [chain, key]: &Contents<2>) -> anyhow::Result<Loaded> {
        let [name, key_name] = self.names();
        let (certificates, key) =
            certificates_with_key((&name, chain), (&key_name, key)).map_err(anyhow::Error::msg)?;
        let unusable = || format!("{name} cannot be used");
        // The chain has at least the certificate that belongs to the key.
        let own = &certificates[0];
        let (now, always) = (
            Duration::from_millis(unix_ms()),
            Duration::ZERO..Duration::MAX,
        );
        let own_validity = certificate_validity(own).unwrap_or(always.clone());
        let chain_validity = chain_validity(&certificates, now).unwrap_or(always);
        let has_wrong_usage = has_wrong_usage(own).with_context(unusable)?;
        let has_wrong_host = check_host(own, &self.address).is_err();
        let mut config = ServerConfig::builder_with_provider(user_input::crypto_provider())
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(certificates, key)
            .with_context(unusable)?;
        config.alpn_protocols = vec![HTTP_1_1.to_vec()];
        Ok(Loaded {
            acceptor: TlsAcceptor::from(Arc::new(config)),
            own_validity,
            chain_validity,
            has_wrong_usage,
            has_wrong_host,
        })
    }

    /// Updates the metric, and logs why clients may reject the certificate that is now in use.
    fn announce(&self, loaded: &Loaded) {
        gauge!(CERTIFICATE_EXPIRY).set(loaded.expires_at());
        let [name, _] = self.names();
        for doubt in loaded.doubts() {
            tracing::warn!("{name} {doubt}, so clients may reject it");
        }
        if let Some(defect) = loaded.defect() {
            tracing::error!("{name} {defect}, so clients reject it; replace it");
        }
    }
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
            certificate.reload(Trigger::Hangup);
            assert!(certificate.defect().is_none());
            let error = certificate.loaded.failure().unwrap();
            assert!(error.contains(why), "{error}");
            // A node must start with it, because its peers need its vote.
            Certificate::open(&chain, &key, "localhost:7101").unwrap();
        }
        issue(2001, 3000);
        certificate.reload(Trigger::Poll);
        assert_eq!(certificate.loaded.failure(), None);
    }
}
