//! Three nodes of etcd, and clients that use its locks as etcd's own Go client does.

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use faults::Ports;
use tests::eventually;
use tokio::time::Instant;

use super::grpc::{
    Compare, DeleteRange, Grpc, LeaseGrant, LeaseRevoke, Lock, Operation, Range, Request, Status,
    Txn,
};

const NODES: usize = 3;
/// Longer than any measurement.
const LEASE_SECONDS: i64 = 3_600;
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
            let status = connection.call(Status {}).await?;
            if status
                .header
                .is_some_and(|header| header.member_id == status.leader)
            {
                return Ok(number);
            }
        }
        Err(io::Error::other("etcd has no leader"))
    }

    pub fn address(&self, node: usize) -> SocketAddr {
        self.clients[node]
    }

    /// Takes more locks, all with one lease, and keeps them.
    pub async fn hold(&self, locks: std::ops::Range<usize>) -> io::Result<()> {
        let mut connection = Grpc::connect(self.clients[self.leader().await?]).await?;
        let lease = grant(&mut connection).await?;
        let locks: Vec<usize> = locks.collect();
        for some in locks.chunks(KEYS_PER_TRANSACTION) {
            let success = some
                .iter()
                .map(|lock| Operation::put(format!("held/{lock:08}/{lease:x}"), lease))
                .collect();
            connection
                .call(Txn {
                    success,
                    ..Txn::default()
                })
                .await?;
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

async fn grant(connection: &mut Grpc) -> io::Result<i64> {
    let id = i64::from(rand::random::<u32>()) + 1;
    let ttl_seconds = LEASE_SECONDS;
    connection.call(LeaseGrant { ttl_seconds, id }).await?;
    Ok(id)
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
    lease: i64,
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
    async fn call<R: Request>(&mut self, request: R) -> io::Result<R::Response> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => Grpc::connect(self.address).await?,
        };
        let answer = connection.call(request).await?;
        self.connection = Some(connection);
        Ok(answer)
    }

    /// Creates the client's key and asks for the lock's oldest key. The owner of the oldest key holds the lock.
    async fn acquire(&mut self) -> io::Result<()> {
        let prefix = format!("{}/", self.lock);
        let key = format!("{prefix}{:x}", self.lease);
        let oldest = Range {
            key: prefix.into(),
            // The end of all keys with the prefix, because `0` follows `/`.
            range_end: format!("{}0", self.lock).into(),
            limit: 1,
            sort_order: Range::ASCENDING,
            sort_target: Range::BY_CREATION,
        };
        // A key that does not exist was created in revision 0.
        let is_new = Compare {
            target: Compare::CREATION,
            key: key.clone().into(),
            create_revision: Some(0),
        };
        let transaction = Txn {
            compare: vec![is_new],
            success: vec![
                Operation::put(&*key, self.lease),
                Operation::read(oldest.clone()),
            ],
            failure: vec![
                Operation::read(Range::of_key(&*key)),
                Operation::read(oldest),
            ],
        };
        let answer = self.call(transaction).await?;
        self.key = key.into_bytes();
        if answer.succeeded {
            Ok(())
        } else {
            Err(io::Error::other("etcd's lock was taken"))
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
                let (name, lease) = (self.lock.clone(), self.lease);
                self.key = self.call(Lock { name, lease }).await?.key;
                if self.key.is_empty() {
                    return Err(io::Error::other("etcd granted no key"));
                }
            }
            (Task::Read, _) => self.call(Range::of_key(self.key.clone())).await?,
            (Task::Own | Task::Shared, _) => {
                let key = self.key.clone();
                self.call(DeleteRange { key }).await?;
            }
        }
        Ok(due)
    }

    async fn clean_up(&mut self) -> io::Result<()> {
        self.call(LeaseRevoke { id: self.lease }).await
    }
}

/// Looks for an installed etcd.
pub fn find() -> Option<PathBuf> {
    let folders = std::env::var_os("PATH")?;
    let mut files = std::env::split_paths(&folders).map(|folder| folder.join("etcd"));
    files.find(|file| file.is_file())
}
