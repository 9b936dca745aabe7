//! Collects what the members of the cluster report about themselves. One task polls the members, so that
//! `GET /v1/cluster` can answer without asking them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use parking_lot::Mutex;
use raft_core::{Health, Node, NodeId, NodeProgress, Status};
use tokio::time::sleep;

use crate::replica::machine::LockMachine;

/// The pause after all members were polled.
const INTERVAL: Duration = Duration::from_millis(250);
/// A member that does not answer within this time is unreachable.
pub const ANSWER_TIMEOUT: Duration = Duration::from_millis(700);

#[derive(Clone, Debug)]
pub struct Report {
    pub progress: NodeProgress,
    pub at: Instant,
}

/// Returns the health that the leader has reported. Without such a report, nothing is known against any member.
pub fn leaders_health(status: &Status, reports: &BTreeMap<NodeId, Report>) -> Health {
    let report = status.progress.leader.and_then(|node| reports.get(&node));
    report.map_or_else(Health::default, |report| report.progress.health.clone())
}

/// The last reports of the members that answer.
#[derive(Clone, Debug, Default)]
pub struct MemberReports(Arc<Mutex<BTreeMap<NodeId, Report>>>);

impl MemberReports {
    /// Returns the reports of the members that answered the last poll.
    pub fn all(&self) -> BTreeMap<NodeId, Report> {
        self.0.lock().clone()
    }

    /// Asks the members until the future is dropped.
    pub async fn run(self, node: Arc<Node<LockMachine>>) {
        loop {
            let members = node.status().members;
            let answers = join_all(members.iter().map(|member| self.ask(&node, member.node)));
            let answered = answers.await;
            self.0
                .lock()
                .retain(|member, _| answered.contains(&Some(*member)));
            sleep(INTERVAL).await;
        }
    }

    /// Asks one member and stores its report. Returns the member's id if it answered.
    async fn ask(&self, node: &Node<LockMachine>, member: NodeId) -> Option<NodeId> {
        let progress = node.progress_of(member, ANSWER_TIMEOUT).await?;
        let at = Instant::now();
        self.0.lock().insert(member, Report { progress, at });
        Some(member)
    }
}
