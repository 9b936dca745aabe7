//! Finds out whether this node and the other members are alive but useless, and says so in the log, in the metrics and
//! in the node's [`Health`].
//!
//! - `peers` asks the other members for their health. It also measures the links to them.
//! - `checks` watches this node's disk and its progress. On the leader, it also watches the progress of the members.
//! - `step_down` makes a sick leader give up its term, if the other voters can do without it.
//!
//! None of this waits for the disk or for openraft's main loop, because these may be what hangs.

mod checks;
mod peers;
mod stall;
mod step_down;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use self::checks::Checks;
use self::step_down::StepDown;
use crate::config::Config;
use crate::network::{PeerLinks, Silence};
use crate::status::{Health, MetricsReceiver, NodeProgress};
use crate::storage::log::Backlog;
use crate::storage::unfinished_writes::UnfinishedWrites;
use crate::types::NodeId;

/// Without progress for this long, work has stalled. This is longer than the time after which a connection that hangs
/// is replaced, and short enough that a new leader is elected before most clients give up.
const MIN_STALL: Duration = Duration::from_secs(3);

pub(crate) struct HealthWatch {
    metrics: MetricsReceiver,
    links: Arc<PeerLinks>,
    log: Arc<Backlog>,
    snapshot_writes: UnfinishedWrites,
    election_timeout: (Duration, Duration),
    findings: Mutex<Findings>,
}

#[derive(Clone, Default)]
struct Findings {
    health: Health,
    /// The reports of the other members that have answered the last question.
    reports: BTreeMap<NodeId, NodeProgress>,
    /// On the leader: the members whose link drops large packets.
    small_links: BTreeSet<NodeId>,
}

impl HealthWatch {
    pub fn new(
        config: &Config,
        metrics: MetricsReceiver,
        links: Arc<PeerLinks>,
        log: Arc<Backlog>,
        snapshot_writes: UnfinishedWrites,
    ) -> Self {
        Self {
            metrics,
            links,
            log,
            snapshot_writes,
            election_timeout: config.election_timeout,
            findings: Mutex::default(),
        }
    }

    /// The result of the last check.
    pub fn health(&self) -> Health {
        self.findings.lock().health.clone()
    }

    /// See [`Health::can_serve`].
    pub fn can_serve(&self) -> bool {
        self.findings.lock().health.can_serve()
    }

    /// Runs for the life of the node. `hears_leader` says whether a leader has just sent something to this node.
    pub async fn run(self: Arc<Self>, silence: Silence, hears_leader: impl Fn() -> bool) {
        let (_, longest_election_timeout) = self.election_timeout;
        let stall = MIN_STALL.max(2 * longest_election_timeout);
        let step_down = StepDown::new(silence, longest_election_timeout);
        let checks = Checks::new(&self, stall, step_down);
        tokio::join!(
            checks.run(hears_leader),
            self.ask_peers(),
            self.send_large_requests()
        );
    }
}
