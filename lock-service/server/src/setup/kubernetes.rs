//! Makes and renews the certificates for `lock-service/deploy/kubernetes/make-secrets`, with the CAs of `palisaded setup`.
//!
//! All pods share one certificate for peers and one for clients. For each of the two, the folder has the CA's key
//! (`peer-ca.key`), and the files of a Kubernetes secret (`peer/ca.crt`, `peer/tls.crt` and `peer/tls.key`).
//!
//! Older versions of `make-secrets` made their CAs with `openssl`. The CAs here have the same names and key ids, so
//! that those folders can be renewed.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use clap::Args;
use raft_core::certificate_validity;
use rcgen::{CertificateParams, DnType, Issuer, KeyIdMethod, KeyPair, date_time_ymd};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use sha1::{Digest, Sha1};

use super::certificates::{CANNOT_MAKE, Ca, Purpose, generate_key};
use super::cluster::parse_host;
use crate::cluster_clock::unix_ms;
use crate::files::new_files::{NewFolder, create_folder, read_file, replace_files, write_file};

/// How the extension `keyUsage` begins in a certificate: with its object identifier, 2.5.29.15.
const KEY_USAGE: [u8; 5] = [0x06, 0x03, 0x55, 0x1d, 0x0f];

#[derive(Args, Clone, Debug)]
pub struct KubernetesArgs {
    /// An existing directory. If it has CAs, they sign the new certificates
    folder: PathBuf,

    /// A host name of the peer certificate. It may begin with `*.`
    #[arg(long, required = true, value_name = "HOST", value_parser = parse_host_or_wildcard)]
    peer_host: Vec<String>,

    /// A host name or IP address of the HTTPS certificate
    #[arg(long, required = true, value_name = "HOST", value_parser = parse_host_or_wildcard)]
    host: Vec<String>,
}

fn parse_host_or_wildcard(text: &str) -> anyhow::Result<String> {
    match text.strip_prefix("*.") {
        Some(domain) => Ok(format!("*.{}", parse_host(domain)?)),
        None => parse_host(text),
    }
}

/// Writes both certificates. It changes no file before both are issued. Blocking.
pub fn make_kubernetes_certificates(args: &KubernetesArgs) -> anyhow::Result<()> {
    let mut files = issue(&args.folder, Purpose::Peer, &args.peer_host)?;
    files.extend(issue(&args.folder, Purpose::Http, &args.host)?);
    for (path, _) in &files {
        if let Some(parent) = path.parent().filter(|parent| !parent.exists()) {
            create_folder(parent, 0o700)?;
        }
    }
    replace_files(files.iter().map(|(path, text)| (&**path, 0o600, &**text)))
}

/// Issues one certificate, with the folder's CA or with a new one. Returns the files to write.
fn issue(
    folder: &Path,
    purpose: Purpose,
    hosts: &[String],
) -> anyhow::Result<Vec<(PathBuf, String)>> {
    let key_file = folder.join(format!("{purpose}-ca.key"));
    let secret = folder.join(purpose.to_string());
    let ca_file = secret.join("ca.crt");
    let mut files = Vec::new();
    let (key, certificate) = if key_file.exists() || secret.exists() {
        // Drop the parser's message, because it could quote the key.
        let key = KeyPair::from_pem(&read_file(&key_file)?)
            .map_err(|_| anyhow!("{} holds no PEM private key", key_file.display()))?;
        (key, read_file(&ca_file)?)
    } else {
        let key = generate_key()?;
        let certificate = ca_params(purpose, &key).self_signed(&key);
        files.push((key_file, key.serialize_pem()));
        (key, certificate.context(CANNOT_MAKE)?.pem())
    };
    let to_keep = with_key_usage(purpose, &key, &certificate)
        .with_context(|| ca_file.display().to_string())?;

    // `Ca` works with the file names of `palisaded setup`. It gets the CA's old certificate, and so proves that the key
    // and the name belong to it.
    let scratch = NewFolder::create(&secret)?;
    let file = |end| scratch.path().join(format!("{purpose}{end}"));
    write_file(&file("-ca.crt"), 0o600, &certificate)?;
    write_file(&file("-ca.key"), 0o600, &key.serialize_pem())?;
    let issuer = Issuer::new(ca_params(purpose, &key), key);
    let ca = Ca::open(scratch.path(), purpose)?.with_issuer(issuer);
    ca.issue("palisade", hosts, scratch.path())?;

    files.push((ca_file, to_keep));
    files.push((secret.join("tls.crt"), read_file(&file(".crt"))?));
    files.push((secret.join("tls.key"), read_file(&file(".key"))?));
    Ok(files)
}

fn ca_params(purpose: Purpose, key: &KeyPair) -> CertificateParams {
    let mut params = purpose.ca_params();
    let name = format!("Palisade {purpose}");
    params.distinguished_name.push(DnType::CommonName, name);
    let key_id = Sha1::digest(key.public_key_raw()).to_vec();
    params.key_identifier_method = KeyIdMethod::PreSpecified(key_id);
    params
}

/// Signs the CA's certificate again if it lacks `keyUsage`, which Python 3.13 requires. Name, key and expiry stay the
/// same, so programs that have the old certificate notice nothing.
fn with_key_usage(purpose: Purpose, key: &KeyPair, certificate: &str) -> anyhow::Result<String> {
    let damaged = "it holds no PEM certificate";
    let der =
        CertificateDer::from_pem_slice(certificate.as_bytes()).map_err(|_| anyhow!(damaged))?;
    let expires = certificate_validity(&der).context(damaged)?.end;
    if expires <= Duration::from_millis(unix_ms()) {
        bail!("the CA has expired; make a new directory, and apply only its certificates.yaml");
    }
    if der.windows(KEY_USAGE.len()).any(|bytes| bytes == KEY_USAGE) {
        return Ok(certificate.to_owned());
    }
    let mut params = ca_params(purpose, key);
    params.not_after = date_time_ymd(1970, 1, 1) + expires;
    Ok(params.self_signed(key).context(CANNOT_MAKE)?.pem())
}
