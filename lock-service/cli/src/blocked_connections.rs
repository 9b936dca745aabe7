//! Tells the user which members cannot open connections to which other members.

use lock_api::{ClusterResponse, MemberView};

use crate::details::members_by_name;

/// Returns one line of text for each problem. The text is empty if all reachable members can connect to each other.
pub(crate) fn describe(cluster: &ClusterResponse) -> String {
    let mut members = members_by_name(cluster);
    // Skip members that do not answer: the table of members shows them as unreachable.
    members.retain(|member| member.reachable);
    let cannot_connect =
        |from: &MemberView, to: &MemberView| from.cannot_connect_to.contains(&to.node_id);
    let mut text = String::new();
    for (place, to) in members.iter().enumerate() {
        let (name, address) = (&to.name, &to.peer_address);
        let one_way: Vec<&str> = members
            .iter()
            .filter(|from| cannot_connect(from, to))
            .filter(|from| !cannot_connect(to, from))
            .map(|from| from.name.as_str())
            .collect();
        if !one_way.is_empty() {
            text.push_str(&format!(
                "network  {} cannot open connections to {name} ({address}), though {name} can in the other direction: a \
                 firewall may block this port\n",
                one_way.join(" and ")
            ));
        }
        for other in &members[..place] {
            if cannot_connect(to, other) && cannot_connect(other, to) {
                text.push_str(&format!(
                    "network  {} ({}) and {name} ({address}) cannot reach each other\n",
                    other.name, other.peer_address
                ));
            }
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::status::tests::cluster;

    #[test]
    fn describe_names_each_blocked_port_or_pair_once() {
        for (cannot_connect_to, expected) in [
            ([vec![], vec![], vec![]], ""),
            (
                [vec![], vec!["a"], vec!["a"]],
                "network  b and c cannot open connections to a (a:1), though a can in the other direction",
            ),
            (
                [vec![], vec!["c"], vec!["b"]],
                "network  b (b:1) and c (c:1) cannot reach each other\n",
            ),
        ] {
            let cluster = cluster(cannot_connect_to.map(|names| {
                let ids = names.iter().map(|name| format!("00000000000{name}"));
                json!({"cannot_connect_to": ids.collect::<Vec<_>>()})
            }));
            let text = describe(&cluster);
            assert!(text.starts_with(expected), "{text}");
            assert_eq!(text.lines().count(), usize::from(!expected.is_empty()));
        }
    }
}
