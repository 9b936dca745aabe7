//! Runs a real node for a test.

use std::ffi::OsString;
use std::io;
use std::process::Stdio;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

use crate::{Client, Error};

const START_TIMEOUT: Duration = Duration::from_secs(60);
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

/// A real node on a free port, with its data in a temporary folder. Dropping it stops the node and deletes the data.
#[derive(Debug)]
pub struct TestNode {
    endpoint: String,
    process: Child,
    _data: TempDir,
}

impl TestNode {
    /// Starts the program that the variable `PALISADED` names, or else `palisaded` from `PATH`, and waits until it is
    /// ready.
    pub async fn start() -> io::Result<Self> {
        Self::start_program(std::env::var_os("PALISADED").unwrap_or_else(|| "palisaded".into()))
            .await
    }

    /// Like [`TestNode::start`], with the path of `palisaded`.
    pub async fn start_program(program: impl Into<OsString>) -> io::Result<Self> {
        let program = program.into();
        let data = tempfile::tempdir()?;
        let mut command = Command::new(&program);
        command
            .args([
                "dev",
                "--nodes",
                "1",
                "--http-port",
                "0",
                "--stop-with-stdin",
                "--data",
            ])
            .arg(data.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true);
        for (name, _) in std::env::vars_os() {
            if name.as_encoded_bytes().starts_with(b"PALISADE_") {
                command.env_remove(name);
            }
        }
        let program = program.display();
        let mut process = command.spawn().map_err(|error| {
            let why =
                format!("cannot run {program}: {error}. Set PALISADED to the path of palisaded");
            io::Error::new(error.kind(), why)
        })?;
        let output = process.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let endpoint = timeout(START_TIMEOUT, read_until_ready(output)).await;
        let Ok(Some(endpoint)) = endpoint.unwrap_or(Ok(None)) else {
            let log = std::fs::read_to_string(data.path().join("n1.log")).unwrap_or_default();
            return Err(io::Error::other(format!(
                "{program} has not become ready. {log}"
            )));
        };
        Ok(Self {
            endpoint,
            process,
            _data: data,
        })
    }

    /// The address of the node's HTTP API.
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// Returns a new client of this node.
    pub fn client(&self) -> Result<Client, Error> {
        Client::builder().endpoints([&self.endpoint]).build()
    }
}

impl Drop for TestNode {
    /// Waits until the node has stopped, so that it writes nothing after its folder is deleted.
    fn drop(&mut self) {
        drop(self.process.stdin.take());
        let deadline = Instant::now() + STOP_TIMEOUT;
        while matches!(self.process.try_wait(), Ok(None)) && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

/// Returns the endpoint that `palisaded dev` has printed, or `None` if it ends before it is ready.
async fn read_until_ready(output: ChildStdout) -> io::Result<Option<String>> {
    let mut lines = BufReader::new(output).lines();
    let mut endpoint = None;
    while let Some(line) = lines.next_line().await? {
        if line.starts_with("ready") {
            return Ok(endpoint);
        }
        let url = line
            .split_whitespace()
            .find(|word| word.starts_with("http://"));
        endpoint = endpoint.or(url.map(str::to_owned));
    }
    Ok(None)
}
