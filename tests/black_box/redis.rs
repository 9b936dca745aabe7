//! Tests the Redis port with a minimal client. `tests/protocols/redis-clients/test-redis-clients` tests real Redis clients.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use itertools::Itertools;
use serde_json::json;
use tests::{
    Acquire, Cluster, ClusterBuilder, Scrape, SendAcquire, eventually, free_in_a_row, holder,
    make_token, others, patiently, until,
};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::backup::{back_up, restore};

/// Starts up to three nodes with consecutive Redis ports. Returns the cluster and the first of these ports.
pub async fn start(builder: ClusterBuilder) -> (Cluster, u16) {
    let first = free_in_a_row(3);
    let builder = builder.customise(move |files, command| {
        let address = address(first, files.number).to_string();
        command.args(["--listen-redis", &address]);
    });
    (builder.start().await, first)
}

pub fn address(first: u16, node: usize) -> SocketAddr {
    let port = first + u16::try_from(node).unwrap();
    SocketAddr::from(([127, 0, 0, 1], port))
}

pub struct Client(BufReader<TcpStream>);

impl Client {
    pub async fn connect(first: u16, node: usize) -> Self {
        let connect = async || TcpStream::connect(address(first, node)).await.ok();
        let stream = eventually("the port is open", connect).await;
        Self(BufReader::new(stream))
    }

    async fn send(&mut self, bytes: &[u8]) {
        self.0.get_mut().write_all(bytes).await.unwrap();
    }

    /// Runs the command in this line. Returns the reply, without the lengths of strings.
    pub async fn run(&mut self, line: &str) -> String {
        self.send(&encode(line.split(' '))).await;
        self.reply().await
    }

    /// Runs a script with one key and perhaps an argument.
    pub async fn eval(&mut self, script: &str, words: &[&str]) -> String {
        let eval = [&["EVAL", script, "1"], words].concat();
        self.send(&encode(eval.into_iter())).await;
        self.reply().await
    }

    /// Returns the next cursor and the keys.
    async fn scan(&mut self, arguments: &str) -> (String, Vec<String>) {
        assert_eq!(self.run(&format!("SCAN {arguments}")).await, "*2");
        let (cursor, mut keys) = (self.reply().await, Vec::new());
        for _ in 0..self.reply().await[1..].parse::<usize>().unwrap() {
            keys.push(self.reply().await);
        }
        (cursor, keys)
    }

    async fn reply(&mut self) -> String {
        let read = async {
            let mut line = String::new();
            self.0.read_line(&mut line).await.unwrap();
            let line = line.trim_end().to_owned();
            let length = line.strip_prefix('$').map(str::parse::<usize>);
            let Some(Ok(length)) = length else {
                return line;
            };
            let mut text = vec![0; length + 2];
            self.0.read_exact(&mut text).await.unwrap();
            String::from_utf8(text[..length].to_vec()).unwrap()
        };
        patiently("a reply", read).await
    }

    /// Reads until the node closes the connection, and returns what the node sent.
    pub async fn rest(&mut self) -> String {
        let mut rest = String::new();
        let end = self.0.read_to_string(&mut rest);
        if let Err(error) = patiently("the node closes the connection", end).await {
            assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
        }
        rest
    }
}

fn encode<'a>(words: impl Iterator<Item = &'a str>) -> Vec<u8> {
    let words: Vec<String> = words
        .map(|word| format!("${}\r\n{word}\r\n", word.len()))
        .collect();
    format!("*{}\r\n{}", words.len(), words.concat()).into_bytes()
}

pub const RELEASE: &str =
    "return redis.call('get', KEYS[1]) ~= ARGV[1] and 0 or redis.call('del', KEYS[1])";

#[tokio::test]
async fn redis_and_http_clients_exclude_each_other() {
    let (cluster, port) = start(Cluster::builder(3)).await;
    let mut one = Client::connect(port, 0).await;
    let mut other = Client::connect(port, 1).await;
    assert_eq!(one.run("SET job me NX PX 600000").await, "+OK");
    assert_eq!(other.run("SET job you NX PX 600000").await, "$-1");
    assert_eq!(other.eval(RELEASE, &["job", "you"]).await, ":0");
    let refused = Acquire::new("job").send(&cluster.http(2)).await;
    refused.expect_problem(409, "lock_held");
    let lock = cluster.http(2).lock("job").await;
    let seen = holder(&lock);
    assert_eq!(seen["value"], "me");
    assert_eq!(seen["owner"], "redis client");
    let token = seen["token"].to_string();
    assert_eq!(other.run("PALISADE.TOKEN job").await, format!(":{token}"));
    assert_eq!(other.eval(RELEASE, &["job", "me"]).await, ":1");

    let held = Acquire::new("job").granted(&cluster.http(0)).await;
    assert_eq!(one.run("SET job me NX").await, "$-1");
    let said = one.run("DEL job").await;
    assert!(said.contains("not acquired through this port"), "{said}");
    assert!(held.token > token.parse().unwrap());
}

#[tokio::test]
async fn watch_lets_only_one_of_two_transactions_run() {
    let (cluster, port) = start(Cluster::builder(3)).await;
    let mut one = Client::connect(port, 0).await;
    let mut other = Client::connect(port, 1).await;
    assert_eq!(one.run("SET a me NX PX 600000").await, "+OK");
    for client in [&mut one, &mut other] {
        assert_eq!(client.run("WATCH a").await, "+OK");
        assert_eq!(client.run("GET a").await, "me");
        assert_eq!(client.run("MULTI").await, "+OK");
        assert_eq!(client.run("DEL a").await, "+QUEUED");
        assert_eq!(client.run("SET b me NX PX 600000").await, "+QUEUED");
    }
    assert_eq!(other.run("EXEC").await, "*2");
    assert_eq!(other.reply().await, ":1");
    assert_eq!(other.reply().await, "+OK");
    let token = holder(&cluster.http(2).lock("b").await)["token"].clone();
    assert_eq!(one.run("EXEC").await, "*-1");
    assert_eq!(one.run("PALISADE.TOKEN b").await, format!(":{token}"));
}

#[tokio::test]
async fn set_without_timeout_lasts_until_a_force_release() {
    let (cluster, port) = start(Cluster::builder(3)).await;
    let mut client = Client::connect(port, 0).await;
    assert_eq!(client.run("SET job me NX").await, "+OK");
    assert_eq!(client.run("TTL job").await, ":-1");
    let http = cluster.http(1);
    let lock = http.lock("job").await;
    let seen = holder(&lock);
    assert_eq!(seen["remaining_ms"], json!(lock_api::NEVER_MS));
    let (listed, _) = cluster.run_palisade("locks", 0).await;
    assert!(listed.contains("never expires"), "{listed}");
    let page = http.get("/console/locks?text=job&show=all").await;
    assert_eq!(page.expect(200)["rows"][0]["never_expires"], true);
    let mut body = json!({"lock": "job", "token": seen["token"], "lease_id": seen["lease_id"]});
    let refused = http.post("/v1/locks/force-release", &body).await;
    assert_eq!(
        refused.expect_problem(400, "invalid_request")["field"],
        "now"
    );
    assert_eq!(client.run("GET job").await, "me");
    body["now"] = true.into();
    let forced = http.post("/v1/locks/force-release", &body).await;
    assert_eq!(forced.expect(200)["held_back_ms"], 0);
    assert_eq!(client.run("SET job next NX PX 1").await, "+OK");
    // Redis clients often let locks expire on purpose, so the alert for expired locks does not count their locks.
    until("it expires", async || {
        let scrape = Scrape::of(&http).await;
        let expired = |labels| scrape.get("palisade_lost_locks_total", labels);
        let of_redis = expired(&[("reason", "expired"), ("port", "redis")]);
        assert_eq!(expired(&[("reason", "expired")]), Some(0.0));
        of_redis == Some(1.0)
    })
    .await;
}

#[tokio::test]
async fn auth_applies_the_role_of_the_access_token() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("tokens.toml");
    let (token, entry) = make_token("billing --role lock --prefixes jobs/").await;
    std::fs::write(&file, entry).unwrap();
    let arguments = ["--auth-file".to_owned(), file.to_str().unwrap().to_owned()];
    let (_cluster, port) = start(Cluster::builder(1).arguments(arguments)).await;
    let mut client = Client::connect(port, 0).await;
    for (command, reply) in [
        ("SET jobs/a me NX", "-NOAUTH"),
        ("HELLO 3", "-NOAUTH"),
        ("AUTH guess", "-WRONGPASS"),
        (&format!("AUTH default {token}"), "+OK"),
        // The connection keeps the last access token that was accepted.
        ("AUTH guess", "-WRONGPASS"),
        ("SET jobs/a me NX PX 600000", "+OK"),
        ("SET other me NX", "-NOPERM"),
        ("EVAL return 1 other", "-NOPERM"),
        ("GET jobs/a", "me"),
    ] {
        let answer = client.run(command).await;
        assert!(answer.starts_with(reply), "{command:?}: {answer}");
    }
}

#[tokio::test]
async fn limits_of_watch_and_select_change_nothing() {
    let (_cluster, port) = start(Cluster::builder(1)).await;
    let mut client = Client::connect(port, 0).await;
    let keys = |prefix: &str| (0..600).map(|number| format!("{prefix}{number}")).join(" ");
    let selects = "redis.call('set',KEYS[1],'me');while(true)do\tredis.call('select',0)end";
    for (command, reply) in [
        (&*format!("WATCH {}", keys("a")), "+OK"),
        (&format!("WATCH {}", keys("b")), "the next EXEC will fail"),
        ("MULTI", "+OK"),
        ("SET a0 me NX", "+QUEUED"),
        ("EXEC", "-EXECABORT"),
        (
            &format!("EVAL {selects} 600 {}", keys("a")),
            "too many SELECTs",
        ),
        ("MULTI", "+OK"),
        ("EXISTS a0", "+QUEUED"),
        ("EXEC", "*1"),
    ] {
        let answer = client.run(command).await;
        assert!(answer.contains(reply), "{command:.40}: {answer}");
    }
    assert_eq!(client.reply().await, ":0");
}

#[tokio::test]
async fn bad_input_is_rejected_while_others_are_served() {
    let (_cluster, port) = start(Cluster::builder(1)).await;
    let mut other = Client::connect(port, 0).await;

    // More commands than fit into any buffer, from a client that reads no reply yet.
    let flood = Client::connect(port, 0).await;
    let flooding = tokio::spawn(async move {
        let command = encode(["PING"].into_iter());
        let (mut replies, mut commands) = flood.0.into_inner().into_split();
        let sent = tokio::spawn(async move {
            for _ in 0..1_000 {
                commands.write_all(&command.repeat(100)).await.unwrap();
            }
            commands
        });
        let mut all = vec![0; 100_000 * "+PONG\r\n".len()];
        replies.read_exact(&mut all).await.unwrap();
        drop(sent.await);
        assert!(all.chunks(7).all(|reply| reply == b"+PONG\r\n"));
    });

    // A node that waits for the rest of a command serves other clients meanwhile.
    let mut half = Client::connect(port, 0).await;
    half.send(b"*2\r\n$3\r\nGET\r\n$100\r\nabc").await;
    for (sent, problem) in [
        (&b"*1000000000\r\n"[..], "too long"),
        (b"*1\r\n$1000000000\r\n", "too long"),
        (b"*1\r\n:1\r\n", "expected the length"),
        (&[b'x'; 10_000], "line is too long"),
        (b"POST / HTTP/1.1\r\nHost: a\r\n\r\nDEL a\r\n", "not HTTP"),
        (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03\n\n", ""),
    ] {
        let mut bad = Client::connect(port, 0).await;
        bad.send(sent).await;
        if problem.is_empty() {
            assert!(bad.reply().await.starts_with("-ERR"));
        } else {
            let said = bad.rest().await;
            assert!(said.contains(problem), "{said}");
        }
    }
    for script in [
        "while true do end",
        "local s = 'x' while true do s = s .. s end",
        "while true do redis.call('get', KEYS[1]) end",
    ] {
        let said = other.eval(script, &["a"]).await;
        assert!(said.contains("too long"), "{said}");
    }
    let deep = format!("return 1{}", "+1".repeat(8_000));
    let said = other.eval(&deep, &["a"]).await;
    assert!(said.contains("words and symbols"), "{said}");
    assert!(other.run("LPUSH a 1").await.contains("lock service"));
    for _ in 0..20 {
        assert_eq!(other.run("SET a me NX").await, "+OK");
        assert_eq!(other.run("DEL a").await, ":1");
    }
    half.send(&[b'x'; 97]).await;
    half.send(b"\r\n").await;
    assert_eq!(half.reply().await, "$-1");
    flooding.await.unwrap();
}

#[tokio::test]
async fn late_command_ends_no_later_hold() {
    let (mut cluster, port) = start(Cluster::builder(3)).await;
    let leader = cluster.leader().await;
    let [paused, _] = others(leader);
    let mut client = Client::connect(port, leader).await;
    for (late, next, is_pooled) in [
        ("DEL job", "SET job other NX PX 600000", true),
        ("DELIFEQ job me", "SET job me NX PX 600000", false),
        ("PEXPIRE job 60000", "PEXPIRE job 600000", true),
    ] {
        let mut pooled = Client::connect(port, paused).await;
        assert_eq!(pooled.run("SET job me NX PX 600000").await, "+OK");
        cluster.stop(paused);
        let mut impatient = if is_pooled {
            pooled
        } else {
            Client::connect(port, paused).await
        };
        impatient.send(&encode(late.split(' '))).await;
        tokio::time::sleep(Duration::from_millis(200)).await;
        // For the node, this is the same as closing the connection. But the test can see when the command is over.
        impatient.0.get_mut().shutdown().await.unwrap();
        assert_eq!(client.run(late).await, ":1");
        assert!(matches!(&*client.run(next).await, "+OK" | ":1"));
        cluster.cont(paused);
        impatient.rest().await;
        let left: i64 = client.run("PTTL job").await[1..].parse().unwrap();
        assert!(left > 60_000, "{late}: {left} ms are left");
        assert_eq!(client.run("DEL job").await, ":1");
    }
}

#[tokio::test]
async fn del_of_an_own_lock_needs_no_open_connection() {
    let (mut cluster, port) = start(Cluster::builder(3)).await;
    let node = cluster.follower().await;
    let mut client = Client::connect(port, node).await;
    assert_eq!(client.run("SET job me NX PX 600000").await, "+OK");
    cluster.stop(node);
    client.send(&encode("DEL job".split(' '))).await;
    drop(client);
    tokio::time::sleep(Duration::from_millis(200)).await;
    cluster.cont(node);
    let mut next = Client::connect(port, node).await;
    until("it is free", async || next.run("EXISTS job").await == ":0").await;
}

#[tokio::test]
async fn redis_limit_ttl_applies_the_clusters_limit() {
    let (cluster, port) = start(Cluster::builder(1).arguments(["--redis-limit-ttl"])).await;
    let mut client = Client::connect(port, 0).await;
    let day = "SET job me NX PX 86400000";
    let said = client.run(day).await;
    assert!(said.contains("within 3600000 ms"), "{said}");
    let raise = json!({"ttl_max_ms": 86_400_000});
    cluster
        .http(0)
        .post(lock_api::path::SETTINGS, &raise)
        .await
        .expect(200);
    assert_eq!(client.run(day).await, "+OK");
}

#[tokio::test]
async fn restore_waits_for_the_longest_recent_redis_lock() {
    let (cluster, port) = start(Cluster::builder(1)).await;
    let mut client = Client::connect(port, 0).await;
    assert_eq!(client.run("SET job me NX PX 86400000").await, "+OK");
    assert_eq!(client.run("DEL job").await, ":1");
    let backup = back_up(&cluster.http(0), cluster.folder()).await;
    let said = restore(&backup, &cluster.folder().join("new"), "", 0).await;
    assert!(said.contains("no lock in its first 1day,"), "{said}");
    assert!(said.contains("without --redis-limit-ttl"), "{said}");
}

#[tokio::test]
async fn watch_notices_a_hold_that_its_node_has_missed() {
    let (mut cluster, port) = start(Cluster::builder(3)).await;
    let leader = cluster.leader().await;
    let [paused, _] = others(leader);
    let mut watcher = Client::connect(port, paused).await;
    assert_eq!(watcher.run("WATCH job").await, "+OK");
    assert_eq!(watcher.run("MULTI").await, "+OK");
    assert_eq!(watcher.run("SET job me NX").await, "+QUEUED");
    cluster.stop(paused);
    let mut other = Client::connect(port, leader).await;
    assert_eq!(other.run("SET job you NX").await, "+OK");
    assert_eq!(other.run("DEL job").await, ":1");
    watcher.send(&encode(["EXEC"].into_iter())).await;
    cluster.cont(paused);
    assert_eq!(watcher.reply().await, "*-1");
}

#[tokio::test]
async fn scan_continues_on_any_node_while_locks_change() {
    let (cluster, port) = start(Cluster::builder(3)).await;
    let mut writer = Client::connect(port, 0).await;
    let kept: BTreeSet<String> = (0..20).map(|number| format!("kept/{number}")).collect();
    for key in &kept {
        assert_eq!(writer.run(&format!("SET {key} me")).await, "+OK");
    }
    assert_eq!(writer.run("WAIT 2 0").await, ":1");
    Acquire::new("kept/over-http")
        .granted(&cluster.http(0))
        .await;
    let (mut cursor, mut found) = ("0".to_owned(), BTreeSet::new());
    for call in 0.. {
        let mut client = Client::connect(port, call % 3).await;
        let (next, keys) = client.scan(&format!("{cursor} COUNT 3 MATCH kept/*")).await;
        assert!(keys.len() <= 3, "{keys:?}");
        found.extend(keys);
        if next == "0" {
            break;
        }
        cursor = next;
        assert_eq!(writer.run(&format!("SET new/{call} me")).await, "+OK");
        writer.run(&format!("DEL new/{}", call / 2)).await;
    }
    assert_eq!(found, kept);
}

#[tokio::test]
async fn access_token_covers_its_prefix_in_every_database() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("tokens.toml");
    let (narrow, narrow_entry) = make_token("billing --role lock --prefixes jobs/").await;
    let (wide, wide_entry) = make_token("ops --role lock").await;
    std::fs::write(&file, format!("{narrow_entry}\n{wide_entry}")).unwrap();
    let arguments = ["--auth-file".to_owned(), file.to_str().unwrap().to_owned()];
    let (_cluster, port) = start(Cluster::builder(1).arguments(arguments)).await;
    let mut client = Client::connect(port, 0).await;
    for (command, reply) in [
        (&*format!("AUTH {wide}"), "+OK"),
        ("SET jobs/first me", "+OK"),
        ("SELECT 3", "+OK"),
        ("SET other me", "+OK"),
        (&format!("AUTH {narrow}"), "+OK"),
        ("SET jobs/a me", "+OK"),
        ("DEL other", "-NOPERM"),
        ("WATCH other", "-NOPERM"),
        ("PALISADE.TOKEN jobs/a", ":"),
        ("PALISADE.TOKEN jobs/first", "$-1"),
    ] {
        let answer = client.run(command).await;
        assert!(answer.starts_with(reply), "{command:?}: {answer}");
    }
    assert_eq!(client.scan("0").await.1, ["jobs/a"]);
}

#[tokio::test]
async fn force_release_takes_the_name_of_a_database() {
    let (cluster, port) = start(Cluster::builder(1)).await;
    let mut client = Client::connect(port, 0).await;
    assert_eq!(client.run("SELECT 3").await, "+OK");
    assert_eq!(client.run("SET job me NX").await, "+OK");
    cluster
        .run_palisade("force-release job@redis-db3 --now", 0)
        .await;
    assert_eq!(client.run("SET job you NX").await, "+OK");
}

#[tokio::test]
async fn errors_keep_names_as_text() {
    let (cluster, port) = start(Cluster::builder(1)).await;
    let acquire = Acquire::new("-$(id)").ttl_ms(600_000);
    acquire.granted(&cluster.http(0)).await;
    let mut client = Client::connect(port, 0).await;
    for (command, words) in [
        ("DEL -$(id)", "`palisade force-release -- '-$(id)'`"),
        ("\u{1b}[2J", "unknown command '\\u{1b}[2j'"),
    ] {
        let error = client.run(command).await;
        assert!(error.contains(words), "{error:?}");
    }
}

mod real_time {
    use super::*;

    #[tokio::test]
    #[ignore = "real time: `make campaigns` runs it"]
    async fn set_gets_the_lock_again_after_a_timeout() {
        let (mut cluster, port) = start(Cluster::builder(3)).await;
        let mut other = Client::connect(port, 0).await;
        assert_eq!(other.run("DEL a").await, ":0");
        let take = "SET a me NX PX 600000";
        cluster.stop_others(0);
        // Jedis gives up after 2 s.
        let mut impatient = Client::connect(port, 0).await;
        impatient.send(&encode(take.split(' '))).await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        drop(impatient);
        let mut again = Client::connect(port, 0).await;
        again.send(&encode(take.split(' '))).await;
        tokio::time::sleep(Duration::from_millis(800)).await;
        cluster.cont_others(0);
        assert_eq!(again.reply().await, "+OK");
        // The `SET` was answered, so the same `SET` from another client does not get the lock.
        for node in 0..3 {
            let mut other = Client::connect(port, node).await;
            assert_eq!(other.run(take).await, "$-1");
        }
        assert_eq!(again.run("DEL a").await, ":1");
    }

    #[tokio::test]
    #[ignore = "real time: `make campaigns` runs it"]
    async fn del_runs_for_a_client_that_closes_at_once() {
        let (_cluster, port) = start(Cluster::builder(1)).await;
        let mut holder = Client::connect(port, 0).await;
        assert_eq!(holder.run("SET job me NX PX 600000").await, "+OK");
        let mut script = Client::connect(port, 0).await;
        script.send(&encode("DEL job".split(' '))).await;
        script.0.get_mut().shutdown().await.unwrap();
        assert_eq!(script.rest().await, ":1\r\n");
        assert_eq!(holder.run("EXISTS job").await, ":0");
    }

    #[tokio::test]
    #[ignore = "real time: `make campaigns` runs it"]
    async fn pttl_counts_the_time_since_the_last_entry() {
        let (_cluster, port) = start(Cluster::builder(1)).await;
        let mut client = Client::connect(port, 0).await;
        assert_eq!(client.run("SET job me PX 60000").await, "+OK");
        let set = Instant::now();
        tokio::time::sleep(Duration::from_millis(200)).await;
        // Only a failover or a stall would extend the lock.
        let most = 60_001 - set.elapsed().as_millis();
        let left: u128 = client.run("PTTL job").await[1..].parse().unwrap();
        assert!(left <= most, "PTTL promises {left} ms of {most}");
    }
}
