//! Brings the operator's list of nodes up to date. Members are removed, replaced and moved without `palisaded setup`,
//! so only the running cluster knows them. The list says where to ask, and is used as it is if nobody answers.

use std::collections::BTreeMap;
use std::path::Path;
use std::thread;

use anyhow::{Context, anyhow, bail};
use itertools::Itertools;
use lock_api::{ClusterResponse, MemberView};

use super::certificates::{read_certificates, roots};
use super::cluster::{Cluster, FILE, parse_host};
use super::running_node::cluster_view;
use super::{ADMIN_TOKEN, OPERATOR, moved_folder};
use crate::files::new_files::read_file;

/// Reads the list of nodes in the folder `out`, and unless `offline`, stores the cluster's members in it. Also returns a
/// paragraph for the operator if the cluster could not be asked. Blocking.
pub fn open_current(out: &Path, offline: bool) -> anyhow::Result<(Cluster, String)> {
    let operator = out.join(OPERATOR);
    let listed = Cluster::open(&operator)?;
    if offline {
        return Ok((listed, String::new()));
    }
    // The other nodes may have joined since the list was stored.
    let asked = ask_for_members(&operator, &listed.nodes)
        .or_else(|why| ask_for_members(&operator, &listed.other_nodes).map_err(|_| why));
    let members = match asked {
        Ok(members) => members,
        Err(why) => {
            let (list, token) = (operator.join(FILE), operator.join(ADMIN_TOKEN));
            let warning = format!(
                "Cannot ask the cluster for its members with the access token in {} ({why:#}). So the list in {} \
                 is used. If it has nodes that were removed, delete their lines.\n\n",
                token.display(),
                list.display()
            );
            return Ok((listed, warning));
        }
    };
    let current = with_members(&listed, &members, |name| moved_folder(out, name).exists())?;
    if current != listed {
        current.replace(&operator)?;
    }
    Ok((current, String::new()))
}

/// Asks all these nodes at once. A node without a leader is not believed, because it may have missed changes.
fn ask_for_members(
    operator: &Path,
    nodes: &BTreeMap<String, Vec<String>>,
) -> anyhow::Result<Vec<MemberView>> {
    let roots = roots(&read_certificates(&operator.join("http-ca.crt"))?)?;
    let token = read_file(&operator.join(ADMIN_TOKEN))?;
    let ask = |hosts: &[String]| -> anyhow::Result<ClusterResponse> {
        let view = cluster_view(
            hosts.first().context("it has no host")?,
            &roots,
            token.trim(),
        )?;
        if view.leader.is_none() {
            bail!("it has no leader");
        }
        Ok(view)
    };
    let (views, failures): (Vec<_>, Vec<_>) = thread::scope(|scope| {
        let asking: Vec<_> = nodes
            .iter()
            .map(|(name, hosts)| (name, scope.spawn(|| ask(hosts))))
            .collect();
        let answers = asking.into_iter().map(|(name, thread)| {
            let answer = thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            answer.map_err(|why| format!("`{name}`: {why:#}"))
        });
        answers.partition_result()
    });
    if !views.iter().map(|view| view.cluster_id).all_equal() {
        bail!("the nodes are in different clusters");
    }
    let is_of_leader = |view: &ClusterResponse| {
        view.leader
            .as_ref()
            .is_some_and(|it| it.node_id == view.answered_by)
    };
    let newest = views
        .into_iter()
        .max_by_key(|view| (view.term, is_of_leader(view)));
    newest
        .map(|view| view.members)
        .ok_or_else(|| anyhow!("{}", failures.join("; ")))
}

/// Returns the list with exactly these members as its nodes. `is_moving` says whether `palisaded setup --move` has
/// prepared a new host for a node.
fn with_members(
    listed: &Cluster,
    members: &[MemberView],
    is_moving: impl Fn(&str) -> bool,
) -> anyhow::Result<Cluster> {
    let mut current = listed.clone();
    current.other_nodes.append(&mut current.nodes);
    for member in members {
        let name = &member.name;
        let host = host_of(&member.peer_address).with_context(|| format!("the member `{name}`"))?;
        let hosts = match current.other_nodes.remove(name) {
            // Only the list has the further hosts for the node's certificates.
            Some(hosts) if hosts.contains(&host) => {
                [host].into_iter().chain(hosts).unique().collect()
            }
            // The cluster learns of a move only when the node runs at its new host.
            Some(hosts) if is_moving(name) || !member.reachable => hosts,
            _ => {
                let for_clients = host_of(&member.http_address)
                    .with_context(|| format!("the member `{name}`"))?;
                [host, for_clients].into_iter().unique().collect()
            }
        };
        current.nodes.insert(name.clone(), hosts);
    }
    Ok(current)
}

fn host_of(address: &str) -> anyhow::Result<String> {
    parse_host(address.rsplit_once(':').map_or(address, |(host, _)| host))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::cluster::parse_node;
    use super::*;

    fn nodes(text: &str) -> BTreeMap<String, Vec<String>> {
        let parsed = text.split_whitespace().map(|it| parse_node(it).unwrap());
        parsed.map(|node| (node.name, node.hosts)).collect()
    }

    fn member(name: &str, host: &str) -> MemberView {
        let member = json!({
            "node_id": "00000000000a", "name": name, "voter": true, "reachable": name != "down",
            "http_address": format!("{host}:7101"), "peer_address": format!("{host}:7201"),
        });
        serde_json::from_value(member).unwrap()
    }

    #[test]
    fn list_follows_the_members_and_keeps_further_hosts() {
        // The nodes and the other nodes, the members, and then both lists again.
        let cases = "
            a=a,all c=c |         | a=a       | a=a,all     | c=c
            a=a         | d=d,all | a=a d=d   | a=a d=d,all |
            a=a         |         | a=a x=x   | a=a x=x     |
            a=a,all     |         | a=by-hand | a=by-hand   |
            moving=new  |         | moving=a  | moving=new  |
            down=new    |         | down=a    | down=new    |";
        for case in cases.trim().lines() {
            let [before, others_before, members, after, others_after] =
                case.split('|').map(nodes).collect_array().unwrap();
            let listed = Cluster {
                config_dir: ".".into(),
                data_dir: "data".into(),
                initial_admin: None,
                nodes: before,
                other_nodes: others_before,
            };
            let members: Vec<_> = members
                .iter()
                .map(|(name, hosts)| member(name, &hosts[0]))
                .collect();
            let current = with_members(&listed, &members, |name| name == "moving").unwrap();
            assert_eq!(
                (current.nodes, current.other_nodes),
                (after, others_after),
                "{case}"
            );
        }
    }
}
