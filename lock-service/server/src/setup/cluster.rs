//! Reads and writes `cluster.toml`, the list of the cluster's nodes. This file is in the operator's folder.
//! [`members`](super::members) keeps it up to date.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use itertools::Itertools;
use lock_api::{DEFAULT_HTTP_PORT, DEFAULT_PEER_PORT, TokenHash};
use raft_core::server_name;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::OPERATOR;
use super::certificates::{Purpose, address};
use crate::files::new_files::{read_file, replace_files, write_file};

pub const FILE: &str = "cluster.toml";
const HEADER: &str = "# The nodes of this cluster. `palisaded setup`, `renew` and `rotate-ca` ask them for the members, and change this file.\n";
/// A file of its own, because older versions refuse a `cluster.toml` with unknown keys.
const OTHER_NODES: &str = "other-nodes.toml";
const OTHER_NODES_HEADER: &str =
    "# The hosts of nodes that were removed from the cluster, or have not joined it yet.\n";

/// A node that `palisaded setup` writes a folder for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeHosts {
    /// The name of the node and of its folder.
    pub name: String,
    /// The host names and IP addresses of the node. Never empty. The node advertises the first host to clients and
    /// peers.
    pub hosts: Vec<String>,
}

/// Parses `NAME=HOST,HOST`.
pub fn parse_node(text: &str) -> anyhow::Result<NodeHosts> {
    let (name, hosts) = text
        .split_once('=')
        .context("expected NAME=HOST, for example a=db1.example")?;
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let name = name.trim();
    if !name.starts_with(|c: char| c.is_ascii_alphanumeric()) || !name.chars().all(is_plain) {
        bail!(
            "the name `{name}` must consist of letters, digits, `-`, `_` and `.`, and begin with a letter or digit"
        );
    }
    if name == OPERATOR {
        bail!("the directory `{OPERATOR}` is not for a node; use another name");
    }
    let hosts: Vec<String> = hosts
        .split(',')
        .map(str::trim)
        .filter(|it| !it.is_empty())
        .map(parse_host)
        .collect::<Result<_, _>>()?;
    if hosts.is_empty() {
        bail!("`{name}` has no host, for example {name}=db1.example");
    }
    Ok(NodeHosts {
        name: name.to_owned(),
        hosts,
    })
}

pub fn parse_host(text: &str) -> anyhow::Result<String> {
    let bare = text.trim_start_matches('[').trim_end_matches(']');
    if let Ok(ip) = bare.parse::<IpAddr>() {
        ensure!(
            !ip.is_unspecified(),
            "others cannot connect to {ip}; give an address of the machine"
        );
        return Ok(ip.to_string());
    }
    let has_port = text
        .rsplit_once(':')
        .is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let looks_like_ip = text.chars().all(|c| c.is_ascii_digit() || c == '.');
    if has_port || text.contains("://") {
        bail!(
            "`{text}`: give only the host. Nodes use the ports {DEFAULT_HTTP_PORT} and {DEFAULT_PEER_PORT}, which you \
             can change in each palisaded.toml"
        );
    }
    match server_name(text) {
        Ok(_) if !looks_like_ip => Ok(text.to_ascii_lowercase()),
        _ => bail!("`{text}` is neither a host name nor an IP address"),
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cluster {
    /// The directory on each machine into which the operator copies the node's folder.
    pub config_dir: PathBuf,
    pub data_dir: PathBuf,
    /// The hash of the first administrator's access token. `None` if an older version wrote the operator's folder: the
    /// hash is then in `tokens.toml`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub initial_admin: Option<TokenHash>,
    /// The hosts of each member, and of the nodes that were added since the cluster was last asked.
    pub nodes: BTreeMap<String, Vec<String>>,
    /// The hosts of the nodes that were no members when the cluster was last asked.
    #[serde(skip)]
    pub other_nodes: BTreeMap<String, Vec<String>>,
}

fn read_toml<T: DeserializeOwned>(path: &Path) -> anyhow::Result<T> {
    toml::from_str(&read_file(path)?)
        .map_err(|error| anyhow!("{}: {}", path.display(), error.message()))
}

impl Cluster {
    /// Reads `cluster.toml` from the operator's folder.
    pub fn open(operator: &Path) -> anyhow::Result<Self> {
        if !operator.is_dir() {
            bail!(
                "there is no directory {}. Run this command where you ran `palisaded setup`, or name the directory \
                 that it wrote with --out",
                operator.display()
            );
        }
        let mut cluster: Self = read_toml(&operator.join(FILE))?;
        if operator.join(OTHER_NODES).exists() {
            cluster.other_nodes = read_toml(&operator.join(OTHER_NODES))?;
        }
        Ok(cluster)
    }

    fn to_toml(&self) -> anyhow::Result<String> {
        let text = toml::to_string(self)?;
        Ok(format!("{HEADER}{text}"))
    }

    /// Creates `cluster.toml` in the operator's folder. Fails if the file exists.
    pub fn save(&self, operator: &Path) -> anyhow::Result<()> {
        write_file(&operator.join(FILE), 0o600, &self.to_toml()?)
    }

    /// Replaces `cluster.toml` in the operator's folder.
    pub fn replace(&self, operator: &Path) -> anyhow::Result<()> {
        let others = operator.join(OTHER_NODES);
        let mut files = Vec::new();
        if !self.other_nodes.is_empty() || others.exists() {
            let text = toml::to_string(&self.other_nodes)?;
            files.push((others, format!("{OTHER_NODES_HEADER}{text}")));
        }
        files.push((operator.join(FILE), self.to_toml()?));
        replace_files(files.iter().map(|(path, text)| (&**path, 0o600, &**text)))
    }

    pub fn add(&mut self, nodes: &[NodeHosts]) -> anyhow::Result<()> {
        for NodeHosts { name, hosts } in nodes {
            if self.nodes.contains_key(name) {
                bail!(
                    "there are two nodes with the name `{name}`. To give a node another address, use --move. To \
                     replace a lost node under its old name, first run `palisade members remove {name}`, and remove \
                     its directory. If the cluster cannot be asked, also delete its line in {OPERATOR}/{FILE}. If \
                     all machines are lost, use --restore"
                );
            }
            for (other, other_hosts) in &self.nodes {
                // The first host must be unique, because peers connect to it. Nodes may share their other hosts.
                if hosts.first() == other_hosts.first() {
                    let host = &hosts[0];
                    bail!(
                        "`{other}` and `{name}` have the same address {host}; give each node its own machine. To reuse \
                         the machine of a member, first run `palisade members remove {}`",
                        user_input::shell_operand(other)
                    );
                }
            }
            self.other_nodes.remove(name);
            self.nodes.insert(name.clone(), hosts.clone());
        }
        let (loopback_hosts, network_hosts): (Vec<_>, Vec<_>) = self
            .nodes
            .values()
            .filter_map(|hosts| hosts.first())
            .partition(|host| is_loopback(host));
        match loopback_hosts.first() {
            Some(host) if !network_hosts.is_empty() => bail!(
                "the nodes on other machines cannot reach `{host}`, which is a loopback address. Specify a \
                 reachable address"
            ),
            _ => Ok(()),
        }
    }

    /// The hosts of a node, which need not be a member. Never empty.
    pub fn hosts_of(&self, node: &str) -> anyhow::Result<&[String]> {
        match self.nodes.get(node).or_else(|| self.other_nodes.get(node)) {
            Some(hosts) if hosts.is_empty() => {
                bail!("`{node}` has no host in {OPERATOR}/{FILE}")
            }
            Some(hosts) => Ok(hosts),
            None => bail!(
                "there is no node `{node}`, only {}",
                self.nodes.keys().join(", ")
            ),
        }
    }

    /// The name of each node, and the host that it advertises.
    pub fn first_hosts(&self) -> impl Iterator<Item = (&str, &str)> {
        self.nodes
            .iter()
            .filter_map(|(name, hosts)| Some((name.as_str(), hosts.first()?.as_str())))
    }

    pub fn addresses(&self, purpose: Purpose) -> Vec<String> {
        let port = port(purpose);
        self.nodes
            .values()
            .filter_map(|hosts| hosts.first())
            .map(|host| address(host, port))
            .collect()
    }
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

pub fn port(purpose: Purpose) -> u16 {
    match purpose {
        Purpose::Peer => DEFAULT_PEER_PORT,
        Purpose::Http => DEFAULT_HTTP_PORT,
    }
}
