//! Keeps what each member says about itself. Every node asks, so that a new leader can assess at once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use lock_api::NodeId;
use parking_lot::Mutex;
use raft_core::RaftNode;
use tokio::time::{sleep, timeout_at};

use super::node_details::NodeDetails;
use super::questions::Question;
use super::verdict::MemberFacts;
use crate::auth::{Auth, FailingIssuer};
use crate::cluster_clock::{unix_ms, whole_ms};
use crate::connections::certificate::Doubt;
use crate::service::Service;

const ASK_INTERVAL: Duration = Duration::from_secs(1);
/// Slow machines get longer.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(700);
/// Facts outlast the restart of their member.
const FACTS_LIFETIME: Duration = Duration::from_secs(60);
/// While a node has keys of an issuer, one failed fetch is not worth a warning.
const ISSUER_PATIENCE: Duration = Duration::from_secs(30);
const MAX_FAILING_ISSUERS: usize = 8;
const USUAL_SKEW_MS: u64 = 60_000;

pub struct Members {
    auth: Arc<Auth>,
    details: Arc<NodeDetails>,
    /// When this node has started after its crashes, in Unix time.
    pub crash_dates_ms: Mutex<Vec<u64>>,
    answers: Mutex<BTreeMap<raft_core::NodeId, Answer>>,
}

struct Answer {
    facts: MemberFacts,
    at: Instant,
}

impl Answer {
    /// The date of the member's clock by now.
    fn unix_ms(&self) -> u64 {
        self.facts
            .unix_ms
            .saturating_add(whole_ms(self.at.elapsed()))
    }
}

impl Members {
    pub fn new(auth: Arc<Auth>, details: Arc<NodeDetails>) -> Self {
        Self {
            auth,
            details,
            crash_dates_ms: Mutex::default(),
            answers: Mutex::default(),
        }
    }

    pub async fn gather_own(&self, service: &Service) -> MemberFacts {
        let node = service.node();
        let has_lost_data = node.has_lost_data().await;
        let (view, mut tls_errors, now) = (node.view(), node.tls_errors(), unix_ms());
        let blocked = view.status.progress.cannot_connect_to.iter();
        let issuers = self
            .auth
            .failing_issuers()
            .into_iter()
            .filter(is_worth_a_warning)
            .take(MAX_FAILING_ISSUERS);
        let crash_dates_ms = self.crash_dates_ms.lock();
        let certificate = self.details.http_certificate.as_ref();
        let doubts = certificate.map(|it| it.doubts());
        MemberFacts {
            unix_ms: now,
            crashes_ms_ago: crash_dates_ms
                .iter()
                .map(|date| now.abs_diff(*date))
                .collect(),
            has_lost_data,
            certificate_defect: certificate.and_then(|it| Some(it.defect()?.to_string())),
            certificate_has_host: doubts.as_ref().map(|it| !it.contains(&Doubt::WrongHost)),
            has_invalid_issuer: doubts.is_some_and(|it| it.contains(&Doubt::InvalidIssuer)),
            restart_obstacle: self.details.restart_check.obstacle().map(str::to_owned),
            is_overloaded: node.is_overloaded(),
            table_limit_bytes: service.memory_limit.table_bytes(),
            requires_token: self.auth.requires_token(),
            hears: view.reports.keys().map(|id| NodeId(id.0)).collect(),
            blocked: blocked
                .map(|id| (NodeId(id.0), tls_errors.remove(id)))
                .collect(),
            failing_issuers: issuers.map(|it| (it.issuer, it.cause)).collect(),
            clones: node
                .rejected_clones()
                .into_iter()
                .map(|(id, host)| (NodeId(id.0), host))
                .collect(),
        }
    }

    /// Returns this node's facts, and the last ones of the others. Waits for no other member.
    pub async fn gather_all(&self, service: &Service) -> BTreeMap<NodeId, MemberFacts> {
        let own = (
            NodeId(service.node().id().0),
            self.gather_own(service).await,
        );
        let answers = self.answers.lock();
        let others = answers.iter().map(|(id, answer)| {
            let mut facts = answer.facts.clone();
            facts.unix_ms = answer.unix_ms();
            (NodeId(id.0), facts)
        });
        others.chain([own]).collect()
    }

    /// The earliest date that is not behind a majority of the voters' clocks. `None` if too few have told theirs.
    pub async fn majority_date(&self, node: &RaftNode, deadline: Instant) -> Option<u64> {
        let known = self.known_majority_date(node);
        if known.is_some_and(|date| date.abs_diff(unix_ms()) < USUAL_SKEW_MS) {
            return known;
        }
        // This node has just started or has been cut off, or the clocks may have been set since the last answers.
        self.ask_others_until(node, deadline).await;
        self.known_majority_date(node)
    }

    fn known_majority_date(&self, node: &RaftNode) -> Option<u64> {
        let members = node.status().members;
        let voters = || members.iter().filter(|member| member.voter);
        let answers = self.answers.lock();
        let date_of = |id| match answers.get(&id) {
            _ if id == node.id() => Some(unix_ms()),
            answer => answer.map(Answer::unix_ms),
        };
        let mut dates = Vec::from_iter(voters().filter_map(|voter| date_of(voter.node)));
        dates.sort_unstable();
        dates.get(voters().count() / 2).copied()
    }

    /// Asks the members that are reachable. One that does not respond in time keeps its last facts.
    pub async fn ask_others_until(&self, node: &RaftNode, deadline: Instant) {
        let _ = timeout_at(deadline.into(), self.ask_others(node)).await;
    }

    /// Whether the member has given its facts before `time`, and not since.
    pub fn has_only_facts_before(&self, member: raft_core::NodeId, time: Instant) -> bool {
        let answers = self.answers.lock();
        answers.get(&member).is_some_and(|answer| answer.at < time)
    }

    async fn ask_others(&self, node: &RaftNode) {
        let limit = node.time_limit_for_all(ANSWER_TIMEOUT);
        let mut others = Vec::from_iter(node.view().reports.into_keys());
        others.retain(|id| *id != node.id());
        join_all(others.into_iter().map(|id| async move {
            if let Some(facts) = Question::Facts.ask(node, id, limit).await {
                let at = Instant::now();
                self.answers.lock().insert(id, Answer { facts, at });
            }
        }))
        .await;
        self.answers
            .lock()
            .retain(|_, answer| answer.at.elapsed() < FACTS_LIFETIME);
    }

    /// Runs for the life of the node.
    pub async fn keep_asking(&self, node: &RaftNode) {
        loop {
            self.ask_others(node).await;
            sleep(ASK_INTERVAL).await;
        }
    }
}

fn is_worth_a_warning(issuer: &FailingIssuer) -> bool {
    issuer.known_keys == 0 || issuer.failing_for >= ISSUER_PATIENCE
}
