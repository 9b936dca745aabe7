//! Chooses the scheme of an endpoint that was written without one, so that no access token is sent unencrypted by
//! accident. `tests/support/inputs/schemes.json` has the cases.

use std::net::IpAddr;

/// The settings that decide the scheme.
#[derive(Debug, Clone, Copy, Default)]
pub struct SchemeSettings {
    /// Whether the user has given a CA.
    pub has_ca: bool,
    /// Whether requests carry an access token, or another `Authorization` header.
    pub has_token: bool,
    /// Whether requests go through a proxy, which may be on another machine.
    pub has_proxy: bool,
}

/// An endpoint whose scheme only the user can choose.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "endpoint `{0}` has no scheme: write https://{0}, or http://{0} to send the access token unencrypted"
)]
pub struct MissingScheme(String);

impl SchemeSettings {
    /// Returns the scheme for `HOST:PORT`. An IPv6 address is in brackets.
    ///
    /// # Errors
    /// If `http` would send the access token to another machine.
    pub fn scheme_of(self, address: &str) -> Result<&'static str, MissingScheme> {
        if self.has_ca {
            return Ok("https");
        }
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
        let is_local =
            host.eq_ignore_ascii_case("localhost") || ip.is_ok_and(|it| it.is_loopback());
        if self.has_token && (self.has_proxy || !is_local) {
            return Err(MissingScheme(address.to_owned()));
        }
        Ok("http")
    }
}
