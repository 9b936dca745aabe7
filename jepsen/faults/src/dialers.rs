//! Finds out which node opened a connection on loopback, by its socket.
//!
//! On a machine with thousands of connections, reading the kernel's table of sockets takes long, and some systems open a
//! connection for each request. So the kernel is asked for the one socket: see sock_diag(7).

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::SocketAddr;

use anyhow::{Result, bail};
use netlink_packet_core::{NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use netlink_packet_sock_diag::SockDiagMessage;
use netlink_packet_sock_diag::constants::{AF_INET, IPPROTO_TCP};
use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, SocketId, StateFlags};
use netlink_sys::Socket;
use nix::libc::NETLINK_SOCK_DIAG;

/// The two ports of a connection. The port of the end that opened the connection comes first.
type Ports = (u16, u16);

/// Returns the node that opened a connection. `nodes` has the numbers and process ids of all nodes. The result is `None`
/// if no node opened the connection, or if the node has closed it.
pub(crate) fn find_node(from: SocketAddr, to: SocketAddr, nodes: &[(usize, u32)]) -> Option<usize> {
    let Ok(inode) = ask_for_inode(from, to) else {
        // Some kernels and sandboxes lack sock_diag.
        return read_owners(nodes).remove(&(from.port(), to.port()));
    };
    let is_owner = |(_, pid): &&(usize, u32)| sockets_of(*pid).any(|own| own == inode);
    nodes.iter().find(is_owner).map(|(node, _)| *node)
}

fn ask_for_inode(from: SocketAddr, to: SocketAddr) -> Result<u64> {
    const ANY_COOKIE: [u8; 8] = [0xff; 8];
    let mut request = NetlinkMessage::from(SockDiagMessage::InetRequest(InetRequest {
        family: AF_INET,
        protocol: IPPROTO_TCP,
        extensions: ExtensionFlags::empty(),
        states: StateFlags::all(),
        socket_id: SocketId {
            source_address: from.ip(),
            source_port: from.port(),
            destination_address: to.ip(),
            destination_port: to.port(),
            interface_id: 0,
            cookie: ANY_COOKIE,
        },
    }));
    request.header.flags = NLM_F_REQUEST;
    request.finalize();
    let mut bytes = vec![0; request.buffer_len()];
    request.serialize(&mut bytes);
    let socket = Socket::new(NETLINK_SOCK_DIAG)?;
    // The kernel has answered when `send` returns.
    socket.set_nonblocking(true)?;
    socket.send(&bytes, 0)?;
    let (answer, _) = socket.recv_from_full()?;
    match NetlinkMessage::deserialize(&answer)?.payload {
        NetlinkPayload::InnerMessage(SockDiagMessage::InetResponse(found)) => {
            Ok(found.header.inode.into())
        }
        other => bail!("the kernel answered {other:?}"),
    }
}

/// The inodes of a process's sockets.
fn sockets_of(pid: u32) -> impl Iterator<Item = u64> {
    // The process may have ended.
    std::fs::read_dir(format!("/proc/{pid}/fd"))
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|file| std::fs::read_link(file.path()).ok())
        .filter_map(|link| inode(link.to_str()?))
}

/// Reads the kernel's tables of TCP sockets. Both are needed, because Java dials IPv4 addresses with IPv6 sockets.
fn read_sockets(is_wanted: impl Fn(&&str) -> bool) -> Vec<(Ports, u64)> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"];
    let tables = tables.map(|table| std::fs::read_to_string(table).unwrap_or_default());
    let rows = tables.iter().flat_map(|table| table.lines().skip(1));
    rows.filter(is_wanted).filter_map(socket).collect()
}

/// Returns the TCP ports on which these processes listen.
pub(crate) fn listening_ports(pids: &[u32]) -> BTreeSet<u16> {
    let own: HashSet<u64> = pids.iter().flat_map(|pid| sockets_of(*pid)).collect();
    read_sockets(|row| row.contains(" 0A 00000000:"))
        .into_iter()
        .filter(|(_, inode)| own.contains(inode))
        .map(|((port, _), _)| port)
        .collect()
}

/// Finds two nodes where the first is connected directly to a port on which the second listens.
pub(crate) fn find_direct_connection(nodes: &[(usize, u32)]) -> Option<(usize, usize)> {
    let owners = read_owners(nodes);
    let listening: HashMap<u16, usize> = owners
        .iter()
        .filter(|((_, remote), _)| *remote == 0)
        .map(|((port, _), node)| (*port, *node))
        .collect();
    owners
        .iter()
        .filter_map(|((_, remote), node)| {
            let other = listening.get(remote)?;
            (other != node).then_some((*node, *other))
        })
        .min()
}

fn read_owners(nodes: &[(usize, u32)]) -> HashMap<Ports, usize> {
    let mut by_inode = HashMap::new();
    for (node, pid) in nodes {
        by_inode.extend(sockets_of(*pid).map(|inode| (inode, *node)));
    }
    // Closed connections, in TIME_WAIT, have no owner. On a busy machine they are most of the table.
    read_sockets(|row| !row.contains(" 06 00000000:"))
        .into_iter()
        .filter_map(|(ends, inode)| Some((ends, *by_inode.get(&inode)?)))
        .collect()
}

fn inode(link: &str) -> Option<u64> {
    let number = link.strip_prefix("socket:[")?.strip_suffix(']')?;
    number.parse().ok()
}

fn socket(line: &str) -> Option<(Ports, u64)> {
    let mut fields = line.split_whitespace().skip(1);
    let port = |address: &str| u16::from_str_radix(address.rsplit_once(':')?.1, 16).ok();
    let (local, remote) = (port(fields.next()?)?, port(fields.next()?)?);
    let inode = fields.nth(6)?.parse().ok()?;
    Some(((local, remote), inode))
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn find_node_uses_the_socket() {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let to = server.local_addr().unwrap();
        let stream = TcpStream::connect(to).await.unwrap();
        let from = stream.local_addr().unwrap();
        let own = std::process::id();
        let inode = ask_for_inode(from, to).unwrap();
        assert!(sockets_of(own).any(|it| it == inode));
        let nobody = SocketAddr::new(from.ip(), 1);
        for (from, pid, found) in [(from, own, Some(4)), (from, 1, None), (nobody, own, None)] {
            assert_eq!(find_node(from, to, &[(4, pid)]), found);
        }
    }

    #[tokio::test]
    async fn find_direct_connection_names_both_nodes() {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = server.local_addr().unwrap().port().to_string();
        let dial = "exec 3<>/dev/tcp/127.0.0.1/$0; exec sleep 60";
        let mut other = std::process::Command::new("bash")
            .args(["-c", dial, &port])
            .spawn()
            .unwrap();
        let _accepted = server.accept().await.unwrap();
        let own = (0, std::process::id());
        let found = find_direct_connection(&[own, (1, other.id())]);
        other.kill().unwrap();
        other.wait().unwrap();
        assert_eq!(found, Some((1, 0)));
        assert_eq!(find_direct_connection(&[own]), None);
    }

    #[tokio::test]
    async fn listening_ports_lists_ports_of_a_process() {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = server.local_addr().unwrap().port();
        let _dialled = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        assert!(listening_ports(&[std::process::id()]).contains(&port));
        assert!(!listening_ports(&[1]).contains(&port));
    }

    #[tokio::test]
    async fn find_node_knows_ipv4_over_ipv6() {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let to = server.local_addr().unwrap();
        let address = std::net::Ipv4Addr::LOCALHOST.to_ipv6_mapped();
        let _stream = match TcpStream::connect((address, to.port())).await {
            Ok(stream) => stream,
            Err(error) => return test_support::skip(&format!("no IPv6: {error}")),
        };
        let (_accepted, from) = server.accept().await.unwrap();
        ask_for_inode(from, to).unwrap();
        assert_eq!(find_node(from, to, &[(4, std::process::id())]), Some(4));
    }
}
