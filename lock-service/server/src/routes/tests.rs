//! Tests that send requests to a cluster of one node, without a network.

use std::path::Path;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE};
use lock_api::{
    AcquireRequest, GrantedResponse, JSON_CONTENT_TYPE, LockName, LockValue, TIMEOUT_HEADER,
    TokenHash,
};
use lock_model::{ClusterId, FencingToken, ModelVersion, Operation};
use serde_json::{Value, json};
use tower::ServiceExt;

use super::*;
use crate::connections::presence::tests::patient_client;
use crate::replica::model_raise::raise_old_model;
use crate::service::Asker;
use crate::service::tests::{PATIENCE, cluster};
use crate::throttle::{Throttle, Turn};

struct Served {
    router: Router,
    service: Arc<Service>,
}

async fn serve(folder: &Path) -> Served {
    serve_with(folder, ModelVersion::LATEST).await
}

async fn serve_with(folder: &Path, model_version: ModelVersion) -> Served {
    let service = cluster(folder, model_version).await;
    let auth = Arc::<Auth>::default();
    service.read(|table| auth.update_from(table));
    serve_with_auth(service, auth)
}

fn serve_with_auth(service: Arc<Service>, auth: Arc<Auth>) -> Served {
    let app = Shared::new(Exposition::new().unwrap().0, auth, NodeDetails::default());
    let app = Arc::new(app);
    app.serve(service.clone());
    Served {
        router: router(app, None),
        service,
    }
}

impl Served {
    async fn get(&self, path: &str, timeout_ms: u64) -> (u16, Value) {
        let request = Request::get(path).header(TIMEOUT_HEADER, timeout_ms);
        self.exchange(request.body(Body::empty()).unwrap()).await
    }

    async fn post(&self, path: &str, body: &Value) -> Value {
        let request = Request::post(path)
            .header(CONTENT_TYPE, JSON_CONTENT_TYPE)
            .body(Body::from(body.to_string()))
            .unwrap();
        self.exchange(request).await.1
    }

    async fn acquire(&self, body: &Value) -> Value {
        self.post("/v1/acquire", body).await
    }

    /// Sends an acquire request, and advances the cluster time until the response arrives.
    async fn wait_for(&self, body: &Value) -> Value {
        let clock = async {
            loop {
                let deadline = Instant::now() + PATIENCE;
                let ticked = self.service.propose(Operation::Tick, deadline);
                ticked.await.unwrap();
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::select! {
            answer = self.acquire(body) => answer,
            () = clock => unreachable!(),
        }
    }

    async fn restore(&self) {
        let restore = Operation::Restore {
            cluster_id: ClusterId([2; 16]),
            token_floor: FencingToken(0),
            hold_ms: 60_000,
        };
        let deadline = Instant::now() + PATIENCE;
        self.service.propose(restore, deadline).await.unwrap();
    }

    async fn exchange(&self, mut request: Request) -> (u16, Value) {
        request.extensions_mut().insert(patient_client());
        let response = self.router.clone().oneshot(request).await.unwrap();
        let status = response.status().as_u16();
        let body = to_bytes(response.into_body(), usize::MAX).await.unwrap();
        (status, serde_json::from_slice(&body).unwrap())
    }

    /// Acquires `lock` in shared mode, with a new lease.
    async fn share(&self, lock: &str, value: Option<LockValue>) -> GrantedResponse {
        let request = AcquireRequest {
            mode: Some(lock_api::LockMode::Shared),
            value,
            ..AcquireRequest::exclusive(LockName::new(lock).unwrap())
        };
        let targets = request.targets().unwrap();
        let asker = Asker {
            may_only_repeat: false,
            client: &patient_client(),
            principal: None,
            propose_timeout: PATIENCE,
            wait_until: Instant::now(),
        };
        let denial = std::future::pending();
        let acquired = self.service.acquire(asker, request, targets, None, denial);
        acquired.await.unwrap()
    }
}

async fn block(throttle: &Throttle) -> Turn {
    let turn = throttle.wait_for_turn(None, u64::MAX, Instant::now() + PATIENCE);
    turn.await.unwrap()
}

fn many_locks(prefix: &str, count: usize) -> Value {
    let locks = (0..count).map(|number| json!({"name": format!("{prefix}{number}")}));
    json!({"locks": Vec::from_iter(locks), "request_id": "r", "ttl_ms": 600_000})
}

#[tokio::test]
async fn only_heavy_reads_wait_for_their_turn() {
    let folder = tempfile::tempdir().unwrap();
    let served = serve(folder.path()).await;
    for _ in 0..17 {
        served.share("many", None).await;
        let started = served.post(path::START, &json!({"lock": "job"})).await;
        let release = json!({"lease": started["lease"], "token": started["token"]});
        served.post(path::RELEASE, &release).await;
    }
    let lease = async |prefix, count| {
        let granted = served.acquire(&many_locks(prefix, count)).await;
        format!("/v1/leases/{}", granted["lease_id"].as_str().unwrap())
    };
    let (small, large) = (lease("a", 16).await, lease("b", 17).await);
    let heavy = [
        "/v1/locks?name=many",
        "/v1/history?lock=job",
        "/v1/locks",
        &large,
    ];
    let turn = block(&served.service.throttles.reads).await;
    for path in heavy {
        let (status, problem) = served.get(path, 200).await;
        assert_eq!(
            (status, &problem["code"]),
            (503, &json!("overloaded")),
            "{path}"
        );
    }
    for path in ["/v1/locks?name=a1", "/v1/history?lock=a1", &small] {
        assert_eq!(served.get(path, 30_000).await.0, 200, "{path}");
    }
    drop(turn);
    for path in heavy {
        assert_eq!(served.get(path, 30_000).await.0, 200, "{path}");
    }
    served.service.node().stop().await.unwrap();
}

#[tokio::test]
async fn heavy_changes_that_wait_delay_no_renewal_and_no_light_change() {
    let folder = tempfile::tempdir().unwrap();
    let served = serve(folder.path()).await;
    let held = served.acquire(&many_locks("a", 17)).await;
    let lease = json!({"lease": held["lease"]});
    let tokens = held["locks"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| &it["token"]);
    let heavy = [
        (path::ACQUIRE, many_locks("b", 17)),
        (
            path::RELEASE,
            json!({"lease": held["lease"], "tokens": Vec::from_iter(tokens)}),
        ),
        (
            path::CANCEL,
            json!({"lease": held["lease"], "request_id": "r"}),
        ),
        (path::REVOKE_LEASE, lease.clone()),
    ];
    let throttles = &served.service.throttles;
    let turn = (
        block(&throttles.changes).await,
        block(&throttles.releases).await,
    );
    for (path, body) in &heavy {
        let request = Request::post(*path)
            .header(CONTENT_TYPE, JSON_CONTENT_TYPE)
            .header(TIMEOUT_HEADER, 200)
            .body(Body::from(body.to_string()));
        let (status, problem) = served.exchange(request.unwrap()).await;
        assert_eq!(
            (status, &problem["outcome"]),
            (503, &json!("not_applied")),
            "{path}"
        );
    }
    let renewed = served.post(path::RENEW, &lease).await;
    assert_eq!(renewed["holds"], held["locks"]);
    assert_eq!(served.acquire(&many_locks("b", 16)).await["granted"], true);
    drop(turn);
    assert_eq!(
        served.post(path::REVOKE_LEASE, &lease).await["was_live"],
        true
    );
    served.service.node().stop().await.unwrap();
}

#[tokio::test]
async fn renewal_of_large_leases_lists_all_their_locks() {
    let folder = tempfile::tempdir().unwrap();
    let served = serve(folder.path()).await;
    let mut held = Vec::new();
    for prefix in ["a", "b", "c"] {
        held.push(served.acquire(&many_locks(prefix, 1_000)).await);
    }
    let leases = Vec::from_iter(held.iter().map(|it| &it["lease"]));
    let renewed = served.post(path::RENEW, &json!({"leases": leases})).await;
    for (number, held) in held.iter().enumerate() {
        assert_eq!(renewed["leases"][number]["renewal"]["holds"], held["locks"]);
    }
    served.service.node().stop().await.unwrap();
}

#[tokio::test]
async fn renewal_is_refused_if_it_lists_too_many_short_names() {
    let folder = tempfile::tempdir().unwrap();
    let served = serve(folder.path()).await;
    let held = served.acquire(&many_locks("", 1_000)).await;
    let renewal = json!({"leases": vec![&held["lease"]; 263]});
    let problem = served.post(path::RENEW, &renewal).await;
    assert_eq!(problem["code"], "invalid_request");
    assert!(problem["detail"].to_string().contains("too many locks"));
    served.service.node().stop().await.unwrap();
}

#[tokio::test]
async fn locks_ends_a_page_early_if_its_values_are_long() {
    let folder = tempfile::tempdir().unwrap();
    let served = serve(folder.path()).await;
    let value = LockValue::new("v".repeat(4_096)).unwrap();
    for _ in 0..300 {
        served.share("a", Some(value.clone())).await;
    }
    served.share("b", Some(value)).await;
    served.share("c", None).await;
    let (_, shown) = served.get("/v1/locks?name=a", 30_000).await;
    assert_eq!(shown["holders"].as_array().unwrap().len(), 256);
    assert_eq!(shown["holder_count"], 300);

    let mut pages = Vec::new();
    let mut cursor = String::new();
    while pages.len() < 3 {
        let (_, page) = served
            .get(&format!("/v1/locks?prefix={cursor}"), 30_000)
            .await;
        let locks = page["locks"].as_array().unwrap().iter();
        pages.push(locks.map(|lock| lock["lock"].clone()).collect::<Vec<_>>());
        match page["next_cursor"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => break,
        }
    }
    assert_eq!(pages, [vec!["a"], vec!["b", "c"]]);
    served.service.node().stop().await.unwrap();
}

#[tokio::test]
async fn acquire_explains_what_blocks_a_lock() {
    let folder = tempfile::tempdir().unwrap();
    let served = serve(folder.path()).await;
    let busy = served.share("busy", None).await.lease_id.to_string();
    let wanted = json!({"lock": "busy", "wait_ms": 50});
    let late = served.wait_for(&wanted).await;
    assert_eq!(late["code"], "wait_timeout", "{late}");
    assert_eq!(late["reason"], "held");
    assert_eq!(late["holder_lease_id"], busy);
    let detail = late["detail"].to_string();
    assert!(detail.contains("queue: busy is held by"), "{late}");

    // Nobody holds the lock `free`, but the first request in its queue also waits for the lock `busy`.
    let both = json!({"locks": [{"name": "free"}, {"name": "busy"}], "wait_ms": 60_000});
    let first = served.acquire(&both);
    let second = async {
        loop {
            let (_, lock) = served.get("/v1/locks?name=free", 30_000).await;
            if lock["queue_length"] == 1 {
                return served.acquire(&json!({"lock": "free"})).await;
            }
        }
    };
    let refused = tokio::select! {
        answer = first => unreachable!("{answer}"),
        refused = second => refused,
    };
    assert_eq!(refused["code"], "lock_held", "{refused}");
    let detail = refused["detail"].to_string();
    let expected = "also waiting for another lock: busy is held by";
    assert!(detail.contains(expected), "{detail}");

    served.restore().await;
    let late = served.wait_for(&wanted).await;
    assert_eq!(late["code"], "wait_timeout");
    assert_eq!(late["reason"], "restored");
    let detail = late["detail"].to_string();
    assert!(detail.contains("palisade end-restore-hold"), "{late}");
    let (_, lock) = served.get("/v1/locks?name=busy", 30_000).await;
    assert_eq!(lock["delay"]["reason"], "restored", "{lock}");
    served.service.node().stop().await.unwrap();
}

#[tokio::test]
async fn events_rejects_a_position_that_is_not_reached_yet() {
    let folder = tempfile::tempdir().unwrap();
    let served = serve(folder.path()).await;
    served.share("a", None).await;
    let (status, problem) = served.get("/v1/events?lock=a&after=99999.0", 30_000).await;
    assert_eq!((status, &problem["code"]), (410, &json!("position_gone")));
    served.service.node().stop().await.unwrap();
}

#[tokio::test]
async fn node_serves_no_client_until_an_old_model_is_raised() {
    let folder = tempfile::tempdir().unwrap();
    let served = serve_with(folder.path(), ModelVersion::V11).await;
    let before = served.service.table().last_position();
    for problem in [
        served.acquire(&json!({"lock": "a"})).await,
        served.post(path::LEASES, &json!({})).await,
        served.get("/v1/locks?consistency=stale", 30_000).await.1,
        served.get("/v1/fence?lock=a&token=1", 30_000).await.1,
        served.get("/v1/events?lock=a", 30_000).await.1,
        served.get(path::READYZ, 30_000).await.1,
    ] {
        assert_eq!(problem["code"], "no_leader", "{problem}");
        let detail = problem["detail"].to_string();
        assert!(detail.contains("model version 11"), "{detail}");
    }
    assert_eq!(served.service.table().last_position(), before);
    assert_eq!(served.get(path::CLUSTER, 30_000).await.0, 200);
    raise_old_model(served.service.node().clone()).await;
    let (_, settings) = served.get(path::SETTINGS, 30_000).await;
    assert_eq!(settings["model_version"], 12, "{settings}");
    assert_eq!(served.acquire(&json!({"lock": "a"})).await["granted"], true);
    served.service.node().stop().await.unwrap();
}

#[tokio::test]
async fn new_command_is_rejected_until_the_upgrade_is_finished() {
    let folder = tempfile::tempdir().unwrap();
    let served = serve_with(folder.path(), ModelVersion::V12).await;
    let change = json!({"run_retention_ms": 86_400_000});
    let before = served.service.table().last_position();
    let problem = served.post(path::SETTINGS, &change).await;
    assert_eq!(problem["code"], "invalid_request", "{problem}");
    let detail = problem["detail"].to_string();
    assert!(detail.contains("finish-upgrade"), "{detail}");
    let after = served.service.table().last_position();
    assert_eq!(after, before, "the command would stop an older node");
    let raise = json!({"model_version": 13});
    served.post(path::MODEL_VERSION, &raise).await;
    let changed = served.post(path::SETTINGS, &change).await;
    let retention = &changed["settings"]["run_retention_ms"];
    assert_eq!(*retention, change["run_retention_ms"], "{changed}");
    served.service.node().stop().await.unwrap();
}

#[tokio::test]
async fn first_administrator_is_told_to_retry_until_the_lock_table_exists() {
    let folder = tempfile::tempdir().unwrap();
    let service = cluster(folder.path(), ModelVersion::LATEST).await;
    let auth = Arc::new(Auth::open(None, Some(TokenHash::of("first"))).unwrap());
    let served = serve_with_auth(service, auth.clone());
    let ask = async |token: &str| {
        let request = Request::get(path::SETTINGS).header(AUTHORIZATION, format!("Bearer {token}"));
        served.exchange(request.body(Body::empty()).unwrap()).await
    };
    assert_eq!(ask("first").await.1["code"], "no_leader");
    served.service.read(|table| auth.update_from(table));
    assert_eq!(ask("first").await.0, 200);
    assert_eq!(ask("other").await.1["code"], "unauthenticated");
    served.service.node().stop().await.unwrap();
}

#[tokio::test]
async fn each_secret_keeps_its_date_when_rotations_meet() {
    let folder = tempfile::tempdir().unwrap();
    let served = serve(folder.path()).await;
    for name in ["ops", "ci"] {
        let token = json!({"name": name, "sha256": TokenHash::of(name), "role": "admin"});
        served.post(path::TOKENS, &token).await;
    }
    let secrets = [("one", 4_000_000_000_000), ("other", 4_100_000_000_000_u64)];
    let rotate = async |(secret, date)| {
        let hash = TokenHash::of(secret);
        let body =
            json!({"name": "ci", "sha256": hash, "expires_unix_ms": date, "overlap_ms": 60_000});
        let answer = served.post(path::ROTATE_TOKEN, &body).await;
        assert!(answer["code"].is_null(), "{answer}");
    };
    futures::future::join_all(secrets.map(rotate)).await;
    let table = served.service.table();
    let token = table
        .access_tokens()
        .get(&lock_api::Principal::new("ci").unwrap())
        .unwrap();
    for (secret, date) in secrets {
        assert_eq!(
            token.expiry_of(TokenHash::of(secret)),
            Some(date),
            "{secret}"
        );
    }
    served.service.node().stop().await.unwrap();
}

#[tokio::test]
async fn the_root_introduces_the_api_to_clients_that_are_not_browsers() {
    let folder = tempfile::tempdir().unwrap();
    let served = serve(folder.path()).await;
    for (accept, kind, text) in [
        ("*/*", "text/plain", "POST /v1/acquire"),
        ("text/html", "text/html", "<title>"),
    ] {
        let request = Request::get("/").header("accept", accept);
        let request = request.body(Body::empty()).unwrap();
        let response = served.router.clone().oneshot(request).await.unwrap();
        assert_eq!(response.status(), 200);
        assert!(
            response.headers()[CONTENT_TYPE]
                .to_str()
                .unwrap()
                .starts_with(kind)
        );
        let body = to_bytes(response.into_body(), usize::MAX).await.unwrap();
        assert!(String::from_utf8_lossy(&body).contains(text), "{body:?}");
    }
}

#[tokio::test]
async fn an_unknown_path_names_the_route_that_was_probably_meant() {
    let folder = tempfile::tempdir().unwrap();
    let served = serve(folder.path()).await;
    for (path, hint) in [
        ("/v1/locks/billing", "GET /v1/locks?name=NAME"),
        ("/v1/locks/jobs/billing", "GET /v1/locks?name=NAME"),
        ("/locks/billing", "GET /v1/locks?name=NAME"),
        ("/v1/acquire/billing", "POST /v1/acquire"),
        ("/v1/acquire/", "no trailing slash"),
        ("/v1/leases/1/renew", "POST /v1/renew"),
        ("/v1/history/billing", "GET /v1/history?lock=NAME"),
        ("/v1/events/billing", "GET /v1/events?lock=NAME"),
        ("/v1/fence/billing/7", "GET /v1/fence?lock=NAME"),
        ("/v1/tokens/admin", "GET /v1/tokens"),
        ("/v1/members", "GET /v1/cluster"),
        ("/v1", "GET /openapi.json"),
        ("/v2/other", "GET /openapi.json"),
    ] {
        let (status, problem) = served.get(path, 1_000).await;
        assert_eq!((status, &problem["code"]), (404, &json!("not_found")));
        let detail = problem["detail"].as_str().unwrap();
        assert!(detail.contains(hint), "{path}: {detail}");
        assert_eq!(
            detail.contains("begin with /v1"),
            !path.starts_with("/v1"),
            "{path}: {detail}"
        );
    }
}

#[tokio::test]
async fn every_route_explains_a_lease_id_in_place_of_the_secret() {
    let folder = tempfile::tempdir().unwrap();
    let served = serve(folder.path()).await;
    let has_hint = |response: &Value| response.to_string().contains("in place of its secret");
    let cases = [
        ("/v1/release", r#"{"lease":LEASE,"token":TOKEN}"#),
        ("/v1/update", r#"{"lease":LEASE,"token":TOKEN,"value":"v"}"#),
        ("/v1/renew", r#"{"lease":LEASE}"#),
        ("/v1/renew", r#"{"leases":[LEASE]}"#),
        ("/v1/leases/revoke", r#"{"lease":LEASE}"#),
        (
            "/v1/finish",
            r#"{"lease":LEASE,"lock":LOCK,"token":TOKEN,"result":"failed"}"#,
        ),
        (
            "/v1/history/note",
            r#"{"lease":LEASE,"lock":LOCK,"token":TOKEN,"note":"n"}"#,
        ),
        ("/v1/cancel", r#"{"lease":LEASE,"request_id":"r"}"#),
        ("/v1/leases", r#"{"lease":LEASE}"#),
        ("/v1/acquire", r#"{"lease":LEASE,"lock":LEASE}"#),
        ("/v1/start", r#"{"lease":LEASE,"lock":LEASE}"#),
    ];
    for (number, (path, body)) in cases.into_iter().enumerate() {
        let job = json!({"lock": number.to_string(), "ttl_ms": 600_000});
        let held = served.post("/v1/start", &job).await;
        let send = async |lease: &Value| {
            let body = body
                .replace("LEASE", &lease.to_string())
                .replace("LOCK", &held["lock"].to_string())
                .replace("TOKEN", &held["token"].to_string());
            served.post(path, &body.parse().unwrap()).await
        };
        let mistaken = send(&held["lease_id"]).await;
        assert!(has_hint(&mistaken), "{path}: {mistaken}");
        let unknown = send(&json!(format!("{number:032x}"))).await;
        assert!(!has_hint(&unknown), "{path}: {unknown}");
        assert_eq!(mistaken["code"], unknown["code"], "{path}");

        let renewed = served
            .post("/v1/renew", &json!({"lease": held["lease"]}))
            .await;
        assert_eq!(renewed["holds"][0]["token"], held["token"], "{path}");
        let correct = send(&held["lease"]).await;
        assert!(!has_hint(&correct), "{path}: {correct}");
    }
}
