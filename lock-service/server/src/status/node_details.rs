//! Collects what `palisade status --details` shows of this node, besides its progress.

use std::collections::BTreeMap;
use std::sync::Arc;

use lock_api::{NodeId, NodeResponse};
use raft_core::{
    MutualTls, PeerSecurity, Pem, certificate_validity, certificates_with_key,
    check_peer_certificates, read_certificate_file,
};
use tracing::subscriber::{NoSubscriber, with_default};

use crate::COMMIT;
use crate::auth::Auth;
use crate::connections::certificate::Certificate;
use crate::settings::config::ServeConfig;

#[derive(Default)]
pub struct NodeDetails {
    settings: BTreeMap<String, String>,
    http_certificate: Option<Arc<Certificate>>,
    peer_tls: Option<MutualTls>,
    peer_address: String,
}

impl NodeDetails {
    pub fn new(config: &ServeConfig, http_certificate: Option<Arc<Certificate>>) -> Self {
        let peer_tls = match &config.node.security {
            PeerSecurity::MutualTls(tls) => Some(tls.clone()),
            PeerSecurity::Plaintext => None,
        };
        Self {
            settings: config.common_settings(),
            http_certificate,
            peer_tls,
            peer_address: config.node.member.peer_address.clone(),
        }
    }

    /// Returns the details. Reads the certificate for peers from disk, as each new peer connection does. Blocking.
    pub fn read(&self, node_id: NodeId, auth: &Auth) -> NodeResponse {
        NodeResponse {
            node_id,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            commit: COMMIT.map(str::to_owned),
            http_certificate_expires: self
                .http_certificate
                .as_ref()
                .map(|certificate| certificate.expires_at().as_secs()),
            peer_certificate_expires: self
                .peer_tls
                .as_ref()
                .and_then(|tls| certificate_expiry(tls, &self.peer_address)),
            auth_file_hash: auth.file_fingerprint(),
            settings: self.settings.clone(),
        }
    }
}

/// Returns when the certificate for peers expires, in Unix time, or `None` if its files cannot be used.
fn certificate_expiry(tls: &MutualTls, address: &str) -> Option<u64> {
    // Turn logging off, because this call would repeat a warning of the start.
    with_default(NoSubscriber::default(), || {
        check_peer_certificates(tls, address)
    })
    .ok()?;
    let read = |pem: &Pem| match pem {
        Pem::Text(text) => Some(text.clone()),
        Pem::File(path) => read_certificate_file("", path).ok(),
    };
    let (chain, key) = (read(&tls.certificate)?, read(&tls.key)?);
    let (certificates, _) = certificates_with_key(("", &chain), ("", &key)).ok()?;
    Some(certificate_validity(certificates.first()?)?.end.as_secs())
}
