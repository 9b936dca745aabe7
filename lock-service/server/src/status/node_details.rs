//! Collects what `palisade status --details` shows of this node, besides its progress.

use std::collections::BTreeMap;
use std::sync::Arc;

use lock_api::{NodeId, NodeResponse};
use lock_model::LockTable;
use raft_core::{MutualTls, PeerSecurity, check_peer_certificates};

use super::file_checks::{dry_run, read_peer_certificate};
use super::restart_check::RestartCheck;
use crate::COMMIT;
use crate::auth::Auth;
use crate::cluster_clock::unix_ms;
use crate::connections::certificate::Certificate;
use crate::service::Service;
use crate::settings::config::ServeConfig;

#[derive(Default)]
pub struct NodeDetails {
    settings: BTreeMap<String, String>,
    pub(super) http_certificate: Option<Arc<Certificate>>,
    pub(super) restart_check: RestartCheck,
    peer_tls: Option<MutualTls>,
    peer_address: String,
}

impl NodeDetails {
    pub fn new(
        config: &ServeConfig,
        http_certificate: Option<Arc<Certificate>>,
        restart_check: RestartCheck,
    ) -> Self {
        let peer_tls = match &config.node.security {
            PeerSecurity::MutualTls(tls) => Some(tls.clone()),
            PeerSecurity::Plaintext => None,
        };
        Self {
            settings: config.common_settings(),
            http_certificate,
            restart_check,
            peer_tls,
            peer_address: config.node.member.peer_address.clone(),
        }
    }

    /// Returns the details. Reads the certificate for peers from disk, as each new peer connection does. Blocking.
    pub fn read(&self, service: &Service, auth: &Auth) -> NodeResponse {
        NodeResponse {
            node_id: NodeId(service.node().id().0),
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
            sync_ms: Some(service.node().status().progress.health.sync_ms),
            memory_bytes: Some(service.read(LockTable::memory_bytes)),
            memory_limit_bytes: service.memory_limit.table_bytes(),
            settings: self.settings.clone(),
        }
    }
}

/// Returns when the certificate for peers expires, in Unix time, or `None` if its files cannot be used for another
/// reason.
fn certificate_expiry(tls: &MutualTls, address: &str) -> Option<u64> {
    let checked = dry_run(|| check_peer_certificates(tls, address));
    let (_, expiry) = read_peer_certificate(tls).ok()?;
    let end = expiry.as_secs();
    (checked.is_ok() || end < unix_ms() / 1_000).then_some(end)
}
