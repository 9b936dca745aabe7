//! Tests the access tokens that the cluster stores.

use lock_api::{TokenHash, path};
use serde_json::{Value, json};
use tests::{Acquire, Cluster, Http, SendAcquire, queue, run_to_end, until};

use super::backup::{back_up, restore, start_restored};

/// The access token of the first administrator. All other access tokens are equal to their names.
pub const ADMIN: &str = "the administrator's token";

pub fn add(name: &str, role: &str, prefixes: Option<&[&str]>) -> Value {
    json!({"name": name, "sha256": TokenHash::of(name), "role": role, "prefixes": prefixes})
}

pub async fn start_with_administrator(nodes: usize) -> Cluster {
    let hash = TokenHash::of(ADMIN).to_string();
    let builder = Cluster::builder(nodes).arguments(["--initial-admin", &hash, "--insecure"]);
    let cluster = builder.start().await;
    until("the cluster has its administrator", async || {
        let tokens = admin(&cluster, 0).get(path::TOKENS).await.expect(200);
        tokens["tokens"][0]["name"] == "admin"
    })
    .await;
    cluster
}

pub fn admin(cluster: &Cluster, node: usize) -> Http {
    cluster.http(node).with_token(ADMIN)
}

/// Runs `palisade` as the administrator. It must end with this status.
pub async fn run(cluster: &Cluster, line: &str, status: i32) -> (String, String) {
    run_to_end(cluster.palisade(line).env("PALISADE_TOKEN", ADMIN), status).await
}

/// Sends the same request with this access token to every running node, and returns the HTTP statuses.
async fn statuses(cluster: &Cluster, token: &str) -> Vec<u16> {
    let mut statuses = Vec::new();
    for node in cluster.running() {
        let http = cluster.http(node).with_token(token);
        statuses.push(http.get("/v1/locks?prefix=billing/").await.status);
    }
    statuses
}

/// Changes the access tokens, and returns whether all nodes have confirmed the change. A node waits only a second for
/// that. If one was slower, this function waits until all have applied the change.
async fn change(cluster: &Cluster, http: &Http, path: &str, body: &Value) -> bool {
    let changed = http.post(path, body).await.expect(200);
    let is_confirmed = changed["unconfirmed"].as_array().unwrap().is_empty();
    if !is_confirmed {
        cluster.wait_ready().await;
    }
    is_confirmed
}

#[tokio::test]
async fn first_access_token_must_be_an_administrators() {
    let cluster = Cluster::start().await;
    let http = cluster.http(0);
    let waits = Acquire::new("job").wait_ms(60_000);
    Acquire::new("job").granted(&http).await;
    let waiting = waits.spawn(&cluster.http(1));
    waits.seen_queued(&http).await;
    for body in [
        add("billing", "lock", None),
        add("billing", "admin", Some(&["billing/"])),
    ] {
        let refused = http.post(path::TOKENS, &body).await;
        refused.expect_problem(409, "administrator_needed");
    }
    assert_eq!(statuses(&cluster, "").await, [200; 3]);

    let tokens = http.get(path::TOKENS).await.expect(200);
    assert_eq!(tokens["required"], false);
    change(&cluster, &http, path::TOKENS, &add("ops", "admin", None)).await;
    assert_eq!(statuses(&cluster, "").await, [401; 3]);
    assert_eq!(statuses(&cluster, "ops").await, [200; 3]);
    let ended = waiting.await.unwrap();
    ended.expect_problem(401, "unauthenticated");

    let ops = http.with_token("ops");
    let removal = ops.post(path::REMOVE_TOKEN, &json!({"name": "ops"})).await;
    removal.expect_problem(409, "administrator_needed");
    assert_eq!(statuses(&cluster, "ops").await, [200; 3]);
}

#[tokio::test]
async fn access_token_changes_apply_on_all_nodes_at_once() {
    let cluster = start_with_administrator(3).await;
    let (mut number, mut confirmed) = (0, 0);
    until("all nodes have confirmed 20 removals", async || {
        let (name, http) = (format!("t{number}"), admin(&cluster, number % 3));
        let body = add(&name, "lock", Some(&["billing/"]));
        change(&cluster, &http, path::TOKENS, &body).await;
        assert_eq!(statuses(&cluster, &name).await, [200; 3]);
        let own = cluster.http((number + 1) % 3).with_token(&name);
        let refused = Acquire::new("other").send(&own).await;
        refused.expect_problem(403, "forbidden");
        let removal = json!({"name": name});
        let is_confirmed = change(&cluster, &http, path::REMOVE_TOKEN, &removal).await;
        assert_eq!(statuses(&cluster, &name).await, [401; 3]);
        number += 1;
        confirmed += u32::from(is_confirmed);
        confirmed == 20
    })
    .await;
    let is_audit = |line: &&str| {
        ["\"audit\"", "\"by\":\"admin\"", "t0"]
            .iter()
            .all(|it| line.contains(it))
    };
    let is_audited = async || cluster.log(0).lines().filter(is_audit).count() == 2;
    until("both changes are in the log", is_audited).await;
    assert!(!cluster.log(0).contains(ADMIN));
}

#[tokio::test]
async fn rotated_access_token_keeps_places_in_queues() {
    let cluster = start_with_administrator(3).await;
    let http = admin(&cluster, 0);
    let body = add("billing", "lock", None);
    http.post(path::TOKENS, &body).await.expect(200);
    let held = Acquire::new("job").granted(&http).await;
    let first = Acquire::new("job").wait_ms(600_000);
    let waiting = first.spawn(&cluster.http(1).with_token("billing"));
    first.seen_queued(&http).await;
    let second = Acquire::new("job").wait_ms(600_000);
    let behind = second.spawn(&http);
    second.seen_queued(&http).await;

    let rotate = |token: &str, overlap_ms: u64| json!({"name": "billing", "sha256": TokenHash::of(token), "overlap_ms": overlap_ms});
    let rotation = rotate("new", 3_600_000);
    change(&cluster, &http, path::ROTATE_TOKEN, &rotation).await;
    assert_eq!(statuses(&cluster, "billing").await, [200; 3]);
    assert_eq!(statuses(&cluster, "new").await, [200; 3]);
    assert!(!waiting.is_finished());
    let rotation = rotate("newest", 0);
    change(&cluster, &http, path::ROTATE_TOKEN, &rotation).await;
    for old in ["billing", "new"] {
        assert_eq!(statuses(&cluster, old).await, [401; 3]);
    }
    let ended = waiting.await.unwrap();
    ended.expect_problem(401, "unauthenticated");
    // Act like a client that reads its access token file again, and asks another node.
    let waiting = first.spawn(&cluster.http(2).with_token("newest"));
    until("the client is back in its place", async || {
        let places = queue(&http.lock("job").await);
        places.first() == Some(&first.lease_id())
    })
    .await;
    held.release(&http).await.expect(200);
    waiting.await.unwrap().expect(200);
    assert!(!behind.is_finished());
    behind.abort();
}

#[tokio::test]
async fn access_tokens_survive_the_death_of_all_nodes() {
    let mut cluster = start_with_administrator(3).await;
    let http = admin(&cluster, 0);
    let body = add("billing", "lock", None);
    http.post(path::TOKENS, &body).await.expect(200);
    cluster.kill9_all();
    cluster.restart_all_and_wait().await;
    assert_eq!(statuses(&cluster, "billing").await, [200; 3]);
    assert_eq!(statuses(&cluster, "").await, [401; 3]);

    // A new node must require access tokens too, although its own settings name none.
    let mut open = Cluster::builder(3).arguments(["--insecure"]).start().await;
    let http = open.http(0);
    let body = add("ops", "admin", None);
    http.post(path::TOKENS, &body).await.expect(200);
    let joined = open.join(&[]);
    let stranger = Acquire::new("job");
    until("the new node requires a token", async || {
        let http = open.http(joined);
        let reply = http.try_post(path::ACQUIRE, &stranger.body).await;
        let status = reply.map_or(503, |reply| reply.status);
        assert!([401, 503].contains(&status), "{status}");
        status == 401
    })
    .await;
}

#[tokio::test]
async fn end_restore_hold_lets_a_restored_cluster_grant() {
    let folder = tempfile::tempdir().unwrap();
    let backup = {
        let cluster = start_with_administrator(1).await;
        back_up(&admin(&cluster, 0), folder.path()).await
    };
    let mut cluster = Cluster::builder(1).prepare();
    let data = &cluster.files(0).data;
    let restored = restore(&backup, data, "--keep-tokens admin", 0).await;
    cluster.restart_all_and_wait().await;
    assert_eq!(statuses(&cluster, "").await, [401]);
    let http = admin(&cluster, 0);
    let refused = Acquire::new("job").send(&http).await;
    let problem = refused.expect_problem(503, "held_back");
    let ready = http.get(path::READYZ).await.expect(200);
    assert!(ready["held_back_ms"].as_u64() > Some(0), "{ready}");
    let (status, _) = run(&cluster, "status", 0).await;
    let [refused, ready] = [problem, ready].map(|body| body["detail"].to_string());
    cluster
        .until_logged(0, &["palisade end-restore-hold"])
        .await;
    for text in [restored, refused, ready, status] {
        assert!(text.contains("palisade end-restore-hold"), "{text}");
    }

    let waits = Acquire::new("job").wait_ms(60_000);
    let waiting = waits.spawn(&http);
    waits.seen_queued(&http).await;
    let mut stranger = cluster.palisade("end-restore-hold");
    run_to_end(stranger.env("PALISADE_TOKEN", "guess"), 2).await;
    let (shown, said) = run(&cluster, "end-restore-hold", 0).await;
    assert!(said.contains("may still be held"), "{said}");
    assert!(shown.contains("grants locks, "), "{shown}");
    waiting.await.unwrap().expect(200);
    let (shown, _) = run(&cluster, "end-restore-hold", 0).await;
    assert!(shown.contains("already grants locks"), "{shown}");
}

#[tokio::test]
async fn restore_ends_the_access_tokens_of_the_backup() {
    let folder = tempfile::tempdir().unwrap();
    let old = start_with_administrator(1).await;
    let (billing, _) = run(&old, "token add billing", 0).await;
    let backup = back_up(&admin(&old, 0), folder.path()).await;
    let new_token = folder.path().join("new.token");
    let again = folder.path().join("again");
    for (keep, kept) in [("", 401), ("--keep-tokens billing", 200)] {
        let options = format!("--admin-token {} {keep}", new_token.display());
        let cluster = start_restored(&backup, &options).await;
        let new = std::fs::read_to_string(&new_token).unwrap();
        assert_eq!(statuses(&cluster, new.trim()).await, [200]);
        assert_eq!(statuses(&cluster, ADMIN).await, [401]);
        assert_eq!(statuses(&cluster, billing.trim()).await, [kept]);
        // A second restore would overwrite the access token.
        restore(&backup, &again, &options, 1).await;
        std::fs::remove_file(&new_token).unwrap();
    }
    let wrong = "--keep-tokens admin,biling";
    let said = restore(&backup, &again, wrong, 1).await;
    assert!(said.contains("no access token `biling`"), "{said}");
}

#[tokio::test]
async fn token_add_prints_only_the_access_token() {
    let cluster = start_with_administrator(1).await;
    let add = "token add billing --prefixes billing/,jobs/*";
    let (first, said) = run(&cluster, add, 0).await;
    assert_eq!(said, "");
    assert_eq!((first.len(), first.trim().len()), (65, 64), "{first}");
    assert_eq!(statuses(&cluster, first.trim()).await, [200]);
    let (_, said) = run(&cluster, add, 75).await;
    assert!(said.contains("already exists"), "{said}");

    let (second, _) = run(&cluster, "token rotate billing --overlap 1h", 0).await;
    assert_eq!(statuses(&cluster, second.trim()).await, [200]);
    let (list, _) = run(&cluster, "token list", 0).await;
    for words in ["billing/,jobs/", "valid for "] {
        assert!(list.contains(words), "{list}");
    }
    assert!(!list.contains(second.trim()));

    run(&cluster, "token remove billing", 0).await;
    for token in [&first, &second] {
        assert_eq!(statuses(&cluster, token.trim()).await, [401]);
    }
    let (_, said) = run(&cluster, "token remove billing", 75).await;
    assert!(said.contains("has no token `billing`"), "{said}");
}

#[tokio::test]
async fn wrong_requests_name_the_field_and_change_nothing() {
    let cluster = start_with_administrator(1).await;
    let http = admin(&cluster, 0);
    let before = http.get(path::TOKENS).await.expect(200)["tokens"].clone();
    let hash = TokenHash::of("x").to_string();
    let with = |field: &str, value: Value| {
        let mut body = add("x", "lock", None);
        body[field] = value;
        (path::TOKENS, body, field.to_owned())
    };
    let rotate = |overlap: Value| {
        let body = json!({"name": "admin", "sha256": hash, "overlap_ms": overlap});
        (path::ROTATE_TOKEN, body, "overlap_ms".to_owned())
    };
    for (path, body, field) in [
        with("name", json!("")),
        with("name", json!("a\nb")),
        with("sha256", json!("abc")),
        with("sha256", json!(hash.to_uppercase())),
        with("role", json!("root")),
        with("prefixes", json!([])),
        with("prefixes", json!("billing/")),
        with("prefixes", json!(vec!["a"; 65])),
        with("token", json!("secret")),
        rotate(json!(-1)),
        rotate(json!(2_592_000_001_u64)),
    ] {
        let refused = http.post(path, &body).await;
        let problem = refused.expect_problem(400, "invalid_request");
        let named = problem["field"].as_str().unwrap();
        assert!(named.starts_with(&field), "{body}: {problem}");
    }
    let taken = http.post(path::TOKENS, &add("admin", "admin", None)).await;
    taken.expect_problem(409, "token_exists");
    let body = json!({"name": "nobody", "sha256": hash});
    let unknown = http.post(path::ROTATE_TOKEN, &body).await;
    unknown.expect_problem(404, "token_not_found");
    assert_eq!(http.get(path::TOKENS).await.expect(200)["tokens"], before);
    assert!(queue(&http.lock("x").await).is_empty());
}
