//! `palisaded setup --restore`: writes the folders of new nodes that replace all old ones, and says how to restore a
//! backup on them. It needs only the operator's folder, and keeps the CAs, so that clients trust the new nodes.
//!
//! The nodes get `join` instead of `initial_peers`. So they wait for the restored node, in whatever order they start.

use std::path::Path;

use anyhow::{anyhow, bail};
use itertools::Itertools;

use super::cluster::Cluster;
use super::running_node::http_certificate;
use super::{
    ADMIN_TOKEN, Authorities, OPERATOR, SETTINGS, SetupArgs, check_node_count, copy_commands,
    endpoints, finish_folders, login_command, scp_target,
};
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
    Ok(warn_of_dropped_hosts(&before, &cluster) + &next_steps(args, &cluster, backup))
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

/// Clients may use a further host of the old certificates, such as one DNS name for all nodes.
fn warn_of_dropped_hosts(old: &Cluster, new: &Cluster) -> String {
    let is_kept = |host: &String| new.nodes.values().any(|hosts| hosts.contains(host));
    let further = old.nodes.values().flat_map(|hosts| hosts.iter().skip(1));
    let dropped = further.filter(|host| !is_kept(host)).unique().join(",");
    if dropped.is_empty() {
        return String::new();
    }
    format!(
        "Unlike the old certificates, the new ones are not valid for {dropped}. If clients use such a host, remove the \
         new directories, and repeat this command with NAME=HOST,OTHER_HOST.\n\n"
    )
}

fn next_steps(args: &SetupArgs, cluster: &Cluster, backup: &Path) -> String {
    let first = &args.nodes[0];
    let (name, target) = (&first.name, scp_target(&first.hosts[0]));
    format!(
        "Never start the old nodes again: they would grant the same locks as the new ones.\n\n\
         1. Install the package on each new machine. Do this first, or it starts the node too early:\n    \
         apt install ./palisade.deb\n\n\
         2. Copy each node's directory to its machine. If you had changed {SETTINGS} or tokens.toml on the old nodes, \
         repeat these changes:\n{copy}\n\
         3. Restore the backup on `{name}` only, in root's home directory. This revokes its access tokens: to keep \
         some, add --keep-tokens NAME,NAME.\n    \
         scp {backup} {target}:palisade.backup\n    \
         palisaded restore --backup palisade.backup --config {config_dir}/{SETTINGS}    # on {name}\n\n\
         4. If that has written restored-admin.token, move the file here:\n    \
         scp {target}:restored-admin.token {token}\n    \
         rm restored-admin.token    # on {name}\n\n\
         5. Start all nodes, in any order:\n    \
         systemctl enable --now palisaded    # on each node\n\n\
         6. Log in. The status shows when the cluster will grant locks again:\n    {login}\n    palisade status\n\n\
         If the hosts have changed, update your clients, the backup job and the targets in prometheus.yml:\n    \
         PALISADE_ENDPOINTS={endpoints}\n\n\
         Then continue with step 5 of \"Restore\" in docs/operating/backup.md.\n",
        copy = copy_commands(args, cluster),
        backup = scp_source(backup),
        config_dir = cluster.config_dir.display(),
        token = args.out.join(OPERATOR).join(ADMIN_TOKEN).display(),
        login = login_command(&args.out, cluster),
        endpoints = endpoints(cluster),
    )
}

/// Names of backups often contain a time. The shell would split it at a space, and scp would take `12:00` for a host.
fn scp_source(file: &Path) -> String {
    let path = Path::new(".").join(file).display().to_string();
    format!("'{}'", path.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::super::cluster::parse_node;
    use super::*;

    #[test]
    fn warning_names_only_further_hosts_that_are_dropped() {
        let cluster = |text: &str| Cluster {
            config_dir: ".".into(),
            data_dir: "data".into(),
            initial_admin: None,
            nodes: (text.split(' ').map(|it| parse_node(it).unwrap()))
                .map(|node| (node.name, node.hosts))
                .collect(),
            other_nodes: [].into(),
        };
        let warning = |new| warn_of_dropped_hosts(&cluster("a=a,all b=b,all"), &cluster(new));
        assert!(warning("x=x y=y").contains("not valid for all."));
        assert_eq!(warning("x=x,all y=y,all"), "");
    }
}
