//! Tests the Rust client with a real cluster. `lock-service/client/tests` has the tests with late answers, lost answers
//! and refusals.

use std::time::Duration;

use lock_api::ErrorCode;
use lock_client::Client;
use tests::{Cluster, PATIENCE, holder};

#[tokio::test]
async fn acquire_takes_no_lock_from_another_guard() {
    let cluster = Cluster::pooled().await;
    let client = Client::connect(cluster.endpoints()).await.unwrap();
    // Enough time for a second request to reach the queue, so that a wrong grant would be seen.
    let moment = Duration::from_millis(300);

    let request = client.lock("job").wait(PATIENCE);
    let guard = request.clone().acquire().await.unwrap();
    let given_up = tokio::time::timeout(moment, request.acquire()).await;
    assert!(given_up.is_err(), "granted twice");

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
    let given_up = tokio::time::timeout(moment, candidate.campaign()).await;
    assert!(given_up.is_err(), "two leaders");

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
