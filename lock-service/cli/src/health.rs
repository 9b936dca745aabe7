//! Asks the cluster to prove that it commits, and judges its members. Used by `status` and by `members may-stop`.

use std::slice;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use itertools::Itertools;
use lock_api::{ClusterResponse, ErrorCode, LeasesQuery, MemberSickness, MemberView};
use lock_client::{Client, Error};
use tokio::time::{sleep, timeout};

use crate::connection::Connection;
use crate::details::members_by_name;

/// A node that has just started knows within this time which members answer. Most elections also end sooner.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The time for a second opinion. A node needs up to 3.2 s to find that nothing is committed.
const SECOND_OPINION_TIMEOUT: Duration = Duration::from_secs(4);
/// How long the members of an older build get to commit and apply what the leader had in its log.
const OLD_COMMIT_TIME: Duration = Duration::from_secs(1);
const OLD_READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the cluster's state, with `commits` set. One node can be cut off or sick. So if it says that no lock can be
/// granted, all other nodes are asked too.
pub(crate) async fn check(
    client: &Client,
    connection: &Connection,
) -> Result<ClusterResponse, Error> {
    let first = check_with(client).await?;
    if can_grant(&first) {
        return Ok(first);
    }
    sleep(RETRY_DELAY).await;
    let members = first.members.iter();
    let endpoints = connection.endpoints.iter();
    let mut answers: FuturesUnordered<_> = members
        .map(|member| connection.client_of_member(member))
        // The addresses of the members may only work inside their own network.
        .chain(endpoints.map(|endpoint| connection.client_of(slice::from_ref(endpoint))))
        .flatten()
        .map(async |client| {
            // A node that is down must not delay the answer.
            let seen = timeout(RETRY_DELAY, client.cluster()).await.ok()?.ok()?;
            let checked = timeout(SECOND_OPINION_TIMEOUT, check_after(&client, seen));
            checked.await.ok()?.ok()
        })
        .collect();
    let mut best = None;
    while let Some(answer) = answers.next().await {
        let Some(answer) = answer.filter(|it| it.cluster_id == first.cluster_id) else {
            continue;
        };
        if can_grant(&answer) {
            return Ok(answer);
        }
        let answers = best.into_iter().chain([answer]);
        best = answers.max_by_key(|it| (it.term, count_voters(it).1));
    }
    drop(answers);
    Ok(best.unwrap_or(first))
}

async fn check_with(client: &Client) -> Result<ClusterResponse, Error> {
    // This request is quick, so the client soon finds a node that answers, and then stays with it.
    let seen = client.cluster().await?;
    check_after(client, seen).await
}

async fn check_after(client: &Client, seen: ClusterResponse) -> Result<ClusterResponse, Error> {
    match client.health().await {
        Err(Error::Refused { problem }) if problem.code == ErrorCode::NotFound => {
            check_older_node(client, &seen).await
        }
        checked => checked,
    }
}

/// An older node cannot commit an entry for a caller that may only read. So this checks that a read is confirmed by a
/// majority, and that the entries which the leader had in `before` get committed and applied.
async fn check_older_node(
    client: &Client,
    before: &ClusterResponse,
) -> Result<ClusterResponse, Error> {
    let one_lease = LeasesQuery {
        page_size: Some(1),
        ..LeasesQuery::default()
    };
    let read = client.with_timeout(OLD_READ_TIMEOUT);
    let is_confirmed = match read.leases(&one_lease).await {
        Ok(_) => true,
        // This access token may not list leases. Then only the indexes count.
        Err(Error::Refused { problem }) => problem.code == ErrorCode::Forbidden,
        Err(_) => false,
    };
    let index = find_leader(before).and_then(|leader| leader.last_log_index);
    let mut cluster = client.cluster().await?;
    let is_behind = |member: &MemberView| member.reachable && member.applied_index < index;
    if cluster.members.iter().any(is_behind) {
        sleep(OLD_COMMIT_TIME).await;
        cluster = client.cluster().await?;
    }
    let is_committed = find_leader(&cluster).is_some_and(|it| it.committed_index >= index);
    for member in cluster
        .members
        .iter_mut()
        .filter(|it| is_committed && is_behind(it))
    {
        member.sickness.get_or_insert(MemberSickness::Behind);
    }
    cluster.commits = Some(is_confirmed && is_committed);
    let voters = || cluster.members.iter().filter(|member| member.voter);
    let spare =
        (voters().filter(|voter| works(voter)).count()).checked_sub(voters().count() / 2 + 1);
    cluster.may_fail = spare.filter(|_| !cluster.joint).map(|spare| spare as u32);
    Ok(cluster)
}

/// Whether locks can be granted, as the member that answered sees it. Ignores the wait after a restore.
pub(crate) fn can_grant(cluster: &ClusterResponse) -> bool {
    let has_leader = find_leader(cluster).is_some_and(|leader| leader.reachable);
    let has_space = |member: &MemberView| member.voter && works(member) && !member.low_on_space;
    cluster.commits != Some(false)
        && has_quorum(cluster)
        && has_leader
        && cluster.members.iter().any(has_space)
}

pub(crate) fn find_leader(cluster: &ClusterResponse) -> Option<&MemberView> {
    let leader = cluster.leader.as_ref()?;
    cluster
        .members
        .iter()
        .find(|member| member.node_id == leader.node_id)
}

/// Returns the number of all voters and the number of reachable voters.
pub(crate) fn count_voters(cluster: &ClusterResponse) -> (usize, usize) {
    let voters = || cluster.members.iter().filter(|member| member.voter);
    let reachable = voters().filter(|voter| voter.reachable).count();
    (voters().count(), reachable)
}

pub(crate) fn has_quorum(cluster: &ClusterResponse) -> bool {
    let (all, reachable) = count_voters(cluster);
    reachable > all / 2
}

/// Whether the cluster can rely on this member.
pub(crate) fn works(member: &MemberView) -> bool {
    member.reachable && member.sickness.is_none()
}

/// Says why the cluster cannot rely on this member, and what to check. `None` if the member works.
pub(crate) fn describe_trouble(member: &MemberView) -> Option<String> {
    let trouble = match &member.sickness {
        _ if member.diverged => {
            "has stopped, because its data contradicts the cluster's: changes may be lost. See its log"
        }
        _ if !member.reachable => "does not answer",
        None => return None,
        Some(MemberSickness::DiskHangs) => "has a disk that hangs: a write does not end",
        Some(MemberSickness::DropsLargePackets) => {
            "has a network link that drops large packets: check its MTU"
        }
        Some(MemberSickness::CommitsNothing) => {
            "leads, but commits nothing: check whether the network drops large packets"
        }
        Some(MemberSickness::Behind) => {
            "has not stored the newest entries: unless it is catching up, check its disk and network"
        }
        Some(MemberSickness::Stuck) => "does not apply committed entries: see its log",
        Some(other) => return Some(format!("{} is sick: {other}", member.name)),
    };
    Some(format!("{} {trouble}", member.name))
}

/// Returns the lines of `palisade status` about the cluster's health.
pub(crate) fn describe(cluster: &ClusterResponse) -> String {
    let members = members_by_name(cluster);
    let voters = || members.iter().filter(|member| member.voter);
    let working = voters().filter(|voter| works(voter)).count();
    let of_voters = format!("{working} of {} voters work", voters().count());
    let mut text = match (cluster.commits, cluster.may_fail) {
        (Some(false), _) => {
            "commits  NO: a test found that the cluster commits nothing, so no lock is granted or renewed\n"
                .to_owned()
        }
        (_, None | Some(0)) => format!("may fail 0 more nodes: {of_voters}\n"),
        (_, Some(1)) => format!("may fail 1 more node: {of_voters}\n"),
        (_, Some(spare)) => format!("may fail {spare} more nodes: {of_voters}\n"),
    };
    // The table of members shows those that do not answer.
    let known = members
        .iter()
        .filter(|member| member.reachable || member.diverged);
    for trouble in known.filter_map(|member| describe_trouble(member)) {
        text.push_str(&format!("sick     {trouble}\n"));
    }
    let needed_ms = members
        .iter()
        .filter_map(|it| it.needed_election_timeout_ms);
    if let Some(needed_ms) = needed_ms.max() {
        let slow = members
            .iter()
            .filter(|it| it.needed_election_timeout_ms.is_some());
        text.push_str(&format!(
            "timing   the network or the disks are too slow for the election timeout of {}: raise \
             election_timeout_ms to {needed_ms} on all nodes\n",
            slow.map(|member| &member.name).join(", ")
        ));
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::status::tests::cluster;

    #[test]
    fn can_grant_needs_a_commit() {
        let mut cluster = cluster([json!({}), json!({}), json!({})]);
        cluster.commits = Some(true);
        assert!(can_grant(&cluster));
        cluster.commits = Some(false);
        assert!(!can_grant(&cluster));
        assert!(describe(&cluster).starts_with("commits  NO"));
    }

    #[test]
    fn can_grant_needs_space_on_a_voter_that_works() {
        let (full, hung) = (
            json!({"low_on_space": true}),
            json!({"sickness": "disk_hangs"}),
        );
        assert!(can_grant(&cluster([full.clone(), full.clone(), json!({})])));
        assert!(!can_grant(&cluster([full.clone(), full, hung])));
    }

    #[test]
    fn describe_names_sick_members_and_the_setting() {
        let slow = json!({"needed_election_timeout_ms": 600});
        let unknown = json!({"sickness": "new_kind"});
        let text = describe(&cluster([json!({"sickness": "disk_hangs"}), slow, unknown]));
        for words in [
            "may fail 0 more nodes: 1 of 3 voters work",
            "sick     a has a disk that hangs",
            "sick     c is sick: new_kind",
            "raise election_timeout_ms to 600",
        ] {
            assert!(text.contains(words), "{text}");
        }
    }
}
