//! Tells a caller that waits for a state when to look at the machine again.

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, timeout_at};

use super::RaftNode;
use crate::consensus::apply::AppliedReceiver;
use crate::error::WaitError;

pub(crate) struct StateChanges<'a> {
    node: &'a RaftNode,
    /// `None` before the first look.
    applied: Option<AppliedReceiver>,
    deadline: Instant,
}

impl<'a> StateChanges<'a> {
    pub fn new(node: &'a RaftNode, deadline: std::time::Instant) -> Self {
        Self {
            node,
            applied: None,
            deadline: deadline.into(),
        }
    }

    /// Returns at once the first time, and then when the node has applied entries or a snapshot since the last call.
    pub async fn next(&mut self) -> Result<(), WaitError> {
        if let Some(applied) = &mut self.applied {
            // `timeout_at` alone would never expire while a change arrives during each look.
            let has_time = Instant::now() < self.deadline;
            match timeout_at(self.deadline, applied.changed()).await {
                Ok(Ok(())) if has_time => {}
                Ok(Err(_)) => return Err(WaitError::Stopped),
                _ => return Err(self.timeout_error()),
            }
        }
        let subscribe = || self.node.router.applied.clone();
        drop(
            self.applied
                .get_or_insert_with(subscribe)
                .borrow_and_update(),
        );
        self.node
            .is_intact()
            .then_some(())
            .ok_or(WaitError::Stopped)
    }

    /// A node that was removed, for example, has only stopped getting entries.
    pub fn timeout_error(&self) -> WaitError {
        let failure = self.node.failure();
        failure.map_or(WaitError::TimedOut, |_| WaitError::Stopped)
    }
}
