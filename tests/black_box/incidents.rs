//! After an incident, the record, the list of clients, the log and the metrics say what has happened.

use std::process::Stdio;
use std::time::{Duration, Instant};

use lock_api::path;
use serde_json::{Value, json};
use tests::{
    Acquire, Authority, Cluster, Http, NodeCertificate, Scrape, SendAcquire, eventually, others,
    run_to_end, until,
};
use tokio::io::{AsyncBufReadExt, BufReader};

use crate::redis;
use crate::tokens::{add, admin, run, start_with_administrator};

async fn record(http: &Http, query: &str) -> Value {
    let path = format!("{}?{query}", path::RECORD);
    eventually("the node has a leader", async || {
        Some(http.get(&path).await).filter(|reply| reply.status != 503)
    })
    .await
    .expect(200)
}

/// Some fields of each item of a list, as lines of text.
fn fields(list: &Value, names: &[&str]) -> Vec<String> {
    let text = |value: &Value| {
        value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned)
    };
    let line = |item: &Value| Vec::from_iter(names.iter().map(|name| text(&item[name]))).join(" ");
    list.as_array().unwrap().iter().map(line).collect()
}

/// The access token `billing` may use the locks below `billing/`.
async fn start_with_billing(nodes: usize) -> Cluster {
    let cluster = start_with_administrator(nodes).await;
    let body = add("billing", "lock", Some(&["billing/"]));
    admin(&cluster, 0)
        .post(path::TOKENS, &body)
        .await
        .expect(200);
    cluster
}

async fn lock_once(http: &Http, lock: &str, owner: &str) {
    let granted = Acquire::new(lock).with("owner", owner).granted(http).await;
    granted.release(http).await.expect(200);
}

async fn let_expire(http: &Http, lock: &str, owner: &str) {
    let request = Acquire::new(lock).with("owner", owner).ttl_ms(2_000);
    request.granted(http).await;
    until("the lease expires", async || {
        http.lock(lock).await["holder_count"] == 0
    })
    .await;
}

#[tokio::test]
async fn record_says_who_held_a_lock_and_why_that_ended() {
    let cluster = start_with_billing(3).await;
    let (http, lock) = (cluster.http(1).with_token("billing"), "billing/acme");
    lock_once(&admin(&cluster, 0), "other", "stranger").await;
    lock_once(&http, lock, "first").await;
    let_expire(&http, lock, "dead").await;
    let by = |owner: &str| Acquire::new(lock).with("owner", owner);
    let held = by("stuck").granted(&http).await;
    by("hasty")
        .send(&http)
        .await
        .expect_problem(409, "lock_held");
    by("patient")
        .wait_ms(50)
        .send(&http)
        .await
        .expect_problem(409, "wait_timeout");
    let body = json!({"lock": lock, "token": held.token, "lease_id": held.request.lease_id(), "now": true});
    admin(&cluster, 2)
        .post(path::FORCE_RELEASE, &body)
        .await
        .expect(200);
    by("last").granted(&http).await;

    for node in 0..3 {
        let page = record(&cluster.http(node).with_token("billing"), "").await;
        let expected = [
            "hold stuck forced billing",
            "wait patient timed_out billing",
            "wait hasty refused billing",
            "hold dead expired billing",
            "hold first released billing",
        ];
        assert_eq!(
            fields(&page["spans"], &["kind", "owner", "end", "access_token"]),
            expected
        );
        assert_eq!(fields(&page["current"], &["kind", "owner"]), ["hold last"]);
        assert_eq!(page["spans"][0]["token"], held.token);
        let date = |name: &str| page["spans"][3][name].as_u64().unwrap();
        assert!(
            date("ended_unix_ms") - date("renewed_unix_ms") >= 1_000,
            "{page}"
        );
        assert!(!page.to_string().contains(held.request.lease()));
        cluster
            .until_logged(node, &["a lock has expired", lock, "dead"])
            .await;
    }
    let (said, _) = run(&cluster, "holds billing/acme --failed --owner d", 0).await;
    let row = said.lines().find(|line| line.contains(lock)).unwrap();
    assert!(
        row.contains("dead") && row.contains("expired; last renewed") && row.ends_with("TTL 2s"),
        "{said}"
    );
    assert!(!said.contains("stuck"), "{said}");
    let (said, _) = run(&cluster, "holds --until 2h", 0).await;
    assert!(
        said.contains("no holds") && said.contains("nothing was recorded before"),
        "{said}"
    );
    run(&cluster, "holds --since 1m --until 2h", 2).await;

    let top = http.get(path::TOP).await.expect(200);
    let sums = ["name", "grants", "losses", "waits", "failed_waits"];
    assert_eq!(fields(&top["rows"], &sums), ["billing/acme 4 2 2 2"]);
    let (said, _) = run(&cluster, "top --by owner --sort wait --limit 1", 0).await;
    assert!(
        said.lines().nth(2).unwrap().starts_with("patient "),
        "{said}"
    );
}

#[tokio::test]
async fn record_survives_a_crash_of_all_nodes() {
    let mut cluster = Cluster::start().await;
    lock_once(&cluster.http(0), "job", "written").await;
    for node in 0..3 {
        record(&cluster.http(node), "").await;
    }
    lock_once(&cluster.http(0), "job", "just before").await;
    cluster.kill9_all();
    cluster.restart_all_and_wait().await;
    lock_once(&cluster.http(0), "job", "after").await;
    for node in 0..3 {
        let page = record(&cluster.http(node), "lock=job").await;
        assert_eq!(
            fields(&page["spans"], &["owner"]),
            ["after", "just before", "written"]
        );
    }
    until("the record shows that the nodes were down", async || {
        let page = record(&cluster.http(0), "").await;
        let stalls = fields(&page["coverage"]["stalls"], &["kind"]);
        stalls.iter().filter(|kind| *kind == "down").count() == 3
    })
    .await;
}

#[tokio::test]
async fn node_without_a_part_of_the_record_asks_another() {
    let mut cluster = Cluster::start().await;
    lock_once(&cluster.http(0), "job", "early").await;
    let began = record(&cluster.http(0), "").await["spans"][0]["began_unix_ms"].clone();
    let node = cluster.follower().await;
    // Then the snapshot has the hold, and the node does not apply its entries again.
    cluster.wait_ready().await;
    cluster
        .http(node)
        .post(path::SNAPSHOT, &json!({}))
        .await
        .expect(200);
    cluster.terminate(node).await;
    std::fs::remove_dir_all(cluster.files(node).data.join("record")).unwrap();
    cluster.restart_and_wait(node).await;
    let query = format!("since_unix_ms={began}&until_unix_ms={began}");
    until("another node's record is used", async || {
        let page = record(&cluster.http(node), &query).await;
        fields(&page["spans"], &["owner"]) == ["early"]
    })
    .await;
    // Now the only complete record is that of a node that is down.
    let [one, other] = others(node);
    record(&cluster.http(one), "").await;
    cluster
        .http(one)
        .post(path::SNAPSHOT, &json!({}))
        .await
        .expect(200);
    cluster.terminate(one).await;
    std::fs::remove_dir_all(cluster.files(one).data.join("record")).unwrap();
    cluster.restart_and_wait(one).await;
    cluster.terminate(other).await;
    let page = record(&cluster.http(node), &query).await;
    assert_eq!(page["spans"], json!([]));
    assert_eq!(
        fields(&page["coverage"]["gaps"], &["reason"]),
        ["not_begun"]
    );
    assert_eq!(page["coverage"]["unreachable"].as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn pause_of_a_node_is_in_its_log_and_beside_the_holds() {
    const PAUSE: Duration = Duration::from_secs(2);
    let mut cluster = Cluster::builder(1).start().await;
    let held = Acquire::new("job").granted(&cluster.http(0)).await;
    cluster.stop(0);
    let paused_at = Instant::now();
    until("the pause is over", async || paused_at.elapsed() > PAUSE).await;
    cluster.cont(0);
    cluster.until_logged(0, &["this node was paused"]).await;
    cluster.wait_ready().await;
    held.release(&cluster.http(0)).await.expect(200);
    let (said, _) = cluster.run_palisade("holds job", 0).await;
    assert!(
        said.contains("was paused for") && said.contains("released"),
        "{said}"
    );
    let span = &record(&cluster.http(0), "").await["spans"][0];
    let held_ms = span["ended_unix_ms"].as_u64().unwrap() - span["began_unix_ms"].as_u64().unwrap();
    assert!(held_ms >= 1_500, "{span}");
}

#[tokio::test]
async fn watch_since_prints_the_past_and_goes_on() {
    let cluster = Cluster::builder(1).start().await;
    let http = cluster.http(0);
    cluster.run_palisade("settings events_max=100", 0).await;
    lock_once(&http, "job", "first").await;
    Acquire::new("job/open")
        .with("owner", "open")
        .granted(&http)
        .await;
    for _ in 0..60 {
        lock_once(&http, "busy", "other").await;
    }
    let (_, said) = cluster.run_palisade("watch --after 0.0", 75).await;
    assert!(said.contains("--since"), "{said}");
    let mut command = cluster.palisade("watch --prefix job --since 1h");
    let mut watch = command
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(watch.stdout.take().unwrap()).lines();
    let mut expect = async |kind: &str, owner: &str| {
        let line = lines.next_line().await.unwrap().unwrap();
        assert!(line.contains(kind) && line.contains(owner), "{line}");
    };
    expect("granted", "first").await;
    expect("released", "first").await;
    expect("granted", "open").await;
    let_expire(&http, "job", "dead").await;
    expect("granted", "dead").await;
    expect("expired", "dead").await;
}

#[tokio::test]
async fn clients_and_the_log_show_who_is_rejected() {
    let cluster = start_with_billing(3).await;
    let client = |node, token| {
        cluster
            .http(node)
            .with_token(token)
            .with_header("user-agent", "app/1.2")
    };
    let semaphore = Acquire::new("billing/a")
        .with("mode", "permits")
        .with("limit", 2);
    semaphore
        .with("owner", "pool-7")
        .granted(&client(0, "billing"))
        .await;
    for node in 0..3 {
        let refused = Acquire::new("other").send(&client(node, "billing")).await;
        refused.expect_problem(403, "forbidden");
    }
    let mismatch = Acquire::new("billing/a").send(&client(1, "billing")).await;
    let mismatch = mismatch.expect_problem(409, "mode_mismatch");
    assert_eq!(mismatch["holder_owner"], "pool-7");
    client(2, "wrong").get(path::LOCKS).await.expect(401);

    let listed = eventually("all nodes respond", async || {
        let listed = admin(&cluster, 0).get(path::CLIENTS).await.expect(200);
        (listed["unreachable"] == json!([])).then_some(listed)
    })
    .await;
    let rows = fields(
        &listed["clients"],
        &["address", "access_token", "library", "errors"],
    );
    for expected in [
        r#"127.0.0.1 billing app/1.2 {"forbidden":3,"mode_mismatch":1}"#,
        r#"127.0.0.1 null app/1.2 {"unauthenticated":1}"#,
    ] {
        assert!(rows.iter().any(|row| row == expected), "{rows:#?}");
    }
    let (said, _) = run(&cluster, "clients", 0).await;
    assert!(said.contains("3 forbidden, 1 mode_mismatch"), "{said}");
    cluster
        .until_logged(2, &["rejected a request", "billing", "forbidden"])
        .await;
    cluster
        .until_logged(1, &["mode_mismatch", "One holder is pool-7"])
        .await;
}

#[tokio::test]
async fn clients_of_the_redis_port_are_listed_with_their_library() {
    let (cluster, port) = redis::start(Cluster::builder(1)).await;
    let mut client = redis::Client::connect(port, 0).await;
    for line in [
        "CLIENT SETINFO LIB-NAME py",
        "CLIENT SETINFO LIB-VER 8",
        "GET a",
        "NONSENSE",
    ] {
        client.run(line).await;
    }
    let listed = cluster.http(0).get(path::CLIENTS).await.expect(200);
    let rows = fields(
        &listed["clients"],
        &["protocol", "library", "connections", "requests", "errors"],
    );
    assert!(
        rows.contains(&r#"redis py/8 1 2 {"error":1}"#.to_owned()),
        "{rows:#?}"
    );
}

#[tokio::test]
async fn limit_that_rejects_a_redis_client_is_logged() {
    let (cluster, port) = redis::start(Cluster::builder(1)).await;
    cluster.run_palisade("settings leases_max=1", 0).await;
    let mut client = redis::Client::connect(port, 0).await;
    for line in ["SET a v NX PX 600000", "SET b v NX PX 600000"] {
        client.run(line).await;
    }
    cluster
        .until_logged(0, &["rejected a request", "redis", "leases_max"])
        .await;
}

#[tokio::test]
async fn client_with_an_outdated_ca_is_listed_and_logged() {
    let (old, new) = (Authority::create(), Authority::create());
    let folder = tempfile::tempdir().unwrap();
    let files = NodeCertificate::below(folder.path());
    new.issue("node", "IP:127.0.0.1").install(&files);
    let [certificate, key] = [&files.certificate, &files.key].map(|path| path.to_str().unwrap());
    let builder = Cluster::builder(3).arguments(["--http-cert", certificate, "--http-key", key]);
    let mut cluster = builder.prepare();
    cluster.restart_all();
    let palisade = |ca: &Authority, line: &str| {
        let mut command = cluster.palisade(line);
        let endpoint = format!("https://{}", cluster.http_address(0));
        command
            .env("PALISADE_ENDPOINTS", endpoint)
            .env("PALISADE_CA", ca.ca());
        command
    };
    cluster.until_logged(0, &["serving"]).await;
    let (said, _) = run_to_end(&mut palisade(&new, "clients"), 0).await;
    assert!(!said.contains("tls_handshake"), "{said}");
    assert!(
        !palisade(&old, "locks")
            .output()
            .await
            .unwrap()
            .status
            .success()
    );
    cluster
        .until_logged(0, &["TLS handshake failed", "127.0.0.1"])
        .await;
    let (said, _) = run_to_end(&mut palisade(&new, "clients"), 0).await;
    assert!(said.contains("tls_handshake"), "{said}");
}

#[tokio::test]
async fn metrics_separate_queue_time_by_access_token() {
    let cluster = start_with_billing(1).await;
    let http = cluster.http(0).with_token("billing");
    Acquire::new("billing/a").granted(&admin(&cluster, 0)).await;
    let waited = Acquire::new("billing/a").wait_ms(300).send(&http).await;
    waited.expect_problem(409, "wait_timeout");
    let scrape = Scrape::of(&admin(&cluster, 0)).await;
    let counts = |name| Vec::from_iter(scrape.by_label(name, "access_token"));
    let once = |name: &str| (name.to_owned(), 1.0);
    assert_eq!(
        counts("palisade_acquire_queue_seconds_count"),
        [once("billing")]
    );
    assert_eq!(
        counts("palisade_acquire_service_seconds_count"),
        [once("admin"), once("billing")]
    );
    assert!(!Scrape::of(&http).await.text.contains("access_token=\""));
}
