//! Bodies of the route that lists the clients of all nodes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use crate::Principal;

/// The programs at one address that use the same port, access token and library.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClientView {
    /// The IP address from which the connections come. Behind a proxy, this is the proxy's.
    pub address: String,
    /// `http` or `redis`.
    pub protocol: String,
    /// Name of the access token; absent if the client sent no valid one, or needs none.
    pub access_token: Option<Principal>,
    /// The library and its version as the client names them, such as `palisade-go/0.9.0`; empty if it does not.
    pub library: String,
    /// Names of the nodes that the client has used.
    pub nodes: Vec<String>,
    /// The number of its open connections.
    pub connections: u64,
    /// The number of its requests.
    pub requests: u64,
    /// The number of its errors, by code. A failed TLS handshake has the code `tls_handshake`.
    pub errors: BTreeMap<String, u64>,
    /// When its last request arrived, in milliseconds since 1970.
    pub last_seen_unix_ms: u64,
    /// When it last got an error, in milliseconds since 1970.
    pub last_error_unix_ms: Option<u64>,
}

/// 200 response of `GET /v1/cluster/clients`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClientsResponse {
    /// The clients that are connected or were seen in the last 24 hours, those with the most errors first. A node
    /// forgets its clients when it restarts.
    pub clients: Vec<ClientView>,
    /// Whether a node has more than the 5,000 clients that it lists.
    pub has_more: bool,
    /// Names of the members that did not respond.
    pub unreachable: Vec<String>,
}
