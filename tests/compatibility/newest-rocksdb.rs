//! A project that uses `rocksdb`, and rustls with its default provider, beside raft-core. `test-newest-rocksdb` runs it.

use std::error::Error;
use std::io::{self, Read};
use std::path::Path;
use std::time::{Duration, Instant};

use raft_core::{
    Config, EntryContext, MachineError, Member, MutualTls, Node, PeerSecurity, Pem, SnapshotWriter,
    Start, StateMachine,
};
use tokio::net::TcpListener;

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

struct Length(usize);

impl StateMachine for Length {
    type Command = String;
    type Response = usize;

    fn apply(&mut self, _: EntryContext, text: String) -> Result<usize, MachineError> {
        self.0 += text.len();
        Ok(self.0)
    }

    fn freeze(&self) -> SnapshotWriter {
        let length = self.0;
        Box::new(move |out| write!(out, "{length}"))
    }

    fn restore(&self, snapshot: &mut dyn Read) -> io::Result<Self> {
        io::read_to_string(snapshot)?
            .parse()
            .map(Self)
            .map_err(io::Error::other)
    }
}

/// Starts two nodes with TLS, writes enough for RocksDB to make a table, and stops them. Returns the total length.
async fn run_cluster(folder: &Path, listeners: &[std::net::TcpListener]) -> Outcome<usize> {
    let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    let security = PeerSecurity::MutualTls(MutualTls {
        certificate: Pem::Text(own.cert.pem().into()),
        key: Pem::Text(own.signing_key.serialize_pem().into()),
        ca: Pem::Text(own.cert.pem().into()),
    });
    let peers = listeners
        .iter()
        .map(|it| Ok(it.local_addr()?.to_string()))
        .collect::<Outcome<Vec<_>>>()?;
    let mut starting = Vec::new();
    for (listener, peer) in listeners.iter().zip(&peers) {
        let mut config = Config::new(
            folder.join(peer),
            Member::new(peer, peer),
            Start::InitialPeers(peers.clone()),
        );
        config.security = security.clone();
        listener.set_nonblocking(true)?;
        starting.push(Node::open(
            config,
            TcpListener::from_std(listener.try_clone()?)?,
            Length(0),
            (),
        ));
    }
    let nodes = futures::future::try_join_all(starting).await?;
    let mut length = 0;
    for _ in 0..400 {
        let deadline = Instant::now() + Duration::from_secs(120);
        length = nodes[0]
            .propose(&"x".repeat(100_000), deadline)
            .await?
            .response;
    }
    futures::future::try_join_all(nodes.iter().map(|node| node.stop())).await?;
    Ok(length)
}

#[tokio::main]
async fn main() -> Outcome {
    // The line from the library's guide.
    rustls::crypto::aws_lc_rs::default_provider()
        .install_default()
        .expect("no provider is installed yet");
    #[allow(deprecated, reason = "existing projects call it")]
    let _ = rustls::ClientConfig::builder();

    let folder = tempfile::tempdir()?;
    let database = rocksdb::DB::open_default(folder.path().join("own"))?;
    database.put("key", "value")?;
    let listeners = [
        std::net::TcpListener::bind("127.0.0.1:0")?,
        std::net::TcpListener::bind("127.0.0.1:0")?,
    ];
    for expected in [40_000_000, 80_000_000] {
        assert_eq!(run_cluster(folder.path(), &listeners).await?, expected);
    }
    assert_eq!(database.get("key")?.as_deref(), Some(&b"value"[..]));
    Ok(())
}
