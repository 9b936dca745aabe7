//! `palisaded setup --move`: issues certificates for the new hosts of nodes, and says which settings to change.
//!
//! It writes no new `palisaded.toml`, because the operator may have changed other settings in that file.

use std::path::{Path, PathBuf};

use anyhow::bail;

use super::certificates::{Ca, Purpose};
use super::cluster::NodeHosts;
use super::members::open_current;
use super::settings::settings_after_move;
use super::{
    OPERATOR, SETTINGS, copy_command, finish_folders, login_command, moved_folder, settings_path,
};
use crate::files::new_files::NewFolder;

/// Writes a folder with certificates for each node, and returns what to do. If it fails, it leaves no files. Blocking.
pub fn move_nodes(out: &Path, nodes: &[NodeHosts], offline: bool) -> anyhow::Result<String> {
    let operator = out.join(OPERATOR);
    let (before, unasked) = open_current(out, offline)?;
    let mut cluster = before.clone();
    for NodeHosts { name, hosts } in nodes {
        before.hosts_of(name)?;
        // A node refuses to start at an address that the membership has for another node.
        if let Some((other, host)) = before
            .first_hosts()
            .find(|(other, host)| other != name && *host == hosts[0])
        {
            bail!(
                "{unasked}`{name}` cannot move to {host} while the cluster knows `{other}` at this address. Move `{other}` first, \
                 or give the nodes host names"
            );
        }
        cluster.nodes.remove(name);
    }
    cluster.add(nodes)?;
    let authorities = [
        Ca::open(&operator, Purpose::Peer)?,
        Ca::open(&operator, Purpose::Http)?,
    ];
    let config_dir = cluster.config_dir.display();
    let mut text = format!(
        "Stop each of these nodes, so that it does not start at the next boot:\n    \
         systemctl disable --now palisaded\n\
         If it gets another machine, move {config_dir} and {} there. Leave no copy on the old machine: \
         copies of a majority would form a second cluster, which grants the same locks.\n",
        cluster.data_dir.display()
    );
    let mut folders: Vec<(NewFolder, PathBuf)> = Vec::new();
    for node in nodes {
        let path = moved_folder(out, &node.name);
        let folder = NewFolder::create_new(&path)?;
        for ca in &authorities {
            ca.issue(&node.name, &node.hosts, folder.path())?;
        }
        text += &format!(
            "\nCopy the new certificates to `{}`:\n    {}\n\
             In its {SETTINGS}, remove `initial_peers`, and set:\n",
            node.name,
            copy_command(&path, &node.hosts[0], &cluster)
        );
        for line in settings_after_move(&cluster, before.hosts_of(&node.name)?, &node.hosts) {
            text += &format!("    {line}\n");
        }
        folders.push((folder, path));
    }
    finish_folders(folders, &cluster, &operator)?;
    if !unasked.is_empty() {
        text += &format!("\n{}\n", unasked.trim_end());
    }
    Ok(format!(
        "{text}\nThen install the package on each new machine. Check and start each node:\n    \
         palisaded check --config {}\n    \
         systemctl enable --now palisaded\n\n\
         Give your clients the new addresses. Here:\n    {}\n",
        settings_path(&cluster),
        login_command(out, &cluster)
    ))
}
