//! The rules that delay or stop the bytes on a link, and the addresses of a cluster's links.
//!
//! A rule governs one direction, no matter which end opened the connection.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum End {
    Node(usize),
    Client(usize),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Rule {
    #[default]
    Pass,
    /// Nothing passes until the rule changes; connections look alive.
    Blackhole,
    /// Each piece, and the end of the stream, is delayed by `least`, plus a random part of `jitter`.
    Delay { least: Duration, jitter: Duration },
    /// Existing and new connections are reset.
    Reset,
    /// The end of the node that accepted the connection is closed. The dialler is not told, and its
    /// bytes are discarded. When the rule ends, the connection is reset.
    HalfOpen,
    /// Each connection is a blackhole until a random moment of its own, between `from` and `from + within`. So
    /// connections come back in any order, as they do when TCP resends after a partition. Replies, the bytes to the end
    /// that dialled, come in the first half of this time: a new request would often make an old reply harmless.
    OneByOne { from: Instant, within: Duration },
    /// A piece of more than `max_bytes` stops its connection until the rule changes, as on a link that drops large
    /// packets.
    SmallOnly { max_bytes: usize },
}

/// The rule for each direction `(from, to)`. A direction without a rule lets all bytes pass.
pub type Rules = BTreeMap<(End, End), Rule>;

#[derive(Clone, Copy, Debug)]
pub struct NodeAddresses {
    /// Clients connect here.
    pub client: SocketAddr,
    /// The node listens for its peers here. If it has several ports for peers, the other ports follow this port.
    pub peer: SocketAddr,
    /// The address that the node's peers dial. A proxy listens there.
    pub advertised_peer: SocketAddr,
}

#[derive(Clone, Debug, Default)]
pub struct Layout {
    /// The addresses of each node, indexed by the node's number.
    pub nodes: Vec<NodeAddresses>,
    /// `clients[c][n]` is the address that client `c` dials to reach node `n`.
    pub clients: Vec<Vec<SocketAddr>>,
}
