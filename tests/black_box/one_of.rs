//! Tests requests for one of several locks, over HTTP and with `palisade lock`. The model's tests cover their rules, and
//! the recipe for worker pools runs them under faults.

use lock_api::path;
use serde_json::json;
use tests::{Acquire, Cluster, SendAcquire, new_secret, queue, until};

pub fn ids(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("id/{number}")).collect()
}

#[tokio::test]
async fn one_of_waits_for_any_of_1024_locks() {
    let cluster = Cluster::pooled().await;
    let [one, two, three] = cluster.each();
    let names = ids(1_024);
    for half in names[..1_023].chunks(512) {
        let locks: Vec<_> = half.iter().map(|name| json!({"name": name})).collect();
        let body = json!({"locks": locks, "ttl_ms": 600_000});
        one.post(path::ACQUIRE, &body).await.expect(200);
    }
    let last = Acquire::new("id/1023").ttl_ms(600_000).granted(&one).await;
    let refused = one.post(path::ACQUIRE, &json!({"one_of": names})).await;
    let problem = refused.expect_problem(409, "lock_held");
    assert!(
        problem["detail"]
            .to_string()
            .contains("none of the 1024 locks is free"),
        "{problem}"
    );

    let mut events = one.watch("prefix=id/", None).await.unwrap();
    let body = json!({"one_of": names, "lease": new_secret(), "request_id": "r", "wait_ms": 600_000, "ttl_ms": 600_000});
    let release = async {
        until("it waits", async || {
            !queue(&three.lock("id/1023").await).is_empty()
        })
        .await;
        last.release(&three).await.expect(200);
    };
    let (granted, ()) = tokio::join!(two.post(path::ACQUIRE, &body), release);
    let granted = granted.expect(200);
    assert_eq!(granted["lock"], "id/1023");
    assert_eq!(
        granted["locks"],
        json!([{"lock": "id/1023", "mode": "exclusive", "token": granted["token"]}])
    );
    let repeated = three.post(path::ACQUIRE, &body).await.expect(200);
    assert_eq!(repeated["locks"], granted["locks"]);
    assert!(queue(&three.lock("id/7").await).is_empty());

    let seen = events.take(4).await;
    let seen: Vec<_> = seen
        .iter()
        .map(|event| (event.name.as_str(), event.data["lock"].as_str().unwrap()))
        .collect();
    assert_eq!(
        seen,
        [
            ("queued", "id/0"),
            ("released", "id/1023"),
            ("granted", "id/1023"),
            ("wait_ended", "id/0")
        ]
    );
}

#[tokio::test]
async fn lock_one_of_tells_the_command_its_lock() {
    let cluster = Cluster::pooled().await;
    let http = cluster.http(0);
    Acquire::new("gpu/0").ttl_ms(600_000).granted(&http).await;
    // " gpu/1" would be another lock than "gpu/1".
    let mut spaced = cluster.palisade("lock --one-of");
    spaced.args(["gpu/0, gpu/1", "--", "printenv", "PALISADE_LOCK"]);
    assert_eq!(tests::run_to_end(&mut spaced, 0).await.0, "gpu/1\n");

    Acquire::new("gpu/2").ttl_ms(600_000).granted(&http).await;
    for (options, status, words) in [
        (
            "--try --one-of gpu/0,gpu/2",
            75,
            "none of the 2 locks is free",
        ),
        ("--one-of a,a", 2, "names a twice"),
        ("--one-of a,,b", 2, "empty text"),
        ("a --one-of b", 2, "cannot be used with"),
        ("--one-of a,b --shared", 2, "cannot be used with"),
    ] {
        let (_, said) = cluster
            .run_palisade(&format!("lock {options} -- true"), status)
            .await;
        assert!(said.contains(words), "{options}: {said}");
    }
}
