//! Lets the [console](super::console) pages that other members have served read responses of this node. So such a page
//! can continue with this node if the other one fails. Browsers allow that only if this node does. It allows it to
//! nobody else.

use std::time::Duration;

use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, Method, header};
use lock_api::POSITION_HEADER;
use tower_http::cors::{AllowOrigin, CorsLayer};

use super::App;

/// How long a browser needs not ask again.
const PERMISSION_LASTS: Duration = Duration::from_secs(600);

/// The HTTP addresses of all members, as far as they can be part of a header.
pub fn member_addresses(app: &App) -> Vec<String> {
    let Ok(service) = app.service() else {
        return Vec::new();
    };
    let is_address = |address: &String| {
        let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".:-[]".contains(&byte);
        !address.is_empty() && address.bytes().all(allowed)
    };
    let members = service.node().status().members.into_iter();
    let addresses = members.map(|member| member.member.service_address);
    addresses.filter(is_address).collect()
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
        .max_age(PERMISSION_LASTS)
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
