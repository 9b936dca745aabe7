//! Asks the cluster to prove that it commits, and for its verdict. Used by `status` and by `members may-stop`.

use std::slice;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use lock_api::{ClusterResponse, MemberView, Verdict};
use lock_client::{Client, Error};
use tokio::time::{sleep, timeout};

use crate::access::connection::Connection;
use crate::exit::{self, Failure};

/// A node that has just started knows within this time which members answer. Most elections also end sooner.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The time for a second opinion. A node needs up to 3.2 s to find that nothing is committed.
const SECOND_OPINION_TIMEOUT: Duration = Duration::from_secs(4);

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
        best = answers.max_by_key(|it| (it.term, it.verdict.as_ref().map(|it| it.working_voters)));
    }
    drop(answers);
    Ok(best.unwrap_or(first))
}

/// A follower that does not get the leader's verdict in time makes its own, and may then blame a member that only it cannot
/// reach.
async fn ask_leader_directly(
    seen: &ClusterResponse,
    connection: &Connection,
) -> Option<ClusterResponse> {
    let (leader, verdict) = (find_leader(seen)?, seen.verdict.as_ref()?);
    let is_from_leader = verdict.made_by == Some(leader.node_id);
    // The leader must not hide what only this follower finds.
    let knows_more = seen.members.iter().all(|it| it.reachable);
    if is_from_leader || knows_more || !verdict.can_grant {
        return None;
    }
    let answer = ask_second_opinion(connection.client_of_member(leader).ok()?).await;
    answer.filter(|it| it.cluster_id == seen.cluster_id && commits(it))
}

async fn ask_second_opinion(client: Client) -> Option<ClusterResponse> {
    // A node that is down must not delay the answer.
    timeout(RETRY_DELAY, client.cluster()).await.ok()?.ok()?;
    let checked = timeout(SECOND_OPINION_TIMEOUT, client.health());
    checked.await.ok()?.ok()
}

/// A node that only refuses new locks is not cut off. Another one, with more memory, must not hide that.
fn commits(cluster: &ClusterResponse) -> bool {
    cluster.verdict.as_ref().is_some_and(|verdict| {
        let mut findings = verdict.findings.iter();
        findings.all(|it| !it.stops_grants || it.topic == "locks")
    })
}

async fn check_with(client: &Client) -> Result<ClusterResponse, Error> {
    // This request is quick, so the client soon finds a node that answers, and then stays with it.
    client.cluster().await?;
    client.health().await
}

/// Returns the verdict of the node that has answered.
pub(crate) fn verdict(cluster: &ClusterResponse) -> Result<&Verdict, Failure> {
    let missing = "the node's response has no health status. Is the cluster older than 0.8.0?";
    let verdict = cluster.verdict.as_ref();
    verdict.ok_or_else(|| Failure::new(exit::UNAVAILABLE, missing))
}

pub(crate) fn find_leader(cluster: &ClusterResponse) -> Option<&MemberView> {
    let leader = cluster.leader.as_ref()?;
    cluster
        .members
        .iter()
        .find(|member| member.node_id == leader.node_id)
}
