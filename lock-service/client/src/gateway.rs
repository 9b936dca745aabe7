//! The settings for what stands between a client and the nodes: an egress proxy, or a gateway that wants a client
//! certificate, extra headers or a path prefix. Errors never quote a password or the value of a header.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::Uri;
use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use lock_api::{NONCE_HEADER, TIMEOUT_HEADER};
use percent_encoding::percent_decode_str;

use crate::Error;

/// The headers that HTTP or the client needs for itself.
const OWN_HEADERS: [&str; 7] = [
    "host",
    "connection",
    "content-length",
    "content-type",
    "transfer-encoding",
    NONCE_HEADER,
    TIMEOUT_HEADER,
];

/// The settings as the user gave them.
#[derive(Default)]
pub(crate) struct GatewayOptions {
    pub(crate) proxy: Option<String>,
    /// The contents of the files with the certificate and with its key.
    pub(crate) certificate: Option<(Vec<u8>, Vec<u8>)>,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) path_prefix: Option<String>,
}

/// The checked settings, except for the certificate, which belongs to the TLS settings.
pub(crate) struct Gateway {
    pub(crate) proxy: Option<Proxy>,
    pub(crate) headers: HeaderMap,
    /// Empty, or a path with a slash at its beginning and none at its end.
    pub(crate) path_prefix: String,
}

#[derive(Clone)]
pub(crate) struct Proxy {
    /// `http://host:port`, without user and password.
    pub(crate) address: Uri,
    pub(crate) authorization: Option<HeaderValue>,
}

impl GatewayOptions {
    /// Returns the name of one of the options that are set.
    pub(crate) fn any_name(&self) -> Option<&'static str> {
        [
            ("proxy", self.proxy.is_some()),
            ("client_certificate", self.certificate.is_some()),
            ("header", !self.headers.is_empty()),
            ("path_prefix", self.path_prefix.is_some()),
        ]
        .into_iter()
        .find_map(|(name, is_set)| is_set.then_some(name))
    }

    pub(crate) fn check(&self) -> Result<Gateway, Error> {
        Ok(Gateway {
            proxy: self.proxy.as_deref().map(parse_proxy).transpose()?,
            headers: self
                .headers
                .iter()
                .map(|(name, value)| parse_header(name, value))
                .collect::<Result<_, _>>()?,
            path_prefix: parse_path_prefix(self.path_prefix.as_deref().unwrap_or_default())?,
        })
    }
}

fn parse_proxy(text: &str) -> Result<Proxy, Error> {
    let invalid = |why: &str| {
        Error::SetUp(format!(
            "the proxy {why}; expected http://HOST:PORT or http://USER:PASSWORD@HOST:PORT"
        ))
    };
    let url: Uri = text.trim().parse().map_err(|_| invalid("is not a URL"))?;
    let (Some("http"), Some(authority)) = (url.scheme_str(), url.authority()) else {
        return Err(invalid("does not begin with http://"));
    };
    if url.path() != "/" || url.query().is_some() || text.contains('#') {
        return Err(invalid("has more than a host and a port"));
    }
    let (credentials, address) = match authority.as_str().rsplit_once('@') {
        Some((credentials, address)) => (Some(credentials), address),
        None => (None, authority.as_str()),
    };
    let has_port = address != authority.host();
    if authority.host().is_empty() || (has_port && matches!(url.port_u16(), None | Some(0))) {
        return Err(invalid("has an invalid host or port"));
    }
    let authorization = credentials.map(|credentials| {
        let mut pair: Vec<u8> = percent_decode_str(credentials).collect();
        if !credentials.contains(':') {
            pair.push(b':');
        }
        secret_value(&format!("Basic {}", STANDARD.encode(pair)))
            .ok_or_else(|| invalid("has an invalid user or password"))
    });
    Ok(Proxy {
        address: format!("http://{address}")
            .parse()
            .map_err(|_| invalid("has an invalid host or port"))?,
        authorization: authorization.transpose()?,
    })
}

fn parse_header(name: &str, value: &str) -> Result<(HeaderName, HeaderValue), Error> {
    // An invalid name may be a whole line, with a secret in it.
    let name = HeaderName::try_from(name).map_err(|_| {
        Error::SetUp("the name of a header is empty, or has an invalid character".to_owned())
    })?;
    if OWN_HEADERS.contains(&name.as_str()) {
        return Err(Error::SetUp(format!(
            "the header {name} cannot be set, because the client needs it"
        )));
    }
    let value = secret_value(value.trim_matches([' ', '\t'])).ok_or_else(|| {
        Error::SetUp(format!(
            "the value of the header {name} has a control character"
        ))
    })?;
    Ok((name, value))
}

fn secret_value(text: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::try_from(text).ok()?;
    value.set_sensitive(true);
    Some(value)
}

fn parse_path_prefix(text: &str) -> Result<String, Error> {
    let path = text.strip_prefix('/').unwrap_or(text);
    if path.is_empty() {
        return Ok(String::new());
    }
    let path = path.strip_suffix('/').unwrap_or(path);
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._~!$&'()*+,;=:@%".contains(c);
    let is_segment = |part: &str| !matches!(part, "" | "." | "..") && part.chars().all(is_allowed);
    if !path.split('/').all(is_segment) {
        return Err(Error::SetUp(format!(
            "the path prefix {text:?} is not a plain path such as /locks"
        )));
    }
    Ok(format!("/{path}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_proxy_separates_the_credentials() {
        let proxy = parse_proxy("http://me:p%40ss@[::1]:3128/").unwrap();
        assert_eq!(proxy.address, "http://[::1]:3128");
        assert_eq!(proxy.authorization.unwrap(), "Basic bWU6cEBzcw==");
        assert!(
            parse_proxy("http://egress")
                .unwrap()
                .authorization
                .is_none()
        );
    }

    #[test]
    fn parse_proxy_reveals_no_password_in_errors() {
        for text in [
            "me:sesame@egress:3128",
            "socks5://me:sesame@egress:1080",
            "http://me:sesame@egress:99999",
            "http://me:sesame@egress:0",
            "http://me:sesame@:3128",
            "http://me:sesame@egress:3128/path",
            "http://me:open sesame@egress:3128",
            "http://me:1#sesame@egress:3128",
        ] {
            let error = parse_proxy(text).err().expect(text).to_string();
            assert!(
                error.contains("the proxy") && !error.contains("sesame"),
                "{error}"
            );
        }
    }

    #[test]
    fn parse_header_refuses_what_would_break_a_request() {
        for (name, value) in [
            ("Content-Length", "sesame"),
            ("x-key: sesame", ""),
            ("x-key", "sesame\r\nhost: other"),
        ] {
            let error = parse_header(name, value).unwrap_err().to_string();
            assert!(
                error.contains("header") && !error.contains("sesame"),
                "{error}"
            );
        }
    }

    #[test]
    fn parse_path_prefix_accepts_only_plain_paths() {
        for text in ["a/locks", "/a/locks", "/a/locks/"] {
            assert_eq!(parse_path_prefix(text).unwrap(), "/a/locks");
        }
        assert_eq!(parse_path_prefix("/").unwrap(), "");
        for text in [
            "//",
            "a//b",
            "/a/../b",
            "/a?b",
            "/a#b",
            "/a b",
            "http://a/b",
        ] {
            assert!(parse_path_prefix(text).is_err(), "{text}");
        }
    }
}
