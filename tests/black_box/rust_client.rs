//! Tests the Rust client with a real cluster. `lock-service/client/tests` has the tests with late answers, lost answers
//! and refusals.

use lock_api::{ErrorCode, LeaseSecret};
use lock_client::Client;
use tests::{Cluster, PATIENCE, holder, queue, until};

use crate::tokens::{ADMIN, admin, start_with_administrator};

/// Drops `request` when it waits in the queue of `lock`. It must not end before that.
async fn give_up_in_the_queue(cluster: &Cluster, lock: &str, request: impl Future) {
    let waits = async || !queue(&cluster.http(0).lock(lock).await).is_empty();
    tokio::select! {
        _ = request => panic!("the second request for {lock} has not waited"),
        () = until("the second request waits", waits) => {}
    }
}

#[tokio::test]
async fn acquire_takes_no_lock_from_another_guard() {
    let cluster = Cluster::pooled().await;
    let client = Client::builder()
        .endpoints(cluster.endpoints())
        .request_timeout(PATIENCE)
        .build()
        .unwrap();

    let request = client.lock("job").wait(PATIENCE);
    let guard = request.clone().acquire().await.unwrap();
    give_up_in_the_queue(&cluster, "job", request.acquire()).await;

    let session = client.session().open().await.unwrap();
    let of_session = session.lock("orders").acquire().await.unwrap();
    for request in [
        session.lock("orders"),
        session.lock("free").and("orders").wait(PATIENCE),
    ] {
        let refused = request.acquire().await.unwrap_err();
        assert_eq!(refused.code(), Some(&ErrorCode::AlreadyHeld));
    }
    // The guard keeps the session's lease alive after the session is dropped.
    drop(session);

    let candidate = client
        .election("leader".parse().unwrap())
        .candidate("one".parse().unwrap());
    let leadership = candidate.campaign().await.unwrap();
    give_up_in_the_queue(&cluster, "leader", candidate.campaign()).await;

    assert!(client.settle(PATIENCE).await);
    for (lock, guard) in [
        ("job", &guard),
        ("orders", &of_session),
        ("leader", leadership.guard()),
    ] {
        let view = cluster.http(0).lock(lock).await;
        assert_eq!(holder(&view)["token"], guard.token().unwrap().0, "{view}");
    }
}

#[tokio::test]
async fn debug_output_has_no_access_token_and_no_lease_secret() {
    let cluster = start_with_administrator(1).await;
    let builder = Client::builder()
        .endpoints(cluster.endpoints())
        .request_timeout(PATIENCE)
        .bearer_token(ADMIN);
    let configuration = format!("{builder:?}");
    let client = builder.build().unwrap();
    let session = client.session().open().await.unwrap();
    let request = session.lock("job");
    let guard = request.clone().acquire().await.unwrap();
    let error = request.clone().acquire().await.unwrap_err();
    let printed =
        format!("{configuration} {client:?} {session:?} {request:?} {guard:?} {error:?} {error}");
    assert!(!printed.contains(ADMIN), "{printed}");
    let lease_id = holder(&admin(&cluster, 0).lock("job").await)["lease_id"].clone();
    let words = printed.split(|it: char| !it.is_ascii_hexdigit());
    let mut secrets = words.filter_map(|word| word.parse::<LeaseSecret>().ok());
    assert!(
        secrets.all(|it| lease_id != it.id().to_string()),
        "{printed}"
    );
}
