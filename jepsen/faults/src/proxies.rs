//! Simulates the network of a cluster on loopback. Every link from a node or a client to a node has a TCP proxy, with a
//! rule for each direction. The proxies forward bytes, and know nothing about their content or about packets.
//!
//! Bytes that a rule stops are kept, as TCP would keep and resend them, and delivered when the rule ends. All nodes
//! connect to the same address of a peer, so `dialers` finds out which node has opened a connection.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use socket2::SockRef;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::dialers::{find_direct_connection, find_node};
use crate::gate::Gate;
use crate::links::{End, Layout, NodeAddresses, Rule, Rules};
use crate::ports::Ports;

#[derive(Clone, Debug, Default)]
struct State {
    rules: Rules,
    up: HashSet<usize>,
    /// Nodes that listen for clients.
    listening: HashSet<usize>,
    /// The process id of each node. The id stays here while the process is ending.
    pids: BTreeMap<usize, u32>,
    /// How many pieces were too large for [`Rule::SmallOnly`].
    large_pieces: Arc<AtomicU64>,
    taps: BTreeMap<End, mpsc::Sender<Piece>>,
}

/// Bytes that a [tap](Proxies::tap) has stopped. Dropping this forwards them.
#[derive(Debug)]
pub struct Piece {
    pub bytes: Vec<u8>,
    pub is_reply: bool,
    reset: oneshot::Sender<()>,
}

impl Piece {
    /// Discards the bytes, and resets their connection.
    pub fn reset(self) {
        // The connection may be closed already.
        let _ = self.reset.send(());
    }
}

impl State {
    fn rule(&self, from: End, to: End) -> Rule {
        self.rules.get(&(from, to)).copied().unwrap_or_default()
    }

    /// Whether a rule resets the connections between these two ends.
    fn resets(&self, one: End, other: End) -> bool {
        self.rule(one, other) == Rule::Reset || self.rule(other, one) == Rule::Reset
    }
}

/// The proxies of a cluster. Dropping it ends them.
#[derive(Debug, Default)]
pub struct Proxies {
    state: Arc<watch::Sender<State>>,
    links: JoinSet<()>,
    /// Keeps other runs from using the same ports.
    ports: Ports,
    /// The address at which each node listens for clients.
    nodes: Vec<SocketAddr>,
    seed: u64,
}

impl Proxies {
    fn new(seed: u64) -> Self {
        Proxies {
            seed,
            ..Proxies::default()
        }
    }

    /// Links all nodes to each other, and all clients to all nodes. Each node has `peer_ports` consecutive ports for
    /// its peers. If `peer_ports` is 0, a node serves its peers on its port for clients.
    pub fn build(
        nodes: usize,
        clients: usize,
        peer_ports: u16,
        seed: u64,
    ) -> io::Result<(Self, Layout)> {
        let mut proxies = Proxies::new(seed);
        let mut layout = Layout::default();
        for number in 0..nodes {
            let client = proxies.ports.add(1)?;
            let peer = match peer_ports {
                0 => client,
                count => proxies.ports.add(count)?,
            };
            let advertised_peer = proxies.ports.add(peer_ports.max(1))?;
            for offset in 0..peer_ports.max(1) {
                let [listen, target] = [advertised_peer, peer]
                    .map(|first| SocketAddr::new(first.ip(), first.port() + offset));
                proxies.link(None, number, listen, target);
            }
            proxies.nodes.push(client);
            layout.nodes.push(NodeAddresses {
                client,
                peer,
                advertised_peer,
            });
        }
        layout.clients = proxies.link_clients(clients, &proxies.nodes.clone())?;
        Ok((proxies, layout))
    }

    /// Gives each node a further port for clients, and links all clients to it. Returns the addresses at which the
    /// nodes must listen, and for each client the addresses that it dials.
    pub fn add_client_ports(
        &mut self,
        clients: usize,
    ) -> io::Result<(Vec<SocketAddr>, Vec<Vec<SocketAddr>>)> {
        let targets = self.nodes.iter().map(|_| self.ports.add(1));
        let targets = targets.collect::<io::Result<Vec<_>>>()?;
        let links = self.link_clients(clients, &targets)?;
        Ok((targets, links))
    }

    /// Links client 0 to nodes that already run. Returns the address that the client dials for each node.
    pub fn connect_to_running_nodes(nodes: Vec<SocketAddr>) -> io::Result<(Self, Vec<SocketAddr>)> {
        let mut proxies = Proxies::new(0);
        let listens = proxies.link_clients(1, &nodes)?.remove(0);
        proxies.state.send_modify(|state| {
            state.up.extend(0..nodes.len());
            state.listening.extend(0..nodes.len());
        });
        Ok((proxies, listens))
    }

    /// Links each client to each node's address. Returns for each client the addresses that it dials.
    fn link_clients(
        &mut self,
        clients: usize,
        nodes: &[SocketAddr],
    ) -> io::Result<Vec<Vec<SocketAddr>>> {
        let mut links = vec![Vec::new(); clients];
        for (client, links) in links.iter_mut().enumerate() {
            for (node, target) in nodes.iter().enumerate() {
                let listen = self.ports.add(1)?;
                self.link(Some(End::Client(client)), node, listen, *target);
                links.push(listen);
            }
        }
        Ok(links)
    }

    pub fn set(&self, rules: &Rules) {
        let replace = |state: &mut State| state.rules.clone_from(rules);
        self.state.send_modify(replace);
    }

    pub fn set_one(&self, direction: (End, End), rule: Rule) {
        self.state.send_if_modified(|state| {
            state.rules.insert(direction, rule).unwrap_or_default() != rule
        });
    }

    /// Sends all of a client's traffic through the receiver, until that is dropped.
    pub fn tap(&self, client: usize) -> mpsc::Receiver<Piece> {
        let (tap, pieces) = mpsc::channel(1);
        self.state
            .send_modify(|state| drop(state.taps.insert(End::Client(client), tap)));
        pieces
    }

    /// Whether the node's process has begun to accept the connections of clients.
    pub fn is_listening(&self, node: usize) -> bool {
        self.state.borrow().listening.contains(&node)
    }

    /// How many pieces [`Rule::SmallOnly`] has stopped so far.
    pub fn large_pieces(&self) -> u64 {
        self.state.borrow().large_pieces.load(Ordering::Relaxed)
    }

    /// Finds two nodes where the first is connected to the second without a proxy. No rule can affect that connection.
    pub async fn find_direct_connection(&self) -> Option<(usize, usize)> {
        let nodes = Vec::from_iter(self.state.borrow().pids.clone());
        let found = tokio::task::spawn_blocking(move || find_direct_connection(&nodes));
        found.await.ok()?
    }

    /// Sets the process of a node. `pid` is `None` if the node does not run, and then connections to it are refused.
    /// Clients are also refused until the node listens for them, so that a client knows that the node got no request.
    pub fn set_node_process(&self, node: usize, pid: Option<u32>) {
        self.state.send_modify(|state| {
            state.listening.remove(&node);
            match pid {
                Some(pid) => {
                    state.up.insert(node);
                    state.pids.insert(node, pid);
                }
                None => {
                    state.up.remove(&node);
                }
            }
        });
        if let (Some(pid), Some(address)) = (pid, self.nodes.get(node).copied()) {
            let state = self.state.clone();
            tokio::spawn(async move {
                let runs =
                    |state: &State| state.up.contains(&node) && state.pids.get(&node) == Some(&pid);
                while TcpStream::connect(address).await.is_err() {
                    if !runs(&state.borrow()) {
                        return;
                    }
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
                state.send_if_modified(|state| runs(state) && state.listening.insert(node));
            });
        }
    }

    /// Starts a proxy that accepts connections at `listen`, and forwards them to the node at `target`. The connections
    /// come from `dialler`, or from any node if `dialler` is `None`.
    fn link(&mut self, dialler: Option<End>, node: usize, listen: SocketAddr, target: SocketAddr) {
        let link = Link {
            dialler,
            node,
            listen,
            target,
            state: self.state.clone(),
            seed: self.seed ^ ((u64::from(listen.port())) << 32),
        };
        self.links.spawn(link.run());
    }
}

#[derive(Clone)]
struct Link {
    dialler: Option<End>,
    node: usize,
    listen: SocketAddr,
    target: SocketAddr,
    state: Arc<watch::Sender<State>>,
    seed: u64,
}

impl Link {
    async fn run(self) {
        let mut state = self.state.subscribe();
        let mut connections = JoinSet::new();
        let mut number = 0;
        loop {
            let is_up = |state: &State| match self.dialler {
                Some(End::Client(_)) => state.listening.contains(&self.node),
                _ => state.up.contains(&self.node),
            };
            if state.wait_for(is_up).await.is_err() {
                return;
            }
            let Ok(listener) = TcpListener::bind(self.listen).await else {
                // An outgoing connection of some program may be using the port for a moment.
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            };
            loop {
                tokio::select! {
                    accepted = listener.accept() => {
                        let Ok((stream, from)) = accepted else { continue };
                        number += 1;
                        connections.spawn(self.clone().connection(stream, from, number));
                    }
                    down = state.wait_for(|state| !is_up(state)) => {
                        if down.is_err() {
                            return;
                        }
                        break;
                    }
                    Some(_) = connections.join_next() => {}
                }
            }
        }
    }

    async fn connection(self, mut near: TcpStream, from: SocketAddr, number: u64) {
        let mut state = self.state.subscribe();
        let Some(dialler) = self.find_dialler(from).await else {
            return reset_connection(&near);
        };
        let node = End::Node(self.node);
        // While the rules let nothing through to the node, do not connect to it.
        let may_begin = |state: &State| {
            let stopped = |rule| matches!(rule, Rule::Blackhole | Rule::HalfOpen);
            state.resets(dialler, node) || !stopped(state.rule(dialler, node))
        };
        match state.wait_for(may_begin).await {
            Ok(now) if !now.resets(dialler, node) => {}
            _ => return reset_connection(&near),
        }
        let Ok(mut far) = TcpStream::connect(self.target).await else {
            return reset_connection(&near);
        };
        // Turn off Nagle's algorithm, which would delay small writes until earlier writes are acknowledged.
        let _ = (near.set_nodelay(true), far.set_nodelay(true));
        let seed = self.seed ^ number;
        let ((near_input, near_output), (far_input, far_output)) = (near.split(), far.split());
        let there = self.pump(dialler, false, seed, near_input, far_output);
        let back = self.pump(dialler, true, !seed, far_input, near_output);
        let mut cut = self.state.subscribe();
        let is_cut = |state: &State| {
            let half_open = |from, to| state.rule(from, to) == Rule::HalfOpen;
            state.resets(dialler, node) || half_open(dialler, node) || half_open(node, dialler)
        };
        let cut_as = tokio::select! {
            pumped = async { tokio::try_join!(there, back) } => pumped.is_err().then_some(true),
            cut = cut.wait_for(is_cut) => cut.ok().map(|state| state.resets(dialler, node)),
        };
        match cut_as {
            None => {}
            Some(true) => [&near, &far].into_iter().for_each(reset_connection),
            Some(false) => {
                // Half-open: close the node's end, and discard the dialler's bytes until the rule or the stream ends.
                reset_connection(&far);
                drop(far);
                let mut nowhere = tokio::io::sink();
                tokio::select! {
                    _ = cut.wait_for(|state| !is_cut(state)) => {}
                    _ = tokio::io::copy(&mut near, &mut nowhere) => {}
                }
                reset_connection(&near);
            }
        }
    }

    async fn find_dialler(&self, from: SocketAddr) -> Option<End> {
        if self.dialler.is_some() {
            return self.dialler;
        }
        let nodes = Vec::from_iter(self.state.borrow().pids.clone());
        let to = self.listen;
        let found = tokio::task::spawn_blocking(move || find_node(from, to, &nodes));
        found.await.ok()?.map(End::Node)
    }

    /// Forwards the bytes of one direction of a connection, and applies the rule of this direction. Fails if a tap
    /// resets the connection.
    async fn pump(
        &self,
        dialler: End,
        is_reply: bool,
        seed: u64,
        mut input: ReadHalf<'_>,
        mut output: WriteHalf<'_>,
    ) -> io::Result<()> {
        const PIECE: usize = 16 * 1024;
        // Several delayed pieces can be on their way at the same time, as on a long cable.
        let (late, mut due) = mpsc::channel::<(Instant, Vec<u8>)>(64);
        let node = End::Node(self.node);
        let (from, to) = if is_reply {
            (node, dialler)
        } else {
            (dialler, node)
        };
        let mut rng = StdRng::seed_from_u64(seed);
        let mut state = self.state.subscribe();
        let mut gate = Gate::new(rng.random(), is_reply, state.borrow().large_pieces.clone());
        let reading = async move {
            let mut last = Instant::now();
            loop {
                let mut piece = vec![0; PIECE];
                // An empty piece is the end of the stream, which an error also causes.
                let length = input.read(&mut piece).await.unwrap_or(0);
                piece.truncate(length);
                let delay = match self.state.borrow().rule(from, to) {
                    Rule::Delay { least, jitter } => {
                        least + jitter.mul_f64(rng.random_range(0.0..=1.0))
                    }
                    _ => Duration::ZERO,
                };
                // No piece overtakes an earlier one.
                last = last.max(Instant::now() + delay);
                if late.send((last, piece)).await.is_err() || length == 0 {
                    return Ok(());
                }
            }
        };
        let writing = async move {
            while let Some((at, piece)) = due.recv().await {
                if at > Instant::now() {
                    tokio::time::sleep_until(at).await;
                }
                let tap = state.borrow().taps.get(&dialler).cloned();
                if let Some(tap) = tap.filter(|_| !piece.is_empty()) {
                    let ((reset, is_reset), bytes) = (oneshot::channel(), piece.clone());
                    let tapped = Piece {
                        bytes,
                        is_reply,
                        reset,
                    };
                    if tap.send(tapped).await.is_ok() && is_reset.await.is_ok() {
                        return Err(io::ErrorKind::ConnectionReset.into());
                    }
                }
                let passed = gate.pass(piece.len(), &mut state, |state| state.rule(from, to));
                if passed.await.is_err() || output.write_all(&piece).await.is_err() {
                    return Ok(());
                }
            }
            let _ = output.shutdown().await;
            Ok(())
        };
        tokio::try_join!(reading, writing).map(drop)
    }
}

/// Makes the next close of this stream send RST instead of FIN.
fn reset_connection(stream: &TcpStream) {
    // If the socket is closed already, there is nothing to reset.
    let _ = SockRef::from(stream).set_linger(Some(Duration::ZERO));
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_support::{patiently, until};

    /// Starts an echo server with a link from client 0. Returns the proxies and the address that the client dials.
    async fn echo() -> (Proxies, SocketAddr) {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = server.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = server.accept().await {
                tokio::spawn(async move {
                    let (mut input, mut output) = stream.split();
                    let _ = tokio::io::copy(&mut input, &mut output).await;
                });
            }
        });
        let mut network = Proxies::new(1);
        let listen = network.ports.add(1).unwrap();
        network.nodes.push(target);
        network.set_node_process(0, Some(std::process::id()));
        network.link(Some(End::Client(0)), 0, listen, target);
        (network, listen)
    }

    async fn dial(listen: SocketAddr) -> TcpStream {
        loop {
            if let Ok(stream) = TcpStream::connect(listen).await {
                return stream;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    async fn send_word(stream: &mut TcpStream, word: &[u8; 4]) -> io::Result<()> {
        stream.write_all(word).await?;
        expect_word(stream, word).await
    }

    async fn expect_word(stream: &mut TcpStream, word: &[u8; 4]) -> io::Result<()> {
        let mut heard = [0; 4];
        let read = stream.read_exact(&mut heard);
        patiently("the echo", read).await?;
        assert_eq!(&heard, word);
        Ok(())
    }

    async fn hears_nothing(stream: &mut TcpStream) {
        let mut nothing = [0];
        let quiet = tokio::time::timeout(Duration::from_millis(200), stream.read(&mut nothing));
        assert!(quiet.await.is_err());
    }

    const TO_NODE: (End, End) = (End::Client(0), End::Node(0));
    const TO_CLIENT: (End, End) = (End::Node(0), End::Client(0));

    #[tokio::test]
    async fn blackhole_delivers_when_it_ends() {
        for link in [TO_NODE, TO_CLIENT] {
            let (network, listen) = echo().await;
            let mut stream = dial(listen).await;
            send_word(&mut stream, b"one ").await.unwrap();
            network.set(&Rules::from([(link, Rule::Blackhole)]));
            stream.write_all(b"two ").await.unwrap();
            hears_nothing(&mut stream).await;
            network.set(&Rules::new());
            expect_word(&mut stream, b"two ").await.unwrap();
        }
    }

    #[tokio::test]
    async fn small_only_stops_a_connection_at_a_large_piece() {
        let (network, listen) = echo().await;
        network.set(&Rules::from([(TO_NODE, Rule::SmallOnly { max_bytes: 4 })]));
        let (mut large, mut small) = (dial(listen).await, dial(listen).await);
        large.write_all(b"one two ").await.unwrap();
        until("a large piece is seen", async || network.large_pieces() > 0).await;
        hears_nothing(&mut large).await;
        send_word(&mut small, b"one ").await.unwrap();
        assert_eq!(network.large_pieces(), 1);
        network.set(&Rules::new());
        expect_word(&mut large, b"one ").await.unwrap();
    }

    #[tokio::test]
    async fn delay_applies_to_the_end_of_a_stream() {
        let (network, listen) = echo().await;
        let mut stream = dial(listen).await;
        let (least, jitter) = (Duration::from_millis(300), Duration::ZERO);
        network.set(&Rules::from([(TO_NODE, Rule::Delay { least, jitter })]));
        let began = Instant::now();
        stream.shutdown().await.unwrap();
        assert_eq!(
            patiently("the end", stream.read(&mut [0])).await.unwrap(),
            0
        );
        assert!(began.elapsed() >= least);
    }

    #[tokio::test]
    async fn reset_refuses_connections() {
        let (network, listen) = echo().await;
        let mut stream = dial(listen).await;
        send_word(&mut stream, b"one ").await.unwrap();
        network.set(&Rules::from([(TO_CLIENT, Rule::Reset)]));
        assert!(expect_word(&mut stream, b"none").await.is_err());
        let mut other = dial(listen).await;
        assert!(send_word(&mut other, b"none").await.is_err());
        network.set(&Rules::new());
        send_word(&mut dial(listen).await, b"two ").await.unwrap();
    }

    #[tokio::test]
    async fn half_open_connection_looks_alive() {
        let (network, listen) = echo().await;
        let mut stream = dial(listen).await;
        send_word(&mut stream, b"one ").await.unwrap();
        network.set(&Rules::from([(TO_NODE, Rule::HalfOpen)]));
        tokio::time::sleep(Duration::from_millis(50)).await;
        stream.write_all(b"two ").await.unwrap();
        hears_nothing(&mut stream).await;
        network.set(&Rules::new());
        assert!(expect_word(&mut stream, b"none").await.is_err());
    }

    #[tokio::test]
    async fn proxy_refuses_clients_until_the_node_listens() {
        let (network, layout) = Proxies::build(1, 1, 1, 1).unwrap();
        let dialled = layout.clients[0][0];
        network.set_node_process(0, Some(std::process::id()));
        tokio::time::sleep(Duration::from_millis(100)).await;
        let refused = TcpStream::connect(dialled).await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
        let node = TcpListener::bind(layout.nodes[0].client).await.unwrap();
        let served = async { tokio::join!(dial(dialled), node.accept()) };
        patiently("it is served", served).await.1.unwrap();
    }

    #[tokio::test]
    async fn proxy_reaches_each_port_of_a_node() {
        let (network, layout) = Proxies::build(1, 0, 2, 1).unwrap();
        let node = layout.nodes[0];
        network.set_node_process(0, Some(std::process::id()));
        for offset in 0..2 {
            let at = |first: SocketAddr| SocketAddr::new(first.ip(), first.port() + offset);
            let listener = TcpListener::bind(at(node.peer)).await.unwrap();
            let served = async { tokio::join!(dial(at(node.advertised_peer)), listener.accept()) };
            patiently("it is served", served).await.1.unwrap();
        }
    }

    #[tokio::test]
    async fn proxy_refuses_connections_to_a_stopped_node() {
        let (network, listen) = echo().await;
        drop(dial(listen).await);
        network.set_node_process(0, None);
        patiently("the exchange", async {
            while TcpStream::connect(listen).await.is_ok() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        })
        .await;
    }

    mod real_time {
        use super::*;

        #[tokio::test]
        #[ignore = "real time: `make campaigns` runs it"]
        async fn one_by_one_delivers_connections_in_any_order() {
            let (network, listen) = echo().await;
            let mut streams = Vec::new();
            for _ in 0..12 {
                let mut stream = dial(listen).await;
                send_word(&mut stream, b"one ").await.unwrap();
                streams.push(stream);
            }
            let (from, within) = (std::time::Instant::now(), Duration::from_secs(1));
            network.set(&Rules::from([(TO_CLIENT, Rule::OneByOne { from, within })]));
            let mut echoes = JoinSet::new();
            for (number, mut stream) in streams.into_iter().enumerate() {
                echoes.spawn(async move {
                    send_word(&mut stream, b"two ").await.unwrap();
                    (number, from.elapsed())
                });
            }
            let echoes = echoes.join_all().await;
            assert!(!echoes.is_sorted_by_key(|(number, _)| number), "{echoes:?}");
            assert!(echoes[11].1 > within / 8, "{echoes:?}");
        }
    }
}
