//! Parses the addresses of the cluster's nodes.

use std::fmt;
use std::str::FromStr;

use hyper::http::uri::Authority;
use lock_api::{DEFAULT_HTTP_PORT, DEFAULT_PEER_PORT};
use user_input::{MissingScheme, SchemeSettings, split_list, unquote};

/// Where a cluster started by `palisaded dev` listens.
pub const DEFAULT_ENDPOINTS: &str =
    "http://127.0.0.1:7101,http://127.0.0.1:7102,http://127.0.0.1:7103";

/// The port of `https://host`, where a proxy usually listens.
const HTTPS_PORT: u16 = 443;

/// The address of a node's HTTP API: `http://host:port` or `https://host:port`. The default port is 443 after
/// `https://`, and otherwise 7101. An address may have no scheme until a client chooses one: see
/// [`ClientBuilder::endpoints`](crate::ClientBuilder::endpoints).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Endpoint(String);

impl Endpoint {
    /// The address as `scheme://host:port`, or as `host:port` if it has no scheme yet.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether this address means the node at `url`.
    pub(crate) fn matches(&self, url: &str) -> bool {
        let adds_scheme =
            |url: &str, to: &str| url.split_once("://").is_some_and(|(_, rest)| rest == to);
        url == self.0 || adds_scheme(url, &self.0) || adds_scheme(&self.0, url)
    }

    /// Adds a scheme if there is none. Unless there is a CA, that is its scheme among the endpoints of the `saved` login.
    #[doc(hidden)]
    pub fn with_scheme(
        &self,
        settings: SchemeSettings,
        saved: &[String],
    ) -> Result<Self, MissingScheme> {
        if self.0.contains("://") {
            return Ok(self.clone());
        }
        let is_saved = |scheme: &&str| saved.contains(&format!("{scheme}://{self}"));
        let scheme = match ["https", "http"].into_iter().find(is_saved) {
            Some(scheme) if !settings.has_ca => scheme,
            _ => settings.scheme_of(&self.0)?,
        };
        Ok(Self(format!("{scheme}://{self}")))
    }

    /// The host name or IP address. An IPv6 address is in brackets.
    #[doc(hidden)]
    pub fn host(&self) -> &str {
        let authority = self.0.rsplit('/').next().unwrap_or_default();
        authority
            .rsplit_once(':')
            .map_or(authority, |(host, _)| host)
    }

    pub(crate) fn is_https(&self) -> bool {
        self.0.starts_with("https://")
    }

    /// Whether the port is a default peer port, which nodes use for each other and clients cannot use.
    pub(crate) fn is_peer_port(&self) -> bool {
        let port = self.0.rsplit(':').next().and_then(|port| port.parse().ok());
        // `palisaded dev` uses one port for each of its nodes.
        port.is_some_and(|port: u16| (DEFAULT_PEER_PORT..DEFAULT_PEER_PORT + 3).contains(&port))
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A text that is not the address of an HTTP API.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid endpoint `{text}`: {reason}; expected http://HOST:PORT or https://HOST:PORT")]
pub struct InvalidEndpoint {
    text: String,
    reason: String,
}

/// Parses endpoints that are separated by commas, semicolons or spaces, as in `PALISADE_ENDPOINTS`.
///
/// # Errors
/// Fails at the first part of the list that is not a valid endpoint.
pub fn parse_endpoints(list: &str) -> Result<Vec<Endpoint>, InvalidEndpoint> {
    split_list(list).map(str::parse).collect()
}

impl FromStr for Endpoint {
    type Err = InvalidEndpoint;

    fn from_str(text: &str) -> Result<Self, InvalidEndpoint> {
        let text = unquote(text);
        let invalid = |reason: &str| InvalidEndpoint {
            // Leaves out what precedes an `@`, because it can contain a password.
            text: text.rsplit('@').next().unwrap_or_default().to_owned(),
            reason: reason.to_owned(),
        };
        let (scheme, rest) = text.split_at(text.find("://").map_or(0, |at| at + "://".len()));
        let scheme = scheme.to_ascii_lowercase();
        let default_port = match scheme.as_str() {
            "" | "http://" => DEFAULT_HTTP_PORT,
            "https://" => HTTPS_PORT,
            _ => return Err(invalid("only http and https are supported")),
        };
        let authority = rest.trim_end_matches('/');
        if authority.is_empty() {
            return Err(invalid("the host is missing"));
        }
        if authority.contains(['/', '?', '#', '@']) {
            return Err(invalid("there is more than a host and a port"));
        }
        if authority.matches(':').count() > 1 && !authority.starts_with('[') {
            return Err(invalid(
                "an IPv6 address is in brackets, such as [::1]:7101",
            ));
        }
        let has_port = authority
            .rsplit(']')
            .next()
            .is_some_and(|end| end.contains(':'));
        let with_port = if has_port {
            authority.to_owned()
        } else {
            format!("{authority}:{default_port}")
        };
        let authority: Authority = with_port
            .parse()
            .map_err(|_| invalid("the host has invalid characters"))?;
        match (authority.host(), authority.port_u16()) {
            ("", _) => Err(invalid("the host is missing")),
            (_, None | Some(0)) => Err(invalid("the port is not a number from 1 to 65535")),
            (host, Some(port)) => Ok(Self(format!("{scheme}{host}:{port}"))),
        }
    }
}
