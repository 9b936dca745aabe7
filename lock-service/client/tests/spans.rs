//! Tests the spans of waits and holds. It is a program of its own, because it sets the global subscriber.

#![cfg(test)]

use lock_client::testing::FakeCluster;
use tracing_subscriber::fmt::format::FmtSpan;

#[tokio::test]
async fn acquire_has_a_span_for_the_wait_and_for_the_hold() {
    let log = tempfile::NamedTempFile::new().unwrap();
    tracing_subscriber::fmt()
        .with_ansi(false)
        .with_span_events(FmtSpan::CLOSE)
        .with_writer(log.reopen().unwrap())
        .init();
    let cluster = FakeCluster::new();
    let guard = cluster.client().lock("a").acquire().await.unwrap();
    cluster.lose("a").await;

    let log = std::fs::read_to_string(&log).unwrap();
    let token = guard.token_unchecked();
    for (name, outcome) in [("wait", "acquired"), ("hold", "lost")] {
        let span = format!(
            r#"palisade.{name}{{palisade.locks="a" palisade.outcome="{outcome}" palisade.fencing_token={token}"#
        );
        assert!(log.contains(&span), "{span} in {log}");
    }
}
