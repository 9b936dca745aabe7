//! Access over HTTP: access tokens, roles, prefixes, HTTPS, and reloading the files.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use futures::future::join_all;
use hyper::Method;
use lock_api::{TokenHash, path};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;
use tests::{
    Acquire, Authority, Cluster, Http, NodeCertificate, SendAcquire, holder, make_token, position,
    put, queue, run_palisaded, until,
};
use tokio::net::TcpStream;

use crate::tokens::add;
use crate::workloads::{Signer, wrong_tokens};

#[tokio::test]
async fn token_file_can_be_read_only_by_its_owner() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("operator.token");
    let make = format!(
        "token --name ops --role admin --token-file {}",
        file.display()
    );
    let (_, said) = run_palisaded(&make, 0).await;
    assert_eq!(said, "");
    assert_eq!(std::fs::read_to_string(&file).unwrap().trim().len(), 64);
    let mode = std::fs::metadata(&file).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    // The command never overwrites the file, because somebody may use the access token in it.
    run_palisaded(&make, 2).await;
}

/// Sends SIGHUP, so that the first node reads its files again. Waits until the node logs these words.
async fn reload(cluster: &Cluster, words: &str) {
    tests::send_signal(cluster.pid(0), Signal::SIGHUP);
    cluster.until_logged(0, &[words]).await;
}

/// A cluster that serves only requests with an access token.
struct Guarded {
    cluster: Cluster,
    folder: TempDir,
}

impl Guarded {
    /// Starts the cluster with these entries in its file of access tokens.
    async fn start(nodes: usize, entries: &[&str]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("tokens.toml");
        std::fs::write(&file, entries.concat()).unwrap();
        let builder = Cluster::builder(nodes).arguments([
            "--auth-file",
            file.to_str().unwrap(),
            "--insecure",
        ]);
        let cluster = builder.start().await;
        Self { cluster, folder }
    }

    fn http(&self, token: &str) -> Http {
        self.cluster.http(0).with_token(token)
    }

    /// Replaces the file of access tokens, and waits until the node logs these words.
    async fn reload(&self, entries: &[&str], words: &str) {
        std::fs::write(self.folder.path().join("tokens.toml"), entries.concat()).unwrap();
        reload(&self.cluster, words).await;
    }
}

#[tokio::test]
async fn node_reloads_the_file_of_access_tokens() {
    let (reader, reader_entry) = make_token("dashboard --role read").await;
    let (admin, admin_entry) = make_token("ops --role admin").await;
    let guarded = Guarded::start(1, &[&reader_entry]).await;
    let refused = guarded.cluster.http(0).get(path::LOCKS).await;
    assert_eq!(refused.header("www-authenticate"), Some("Bearer"));
    let problem = refused.expect_problem(401, "unauthenticated");
    assert!(problem["detail"].to_string().contains("send the header"));

    let kept = "cannot reload the access tokens";
    guarded.reload(&["nonsense"], kept).await;
    guarded.http(&reader).get(path::LOCKS).await.expect(200);
    let replaced = "reloaded the access tokens";
    guarded.reload(&[&admin_entry], replaced).await;
    let gone = guarded.http(&reader).get(path::LOCKS).await;
    let problem = gone.expect_problem(401, "unauthenticated");
    assert!(problem["detail"].to_string().contains("token is not valid"));
    let granted = Acquire::new("job").granted(&guarded.http(&admin)).await;
    // Kubernetes changes the file without a signal.
    let file = guarded.folder.path().join("tokens.toml");
    std::fs::write(file, admin_entry + &reader_entry).unwrap();
    let is_back = async || guarded.http(&reader).get(path::LOCKS).await.status == 200;
    until("the node accepts the added access token", is_back).await;
    let log = guarded.cluster.log(0);
    for secret in [&*reader, &admin, granted.request.lease()] {
        assert!(!log.contains(secret), "a secret is in the log");
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Needs {
    Nothing,
    /// The role `backup`, or `admin` on every lock.
    Backups,
    /// This role, with any prefix.
    Somewhere(&'static str),
    /// This role on the locks that the request names, all of them below [`PREFIX`].
    OnTheLock(&'static str),
    /// This role on every lock.
    Everywhere(&'static str),
}

struct Rule {
    method: Method,
    /// The path as the OpenAPI document writes it.
    path: &'static str,
    /// The path and query to send, if they differ from `path`.
    sent: Option<String>,
    body: Option<Value>,
    needs: Needs,
}

/// Each role also allows what the roles before it allow.
const ROLES: [&str; 3] = ["read", "lock", "admin"];
const PREFIX: &str = "jobs/";

fn get(path: &'static str, sent: &str, needs: Needs) -> Rule {
    Rule {
        method: Method::GET,
        path,
        sent: (!sent.is_empty()).then(|| format!("{path}?{sent}")),
        body: None,
        needs,
    }
}

fn post(path: &'static str, body: Value, needs: Needs) -> Rule {
    Rule {
        method: Method::POST,
        body: Some(body),
        ..get(path, "", needs)
    }
}

/// Lists every route with the access that docs/operating/security.md requires. These bodies change nothing that matters
/// to the test. The routes that administer the cluster check access before they read the body.
fn rules(lease: &Value) -> Vec<Rule> {
    use Needs::{Backups, Everywhere, Nothing, OnTheLock, Somewhere};
    let (secret, lease_id) = (&lease["lease"], &lease["lease_id"]);
    let one = |lock: &str| json!({"lock": lock});
    let two = |names: [&str; 2]| json!({"locks": names.map(|name| json!({"name": name}))});
    let cancel = json!({"lease": secret, "request_id": "unheard"});
    let checks = json!({"checks": [{"lock": "jobs/held", "token": 1}]});
    let force = json!({"lock": "jobs/held", "token": 1, "lease_id": lease_id});
    let by_secret = json!({"lease": "0".repeat(32)});
    let by_id = json!({"lease_id": lease_id});
    let stale = json!({"lease": secret, "token": 1});
    let update = json!({"lease": secret, "token": 1, "value": null});
    let finish = json!({"lock": "jobs/held", "lease": secret, "token": 1, "result": "failed"});
    let note = json!({"lock": "jobs/held", "lease": secret, "token": 1, "note": "why"});
    let old = |prefix| json!({"prefix": prefix, "ended_before_unix_ms": 0});
    let lease_path = path::LEASE.replace("{id}", lease_id.as_str().unwrap());
    let inspect = Rule {
        sent: Some(lease_path),
        ..get(path::LEASE, "", OnTheLock("read"))
    };
    vec![
        get(path::HEALTHZ, "", Nothing),
        get(path::READYZ, "", Nothing),
        get(path::VERSION, "", Nothing),
        get(path::OPENAPI, "", Nothing),
        get(path::METRICS, "", Somewhere("read")),
        get(path::CLUSTER, "", Somewhere("read")),
        get(path::HEALTH, "", Somewhere("read")),
        get(path::NODE, "", Somewhere("read")),
        get(path::CLOCK, "", Somewhere("read")),
        post(path::ACQUIRE, one("jobs/a"), OnTheLock("lock")),
        post(path::ACQUIRE, two(["jobs/b", "jobs/c"]), OnTheLock("lock")),
        post(path::ACQUIRE, two(["jobs/d", "other"]), Everywhere("lock")),
        post(
            path::ACQUIRE,
            json!({"one_of": ["jobs/e", "other/e"]}),
            Everywhere("lock"),
        ),
        // The secret proves that the lease is the caller's, whatever its locks are.
        post(path::RENEW, json!({"lease": secret}), Somewhere("lock")),
        post(path::RELEASE, stale, Somewhere("lock")),
        post(path::UPDATE, update, Somewhere("lock")),
        post(path::CANCEL, cancel, Somewhere("lock")),
        post(path::START, one("jobs/f"), OnTheLock("lock")),
        post(path::FINISH, finish, OnTheLock("lock")),
        get(path::HISTORY, "lock=jobs/f", OnTheLock("read")),
        get(path::HISTORIES, "", Everywhere("read")),
        get(path::HISTORIES, "prefix=jobs/", OnTheLock("read")),
        get(path::JOB_METRICS, "", Everywhere("read")),
        get(path::JOB_METRICS, "prefix=jobs/", OnTheLock("read")),
        post(path::NOTE, note, OnTheLock("lock")),
        post(path::FORGET, one("jobs/f"), OnTheLock("admin")),
        post(path::RETIRE, one("jobs/f"), OnTheLock("admin")),
        post(
            path::TIME_ZONE,
            json!({"lock": "jobs/f", "time_zone": "UTC"}),
            OnTheLock("lock"),
        ),
        post(path::FORGET_OLD, old(""), Everywhere("admin")),
        post(path::FORGET_OLD, old("jobs/"), OnTheLock("admin")),
        post(path::LEASES, json!({"ttl_ms": 60_000}), Somewhere("lock")),
        get(path::LEASES, "", Everywhere("read")),
        inspect,
        get(path::LOCKS, "", Everywhere("read")),
        get(path::LOCKS, "prefix=jobs/", OnTheLock("read")),
        get(path::LOCKS, "name=jobs/held", OnTheLock("read")),
        get(path::FENCE, "lock=jobs/held&token=1", OnTheLock("read")),
        post(path::FENCE, checks, OnTheLock("read")),
        get(path::RECORD, "", Somewhere("read")),
        get(path::RECORD, "lock=jobs/held", OnTheLock("read")),
        get(path::RECORD, "prefix=", Everywhere("read")),
        get(path::TOP, "", Somewhere("read")),
        get(path::TOP, "prefix=jobs/", OnTheLock("read")),
        get(path::CLIENTS, "", Everywhere("admin")),
        get(path::EVENTS, "lock=jobs/held", OnTheLock("read")),
        get(path::EVENTS, "prefix=jobs/", OnTheLock("read")),
        get(path::EVENTS, "prefix=", Everywhere("read")),
        // The fencing token is stale, so no lease ends.
        post(path::FORCE_RELEASE, force, OnTheLock("admin")),
        post(path::PROMOTE, json!({}), Everywhere("admin")),
        post(path::REMOVE, json!({}), Everywhere("admin")),
        post(path::REPLACE, json!({}), Everywhere("admin")),
        post(path::ADDRESS, json!({}), Everywhere("admin")),
        post(path::FINISH_CHANGE, json!({"x": 1}), Everywhere("admin")),
        post(path::TRANSFER, json!({"x": 1}), Everywhere("admin")),
        post(path::SNAPSHOT, json!({}), Everywhere("admin")),
        post(path::COMPARE, json!({}), Everywhere("admin")),
        get(path::BACKUP, "", Backups),
        get(path::SETTINGS, "", Everywhere("admin")),
        post(path::SETTINGS, json!({}), Everywhere("admin")),
        post(path::MODEL_VERSION, json!({}), Everywhere("admin")),
        post(path::END_RESTORE_HOLD, json!({}), Everywhere("admin")),
        get(path::TOKENS, "", Everywhere("admin")),
        post(path::TOKENS, json!({}), Everywhere("admin")),
        post(path::ROTATE_TOKEN, json!({}), Everywhere("admin")),
        post(path::REMOVE_TOKEN, json!({}), Everywhere("admin")),
        get(path::QUOTA, "", Everywhere("admin")),
        post(path::QUOTA, json!({}), Everywhere("admin")),
        post(path::END_DELAY, one("jobs/held"), OnTheLock("admin")),
        // The lease is revoked by its secret here, and by its id at the very end.
        post(path::REVOKE_LEASE, by_secret, Somewhere("lock")),
        post(path::REVOKE_LEASE, by_id, OnTheLock("admin")),
    ]
}

/// Returns whether an access token with this `role` and optional `prefix` is enough for `needs`.
fn fulfils(role: &str, prefix: Option<&str>, needs: Needs) -> bool {
    if role == "backup" {
        // It also has the role `lock` on the job that records backups.
        return needs == Needs::Backups || fulfils("lock", Some("palisade/backup"), needs);
    }
    let rank = |role: &str| ROLES.iter().position(|known| *known == role).unwrap();
    match needs {
        Needs::Nothing => true,
        Needs::Backups => role == "admin" && prefix.is_none(),
        Needs::Somewhere(needed) => rank(role) >= rank(needed),
        Needs::OnTheLock(needed) => {
            rank(role) >= rank(needed) && prefix.is_none_or(|prefix| prefix == PREFIX)
        }
        Needs::Everywhere(needed) => rank(role) >= rank(needed) && prefix.is_none(),
    }
}

#[tokio::test]
async fn quota_counts_requests_through_all_nodes() {
    let (greedy, greedy_entry) = make_token("greedy --role lock").await;
    let (modest, modest_entry) = make_token("modest --role lock").await;
    let (admin, admin_entry) = make_token("ops --role admin").await;
    let guarded = Guarded::start(3, &[&greedy_entry, &modest_entry, &admin_entry]).await;
    let through = |node: usize, token: &str| guarded.cluster.http(node).with_token(token);
    let admin = through(1, &admin);
    let nothing = admin.post(path::QUOTA, &json!({"leases_max": 0})).await;
    let problem = nothing.expect_problem(400, "invalid_request");
    assert_eq!(problem["field"], "leases_max");
    let change = json!({"leases_max": 2, "queue_places_max": 1});
    let changed = admin.post(path::QUOTA, &change).await.expect(200);
    assert_eq!(changed["quota"]["tombstones_max"], 500_000, "{changed}");

    Acquire::new("a").granted(&through(0, &greedy)).await;
    let opened = through(1, &greedy)
        .post(path::LEASES, &json!({"ttl_ms": 600_000}))
        .await;
    opened.expect(200);
    let refused = Acquire::new("b").send(&through(2, &greedy)).await;
    let problem = refused.expect_problem(429, "quota_exceeded");
    assert_eq!(problem["outcome"], "not_applied", "{problem}");
    Acquire::new("b").granted(&through(2, &modest)).await;

    let quota = admin.get(path::QUOTA).await.expect(200);
    assert_eq!(quota["usage"][0]["name"], "greedy", "{quota}");
    assert_eq!(quota["usage"][0]["leases"], 2, "{quota}");
    assert_eq!(quota["usage"][1]["leases"], 1, "{quota}");

    let change = json!({"locks_max": 1});
    admin.post(path::QUOTA, &change).await.expect(200);
    let refused = Acquire::new("c").send(&through(0, &modest)).await;
    let problem = refused.expect_problem(429, "quota_exceeded");
    let detail = problem["detail"].as_str().unwrap();
    assert!(detail.contains("quota locks_max"), "{detail}");

    let metrics = admin.get(path::METRICS).await.expect(200);
    for quota in ["leases_max", "locks_max"] {
        let used = format!("palisade_quota_used_ratio{{quota=\"{quota}\"}} 1\n");
        assert!(metrics.as_str().unwrap().contains(&used), "{metrics}");
    }
}

/// An access token, its role, and the prefix to which it is limited.
type Token = (String, &'static str, Option<&'static str>);

/// Creates an access token for each role and prefix. Returns the access tokens, and the text for `--auth-file`.
async fn file_tokens() -> (Vec<Token>, String) {
    let (mut tokens, mut entries) = (Vec::new(), String::new());
    let prefixes = [Some("elsewhere/"), Some(PREFIX), None];
    let limited = ROLES
        .iter()
        .flat_map(|role| prefixes.map(|prefix| (*role, prefix)));
    for (role, prefix) in limited.chain([("backup", None)]) {
        let limit = prefix.map_or(String::new(), |prefix| format!("--prefixes {prefix}"));
        let (token, entry) = make_token(&format!("{role} --role {role} {limit}")).await;
        entries.push_str(&entry);
        tokens.push((token, role, prefix));
    }
    (tokens, entries)
}

/// Stores in the cluster a new secret and a workload for each role and prefix in `like`. The cluster has no role `backup`.
async fn add_cluster_tokens(admin: &Http, like: &[Token]) -> Vec<Token> {
    let mut added = Vec::new();
    // In reverse order, because the first access token must be an administrator's.
    for (_, role, prefix) in like.iter().rev().filter(|(_, role, _)| *role != "backup") {
        let token = format!("cluster-token-{}", added.len());
        let body = add(&token, role, prefix.as_ref().map(std::slice::from_ref));
        admin.post(path::TOKENS, &body).await.expect(200);
        let workload = format!("workload-{}", added.len());
        let request = Signer(1).request(&workload, role, *prefix);
        admin.post(path::TOKENS, &request).await.expect(200);
        let signed = Signer(1).token(json!({"sub": workload}));
        added.extend([token, signed].map(|token| (token, *role, *prefix)));
    }
    added
}

/// Returns two access tokens that are no longer valid: the first was removed, and the second was rotated.
async fn end_cluster_tokens(admin: &Http) -> [&'static str; 2] {
    let ended = ["removed-token", "replaced-token"];
    for token in ended {
        let body = add(token, "admin", None);
        admin.post(path::TOKENS, &body).await.expect(200);
    }
    let removed = json!({"name": ended[0]});
    admin.post(path::REMOVE_TOKEN, &removed).await.expect(200);
    let replaced = json!({"name": ended[1], "sha256": TokenHash::of("new").to_string()});
    admin.post(path::ROTATE_TOKEN, &replaced).await.expect(200);
    ended
}

#[tokio::test]
async fn routes_check_the_role_and_the_prefix() {
    let (mut tokens, entries) = file_tokens().await;
    let guarded = Guarded::start(1, &[&entries]).await;
    let admin = tokens
        .iter()
        .find(|(_, role, prefix)| *role == "admin" && prefix.is_none());
    let admin = guarded.http(&admin.unwrap().0);
    tokens.extend(add_cluster_tokens(&admin, &tokens).await);
    let mut wrong = Vec::from(end_cluster_tokens(&admin).await.map(str::to_owned));
    // This workload is an administrator, but the leases in the requests are not its own.
    wrong.extend(
        wrong_tokens("workload-0")
            .into_iter()
            .map(|(token, _)| token),
    );
    wrong.extend([
        Signer(1).token(json!({"sub": "workload-0", "exp": 1})),
        "guess".to_owned(),
    ]);
    let lease = Acquire::new("jobs/held").send(&admin).await.expect(200);
    let rules = rules(&lease);

    let document = guarded.cluster.http(0).get(path::OPENAPI).await.expect(200);
    let mut described = BTreeSet::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for method in methods.as_object().unwrap().keys() {
            described.insert((method.to_uppercase(), path.clone()));
        }
    }
    let ruled = rules
        .iter()
        .map(|rule| (rule.method.to_string(), rule.path.to_owned()));
    assert_eq!(described, ruled.collect(), "every route has its rule");

    // Read only the status and the headers, because a stream of events has no end.
    let ask = async |rule: &Rule, http: Http| {
        let path = rule.sent.as_deref().unwrap_or(rule.path);
        let sent = http.open(rule.method.clone(), path, rule.body.as_ref());
        sent.await.unwrap()
    };
    for rule in &rules {
        let what = format!("{} {:?} {:?}", rule.method, rule.sent, rule.body);
        let what = format!("{}: {what}", rule.path);
        let strangers = wrong
            .iter()
            .map(|token| guarded.http(token))
            .chain([guarded.cluster.http(0)]);
        for reply in join_all(strangers.map(|stranger| ask(rule, stranger))).await {
            let status = reply.status();
            let is_open = rule.needs == Needs::Nothing;
            assert_eq!(status == 401, !is_open, "{what}: {status}");
        }
        // The unauthorized requests come first, and must have no effect.
        let may = |role: &str, prefix: Option<&str>| fulfils(role, prefix, rule.needs);
        let (let_in, kept_out): (Vec<_>, Vec<_>) = tokens
            .iter()
            .partition(|(_, role, prefix)| may(role, *prefix));
        for (token, role, prefix) in kept_out {
            let reply = ask(rule, guarded.http(token)).await;
            assert_eq!(reply.status(), 403, "{what} as {role} on {prefix:?}");
            let problem = reply.read().await.unwrap().expect_problem(403, "forbidden");
            assert_eq!(problem["outcome"], "not_applied", "{what}: {problem}");
        }
        for (token, role, prefix) in let_in {
            let status = ask(rule, guarded.http(token)).await.status();
            let is_let_in = ![401, 403].contains(&status) && status < 500;
            assert!(is_let_in, "{what} as {role} on {prefix:?}: {status}");
        }
    }
}

#[tokio::test]
async fn revoking_by_id_needs_the_role_admin_on_all_its_locks() {
    let (admin, entry) = make_token("ops --role admin").await;
    let (jobs, jobs_entry) = make_token("jobs --role admin --prefixes jobs/").await;
    let guarded = Guarded::start(1, &[&entry, &jobs_entry]).await;
    let (admin, jobs) = (guarded.http(&admin), guarded.http(&jobs));
    Acquire::new("other").granted(&admin).await;
    // In the first round, the lease also holds a lock outside of the prefix. In the second, it waits for such a lock.
    for elsewhere in ["elsewhere", "other"] {
        let held = Acquire::new("jobs/held").granted(&admin).await;
        let more = Acquire::new(elsewhere)
            .with("lease", held.request.lease())
            .wait_ms(60_000);
        if elsewhere == "other" {
            more.still_waiting(&admin).await;
        } else {
            more.granted(&admin).await;
        }
        let by_id = json!({"lease_id": held.request.lease_id(), "now": true});
        let mut by_force = by_id.clone();
        (by_force["lock"], by_force["token"]) = (json!("jobs/held"), json!(held.token));
        for (path, body) in [
            (path::FORCE_RELEASE, &by_force),
            (path::REVOKE_LEASE, &by_id),
        ] {
            let reply = jobs.post(path, body).await;
            reply.expect_problem(403, "forbidden");
        }
        let view = admin.lock("jobs/held").await;
        assert_eq!(holder(&view)["token"], held.token);
        let ended = admin.post(path::FORCE_RELEASE, &by_force).await.expect(200);
        assert!(position(&ended["position"]) > held.position);
    }
    // A lease without locks belongs to its creator.
    let long = json!({"ttl_ms": 600_000});
    let idle = admin.post(path::LEASES, &long).await.expect(200);
    let by_id = json!({"lease_id": idle["lease_id"]});
    let reply = jobs.post(path::REVOKE_LEASE, &by_id).await;
    reply.expect_problem(403, "forbidden");
    let own = jobs.post(path::LEASES, &long).await.expect(200);
    let own = json!({"lease_id": own["lease_id"]});
    for (http, by_id) in [(&admin, by_id), (&jobs, own)] {
        let revoked = http.post(path::REVOKE_LEASE, &by_id).await.expect(200);
        assert_eq!(revoked["was_live"], true);
    }
}

#[tokio::test]
async fn locks_outside_of_the_prefix_are_hidden() {
    let (admin, entry) = make_token("ops --role admin").await;
    let (reader, reader_entry) = make_token("jobs --role read --prefixes jobs/").await;
    let guarded = Guarded::start(1, &[&entry, &reader_entry]).await;
    let (admin, reader) = (guarded.http(&admin), guarded.http(&reader));
    let held = Acquire::new("other").with("owner", "somebody");
    held.granted(&admin).await;
    let both = json!({"locks": [{"name": "jobs/a"}, {"name": "other"}], "wait_ms": 600_000});
    let waiter = admin.clone();
    tokio::spawn(async move { waiter.post(path::ACQUIRE, &both).await });
    let waits = async || !queue(&admin.lock("jobs/a").await).is_empty();
    until("the request is queued", waits).await;
    for query in ["name=jobs/a", "prefix=jobs/"] {
        let path = format!("{}?{query}", path::LOCKS);
        let all = admin.get(&path).await.expect(200).to_string();
        assert!(all.contains("somebody"), "{all}");
        let seen = reader.get(&path).await.expect(200).to_string();
        assert!(seen.contains(r#""blocked_by":"queued""#), "{seen}");
        for hidden in ["other", "somebody", &held.lease_id()] {
            assert!(!seen.contains(hidden), "{seen}");
        }
    }
}

#[tokio::test]
async fn streams_and_waits_end_with_their_access_token() {
    let (kept, kept_entry) = make_token("kept --role admin").await;
    let (removed, removed_entry) = make_token("removed --role lock").await;
    let (reduced, reduced_entry) = make_token("reduced --role read").await;
    let guarded = Guarded::start(1, &[&kept_entry, &removed_entry, &reduced_entry]).await;
    let mut streams = Vec::new();
    for token in [&kept, &removed, &reduced] {
        let mut stream = guarded
            .http(token)
            .watch("prefix=jobs/", None)
            .await
            .unwrap();
        assert_eq!(stream.next().await.unwrap().name, "heartbeat");
        streams.push(stream);
    }
    let less = format!("{reduced_entry}prefixes = [\"other/\"]\n");
    let http = guarded.http(&kept);
    let held = Acquire::new("held").granted(&http).await;
    let waits = Acquire::new("held").wait_ms(60_000);
    let removed = guarded.http(&removed);
    let (waited, ()) = tokio::join!(waits.send(&removed), async {
        waits.seen_queued(&http).await;
        let tokens = [kept_entry.as_str(), &less];
        guarded.reload(&tokens, "reloaded the access tokens").await;
    });
    waited.expect_problem(401, "unauthenticated");
    let has_left = async || queue(&http.lock("held").await).is_empty();
    until("the request leaves the queue", has_left).await;
    held.release(&http).await.expect(200);
    Acquire::new("jobs/a").granted(&http).await;
    let expected = [
        ("granted", Value::Null),
        ("problem", json!("unauthenticated")),
        ("problem", json!("forbidden")),
    ];
    for (stream, expected) in streams.iter_mut().zip(expected) {
        let event = stream.next_event().await;
        assert_eq!((event.name.as_str(), event.data["code"].clone()), expected);
        if event.name == "problem" {
            assert_eq!(stream.next().await, None);
        }
    }
}

/// Whether a client that trusts only `ca` gets an answer, with TLS 1.2 and with 1.3.
async fn trusts(ca: &Path, address: SocketAddr) -> bool {
    let get = async |version: &str| {
        let url = format!("https://{address}/healthz");
        let options = format!("--silent --tls-max {version} --tlsv{version} {url}");
        let mut command = tokio::process::Command::new("curl");
        let curl = command.args(options.split(' ')).arg("--cacert").arg(ca);
        curl.output().await.unwrap().stdout == b"ok\n"
    };
    let (old, new) = (get("1.2").await, get("1.3").await);
    assert_eq!(old, new);
    new
}

#[tokio::test]
async fn node_reloads_the_certificate_of_https() {
    const HERE: &str = "IP:127.0.0.1";
    let (old, new) = (Authority::create(), Authority::create());
    let folder = tempfile::tempdir().unwrap();
    let files = NodeCertificate::below(folder.path());
    old.issue("old", HERE).install(&files);
    let [certificate, key] = [&files.certificate, &files.key].map(|path| path.to_str().unwrap());
    let mut cluster = Cluster::builder(3)
        .arguments(["--http-cert", certificate, "--http-key", key])
        .prepare();
    // The node answers while it waits for its peers.
    cluster.restart(0);
    let address = cluster.http_address(0);
    let listens = async || TcpStream::connect(address).await.is_ok();
    until("the node listens", listens).await;

    // Connections that never begin the TLS handshake do not block other connections.
    let mut silent = Vec::new();
    for _ in 0..32 {
        silent.push(TcpStream::connect(address).await.unwrap());
    }
    assert!(trusts(&old.ca(), address).await);
    assert!(!trusts(&new.ca(), address).await);

    std::fs::write(&files.key, "not a key").unwrap();
    reload(&cluster, "cannot reload the certificate").await;
    assert!(trusts(&old.ca(), address).await);
    put(&new.issue("another", HERE).key, &files.key);
    reload(&cluster, "does not belong to --http-cert").await;
    assert!(trusts(&old.ca(), address).await);

    new.issue("new", HERE).install(&files);
    // This needs no signal.
    cluster.until_logged(0, &["reloaded the HTTPS"]).await;
    assert!(trusts(&new.ca(), address).await);
    assert!(!trusts(&old.ca(), address).await);
    drop(silent);

    let warning = "--advertise-http, so clients may reject it";
    assert!(!cluster.log(0).contains(warning));
    new.issue("elsewhere", "DNS:elsewhere").install(&files);
    reload(&cluster, warning).await;
}
