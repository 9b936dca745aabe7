//! What nodes ask each other for the verdict. Questions and answers are JSON, so that later builds can add fields.

use std::time::Duration;

use raft_core::{NodeId, RaftNode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub enum Question {
    /// Asks for the member's `MemberFacts`.
    Facts,
    /// Asks for the leader's `ClusterResponse`. The answer is `null` if there is none.
    Verdict { asking: Asking, timeout_ms: u32 },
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
