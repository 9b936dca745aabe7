//! Written against 128c5c1.

mod common;

use std::time::Duration;

use common::{Outcome, Sum, deadline, retry, settings, start};
use raft_core::{
    Config, PeerSecurity, Start, StartError, SyncPolicy, VoteRecord, back_up_directory, check_start,
};

#[tokio::main]
async fn main() -> Outcome {
    let folder = tempfile::tempdir()?;
    common::run(folder.path()).await?;

    let stopped = folder.path().join("a");
    let (info, seen) =
        retry(async || back_up_directory(&stopped, Sum(0), std::io::sink(), 9)).await?;
    let VoteRecord { term, node } = seen.vote.ok_or("no vote")?;
    assert_eq!((info.term, info.node, info.taken_unix_ms), (term, node, 9));

    let (given, listener) = settings(folder.path(), "new", Start::Existing).await?;
    assert!(matches!(
        check_start(&given),
        Err(StartError::Configuration(_))
    ));
    let config = Config {
        data_directory: given.data_directory,
        member: given.member,
        start: Start::Alone,
        bootstrap_until: None,
        heartbeat_interval: Duration::from_millis(50),
        election_timeout: given.election_timeout,
        snapshot_after_entries: 50_000,
        snapshot_after_bytes: 256 << 20,
        keep_entries: 10_000,
        free_space_floor_bytes: 0,
        sync: SyncPolicy::Always,
        max_in_flight_proposals: 4096,
        max_in_flight_bytes: 16 << 20,
        security: PeerSecurity::Plaintext,
        stay_learner: false,
        tracer: None,
    };
    assert_eq!(check_start(&config)?, None::<String>);
    let node = start((config, listener)).await?;
    node.propose(&vec![1], deadline()).await?;
    assert!(node.has_leader() && node.status().progress.cannot_connect_to.is_empty());
    Ok(node.stop().await?)
}
