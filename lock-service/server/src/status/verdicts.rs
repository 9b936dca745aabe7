//! Gets the one verdict on the cluster. The leader makes it, and the other nodes ask the leader for it. A node that is
//! cut off from the leader asks through another member. Only if no leader answers does a node assess by itself.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::anyhow;
use lock_api::{ClusterResponse, NodeId};
use raft_core::{ClusterView, RaftNode};
use tokio::time::{sleep, timeout};

use super::commit_check::{Checked, CommitCheck};
use super::description::describe_cluster;
use super::facts;
use super::member_facts::Members;
use super::node_details::NodeDetails;
use super::questions::{Asking, Question};
use crate::auth::Auth;
use crate::http::problem::Failure;
use crate::service::Service;

/// If the leader's test takes longer than this, a follower begins its own, in case the leader never answers.
const HEAD_START: Duration = Duration::from_millis(200);
/// A follower whose own test has ended gives the leader this long. Slow machines get longer.
const LEADER_PATIENCE: Duration = Duration::from_millis(1_500);

pub struct Verdicts {
    pub members: Members,
    commit_check: CommitCheck,
}

impl Verdicts {
    pub fn new(auth: Arc<Auth>, details: Arc<NodeDetails>) -> Self {
        Self {
            members: Members::new(auth, details),
            commit_check: CommitCheck::default(),
        }
    }

    /// Returns the members and their progress as this node knows them, with the leader's verdict if that comes within
    /// `limit`.
    pub async fn describe(
        &self,
        service: &Service,
        limit: Duration,
    ) -> Result<ClusterResponse, Failure> {
        let leaders = ask_leader(service.node(), Asking::WITHOUT_TEST, limit).await;
        let mut own = self.describe_alone(service).await?;
        if let Some(leaders) = leaders {
            adopt_verdict(&mut own, leaders);
        }
        Ok(own)
    }

    /// Lets the leader test that the cluster commits, and returns all that the leader has seen.
    pub async fn check(
        &self,
        service: &Service,
        deadline: Instant,
    ) -> Result<ClusterResponse, Failure> {
        let (node, time_left) = (
            service.node(),
            deadline.saturating_duration_since(Instant::now()),
        );
        let mut asked = Box::pin(ask_leader(node, Asking::WITH_TEST, time_left));
        let mut own = Box::pin(self.check_alone(service, deadline));
        let delayed = async {
            sleep(HEAD_START.min(time_left / 8)).await;
            own.as_mut().await
        };
        tokio::select! {
            biased;
            leaders = &mut asked => match leaders {
                Some(leaders) => Ok(leaders),
                None => own.await,
            },
            checked = delayed => {
                let leaders = timeout(node.time_limit_for_all(LEADER_PATIENCE), asked).await;
                leaders.ok().flatten().map_or(checked, Ok)
            }
        }
    }

    async fn describe_alone(&self, service: &Service) -> Result<ClusterResponse, Failure> {
        let view = service.node().view();
        self.assess(service, &Checked { index: None, view }, None)
            .await
    }

    async fn check_alone(
        &self,
        service: &Service,
        deadline: Instant,
    ) -> Result<ClusterResponse, Failure> {
        let asked = self.members.ask_others_until(service.node(), deadline);
        let (checked, ()) = tokio::join!(self.commit_check.run(service, deadline), asked);
        self.assess(service, &checked, Some(checked.index.is_some()))
            .await
    }

    async fn assess(
        &self,
        service: &Service,
        checked: &Checked,
        commits: Option<bool>,
    ) -> Result<ClusterResponse, Failure> {
        let members = self.members.gather_all(service).await;
        let facts = facts::gather(service, checked, members).await?;
        Ok(describe_cluster(service, checked, commits, &facts))
    }

    /// Asks the other members for their facts. Runs for the life of the node.
    pub async fn run(self: Arc<Self>, service: Arc<Service>) {
        self.members.keep_asking(service.node()).await;
    }

    /// Returns the leader's verdict to another member.
    pub(super) async fn answer(
        &self,
        service: &Service,
        asking: Asking,
        limit: Duration,
    ) -> anyhow::Result<Option<ClusterResponse>> {
        let node = service.node();
        Ok(if node.leader() == Some(node.id()) {
            let cluster = if asking.tests_commit {
                self.check_alone(service, Instant::now() + limit).await
            } else {
                self.describe_alone(service).await
            };
            Some(cluster.map_err(|failure| anyhow!(failure.0.detail))?)
        } else if asking.may_forward {
            let asking = Asking {
                may_forward: false,
                ..asking
            };
            ask_leader(node, asking, limit).await
        } else {
            None
        })
    }
}

/// Returns the leader's answer as if this node had given it. `None` on the leader, or if no leader answers in time.
async fn ask_leader(node: &RaftNode, asking: Asking, limit: Duration) -> Option<ClusterResponse> {
    let member = find_way_to_leader(&node.view())?;
    // The rest of the time is for the way back.
    let timeout_ms = u32::try_from((limit * 7 / 8).as_millis()).unwrap_or(u32::MAX);
    let answer: Option<ClusterResponse> = Question::Verdict { asking, timeout_ms }
        .ask(node, member, limit)
        .await?;
    let mut cluster = answer?;
    cluster.answered_by = NodeId(node.id().0);
    cluster.version = Some(env!("CARGO_PKG_VERSION").to_owned());
    for member in &mut cluster.members {
        // The API promises that only the leader shows these.
        (member.heard_by_leader, member.lag_entries) = (None, None);
    }
    Some(cluster)
}

/// Returns the leader of the newest term, or else another member that follows it. `None` on that leader.
fn find_way_to_leader(view: &ClusterView) -> Option<raft_core::NodeId> {
    let me = view.status.node;
    let ranked = view.reports.iter().filter_map(|(id, report)| {
        let leads = report.progress.leader? == *id;
        (leads || *id != me).then_some((report.progress.term, leads, *id))
    });
    ranked.max().map(|(_, _, id)| id).filter(|id| *id != me)
}

/// Takes the leader's verdict, and what it says of each member's health.
fn adopt_verdict(own: &mut ClusterResponse, leaders: ClusterResponse) {
    (own.verdict, own.may_fail) = (leaders.verdict, leaders.may_fail);
    for seen in leaders.members {
        match own.members.iter_mut().find(|it| it.node_id == seen.node_id) {
            Some(member)
                if member.reachable != seen.reachable && member.node_id != own.answered_by =>
            {
                *member = seen
            }
            Some(member) => {
                (member.reachable, member.sickness, member.diverged) =
                    (seen.reachable, seen.sickness, seen.diverged)
            }
            None => {}
        }
    }
}
