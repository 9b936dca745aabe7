//! `palisaded dev`: a cluster on this machine for development.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Stdio;

use nix::sys::signal::Signal;
use tests::measure::is_alive;
use tests::{Acquire, Http, SendAcquire, eventually, free_in_a_row, palisaded, run_to_end, until};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

fn dev(data: &Path, options: &str) -> Command {
    let mut command = Command::from(palisaded());
    command.args(["dev", "--data"]).arg(data);
    command.args(options.split_whitespace()).kill_on_drop(true);
    command
}

fn ports(http_port: u16, peer_port: u16) -> String {
    let redis_port = free_in_a_row(3);
    format!("--http-port {http_port} --peer-port {peer_port} --redis-port {redis_port}")
}

/// Runs `palisaded dev`, which must end with this status, and returns its standard error.
async fn refused(data: &Path, options: &str, status: i32) -> String {
    let (_, said) = run_to_end(&mut dev(data, options), status).await;
    said
}

struct Dev {
    process: Child,
    output: Lines<BufReader<ChildStdout>>,
    nodes: Vec<DevNode>,
}

struct DevNode {
    http: Http,
    pid: u32,
}

impl Dev {
    /// Starts three nodes and waits until they are ready.
    async fn start(data: &Path, http_port: u16, peer_port: u16) -> Self {
        let mut dev = Self::launch(data, http_port, peer_port).await;
        dev.says("ready; stop").await;
        dev
    }

    /// Starts three nodes and waits for the line with their addresses.
    async fn launch(data: &Path, http_port: u16, peer_port: u16) -> Self {
        let dev = Self::launch_with(data, &ports(http_port, peer_port)).await;
        for (node, port) in dev.nodes.iter().zip(http_port..) {
            assert_eq!(node.http.base, format!("http://127.0.0.1:{port}"));
        }
        dev
    }

    async fn launch_with(data: &Path, options: &str) -> Self {
        let mut process = dev(data, options)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::inherit())
            .spawn()
            .unwrap();
        let output = BufReader::new(process.stdout.take().unwrap()).lines();
        let mut dev = Self {
            process,
            output,
            nodes: Vec::new(),
        };
        for _ in 0..3 {
            let line = dev.says("http://").await;
            let url = line.split_whitespace().nth(1).unwrap();
            let pid = line
                .split("pid ")
                .nth(1)
                .unwrap()
                .split_whitespace()
                .next()
                .unwrap()
                .parse()
                .unwrap();
            dev.nodes.push(DevNode {
                http: Http::new(url),
                pid,
            });
        }
        dev
    }

    /// Reads until a line contains these words.
    async fn says(&mut self, words: &str) -> String {
        eventually(&format!("dev says {words:?}"), async || {
            let line = self
                .output
                .next_line()
                .await
                .unwrap()
                .unwrap_or_else(|| panic!("it ended before it said {words:?}"));
            line.contains(words).then_some(line)
        })
        .await
    }

    /// Ends `palisaded dev` as Ctrl-C does.
    async fn interrupt(self) {
        tests::send_signal(self.process.id().unwrap(), Signal::SIGINT);
        self.wait_end().await;
    }

    async fn wait_end(mut self) {
        let status = eventually("dev ends", async || self.process.try_wait().unwrap()).await;
        assert!(status.success(), "{status}");
        for node in &self.nodes {
            assert!(!is_alive(node.pid), "a node outlives dev");
        }
    }
}

#[tokio::test]
async fn dev_keeps_its_data_after_ctrl_c() {
    let folder = tempfile::tempdir().unwrap();
    let (http_port, peer_port) = (free_in_a_row(3), free_in_a_row(3));
    let dev = Dev::start(folder.path(), http_port, peer_port).await;
    let held = Acquire::new("job").granted(&dev.nodes[0].http).await;
    held.assert_held(&dev.nodes[2].http).await;
    dev.interrupt().await;

    let dev = Dev::start(folder.path(), http_port, peer_port).await;
    held.assert_held(&dev.nodes[1].http).await;
    dev.interrupt().await;
}

#[tokio::test]
async fn dev_keeps_its_files_private_and_starts_over_without_data() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let (http_port, peer_port) = (free_in_a_row(3), free_in_a_row(3));
    for _ in 0..2 {
        let dev = Dev::start(&data, http_port, peer_port).await;
        let job = Acquire::new("job").ttl_ms(600_000);
        job.granted(&dev.nodes[0].http).await;
        let is_recorded = async || data.join("n1.cluster/cluster_id").exists();
        until("a node records its cluster", is_recorded).await;
        dev.interrupt().await;
        for name in ["", "n1", "n1.log"] {
            let mode = data.join(name).metadata().unwrap().mode();
            assert_eq!(mode & 0o077, 0, "{name}");
        }
        for node in ["n1", "n2", "n3"] {
            std::fs::remove_dir_all(data.join(node)).unwrap();
        }
    }
}

#[tokio::test]
async fn dev_chooses_free_ports_and_stops_with_stdin() {
    let options = "--http-port 0 --stop-with-stdin";
    let start = async |data: &Path| {
        let mut dev = Dev::launch_with(data, options).await;
        dev.says("ready; stop").await;
        dev
    };
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (mut first, second) = tokio::join!(start(folders[0].path()), start(folders[1].path()));
    let job = Acquire::new("job").ttl_ms(600_000);
    let held = job.granted(&first.nodes[0].http).await;
    Acquire::new("job").granted(&second.nodes[0].http).await;
    second.interrupt().await;
    drop(first.process.stdin.take());
    first.wait_end().await;

    let again = start(folders[0].path()).await;
    held.assert_held(&again.nodes[1].http).await;
    again.interrupt().await;
}

#[tokio::test]
async fn dev_continues_without_a_node_that_ended() {
    let folder = tempfile::tempdir().unwrap();
    let mut dev = Dev::start(folder.path(), free_in_a_row(3), free_in_a_row(3)).await;
    tests::send_signal(dev.nodes[0].pid, Signal::SIGKILL);
    let line = dev.says("n1 exited").await;
    assert!(line.contains("signal: 9"), "{line}");
    let others = [dev.nodes[1].http.clone(), dev.nodes[2].http.clone()];
    Acquire::new("job").granted_by_any(&others).await;
    dev.process.kill().await.unwrap();
    let have_ended = async || dev.nodes.iter().all(|node| !is_alive(node.pid));
    until("the nodes end", have_ended).await;
}

#[tokio::test]
async fn dev_names_a_node_that_cannot_start() {
    let folder = tempfile::tempdir().unwrap();
    // A node refuses a data directory that contains unknown files.
    std::fs::create_dir(folder.path().join("n2")).unwrap();
    std::fs::write(folder.path().join("n2/diary"), "").unwrap();
    let mut dev = Dev::launch(folder.path(), free_in_a_row(3), free_in_a_row(3)).await;
    // `palisaded dev` does not wait until the other nodes are ready.
    let next = dev.says("").await;
    assert!(next.contains("n2 exited"), "{next}");
    dev.interrupt().await;
}

#[tokio::test]
async fn dev_refuses_the_ports_and_the_data_of_another() {
    let folder = tempfile::tempdir().unwrap();
    let (http_port, peer_port) = (free_in_a_row(3), free_in_a_row(3));
    let other_ports = |nodes: u16| {
        let [http, peer, redis] = std::array::from_fn(|_| free_in_a_row(9));
        format!("--nodes {nodes} --http-port {http} --peer-port {peer} --redis-port {redis}")
    };
    let running = Dev::start(folder.path(), http_port, peer_port).await;
    let said = refused(folder.path(), &other_ports(3), 1).await;
    assert!(said.contains("another `palisaded dev` runs with"), "{said}");
    let new = folder.path().join("new");
    let said = refused(&new, &ports(http_port, peer_port), 1).await;
    assert!(said.contains("another `palisaded dev`"), "{said}");
    assert!(!new.exists(), "it made files");
    running.interrupt().await;

    // The peer ports and the number of nodes are part of the data.
    for nodes in [3, 4] {
        let said = refused(folder.path(), &other_ports(nodes), 2).await;
        let goes_on = format!("--nodes 3 --peer-port {peer_port}");
        assert!(said.contains(&goes_on), "{said}");
    }
    let overlapping = format!("--http-port {http_port} --peer-port {}", http_port + 1);
    for (arguments, words) in [
        (&*overlapping, "apart"),
        ("--http-port 65536", "--http-port"),
        ("--http-port 65535", "65535"),
    ] {
        let said = refused(&new, arguments, 2).await;
        assert!(said.contains(words), "{said}");
        assert!(!new.exists(), "it made files");
    }
    let file = folder.path().join("dev.json");
    let said = refused(&file, &other_ports(3), 1).await;
    assert!(said.contains("dev.json"), "{said}");
}
