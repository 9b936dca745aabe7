//! A network that behaves like TCP. The bytes of a connection arrive in order, or the connection is reset. A disturbed
//! link only delays them, and each connection continues at a moment of its own, as after TCP's retransmissions. The
//! end of a connection then arrives a round trip after its data.
//!
//! A link of limited bandwidth has one queue for all its connections, so a large transfer delays the others. Packet loss
//! delays single packets, and reduces what a connection has in flight.
//!
//! The network also plays the kernels: it accepts connections for a paused process, and delivers what a process has
//! written before it ended. Buffers have no limit, and there are no keepalive probes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::sleep;

use super::clock::{note, now};
use super::random::{self, chance};

/// How often a host tries to connect over a link that holds everything back.
const CONNECT_INTERVAL: Duration = Duration::from_millis(200);
/// The limits for the latency of an undisturbed link, if the hosts are in one room, and if they are far apart.
pub const NEAR_MS: u64 = 4;
pub const FAR_MS: u64 = 30;
/// The data and the headers of a full packet.
const PACKET_BYTES: usize = 1_448;
const HEADER_BYTES: usize = 66;
/// What one connection puts into the queue of a thin link, before TCP would lose packets.
const QUEUED_BYTES: usize = 128 << 10;
/// TCP needs this many later packets to notice a loss within a round trip. Otherwise it waits for its timer.
const DUPLICATE_ACKS: usize = 3;
const RETRANSMISSION_TIMEOUT: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Host {
    Node(usize),
    /// The machine of all clients.
    Clients,
}

pub type Port = u16;
pub const PEER_PORT: Port = 7201;

/// One direction between two hosts: from the first to the second.
pub type Link = (Host, Host);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disturbance {
    HoldsBack,
    /// Holds back what is sent by the host that has opened a connection. Replies pass.
    HoldsBackRequests,
    Delays(Duration),
    /// A write of more bytes blocks its connection, as with a wrong MTU.
    PassesOnly(usize),
    /// The bandwidth, in kbit/s.
    Carries(u64),
    /// Loses this many packets of a thousand.
    Loses(u32),
}

/// Identifies one direction of a connection: even from the host that has opened it, and one more for the way back.
type PipeId = u64;

struct Pipe {
    link: Link,
    /// Packets that wait for room in the congestion window. `None` is the end of the data.
    unsent: VecDeque<Option<Vec<u8>>>,
    /// Writes on their way, each with the moment of its arrival. `None` is the end of the data.
    in_flight: VecDeque<(Duration, Option<Vec<u8>>)>,
    /// Chosen in advance, because a process that is killed closes its sockets in an order that no seed determines.
    latency_of_end: Duration,
    /// Nothing arrives before this moment.
    continues_at: Duration,
    arrived: VecDeque<u8>,
    has_end_been_sent: bool,
    has_end_arrived: bool,
    is_reset: bool,
    is_writer_dropped: bool,
    resets_on_drop: bool,
    /// A reset has discarded data that would have been sent again.
    has_lost_data: bool,
    reader: Option<Waker>,
}

impl Pipe {
    fn new(link: Link, latency_of_end: Duration) -> Self {
        Self {
            link,
            unsent: VecDeque::new(),
            in_flight: VecDeque::new(),
            latency_of_end,
            continues_at: Duration::ZERO,
            arrived: VecDeque::new(),
            has_end_been_sent: false,
            has_end_arrived: false,
            is_reset: false,
            is_writer_dropped: false,
            resets_on_drop: false,
            has_lost_data: false,
            reader: None,
        }
    }

    /// Puts as many packets on the link as the congestion window allows.
    fn transmit(&mut self, links: &mut Links) {
        if self.unsent.is_empty() {
            return;
        }
        let window = links.packets_in_flight(self.link).unwrap_or(usize::MAX);
        while self.in_flight.len() < window
            && let Some(data) = self.unsent.pop_front()
        {
            let undisturbed = match data {
                Some(_) => links.undisturbed_latency(),
                None => self.latency_of_end,
            };
            let latency = links.latency(self.link, undisturbed);
            let bytes = data.as_ref().map_or(0, Vec::len);
            let mut arrival = links.enqueue(self.link, bytes) + latency;
            // The end of the data draws no random number: see `latency_of_end`.
            if data.is_some() && links.loss(self.link).is_some_and(chance) {
                arrival += 2 * latency;
                if self.unsent.len() < DUPLICATE_ACKS {
                    arrival += RETRANSMISSION_TIMEOUT;
                }
            }
            self.in_flight.push_back((arrival, data));
        }
    }

    fn wake_reader(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }
}

#[derive(Default)]
struct Backlog {
    connections: VecDeque<Socket>,
    acceptor: Option<Waker>,
}

struct Links {
    disturbances: BTreeMap<u64, (Link, Disturbance)>,
    /// The limit for the latency of an undisturbed link.
    latency_ms: u64,
    /// When the queue of each thin link will be empty.
    busy_until: BTreeMap<Link, Duration>,
}

impl Default for Links {
    fn default() -> Self {
        Self {
            disturbances: BTreeMap::new(),
            latency_ms: NEAR_MS,
            busy_until: BTreeMap::new(),
        }
    }
}

impl Links {
    fn of(&self, link: Link) -> impl Iterator<Item = Disturbance> {
        self.disturbances
            .values()
            .filter(move |(disturbed, _)| *disturbed == link)
            .map(|(_, disturbance)| *disturbance)
    }

    fn is_blocked(&self, link: Link, is_request: bool, bytes: usize) -> bool {
        self.of(link).any(|disturbance| match disturbance {
            Disturbance::HoldsBack => true,
            Disturbance::HoldsBackRequests => is_request,
            Disturbance::PassesOnly(most) => bytes > most,
            Disturbance::Delays(_) | Disturbance::Carries(_) | Disturbance::Loses(_) => false,
        })
    }

    fn kbit_per_second(&self, link: Link) -> Option<u64> {
        let limits = self.of(link).filter_map(|disturbance| match disturbance {
            Disturbance::Carries(limit) => Some(limit),
            _ => None,
        });
        limits.min()
    }

    /// The probability that a packet is lost.
    fn loss(&self, link: Link) -> Option<f64> {
        let losses = self.of(link).filter_map(|disturbance| match disturbance {
            Disturbance::Loses(per_mille) => Some(per_mille),
            _ => None,
        });
        losses.max().map(|per_mille| f64::from(per_mille) / 1_000.0)
    }

    /// How many packets of a connection can be on their way. `None` if the link has no limit, and carries whole writes.
    fn packets_in_flight(&self, link: Link) -> Option<usize> {
        let queued = self
            .kbit_per_second(link)
            .map(|_| QUEUED_BYTES / PACKET_BYTES);
        // TCP sends 1.22 / √loss packets in a round trip, and half of a round trip is the way back.
        let lossy = self.loss(link).map(|it| (0.61 / it.sqrt()).ceil() as usize);
        queued.into_iter().chain(lossy).min()
    }

    /// Returns when a packet will have left the link's queue.
    fn enqueue(&mut self, link: Link, bytes: usize) -> Duration {
        let Some(kbit_per_second) = self.kbit_per_second(link) else {
            return now();
        };
        let micros = (bytes + HEADER_BYTES) as u64 * 8_000 / kbit_per_second;
        let busy_until = self.busy_until.entry(link).or_default();
        *busy_until = now().max(*busy_until) + Duration::from_micros(micros);
        *busy_until
    }

    fn undisturbed_latency(&self) -> Duration {
        random::millis(1..self.latency_ms)
    }

    fn latency(&self, link: Link, undisturbed: Duration) -> Duration {
        self.of(link)
            .filter_map(|disturbance| match disturbance {
                Disturbance::Delays(delay) => Some(delay),
                _ => None,
            })
            .fold(undisturbed, Duration::max)
    }
}

#[derive(Default)]
struct State {
    next_id: u64,
    pipes: BTreeMap<PipeId, Pipe>,
    /// The pipes that may have writes in flight. Thousands of others can be idle.
    busy_pipes: BTreeSet<PipeId>,
    listeners: BTreeMap<(Host, Port), Backlog>,
    links: Links,
    late_requests: u64,
}

impl State {
    /// Returns a new even number.
    fn new_id(&mut self) -> u64 {
        self.next_id += 2;
        self.next_id
    }

    fn discard_lost_data(&mut self, id: PipeId) {
        let pipe = self.pipes.get_mut(&id).unwrap();
        let is_lost =
            self.links.is_blocked(pipe.link, id.is_multiple_of(2), 0) || now() < pipe.continues_at;
        if pipe.resets_on_drop && is_lost {
            let before = pipe.unsent.len() + pipe.in_flight.len();
            pipe.unsent.retain(Option::is_none);
            pipe.in_flight.retain(|(_, data)| data.is_none());
            pipe.has_lost_data = pipe.unsent.len() + pipe.in_flight.len() < before;
        }
    }

    fn send(&mut self, id: PipeId, data: Option<Vec<u8>>) -> io::Result<()> {
        let pipe = self.pipes.get_mut(&id).unwrap();
        if pipe.is_reset || pipe.has_end_been_sent {
            return Err(ErrorKind::BrokenPipe.into());
        }
        pipe.has_end_been_sent = data.is_none();
        match data {
            Some(data) if self.links.packets_in_flight(pipe.link).is_some() => {
                let packets = data.chunks(PACKET_BYTES);
                pipe.unsent.extend(packets.map(|it| Some(it.to_vec())));
            }
            data => pipe.unsent.push_back(data),
        }
        pipe.transmit(&mut self.links);
        self.busy_pipes.insert(id);
        Ok(())
    }
}

#[derive(Clone, Default)]
pub struct Network(Arc<Mutex<State>>);

impl Network {
    /// Delivers what is due.
    pub fn deliver(&self) {
        let state = &mut *self.0.lock();
        state.busy_pipes.retain(|id| {
            let Some(pipe) = state.pipes.get_mut(id) else {
                return false;
            };
            while let Some((arrival, data)) = pipe.in_flight.front()
                && now() >= pipe.continues_at.max(*arrival)
                && !state.links.is_blocked(
                    pipe.link,
                    id % 2 == 0,
                    data.as_ref().map_or(0, Vec::len),
                )
            {
                match data {
                    Some(data) => pipe.arrived.extend(data),
                    None => pipe.has_end_arrived = true,
                }
                pipe.in_flight.pop_front();
                pipe.wake_reader();
            }
            pipe.transmit(&mut state.links);
            !pipe.in_flight.is_empty()
        });
    }

    pub fn set_latency(&self, limit_ms: u64) {
        self.0.lock().links.latency_ms = limit_ms;
    }

    /// Disturbs a link until the result is dropped.
    pub fn disturb(&self, link: Link, disturbance: Disturbance) -> DisturbedLink {
        let mut state = self.0.lock();
        let id = state.new_id();
        state.links.disturbances.insert(id, (link, disturbance));
        DisturbedLink {
            network: self.clone(),
            id,
        }
    }

    pub fn disturb_all(&self, links: &[Link], disturbance: Disturbance) -> Vec<DisturbedLink> {
        note(format_args!("{links:?} {disturbance:?}"));
        let disturb = |link: &Link| self.disturb(*link, disturbance);
        links.iter().map(disturb).collect()
    }

    /// Resets all connections of a host. Data on its way is lost.
    pub fn reset(&self, host: Host) {
        for pipe in self.0.lock().pipes.values_mut() {
            if pipe.link.0 == host || pipe.link.1 == host {
                pipe.is_reset = true;
                pipe.unsent.clear();
                pipe.in_flight.clear();
                pipe.wake_reader();
            }
        }
    }

    /// How often a node has read data from a client that had already closed its connection.
    pub fn late_requests(&self) -> u64 {
        self.0.lock().late_requests
    }

    /// Accepts connections until the result is dropped.
    pub fn listen(&self, host: Host, port: Port) -> SocketListener {
        let address = (host, port);
        self.0.lock().listeners.insert(address, Backlog::default());
        SocketListener {
            network: self.clone(),
            address,
        }
    }

    pub async fn connect(&self, from: Host, to: Host, port: Port) -> io::Result<Socket> {
        for link in [(from, to), (to, from)] {
            while self.0.lock().links.is_blocked(link, link.0 == from, 0) {
                sleep(CONNECT_INTERVAL).await;
            }
            let undisturbed = self.0.lock().links.undisturbed_latency();
            let latency = self.0.lock().links.latency(link, undisturbed);
            let queued = self.0.lock().links.enqueue(link, 0) - now();
            sleep(queued + latency).await;
        }
        let state = &mut *self.0.lock();
        let id = state.new_id();
        let backlog = state
            .listeners
            .get_mut(&(to, port))
            .ok_or(ErrorKind::ConnectionRefused)?;
        for (id, link) in [(id, (from, to)), (id ^ 1, (to, from))] {
            let pipe = Pipe::new(link, state.links.undisturbed_latency());
            state.pipes.insert(id, pipe);
        }
        let socket = |writes| {
            Socket(SocketState {
                network: self.clone(),
                writes,
                opened_at: now(),
            })
        };
        backlog.connections.push_back(socket(id ^ 1));
        if let Some(acceptor) = backlog.acceptor.take() {
            acceptor.wake();
        }
        Ok(socket(id))
    }
}

pub struct DisturbedLink {
    network: Network,
    id: u64,
}

impl Drop for DisturbedLink {
    fn drop(&mut self) {
        let mut state = self.network.0.lock();
        let (link, _) = state.links.disturbances.remove(&self.id).unwrap();
        for pipe in state.pipes.values_mut() {
            if pipe.link == link && !pipe.in_flight.is_empty() {
                pipe.continues_at = now() + random::millis_of_any_scale(1..500);
                if let Some((arrival, None)) = pipe.in_flight.back_mut() {
                    *arrival = (pipe.continues_at + 2 * pipe.latency_of_end).max(*arrival);
                }
            }
        }
    }
}

pub struct SocketListener {
    network: Network,
    address: (Host, Port),
}

impl SocketListener {
    /// Cancellation safe.
    pub async fn accept(&self) -> Socket {
        poll_fn(|context| {
            let mut state = self.network.0.lock();
            let backlog = state.listeners.get_mut(&self.address).unwrap();
            backlog.acceptor = Some(context.waker().clone());
            backlog
                .connections
                .pop_front()
                .map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

impl Drop for SocketListener {
    fn drop(&mut self) {
        // The waiting sockets lock the network when they are dropped, so unlock it first.
        let backlog = self.network.0.lock().listeners.remove(&self.address);
        drop(backlog);
    }
}

/// One end of a connection.
pub struct Socket(SocketState);

/// What can be known about a socket, even after it was dropped.
#[derive(Clone)]
pub struct SocketState {
    network: Network,
    writes: PipeId,
    opened_at: Duration,
}

impl SocketState {
    pub fn age(&self) -> Duration {
        now() - self.opened_at
    }

    /// Whether nothing has told this end that the other has closed or reset the connection.
    pub fn is_open(&self) -> bool {
        self.has_open_pipe(self.writes ^ 1)
    }

    /// Like [`Self::is_open`], for the other end. `false` if that was dropped, too.
    pub fn is_open_at_peer(&self) -> bool {
        self.has_open_pipe(self.writes)
    }

    /// Whether the last write of this end will never arrive, because of [`Socket::reset_on_drop`].
    pub fn has_lost_data(&self) -> bool {
        let state = self.network.0.lock();
        let pipe = state.pipes.get(&self.writes);
        pipe.is_some_and(|pipe| pipe.has_lost_data)
    }

    fn has_open_pipe(&self, id: PipeId) -> bool {
        let state = self.network.0.lock();
        let pipe = state.pipes.get(&id);
        pipe.is_some_and(|pipe| !pipe.has_end_arrived && !pipe.is_reset)
    }
}

impl Socket {
    pub fn state(&self) -> SocketState {
        self.0.clone()
    }

    /// Like `SO_LINGER` 0: what a link holds back when this socket is dropped is not sent again.
    pub fn reset_on_drop(&self) {
        let mut state = self.0.network.0.lock();
        state.pipes.get_mut(&self.0.writes).unwrap().resets_on_drop = true;
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let state = &mut *self.0.network.0.lock();
        let pipe = state.pipes.get_mut(&(self.0.writes ^ 1)).unwrap();
        if pipe.is_reset {
            return Poll::Ready(Err(ErrorKind::ConnectionReset.into()));
        }
        if pipe.arrived.is_empty() && !pipe.has_end_arrived {
            pipe.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        let length = pipe.arrived.len().min(buffer.remaining());
        let data: Vec<u8> = pipe.arrived.drain(..length).collect();
        buffer.put_slice(&data);
        if length > 0 && pipe.link.0 == Host::Clients && pipe.has_end_been_sent {
            state.late_requests += 1;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        let sent = self
            .0
            .network
            .0
            .lock()
            .send(self.0.writes, Some(data.to_vec()));
        Poll::Ready(sent.map(|()| data.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.0.network.0.lock().send(self.0.writes, None))
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        let (mut state, id) = (self.0.network.0.lock(), self.0.writes);
        state.discard_lost_data(id);
        // This fails only if the other end knows of the end anyway.
        let _ = state.send(id, None);
        if state.pipes[&(id ^ 1)].is_writer_dropped {
            state.pipes.remove(&id);
            state.pipes.remove(&(id ^ 1));
        } else {
            state.pipes.get_mut(&id).unwrap().is_writer_dropped = true;
        }
    }
}
