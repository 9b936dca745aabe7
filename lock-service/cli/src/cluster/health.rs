//! Asks the cluster to prove that it commits, and for its verdict. Used by `status` and by `members may-stop`.

use std::slice;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use lock_api::{
    ClusterResponse, ErrorCode, LeasesQuery, MemberSickness, MemberView, NodeFacts, Verdict,
    majority_of,
};
use lock_client::{Client, Error};
use tokio::time::{sleep, timeout};

use crate::access::connection::Connection;

/// A node that has just started knows within this time which members answer. Most elections also end sooner.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The time for a second opinion. A node needs up to 3.2 s to find that nothing is committed.
const SECOND_OPINION_TIMEOUT: Duration = Duration::from_secs(4);
/// How long the members of an older build get to commit and apply what the leader had in its log.
const OLD_COMMIT_TIME: Duration = Duration::from_secs(1);
const OLD_READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the cluster's state, with `commits` set. One node can be cut off or unhealthy. So if it says that nothing is
/// committed, all other nodes are asked too.
pub(crate) async fn check(
    client: &Client,
    connection: &Connection,
) -> Result<ClusterResponse, Error> {
    let first = check_with(client).await?;
    if commits(&first) {
        return Ok(ask_leader_directly(&first, connection)
            .await
            .unwrap_or(first));
    }
    sleep(RETRY_DELAY).await;
    let members = first.members.iter();
    let endpoints = connection.endpoints.iter();
    let mut answers: FuturesUnordered<_> = members
        .map(|member| connection.client_of_member(member))
        // The addresses of the members may only work inside their own network.
        .chain(endpoints.map(|endpoint| connection.client_of(slice::from_ref(endpoint))))
        .flatten()
        .map(ask_second_opinion)
        .collect();
    let mut best = None;
    while let Some(answer) = answers.next().await {
        let Some(answer) = answer.filter(|it| it.cluster_id == first.cluster_id) else {
            continue;
        };
        if commits(&answer) {
            return Ok(answer);
        }
        let answers = best.into_iter().chain([answer]);
        best = answers.max_by_key(|it| (it.term, verdict(it).working_voters));
    }
    drop(answers);
    Ok(best.unwrap_or(first))
}

/// Nodes of older builds neither ask for the leader's verdict nor send theirs. So a follower that has assessed by itself may
/// blame a member that only it cannot reach.
async fn ask_leader_directly(
    seen: &ClusterResponse,
    connection: &Connection,
) -> Option<ClusterResponse> {
    let (leader, verdict) = (find_leader(seen)?, verdict(seen));
    let is_from_leader = verdict.made_by.unwrap_or(seen.answered_by) == leader.node_id;
    // An older leader must not hide what only a newer follower finds.
    let knows_more = verdict.made_by.is_some() && seen.members.iter().all(|it| it.reachable);
    if is_from_leader || knows_more || !verdict.can_grant {
        return None;
    }
    let answer = ask_second_opinion(connection.client_of_member(leader).ok()?).await;
    answer.filter(|it| it.cluster_id == seen.cluster_id && commits(it))
}

async fn ask_second_opinion(client: Client) -> Option<ClusterResponse> {
    // A node that is down must not delay the answer.
    let seen = timeout(RETRY_DELAY, client.cluster()).await.ok()?.ok()?;
    let checked = timeout(SECOND_OPINION_TIMEOUT, check_after(&client, seen));
    checked.await.ok()?.ok()
}

/// A node that only refuses new locks is not cut off. Another one, with more memory or an older build, must not hide that.
fn commits(cluster: &ClusterResponse) -> bool {
    let findings = verdict(cluster).findings;
    findings
        .iter()
        .all(|it| !it.stops_grants || it.topic == "locks")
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
    let counted = verdict(&cluster);
    let majority = majority_of(counted.voters as usize) as u32;
    let spare = counted.working_voters.checked_sub(majority);
    cluster.may_fail = spare.filter(|_| !cluster.joint);
    Ok(cluster)
}

/// Returns the verdict of the node that has answered. An older node makes none, so it is made here from what that says.
pub(crate) fn verdict(cluster: &ClusterResponse) -> Verdict {
    let own = cluster.verdict.clone();
    own.unwrap_or_else(|| Verdict::new(cluster, &NodeFacts::default()))
}

pub(crate) fn find_leader(cluster: &ClusterResponse) -> Option<&MemberView> {
    let leader = cluster.leader.as_ref()?;
    cluster
        .members
        .iter()
        .find(|member| member.node_id == leader.node_id)
}
