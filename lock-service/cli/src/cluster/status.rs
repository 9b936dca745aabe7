//! `palisade status`: shows the state of the cluster and its members.

use std::process::ExitCode;
use std::slice;
use std::time::Duration;

use futures::future::join_all;
use lock_api::{ClusterResponse, Finding, MemberRole, MemberView, Verdict};
use lock_client::{Client, Error};
use tokio::time::timeout;

use super::details::{Details, members_by_name};
use super::health::{self, find_leader};
use super::versions;
use super::wrong_clocks::{self, WrongClocks};
use crate::access::connection::Connection;
use crate::exit::{self, Failure, Outcome, say};
use crate::output::{Output, or_dash};

/// How long an endpoint may take to say to which cluster it belongs.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Tests that the cluster commits, and prints its state. Fails if no lock can be granted, or if an endpoint belongs to
/// another cluster. The wait after a restore does not count as a failure.
pub(crate) async fn run(
    client: &Client,
    connection: &Connection,
    with_details: bool,
    output: Output,
) -> Outcome {
    let answer = health::check(client, connection).await;
    let cluster = answer.map_err(|error| match error {
        Error::Unavailable { .. } => Failure::with_advice(
            &error,
            " Check --endpoints, and whether the nodes are running.",
        ),
        error => error.into(),
    })?;
    let verdict = health::verdict(&cluster)?;
    let clocks = wrong_clocks::find_wrong_clocks(&cluster, &verdict.findings, connection).await;
    let text = if output.json {
        String::new()
    } else {
        let versions = versions::ask_members(&cluster, connection).await;
        describe(&cluster, verdict, &versions, &clocks, output)
    };
    let shown = if !with_details {
        output.show(&cluster, |_| text)
    } else {
        let details = Details::ask_members(&cluster, connection).await;
        output.show(&details, |details| text + "\n" + &details.describe(output))
    };
    let shown = shown.unwrap_or_else(Failure::report);
    let other_clusters = find_other_clusters(connection, &cluster).await;
    if !other_clusters.is_empty() {
        say(format_args!(
            "DIFFERENT CLUSTERS: these nodes are not in the cluster above: {}. Two clients can hold the same lock, one in \
             each cluster. Stop the wrong nodes, or correct --endpoints",
            other_clusters.join(", ")
        ));
    }
    if verdict.can_grant && other_clusters.is_empty() {
        Ok(shown)
    } else {
        Ok(ExitCode::from(exit::UNAVAILABLE))
    }
}

/// Returns the endpoints that belong to another cluster.
async fn find_other_clusters<'a>(
    connection: &'a Connection,
    cluster: &ClusterResponse,
) -> Vec<&'a str> {
    let asked = connection.endpoints.iter().map(async |endpoint| {
        let client = connection.client_of(slice::from_ref(endpoint)).ok()?;
        let answer = timeout(ANSWER_TIMEOUT, client.cluster()).await.ok()?.ok()?;
        (answer.cluster_id != cluster.cluster_id).then_some(endpoint.as_str())
    });
    join_all(asked).await.into_iter().flatten().collect()
}

fn describe(
    cluster: &ClusterResponse,
    verdict: &Verdict,
    versions: &[(String, &str)],
    clocks: &WrongClocks,
    output: Output,
) -> String {
    let leader = match &cluster.leader {
        Some(leader) => {
            let note = if find_leader(cluster).is_some_and(|leader| !leader.reachable) {
                ", the last known leader; it is unreachable"
            } else if !has_quorum(verdict) {
                ", the last known leader; it has no quorum"
            } else {
                ""
            };
            format!("{} ({}){note}", leader.name, leader.node_id)
        }
        None => "none: no lock can be granted or renewed until one is elected".to_owned(),
    };
    let mut text = format!(
        "cluster  {}\nleader   {leader}\nterm     {}\n",
        cluster.cluster_id, cluster.term
    );
    if !versions.is_empty() {
        text.push_str(&format!("version  {}\n", versions::describe(versions)));
    }
    if cluster.commits != Some(false) {
        let nodes = if verdict.may_fail == 1 {
            "node"
        } else {
            "nodes"
        };
        text.push_str(&format!(
            "may fail {} more {nodes}: {} of {} voters are healthy\n",
            verdict.may_fail, verdict.working_voters, verdict.voters
        ));
    }
    text.push_str(&describe_findings(
        cluster,
        verdict.findings.clone(),
        clocks,
    ));
    text + "\n" + &members(cluster, verdict, output)
}

pub(super) fn describe_findings(
    cluster: &ClusterResponse,
    mut findings: Vec<Finding>,
    clocks: &WrongClocks,
) -> String {
    let about_clocks = wrong_clocks::replace_findings(cluster, &mut findings, clocks);
    let lines = findings
        .iter()
        .map(|it| format!("{:8} {}\n", it.topic, it.text));
    lines.chain([about_clocks]).collect()
}

fn has_quorum(verdict: &Verdict) -> bool {
    verdict.findings.iter().all(|it| it.topic != "quorum")
}

pub(crate) fn members(cluster: &ClusterResponse, verdict: &Verdict, output: Output) -> String {
    let has_quorum = has_quorum(verdict);
    let rows = members_by_name(cluster).into_iter();
    let header = "NAME  ID  ROLE  VOTER  TERM  LAST LOG  COMMITTED  APPLIED  HTTP  PEER";
    output.table(
        header,
        rows.map(|member| row(member, cluster.term, has_quorum)),
    )
}

fn row(member: &MemberView, term: u64, has_quorum: bool) -> [String; 10] {
    let role = match (&member.role, member.reachable) {
        // A node whose disk hangs cannot note that it has been replaced.
        (Some(MemberRole::Leader), _) if member.term.is_some_and(|own| own < term) => {
            "deposed".to_owned()
        }
        (Some(MemberRole::Leader), _) if !has_quorum => "no quorum".to_owned(),
        (Some(role), _) => role.to_string(),
        (None, true) => "-".to_owned(),
        (None, false) => "unreachable".to_owned(),
    };
    [
        member.name.clone(),
        member.node_id.to_string(),
        role,
        if member.voter { "yes" } else { "no" }.to_owned(),
        or_dash(member.term),
        or_dash(member.last_log_index),
        or_dash(member.committed_index),
        or_dash(member.applied_index),
        member.http_address.clone(),
        member.peer_address.clone(),
    ]
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Builds a cluster of the healthy voters `a` (the leader), `b` and `c`. `fields` overrides the fields of each.
    pub(crate) fn cluster<const N: usize>(fields: [Value; N]) -> ClusterResponse {
        let members = ["a", "b", "c"].iter().zip(fields).map(|(name, fields)| {
            let mut member = json!({
                "node_id": format!("00000000000{name}"), "name": name, "voter": true,
                "http_address": "h:1", "peer_address": format!("{name}:1"), "reachable": true,
            });
            let fields = fields.as_object().unwrap().clone();
            member.as_object_mut().unwrap().extend(fields);
            member
        });
        let cluster = json!({
            "cluster_id": "c0ffee00000000000000000000000000", "answered_by": "00000000000b", "term": 3,
            "leader": {"node_id": "00000000000a", "name": "a"}, "members": members.collect::<Value>(),
        });
        serde_json::from_value(cluster).unwrap()
    }

    /// Returns the status text of a cluster in which only these members answer.
    fn describe_members(answering: [bool; 3]) -> String {
        let cluster = cluster(answering.map(|reachable| json!({ "reachable": reachable })));
        let working = answering.iter().filter(|it| **it).count();
        let text = format!("lost: {working} of 3 voters are reachable");
        let lost = json!({"topic": "quorum", "text": text, "stops_grants": true, "members": []});
        let verdict = serde_json::from_value(json!({
            "can_grant": working > 1, "may_fail": working.saturating_sub(2), "voters": 3, "working_voters": working,
            "findings": Vec::from_iter((working < 2).then_some(lost)), "stops": [],
        }));
        describe(
            &cluster,
            &verdict.unwrap(),
            &[],
            &WrongClocks::new(),
            Output::new(false),
        )
    }

    #[test]
    fn describe_reports_a_lost_quorum() {
        let (leads, gone) = ("leader   a (00000000000a)\n", "the last known leader");
        let lost = "quorum   lost: 1 of 3 voters are reachable";
        for (answering, said, not_said) in [
            ([true; 3], vec![leads], "quorum"),
            (
                [false, true, true],
                vec![gone, "unreachable  yes    -"],
                "quorum",
            ),
            ([false, false, true], vec![gone, lost], leads),
            ([true, false, false], vec!["it has no quorum"], " leader "),
        ] {
            let text = describe_members(answering);
            assert!(said.iter().all(|words| text.contains(words)), "{text}");
            assert!(!text.contains(not_said), "{text}");
        }
    }
}
