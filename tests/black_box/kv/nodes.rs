//! Runs nodes of the key-value store as processes on loopback.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use hyper::Method;
use itertools::Itertools;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;
use tests::{
    Authority, Http, Reply, eventually, examples_dir, free_in_a_row, patiently, send_signal, until,
};
use tokio::process::{Child, Command};

pub fn example(name: &str) -> PathBuf {
    examples_dir().join(name)
}

/// A node with mutual TLS. Dropping it kills its process.
pub struct Node {
    pub name: &'static str,
    pub peer: String,
    pub http: Http,
    /// The example that the next start runs.
    pub program: &'static str,
    folder: TempDir,
    /// The flags that every start has.
    flags: String,
    process: Option<Child>,
}

impl Node {
    /// Prepares a node, and does not start it.
    pub fn new(name: &'static str, authority: &Authority) -> Self {
        let ca = authority.issue(name, "IP:127.0.0.1").ca;
        let tls = ca.parent().unwrap().display();
        let [peer, http] = [(); 2].map(|()| format!("127.0.0.1:{}", free_in_a_row(1)));
        Self {
            name,
            flags: format!("--name {name} --data data --peer {peer} --http {http} --tls {tls}"),
            peer,
            http: Http::new(format!("http://{http}")),
            program: "kv",
            folder: TempDir::with_prefix("palisade-kv-").unwrap(),
            process: None,
        }
    }

    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// A command for `kv` in this node's folder.
    pub fn command(&self, line: &str) -> Command {
        let mut command = Command::new(example(self.program));
        command
            .args(line.split_whitespace())
            .current_dir(self.folder())
            .stdin(Stdio::null())
            .kill_on_drop(true);
        command
    }

    pub fn start(&mut self, flags: &str) {
        let log = File::create(self.folder().join("log")).unwrap();
        let mut command = self.command(&format!("serve {} {flags}", self.flags));
        command.stdout(log.try_clone().unwrap()).stderr(log);
        self.process = Some(command.spawn().unwrap());
    }

    /// What the node has printed since its last start.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.folder().join("log")).unwrap_or_default()
    }

    pub fn signal(&self, signal: Signal) {
        send_signal(self.process.as_ref().unwrap().id().unwrap(), signal);
    }

    pub async fn wait_for_exit(&mut self) -> Option<i32> {
        let mut process = self.process.take().unwrap();
        let status = patiently("the node ends", process.wait()).await;
        status.unwrap().code()
    }

    pub async fn kill(&mut self) {
        self.signal(Signal::SIGKILL);
        self.wait_for_exit().await;
    }

    /// Repeats a request until the answer is neither "not applied" nor "unknown".
    pub async fn send(&self, method: Method, path: &str, body: Option<Value>) -> Reply {
        eventually(&format!("an answer to {method} {path}"), async || {
            let reply = self.http.send(method.clone(), path, body.as_ref()).await;
            reply.ok().filter(|it| ![503, 504].contains(&it.status))
        })
        .await
    }

    pub async fn post(&self, path: &str, body: Value) -> Reply {
        self.send(Method::POST, path, Some(body)).await
    }

    pub async fn open_session(&self) -> String {
        let opened = self.send(Method::POST, "/sessions", None).await.expect(200);
        opened["session"].as_str().unwrap().to_owned()
    }

    /// Writes in a new session, so that a repetition does no harm.
    pub async fn write(&self, method: Method, path: &str, body: Value) -> Reply {
        let path = format!("{path}?session={}&sequence=1", self.open_session().await);
        self.send(method, &path, Some(body)).await
    }

    pub async fn put(&self, key: &str, value: &str) {
        let (path, body) = (format!("/keys/{key}"), json!({ "value": value }));
        self.write(Method::PUT, &path, body).await.expect(200);
    }

    /// The value of a key, or null.
    pub async fn get(&self, key: &str) -> Value {
        let reply = self.send(Method::GET, &format!("/keys/{key}"), None).await;
        match reply.status {
            404 => Value::Null,
            _ => reply.expect(200)["value"].take(),
        }
    }

    pub async fn status(&self) -> Value {
        self.send(Method::GET, "/status", None).await.expect(200)
    }

    /// Waits until the members are exactly these voters.
    pub async fn wait_for_voters(&self, names: &[&str]) {
        until(&format!("the voters {names:?}"), async || {
            let status = self.status().await;
            let members = status["members"].as_array().unwrap();
            members
                .iter()
                .map(|it| it["member"]["name"].as_str().unwrap())
                .sorted()
                .eq(names.iter().copied())
                && members.iter().all(|member| member["voter"] == true)
                && status["membership"]["voters"].as_array().unwrap().len() == 1
                && status["membership"]["committed"] == true
        })
        .await;
    }

    /// Whether the node answers at all. It does only as a member.
    pub async fn is_serving(&self) -> bool {
        let answer = tokio::time::timeout(Duration::from_secs(1), self.http.try_get("/status"));
        matches!(answer.await, Ok(Ok(_)))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("---- node {}\n{}", self.name, self.log());
        }
    }
}

/// Starts the nodes a, b and c.
pub async fn start_cluster(authority: &Authority) -> [Node; 3] {
    let mut nodes = ["a", "b", "c"].map(|name| Node::new(name, authority));
    let peers = nodes.iter().map(|node| &node.peer).join(",");
    for node in &mut nodes {
        node.start(&format!("--initial-peers {peers}"));
    }
    for node in &nodes {
        node.get("any").await;
    }
    nodes
}

/// Waits for a leader, and moves it to the front.
pub async fn put_leader_first(nodes: &mut [Node]) {
    let leader = eventually("a leader", async || {
        for (at, node) in nodes.iter().enumerate() {
            let status = node.status().await;
            if status["progress"]["leader"] == status["node"] {
                return Some(at);
            }
        }
        None
    })
    .await;
    nodes.swap(0, leader);
}
