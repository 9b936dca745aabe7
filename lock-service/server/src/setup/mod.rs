//! Makes the files of a secured cluster, and checks and renews them.
//!
//! `palisaded setup` ([`run`]) writes a folder for each node, with the node's [`settings`] and [`certificates`]. It
//! also writes the operator's folder, with the keys of the CAs and a list of the nodes ([`cluster`]), which follows the
//! cluster's [`members`]. `palisaded renew` issues new certificates with these keys, [`move_nodes`] issues them for new
//! hosts, [`new_machines`] replaces all nodes for a restore, and `palisaded rotate-ca` replaces a CA. [`trust`] checks
//! the CAs against what a [`running_node`] uses. On a node, `palisaded check` finds problems that would prevent the
//! start, and [`grant_read`] lets the service read the files that root has copied.

mod certificates;
mod check;
mod cluster;
mod grant_read;
mod kubernetes;
mod members;
mod move_nodes;
mod new_machines;
mod renew;
mod rotate_ca;
mod running_node;
mod settings;
mod trust;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{anyhow, bail};
use clap::Args;
use itertools::Itertools;
use lock_api::TokenHash;
use user_input::shell_word;

use crate::auth::{self, FileRole, Role};
use crate::cluster_clock::unix_ms;
use crate::files::new_files::{NewFolder, create_folder, read_file, write_file};
use crate::files::shell_path;
use certificates::{Ca, Purpose};
pub use check::check;
use cluster::{Cluster, NodeHosts, parse_node};
pub use grant_read::grant_read;
pub use kubernetes::{KubernetesArgs, make_kubernetes_certificates};
pub use renew::{RenewArgs, renew};
pub use rotate_ca::{RotateCaArgs, rotate_ca};
use settings::{all_settings, join_line, settings_of_first_start, settings_to_join};

/// The name of the operator's folder, which is not copied to any node.
const OPERATOR: &str = "operator";
const TOKENS: &str = "tokens.toml";
const TOKENS_HEADER: &str = "# `palisade token` manages the access tokens of the cluster. Entries in this file are valid too, on this node.\n";
const SETTINGS: &str = "palisaded.toml";
const ADMIN_TOKEN: &str = "admin.token";
/// An access token that can only read backups.
const BACKUP_TOKEN: &str = "backup.token";
/// For how long after `palisaded setup` the nodes may create their cluster.
const BOOTSTRAP_TIME: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Args, Clone, Debug)]
pub struct SetupArgs {
    /// Name of each node, and the host name or IP address at which clients and peers reach the node. You can add more
    /// hosts for the node's certificates, separated by commas
    #[arg(required = true, value_name = "NAME=HOST", value_parser = parse_node)]
    nodes: Vec<NodeHosts>,

    /// Add these nodes to the cluster in --out
    #[arg(long, group = "change", conflicts_with_all = ["single", "config_dir", "data_dir"])]
    add: bool,

    /// With --add, --move or --restore: do not contact the nodes of the cluster in --out
    #[arg(long, requires = "change")]
    offline: bool,

    /// Give these nodes of the cluster in --out new host names or IP addresses
    #[arg(long = "move", group = "change", conflicts_with_all = ["add", "single", "config_dir", "data_dir"])]
    moves: bool,

    /// Replace all nodes of the cluster in --out, whose machines are lost, and print how to restore this backup on the
    /// new ones. The CAs stay the same
    #[arg(long, value_name = "BACKUP", group = "change", conflicts_with_all = ["config_dir", "data_dir"])]
    restore: Option<PathBuf>,

    /// Set up a cluster of one node, which does not survive the loss of its machine
    #[arg(long)]
    single: bool,

    /// Directory to write
    #[arg(long, value_name = "DIR", default_value = "palisade-cluster")]
    out: PathBuf,

    /// Where you will put the files on each node
    #[arg(long, value_name = "DIR", default_value = "/etc/palisade")]
    config_dir: PathBuf,

    /// Where nodes keep their data
    #[arg(long, value_name = "DIR", default_value = "/var/lib/palisade")]
    data_dir: PathBuf,
}

/// Writes the folders, and returns instructions for the operator. If it fails, it leaves no files. Blocking.
pub fn run(args: &SetupArgs) -> anyhow::Result<String> {
    if args.moves {
        return move_nodes::move_nodes(&args.out, &args.nodes, args.offline);
    }
    if args.add {
        return add_nodes(args);
    }
    if let Some(backup) = &args.restore {
        return new_machines::replace_all_nodes(args, backup);
    }
    Ok(next_steps(args, &create_cluster(args)?))
}

fn check_node_count(args: &SetupArgs) -> anyhow::Result<()> {
    match (args.single, args.nodes.as_slice()) {
        (true, [_]) | (false, [_, _, ..]) => Ok(()),
        (true, _) => bail!("--single is for one node"),
        (false, _) => {
            bail!("one node does not survive the loss of its machine. Name three, or add --single")
        }
    }
}

fn create_cluster(args: &SetupArgs) -> anyhow::Result<Cluster> {
    // Check the nodes and the folder first, so that a mistake leaves no files.
    check_node_count(args)?;
    let mut cluster = Cluster {
        config_dir: args.config_dir.clone(),
        data_dir: args.data_dir.clone(),
        initial_admin: None,
        nodes: BTreeMap::new(),
        other_nodes: BTreeMap::new(),
    };
    cluster.add(&args.nodes)?;
    let is_taken = args
        .out
        .read_dir()
        .is_ok_and(|mut entries| entries.next().is_some());
    if is_taken {
        bail!(
            "{} exists already. To add nodes to its cluster, use --add; if all its machines are lost, use \
             --restore; for another cluster, name another directory with --out",
            args.out.display()
        );
    }
    let start = if args.single {
        "# `palisaded init` creates the cluster of this node, once. When you add nodes, set `join` here.\n"
            .to_owned()
    } else {
        settings_of_first_start(
            cluster.addresses(Purpose::Peer),
            UNIX_EPOCH + Duration::from_millis(unix_ms()) + BOOTSTRAP_TIME,
        )
    };
    // Make the access tokens and the CAs. The nodes get only the hash of the administrator's access token.
    let (token, _) = auth::make_token("admin", Role::Admin, &[]);
    cluster.initial_admin = Some(TokenHash::of(&token));
    let (backup_token, backup_entry) = auth::make_token("backup", FileRole::Backup, &[]);
    let ca = Authorities {
        peers: Ca::generate(Purpose::Peer)?,
        clients: Ca::generate(Purpose::Http)?,
        tokens: format!("{TOKENS_HEADER}\n{backup_entry}"),
    };
    // Write the operator's folder and the nodes' folders. They appear in --out only when all of them are complete.
    let folder = NewFolder::create(&args.out)?;
    let operator = folder.path().join(OPERATOR);
    create_folder(&operator, 0o700)?;
    ca.peers.save(&operator)?;
    ca.clients.save(&operator)?;
    write_file(&operator.join(TOKENS), 0o600, &ca.tokens)?;
    write_file(&operator.join(ADMIN_TOKEN), 0o600, &format!("{token}\n"))?;
    let backup_token = format!("{backup_token}\n");
    write_file(&operator.join(BACKUP_TOKEN), 0o600, &backup_token)?;
    cluster.save(&operator)?;
    for node in &args.nodes {
        let of_node = folder.path().join(&node.name);
        create_folder(&of_node, 0o750)?;
        ca.write_node(&cluster, node, &start, &of_node)?;
    }
    folder.finish(&args.out, 0o700)?;
    Ok(cluster)
}

fn add_nodes(args: &SetupArgs) -> anyhow::Result<String> {
    let operator = args.out.join(OPERATOR);
    let (before, unasked) = members::open_current(&args.out, args.offline)?;
    let mut cluster = before.clone();
    cluster
        .add(&args.nodes)
        .map_err(|error| anyhow!("{unasked}{error:#}"))?;
    let ca = Authorities::open(&operator)?;
    let folders = ca.write_joining_nodes(&cluster, args)?;
    let unchecked = match folders.first() {
        Some((folder, _)) if !args.offline => {
            trust::check_nodes_accept(&before, &operator, &ca.peers, folder.path())?
        }
        _ => String::new(),
    };
    finish_folders(folders, &cluster, &operator)?;
    Ok(unasked + &unchecked + &next_steps(args, &cluster))
}

/// Gives the folders their names, and stores the changed list of nodes. If it fails, it leaves none of the folders.
fn finish_folders(
    folders: Vec<(NewFolder, PathBuf)>,
    cluster: &Cluster,
    operator: &Path,
) -> anyhow::Result<()> {
    let mut finished = Vec::new();
    folders
        .into_iter()
        .try_for_each(|(folder, path)| {
            folder.finish(&path, 0o750)?;
            finished.push(path);
            Ok(())
        })
        .and_then(|()| cluster.replace(operator))
        .inspect_err(|_| {
            for path in &finished {
                // Ignore a failure here, and report the earlier error.
                let _ = std::fs::remove_dir_all(path);
            }
        })
}

/// What all nodes share: the CAs, which decide who belongs to the cluster, and the access tokens for its users.
struct Authorities {
    peers: Ca,
    clients: Ca,
    /// The text of the --auth-file.
    tokens: String,
}

impl Authorities {
    fn open(operator: &Path) -> anyhow::Result<Self> {
        Ok(Self {
            peers: Ca::open(operator, Purpose::Peer)?,
            clients: Ca::open(operator, Purpose::Http)?,
            tokens: read_file(&operator.join(TOKENS))?,
        })
    }

    /// Writes the folders of the nodes in `args`, which never bootstrap a cluster. Returns each with its future path.
    fn write_joining_nodes(
        &self,
        cluster: &Cluster,
        args: &SetupArgs,
    ) -> anyhow::Result<Vec<(NewFolder, PathBuf)>> {
        let mut folders = Vec::new();
        for node in &args.nodes {
            let path = args.out.join(&node.name);
            let folder = NewFolder::create_new(&path)?;
            // Nodes that are added together name each other too, because they may outlast all earlier members.
            let mut others = cluster.clone();
            others.nodes.remove(&node.name);
            let start = if others.nodes.is_empty() {
                "# When you add nodes, set `join` here.\n".to_owned()
            } else {
                settings_to_join(others.addresses(Purpose::Peer))
            };
            self.write_node(cluster, node, &start, folder.path())?;
            folders.push((folder, path));
        }
        Ok(folders)
    }

    fn write_node(
        &self,
        cluster: &Cluster,
        node: &NodeHosts,
        first_start: &str,
        folder: &Path,
    ) -> anyhow::Result<()> {
        let settings = all_settings(cluster, node, first_start);
        write_file(&folder.join(SETTINGS), 0o640, &settings)?;
        write_file(&folder.join(TOKENS), 0o640, &self.tokens)?;
        write_file(&folder.join("peer-ca.crt"), 0o644, &self.peers.certificate)?;
        self.peers.issue(&node.name, &node.hosts, folder)?;
        self.clients.issue(&node.name, &node.hosts, folder)
    }
}

fn next_steps(args: &SetupArgs, cluster: &Cluster) -> String {
    let folder = args.out.display();
    let mut text = String::new();
    if cluster.nodes.len() == 2 {
        text += "Two nodes serve only while both of them run. Add a third one with --add, and the cluster survives the \
                 loss of one.\n\n";
    }
    text += &format!(
        "{folder}/{OPERATOR} has the CAs' private keys and an administrator's access token. Keep it safe, and \
         copy it to no node: with these keys, anybody can join the cluster or impersonate it.\n\n\
         Copy each node's directory to its machine:\n"
    );
    text += &copy_commands(args, cluster);
    text += "\nInstall the package on each of them, and start the service:\n    apt install ./palisade.deb\n";
    if args.single {
        text += &format!(
            "    palisaded init --config {}    # only once\n",
            settings_path(cluster)
        );
    }
    text += "    systemctl enable --now palisaded\n";
    let login = login_command(&args.out, cluster);
    if args.add {
        let is_old = |name: &&String| args.nodes.iter().all(|node| node.name != **name);
        text += &format!(
            "\nIf one of the old nodes ({old_nodes}) has no `initial_peers` in its {SETTINGS}, add this line, or replace \
             its `join`. Do the same in your copies of that file. With this line, the node finds its cluster after it \
             has lost its disk. No restart is needed:\n    {join}\n\n\
             Clients know only the endpoints that they were given, and lose their locks when all of these are down. \
             As soon as the new nodes run, restart each client with all endpoints:\n    \
             PALISADE_ENDPOINTS={endpoints}\n\
             On this machine:\n    {login}\n\n\
             If Prometheus monitors the cluster, add the new nodes to the targets in prometheus.yml.\n",
            old_nodes = cluster.nodes.keys().filter(is_old).join(", "),
            join = join_line(cluster.addresses(Purpose::Peer)),
            endpoints = endpoints(cluster),
        );
    } else {
        text += &format!("\nUse the cluster from here:\n    {login}\n    palisade status\n");
    }
    text
}

/// The indented lines that copy the folders of the nodes in `args` to their machines.
fn copy_commands(args: &SetupArgs, cluster: &Cluster) -> String {
    let command = |NodeHosts { name, hosts }: &NodeHosts| {
        format!(
            "    {}\n",
            copy_command(&args.out.join(name), &hosts[0], cluster)
        )
    };
    args.nodes.iter().map(command).collect()
}

/// The command that copies the files in `folder` to the settings on `host`.
fn copy_command(folder: &Path, host: &str, cluster: &Cluster) -> String {
    let target = scp_target(host, &cluster.config_dir);
    format!("scp -r {} {target}", shell_path(folder.join(".")))
}

/// Where a node has its settings, quoted for the shell.
fn settings_path(cluster: &Cluster) -> String {
    shell_path(cluster.config_dir.join(SETTINGS))
}

/// The URLs of all nodes, as one word for the shell.
fn endpoints(cluster: &Cluster) -> String {
    let addresses = cluster.addresses(Purpose::Http);
    let urls = addresses.iter().map(|it| format!("https://{it}")).join(",");
    // Of the characters in addresses, only the brackets of IPv6 mean something to a shell.
    if urls.contains('[') {
        shell_word(&urls)
    } else {
        urls
    }
}

fn login_command(out: &Path, cluster: &Cluster) -> String {
    let [ca, token] =
        ["http-ca.crt", ADMIN_TOKEN].map(|it| shell_path(out.join(OPERATOR).join(it)));
    format!("palisade login {} --ca {ca} < {token}", endpoints(cluster))
}

/// The option with which a printed command finds the folder `out`, with a space before it. Empty for the default.
fn out_option(out: &Path) -> String {
    if out == Path::new("palisade-cluster") {
        String::new()
    } else {
        format!(" --out {}", shell_path(out))
    }
}

/// The folder with the certificates of a node that moves.
fn moved_folder(out: &Path, node: &str) -> PathBuf {
    out.join(format!("{node}.moved"))
}

/// A path on a node's machine, as an argument of `scp`.
fn scp_target(host: &str, path: impl AsRef<Path>) -> String {
    let path = shell_path(path);
    if host.contains(':') {
        format!("'root@[{host}]':{path}")
    } else {
        format!("root@{host}:{path}")
    }
}

#[cfg(test)]
mod tests;
