//! Tests the guard of docs/how-it-works/fencing.md in a real PostgreSQL server, which each test starts. The tests are
//! skipped if the server is not installed (Debian: `apt-get install postgresql`), and fail then if `CI` is set.

use std::fs::{self, DirEntry};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::Signal;
use nix::unistd::{Uid, User, chown};
use tempfile::TempDir;
use tests::{eventually, until};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{ChildStdin, ChildStdout};

const GUARD: &str = include_str!("../../docs/recipes/guard.sql");
/// The SQLSTATE that the guard raises for a stale fencing token.
const STALE: &str = "PF001";
/// The SQLSTATE of a command in a transaction that was aborted.
const ABORTED: &str = "25P02";
/// What `psql` prints after each answer.
const END: &str = "end of the answer";

/// A PostgreSQL server for one test. It listens only on a Unix socket in its folder, and stops when dropped.
struct Postgres {
    server: Child,
    programs: PathBuf,
    folder: TempDir,
}

/// A connection: a `psql` that reads commands.
struct Session {
    _psql: tokio::process::Child,
    commands: ChildStdin,
    answers: Lines<BufReader<ChildStdout>>,
}

impl Postgres {
    /// `None` if PostgreSQL is not installed.
    async fn start() -> Option<Self> {
        let Some(programs) = newest_installation() else {
            tests::skip("PostgreSQL's server is not installed (apt-get install postgresql)");
            return None;
        };
        let folder = TempDir::with_prefix("palisade-postgres-").unwrap();
        let data = folder.path().join("data");
        // PostgreSQL refuses to run as root.
        let user = Uid::effective().is_root().then(|| {
            ["postgres", "nobody"]
                .iter()
                .find_map(|name| User::from_name(name).unwrap())
                .expect("a user to run PostgreSQL as")
        });
        if let Some(user) = &user {
            chown(folder.path(), Some(user.uid), Some(user.gid)).unwrap();
        }
        let command = |program: &str| {
            let mut command = Command::new(programs.join(program));
            command.stdin(Stdio::null()).current_dir(folder.path());
            if let Some(user) = &user {
                command.uid(user.uid.as_raw()).gid(user.gid.as_raw());
            }
            command
        };
        let made = command("initdb")
            .args(["--auth=trust", "--username=test", "--no-sync", "--pgdata"])
            .arg(&data)
            .output()
            .unwrap();
        assert!(made.status.success(), "{made:?}");
        let log = fs::File::create(folder.path().join("log")).unwrap();
        let server = command("postgres")
            .arg("-D")
            .arg(&data)
            .arg("-k")
            .arg(folder.path())
            .args(["-c", "listen_addresses=", "-c", "fsync=off"])
            .stderr(log)
            .spawn()
            .unwrap();
        let postgres = Self {
            server,
            programs,
            folder,
        };
        let mut session = eventually("PostgreSQL answers", async || {
            let mut session = postgres.connect();
            let answer = session.run("SELECT 1").await;
            answer.is_ok_and(|answer| answer == "1").then_some(session)
        })
        .await;
        session.run(GUARD).await.unwrap();
        let account = "CREATE TABLE account AS SELECT 0::bigint AS balance";
        session.run(account).await.unwrap();
        Some(postgres)
    }

    fn connect(&self) -> Session {
        let mut psql = tokio::process::Command::new("sh")
            .args(["-c", r#"exec "$0" "$@" 2>&1"#])
            .arg(self.programs.join("psql"))
            .args(["--no-psqlrc", "--quiet", "--no-align", "--tuples-only"])
            .args(["--set=VERBOSITY=sqlstate", "--username=test", "--host"])
            .arg(self.folder.path())
            .arg("postgres")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        Session {
            commands: psql.stdin.take().unwrap(),
            answers: BufReader::new(psql.stdout.take().unwrap()).lines(),
            _psql: psql,
        }
    }
}

impl Session {
    /// Runs SQL commands and returns the last line of output. `Err` holds the SQLSTATE, or why there is no connection.
    async fn run(&mut self, sql: &str) -> Result<String, String> {
        let script = format!("{sql};\n\\echo {END}\n");
        // If `psql` has ended, it has printed why.
        let _ = self.commands.write_all(script.as_bytes()).await;
        let mut last = String::new();
        while let Some(line) = self.answers.next_line().await.unwrap() {
            if line == END {
                return match last.strip_prefix("ERROR:  ") {
                    Some(state) => Err(state.to_owned()),
                    None => Ok(last),
                };
            }
            last = line;
        }
        Err(last)
    }

    /// Calls the guard with this fencing token.
    async fn pass(&mut self, token: i64) -> Result<String, String> {
        let pass = format!("SELECT palisade_pass('billing', {token})");
        self.run(&pass).await
    }

    async fn run_guarded(&mut self, token: i64, sql: &str) -> Result<String, String> {
        self.run("BEGIN").await.unwrap();
        let (passed, result) = (self.pass(token).await, self.run(sql).await);
        self.run("COMMIT").await.unwrap();
        if passed.is_err() {
            // The transaction is aborted, even if the client overlooks the error.
            assert_eq!(result.as_ref().unwrap_err(), ABORTED);
        }
        passed.and(result)
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        // SIGQUIT ends PostgreSQL and its children at once, without a checkpoint.
        tests::send_signal(self.server.id(), Signal::SIGQUIT);
        self.server.wait().unwrap();
    }
}

/// The folder of the newest version's programs.
fn newest_installation() -> Option<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").ok()?.flatten();
    let number = |version: &DirEntry| version.file_name().to_str()?.parse::<u32>().ok();
    let servers = versions.filter(|version| version.path().join("bin/initdb").exists());
    Some(servers.max_by_key(number)?.path().join("bin"))
}

const READ: &str = "SELECT balance FROM account";

fn set(balance: i64) -> String {
    format!("UPDATE account SET balance = {balance}")
}

#[tokio::test]
async fn guard_rejects_a_smaller_fencing_token() {
    let Some(postgres) = Postgres::start().await else {
        return;
    };
    let mut client = postgres.connect();
    for (token, balance) in [(7, 70), (7, 71), (9, 90)] {
        client.run_guarded(token, &set(balance)).await.unwrap();
    }
    let stale = client.run_guarded(8, &set(80)).await;
    assert_eq!(stale.unwrap_err(), STALE);
    assert_eq!(client.run(READ).await.unwrap(), "90");
}

/// Runs the same steps twice: first without the guard, as a control experiment, and then with the guard.
#[tokio::test]
async fn guard_must_also_check_reads() {
    let Some(postgres) = Postgres::start().await else {
        return;
    };
    let (mut old, mut new) = (postgres.connect(), postgres.connect());

    // Without the guard, both holders read 0, and then both write 1. One of the two increments is lost.
    for session in [&mut old, &mut new] {
        assert_eq!(session.run(READ).await.unwrap(), "0");
    }
    for session in [&mut new, &mut old] {
        session.run(&set(1)).await.unwrap();
    }

    // With the guard, the old holder reads and is paused. The new holder reads with its higher fencing token. From then
    // on, the guard refuses the old holder's write, although the new holder has written nothing yet.
    assert_eq!(old.run_guarded(1, READ).await.unwrap(), "1");
    assert_eq!(new.run_guarded(2, READ).await.unwrap(), "1");
    let stale = old.run_guarded(1, &set(2)).await;
    assert_eq!(stale.unwrap_err(), STALE);
    new.run_guarded(2, &set(2)).await.unwrap();
}

#[tokio::test]
async fn guard_lets_transactions_wait_for_each_other() {
    let Some(postgres) = Postgres::start().await else {
        return;
    };
    let (mut old, mut watching) = (postgres.connect(), postgres.connect());
    old.run("BEGIN").await.unwrap();
    old.pass(1).await.unwrap();
    let mut new = postgres.connect();
    let later = tokio::spawn(async move { new.run_guarded(2, READ).await });
    until("the later holder waits in the guard", async || {
        let waiting = watching.run(
            "SELECT count(*) FROM pg_stat_activity
             WHERE wait_event_type = 'Lock' AND query LIKE '%palisade_pass%'",
        );
        waiting.await.unwrap() == "1"
    })
    .await;
    old.run(&set(10)).await.unwrap();
    old.run("COMMIT").await.unwrap();
    assert_eq!(later.await.unwrap().unwrap(), "10");
}
