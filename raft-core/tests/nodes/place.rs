//! Starts real nodes, and waits for them. The unit tests include this file too, in `src/node/tests/mod.rs`. So it finds
//! the library's types in `crate`, and has only what both kinds of tests use.

use std::time::{Duration, Instant};

use tempfile::TempDir;
use tokio::net::{TcpListener, TcpSocket};
use tokio::time::{sleep, timeout};

use crate::{Config, Member, Node, Start, StartError, StateMachine};

/// After this time, a test gives up. It promises no speed.
pub const LONG: Duration = Duration::from_secs(120);
const PAUSE: Duration = Duration::from_millis(10);

pub fn deadline() -> Instant {
    Instant::now() + LONG
}

pub async fn in_time<T>(work: impl Future<Output = T>) -> T {
    timeout(LONG, work).await.expect("in time")
}

pub async fn wait_for(what: &str, mut holds: impl FnMut() -> bool) {
    let by = deadline();
    while !holds() {
        assert!(Instant::now() < by, "not in time: {what}");
        sleep(PAUSE).await;
    }
}

/// Repeats `work` until the tasks of a stopped node have released its directory.
pub async fn retry_while_in_use<T>(
    mut work: impl AsyncFnMut() -> Result<T, StartError>,
) -> Result<T, StartError> {
    let by = deadline();
    loop {
        match work().await {
            Err(StartError::InUse(_)) if Instant::now() < by => sleep(PAUSE).await,
            other => return other,
        }
    }
}

/// The folder and the port of a node, which outlast its process.
pub struct Place {
    pub config: Config,
    /// Keeps other tests from the port of a stopped node. It does not listen, so connections are refused.
    reservation: TcpSocket,
    _folder: TempDir,
}

impl Place {
    pub fn new(name: &str, start: Start) -> Self {
        let reservation = TcpSocket::new_v4().unwrap();
        reservation.bind(([127, 0, 0, 1], 0).into()).unwrap();
        // Only now, because otherwise the kernel might choose a port that is reserved already.
        reservation.set_reuseport(true).unwrap();
        let folder = tempfile::tempdir().unwrap();
        let member = Member::new(name, reservation.local_addr().unwrap().to_string());
        let mut config = Config::new(folder.path().join("data"), member, start);
        config.keep_entries = 0;
        Self {
            config,
            reservation,
            _folder: folder,
        }
    }

    pub fn three() -> Vec<Self> {
        let mut places = ["n0", "n1", "n2"].map(|name| Self::new(name, Start::Existing));
        Self::make_initial_peers(&mut places);
        for place in &mut places {
            // Long enough for a busy machine. Several tests must wait for it to pass.
            place.config.election_timeout = (Duration::from_secs(1), Duration::from_secs(2));
        }
        places.into()
    }

    pub fn make_initial_peers(places: &mut [Self]) {
        let peers: Vec<String> = places.iter().map(Self::address).collect();
        for place in places {
            place.config.start = Start::InitialPeers(peers.clone());
        }
    }

    /// The address that the node advertises.
    pub fn address(&self) -> String {
        self.config.member.peer_address.clone()
    }

    pub fn listen(&self) -> TcpListener {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseport(true).unwrap();
        socket.bind(self.reservation.local_addr().unwrap()).unwrap();
        socket.listen(1_024).unwrap()
    }

    /// Tries once. This fails if the previous node's tasks still run.
    pub async fn open<M: StateMachine>(&self, machine: M) -> Result<Node<M>, StartError> {
        in_time(Node::open(self.config.clone(), self.listen(), machine, ())).await
    }

    pub async fn try_start<M: StateMachine + Default>(&self) -> Result<Node<M>, StartError> {
        retry_while_in_use(async || self.open(M::default()).await).await
    }

    pub async fn start<M: StateMachine + Default>(&self) -> Node<M> {
        self.try_start().await.unwrap()
    }
}

pub async fn stop<M: StateMachine>(node: Node<M>) {
    node.stop().await.unwrap();
}
