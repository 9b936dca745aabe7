//! Tests what the client does when a request is refused, or when its answer is late or lost.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use lock_api::{ErrorCode, FenceVerdict};
use lock_client::{Client, Error, FencingToken, LockGuard};
use serde_json::json;

use crate::fake_server::{
    FakeServer, Reaction, Request, TOKEN, cluster_with_handlers, granted, problem, problem_with,
    queued, renewed,
};
use crate::support::{builder, http_builder};

fn client(servers: &[&FakeServer]) -> Client {
    builder(servers)
        .request_timeout(Duration::from_secs(20))
        .attempt_timeout(Duration::from_millis(500))
        .build()
        .unwrap()
}

/// Starts a server that answers the n-th acquire (from 0) as the test says, and all other requests normally.
fn server(acquire: impl Fn(usize, &Request) -> Reaction + Send + Sync + 'static) -> FakeServer {
    let count = AtomicUsize::new(0);
    let acquire = move |request: &Request| acquire(count.fetch_add(1, Ordering::SeqCst), request);
    cluster_with_handlers(acquire, |_| renewed(15_000))
}

async fn take(client: &Client) -> Result<LockGuard, Error> {
    client.lock("a").acquire().await
}

fn same_ids(requests: &[Request]) -> bool {
    let first = &requests[0].body;
    first["request_id"].is_string() && requests.iter().all(|request| request.body == *first)
}

type Answer = fn(&Request) -> Reaction;

#[tokio::test(start_paused = true)]
async fn acquire_repeats_with_the_same_ids_and_renews_old_grants() {
    let no_leader: Answer = |_| problem("no_leader");
    let other_program: Answer = |_| Reaction::Answer(404, json!({"error": "not Palisade"}));
    let nonsense: Answer = |_| Reaction::Answer(200, json!({"granted": "perhaps"}));
    let cases: [(&[Answer], bool, usize); 7] = [
        (&[], true, 0),
        // `no_leader` proves that the request had no effect, so the grant needs no renewal.
        // After a second one, the random pauses could add up to enough to shorten the wait in the body.
        (&[no_leader], true, 0),
        (&[|_| Reaction::Drop], true, 1),
        (&[|_| problem("deadline_exceeded")], true, 1),
        (&[other_program, nonsense], true, 1),
        (&[queued, queued, queued], false, 0),
        (&[queued, |_| Reaction::Drop, queued], false, 1),
    ];
    for (first_answers, at_once, renewals) in cases {
        let answers = first_answers.to_vec();
        let server = server(move |n, request| match answers.get(n) {
            Some(answer) => answer(request),
            None => granted(request, at_once),
        });
        let request = client(&[&server]).lock("a").wait(Duration::from_secs(30));
        let guard = request.acquire().await.unwrap();
        assert_eq!(guard.token(), Ok(FencingToken(TOKEN)));
        let requests = server.requests("/v1/acquire");
        assert_eq!(requests.len(), first_answers.len() + 1);
        assert!(same_ids(&requests));
        assert_eq!(server.requests("/v1/renew").len(), renewals);
        assert!(guard.release().await.unwrap().was_held);
    }
}

#[tokio::test(start_paused = true)]
async fn attempt_that_the_deadline_cuts_short_keeps_the_earlier_reason() {
    for (timeout_ms, reason) in [(400, "no_leader"), (20_000, "no response within")] {
        let count = AtomicUsize::new(0);
        let server = FakeServer::start(move |_| match count.fetch_add(1, Ordering::SeqCst) {
            0 => problem("no_leader"),
            _ => Reaction::Hang,
        });
        let client = builder(&[&server])
            .request_timeout(Duration::from_millis(timeout_ms))
            .attempt_timeout(Duration::from_millis(500))
            .build()
            .unwrap();
        let lock = "a".parse().unwrap();
        let error = client.fence(&lock, FencingToken(7)).await.unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn acquire_repeats_a_wait_that_ended_early() {
    let server = server(|n, request| match n {
        0 => problem("lease_ended"),
        _ => granted(request, false),
    });
    let client = client(&[&server]);
    let wait = Duration::from_secs(30);
    drop(client.lock("a").wait(wait).acquire().await.unwrap());
    let requests = server.requests("/v1/acquire");
    assert_eq!(requests.len(), 2);
    for id in ["lease", "request_id"] {
        assert_ne!(requests[0].body[id], requests[1].body[id]);
    }
    assert!(requests[1].body["wait_ms"].as_u64() <= Some(30_000));
}

#[tokio::test(start_paused = true)]
async fn acquire_does_not_repeat_a_wait_that_was_revoked() {
    let ended = json!({"lease_end": "lease_revoked_by_id"});
    let server = server(move |_, _| problem_with("lease_ended", ended.clone()));
    let client = client(&[&server]);
    let wait = Duration::from_secs(30);
    let error = client.lock("a").wait(wait).acquire().await.unwrap_err();
    assert_eq!(error.code(), Some(&ErrorCode::LeaseEnded));
    assert_eq!(server.requests("/v1/acquire").len(), 1);
}

#[tokio::test(start_paused = true)]
async fn shortened_wait_that_the_cluster_knows_already_is_cancelled() {
    let server = server(|n, _| match n {
        0 => problem_with("quota_exceeded", json!({"retry_after_ms": 1_000})),
        _ => problem_with("invalid_request", json!({"field": "request_id"})),
    });
    let client = client(&[&server]);
    let request = client.lock("a").wait(Duration::from_secs(30));
    let error = request.acquire().await.unwrap_err();
    assert!(matches!(error, Error::Unknown { .. }), "{error:?}");
    client.settle(Duration::from_secs(20)).await;
    assert!(!server.requests("/v1/cancel").is_empty());
}

#[tokio::test(start_paused = true)]
async fn unknown_outcome_carries_the_ids() {
    let server = server(|_, _| Reaction::Hang);
    let client = client(&[&server]).with_timeout(Duration::from_millis(1_200));
    let error = take(&client).await.unwrap_err();
    let sent = server.requests("/v1/acquire");
    assert!(sent.len() >= 2 && same_ids(&sent));
    match error {
        Error::Unknown {
            lease: Some(lease),
            request_id: Some(request_id),
            failures,
            ..
        } => {
            assert_eq!(json!(lease.reveal()), sent[0].body["lease"]);
            assert_eq!(json!(request_id.as_str()), sent[0].body["request_id"]);
            assert!(failures[0].reason.contains("no response"), "{failures:?}");
        }
        other => panic!("{other}"),
    }
}

#[tokio::test(start_paused = true)]
async fn acquire_repeats_until_a_lost_answer_is_decided() {
    for (is_lost, code, expected) in [
        (true, "no_leader", "Unknown"),
        (true, "invalid_request", "Unknown"),
        (true, "lock_held", "Refused"),
        (false, "no_leader", "Unavailable"),
        (false, "quota_exceeded", "Refused"),
        (true, "quota_exceeded", "Unknown"),
    ] {
        let server = server(move |n, _| match n {
            0 if is_lost => Reaction::Drop,
            _ => problem(code),
        });
        let client = client(&[&server]).with_timeout(Duration::from_millis(800));
        let error = take(&client).await.unwrap_err();
        assert!(format!("{error:?}").starts_with(expected), "{error:?}");
        assert!(error.to_string().contains(code), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn drop_releases_a_lock_in_the_background() {
    let server = server(|_, request| granted(request, true));
    let client = client(&[&server]);
    drop(take(&client).await.unwrap());
    assert!(client.settle(Duration::from_secs(20)).await);
    assert_eq!(server.requests("/v1/release")[0].body["token"], TOKEN);
}

#[tokio::test(start_paused = true)]
async fn client_remembers_slow_answers_and_stays_at_a_node_that_needs_more_time() {
    const EARLIER_CALLS: usize = 10;
    for (answer_ms, asked_nodes) in [(10, 2), (800, 1)] {
        let count = Arc::new(AtomicUsize::new(0));
        let react = move |_: &Request| {
            if count.fetch_add(1, Ordering::SeqCst) == EARLIER_CALLS {
                return problem("deadline_exceeded");
            }
            let body = json!({"verdict": "current", "lock": "a", "token": 7, "position": "1.0"});
            let answer = Reaction::Answer(200, body);
            Reaction::Later(Duration::from_millis(answer_ms), answer.into())
        };
        let nodes = [&FakeServer::start(react.clone()), &FakeServer::start(react)];
        let (client, lock) = (builder(&nodes).build().unwrap(), "a".parse().unwrap());
        for _ in 0..=EARLIER_CALLS {
            client.fence(&lock, FencingToken(7)).await.unwrap();
        }
        let counts = nodes.map(|node| node.requests("/v1/fence?lock=a&token=7").len());
        let asked = counts.iter().filter(|count| **count > 0).count();
        assert_eq!(asked, asked_nodes, "after answers in {answer_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn superseded_and_unknown_tokens_are_answers() {
    for (status, verdict) in [(409, "superseded"), (404, "unknown"), (200, "current")] {
        let server = FakeServer::start(move |request| {
            assert_eq!(request.path, "/v1/fence?lock=a+b%26c&token=7");
            let body = json!({"verdict": verdict, "lock": "a b&c", "token": 7, "position": "1.0"});
            Reaction::Answer(status, body)
        });
        let (client, lock) = (client(&[&server]), "a b&c".parse().unwrap());
        let answer = client.fence(&lock, FencingToken(7)).await.unwrap();
        assert_eq!(answer.verdict, FenceVerdict::from(verdict));
    }
}

#[tokio::test(start_paused = true)]
async fn acquire_takes_several_locks_at_once() {
    let server = FakeServer::start(|request| match request.path.as_str() {
        "/v1/acquire" => {
            let expected = json!([
                {"name": "a", "mode": "shared"},
                {"name": "b"},
                {"name": "c", "mode": "permits", "permits": 2, "limit": 5},
            ]);
            assert_eq!(request.body["locks"], expected);
            assert_eq!(request.body["lock_delay_ms"], 700);
            let Reaction::Answer(status, mut body) = granted(request, true) else {
                panic!("not an answer")
            };
            body["locks"] = json!([
                {"lock": "c", "mode": "permits", "token": 3},
                {"lock": "a", "mode": "shared", "token": 1},
                {"lock": "b", "mode": "exclusive", "token": 2},
            ]);
            Reaction::Answer(status, body)
        }
        "/v1/release" => {
            assert_eq!(request.body["tokens"], json!([1, 2, 3]));
            let tokens = [1, 2, 3].map(|token| json!({"token": token, "was_held": true}));
            Reaction::Answer(
                200,
                json!({"was_held": true, "tokens": tokens, "position": "10.0"}),
            )
        }
        other => panic!("nobody should ask for {other}"),
    });
    let request = client(&[&server])
        .lock("a")
        .shared()
        .and("b")
        .and("c")
        .permits(2, 5)
        .lock_delay(Duration::from_millis(700));
    let guard = request.acquire().await.unwrap();
    assert_eq!(guard.token(), Ok(FencingToken(1)));
    let b = "b".parse().unwrap();
    assert_eq!(guard.token_of(&b), Ok(Some(FencingToken(2))));
    guard.release().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn client_avoids_endpoints_that_never_serve() {
    let bad = server(|_, _| problem("no_leader"));
    let good = server(|_, request| granted(request, true));
    let client = client(&[&bad, &good]);
    for _ in 0..30 {
        take(&client).await.unwrap().release().await.unwrap();
    }
    let asked = bad.requests("/v1/acquire").len();
    assert!(asked <= 1, "asked {asked} times, but the other one serves");
}

#[tokio::test]
async fn bearer_token_is_sent_and_not_shown() {
    let server = server(|_, request| granted(request, true));
    let builder = http_builder(&[&server.endpoint]).bearer_token("sesame-7");
    assert!(!format!("{builder:?}").contains("sesame"));
    let client = builder.build().unwrap();
    assert!(!format!("{client:?}").contains("sesame"));
    take(&client).await.unwrap().release().await.unwrap();
    for path in ["/v1/acquire", "/v1/release"] {
        let request = &server.requests(path)[0];
        assert_eq!(request.authorization.as_deref(), Some("Bearer sesame-7"));
    }
}

#[tokio::test]
async fn rejected_request_is_not_repeated_while_the_token_file_is_unchanged() {
    let server = server(|_, _| problem("unauthenticated"));
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "old\n").unwrap();
    let builder = http_builder(&[&server.endpoint]).bearer_token_file(file.path());
    let error = take(&builder.build().unwrap()).await.unwrap_err();
    assert_eq!(error.code(), Some(&ErrorCode::Unauthenticated));
    assert_eq!(server.requests("/v1/acquire").len(), 1);
}

#[tokio::test]
async fn acquire_survives_a_new_access_token() {
    let rejected_later: Answer = |_| {
        let rejection = Box::new(problem("unauthenticated"));
        Reaction::Later(Duration::from_millis(400), rejection)
    };
    for first_answer in [queued as Answer, rejected_later] {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("token");
        std::fs::write(&file, "old").unwrap();
        let new_file = file.clone();
        let server = server(move |n, request| {
            match (n, request.authorization.as_deref()) {
                (_, Some("Bearer new")) => return granted(request, false),
                (0, _) => return first_answer(request),
                // The node knows the new access token before the client's file has it.
                (4, _) => std::fs::write(&new_file, "new").unwrap(),
                _ => {}
            }
            problem("unauthenticated")
        });
        let builder = http_builder(&[&server.endpoint]);
        let client = builder.bearer_token_file(&file).build().unwrap();
        let wait = Duration::from_secs(60);
        let guard = client.lock("a").wait(wait).acquire().await.unwrap();
        assert!(guard.is_held());
        let requests = server.requests("/v1/acquire");
        assert_eq!(requests.len(), 6);
        assert!(same_ids(&requests), "it lost its place");
        guard.release().await.unwrap();
    }
}
