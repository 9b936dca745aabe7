//! One `palisaded serve` process and what belongs to it.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Stdio};

use faults::{Process, ProcessState};

use super::Customise;
use crate::binaries::{ELECTION_TIMEOUT, palisaded};
use crate::http::Http;

/// How many lines of each node's log a failing test prints.
const PRINTED_LINES: usize = 200;

#[derive(Clone, Debug)]
pub struct NodeFiles {
    pub number: usize,
    pub data: PathBuf,
}

/// How a node gets its membership. The peers are passed in environment variables, so that a test can override them.
#[derive(Clone, Debug)]
pub enum Origin {
    /// Bootstraps the cluster with these peers.
    InitialPeers(String),
    /// Joins through these peers.
    Join(String),
    /// Reads the membership from the data directory.
    Existing,
}

pub struct Node {
    pub http: SocketAddr,
    pub peer: SocketAddr,
    pub origin: Origin,
    pub arguments: Vec<String>,
    pub variables: Vec<(String, String)>,
    pub files: NodeFiles,
    pub has_default_timeouts: bool,
    pub customise: Option<Customise>,
    pub process: Process,
    /// The length of the node's log output at its last start.
    pub logged_before: usize,
}

impl Node {
    pub fn client(&self) -> Http {
        let http = Http::new(format!("http://{}", self.http));
        if self.has_default_timeouts {
            http.with_timeout_ms(lock_api::DEFAULT_REQUEST_TIMEOUT_MS)
        } else {
            http
        }
    }

    fn command(&self) -> Command {
        let mut command = palisaded();
        command
            .arg("serve")
            .args(["--name", self.process.name()])
            .arg("--data-dir")
            .arg(&self.files.data)
            .args(["--listen-http", &self.http.to_string()])
            .args(["--listen-peer", &self.peer.to_string()])
            .arg("--stop-with-stdin")
            .args(&self.arguments);
        if self.has_default_timeouts {
            command.env_remove(ELECTION_TIMEOUT.0);
        }
        match &self.origin {
            Origin::InitialPeers(peers) => command.env("PALISADE_INITIAL_PEERS", peers),
            Origin::Join(peers) => command.env("PALISADE_JOIN", peers),
            Origin::Existing => &mut command,
        };
        command.envs(self.variables.clone());
        if let Some(customise) = &self.customise {
            customise(&self.files, &mut command);
        }
        // The test process holds the node's standard input open. So the node ends when the test process ends, even if
        // the test process is killed.
        command.stdin(Stdio::piped());
        command
    }

    pub fn start(&mut self) {
        self.logged_before = self.process.log().len();
        self.process.start(&mut self.command()).unwrap();
    }

    pub fn is_running(&self) -> bool {
        self.process.state() != ProcessState::Down
    }

    /// Kills the process. Returns its status if it had ended by itself.
    pub fn end(&mut self) -> Option<ExitStatus> {
        let status = self.process.take_exit_status();
        if self.is_running() {
            self.process.kill().unwrap();
        }
        status
    }

    pub fn print_log(&self) {
        let log = self.process.log();
        let lines: Vec<&str> = log.lines().collect();
        let (before, end) = lines.split_at(lines.len().saturating_sub(PRINTED_LINES));
        let name = self.process.name();
        eprintln!("--- log of {name} ({} lines before) ---", before.len());
        eprintln!("{}", end.join("\n"));
    }
}
