//! Creates the access tokens of the cluster and of the programs, and replaces them during a run.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use hyper::StatusCode;
use nix::sys::signal::Signal;
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::poll::wait_until;
use crate::run_directory::RunDirectory;
use crate::system::palisade::Palisade;
use crate::system::{Kind, System};

/// How long a node may take to read its access tokens again.
const READ_LIMIT: Duration = Duration::from_secs(10);

pub(super) struct Tokens {
    /// Sends requests to the nodes with an administrator's access token.
    pub(super) palisade: Palisade,
    binary: PathBuf,
    /// The file from which the programs read their access token.
    pub(super) file: PathBuf,
    nodes: PathBuf,
    /// The two entries in the nodes' `--auth-file`: first for the harness, then for the programs.
    entries: [String; 2],
}

/// Writes a new access token to `file`, and returns its entry for the nodes' `--auth-file`.
fn create_token(binary: &Path, name: &str, role: &str, file: &Path) -> Result<String> {
    let mut command = Command::new(binary);
    command.args(["token", "--name", name, "--role", role, "--token-file"]);
    let made = command.arg(file).output()?;
    let why = String::from_utf8_lossy(&made.stderr);
    ensure!(made.status.success(), "no token: {why}");
    Ok(String::from_utf8_lossy(&made.stdout).into_owned())
}

fn read_token(file: &Path) -> Result<String> {
    let text = fs::read_to_string(file)?;
    Ok(text.trim().to_owned())
}

impl Tokens {
    pub(super) fn new(system: &mut System, directory: &RunDirectory) -> Result<Self> {
        let binary = system.program.clone();
        let [own, file, nodes] =
            ["harness.token", "clients.token", "tokens.toml"].map(|name| directory.path(name));
        let entries = [
            create_token(&binary, "harness", "admin", &own)?,
            create_token(&binary, "clients", "lock", &file)?,
        ];
        let palisade = Palisade::new(Some((nodes.clone(), read_token(&own)?)));
        system.kind = Kind::Palisade(palisade.clone());
        let tokens = Tokens {
            palisade,
            binary,
            file,
            nodes,
            entries,
        };
        tokens.write(&[])?;
        Ok(tokens)
    }

    fn write(&self, more: &[String]) -> Result<()> {
        let entries = [&self.entries[..], more].concat().concat();
        Ok(fs::write(&self.nodes, entries)?)
    }

    /// Replaces the programs' access token, with the steps that the handbook describes.
    pub(super) async fn replace(&mut self, cluster: &mut Cluster) -> Result<()> {
        let old = read_token(&self.file)?;
        let new_file = self.file.with_extension("new");
        let new = create_token(&self.binary, "clients", "lock", &new_file)?;
        self.write(std::slice::from_ref(&new))?;
        self.reload_tokens(cluster, &read_token(&new_file)?, StatusCode::OK)
            .await?;
        fs::rename(&new_file, &self.file)?;
        self.entries[1] = new;
        self.write(&[])?;
        self.reload_tokens(cluster, &old, StatusCode::UNAUTHORIZED)
            .await
    }

    /// Tells all nodes to reload their access tokens. Waits until each node answers `token` with the status `wanted`.
    async fn reload_tokens(
        &self,
        cluster: &mut Cluster,
        token: &str,
        wanted: StatusCode,
    ) -> Result<()> {
        for node in &mut cluster.nodes {
            node.process.signal(Signal::SIGHUP)?;
        }
        let deadline = Instant::now() + READ_LIMIT;
        let client = Palisade::new(Some((self.nodes.clone(), token.to_owned())));
        for node in &cluster.nodes {
            let ask = || client.get(&node.spec, "/v1/locks?name=x");
            let has_read = async || ask().await.is_some_and(|(status, _)| status == wanted);
            if !wait_until(deadline, Duration::from_millis(20), has_read).await {
                bail!("{} did not read its tokens again", node.spec.name);
            }
        }
        Ok(())
    }
}
