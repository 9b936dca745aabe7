//! Protects a node that relies on loopback from DNS rebinding: a web page's owner points its name at 127.0.0.1, and the
//! browser lets the page use the node. Such requests have the page's name in `Host`.

use std::net::IpAddr;

use axum::http::uri::Authority;
use axum::http::{HeaderMap, header};
use lock_api::ErrorCode;

use super::Shared;
use crate::http::problem::Failure;
use crate::settings::config::ServeConfig;

/// The host names that a node advertises.
pub struct OwnHosts(Vec<String>);

impl OwnHosts {
    /// Returns `None` if the node needs no check. With HTTPS, the browser compares the name with the certificate.
    pub fn of(config: &ServeConfig) -> Option<Self> {
        let member = &config.node.member;
        let addresses = [&member.service_address, &member.peer_address];
        let hosts = addresses
            .into_iter()
            .filter_map(|it| host_of(it.as_bytes()));
        (config.http_certificate.is_none() && !config.is_insecure()).then(|| Self(hosts.collect()))
    }

    fn accepts(&self, host_header: &[u8]) -> bool {
        host_of(host_header).is_some_and(|host| {
            // Nobody on the internet owns a name without a dot, such as `localhost` or the upstream of nginx.
            !host.contains('.')
                || host.ends_with(".localhost")
                // This domain is reserved too. Containers reach their machine at names such as `host.docker.internal`.
                || host.ends_with(".internal")
                || host == "localhost.localdomain"
                || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
                || self.0.contains(&host)
        })
    }
}

fn host_of(address: &[u8]) -> Option<String> {
    let address = Authority::try_from(address).ok()?;
    Some(address.host().trim_end_matches('.').to_ascii_lowercase())
}

impl Shared {
    /// Rejects a foreign `Host`, unless requests need an access token, which a foreign page does not have.
    pub(super) fn check_host(&self, headers: &HeaderMap) -> Result<(), Failure> {
        let (Some(own), Some(host)) = (&self.own_hosts, headers.get(header::HOST)) else {
            return Ok(());
        };
        if own.accepts(host.as_bytes()) || self.auth.requires_token() == Some(true) {
            return Ok(());
        }
        // A node that is starting may yet learn of access tokens, so the client must retry.
        self.started()?;
        let detail = format!(
            "this node has no access tokens, so it rejects the foreign `Host` {host:?}, which a web page could send. \
             Connect to localhost or an IP address, or start the node with this name in --advertise-http, with \
             --initial-admin, or with --insecure"
        );
        Err(Failure::new(ErrorCode::Forbidden, detail))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_hosts_that_no_stranger_can_own() {
        let own = OwnHosts(vec!["n1.example".to_owned()]);
        let accepted = "localhost LOCALHOST.:7101 app.localhost:80 127.0.0.2:7101 10.0.0.1 [::1]:7101 \
                        [::ffff:127.0.0.1] palisade N1.example.:8080 host.docker.internal:7101";
        for host in accepted.split(' ') {
            assert!(own.accepts(host.as_bytes()), "{host}");
        }
        let rejected = "other.example other.example.:7101 localhost.example 127.0.0.1.example a.n1.example \
                        example.notlocalhost internal.example a/b";
        for host in rejected.split(' ') {
            assert!(!own.accepts(host.as_bytes()), "{host}");
        }
    }
}
