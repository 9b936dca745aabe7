//! Takes over from openraft's timer: a task sends the leader's heartbeats, and `elections` begins the elections.
//!
//! openraft logs a reply that takes longer than its heartbeat interval as a failure, so it gets the longest interval that
//! it accepts. A follower gets its next heartbeat after it has answered, or after its connection was given up.

use std::time::Duration;

use openraft::Raft;
use tokio::time::sleep;

use crate::consensus::apply::Applier;
use crate::timing::Timing;
use crate::types::TypeConfig;

/// Lets openraft wait for the slowest cluster that `timing` allows.
pub(crate) fn turn_off_timer(config: &mut openraft::Config, timing: Timing) {
    let (shortest, longest) = timing.longest_election_timeout();
    config.election_timeout_min = shortest.as_millis() as u64;
    config.election_timeout_max = longest.as_millis() as u64;
    config.heartbeat_interval = config.election_timeout_min - 1;
    // With these timeouts, openraft would silence a leader without a quorum for far too long. `step_down` does that.
    config.quorum_loss_probe_interval = None;
    (config.enable_tick, config.enable_elect) = (false, false);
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
