//! Tells the user which members cannot open connections to which other members.

use std::collections::BTreeMap;

use futures::future::join_all;
use itertools::Itertools;
use lock_api::{ClusterResponse, MemberView};

use crate::connection::Connection;
use crate::details::{ANSWER_TIMEOUT, members_by_name};
use crate::text::unix_time;

const DAY_SECONDS: i64 = 86_400;

/// By how many days the clock of a member is ahead, by its name. Such a member can reject valid certificates.
pub(crate) type WrongClocks = BTreeMap<String, i64>;

/// Asks the members for their clocks, but only if some connections fail.
pub(crate) async fn find_wrong_clocks(
    cluster: &ClusterResponse,
    connection: &Connection,
) -> WrongClocks {
    if describe(cluster, &WrongClocks::new()).is_empty() {
        return WrongClocks::new();
    }
    // The clocks are only a hint, so members that do not tell them are left out.
    let asked = cluster.members.iter().map(async |member| {
        let client = connection.client_of_member(member).ok()?;
        let answer = client.with_timeout(ANSWER_TIMEOUT).node_clock().await;
        Some((member.name.as_str(), answer.ok()?.date))
    });
    let clocks: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
    wrong_clocks(&clocks, unix_time().as_secs())
}

/// Compares each clock with the middle one of all, including that of this machine. Of two in the middle, the one that is
/// nearer to this machine's counts.
fn wrong_clocks(clocks: &[(&str, u64)], here: u64) -> WrongClocks {
    let times = clocks.iter().map(|(_, time)| *time);
    let all: Vec<_> = times.chain([here]).sorted().collect();
    let right = here.clamp(all[(all.len() - 1) / 2], all[all.len() / 2]);
    let days_ahead = |time: u64| time.wrapping_sub(right).cast_signed() / DAY_SECONDS;
    clocks
        .iter()
        .map(|(name, time)| ((*name).to_owned(), days_ahead(*time)))
        .filter(|(_, days)| *days != 0)
        .collect()
}

/// Returns one line of text for each problem. The text is empty if all reachable members can connect to each other.
pub(crate) fn describe(cluster: &ClusterResponse, wrong_clocks: &WrongClocks) -> String {
    let mut members = members_by_name(cluster);
    // Skip members that do not answer: the table of members shows them as unreachable.
    members.retain(|member| member.reachable);
    let cannot_connect =
        |from: &MemberView, to: &MemberView| from.cannot_connect_to.contains(&to.node_id);
    let mut text = String::new();
    let all = members.clone();
    members.retain(|member| {
        let is_blocked = all.iter().any(|other| cannot_connect(member, other) || cannot_connect(other, member));
        let Some(days) = wrong_clocks.get(&member.name).filter(|_| is_blocked) else {
            return true;
        };
        text.push_str(&format!(
            "clock    {} is {} {} {}, and connections between it and other nodes fail: by its date, their certificates \
             may not be valid. Set its clock\n",
            member.name,
            days.abs(),
            if days.abs() == 1 { "day" } else { "days" },
            if *days > 0 { "ahead" } else { "behind" }
        ));
        false
    });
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
    fn wrong_clock_is_named_instead_of_the_network() {
        let (now, year) = (1_800_000_000, 366 * 86_400);
        let cannot_connect_to = [vec![], vec![], vec!["00000000000a", "00000000000b"]];
        let cluster = cluster(cannot_connect_to.map(|ids| json!({"cannot_connect_to": ids})));
        for (of_c, here, expected) in [
            (now + year, now, "clock    c is 366 days ahead"),
            (now - year, now, "clock    c is 366 days behind"),
            (now + 60, now, "network  c cannot open"),
            (now, now + year, "network  c cannot open"),
        ] {
            let clocks = wrong_clocks(&[("a", now), ("b", now), ("c", of_c)], here);
            let text = describe(&cluster, &clocks);
            let is_expected = |line: &str| line.starts_with(expected);
            assert!(!text.is_empty() && text.lines().all(is_expected), "{text}");
        }
    }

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
            let text = describe(&cluster, &WrongClocks::new());
            assert!(text.starts_with(expected), "{text}");
            assert_eq!(text.lines().count(), usize::from(!expected.is_empty()));
        }
    }
}
