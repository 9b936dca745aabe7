//! `palisade status --details`: shows each member's version, memory, sync time and certificates, and
//! the settings that differ.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::bail;
use futures::future::join_all;
use itertools::Itertools;
use lock_api::{ClusterResponse, MemberView, NodeResponse};
use serde::Serialize;
use tokio::time::timeout;

use crate::access::connection::Connection;
use crate::output::{Output, or_dash};
use crate::text::unix_time;

/// A member that does not answer within this time is shown without details.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
const NO_FILE: &str = "none";

#[derive(Serialize)]
pub(crate) struct Details<'a> {
    #[serde(flatten)]
    cluster: &'a ClusterResponse,
    details: Vec<MemberDetails>,
}

#[derive(Serialize)]
struct MemberDetails {
    name: String,
    #[serde(flatten)]
    node: Option<NodeResponse>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

impl<'a> Details<'a> {
    pub(crate) async fn ask_members(cluster: &'a ClusterResponse, connection: &Connection) -> Self {
        let members = members_by_name(cluster).into_iter();
        let details = join_all(members.map(async |member| {
            let (node, error) = match ask(member, connection).await {
                Ok(node) => (Some(node), None),
                Err(error) => (None, Some(explain(member, &error))),
            };
            let name = member.name.clone();
            MemberDetails { name, node, error }
        }));
        Self {
            cluster,
            details: details.await,
        }
    }

    pub(crate) fn describe(&self, output: Output) -> String {
        let now = unix_time().as_secs();
        let rows = self.details.iter().map(|member| {
            let node = member.node.as_ref();
            let left = |end: fn(&NodeResponse) -> Option<u64>| {
                or_dash(node.and_then(end).map(|end| time_left(end, now)))
            };
            [
                member.name.clone(),
                or_dash(node.map(|node| &node.version)),
                or_dash(node.and_then(|node| node.commit.as_ref())),
                left(|node| node.http_certificate_expires),
                left(|node| node.peer_certificate_expires),
                or_dash(node.and_then(describe_memory)),
                or_dash(
                    node.and_then(|node| node.sync_ms)
                        .map(|ms| format!("{ms} ms")),
                ),
            ]
        });
        let header =
            "NAME  VERSION  COMMIT  HTTP CERTIFICATE  PEER CERTIFICATE  MEMORY FOR LOCKS  SYNC";
        let mut text = output.table(header, rows);
        for member in &self.details {
            if let Some(error) = &member.error {
                text.push_str(&format!("{}: {error}\n", member.name));
            }
        }
        text + &self.differences()
    }

    /// Returns one line for each setting that differs between the members.
    fn differences(&self) -> String {
        let mut values: BTreeMap<&str, Vec<(&str, &str)>> = BTreeMap::new();
        for member in &self.details {
            let node = member.node.as_ref();
            let Some(node) = node.filter(|node| !node.settings.is_empty()) else {
                continue;
            };
            let file = node.auth_file_hash.as_deref().unwrap_or(NO_FILE);
            // The first 8 digits of the hash are enough for a comparison.
            let file = file.get(..8).unwrap_or(file);
            let settings = node
                .settings
                .iter()
                .map(|(name, value)| (name.as_str(), value.as_str()));
            for (name, value) in settings.chain([("access tokens in auth_file", file)]) {
                values.entry(name).or_default().push((&member.name, value));
            }
        }
        let mut text = String::new();
        for (name, by_member) in values {
            if !by_member.iter().map(|(_, value)| value).all_equal() {
                let by_member = by_member
                    .iter()
                    .map(|(member, value)| format!("{member} {value}"))
                    .format(", ");
                text.push_str(&format!("DIFFERENT {name}: {by_member}\n"));
            }
        }
        text
    }
}

/// Behind a proxy or load balancer, a member can be healthy although this machine cannot connect to it.
fn explain(member: &MemberView, error: &anyhow::Error) -> String {
    if member.reachable {
        format!(
            "is running, but its details need a direct request to {}, which failed from this machine ({error:#})",
            member.http_address
        )
    } else {
        format!("{error:#}")
    }
}

async fn ask(member: &MemberView, connection: &Connection) -> anyhow::Result<NodeResponse> {
    let client = connection.client_of_member(member)?;
    match timeout(ANSWER_TIMEOUT, client.node()).await {
        Ok(answer) => Ok(answer?),
        Err(_) => bail!("the request timed out"),
    }
}

fn describe_memory(node: &NodeResponse) -> Option<String> {
    let used = node.memory_bytes?.div_ceil(1 << 20);
    Some(match node.memory_limit_bytes {
        Some(limit) => format!("{used} of {} MiB", limit.div_ceil(1 << 20)),
        None => format!("{used} MiB"),
    })
}

/// Describes how long a certificate is still valid. `end` and `now` are Unix times in seconds.
fn time_left(end: u64, now: u64) -> String {
    match end.checked_sub(now) {
        None => "EXPIRED".to_owned(),
        Some(left @ ..86_400) => format!("{} hours left", left / 3_600),
        Some(left) => format!("{} days left", left / 86_400),
    }
}

pub(crate) fn members_by_name(cluster: &ClusterResponse) -> Vec<&MemberView> {
    cluster
        .members
        .iter()
        .sorted_by_key(|member| &member.name)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::status::tests::cluster;

    #[test]
    fn settings_are_shown_where_members_differ() {
        let cluster = &cluster([]);
        let member = |name: &str, keep: &str, file: Option<&str>| MemberDetails {
            name: name.to_owned(),
            node: serde_json::from_value(serde_json::json!({
                "node_id": "00000000000a", "version": "1", "auth_file_hash": file,
                "settings": {"keep_entries": keep, "election_timeout_ms": "200"},
            }))
            .unwrap(),
            error: None,
        };
        let silent = MemberDetails {
            name: "d".to_owned(),
            node: None,
            error: Some("it does not answer".to_owned()),
        };
        let details = vec![
            member("a", "1", Some("0123456789")),
            member("b", "2", Some("0123456789")),
            member("c", "1", None),
            silent,
        ];
        let differences = Details { cluster, details }.differences();
        let expected = "DIFFERENT access tokens in auth_file: a 01234567, b 01234567, c none\n\
                        DIFFERENT keep_entries: a 1, b 2, c 1\n";
        assert_eq!(differences, expected);
    }

    #[test]
    fn time_left_shows_expired_certificates() {
        let shown = [99, 100 + 7_200, 100 + 86_400 * 30].map(|end| time_left(end, 100));
        assert_eq!(shown, ["EXPIRED", "2 hours left", "30 days left"]);
    }
}
