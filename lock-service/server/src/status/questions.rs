//! What nodes ask each other. Questions and answers are JSON, so that later builds can add fields. A build does not
//! answer a question that it does not know.

use std::time::{Duration, Instant};

use futures::future::join_all;
use raft_core::{NodeId, RaftNode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::record::{SpanSearch, TopSearch};

/// How long each member has to answer a question to all. Slow machines get longer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Serialize, Deserialize)]
pub enum Question {
    /// Asks for the member's `MemberFacts`.
    Facts,
    /// Asks for the leader's `ClusterResponse`. The answer is `null` if there is none.
    Verdict {
        asking: Asking,
        timeout_ms: u32,
    },
    /// Asks for the member's `ClientList`.
    Clients,
    /// Asks for the `Notes` of the member's record.
    RecordNotes,
    /// These two ask the member to search its record. The asker has checked the caller's role.
    Spans {
        search: SpanSearch,
        timeout_ms: u32,
    },
    Top {
        search: TopSearch,
        timeout_ms: u32,
    },
}

pub struct Member {
    pub id: NodeId,
    pub name: String,
}

/// Both lists are sorted by name.
pub struct AllAnswers<T> {
    pub answers: Vec<(Member, T)>,
    pub unreachable: Vec<String>,
}

#[derive(Serialize, Deserialize)]
pub struct Asking {
    pub tests_commit: bool,
    /// Whether a follower may pass the question on to its leader.
    pub may_forward: bool,
}

impl Asking {
    pub const WITH_TEST: Self = Self {
        tests_commit: true,
        may_forward: true,
    };
    pub const WITHOUT_TEST: Self = Self {
        tests_commit: false,
        may_forward: true,
    };
}

impl Question {
    /// Asks the other members that are reachable, within half of the time until `deadline`. `own` is this node's answer.
    pub async fn ask_all<T: DeserializeOwned>(
        &self,
        node: &RaftNode,
        own: T,
        deadline: Instant,
    ) -> AllAnswers<T> {
        let time_left = deadline.saturating_duration_since(Instant::now());
        let limit = node.time_limit_for_all(ANSWER_TIMEOUT).min(time_left / 2);
        let (view, mut own) = (node.view(), Some(own));
        let asked = view.status.members.iter().map(|status| {
            let (id, name) = (status.node, status.member.name.clone());
            let (own, is_reachable) = (
                own.take_if(|_| id == node.id()),
                view.reports.contains_key(&id),
            );
            async move {
                let answer = match own {
                    None if is_reachable => self.ask(node, id, limit).await,
                    own => own,
                };
                (Member { id, name }, answer)
            }
        });
        let mut asked = join_all(Vec::from_iter(asked)).await;
        asked.sort_by(|(one, _), (other, _)| one.name.cmp(&other.name));
        let (mut answers, mut unreachable) = (Vec::new(), Vec::new());
        for (member, answer) in asked {
            match answer {
                Some(answer) => answers.push((member, answer)),
                None => unreachable.push(member.name),
            }
        }
        AllAnswers {
            answers,
            unreachable,
        }
    }

    /// `None` if the member does not answer within `limit`.
    pub async fn ask<T: DeserializeOwned>(
        &self,
        node: &RaftNode,
        member: NodeId,
        limit: Duration,
    ) -> Option<T> {
        let log = |error: &serde_json::Error| tracing::warn!(%member, %error, "cannot ask a member about the cluster");
        let question = serde_json::to_vec(self).inspect_err(log).ok()?;
        let answer = node.ask_member(member, question.into(), limit).await?;
        serde_json::from_slice(&answer).inspect_err(log).ok()
    }
}
