//! Checks the certificates and other files that a node reads at startup. All functions are blocking.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Context;
use humantime::format_rfc3339_seconds;
use metrics::{NoopRecorder, with_local_recorder};
use raft_core::{
    MutualTls, PeerSecurity, Pem, certificates_with_key, chain_validity, check_peer_certificates,
    read_certificate_file,
};
use rustls::pki_types::CertificateDer;
use tracing::subscriber::{NoSubscriber, with_default};

use crate::auth::Auth;
use crate::cluster_clock::unix_ms;
use crate::connections::certificate::{Certificate, check_host};
use crate::settings::config::ServeConfig;

const EXPIRY_WARNING: Duration = Duration::from_hours(14 * 24);
pub const HTTP_CERTIFICATE: &str = "certificate for clients";

/// The result of a check: `Ok(None)` is success, `Ok(Some(_))` is a warning, and `Err` prevents the node's start.
pub type Finding = anyhow::Result<Option<String>>;

/// Runs startup code without its log messages and metrics, which would describe files that are not in use.
pub fn dry_run<T>(load: impl FnOnce() -> T) -> T {
    with_default(NoSubscriber::default(), || {
        with_local_recorder(&NoopRecorder, load)
    })
}

/// Returns the name and the result of each check that applies to these settings. Call it in a [`dry_run`].
pub fn check_named_files(config: &ServeConfig) -> Vec<(&'static str, Finding)> {
    let (mut findings, member) = (Vec::new(), &config.node.member);
    if let Some((chain, key)) = &config.http_certificate {
        let finding = check_http_certificate(chain, key, &member.service_address);
        findings.push((HTTP_CERTIFICATE, finding));
    }
    if let PeerSecurity::MutualTls(tls) = &config.node.security {
        let finding = check_peer_certificate(tls, &member.peer_address);
        findings.push(("certificate for peers", finding));
    }
    if let Some(path) = &config.auth_file {
        let auth = Auth::open(Some(path), config.initial_admin);
        findings.push(("access tokens", auth.map(|_| None)));
    }
    if let Err(error) = config.issuer_access.check_files() {
        findings.push(("files for issuers", Err(error)));
    }
    findings
}

fn check_http_certificate(chain: &Path, key: &Path, address: &str) -> Finding {
    let certificate = Certificate::open(chain, key, address)?;
    let chain = chain.display();
    let rejection = match (certificate.defect(), certificate.doubts().first()) {
        (Some(defect), _) => Some(format!("--http-cert {chain} {defect}: clients reject it")),
        (_, Some(doubt)) => Some(format!(
            "--http-cert {chain} {doubt}: clients may reject it"
        )),
        _ => None,
    };
    Ok(rejection.or_else(|| warn_of_expiry(certificate.expires_at())))
}

fn check_peer_certificate(tls: &MutualTls, address: &str) -> Finding {
    check_peer_certificates(tls, address).map_err(anyhow::Error::msg)?;
    let (own, expiry) = read_peer_certificate(tls)?;
    let rejection = check_host(&own, address).err().map(|why| {
        format!("other nodes cannot connect to {address} (--advertise-peer), because they reject --peer-cert: {why:#}")
    });
    Ok(rejection.or_else(|| warn_of_expiry(expiry)))
}

/// Returns the node's peer certificate, and when its chain expires, in Unix time.
pub fn read_peer_certificate(
    tls: &MutualTls,
) -> anyhow::Result<(CertificateDer<'static>, Duration)> {
    let read = |pem: &Pem| match pem {
        Pem::Text(text) => Ok(text.clone()),
        Pem::File(path) => {
            read_certificate_file(&pem.to_string(), path).map_err(anyhow::Error::msg)
        }
    };
    let (chain, key) = (read(&tls.certificate)?, read(&tls.key)?);
    let (mut chain, _) = certificates_with_key(("--peer-cert", &chain), ("--peer-key", &key))
        .map_err(anyhow::Error::msg)?;
    chain.extend(user_input::certificates(&read(&tls.ca)?).context("--peer-ca")?);
    let validity = chain_validity(&chain, Duration::from_millis(unix_ms()));
    Ok((
        chain.swap_remove(0),
        validity.map_or(Duration::MAX, |it| it.end),
    ))
}

fn warn_of_expiry(expiry: Duration) -> Option<String> {
    (expiry < Duration::from_millis(unix_ms()) + EXPIRY_WARNING).then(|| {
        let time = format_rfc3339_seconds(UNIX_EPOCH + expiry);
        format!("it or a CA in its chain expires at {time}")
    })
}
