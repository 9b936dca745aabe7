//! Mutual TLS between peers: loads certificates, reloads them when they change, and explains errors.
//!
//! Only TLS 1.3 is used. Sessions are never resumed, so every connection checks both certificates. Keys are never
//! logged.

use std::io;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use ::metrics::gauge;
use humantime::format_rfc3339_seconds;
use raft_core_shared::certificate_verifier::CertificateVerifier;
use raft_core_shared::reloadable::{Contents, Reload, Reloadable};
use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::ClientCertVerifier;
use rustls::version::TLS13;
use rustls::{AlertDescription, CertificateError, ClientConfig, ServerConfig};
use tokio::time::sleep;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::certificate_chain::chain_validity;
use super::certificate_files::{certificates, certificates_with_key, read_certificate_file};
use crate::config::{MutualTls, Pem};
use crate::metrics::CERTIFICATE_EXPIRY;
use crate::runtime::blocking;

/// How often the files are read again, in addition to the reading for each new connection.
const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct Tls {
    settings: MutualTls,
    /// The `host:port` at which peers reach this node.
    own_address: String,
    configs: Reloadable<TlsConfigs, 3>,
}

#[derive(Clone)]
pub(super) struct TlsConfigs {
    pub connector: TlsConnector,
    pub acceptor: TlsAcceptor,
}

impl Tls {
    /// Loads and checks all files. Blocking.
    pub(super) fn open(settings: MutualTls, own_address: &str) -> Result<Self, String> {
        let texts = read(&settings)?;
        let configs = load(&settings, &texts, own_address)?;
        Ok(Self {
            settings,
            own_address: own_address.to_owned(),
            configs: Reloadable::new(texts, configs),
        })
    }

    /// The configuration for a new connection, after reloading changed files.
    pub(super) async fn current_configs(self: &Arc<Self>) -> io::Result<TlsConfigs> {
        let tls = self.clone();
        blocking(move || Ok(tls.reload_if_changed())).await
    }

    /// Reloads changed files regularly, so that the metrics and the log show which certificates the next connection
    /// will use. Never returns.
    pub(crate) async fn watch_files(self: Arc<Self>) {
        loop {
            sleep(RELOAD_INTERVAL).await;
            if let Err(error) = self.current_configs().await {
                tracing::error!(%error, "cannot read the peer certificates again");
            }
        }
    }

    /// Reloads the files if they have changed. If the new files are unusable, keeps the old configuration. Blocking.
    fn reload_if_changed(&self) -> TlsConfigs {
        let load = |texts: &_| load(&self.settings, texts, &self.own_address);
        match self.configs.reload(|| read(&self.settings), load) {
            Reload::Unchanged => {}
            Reload::Done => tracing::info!("new peer connections use the renewed certificates"),
            Reload::Failed(why) => tracing::error!(
                "the changed peer certificates cannot be used, so the old ones stay: {why}"
            ),
        }
        self.configs.current()
    }
}

/// Checks the certificates for peers, as a node with the address `own_address` does when it starts. Blocking.
pub fn check_peer_certificates(settings: &MutualTls, own_address: &str) -> Result<(), String> {
    Tls::open(settings.clone(), own_address).map(drop)
}

fn read(settings: &MutualTls) -> Result<Contents<3>, String> {
    let read = |what, pem: &Pem| match pem {
        Pem::Text(text) => Ok(text.clone()),
        Pem::File(path) => read_certificate_file(&format!("the peer {what} {pem}"), path),
    };
    Ok([
        read("certificate", &settings.certificate)?,
        read("key", &settings.key)?,
        read("CA", &settings.ca)?,
    ])
}

/// Builds the configuration and checks this node's certificate like a peer would.
fn load(
    settings: &MutualTls,
    [chain, key, authorities]: &Contents<3>,
    own_address: &str,
) -> Result<TlsConfigs, String> {
    let provider = raft_core_shared::certificates::crypto_provider();
    let certificate = format!("the peer certificate {}", settings.certificate);
    let (chain, key) = certificates_with_key(
        (&certificate, chain),
        (&format!("the peer key {}", settings.key), key),
    )?;
    let ca = format!("the peer CA {}", settings.ca);
    let authorities = certificates(&ca, authorities)?;
    let verifier = CertificateVerifier::new(authorities.clone())
        .map_err(|error| format!("{ca} cannot be used: {error}"))?;
    let verifier = Arc::new(verifier);
    let unusable = |why: String| format!("{certificate} cannot be used: {why}");

    let config_error = |error: rustls::Error| unusable(error.to_string());
    let mut server = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&TLS13])
        .map_err(config_error)?
        .with_client_cert_verifier(verifier.clone())
        .with_single_cert(chain.clone(), key.clone_key())
        .map_err(config_error)?;
    // A resumed session would rely on certificates that were checked earlier.
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    let mut client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])
        .map_err(config_error)?
        .dangerous()
        .with_custom_certificate_verifier(verifier.clone())
        .with_client_auth_cert(chain.clone(), key)
        .map_err(config_error)?;
    client.resumption = Resumption::disabled();

    check_own_certificate(&chain, &verifier, own_address).map_err(unusable)?;
    let now = Duration::from_secs(UnixTime::now().as_secs());
    if let Some(validity) = chain_validity(&[chain, authorities].concat(), now) {
        gauge!(CERTIFICATE_EXPIRY).set(validity.end);
    }
    Ok(TlsConfigs {
        connector: TlsConnector::from(Arc::new(client)),
        acceptor: TlsAcceptor::from(Arc::new(server)),
    })
}

/// Checks this node's certificate like a peer would, so that a problem is reported here.
fn check_own_certificate(
    chain: &[CertificateDer<'static>],
    verifier: &CertificateVerifier,
    own_address: &str,
) -> Result<(), String> {
    let Some((own, between)) = chain.split_first() else {
        return Err("it is empty".to_owned());
    };
    let now = UnixTime::now();
    verifier
        .verify_client_cert(own, between, now)
        .map_err(|error| explain_tls_error(&error))?;
    let name = server_name(own_address).map_err(|error| error.to_string())?;
    match verifier.verify_server_cert(own, between, &name, &[], now) {
        Ok(_) => Ok(()),
        Err(error) if is_wrong_host(&error) => {
            // This is only a warning, because peers connect to the address in the membership, which may be different.
            tracing::warn!(
                "peers that dial this node at {own_address} will reject its certificate, which is \
                 valid for another host: {}",
                explain_tls_error(&error)
            );
            Ok(())
        }
        Err(error) => Err(explain_tls_error(&error)),
    }
}

fn is_wrong_host(error: &rustls::Error) -> bool {
    matches!(
        error,
        rustls::Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. }
        )
    )
}

/// Returns the name for which the certificate of `host:port` must be valid. Fails if the host is neither a name nor an
/// IP address.
pub fn server_name(address: &str) -> io::Result<ServerName<'static>> {
    let host = address
        .rsplit_once(':')
        .map_or(address, |(host, _)| host)
        .trim_start_matches('[')
        .trim_end_matches(']');
    ServerName::try_from(host.to_owned()).map_err(|_| {
        io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("{address}: {host} is neither a host name nor an IP address"),
        )
    })
}

/// Leaves out the time of day, because a text that changes every second would be logged every second.
fn date(time: UnixTime) -> String {
    let time = UNIX_EPOCH + Duration::from_secs(time.as_secs());
    let text = format_rfc3339_seconds(time).to_string();
    text.split('T').next().unwrap_or_default().to_owned()
}

fn explain_tls_error(error: &rustls::Error) -> String {
    use CertificateError as C;
    match error {
        rustls::Error::InvalidCertificate(why) => match why {
            C::ExpiredContext { time, not_after } => format!(
                "the certificate has expired on {}, and this machine's clock says {}. If the clock is wrong, set it; \
                 otherwise renew the certificate",
                date(*not_after),
                date(*time)
            ),
            C::NotValidYetContext { time, not_before } => format!(
                "the certificate is not valid yet: it is valid from {}, and this machine's clock says {}. Check the \
                 clocks",
                date(*not_before),
                date(*time)
            ),
            C::Expired => "the certificate has expired; check the clock, or renew it".to_owned(),
            C::NotValidYet => "the certificate is not valid yet; check the clocks".to_owned(),
            C::UnknownIssuer | C::BadSignature => {
                "the certificate was not issued by the CA of this node's settings; all nodes need \
                 certificates from one CA"
                    .to_owned()
            }
            C::InvalidPurpose | C::InvalidPurposeContext { .. } => format!(
                "the certificate's extended key usage must name both serverAuth and clientAuth, or \
                 be left out ({why})"
            ),
            C::NotValidForName | C::NotValidForNameContext { .. } => format!(
                "the certificate is not valid for that host; issue one with the host's name or IP \
                 address as subjectAltName ({why})"
            ),
            C::UnsupportedSignatureAlgorithmContext { .. }
            | C::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => format!(
                "its CA uses an unsupported signature algorithm; use a CA with ECDSA (P-256 or P-384), Ed25519 or RSA ({why})"
            ),
            other => other.to_string(),
        },
        rustls::Error::NoCertificatesPresented => {
            "the peer sent no certificate; give it one from this CA".to_owned()
        }
        rustls::Error::AlertReceived(alert) => match alert {
            AlertDescription::CertificateExpired => {
                "the peer rejected this node's certificate, which is not valid according to the peer's clock. \
                 If that clock is wrong, set it; otherwise renew the certificate"
                    .to_owned()
            }
            AlertDescription::UnknownCA
            | AlertDescription::DecryptError
            | AlertDescription::BadCertificate
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::AccessDenied => {
                format!("the peer rejected this node's certificate ({alert:?}); see the peer's log")
            }
            other => {
                format!("the peer aborted the TLS handshake ({other:?}); see the peer's log")
            }
        },
        rustls::Error::InvalidMessage(_) => {
            "the peer does not speak TLS; give every node a certificate, a key and the CA, \
             or none of them"
                .to_owned()
        }
        other => other.to_string(),
    }
}

pub(super) fn with_explanation(error: io::Error) -> io::Error {
    let tls = error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match tls {
        Some(tls) => io::Error::new(error.kind(), TlsError(explain_tls_error(tls))),
        None => error,
    }
}

/// Why a TLS handshake has failed, for operators.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct TlsError(String);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expired_certificate_is_explained_with_the_clock_and_in_the_same_words_all_day() {
        let at = |seconds| UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let [first, later] = [86_400, 86_460].map(|now| {
            let (time, not_after) = (at(now), at(0));
            explain_tls_error(&CertificateError::ExpiredContext { time, not_after }.into())
        });
        assert!(first.contains("clock says 1970-01-02"), "{first}");
        assert_eq!(first, later);
    }
}
