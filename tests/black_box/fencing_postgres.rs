//! Tests the guard of docs/how-it-works/fencing.md in a real PostgreSQL server, which each test starts. The tests are
//! skipped if the server is not installed (Debian: `apt-get install postgresql`), and fail then if `CI` is set.

use std::process::Stdio;

use tests::{Postgres, until};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::unix::pipe::Receiver;
use tokio::process::ChildStdin;

const GUARD: &str = include_str!("../../docs/recipes/guard.sql");
/// The SQLSTATE that the guard raises for a stale fencing token.
const STALE: &str = "PF001";
/// The SQLSTATE of a command in a transaction that was aborted.
const ABORTED: &str = "25P02";
/// What `psql` prints after each answer.
const END: &str = "end of the answer";

/// A connection: a `psql` that reads commands.
struct Session {
    _psql: tokio::process::Child,
    commands: ChildStdin,
    answers: Lines<BufReader<Receiver>>,
}

/// Starts a server with the guard and an account. `None` if PostgreSQL is not installed.
async fn start() -> Option<Postgres> {
    let Some(programs) = Postgres::installation() else {
        tests::skip("PostgreSQL's server is not installed (apt-get install postgresql)");
        return None;
    };
    let postgres = Postgres::start(&programs).await;
    let mut session = connect(&postgres);
    session.run(GUARD).await.unwrap();
    let account = "CREATE TABLE account AS SELECT 0::bigint AS balance";
    session.run(account).await.unwrap();
    Some(postgres)
}

fn connect(postgres: &Postgres) -> Session {
    let (answers, output) = std::io::pipe().unwrap();
    let mut psql = postgres
        .client("psql")
        .args(["--no-psqlrc", "--quiet", "--no-align", "--tuples-only"])
        .arg("--set=VERBOSITY=sqlstate")
        .stdin(Stdio::piped())
        .stderr(output.try_clone().unwrap())
        .stdout(output)
        .spawn()
        .unwrap();
    let answers = Receiver::from_owned_fd(answers.into()).unwrap();
    Session {
        commands: psql.stdin.take().unwrap(),
        answers: BufReader::new(answers).lines(),
        _psql: psql,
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

const READ: &str = "SELECT balance FROM account";

fn set(balance: i64) -> String {
    format!("UPDATE account SET balance = {balance}")
}

#[tokio::test]
async fn guard_rejects_a_smaller_fencing_token() {
    let Some(postgres) = start().await else {
        return;
    };
    let mut client = connect(&postgres);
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
    let Some(postgres) = start().await else {
        return;
    };
    let (mut old, mut new) = (connect(&postgres), connect(&postgres));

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
    let Some(postgres) = start().await else {
        return;
    };
    let (mut old, mut watching) = (connect(&postgres), connect(&postgres));
    old.run("BEGIN").await.unwrap();
    old.pass(1).await.unwrap();
    let mut new = connect(&postgres);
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
