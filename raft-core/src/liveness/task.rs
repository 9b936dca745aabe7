//! Gathers the facts for the rules of liveness, and does what they decide.
//!
//! The task never waits for the disk or for openraft's main loop, because these may be what hangs. Actions that do wait
//! run beside it, one of each kind at a time.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use openraft::raft::TransferLeaderRequest;
use raft_core_shared::host_names::HostNames;
use rand::RngExt;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::health::HealthWatch;
use super::leader_probe::{Probe, probe};
use super::rules::{Action, Facts, Follower, Leader, Quorum, Role};
use super::{Liveness, quorum};
use crate::consensus::apply::Applier;
use crate::membership::majority_of;
use crate::network::Silence;
use crate::simulated_host::random;
use crate::status::ranking::Standing;
use crate::status::{ClusterView, Metrics};
use crate::types::{NodeId, TypeConfig};

/// What the task tells the library's user.
#[derive(Clone, Default)]
pub(crate) struct News {
    pub leader_losses: watch::Sender<()>,
    pub lost_members: watch::Sender<BTreeSet<NodeId>>,
    pub is_unavailable: watch::Sender<bool>,
}

pub(crate) struct LivenessTask {
    pub raft: Raft<TypeConfig, Applier>,
    pub liveness: Arc<Liveness>,
    pub health: Arc<HealthWatch>,
    pub view: Box<dyn Fn() -> ClusterView + Send + Sync>,
    /// Whether this node was removed, or has found a second cluster.
    pub is_removed: Box<dyn Fn() -> bool + Send + Sync>,
    pub names: Arc<HostNames>,
    pub silence: Silence,
    pub leading_term: watch::Sender<Option<u64>>,
    pub news: News,
}

impl Drop for LivenessTask {
    fn drop(&mut self) {
        publish(&self.leading_term, None);
        publish(&self.news.lost_members, BTreeSet::new());
        self.news.leader_losses.send_replace(());
    }
}

fn publish<T: PartialEq>(sender: &watch::Sender<T>, value: T) {
    // Sending waits for receivers that borrow the value, so do it only for a change.
    if *sender.borrow() != value {
        sender.send_replace(value);
    }
}

impl LivenessTask {
    /// Runs until openraft has stopped.
    pub async fn run(self) {
        let (mut roles, metrics) = (self.raft.server_metrics(), self.raft.metrics());
        let (mut running, mut begun) = (FuturesUnordered::new(), Vec::new());
        let mut patience = self.random_patience();
        loop {
            drop(roles.borrow_and_update());
            let metrics = metrics.borrow_watched().clone();
            let facts = self.gather_facts(&metrics, patience);
            let (decision, heard_at) = {
                let mut rules = self.liveness.rules.lock();
                (rules.decide(&facts), rules.heard_at())
            };
            publish(&self.leading_term, decision.leading_term);
            publish(&self.news.lost_members, decision.lost_members);
            publish(&self.news.is_unavailable, decision.is_unavailable);
            for action in decision.actions {
                if action == Action::RunForElection {
                    patience = self.random_patience();
                }
                if !begun.contains(&action) {
                    begun.push(action);
                    running.push(self.act(action, metrics.current_term, heard_at));
                }
            }
            tokio::select! {
                biased;
                Some(done) = running.next() => match done {
                    Ok(done) => begun.retain(|action| *action != done),
                    Err(_) => return,
                },
                changed = roles.changed() => if changed.is_err() {
                    return;
                },
                () = self.liveness.has_news.notified() => {}
                () = sleep_until(decision.next_at) => {}
            }
        }
    }

    fn random_patience(&self) -> Duration {
        let (shortest, longest) = self.liveness.timing.get().election_timeout;
        random(|source| source.random_range(shortest..=longest))
    }

    fn gather_facts(&self, metrics: &Metrics, patience: Duration) -> Facts {
        Facts {
            role: match quorum(metrics) {
                Some(quorum) => Role::Leader(self.facts_of_leader(metrics, quorum)),
                None => Role::Follower(facts_of_follower(metrics, &(self.view)(), patience)),
            },
            can_serve: self.health.can_serve(),
            timing: self.liveness.timing.get(),
            now: Instant::now(),
        }
    }

    fn facts_of_leader(&self, metrics: &Metrics, quorum: Quorum) -> Leader {
        let view = (self.view)();
        let (status, applied) = (&view.status, metrics.last_applied);
        let members = |heard: bool| -> BTreeSet<NodeId> {
            let found = status.members.iter().filter(|it| it.heard == Some(heard));
            found.map(|member| member.node).collect()
        };
        let heard = members(true);
        let is_other_voter =
            |node: &NodeId| *node != status.node && status.membership.is_voter(*node);
        Leader {
            quorum,
            // openraft keeps running on a node that has found a second cluster.
            is_ready: applied.is_some_and(|applied| applied.leader_id.term == quorum.term)
                && !(self.is_removed)(),
            silent_members: members(false),
            hears_majority: status.membership.spare_voters(&heard).is_some(),
            hears_another_voter: heard.iter().any(is_other_voter),
            step_down_reason: view.step_down_reason(),
        }
    }

    /// Does `action`, and returns it. `term` and `heard_at` are those at the time of the decision.
    async fn act(
        &self,
        action: Action,
        term: u64,
        heard_at: Instant,
    ) -> Result<Action, Fatal<TypeConfig>> {
        match action {
            Action::SendHeartbeats => self.raft.trigger().heartbeat().await?,
            Action::ProbeLeader => self.probe_leader(heard_at).await,
            Action::RunForElection => self.run_for_election(term, heard_at).await?,
            Action::StepDown {
                term,
                silence,
                sickness,
            } => {
                if let Some(sickness) = sickness {
                    tracing::warn!(
                        term,
                        "this node steps down as leader, because it {sickness}"
                    );
                }
                self.silence.begin(term, silence);
            }
            Action::ReportLeaderLost => self.news.leader_losses.send_replace(()),
        }
        Ok(action)
    }

    /// Finds out whether the leader's process has ended, or its machine is silent.
    async fn probe_leader(&self, heard_at: Instant) {
        let find_leader = || {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let leader = metrics.current_leader.filter(|it| *it != metrics.id)?;
            let member = metrics.membership_config.membership().get_node(&leader)?;
            Some((leader, member.peer_address.clone()))
        };
        let Some((leader, address)) = find_leader() else {
            return;
        };
        let answer = probe(
            &self.names,
            &address,
            self.liveness.timing.get().probe_timeout,
        )
        .await;
        let is_same_leader = find_leader().is_some_and(|(now, _)| now == leader);
        let mut rules = self.liveness.rules.lock();
        let is_gone = match answer {
            Probe::Listener | Probe::Unknown => false,
            Probe::NoListener => true,
            // Perhaps only the probe was lost. Then the leader has sent something in the meantime.
            Probe::Silence => rules.heard_at() == heard_at,
        };
        if is_gone && is_same_leader {
            tracing::info!(%leader, "the leader's process or machine is gone; this node no longer waits for it");
            rules.record_leader_gone(Instant::now());
        }
    }

    /// Asks for pre-votes, unless a term has begun or a leader has spoken since the decision.
    async fn run_for_election(
        &self,
        term: u64,
        heard_at: Instant,
    ) -> Result<(), Fatal<TypeConfig>> {
        // The metrics are not updated while openraft stores a vote. This call waits for that.
        let vote = self.raft.with_raft_state(|state| *state.vote_ref()).await?;
        if vote.leader_id().term != term || self.liveness.rules.lock().heard_at() != heard_at {
            return Ok(());
        }
        let leader = vote.leader_id().voted_for;
        if vote.is_committed() && leader != *self.raft.node_id() {
            // Tell openraft that the old leader has given up. Otherwise it would wait for its own long timeout.
            let released = TransferLeaderRequest::new(vote, leader, None);
            if let Err(error) = self.raft.handle_transfer_leader(released).await? {
                tracing::debug!(%error, "another election has begun");
            }
        }
        self.raft.trigger().elect(true).await
    }
}

fn facts_of_follower(metrics: &Metrics, view: &ClusterView, patience: Duration) -> Follower {
    let me = metrics.id;
    let voters = || metrics.membership_config.membership().voter_ids();
    let followers = voters().filter(|it| *it == me || Some(*it) != metrics.current_leader);
    let followers = view.rank(followers);
    let is_distant = |(standing, _): &&(Standing, NodeId)| *standing == Standing::Distant;
    let near = followers.len() - followers.iter().filter(is_distant).count();
    // A voter whose removal is not committed may be the only one with the longest log.
    let mut committed = metrics.committed_membership_config.membership().voter_ids();
    let turn = followers.iter().position(|(_, voter)| *voter == me);
    let turn = turn.or_else(|| committed.any(|voter| voter == me).then(|| voters().count()));
    let is_only_voter = voters().eq([me]);
    // The only voter has nobody to wait for when it starts.
    let is_open =
        metrics.current_leader.is_none() && (!is_only_voter || metrics.state.is_candidate());
    Follower {
        turn: turn.map(|turn| turn as u32),
        is_only_voter,
        is_distant: view.standing(me) == Standing::Distant,
        is_outranked: view.is_outranked(me),
        needs_distant_voter: near < followers.len() && near < majority_of(voters().count()),
        open_election: is_open.then_some(metrics.current_term),
        patience,
    }
}
