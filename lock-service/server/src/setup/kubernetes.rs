//! Makes and renews the certificates for `docs/deploy/kubernetes/make-secrets`, with the CAs of `palisaded setup`.
//!
//! All pods share one certificate for peers and one for clients. For each of the two, the folder has the CA's key
//! (`peer-ca.key`), and the files of a Kubernetes secret (`peer/ca.crt`, `peer/tls.crt` and `peer/tls.key`).
//!
//! Older versions of `make-secrets` made their CAs with `openssl`. The CAs here have the same names and key ids, so
//! that those folders can be renewed.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use raft_core::certificate_validity;
use rcgen::{CertificateParams, DnType, KeyIdMethod, KeyPair, date_time_ymd};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use sha1::{Digest, Sha1};

use super::certificates::{Ca, Purpose, cannot_make};
use super::cluster::parse_host;
use crate::new_files::{NewFolder, create_folder, read_file, replace_file};

/// How the extension `keyUsage` begins in a certificate: with its object identifier, 2.5.29.15.
const KEY_USAGE: [u8; 5] = [0x06, 0x03, 0x55, 0x1d, 0x0f];

#[derive(Args, Clone, Debug)]
pub struct KubernetesArgs {
    /// An existing folder. If it has CAs, they sign the new certificates
    folder: PathBuf,

    /// A host name of the certificate for peers. It may begin with `*.`
    #[arg(long, required = true, value_name = "HOST", value_parser = parse_host_or_wildcard)]
    peer_host: Vec<String>,

    /// A host name or IP address of the certificate for clients
    #[arg(long, required = true, value_name = "HOST", value_parser = parse_host_or_wildcard)]
    host: Vec<String>,
}

fn parse_host_or_wildcard(text: &str) -> Result<String, String> {
    match text.strip_prefix("*.") {
        Some(domain) => Ok(format!("*.{}", parse_host(domain)?)),
        None => parse_host(text),
    }
}

/// Writes both certificates. It changes no file before both are issued. Blocking.
pub fn make_kubernetes_certificates(args: &KubernetesArgs) -> Result<(), String> {
    let folder = &args.folder;
    let issued = NewFolder::create(&folder.join("issued"))?;
    let mut files = Vec::new();
    for (purpose, hosts) in [
        (Purpose::Peer, &args.peer_host),
        (Purpose::Http, &args.host),
    ] {
        let key_file = folder.join(format!("{purpose}-ca.key"));
        let secret = folder.join(purpose.to_string());
        let ca = if key_file.exists() {
            open_ca(purpose, &key_file, &secret.join("ca.crt"))?
        } else if secret.exists() {
            return Err(format!(
                "{} is missing. The nodes would not accept certificates of a new CA",
                key_file.display()
            ));
        } else {
            let key = KeyPair::generate().map_err(cannot_make)?;
            files.push((key_file, key.serialize_pem()));
            let params = ca_params(purpose, &key);
            let certificate = params.self_signed(&key).map_err(cannot_make)?.pem();
            Ca::from_parts(purpose, params, key, certificate)
        };
        ca.issue("palisade", hosts, issued.path())?;
        for end in ["crt", "key"] {
            let text = read_file(&issued.path().join(format!("{purpose}.{end}")))?;
            files.push((secret.join(format!("tls.{end}")), text));
        }
        files.push((secret.join("ca.crt"), ca.certificate));
    }
    for (path, text) in files {
        if let Some(parent) = path.parent().filter(|parent| !parent.exists()) {
            create_folder(parent, 0o700)?;
        }
        replace_file(&path, 0o600, &text)?;
    }
    Ok(())
}

fn ca_params(purpose: Purpose, key: &KeyPair) -> CertificateParams {
    let mut params = purpose.ca_params();
    let name = format!("Palisade {purpose}");
    params.distinguished_name.push(DnType::CommonName, name);
    let key_id = Sha1::digest(key.public_key_raw()).to_vec();
    params.key_identifier_method = KeyIdMethod::PreSpecified(key_id);
    params
}

/// Reads a CA. If its certificate lacks `keyUsage`, which Python 3.13 requires, signs the certificate again with it.
/// Name, key and expiry stay the same, so programs that have the old certificate notice nothing.
fn open_ca(purpose: Purpose, key_file: &Path, certificate_file: &Path) -> Result<Ca, String> {
    // Drop the parser's message, because it could quote the key.
    let read_key = || {
        KeyPair::from_pem(&read_file(key_file)?)
            .map_err(|_| format!("{} holds no PEM private key", key_file.display()))
    };
    let (key, certificate) = (read_key()?, read_file(certificate_file)?);
    let damaged = || format!("{} holds no PEM certificate", certificate_file.display());
    let der = CertificateDer::from_pem_slice(certificate.as_bytes()).map_err(|_| damaged())?;
    let expires: Duration = certificate_validity(&der).ok_or_else(damaged)?.end;
    let mut params = ca_params(purpose, &key);
    params.not_after = date_time_ymd(1970, 1, 1) + expires;
    let mut ca = Ca::from_parts(purpose, params.clone(), read_key()?, certificate);
    if !der.windows(KEY_USAGE.len()).any(|bytes| bytes == KEY_USAGE) {
        // First prove that key and name belong to the old certificate. Otherwise the new one would be another CA.
        let trial = NewFolder::create(key_file)?;
        ca.issue("palisade", &["localhost".to_owned()], trial.path())?;
        ca.certificate = params.self_signed(&key).map_err(cannot_make)?.pem();
    }
    Ok(ca)
}
