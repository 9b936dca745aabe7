//! Finds out which node opened a connection on loopback, by its socket in `/proc`.
//!
//! On a machine with thousands of connections, reading the kernel's table of sockets takes long, and a node that cannot
//! reach a peer dials it again and again. So only one reading of the table runs at a time, on its own thread. Its
//! result is shared by all connections that were accepted before the reading began.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

/// The pause before the table is read again, if it did not list the socket.
const RETRY: Duration = Duration::from_millis(20);
/// If a socket is still not listed this long after the connection was accepted, it counts as closed.
const LISTED_WITHIN: Duration = Duration::from_millis(200);

/// The two ports of a connection. The port of the end that opened the connection comes first.
type Ports = (u16, u16);

#[derive(Debug, Default)]
pub(crate) struct Dialers {
    last: Mutex<Option<Reading>>,
}

#[derive(Debug)]
struct Reading {
    began: Instant,
    owners: HashMap<Ports, usize>,
}

impl Dialers {
    /// Returns the node that opened a connection. `nodes` returns the numbers and process ids of all nodes. The result
    /// is `None` if no node opened the connection, or if the node has closed it.
    pub(crate) async fn find_node(
        &self,
        ports: Ports,
        nodes: impl Fn() -> Vec<(usize, u32)>,
    ) -> Option<usize> {
        let accepted = Instant::now();
        // An older reading may list an earlier connection with the same ports.
        let mut not_before = accepted;
        loop {
            let mut last = self.last.lock().await;
            let is_old = |reading: &Reading| reading.began < not_before;
            if last.as_ref().is_none_or(is_old) {
                let nodes = nodes();
                let reading = tokio::task::spawn_blocking(move || Reading::now(&nodes));
                *last = reading.await.ok();
            }
            let reading = last.as_ref()?;
            if let Some(node) = reading.owners.get(&ports) {
                return Some(*node);
            }
            if reading.began >= accepted + LISTED_WITHIN {
                return None;
            }
            drop(last);
            not_before = Instant::now();
            tokio::time::sleep(RETRY).await;
        }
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
fn tables() -> [String; 2] {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"];
    tables.map(|table| std::fs::read_to_string(table).unwrap_or_default())
}

/// Returns the TCP ports on which these processes listen.
pub(crate) fn listening_ports(pids: &[u32]) -> BTreeSet<u16> {
    let own: HashSet<u64> = pids.iter().flat_map(|pid| sockets_of(*pid)).collect();
    let tables = tables();
    tables
        .iter()
        .flat_map(|table| table.lines().skip(1))
        .filter(|row| row.contains(" 0A 00000000:"))
        .filter_map(socket)
        .filter(|(_, inode)| own.contains(inode))
        .map(|((port, _), _)| port)
        .collect()
}

/// Finds two nodes where the first is connected directly to a port on which the second listens.
pub(crate) fn find_direct_connection(nodes: &[(usize, u32)]) -> Option<(usize, usize)> {
    let owners = Reading::now(nodes).owners;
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

impl Reading {
    fn now(nodes: &[(usize, u32)]) -> Self {
        let began = Instant::now();
        let mut by_inode = HashMap::new();
        for (node, pid) in nodes {
            by_inode.extend(sockets_of(*pid).map(|inode| (inode, *node)));
        }
        let tables = tables();
        // Closed connections, in TIME_WAIT, have no owner. On a busy machine they are most of the table.
        let owners = tables
            .iter()
            .flat_map(|table| table.lines().skip(1))
            .filter(|line| !line.contains(" 06 00000000:"))
            .filter_map(socket)
            .filter_map(|(ends, inode)| Some((ends, *by_inode.get(&inode)?)));
        Reading {
            began,
            owners: owners.collect(),
        }
    }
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
        let to = server.local_addr().unwrap().port();
        let stream = TcpStream::connect(("127.0.0.1", to)).await.unwrap();
        let from = stream.local_addr().unwrap().port();
        let own = std::process::id();
        for (ports, pid, found) in [
            ((from, to), own, Some(4)),
            ((from, to), 1, None),
            ((1, to), own, None),
        ] {
            let dialers = Dialers::default();
            assert_eq!(dialers.find_node(ports, || vec![(4, pid)]).await, found);
        }
        // A connection that is opened after one reading is found by the next reading.
        let dialers = Dialers::default();
        dialers.find_node((from, to), || vec![(4, own)]).await;
        let later = TcpStream::connect(("127.0.0.1", to)).await.unwrap();
        let ends = (later.local_addr().unwrap().port(), to);
        assert_eq!(dialers.find_node(ends, || vec![(4, own)]).await, Some(4));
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
        let to = server.local_addr().unwrap().port();
        let address = std::net::Ipv4Addr::LOCALHOST.to_ipv6_mapped();
        let stream = match TcpStream::connect((address, to)).await {
            Ok(stream) => stream,
            Err(error) => return test_support::skip(&format!("no IPv6: {error}")),
        };
        let from = stream.local_addr().unwrap().port();
        let nodes = || vec![(4, std::process::id())];
        let found = Dialers::default().find_node((from, to), nodes).await;
        assert_eq!(found, Some(4));
    }
}
