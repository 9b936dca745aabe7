//! Attacks on a cluster, with and without an access token.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use lock_api::{TokenHash, path};
use lock_client::Client;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use serde_json::{Value, json};
use tests::raw::{RawConnection, get, post};
use tests::{Authority, Cluster, eventually, make_token, new_secret};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::heavy;

/// The prefix of the locks that the other healthy clients acquire.
pub const PREFIX: &str = "others/";
/// A connection that the node has closed is opened again after this time.
const RECONNECT_PAUSE: Duration = Duration::from_secs(1);
/// Connections that are opened at the same time.
pub const OPENED_AT_ONCE: usize = 64;
pub const WAIT_MS: u64 = 3_600_000;

type Begun = Pin<Box<dyn Future<Output = JoinSet<()>>>>;

pub struct Attack {
    pub name: &'static str,
    /// Other clients that acquire locks as fast as they can.
    pub others: usize,
    /// The open files that each node can have.
    pub open_files: Option<u64>,
    pub https: bool,
    /// Whether requests need access tokens, which have quotas.
    pub tokens: bool,
    /// Begins the attack, and returns once it has reached its full load. The attack lasts until the tasks are dropped.
    begin: fn(Target) -> Begun,
}

const DEFAULTS: Attack = Attack {
    name: "",
    others: 0,
    open_files: None,
    https: false,
    tokens: false,
    begin: |_| Box::pin(async { JoinSet::new() }),
};

pub const ATTACKS: &[Attack] = &[
    Attack {
        name: "2,000 half-sent requests to each node, which can open 1,024 files",
        open_files: Some(1_024),
        begin: |target| Box::pin(hold_connections(target, 2_000, "GET / HTTP/1.1\r\n".into())),
        ..DEFAULTS
    },
    Attack {
        name: "1,000 silent connections to each node's HTTPS port",
        https: true,
        begin: |target| Box::pin(hold_connections(target, 1_000, Vec::new())),
        ..DEFAULTS
    },
    Attack {
        name: "2,000 requests without a token that last a minute, to each node, which can open 1,024 files",
        open_files: Some(1_024),
        tokens: true,
        begin: |target| {
            let headers = "palisade-timeout-ms: 60000\r\npalisade-min-position: 99999999999.0\r\n";
            Box::pin(hold_connections(target, 2_000, get(path::READYZ, headers)))
        },
        ..DEFAULTS
    },
    Attack {
        name: "2,000 streams of events with one token from each node, which can open 1,024 files",
        open_files: Some(1_024),
        tokens: true,
        begin: |target| {
            let stream = get(&format!("{}?prefix=a", path::EVENTS), &target.authorization);
            Box::pin(hold_connections(target, 2_000, stream))
        },
        ..DEFAULTS
    },
    Attack {
        name: "10,000 watchers of a prefix in which 16 clients lock",
        others: 16,
        begin: |target| Box::pin(open_watches(target, 10_000, PREFIX)),
        ..DEFAULTS
    },
    Attack {
        name: "10,000 watchers of a prefix in which nothing happens, while 16 clients lock",
        others: 16,
        begin: |target| Box::pin(open_watches(target, 10_000, "quiet/")),
        ..DEFAULTS
    },
    Attack {
        name: "8 clients list 1,000 locks with 1,000 waiters each",
        begin: |target| Box::pin(heavy::list_long_queues(target, 8)),
        ..DEFAULTS
    },
    Attack {
        name: "64 clients acquire and free 1,000 locks at once",
        begin: |target| Box::pin(heavy::cycle_many_locks(target, 64)),
        ..DEFAULTS
    },
    Attack {
        name: "one release grants 1,000 locks to each of 500 readers, which then expire together",
        begin: |target| Box::pin(heavy::grant_and_expire_together(target)),
        ..DEFAULTS
    },
    Attack {
        name: "64 clients renew 1,000 leases at once",
        begin: |target| Box::pin(heavy::renew_many_leases(target, 64)),
        ..DEFAULTS
    },
    Attack {
        name: "64 clients renew 250,000 locks at once",
        begin: |target| Box::pin(heavy::renew_many_locks(target, 64)),
        ..DEFAULTS
    },
    Attack {
        name: "64 clients run new jobs, each of which leaves a history",
        begin: |target| Box::pin(heavy::create_histories(target, 64)),
        ..DEFAULTS
    },
    Attack {
        name: "12 clients list 50,000 jobs",
        begin: |target| Box::pin(heavy::list_jobs(target, 12, 50_000)),
        ..DEFAULTS
    },
    Attack {
        name: "10,000 waiters for one lock, which ask all the time",
        begin: |target| Box::pin(wait_in_queue(target, 10_000)),
        ..DEFAULTS
    },
    Attack {
        name: "64 clients create leases with one token, until its quota and afterwards",
        tokens: true,
        begin: |target| Box::pin(create_leases(target, 64)),
        ..DEFAULTS
    },
    Attack {
        name: "256 clients send an unknown token",
        tokens: true,
        begin: |target| Box::pin(async move { send_token(&target, 256, "guess") }),
        ..DEFAULTS
    },
    Attack {
        name: "256 clients send a workload's token with a wrong signature",
        tokens: true,
        begin: |target| Box::pin(forge_tokens(target, 256)),
        ..DEFAULTS
    },
    Attack {
        name: "100,000 leases with a lock each expire within a second",
        begin: |target| Box::pin(let_leases_expire(target, 100_000)),
        ..DEFAULTS
    },
];

#[derive(Clone)]
pub struct Target {
    /// For healthy clients.
    pub client: Client,
    nodes: Vec<SocketAddr>,
    /// The `authorization` header of the attackers.
    authorization: String,
    /// Divides the numbers of connections, watchers and waiters.
    pub divisor: usize,
}

impl Target {
    /// Starts a cluster and waits until it grants locks.
    pub async fn start(attack: &Attack, divisor: usize, one_core: bool) -> (Cluster, Self) {
        let authority = Authority::create();
        let mut builder = Cluster::builder(3).unchecked().default_timeouts();
        if let Some(files) = attack.open_files {
            builder = builder.open_files(files);
        }
        let mut client = Client::builder();
        if attack.https {
            let files = authority.issue("node", "IP:127.0.0.1");
            let path = |path: &std::path::Path| path.display().to_string();
            let (certificate, key) = (path(&files.certificate), path(&files.key));
            builder = builder.arguments(["--http-cert", &certificate, "--http-key", &key]);
            let authority = std::fs::read(authority.ca()).expect("the CA's certificate");
            client = client.certificate_authorities(authority);
        }
        let mut authorization = String::new();
        let mut administrator = None;
        if attack.tokens {
            let (token, entry) = make_token("healthy --role admin").await;
            let (greedy, greedy_entry) = make_token("greedy --role lock").await;
            let file = authority.ca().with_file_name("tokens.toml");
            std::fs::write(&file, entry + &greedy_entry).expect("a file of tokens");
            builder = builder.arguments(["--auth-file", &file.display().to_string(), "--insecure"]);
            client = client.bearer_token(&token);
            authorization = format!("authorization: Bearer {greedy}\r\n");
            administrator = Some(token);
        }
        let mut cluster = builder.prepare();
        // The nodes inherit the cores of this thread.
        let (all_cores, mut first_core) = (sched_getaffinity(None).expect("cores"), CpuSet::new());
        first_core.set(0);
        let use_cores = |cores| sched_setaffinity(None, cores).expect("the cores may be used");
        use_cores(if one_core { &first_core } else { &all_cores });
        cluster.restart_all();
        use_cores(&all_cores);
        let endpoints = cluster.endpoints().into_iter();
        let scheme = if attack.https { "https" } else { "http" };
        let endpoints = endpoints.map(|endpoint| endpoint.replacen("http", scheme, 1));
        let client = client.endpoints(endpoints).build().expect("a client");
        let grant = async || client.lock("ready").acquire().await.ok();
        drop(eventually("the cluster grants a lock", grant).await);
        if let Some(administrator) = administrator {
            // Small limits, which the attack reaches in a moment.
            for (path, body) in [
                (path::SETTINGS, json!({"leases_max": 4_000})),
                (path::QUOTA, json!({"leases_max": 2_000})),
            ] {
                let http = cluster.http(0).with_token(&administrator);
                http.post(path, &body).await.expect(200);
            }
        }
        let nodes = (0..cluster.len())
            .map(|node| cluster.http_address(node))
            .collect();
        let target = Self {
            client,
            nodes,
            authorization,
            divisor,
        };
        (cluster, target)
    }

    /// Returns the address of a node. Consecutive numbers cycle through the nodes.
    pub fn node(&self, number: usize) -> SocketAddr {
        self.nodes[number % self.nodes.len()]
    }
}

/// Begins the attack on its own thread. The thread has a lower priority, because real attackers have their own machines
/// and take no processor time from nodes and healthy clients. Dropping the result ends the attack.
pub async fn begin_attack(attack: &Attack, target: &Target) -> oneshot::Sender<()> {
    let (begun, has_begun) = oneshot::channel();
    let (stop, stopped) = oneshot::channel();
    let (begin, target) = (attack.begin, target.clone());
    std::thread::spawn(move || {
        rustix::process::nice(10).expect("a thread can lower its priority");
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        runtime.expect("a runtime").block_on(async {
            let attackers = begin(target).await;
            let _ = begun.send(());
            let _ = stopped.await;
            drop(attackers);
        });
    });
    has_begun.await.expect("the attack begins");
    stop
}

/// Opens many connections, sends `sent` through each, and then nothing more.
async fn hold_connections(target: Target, for_each_node: usize, sent: Vec<u8>) -> JoinSet<()> {
    let mut attackers = JoinSet::new();
    for number in 0..for_each_node * target.nodes.len() / target.divisor {
        let (node, sent) = (target.node(number), sent.clone());
        attackers.spawn(async move {
            loop {
                if let Ok(mut connection) = TcpStream::connect(node).await
                    && connection.write_all(&sent).await.is_ok()
                {
                    // Wait until the node closes the connection.
                    let _ = copy(&mut connection, &mut sink()).await;
                }
                sleep(RECONNECT_PAUSE).await;
            }
        });
    }
    attackers
}

/// Watches a prefix with many clients. Opens all streams before it reads events, because reading would delay the
/// opening.
async fn open_watches(target: Target, count: usize, prefix: &'static str) -> JoinSet<()> {
    let (all_open, begin) = watch::channel(false);
    let opening = Arc::new(Semaphore::new(OPENED_AT_ONCE));
    let mut attackers = JoinSet::new();
    for number in 0..count / target.divisor {
        let opening = opening.clone().acquire_owned().await;
        let (node, mut begin) = (target.node(number), begin.clone());
        attackers.spawn(async move {
            let mut opening = Some(opening);
            loop {
                if let Ok(mut stream) = open_stream(node, prefix).await {
                    drop(opening.take());
                    let _ = begin.wait_for(|begin| *begin).await;
                    let mut buffer = vec![0; 16 << 10];
                    while stream.read(&mut buffer).await.is_ok_and(|read| read > 0) {}
                }
                sleep(RECONNECT_PAUSE).await;
            }
        });
    }
    let _ = opening.acquire_many(OPENED_AT_ONCE as u32).await;
    all_open.send_replace(true);
    attackers
}

/// Requests events, and returns once the first bytes have arrived.
async fn open_stream(node: SocketAddr, prefix: &str) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect(node).await?;
    let request = get(&format!("{}?prefix={prefix}", path::EVENTS), "");
    stream.write_all(&request).await?;
    stream.read_u8().await?;
    Ok(stream)
}

/// Builds an acquire request that is answered after 100 ms, and then stays in the queue.
pub fn queue_up(body: &Value) -> Vec<u8> {
    let headers = "content-type: application/json\r\npalisade-timeout-ms: 100\r\n";
    post(path::ACQUIRE, headers, body.to_string().as_bytes())
}

/// Queues many requests for one lock, and repeats the requests.
async fn wait_in_queue(target: Target, count: usize) -> JoinSet<()> {
    let queued = Arc::new(Semaphore::new(0));
    let mut attackers = JoinSet::new();
    for client in 0..OPENED_AT_ONCE {
        let (node, queued) = (target.node(client), queued.clone());
        let body = |_| json!({"lock": "queue", "lease": new_secret(), "request_id": "r", "wait_ms": WAIT_MS, "ttl_ms": WAIT_MS});
        let requests: Vec<_> = (client..count / target.divisor)
            .step_by(OPENED_AT_ONCE)
            .map(body)
            .collect();
        attackers.spawn(async move {
            loop {
                let _ = ask_all(node, requests.iter().cloned()).await;
                queued.add_permits(1);
            }
        });
    }
    let _ = queued.acquire_many(OPENED_AT_ONCE as u32).await;
    attackers
}

async fn ask_all(node: SocketAddr, requests: impl Iterator<Item = Value>) -> io::Result<()> {
    let mut connection = RawConnection::open(node).await?;
    for body in requests {
        connection.call(&queue_up(&body)).await?;
    }
    Ok(())
}

/// Creates leases with one access token as fast as the nodes answer.
async fn create_leases(target: Target, clients: usize) -> JoinSet<()> {
    let headers = format!("content-type: application/json\r\n{}", target.authorization);
    let body = format!(r#"{{"ttl_ms":{WAIT_MS}}}"#);
    let create = post(path::LEASES, &headers, body.as_bytes());
    let creator = |number| ask_forever(target.node(number), create.clone());
    (0..clients).map(creator).collect()
}

fn send_token(target: &Target, clients: usize, token: &str) -> JoinSet<()> {
    let request = get(path::LOCKS, &format!("authorization: Bearer {token}\r\n"));
    let sender = |number| ask_forever(target.node(number), request.clone());
    (0..clients).map(sender).collect()
}

/// Sends a token whose claims are right, so that nodes must check its signature.
async fn forge_tokens(target: Target, clients: usize) -> JoinSet<()> {
    let key = json!({"kty": "RSA", "e": "AQAB", "n": URL_SAFE_NO_PAD.encode([0xc5; 256])});
    let workload = json!({"issuer": "i", "audience": "a", "subject": "s"});
    for body in [
        json!({"name": "first", "role": "admin", "sha256": TokenHash::of("first")}),
        json!({"name": "pod", "role": "lock", "workload": workload, "keys": [key]}),
    ] {
        let request = serde_json::from_value(body).expect("a request");
        target
            .client
            .create_token(&request)
            .await
            .expect("an access token");
    }
    let claims = br#"{"iss":"i","aud":"a","sub":"s","exp":9999999999}"#;
    let parts: [&[u8]; 3] = [br#"{"alg":"RS256"}"#, claims, &[0x42; 256]];
    send_token(
        &target,
        clients,
        &parts.map(|part| URL_SAFE_NO_PAD.encode(part)).join("."),
    )
}

/// Acquires a lock with each of many leases, and returns shortly before they expire together.
async fn let_leases_expire(target: Target, count: usize) -> JoinSet<()> {
    let expired = Instant::now() + Duration::from_secs(60);
    let mut taking = JoinSet::new();
    for client in 0..OPENED_AT_ONCE {
        let node = target.node(client);
        let locks = (client..count / target.divisor).step_by(OPENED_AT_ONCE);
        let body = move |lock| {
            let ttl_ms = (expired - Instant::now()).as_secs() * 1_000;
            json!({"lock": format!("expiring/{lock}"), "lease": new_secret(), "request_id": "r", "ttl_ms": ttl_ms})
        };
        taking.spawn(async move { ask_all(node, locks.map(body)).await });
    }
    for taken in taking.join_all().await {
        taken.expect("an answer");
    }
    let soon = expired - Duration::from_secs(2);
    assert!(Instant::now() < soon, "too slow: give a larger --divide-by");
    sleep_until(soon).await;
    JoinSet::new()
}

/// Repeats a request as fast as it is answered.
pub async fn ask_forever(node: SocketAddr, request: Vec<u8>) {
    loop {
        if let Ok(mut connection) = RawConnection::open(node).await {
            while connection.call(&request).await.is_ok() {}
        }
        sleep(RECONNECT_PAUSE).await;
    }
}
