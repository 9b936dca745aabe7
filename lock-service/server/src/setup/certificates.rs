//! Creates the CAs of a cluster, and issues certificates with them.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use humantime::format_rfc3339_seconds;
use raft_core::{certificate_validity, read_certificate_file, server_name};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, date_time_ymd,
};
use rustls::RootCertStore;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, UnixTime};
use user_input::{private_key, to_pem};

use crate::cluster_clock::unix_ms;
use crate::files::new_files::{read_file, write_file};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const CA_LIFETIME: Duration = DAY.saturating_mul(3650);
const NODE_LIFETIME: Duration = DAY.saturating_mul(365);
/// Certificates become valid this long before they are made, because a node's clock may be behind the operator's clock.
const BACKDATED: Duration = DAY;
/// The context for errors of rcgen.
pub const CANNOT_MAKE: &str = "cannot make a certificate";

/// Uses P-256, because a handshake with rcgen's default, P-384, takes many times the CPU.
pub fn generate_key() -> anyhow::Result<KeyPair> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).context(CANNOT_MAKE)
}

/// What a CA's certificates are for. The purpose is part of the file names, such as `peer.crt` and `peer-ca.crt`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display, clap::ValueEnum)]
#[strum(serialize_all = "lowercase")]
pub enum Purpose {
    /// Connections between nodes. Anyone with such a certificate is a peer.
    Peer,
    /// Connections from clients.
    Http,
}

impl Purpose {
    pub fn ca_params(self) -> CertificateParams {
        let name = match self {
            Self::Peer => "Palisade peers",
            Self::Http => "Palisade API",
        };
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        set_validity(&mut params, now() + CA_LIFETIME);
        params
    }
}

pub struct Ca {
    purpose: Purpose,
    issuer: Issuer<'static, KeyPair>,
    /// The certificate in PEM format. During a rotation, the old CA follows it.
    pub certificate: String,
    /// The same certificates, to verify with.
    pub roots: RootCertStore,
    pub key: String,
    expires: Duration,
}

impl Ca {
    pub fn generate(purpose: Purpose) -> anyhow::Result<Self> {
        let params = purpose.ca_params();
        let key = generate_key()?;
        let certificate = params.self_signed(&key).context(CANNOT_MAKE)?;
        Ok(Self {
            purpose,
            certificate: certificate.pem(),
            roots: roots(&[certificate.der().clone()])?,
            key: key.serialize_pem(),
            expires: now() + CA_LIFETIME,
            issuer: Issuer::new(params, key),
        })
    }

    /// Reads a CA that [`Ca::save`] wrote.
    pub fn open(operator: &Path, purpose: Purpose) -> anyhow::Result<Self> {
        let path = |end| operator.join(format!("{purpose}-ca.{end}"));
        let certificates = read_certificates(&path("crt"))?;
        let key = read_file(&path("key"))?;
        let der = private_key(key.as_bytes());
        let der = der.map_err(|error| anyhow!("{} {error}", path("key").display()))?;
        let key_pair = KeyPair::try_from(&der).ok().with_context(|| {
            format!(
                "{} holds no PEM private key in the format PKCS#8; `openssl pkey` converts to it",
                path("key").display()
            )
        })?;
        let path = path("crt");
        let validity = certificates
            .first()
            .and_then(|certificate| certificate_validity(certificate))
            .with_context(|| format!("{} holds no PEM certificate", path.display()))?;
        if validity.end <= now() {
            bail!(
                "the CA in {} expired at {}, so nobody accepts what it issues. Replace it with \
                 `palisaded rotate-ca {purpose}`",
                path.display(),
                format_rfc3339_seconds(std::time::UNIX_EPOCH + validity.end)
            );
        }
        Ok(Self {
            purpose,
            issuer: Issuer::new(purpose.ca_params(), key_pair),
            certificate: certificates.iter().map(to_pem).collect(),
            roots: roots(&certificates)?,
            key,
            expires: validity.end,
        })
    }

    /// For a CA with another name or key id than those of [`Ca::generate`].
    pub fn with_issuer(self, issuer: Issuer<'static, KeyPair>) -> Self {
        Self { issuer, ..self }
    }

    /// Writes the certificate and the key for [`Ca::open`].
    pub fn save(&self, operator: &Path) -> anyhow::Result<()> {
        let file = |end| operator.join(format!("{}-ca.{end}", self.purpose));
        write_file(&file("crt"), 0o644, &self.certificate)?;
        write_file(&file("key"), 0o600, &self.key)
    }

    /// Issues a certificate for a node with these host names and IP addresses, and writes it with its key.
    pub fn issue(&self, node: &str, hosts: &[String], folder: &Path) -> anyhow::Result<()> {
        let mut hosts = hosts.to_vec();
        let mut usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        match self.purpose {
            Purpose::Peer => usages.push(ExtendedKeyUsagePurpose::ClientAuth),
            Purpose::Http => {
                // For programs on the node itself.
                hosts.extend(["localhost", "127.0.0.1", "::1"].map(str::to_owned));
                hosts.sort();
                hosts.dedup();
            }
        }
        let mut params = CertificateParams::new(hosts.clone()).context(CANNOT_MAKE)?;
        params.distinguished_name.push(DnType::CommonName, node);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages;
        params.use_authority_key_identifier_extension = true;
        set_validity(&mut params, self.expires.min(now() + NODE_LIFETIME));
        let key = generate_key()?;
        let certificate = params.signed_by(&key, &self.issuer).context(CANNOT_MAKE)?;
        self.verify(certificate.der(), &hosts).map_err(|why| {
            let name = self.purpose;
            anyhow!(
                "certificates that {name}-ca.key signs are not valid under {name}-ca.crt: {why:#}. Was one of the \
                 files replaced?"
            )
        })?;
        let file = |end| folder.join(format!("{}.{end}", self.purpose));
        write_file(&file("crt"), 0o644, &certificate.pem())?;
        write_file(&file("key"), 0o640, &key.serialize_pem())
    }

    /// Verifies the issued certificate with the CA's certificate. This fails if the operator has replaced the CA's
    /// files, and its key and its certificate do not belong together.
    fn verify(&self, issued: &CertificateDer<'_>, hosts: &[String]) -> anyhow::Result<()> {
        let roots = Arc::new(self.roots.clone());
        let provider = user_input::crypto_provider();
        let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider).build()?;
        for host in hosts {
            let name = server_name(&address(&host.replace('*', "any"), 1))?;
            verifier.verify_server_cert(issued, &[], &name, &[], UnixTime::now())?;
        }
        Ok(())
    }
}

/// Reads the certificates in a file. There is at least one.
pub fn read_certificates(path: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let name = path.display().to_string();
    let content = read_certificate_file(&name, path).map_err(anyhow::Error::msg)?;
    user_input::certificates(&content).map_err(|error| anyhow!("{name} {error}"))
}

pub fn roots(authorities: &[CertificateDer<'static>]) -> anyhow::Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots
            .add(authority.clone())
            .context("a CA cannot be used")?;
    }
    Ok(roots)
}

/// `HOST:PORT`, with brackets around an IPv6 address.
pub fn address(host: &str, port: u16) -> String {
    match host.parse::<IpAddr>() {
        Ok(ip) => std::net::SocketAddr::new(ip, port).to_string(),
        Err(_) => format!("{host}:{port}"),
    }
}

fn now() -> Duration {
    Duration::from_millis(unix_ms())
}

fn set_validity(params: &mut CertificateParams, end: Duration) {
    let at = |time| date_time_ymd(1970, 1, 1) + time;
    params.not_before = at(now().saturating_sub(BACKDATED));
    params.not_after = at(end);
}
