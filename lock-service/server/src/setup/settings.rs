//! Writes the text of a node's `palisaded.toml`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::time::SystemTime;

use humantime::format_rfc3339_seconds;
use toml::Value;

use super::certificates::{Purpose, address};
use super::cluster::{Cluster, NodeHosts, port};

/// Returns the settings that list the nodes of a new cluster, and say until when these nodes may create the cluster.
pub fn settings_of_first_start(peers: Vec<String>, until: SystemTime) -> String {
    let until = format_rfc3339_seconds(until);
    format!(
        "# All nodes must be up for the first start.\n\
         initial_peers = {}\n\
         # Nodes without data bootstrap a new cluster only until then. Later, they wait for their disks or a restored backup.\n\
         bootstrap_until = \"{until}\"\n",
        Value::from(peers)
    )
}

/// Returns the setting with which a new node joins the cluster.
pub fn settings_to_join(peers: Vec<String>) -> String {
    format!(
        "# One of these must be up for the first start. Keep the setting: the node also uses it to find its cluster later.\n{}\n",
        join_line(peers)
    )
}

/// A node skips its own address in this line, so all nodes can have the same one.
pub fn join_line(peers: Vec<String>) -> String {
    format!("join = {}", Value::from(peers))
}

/// Returns the lines that must change when a node moves from the hosts `old` to the hosts `new`.
pub fn settings_after_move(cluster: &Cluster, old: &[String], new: &[String]) -> Vec<String> {
    let mut lines = Vec::new();
    for purpose in [Purpose::Http, Purpose::Peer] {
        if listen_ip(old) != listen_ip(new) {
            let listen = SocketAddr::new(listen_ip(new), port(purpose));
            lines.push(format!("listen_{purpose} = \"{listen}\""));
        }
        lines.push(format!(
            "advertise_{purpose} = \"{}\"",
            address(&new[0], port(purpose))
        ));
    }
    // With these addresses, nodes that move together find each other. Unlike `initial_peers`, they never begin a cluster.
    if cluster.nodes.len() > 1 {
        lines.push(join_line(cluster.addresses(Purpose::Peer)));
    }
    lines
}

/// Returns the text of the whole file, which ends with `first_start`.
pub fn all_settings(cluster: &Cluster, node: &NodeHosts, first_start: &str) -> String {
    let file = |name: &str| toml_path(&cluster.config_dir.join(name));
    let listen = |of| Value::String(SocketAddr::new(listen_ip(&node.hosts), port(of)).to_string());
    let advertise = |of| Value::String(address(&node.hosts[0], port(of)));
    let initial_admin = cluster.initial_admin.map(|hash| {
        format!("# The hash of the first administrator's access token. `palisade token` manages access tokens.\ninitial_admin = \"{hash}\"\n")
    });
    format!(
        "# Settings of this node, made by `palisaded setup`. `palisaded serve --help` explains all that there are.\n\
         name = {name}\n\
         data_dir = {data}\n\
         \n\
         # For clients.\n\
         listen_http = {listen_http}\n\
         advertise_http = {advertise_http}\n\
         http_cert = {http_cert}\n\
         http_key = {http_key}\n\
         auth_file = {auth_file}\n\
         {initial_admin}\
         \n\
         # For the other nodes.\n\
         listen_peer = {listen_peer}\n\
         advertise_peer = {advertise_peer}\n\
         peer_cert = {peer_cert}\n\
         peer_key = {peer_key}\n\
         peer_ca = {peer_ca}\n\
         \n\
         {first_start}",
        name = Value::String(node.name.clone()),
        data = toml_path(&cluster.data_dir),
        listen_http = listen(Purpose::Http),
        advertise_http = advertise(Purpose::Http),
        http_cert = file("http.crt"),
        http_key = file("http.key"),
        auth_file = file("tokens.toml"),
        initial_admin = initial_admin.unwrap_or_default(),
        listen_peer = listen(Purpose::Peer),
        advertise_peer = advertise(Purpose::Peer),
        peer_cert = file("peer.crt"),
        peer_key = file("peer.key"),
        peer_ca = file("peer-ca.crt"),
    )
}

fn toml_path(path: &Path) -> Value {
    Value::String(path.display().to_string())
}

/// Chooses the IP address to listen on. Usually this means all interfaces, because the advertised address may belong to
/// a router. A loopback address is kept, so that several test nodes can use the same ports on one machine.
/// A host name may lead to IPv4 or IPv6, and `[::]` serves both.
fn listen_ip(hosts: &[String]) -> IpAddr {
    match hosts[0].parse::<IpAddr>() {
        Ok(ip) if ip.is_loopback() => ip,
        _ if hosts.iter().all(|host| host.parse::<Ipv4Addr>().is_ok()) => {
            Ipv4Addr::UNSPECIFIED.into()
        }
        _ => Ipv6Addr::UNSPECIFIED.into(),
    }
}
