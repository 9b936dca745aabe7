//! Says which members run which version of `palisaded`.

use std::time::Duration;

use futures::future::join_all;
use itertools::Itertools;
use lock_api::ClusterResponse;
use tokio::time::timeout;

use super::details::members_by_name;
use crate::access::connection::Connection;

/// Behind a proxy, this machine may be unable to reach the members, so the wait is short.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns pairs of a version and a member's name, with the responding node first. Members that do not respond are
/// left out. It asks each member directly, because released nodes do not tell each other their versions.
pub(super) async fn ask_members<'a>(
    cluster: &'a ClusterResponse,
    connection: &Connection,
) -> Vec<(String, &'a str)> {
    let Some(own) = &cluster.version else {
        return Vec::new();
    };
    let mut members = members_by_name(cluster);
    members.sort_by_key(|member| member.node_id != cluster.answered_by);
    let asked = members.into_iter().map(async |member| {
        let version = if member.node_id == cluster.answered_by {
            own.clone()
        } else if member.reachable {
            let client = connection.client_of_member(member).ok()?;
            let response = timeout(RESPONSE_TIMEOUT, client.version()).await;
            response.ok()?.ok()?.version
        } else {
            return None;
        };
        Some((version, member.name.as_str()))
    });
    join_all(asked).await.into_iter().flatten().collect()
}

/// Groups the members by version, as in `0.9.0 on a; 0.8.0 on b, c`.
pub(super) fn describe(versions: &[(String, &str)]) -> String {
    let distinct = versions.iter().map(|(version, _)| version).unique();
    let mut groups = distinct.map(|version| {
        let members = versions.iter().filter(|(its, _)| its == version);
        let names = members.map(|(_, name)| name).sorted().join(", ");
        format!("{version} on {names}")
    });
    groups.join("; ")
}
