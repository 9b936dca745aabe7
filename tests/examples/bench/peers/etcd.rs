//! Three nodes of etcd, and clients that use its locks as etcd's own Go client does.

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use faults::Ports;
use tests::eventually;
use tokio::time::Instant;

use super::grpc::{Grpc, Message, Value, field};

const NODES: usize = 3;
/// Longer than any measurement.
const LEASE_SECONDS: u64 = 3_600;
/// etcd's limit for the operations of one transaction is 128.
const KEYS_PER_TRANSACTION: usize = 125;

/// A running etcd cluster. Dropping this value kills the nodes.
pub struct Etcd {
    nodes: Vec<Child>,
    clients: Vec<SocketAddr>,
    _ports: Ports,
}

impl Etcd {
    /// Starts the nodes with etcd's default settings, and waits until they have a leader.
    pub async fn start(binary: &Path, folder: &Path) -> io::Result<Self> {
        let ports = Ports::free(2 * NODES)?;
        let addresses: Vec<SocketAddr> = ports
            .numbers()
            .iter()
            .map(|port| SocketAddr::from(([127, 0, 0, 1], *port)))
            .collect();
        let (clients, peers) = addresses.split_at(NODES);
        let member = |(number, peer): (usize, &SocketAddr)| format!("e{number}=http://{peer}");
        let members: Vec<String> = peers.iter().enumerate().map(member).collect();
        let mut etcd = Self {
            nodes: Vec::new(),
            clients: clients.to_vec(),
            _ports: ports,
        };
        for (number, (client, peer)) in clients.iter().zip(peers).enumerate() {
            let name = format!("e{number}");
            let log = File::create(folder.join(format!("{name}.log")))?;
            // `setpriv` ends etcd when this process ends, even if it is killed.
            let child = Command::new("setpriv")
                .args(["--pdeathsig", "KILL"])
                .arg(binary)
                .args(["--name", &name, "--logger", "zap", "--data-dir"])
                .arg(folder.join(&name))
                .args(["--listen-client-urls", &format!("http://{client}")])
                .args(["--advertise-client-urls", &format!("http://{client}")])
                .args(["--listen-peer-urls", &format!("http://{peer}")])
                .args(["--initial-advertise-peer-urls", &format!("http://{peer}")])
                .args(["--initial-cluster", &members.join(",")])
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(log)
                .spawn()?;
            etcd.nodes.push(child);
        }
        eventually("etcd has a leader", async || etcd.leader().await.ok()).await;
        Ok(etcd)
    }

    /// Returns the number of the node that leads.
    pub async fn leader(&self) -> io::Result<usize> {
        for (number, client) in self.clients.iter().enumerate() {
            let mut connection = Grpc::connect(*client).await?;
            let path = "/etcdserverpb.Maintenance/Status";
            let status = connection.call(path, &[]).await?;
            let Some(Value::Bytes(header)) = field(&status, 1) else {
                continue;
            };
            if field(header, 2).is_some() && field(header, 2) == field(&status, 4) {
                return Ok(number);
            }
        }
        Err(io::Error::other("etcd has no leader"))
    }

    pub fn address(&self, node: usize) -> SocketAddr {
        self.clients[node]
    }

    pub fn pids(&self) -> Vec<u32> {
        self.nodes.iter().map(Child::id).collect()
    }

    /// Takes more locks, all with one lease, and keeps them.
    pub async fn hold(&self, locks: std::ops::Range<usize>) -> io::Result<()> {
        let mut connection = Grpc::connect(self.clients[self.leader().await?]).await?;
        let lease = grant(&mut connection).await?;
        let locks: Vec<usize> = locks.collect();
        for some in locks.chunks(KEYS_PER_TRANSACTION) {
            let puts = some.iter().fold(Message::default(), |all, lock| {
                all.bytes(2, put(&format!("held/{lock:08}/{lease:x}"), lease))
            });
            connection.call(TXN, puts.as_ref()).await?;
        }
        Ok(())
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            // The node may have ended by itself.
            let _ = node.kill();
            let _ = node.wait();
        }
    }
}

const TXN: &str = "/etcdserverpb.KV/Txn";

async fn grant(connection: &mut Grpc) -> io::Result<u64> {
    let lease = u64::from(rand::random::<u32>()) + 1;
    let request = Message::default().number(1, LEASE_SECONDS).number(2, lease);
    let path = "/etcdserverpb.Lease/LeaseGrant";
    connection.call(path, request.as_ref()).await?;
    Ok(lease)
}

/// An operation of a transaction that puts a key without a value.
fn put(key: &str, lease: u64) -> Message {
    Message::default().bytes(2, Message::default().bytes(1, key).number(3, lease))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    /// Takes and releases a lock of its own: a transaction and a deletion, as `concurrency.Mutex` does.
    Own,
    /// Competes with all other clients for one lock. Uses etcd's lock service, which waits on the server.
    Shared,
    /// Reads its own lock.
    Read,
}

/// A client with a session: one lease for all that it does.
pub struct EtcdClient {
    address: SocketAddr,
    connection: Option<Grpc>,
    task: Task,
    lock: String,
    lease: u64,
    /// The key that holds the lock.
    key: Vec<u8>,
}

impl EtcdClient {
    pub fn new(address: SocketAddr, task: Task, lock: String) -> Self {
        Self {
            address,
            connection: None,
            task,
            lock,
            lease: 0,
            key: Vec::new(),
        }
    }

    /// Calls etcd. A connection on which anything went wrong is not used again.
    async fn call(&mut self, path: &str, request: &Message) -> io::Result<Vec<u8>> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => Grpc::connect(self.address).await?,
        };
        let answer = connection.call(path, request.as_ref()).await?;
        self.connection = Some(connection);
        Ok(answer)
    }

    /// Creates the client's key and asks for the lock's oldest key. The owner of the oldest key holds the lock.
    async fn acquire(&mut self) -> io::Result<()> {
        let prefix = format!("{}/", self.lock);
        let key = format!("{prefix}{:x}", self.lease);
        // The end of all keys with the prefix, because `0` follows `/`.
        let end = format!("{}0", self.lock);
        // Sorted by creation (2), ascending (1): the oldest key.
        let oldest = Message::default()
            .bytes(1, &prefix)
            .bytes(2, end)
            .number(3, 1)
            .number(5, 1)
            .number(6, 2);
        let oldest = Message::default().bytes(1, oldest);
        let own = Message::default().bytes(1, Message::default().bytes(1, &key));
        // Compares the key's creation revision (target 1) with 0. They are equal if the key does not exist.
        let is_new = Message::default().number(2, 1).bytes(3, &key).number(5, 0);
        let transaction = Message::default()
            .bytes(1, is_new)
            .bytes(2, put(&key, self.lease))
            .bytes(2, &oldest)
            .bytes(3, own)
            .bytes(3, &oldest);
        let answer = self.call(TXN, &transaction).await?;
        self.key = key.into_bytes();
        match field(&answer, 2) {
            Some(Value::Number(1)) => Ok(()),
            _ => Err(io::Error::other("etcd's lock was taken")),
        }
    }
}

impl lock_load::Client for EtcdClient {
    fn steps(&self) -> &'static [&'static str] {
        match self.task {
            Task::Own | Task::Shared => &["acquire", "release"],
            Task::Read => &["read"],
        }
    }

    async fn prepare(&mut self) -> io::Result<()> {
        let mut connection = Grpc::connect(self.address).await?;
        self.lease = grant(&mut connection).await?;
        self.connection = Some(connection);
        match self.task {
            Task::Read => self.acquire().await,
            Task::Own | Task::Shared => Ok(()),
        }
    }

    async fn step(&mut self, step: usize, due: Instant) -> io::Result<Instant> {
        match (self.task, step) {
            (Task::Own, 0) => self.acquire().await?,
            (Task::Shared, 0) => {
                let request = Message::default()
                    .bytes(1, &self.lock)
                    .number(2, self.lease);
                let answer = self.call("/v3lockpb.Lock/Lock", &request).await?;
                let Some(Value::Bytes(key)) = field(&answer, 2) else {
                    return Err(io::Error::other("etcd granted no key"));
                };
                self.key = key.to_vec();
            }
            (Task::Read, _) => {
                let request = Message::default().bytes(1, &self.key);
                self.call("/etcdserverpb.KV/Range", &request).await?;
            }
            (Task::Own | Task::Shared, _) => {
                let request = Message::default().bytes(1, &self.key);
                self.call("/etcdserverpb.KV/DeleteRange", &request).await?;
            }
        }
        Ok(due)
    }

    async fn clean_up(&mut self) -> io::Result<()> {
        let request = Message::default().number(1, self.lease);
        let path = "/etcdserverpb.Lease/LeaseRevoke";
        self.call(path, &request).await?;
        Ok(())
    }
}

/// Looks for an installed etcd.
pub fn find() -> Option<PathBuf> {
    let folders = std::env::var_os("PATH")?;
    let mut files = std::env::split_paths(&folders).map(|folder| folder.join("etcd"));
    files.find(|file| file.is_file())
}
