//! Lets a [console](super::console) page from another member read the responses of this node (CORS). The page can then
//! continue with this node if the other member fails. Browsers allow such reads only with this node's permission, and
//! the node gives the permission only to pages of members.

use std::time::Duration;

use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, Method, header};
use lock_api::POSITION_HEADER;
use tower_http::cors::{AllowOrigin, CorsLayer};

use super::App;

/// How long a browser may remember the permission before it asks again.
const PREFLIGHT_MAX_AGE: Duration = Duration::from_secs(600);

/// Returns the HTTP addresses of the members. Leaves out addresses with characters that are not safe in a header.
pub fn member_addresses(app: &App) -> Vec<String> {
    let Ok(service) = app.started() else {
        return Vec::new();
    };
    let is_address = |address: &String| {
        let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".:-[]".contains(&byte);
        !address.is_empty() && address.bytes().all(allowed)
    };
    service
        .node()
        .status()
        .members
        .into_iter()
        .map(|member| member.member.service_address)
        .filter(is_address)
        .collect()
}

pub fn allow_member_pages(app: App) -> CorsLayer {
    let is_member_page = move |origin: &HeaderValue, _: &Parts| {
        let origin = origin.to_str();
        origin.is_ok_and(|origin| is_member(origin, &member_addresses(&app)))
    };
    CorsLayer::new()
        .allow_origin(AllowOrigin::predicate(is_member_page))
        .allow_methods([Method::GET, Method::POST])
        .allow_headers([header::AUTHORIZATION, header::CONTENT_TYPE])
        .expose_headers([HeaderName::from_static(POSITION_HEADER)])
        .max_age(PREFLIGHT_MAX_AGE)
        .vary([header::ORIGIN])
}

fn is_member(origin: &str, members: &[String]) -> bool {
    let (address, default_port) = match origin.split_once("://") {
        Some(("http", address)) => (address, 80),
        Some(("https", address)) => (address, 443),
        _ => return false,
    };
    let address = match address.strip_prefix("localhost:") {
        Some(port) => format!("127.0.0.1:{port}"),
        None => address.to_owned(),
    };
    let with_port = format!("{address}:{default_port}");
    members.iter().any(|it| *it == address || *it == with_port)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_member_accepts_only_addresses_of_members() {
        let members = ["127.0.0.1:7101", "n2.example:443"].map(str::to_owned);
        for (origin, expected) in [
            ("http://127.0.0.1:7101", true),
            ("http://localhost:7101", true),
            ("https://n2.example", true),
            ("http://n2.example", false),
            ("http://127.0.0.1:71011", false),
            ("http://127.0.0.1", false),
            ("http://evil.example:7101", false),
            ("null", false),
        ] {
            assert_eq!(is_member(origin, &members), expected, "{origin}");
        }
    }
}
