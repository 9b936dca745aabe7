//! Finds members whose clocks are so wrong that they cannot tell the leader their date. This machine's clock takes part.

use std::collections::BTreeMap;

use futures::future::join_all;
use itertools::Itertools;
use lock_api::{ClusterResponse, Finding};

use super::details::{ANSWER_TIMEOUT, members_by_name};
use crate::access::connection::Connection;
use crate::text::unix_time;

const DAY_SECONDS: i64 = 86_400;

/// By how many days the clock of a member is ahead, by its name. Such a member can reject valid certificates.
pub(crate) type WrongClocks = BTreeMap<String, i64>;

/// Asks the members for their clocks, but only if some connections fail, and the verdict names no clock.
pub(crate) async fn find_wrong_clocks(
    cluster: &ClusterResponse,
    findings: &[Finding],
    connection: &Connection,
) -> WrongClocks {
    if !findings.iter().any(is_about_connections) || findings.iter().any(|it| it.topic == "clock") {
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

/// If connections fail at a member whose clock is wrong, removes these findings, and returns a line about the clock.
pub(crate) fn replace_findings(
    cluster: &ClusterResponse,
    findings: &mut Vec<Finding>,
    wrong_clocks: &WrongClocks,
) -> String {
    let mut text = String::new();
    for member in members_by_name(cluster) {
        let is_about_it =
            |it: &Finding| is_about_connections(it) && it.members.contains(&member.node_id);
        if let Some(days) = wrong_clocks.get(&member.name)
            && findings.iter().any(is_about_it)
        {
            findings.retain(|finding| !is_about_it(finding));
            text.push_str(&format!(
                "clock    {} is {} {} {}, and connections between it and other nodes fail: by its clock, their certificates \
                 may not be valid. Set its clock\n",
                member.name,
                days.abs(),
                if days.abs() == 1 { "day" } else { "days" },
                if *days > 0 { "ahead" } else { "behind" }
            ));
        }
    }
    text
}

fn is_about_connections(finding: &Finding) -> bool {
    ["network", "tls"].contains(&finding.topic.as_str())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::cluster::status::describe_findings;
    use crate::cluster::status::tests::cluster;

    #[test]
    fn wrong_clock_is_named_instead_of_the_network() {
        let (now, year) = (1_800_000_000, 366 * 86_400);
        let cannot_connect_to = [vec![], vec![], vec!["00000000000a", "00000000000b"]];
        let cluster = cluster(cannot_connect_to.map(|ids| json!({"cannot_connect_to": ids})));
        let finding: Finding = serde_json::from_value(json!({
            "topic": "network", "text": "c cannot open connections to a, b", "stops_grants": false, "members": ["00000000000c"],
        }))
        .unwrap();
        for (of_c, here, expected) in [
            (now + year, now, "clock    c is 366 days ahead"),
            (now - year, now, "clock    c is 366 days behind"),
            (now + 60, now, "network  c cannot open"),
            (now, now + year, "network  c cannot open"),
        ] {
            let clocks = wrong_clocks(&[("a", now), ("b", now), ("c", of_c)], here);
            let text = describe_findings(&cluster, vec![finding.clone()], &clocks);
            let is_expected = |line: &str| line.starts_with(expected);
            assert!(!text.is_empty() && text.lines().all(is_expected), "{text}");
        }
    }
}
