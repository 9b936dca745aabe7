//! Tells the lock table to skip requests whose clients waited on a lost node: a node that no longer answers the leader.
//! Only the lost node knows whether these clients still wait.
//!
//! The lock table does not record on which node a client waits. So the leader reports all attempts except its own. The
//! nodes that still run then propose their requests again, and these requests keep their places in the queues.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lock_model::{Attempt, AttemptState};
use raft_core::NodeId;
use tokio::time::sleep;

use super::Service;
use super::attempts::ATTEMPTS_PER_COMMAND;

/// A member is silent when the leader has not heard from it for a second. After this further time, the member is lost.
const LOST_AFTER: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The pause between two reports. Other nodes propose their requests again after each report, and the pause leaves room
/// for other proposals.
const REPORT_PAUSE: Duration = Duration::from_millis(100);

struct SilentMember {
    since: Instant,
    is_reported: bool,
}

impl Service {
    /// Reports the attempts on lost members while this node leads. Never returns.
    pub async fn report_lost_nodes(self: Arc<Self>) {
        let mut silent: BTreeMap<NodeId, SilentMember> = BTreeMap::new();
        loop {
            sleep(CHECK_INTERVAL).await;
            // Only the leader knows which members are silent. On other nodes, this list is empty.
            let members = self.node.status().members.into_iter();
            let unheard = members.filter(|member| member.heard == Some(false));
            let unheard: Vec<NodeId> = unheard.map(|member| member.node).collect();
            silent.retain(|member, _| unheard.contains(member));
            for member in unheard {
                silent.entry(member).or_insert_with(|| SilentMember {
                    since: Instant::now(),
                    is_reported: false,
                });
            }
            let mut has_lost_member = false;
            for member in silent.values_mut() {
                if !member.is_reported && member.since.elapsed() >= LOST_AFTER {
                    member.is_reported = true;
                    has_lost_member = true;
                }
            }
            if has_lost_member {
                self.report_attempts_on_other_nodes().await;
            }
        }
    }

    async fn report_attempts_on_other_nodes(&self) {
        let table = self.table();
        let is_elsewhere = |it: &Attempt| !self.waiters.contains(it.lease, it.request);
        let attempts: Vec<Attempt> = table.waiting_attempts().filter(is_elsewhere).collect();
        drop(table);
        for attempts in attempts.chunks(ATTEMPTS_PER_COMMAND) {
            self.report_attempts(attempts, AttemptState::Lost).await;
            sleep(REPORT_PAUSE).await;
        }
    }
}
