//! Reads and writes the file in the operator's folder that lists the nodes of the cluster.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use lock_api::{DEFAULT_HTTP_PORT, DEFAULT_PEER_PORT, TokenHash};
use raft_core::server_name;
use serde::{Deserialize, Serialize};

use super::OPERATOR;
use super::certificates::{Purpose, address};
use crate::new_files::{read_file, replace_file, write_file};

/// The file in the operator's folder.
const FILE: &str = "cluster.toml";
const HEADER: &str =
    "# The nodes of this cluster, for `palisaded setup --add`, which changes this file.\n";

/// A node's name, and the host names and IP addresses at which others reach it. They advertise the first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeHosts {
    /// Also the name of its folder.
    pub name: String,
    /// At least one.
    pub hosts: Vec<String>,
}

/// Parses `NAME=HOST,HOST`.
pub fn parse_node(text: &str) -> Result<NodeHosts, String> {
    let (name, hosts) = text
        .split_once('=')
        .ok_or("expected NAME=HOST, for example a=10.0.0.1")?;
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let name = name.trim();
    if !name.starts_with(|c: char| c.is_ascii_alphanumeric()) || !name.chars().all(is_plain) {
        return Err(format!(
            "the name `{name}` must consist of letters, digits, `-`, `_` and `.`, and begin with a letter or digit"
        ));
    }
    if name == OPERATOR {
        return Err(format!(
            "the folder `{OPERATOR}` is not for a node; use another name"
        ));
    }
    let hosts = hosts.split(',').map(str::trim).filter(|it| !it.is_empty());
    let hosts: Vec<String> = hosts.map(parse_host).collect::<Result<_, _>>()?;
    if hosts.is_empty() {
        return Err(format!("`{name}` has no host, for example {name}=10.0.0.1"));
    }
    Ok(NodeHosts {
        name: name.to_owned(),
        hosts,
    })
}

fn parse_host(text: &str) -> Result<String, String> {
    let bare = text.trim_start_matches('[').trim_end_matches(']');
    if let Ok(ip) = bare.parse::<IpAddr>() {
        return if ip.is_unspecified() {
            Err(format!(
                "others cannot connect to {ip}; give an address of the machine"
            ))
        } else {
            Ok(ip.to_string())
        };
    }
    let is_address = text
        .rsplit_once(':')
        .is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let looks_like_ip = text.chars().all(|c| c.is_ascii_digit() || c == '.');
    if is_address || text.contains("://") {
        return Err(format!(
            "`{text}`: give only the host. Nodes use the ports {DEFAULT_HTTP_PORT} and {DEFAULT_PEER_PORT}, which you \
             can change in each palisaded.toml"
        ));
    }
    match server_name(text) {
        Ok(_) if !looks_like_ip => Ok(text.to_ascii_lowercase()),
        _ => Err(format!("`{text}` is neither a host name nor an IP address")),
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cluster {
    /// Where a node's folder is copied to.
    pub config_dir: PathBuf,
    /// Where nodes keep their data.
    pub data_dir: PathBuf,
    /// The hash of the first administrator's access token. Older folders have it in their file of access tokens.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub initial_admin: Option<TokenHash>,
    pub nodes: BTreeMap<String, Vec<String>>,
}

impl Cluster {
    /// Reads it from the operator's folder.
    pub fn open(operator: &Path) -> Result<Self, String> {
        if !operator.is_dir() {
            return Err(format!(
                "there is no folder {}. Run this command where you ran `palisaded setup`, or name the folder that it wrote \
                 with --out",
                operator.display()
            ));
        }
        let path = operator.join(FILE);
        let text = read_file(&path)?;
        toml::from_str(&text).map_err(|error| format!("{}: {}", path.display(), error.message()))
    }

    fn text(&self) -> Result<String, String> {
        let text = toml::to_string(self).map_err(|error| error.to_string())?;
        Ok(format!("{HEADER}{text}"))
    }

    /// Writes a new operator's folder.
    pub fn save(&self, operator: &Path) -> Result<(), String> {
        write_file(&operator.join(FILE), 0o600, &self.text()?)
    }

    /// Replaces the file in an operator's folder.
    pub fn replace(&self, operator: &Path) -> Result<(), String> {
        replace_file(&operator.join(FILE), 0o600, &self.text()?)
    }

    pub fn add(&mut self, nodes: &[NodeHosts]) -> Result<(), String> {
        for NodeHosts { name, hosts } in nodes {
            if self.nodes.contains_key(name) {
                return Err(format!(
                    "there are two nodes with the name `{name}`. To replace a lost node under its old name, first \
                     remove its folder, and its line in {OPERATOR}/{FILE}"
                ));
            }
            for (other, of_other) in &self.nodes {
                // A name can stand for all nodes, but nodes that advertise it could not reach each other.
                if hosts.first() == of_other.first() {
                    let host = &hosts[0];
                    return Err(format!(
                        "`{other}` and `{name}` have the same address {host}; give each node its own machine"
                    ));
                }
            }
            self.nodes.insert(name.clone(), hosts.clone());
        }
        let first_hosts = self.nodes.values().filter_map(|hosts| hosts.first());
        let (of_this_machine, of_others): (Vec<_>, Vec<_>) =
            first_hosts.partition(|host| is_loopback(host));
        match of_this_machine.first() {
            Some(host) if !of_others.is_empty() => Err(format!(
                "the nodes on other machines cannot reach `{host}`, which means their own machine. Give an address of the \
                 network"
            )),
            _ => Ok(()),
        }
    }

    pub fn addresses(&self, of: Purpose) -> Vec<String> {
        let port = port(of);
        let hosts = self.nodes.values().filter_map(|hosts| hosts.first());
        hosts.map(|host| address(host, port)).collect()
    }
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

pub fn port(of: Purpose) -> u16 {
    match of {
        Purpose::Peer => DEFAULT_PEER_PORT,
        Purpose::Http => DEFAULT_HTTP_PORT,
    }
}
