//! Sends the leader's heartbeats, so that their replies may take longer than their interval.
//!
//! openraft 0.10.0-alpha.37 drops a reply that takes longer than its heartbeat interval. An idle leader with distant
//! followers would then lose its quorum. So openraft gets the longest interval that it accepts, and a task triggers the
//! heartbeats in between. A follower gets its next heartbeat after it has answered, or after openraft's interval.

use std::time::Duration;

use openraft::Raft;
use tokio::time::sleep;

use crate::consensus::apply::Applier;
use crate::types::TypeConfig;

/// Lets openraft wait as long for the reply to a heartbeat as for the reply to a request for a vote.
pub(crate) fn allow_slow_replies(config: &mut openraft::Config) {
    config.heartbeat_interval = config.election_timeout_min.saturating_sub(1);
}

/// Runs until openraft has stopped.
pub(crate) async fn send_heartbeats(raft: Raft<TypeConfig, Applier>, interval: Duration) {
    loop {
        sleep(interval).await;
        if raft.is_leader() && raft.trigger().heartbeat().await.is_err() {
            return;
        }
    }
}
