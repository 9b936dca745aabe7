//! Runs a real PostgreSQL server, of Debian's package.

use std::fs::{self, DirEntry};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use nix::sys::signal::Signal;
use nix::unistd::{Uid, User, chown};
use tempfile::TempDir;

use crate::{send_signal, until};

const DATA: &str = "data";
/// Only a part of the socket's name.
const PORT: &str = "5432";

/// A server in a folder of its own. It stops when dropped.
#[derive(Debug)]
pub struct Postgres {
    server: Child,
    programs: PathBuf,
    folder: TempDir,
}

impl Postgres {
    /// The folder of the newest version's programs; `None` if no server is installed.
    pub fn installation() -> Option<PathBuf> {
        let versions = fs::read_dir("/usr/lib/postgresql").ok()?.flatten();
        let number = |version: &DirEntry| version.file_name().to_str()?.parse::<u32>().ok();
        let servers = versions.filter(|version| version.path().join("bin/initdb").exists());
        Some(servers.max_by_key(number)?.path().join("bin"))
    }

    /// Starts with an empty database. It listens only on a Unix socket in its folder.
    pub async fn start(programs: &Path) -> Self {
        let folder = TempDir::with_prefix("palisade-postgres-").unwrap();
        let mut initdb = Command::new(programs.join("initdb"));
        let created = as_owner(&mut initdb, folder.path())
            .args(["--auth=trust", "--username=test", "--no-sync"])
            .args(["--pgdata", DATA])
            .output()
            .unwrap();
        assert!(created.status.success(), "{created:?}");
        let mut server = Command::new(programs.join("postgres"));
        as_owner(&mut server, folder.path())
            .args(["-D", DATA, "-k"])
            .arg(folder.path())
            .args(["-h", "", "-p", PORT, "-c", "fsync=off"])
            .stderr(fs::File::create(folder.path().join("log")).unwrap());
        let postgres = Self {
            server: server.spawn().unwrap(),
            programs: programs.to_owned(),
            folder,
        };
        until("PostgreSQL answers", async || {
            let asked = postgres.client("pg_isready").output().await;
            asked.unwrap().status.success()
        })
        .await;
        postgres
    }

    /// One of PostgreSQL's programs, such as `psql`, which connects to this server.
    pub fn client(&self, program: &str) -> tokio::process::Command {
        let mut client = tokio::process::Command::new(self.programs.join(program));
        client
            .env("PGHOST", self.folder.path())
            .env("PGPORT", PORT)
            .envs([("PGUSER", "test"), ("PGDATABASE", "postgres")])
            .kill_on_drop(true);
        client
    }
}

/// Lets the command run in `folder`, as its owner. PostgreSQL refuses to run as root.
fn as_owner<'c>(command: &'c mut Command, folder: &Path) -> &'c mut Command {
    if Uid::effective().is_root() {
        let user = ["postgres", "nobody"]
            .iter()
            .find_map(|name| User::from_name(name).unwrap())
            .expect("a user to run PostgreSQL as");
        chown(folder, Some(user.uid), Some(user.gid)).unwrap();
        command.uid(user.uid.as_raw()).gid(user.gid.as_raw());
    }
    command.stdin(Stdio::null()).current_dir(folder)
}

impl Drop for Postgres {
    fn drop(&mut self) {
        // SIGQUIT ends PostgreSQL and its children at once, without a checkpoint.
        send_signal(self.server.id(), Signal::SIGQUIT);
        self.server.wait().unwrap();
    }
}
