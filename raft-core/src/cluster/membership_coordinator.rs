//! Carries out membership changes and leadership transfers on the leader. Other nodes forward them to the leader.
//!
//! `membership_rules` decides whether a change is allowed. Only one change or transfer runs at a time. A change that
//! has begun continues even if its caller stops waiting.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::raft::{ChangeMembershipRequest, ClientWriteResponse};
use openraft::{Precondition, Raft};
use tokio::sync::{Mutex, OwnedMutexGuard, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use super::comparisons::Comparisons;
use super::membership_rules::LeaderView;
use crate::consensus::apply::Applier;
use crate::consensus::proposal_router::ProposalRouter;
use crate::error::ProposeError;
use crate::liveness::Liveness;
use crate::liveness::health::HealthWatch;
use crate::machine::AnyMachine;
use crate::membership::{
    CAUGHT_UP_ENTRIES, ForwardedRequest, MemberField, Membership, MembershipChange,
    MembershipError, MembershipReply, MembershipRequest, MembershipVersion,
};
use crate::network::{CallError, Dialer, Reply, Request};
use crate::status::{ClusterView, Metrics, Status, stored_index};
use crate::timing::Timing;
use crate::types::{LogId, NodeId, NodeIdentity, TypeConfig};

/// Pause before the next attempt to find the leader. It doubles with each attempt, up to the maximum.
const MIN_RETRY_PAUSE: Duration = Duration::from_millis(20);
const MAX_RETRY_PAUSE: Duration = Duration::from_millis(200);

pub(crate) struct MembershipCoordinator {
    pub raft: Raft<TypeConfig, Applier>,
    pub router: Arc<ProposalRouter>,
    pub dialer: Dialer,
    pub identity: NodeIdentity,
    pub machine: Arc<dyn AnyMachine>,
    pub health: Arc<HealthWatch>,
    /// Locked while the membership or the leader is being changed.
    pub changing: Arc<Mutex<()>>,
    /// Locked while a proposal of this node asks for a higher version of commands.
    pub refused_version: Mutex<Option<RefusedVersion>>,
    /// Locked while this node, as the leader, raises the version of commands.
    pub raising_version: Arc<Mutex<()>>,
    pub comparisons: Comparisons,
    pub liveness: Arc<Liveness>,
}

/// The leader's last refusal to raise the version for a proposal of this node.
pub(crate) struct RefusedVersion {
    pub version: u32,
    pub at: Instant,
    pub error: ProposeError,
}

impl MembershipCoordinator {
    pub fn status(&self) -> Status {
        let mut status = self.health.status();
        // The last check is too old for a caller that waits until an entry is stored.
        for member in &mut status.progress.health.members {
            member.stored_index = stored_index(&self.router.metrics.borrow_watched(), member.node);
        }
        status.progress.low_on_space = !self.router.admission.has_space();
        status.progress.cannot_connect_to = self.dialer.spares.cannot_connect_to();
        status
    }

    pub fn view(&self) -> ClusterView {
        self.health.view(self.status())
    }

    /// Like [`Self::view`], but asks all members first. Those that do not answer within `limit` are left out.
    pub async fn fresh_view(&self, limit: Duration) -> ClusterView {
        self.health.fresh_view(limit, || self.status()).await
    }

    pub fn timing(&self) -> Timing {
        self.dialer.timing.get()
    }

    pub fn leader(&self) -> Option<NodeId> {
        self.liveness.leader(&self.router.metrics.borrow_watched())
    }

    /// Whether this node leads with a quorum, or hears its leader.
    pub fn has_leader(&self) -> bool {
        self.liveness
            .has_leader(&self.router.metrics.borrow_watched())
    }

    pub fn committed_membership(&self) -> Membership {
        let metrics = self.router.metrics.borrow_watched();
        Membership::new(&metrics.committed_membership_config, true)
    }

    pub async fn request_change(
        self: &Arc<Self>,
        change: MembershipChange,
        expected: Option<MembershipVersion>,
        deadline: Instant,
    ) -> Result<Membership, MembershipError> {
        let what = MembershipRequest::Change { change, expected };
        self.send_to_leader(what, deadline).await?.membership()
    }

    /// Sends a request to the leader, which may be this node. Searches for the leader until the deadline.
    pub async fn send_to_leader(
        self: &Arc<Self>,
        what: MembershipRequest,
        deadline: Instant,
    ) -> Result<MembershipReply, MembershipError> {
        let mut pause = MIN_RETRY_PAUSE;
        let mut metrics = self.router.metrics.clone();
        for turn in 0.. {
            // Mark the metrics as seen, so that a change of leader during the attempt ends the pause below.
            metrics.borrow_and_update();
            match self.ask_a_member(&what, turn, deadline).await {
                MembershipReply::Refused(MembershipError::NoLeader) => {}
                MembershipReply::Refused(error) => return Err(error),
                done => return Ok(done),
            }
            if Instant::now() + pause >= deadline {
                break;
            }
            if let Ok(Err(_)) = timeout(pause, WatchReceiver::changed(&mut metrics)).await {
                // Raft has stopped on this node. Further attempts would not pause.
                break;
            }
            pause = (pause * 2).min(MAX_RETRY_PAUSE);
        }
        Err(MembershipError::NoLeader)
    }

    /// Asks one member. Turn 0 asks the known leader. Later turns ask the other members, which may know a newer leader.
    async fn ask_a_member(
        self: &Arc<Self>,
        what: &MembershipRequest,
        turn: usize,
        deadline: Instant,
    ) -> MembershipReply {
        if self.leading_term().is_ok() {
            return self.handle_on_this_node(what.clone(), deadline).await;
        }
        let status = self.status();
        let leader = status.progress.leader;
        let mut others = status.members;
        others.retain(|member| member.node != self.identity.node);
        others.sort_by_key(|member| Some(member.node) != leader);
        let Some(member) = others.get(turn % others.len().max(1)) else {
            return MembershipReply::Refused(MembershipError::NoLeader);
        };
        let address = &member.member.peer_address;
        self.call(Some(member.node), address, what.clone(), deadline, true)
            .await
    }

    /// Sends a request to the node at `address`, on a new connection. A shared connection would be replaced if the
    /// reply took long, and a membership change can take long.
    pub(super) async fn call(
        &self,
        to: Option<NodeId>,
        address: &str,
        what: MembershipRequest,
        deadline: Instant,
        may_forward: bool,
    ) -> MembershipReply {
        let limit = deadline.saturating_duration_since(Instant::now());
        let request = Request::Membership(ForwardedRequest {
            what,
            limit_ms: u64::try_from(limit.as_millis()).unwrap_or(u64::MAX),
            may_forward,
        });
        let called = self.dialer.call(address, to, &request, limit).await;
        MembershipReply::Refused(match called {
            Ok(Reply::MembershipReply(reply)) => return reply,
            Ok(Reply::Failed(why)) => MembershipError::Raft(why),
            Err(CallError::NotSent(error)) => {
                tracing::debug!(address, %error, "cannot ask a member to change the membership");
                MembershipError::NoLeader
            }
            Ok(_) | Err(CallError::Lost | CallError::TimedOut(_)) => MembershipError::Unknown,
        })
    }

    /// Handles a peer's request: carries it out as the leader, or forwards it once.
    pub async fn serve(self: &Arc<Self>, asked: ForwardedRequest) -> MembershipReply {
        let deadline = Instant::now() + Duration::from_millis(asked.limit_ms);
        if matches!(asked.what, MembershipRequest::Committed) || self.leading_term().is_ok() {
            return self.handle_on_this_node(asked.what, deadline).await;
        }
        let status = self.status();
        // The leader may have an older build, or other settings.
        if let MembershipRequest::Change { change, .. } = &asked.what
            && let Err(error) = self.check_admits(&status.membership, change)
        {
            return MembershipReply::Refused(error);
        }
        match status.leader() {
            Some(leader) if asked.may_forward && leader.node != self.identity.node => {
                let address = &leader.member.peer_address;
                self.call(Some(leader.node), address, asked.what, deadline, false)
                    .await
            }
            _ => MembershipReply::Refused(MembershipError::NoLeader),
        }
    }

    async fn handle_on_this_node(
        self: &Arc<Self>,
        what: MembershipRequest,
        deadline: Instant,
    ) -> MembershipReply {
        let done = match what {
            MembershipRequest::Change { change, expected } => self
                .change_as_leader(&change, expected, deadline)
                .await
                .map(MembershipReply::Membership),
            MembershipRequest::TransferLeadership { to } => self
                .transfer(to, deadline)
                .await
                .map(MembershipReply::Leader),
            MembershipRequest::RaiseCommandVersion { version } => self
                .raise_version_as_leader(version, deadline)
                .await
                .map(|()| MembershipReply::Membership(self.committed_membership())),
            MembershipRequest::Committed => {
                Ok(MembershipReply::Membership(self.committed_membership()))
            }
        };
        done.unwrap_or_else(MembershipReply::Refused)
    }

    /// Returns the current term if this node leads with a quorum, and has applied the first entry of this term.
    pub(super) fn leading_term(&self) -> Result<u64, MembershipError> {
        let metrics = self.router.metrics.borrow_watched();
        let term = metrics.current_term;
        let leads =
            metrics.state.is_leader() && self.liveness.leader(&metrics) == Some(self.identity.node);
        let applied = metrics.last_applied.map(|last| last.leader_id.term);
        if leads && applied == Some(term) {
            Ok(term)
        } else {
            Err(MembershipError::NoLeader)
        }
    }

    pub(super) fn lock_for_change(&self) -> Result<OwnedMutexGuard<()>, MembershipError> {
        let free = self.changing.clone().try_lock_owned();
        free.map_err(|_| MembershipError::InProgress)
    }

    async fn change_as_leader(
        self: &Arc<Self>,
        change: &MembershipChange,
        expected: Option<MembershipVersion>,
        deadline: Instant,
    ) -> Result<Membership, MembershipError> {
        let term = self.leading_term()?;
        let changing = self.lock_for_change()?;
        let mut group = LeaderView::new(&self.view());
        let based_on = group.membership.version;
        if let (Some(expected), Some(actual)) = (expected, based_on)
            && expected != actual
        {
            return Err(MembershipError::Changed { expected, actual });
        }
        self.check_admits(&group.membership, change)?;
        self.remove_unresponsive(&mut group, deadline).await;
        if let MembershipChange::Remove { node } | MembershipChange::Replace { old: node, .. } =
            change
            && group.membership.is_voter(*node)
        {
            // A change that is refused anyway needs no entry in the log.
            group.plan(change)?;
            self.remove_those_not_storing(&mut group, deadline).await?;
        }
        let Some(step) = group.plan(change)? else {
            return Ok(group.membership);
        };
        self.check_reachable(&group, change).await?;
        let mut preconditions = vec![Precondition::LastMembershipLogId {
            last_membership_log_id: based_on
                .map(|entry| LogId::new(entry.term.into(), entry.index)),
        }];
        if let MembershipChange::AddLearner { node, member } = change {
            self.check_new_member(*node, member).await?;
            // Another leader may have raised the version of commands meanwhile.
            preconditions.push(Precondition::CommittedLeaderId {
                committed_leader_id: term.into(),
            });
        }
        tracing::info!(?change, "changing the membership");
        // Removed voters leave the group instead of becoming learners.
        let request = ChangeMembershipRequest::new(step, false).with_preconditions(preconditions);
        let (done, outcome) = oneshot::channel();
        let coordinator = self.clone();
        tokio::spawn(async move {
            let changed = coordinator
                .raft
                .change_membership_with_payload(request)
                .await
                .map_err(translate_error);
            let outcome = changed.map(|changed| membership_of(&changed.uniform));
            // The caller may have given up.
            let _ = done.send(outcome);
            drop(changing);
        });
        match timeout_at(deadline, outcome).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) | Err(_) => Err(MembershipError::Unknown),
        }
    }

    /// Fails if `change` adds a member, and the machine [rejects](crate::StateMachine::rejects_new_members) that.
    fn check_admits(
        &self,
        membership: &Membership,
        change: &MembershipChange,
    ) -> Result<(), MembershipError> {
        if let MembershipChange::AddLearner { node, .. } = change
            && !membership.contains(*node)
            && let Some(why) = self.machine.rejects_new_members()
        {
            // Released builds could not decode a new variant, and would retry without a message.
            let field = MemberField::PeerAddress;
            return Err(MembershipError::Invalid { field, why });
        }
        Ok(())
    }

    /// Returns why this node trusts no peer: it is the only member, and admits no other.
    pub(super) fn rejects_all_peers(&self) -> Option<String> {
        let is_alone = {
            let metrics = self.router.metrics.borrow_watched();
            let members = metrics.committed_membership_config.nodes();
            let latest = metrics.membership_config.nodes();
            let me = self.identity.node;
            members.chain(latest).map(|(node, _)| *node).eq([me, me])
        };
        is_alone.then(|| self.machine.rejects_new_members())?
    }

    /// Asks all members, and removes those that do not answer or are unhealthy from `group.heard`.
    /// Without this question, the leader would notice a silent member only after a while.
    async fn remove_unresponsive(&self, group: &mut LeaderView, deadline: Instant) {
        let limit = deadline.saturating_duration_since(Instant::now());
        let limit = limit.min(self.dialer.timing.for_all_members().quick_question_timeout);
        let view = self.fresh_view(limit).await;
        group.heard.retain(|node| {
            // A member that catches up stays, so that the rules can say by how much it lags.
            let lag = group.lag_entries.get(node);
            let lags = lag.is_none_or(|lag| *lag > CAUGHT_UP_ENTRIES);
            let is_catching_up = lags && !group.membership.is_voter(*node);
            view.reports.contains_key(node) && (is_catching_up || view.sickness(*node).is_none())
        });
    }

    /// Appends an empty entry, and removes the members that do not store it from `group.heard`. In an idle cluster,
    /// nothing else shows that a disk has begun to hang.
    async fn remove_those_not_storing(
        &self,
        group: &mut LeaderView,
        deadline: Instant,
    ) -> Result<(), MembershipError> {
        let began = Instant::now();
        let last_before = self.router.metrics.borrow_watched().last_log_index;
        self.commit_empty_entry(deadline).await?;
        // After a majority has stored it, the others get the time for a commit, or as long as the majority took.
        let limit = self.dialer.timing.for_all_members().commit_timeout;
        let limit = limit.max(began.elapsed());
        let has_all = |storing: &LeaderView| storing.heard == group.heard;
        *group = self
            .wait_until_stored(group, last_before, limit, deadline, has_all)
            .await;
        Ok(())
    }

    /// Returns `group`, in which only the members that have stored an entry after `last_before` count as heard. Waits
    /// until these are enough, but at most for `limit`, and for half of the time until the deadline.
    pub(super) async fn wait_until_stored(
        &self,
        group: &LeaderView,
        last_before: Option<u64>,
        limit: Duration,
        deadline: Instant,
        is_enough: impl Fn(&LeaderView) -> bool + Sync,
    ) -> LeaderView {
        let storing = |now: &Metrics| {
            let mut group = group.clone();
            group
                .heard
                .retain(|node| stored_index(now, *node) > last_before);
            group
        };
        let mut metrics = self.router.metrics.clone();
        let enough = metrics.wait_until(|now| is_enough(&storing(now)));
        let time_left = deadline.saturating_duration_since(Instant::now());
        // However the wait ends, the metrics say who has stored the entry.
        let _ = timeout(limit.min(time_left / 2), enough).await;
        storing(&metrics.borrow_watched())
    }

    pub(super) async fn commit_empty_entry(
        &self,
        deadline: Instant,
    ) -> Result<(), MembershipError> {
        match timeout_at(deadline, self.raft.write_blank()).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(MembershipError::NoLeader),
        }
    }

    async fn check_reachable(
        &self,
        group: &LeaderView,
        change: &MembershipChange,
    ) -> Result<(), MembershipError> {
        let (node, member) = match change {
            MembershipChange::AddLearner { node, member }
            | MembershipChange::Update { node, member } => (*node, member),
            _ => return Ok(()),
        };
        let address = &member.peer_address;
        let known = group.membership.members.get(&node);
        if node == self.identity.node || known.is_some_and(|known| known.peer_address == *address) {
            return Ok(());
        }
        let opened = self.dialer.open(address, Some(node)).await;
        opened
            .map(drop)
            .map_err(|error| MembershipError::Unreachable {
                node,
                address: address.clone(),
                why: error.to_string(),
            })
    }
}

/// Asks each of these nodes for the newest membership that it knows to be committed. The result leaves out the nodes
/// that do not answer within `limit`.
pub(super) async fn ask_for_memberships(
    dialer: &Dialer,
    nodes: impl IntoIterator<Item = (Option<NodeId>, String)>,
    limit: Duration,
) -> Vec<(Option<NodeId>, Membership)> {
    let question = Request::Membership(ForwardedRequest {
        what: MembershipRequest::Committed,
        limit_ms: limit.as_millis() as u64,
        may_forward: false,
    });
    let answers = join_all(nodes.into_iter().map(async |(node, address)| {
        match dialer.call(&address, node, &question, limit).await {
            Ok(Reply::MembershipReply(reply)) => Some((node, reply.membership().ok()?)),
            _ => None,
        }
    }));
    answers.await.into_iter().flatten().collect()
}

fn translate_error(error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> MembershipError {
    let write = match error {
        RaftError::APIError(write) => write,
        RaftError::Fatal(fatal) => {
            tracing::warn!(%fatal, "a membership change was interrupted");
            return MembershipError::Unknown;
        }
    };
    match write {
        // A change may take two entries, and the first entry may have been written.
        ClientWriteError::ForwardToLeader(_) | ClientWriteError::LogEntryDiscarded(_) => {
            MembershipError::Unknown
        }
        ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_))
        | ClientWriteError::PreconditionFailed(_) => MembershipError::InProgress,
        ClientWriteError::ChangeMembershipError(ChangeMembershipError::UncommittedLeaderLog(_)) => {
            MembershipError::NoLeader
        }
        ClientWriteError::ChangeMembershipError(refused) => {
            MembershipError::Raft(refused.to_string())
        }
    }
}

fn membership_of(entry: &ClientWriteResponse<TypeConfig>) -> Membership {
    let membership = entry.membership.clone().unwrap_or_default();
    let stored = openraft::StoredMembership::new(Some(entry.log_id), membership);
    Membership::new(&stored, true)
}
