//! Connections that can be cut or delayed.

use std::net::SocketAddr;

use faults::{End, Proxies, Rule};
use tokio::net::TcpStream;

use test_support::eventually;

/// One proxy in front of each node of a cluster. Dropping this value closes the connections.
#[derive(Debug)]
pub struct Links {
    proxies: Proxies,
    /// The address of each node's proxy, by node number.
    pub addresses: Vec<SocketAddr>,
}

impl Links {
    pub(crate) fn before(nodes: Vec<SocketAddr>) -> Self {
        let (proxies, addresses) = Proxies::connect_to_running_nodes(nodes).expect("free ports");
        Self { proxies, addresses }
    }

    /// Returns when all proxies accept connections.
    pub(crate) async fn ready_before(nodes: Vec<SocketAddr>) -> Self {
        let links = Self::before(nodes);
        for address in &links.addresses {
            let connect = async || TcpStream::connect(address).await.ok();
            eventually("a link accepts connections", connect).await;
        }
        links
    }

    /// Returns the URLs of the proxies, which a client uses as its endpoints.
    pub fn endpoints(&self) -> Vec<String> {
        let url = |address| format!("http://{address}");
        self.addresses.iter().map(url).collect()
    }

    /// Applies `rule` to the links to these nodes, in both directions. The other links let everything pass.
    pub fn set(&self, nodes: impl IntoIterator<Item = usize>, rule: Rule) {
        let client = End::Client(0);
        let both = |node| [(client, End::Node(node)), (End::Node(node), client)];
        let rules = nodes
            .into_iter()
            .flat_map(both)
            .map(|direction| (direction, rule));
        self.proxies.set(&rules.collect());
    }

    /// Holds back all traffic, without closing a connection.
    pub fn cut(&self) {
        self.set(0..self.addresses.len(), Rule::Blackhole);
    }

    /// Delivers the traffic that was held back, and lets all new traffic pass.
    pub fn mend(&self) {
        self.set([], Rule::Pass);
    }
}
