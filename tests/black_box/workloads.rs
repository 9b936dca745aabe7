//! Tests workloads' own tokens with stored keys, and access tokens that expire. `tests/protocols/workload-tokens` has a real issuer.

use std::time::{Instant, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use lock_api::{TokenHash, path};
use ring::hmac;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::{Value, json};
use tests::{Acquire, Cluster, Http, SendAcquire};

use crate::redis::{Client, start};
use crate::tokens::{ADMIN, add, admin, run, start_with_administrator};

const ISSUER: &str = "https://issuer.invalid";

/// Signs tokens with an Ed25519 key, whose secret is this byte 32 times.
#[derive(Clone, Copy)]
pub struct Signer(pub u8);

impl Signer {
    fn key(self) -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(&[self.0; 32]).unwrap()
    }

    fn public_key(self) -> Value {
        let x = URL_SAFE_NO_PAD.encode(self.key().public_key());
        json!({"kty": "OKP", "crv": "Ed25519", "alg": "EdDSA", "x": x, "kid": self.0.to_string()})
    }

    /// Returns a valid token, except for these changes of its header and its claims. `null` removes a field.
    fn token_with(self, header: &Value, claims: &Value) -> String {
        let header = changed(json!({"alg": "EdDSA", "kid": self.0.to_string()}), header);
        let usual = json!({"iss": ISSUER, "aud": "palisade", "sub": "worker", "exp": unix_seconds() + 3_600});
        let message = format!("{}.{}", encode(&header), encode(&changed(usual, claims)));
        let signature = self.key().sign(message.as_bytes());
        format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature))
    }

    pub fn token(self, claims: Value) -> String {
        self.token_with(&json!({}), &claims)
    }

    /// Returns the request that lets this signer's tokens for the subject `name` have this role.
    pub fn request(self, name: &str, role: &str, prefix: Option<&str>) -> Value {
        let workload = json!({"issuer": ISSUER, "audience": "palisade", "subject": name});
        let prefixes = prefix.map(|prefix| [prefix]);
        json!({"name": name, "role": role, "prefixes": prefixes, "workload": workload, "keys": [self.public_key()]})
    }
}

fn unix_seconds() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_secs()
}

fn encode(json: &Value) -> String {
    URL_SAFE_NO_PAD.encode(json.to_string())
}

fn changed(mut object: Value, changes: &Value) -> Value {
    let fields = object.as_object_mut().unwrap();
    fields.extend(changes.as_object().unwrap().clone());
    fields.retain(|_, value| !value.is_null());
    object
}

/// Returns wrong tokens for the subject `name` of `Signer(1)`, each with words that its refusal must have.
pub fn wrong_tokens(name: &str) -> Vec<(String, &'static str)> {
    let sub = json!({"sub": name});
    let claims = |mut claims: Value| {
        claims
            .as_object_mut()
            .unwrap()
            .entry("sub")
            .or_insert(json!(name));
        Signer(1).token(claims)
    };
    let header = |header: Value| Signer(1).token_with(&header, &sub);
    let without_signature = |token: &str| token.rsplit_once('.').unwrap().0.to_owned();
    // The public key as a shared secret, for a verifier that lets the token choose the algorithm.
    let message = without_signature(&header(json!({"alg": "HS256"})));
    let shared = hmac::Key::new(hmac::HMAC_SHA256, Signer(1).key().public_key().as_ref());
    let hmac = URL_SAFE_NO_PAD.encode(hmac::sign(&shared, message.as_bytes()));
    let own_key = json!({"kid": null, "jwk": Signer(2).public_key()});
    vec![
        (claims(json!({"iss": format!("{ISSUER}/")})), "(`iss`)"),
        (claims(json!({"iss": [ISSUER]})), "`iss` is missing"),
        (claims(json!({"iss": null})), "`iss` is missing"),
        (claims(json!({"aud": "Palisade"})), "(`aud`)"),
        (claims(json!({"aud": []})), "(`aud`)"),
        (claims(json!({"aud": null})), "`aud` is missing"),
        (claims(json!({"sub": format!("{name}-2")})), "(`sub`)"),
        (claims(json!({"sub": null})), "`sub` is missing"),
        (claims(json!({"exp": null})), "`exp` is missing"),
        (claims(json!({"exp": "99999999999"})), "`exp` is missing"),
        (claims(json!({"nbf": unix_seconds() + 3_600})), "(`nbf`)"),
        (claims(json!({"nbf": "0"})), "`nbf` is missing"),
        (
            format!("{}.", without_signature(&header(json!({"alg": "none"})))),
            "(`alg`)",
        ),
        (format!("{message}.{hmac}"), "(`alg`)"),
        (
            format!("{}.", without_signature(&header(json!({})))),
            "signature",
        ),
        (header(json!({"crit": ["new"], "new": true})), "well-formed"),
        (header(json!({"kid": "other"})), "(`kid`)"),
        (
            Signer(2).token_with(&json!({"kid": "1"}), &sub),
            "signature",
        ),
        (Signer(2).token_with(&own_key, &sub), "signature"),
    ]
}

async fn start_with_worker(nodes: usize) -> Cluster {
    let cluster = start_with_administrator(nodes).await;
    let request = Signer(1).request("worker", "lock", Some("jobs/"));
    admin(&cluster, 0)
        .post(path::TOKENS, &request)
        .await
        .expect(200);
    cluster
}

async fn refusal(http: &Http) -> String {
    let refused = Acquire::new("jobs/new").send(http).await;
    refused.expect_problem(401, "unauthenticated")["detail"].to_string()
}

#[tokio::test]
async fn refusal_names_the_claim_and_never_the_token() {
    let cluster = start_with_worker(1).await;
    let mut wrong = wrong_tokens("worker");
    wrong.push((Signer(1).token(json!({"exp": unix_seconds()})), "(`exp`)"));
    let began = Instant::now();
    for (token, expected) in &wrong {
        let detail = refusal(&cluster.http(0).with_token(token)).await;
        assert!(detail.contains(expected), "{token}: {detail}");
        let shown = detail + &cluster.log(0);
        assert!(
            token
                .split('.')
                .all(|part| part.is_empty() || !shown.contains(part))
        );
    }
    // Each token but the expired one has waited for a read barrier, and a node makes only one in 50 ms.
    assert!(began.elapsed().as_millis() >= 50 * (wrong.len() as u128 - 2));
    let accepted = [
        Signer(1).token(json!({"aud": ["other", "palisade"], "nbf": unix_seconds() + 30})),
        Signer(1).token_with(&json!({"kid": null}), &json!({"exp": 1e11 + 0.5})),
    ];
    for token in accepted {
        cluster
            .http(0)
            .with_token(&token)
            .get("/v1/locks?prefix=jobs/")
            .await
            .expect(200);
    }
}

#[tokio::test]
async fn expired_token_continues_its_holds_and_waits_until_it_is_removed() {
    let mut cluster = start_with_worker(3).await;
    let valid = cluster.http(0).with_token(&Signer(1).token(json!({})));
    let held = Acquire::new("jobs/a").granted(&valid).await;
    let waits = Acquire::waiting("jobs/a");
    waits.still_waiting(&valid).await;
    let start = Acquire::new("jobs/run").with("once", "today");
    let started = valid.post(path::START, &start.body).await.expect(200);
    let foreign = Acquire::new("jobs/foreign")
        .granted(&admin(&cluster, 0))
        .await;

    // No node has seen this token, and none has the access token in its log alone.
    admin(&cluster, 1)
        .post(path::SNAPSHOT, &json!({}))
        .await
        .expect(200);
    cluster.kill9(1);
    cluster.restart_and_wait(1).await;
    let expired = cluster
        .http(1)
        .with_token(&Signer(1).token(json!({"exp": 1})));
    let more = Acquire::new("jobs/b").on_lease(held.request.lease());
    for refused in [more.send(&expired).await, foreign.renew(&expired).await] {
        refused.expect_problem(401, "unauthenticated");
    }
    let with_foreign = json!({"leases": [held.request.lease(), foreign.request.lease()]});
    expired
        .post(path::RENEW, &with_foreign)
        .await
        .expect_problem(401, "unauthenticated");
    let forgotten = json!({"lease": "0".repeat(32)});
    expired
        .post(path::RENEW, &forgotten)
        .await
        .expect_problem(404, "lease_not_found");
    held.renew(&expired).await.expect(200);
    assert_eq!(held.request.granted(&expired).await.token, held.token);
    waits.still_waiting(&expired).await;
    let finish = json!({"lock": "jobs/run", "lease": start.lease(), "token": started["token"], "result": "succeeded"});
    for _first_and_repeat in 0..2 {
        expired.post(path::FINISH, &finish).await.expect(200);
        held.release(&expired).await.expect(200);
    }
    let next = waits.granted(&expired).await;

    let removal = json!({"name": "worker"});
    admin(&cluster, 1)
        .post(path::REMOVE_TOKEN, &removal)
        .await
        .expect(200);
    next.renew(&expired)
        .await
        .expect_problem(401, "unauthenticated");
}

#[tokio::test]
async fn replaced_keys_end_their_tokens_at_once() {
    let cluster = start_with_administrator(1).await;
    let file = |signer: Signer| {
        let path = cluster.folder().join(format!("keys-{}.json", signer.0));
        let set = json!({"keys": [signer.public_key()]});
        std::fs::write(&path, format!("\u{feff}{set}\r\n")).unwrap();
        format!("--keys {}", path.display())
    };
    let workload = format!("--issuer {ISSUER} --audience palisade --subject worker");
    let (east, west) = (file(Signer(1)), file(Signer(2)));
    let add = format!("token add worker {workload} {east} {west}");
    assert_eq!(run(&cluster, &add, 0).await.0, "added `worker`\n");
    let listed = run(&cluster, "token list", 0).await.0;
    assert!(
        listed.contains("for worker of https://issuer.invalid"),
        "{listed}"
    );
    let [one, two] = [1, 2].map(|key| cluster.http(0).with_token(&Signer(key).token(json!({}))));
    let held = Acquire::new("a").granted(&one).await;

    run(&cluster, &format!("token rotate worker {west}"), 0).await;
    held.renew(&one)
        .await
        .expect_problem(401, "unauthenticated");
    held.renew(&two).await.expect(200);
    let advice = "`palisade token rotate NAME --keys FILE`";
    assert!(refusal(&one).await.contains(advice));

    let many: Vec<_> = (1..=40).map(Signer).map(file).collect();
    run(
        &cluster,
        &format!("token rotate worker {}", many.join(" ")),
        0,
    )
    .await;
    let last = cluster.http(0).with_token(&Signer(40).token(json!({})));
    Acquire::new("b").granted(&last).await;
}

#[tokio::test]
async fn wrong_workload_is_refused_with_its_field() {
    let cluster = start_with_worker(1).await;
    let workload = |issuer, subject| json!({"issuer": issuer, "audience": "a", "subject": subject});
    let private = changed(Signer(1).public_key(), &json!({"d": "AQAB"}));
    for (change, field) in [
        (
            json!({"workload": workload(ISSUER, "")}),
            "workload.subject",
        ),
        (
            json!({"workload": workload(ISSUER, "repo:us/*")}),
            "workload.subject",
        ),
        (
            json!({"workload": workload("http://127.0.0.1:1", "s"), "keys": null}),
            "workload.issuer",
        ),
        (json!({"keys": []}), "keys"),
        (json!({"keys": [Signer(2).public_key(), private]}), "keys"),
        (json!({"sha256": TokenHash::of("x")}), "sha256"),
        (
            json!({"expires_unix_ms": 4_000_000_000_000_u64}),
            "expires_unix_ms",
        ),
    ] {
        let request = changed(Signer(1).request("other", "lock", None), &change);
        let refused = admin(&cluster, 0).post(path::TOKENS, &request).await;
        assert_eq!(
            refused.expect_problem(400, "invalid_request")["field"],
            field,
            "{change}"
        );
    }
    let twice = changed(
        Signer(2).request("worker", "admin", None),
        &json!({"name": "other"}),
    );
    let refused = admin(&cluster, 0).post(path::TOKENS, &twice).await;
    refused.expect_problem(409, "token_exists");
}

/// Gives the secret `name` a date that is over, so that a test need not race a clock.
async fn expire(cluster: &Cluster, name: &str) {
    let request = json!({"name": name, "sha256": TokenHash::of(name), "expires_unix_ms": 1_500_000_000_000_u64});
    admin(cluster, 0)
        .post(path::ROTATE_TOKEN, &request)
        .await
        .expect(200);
}

#[tokio::test]
async fn rotation_neither_revives_an_expired_secret_nor_stops_its_holders() {
    let cluster = start_with_administrator(1).await;
    admin(&cluster, 0)
        .post(path::TOKENS, &add("old", "lock", None))
        .await
        .expect(200);
    let old = cluster.http(0).with_token("old");
    let held = Acquire::new("held").granted(&old).await;
    expire(&cluster, "old").await;
    let listed = run(&cluster, "token list", 0).await.0;
    assert!(listed.contains("EXPIRED at 2017-07-14"), "{listed}");
    let said = run(&cluster, "token rotate old", 2).await.1;
    assert!(said.contains("--expires"), "{said}");
    let said = run(&cluster, "token rotate old --expires never", 2).await.1;
    assert!(said.contains("cannot remove an expiry date"), "{said}");

    let first = run(&cluster, "token rotate old --expires 90d", 0).await.0;
    let second = run(&cluster, "token rotate old --expires 90d", 0).await.0;
    assert!(refusal(&old).await.contains("has expired at 2017-07-14"));
    held.renew(&old).await.expect(200);
    for (lock, new) in [("first", first), ("second", second)] {
        Acquire::new(lock)
            .granted(&cluster.http(0).with_token(new.trim()))
            .await;
    }
    run(&cluster, "token rotate old --expires 90", 2).await;
    assert!(run(&cluster, "token list", 0).await.0.contains("until 20"));
}

#[tokio::test]
async fn expiry_ends_streams_and_leaves_redis_connections_their_holds() {
    let hash = TokenHash::of(ADMIN).to_string();
    let (cluster, port) = start(Cluster::builder(1).arguments(["--initial-admin", &hash])).await;
    let admin = admin(&cluster, 0);
    for request in [
        add("team", "lock", None),
        Signer(1).request("worker", "lock", Some("jobs/")),
    ] {
        admin.post(path::TOKENS, &request).await.expect(200);
    }
    let log_in = async |token: &str| {
        let mut client = Client::connect(port, 0).await;
        (client.run(&format!("AUTH {token}")).await, client)
    };
    let (_, mut worker) = log_in(&Signer(1).token(json!({}))).await;
    assert_eq!(worker.run("SET jobs/other w NX PX 600000").await, "+OK");
    assert!(worker.run("GET elsewhere").await.starts_with("-NOPERM"));
    let (refused, _) = log_in(&Signer(1).token(json!({"exp": 1}))).await;
    assert!(
        refused.starts_with("-WRONGPASS") && refused.contains("`exp`"),
        "{refused}"
    );

    let (_, mut team) = log_in("team").await;
    assert_eq!(team.run("SET own t NX PX 600000").await, "+OK");
    let http = cluster.http(0).with_token("team");
    let mut stream = http.watch("lock=own", None).await.ok().unwrap();
    let mut pool = Vec::new();
    for new in [
        "SET new t NX PX 600000",
        "DEL jobs/other",
        "SCAN 0",
        "SUBSCRIBE x",
    ] {
        let (_, mut holder) = log_in("team").await;
        let acquire = format!("SET own/{} t NX PX 600000", pool.len());
        assert_eq!(holder.run(&acquire).await, "+OK");
        pool.push((holder, new));
    }
    expire(&cluster, "team").await;
    for (mut holder, new) in pool {
        assert!(holder.run(new).await.starts_with("-NOAUTH"), "{new}");
        assert_eq!(holder.rest().await, "");
    }
    assert_eq!(team.run("PEXPIRE own 700000").await, ":1");
    assert_eq!(team.run("SET own t PX 700000").await, "+OK");
    assert_eq!(team.run("DEL own").await, ":1");
    assert_eq!(team.run("MULTI").await, "+OK");
    assert_eq!(team.run("SET own t NX").await, "+QUEUED");
    assert!(team.run("EXEC").await.starts_with("-NOAUTH"));
    assert_eq!(team.rest().await, "");
    assert_eq!(stream.next_event().await.name, lock_api::PROBLEM_EVENT);

    // A token that was replaced also ends its connection, and the next connection continues the hold.
    let new_keys = json!({"name": "worker", "keys": [Signer(2).public_key()]});
    admin.post(path::ROTATE_TOKEN, &new_keys).await.expect(200);
    let extend = "PEXPIRE jobs/other 700000";
    assert!(worker.run(extend).await.starts_with("-NOAUTH"));
    assert_eq!(worker.rest().await, "");
    let (_, mut worker) = log_in(&Signer(2).token(json!({}))).await;
    assert_eq!(worker.run(extend).await, ":1");
}
