//! `palisaded setup --restore`: writes the folders of new nodes that replace all old ones, and says how to restore a
//! backup on them. It needs only the operator's folder, and keeps the CAs, so that clients trust the new nodes.
//!
//! The nodes get `join` instead of `initial_peers`. So they wait for the restored node, in whatever order they start.

use std::net::IpAddr;
use std::path::Path;

use anyhow::{anyhow, bail};
use itertools::Itertools;

use super::cluster::{Cluster, NodeHosts};
use super::running_node::http_certificate;
use super::{
    ADMIN_TOKEN, Authorities, OPERATOR, SETTINGS, SetupArgs, check_node_count, copy_commands,
    endpoints, finish_folders, login_command, scp_target, settings_path,
};
use crate::files::shell_path;
use crate::replica::advice::explain_error;
use crate::replica::machine::LockMachine;
use crate::replica::node_context::NodeContext;

/// Writes a folder for each node, and returns what to do. If it fails, it changes no files. Blocking.
pub fn replace_all_nodes(args: &SetupArgs, backup: &Path) -> anyhow::Result<String> {
    check_node_count(args)?;
    let operator = args.out.join(OPERATOR);
    let before = Cluster::open(&operator)?;
    let mut cluster = before.clone();
    cluster.nodes.clear();
    cluster.other_nodes.clear();
    cluster.add(&args.nodes)?;
    let ca = Authorities::open(&operator)?;
    raft_core::verify_backup(backup, &LockMachine::new(NodeContext::default()))
        .map_err(|error| anyhow!(explain_error(&error)))?;
    if !args.offline {
        check_nodes_are_stopped(&before, &ca)?;
    }
    let folders = ca.write_joining_nodes(&cluster, args)?;
    finish_folders(folders, &cluster, &operator)?;
    Ok(offer_old_hosts(&before, args) + &next_steps(args, &cluster, backup))
}

/// Asks for certificates and not for the members, because that needs neither a quorum nor a valid access token.
fn check_nodes_are_stopped(old: &Cluster, ca: &Authorities) -> anyhow::Result<()> {
    for name in old.nodes.keys().chain(old.other_nodes.keys()) {
        let host = &old.hosts_of(name)?[0];
        // The node may have a certificate from another CA, or an expired one.
        let failure = http_certificate(host, &ca.clients.roots).err();
        if failure.is_none_or(|error| error.has_responded()) {
            bail!(
                "the node `{name}` is still running at {host}, and two clusters would grant the same locks. If a majority \
                 of the nodes has its data, replace the others with --add. Otherwise stop all old nodes, and see \"The last \
                 node\" in docs/operating/backup.md"
            );
        }
    }
    Ok(())
}

/// Running clients know only the old host names. They need no restart if these names lead to the new nodes.
fn offer_old_hosts(old: &Cluster, args: &SetupArgs) -> String {
    let Some(nodes) = with_old_hosts(old, &args.nodes) else {
        return String::new();
    };
    format!(
        "The new certificates lack host names of the old nodes. To restart no client, point these DNS names at the new \
         machines, remove the new directories in {}, and repeat this command with `{nodes}`.\n\n",
        args.out.display()
    )
}

/// Returns the new nodes as arguments, with the old hosts that they lack. `None` if they lack none.
fn with_old_hosts(old: &Cluster, new: &[NodeHosts]) -> Option<String> {
    let is_kept = |host: &String| new.iter().any(|node| node.hosts.contains(host));
    // A node takes the hosts of its namesake, or else of an old node that has none.
    let mut unmatched = (old.nodes.iter())
        .filter(|(name, _)| new.iter().all(|node| node.name != **name))
        .map(|(_, hosts)| hosts);
    let mut offered = new.to_vec();
    let mut is_lacking = false;
    let mut add = |node: &mut NodeHosts, hosts: &[String]| {
        for (position, host) in hosts.iter().enumerate() {
            // A machine's own address does not move, but a further one may be that of a proxy.
            let can_move = position > 0 || host.parse::<IpAddr>().is_err();
            if can_move && !is_kept(host) && !node.hosts.contains(host) {
                node.hosts.push(host.clone());
                is_lacking = true;
            }
        }
    };
    for node in &mut offered {
        if let Some(hosts) = old.nodes.get(&node.name).or_else(|| unmatched.next()) {
            add(node, hosts);
        }
    }
    for hosts in unmatched {
        add(offered.first_mut()?, hosts);
    }
    let argument = |node: &NodeHosts| format!("{}={}", node.name, node.hosts.join(","));
    is_lacking.then(|| offered.iter().map(argument).join(" "))
}

fn next_steps(args: &SetupArgs, cluster: &Cluster, backup: &Path) -> String {
    let first = &args.nodes[0];
    let (name, host) = (&first.name, &first.hosts[0]);
    format!(
        "Never start the old nodes again: they would grant the same locks as the new ones.\n\n\
         1. Install the package on each new machine. Do this first, or it starts the node too early:\n    \
         apt install ./palisade.deb\n\n\
         2. Copy each node's directory to its machine. If you had changed {SETTINGS} or tokens.toml on the old nodes, \
         repeat these changes:\n{copy}\n\
         3. Restore the backup on `{name}` only, in root's home directory. This revokes its access tokens: to keep \
         some, add --keep-tokens NAME,NAME.\n    \
         scp {backup} {backup_there}\n    \
         palisaded restore --backup palisade.backup --config {settings}    # on {name}\n\n\
         4. If that has written restored-admin.token, move the file here:\n    \
         scp {token_there} {token}\n    \
         rm restored-admin.token    # on {name}\n\n\
         5. Start all nodes, in any order:\n    \
         systemctl enable --now palisaded    # on each node\n\n\
         6. Log in. The status shows when the cluster will grant locks again:\n    {login}\n    palisade status\n\n\
         Unless the old host names now lead to the new nodes, update your clients, the backup job and the targets in prometheus.yml:\n    \
         PALISADE_ENDPOINTS={endpoints}\n\n\
         Then continue with step 5 of \"Restore\" in docs/operating/backup.md.\n",
        copy = copy_commands(args, cluster),
        backup = shell_path(backup),
        backup_there = scp_target(host, "palisade.backup"),
        settings = settings_path(cluster),
        token_there = scp_target(host, "restored-admin.token"),
        token = shell_path(args.out.join(OPERATOR).join(ADMIN_TOKEN)),
        login = login_command(&args.out, cluster),
        endpoints = endpoints(cluster),
    )
}

#[cfg(test)]
mod tests {
    use super::super::cluster::parse_node;
    use super::*;

    #[test]
    fn old_hosts_that_can_move_are_offered() {
        let nodes = |text: &str| Vec::from_iter(text.split(' ').map(|it| parse_node(it).unwrap()));
        for (old, new, offered) in [
            ("a=db1 b=db2", "b=y a=x", Some("b=y,db2 a=x,db1")),
            (
                "a=db1,all b=db2,all",
                "c=x a=y",
                Some("c=x,db2,all a=y,db1,all"),
            ),
            ("a=db1 b=db2", "c=x", Some("c=x,db1,db2")),
            ("a=10.0.0.1,10.0.0.9", "a=x", Some("a=x,10.0.0.9")),
            ("a=10.0.0.1 b=10.0.0.2", "a=x b=y", None),
            ("a=db1 b=db2", "a=db1 b=y,db2", None),
        ] {
            let old = Cluster {
                config_dir: ".".into(),
                data_dir: "data".into(),
                initial_admin: None,
                nodes: (nodes(old).into_iter())
                    .map(|node| (node.name, node.hosts))
                    .collect(),
                other_nodes: [].into(),
            };
            assert_eq!(with_old_hosts(&old, &nodes(new)).as_deref(), offered);
        }
    }
}
