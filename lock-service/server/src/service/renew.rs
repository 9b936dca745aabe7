//! Renews leases, and proposes a renewal again if it is not confirmed in time.

use std::sync::Arc;
use std::time::{Duration, Instant as StdInstant};

use futures::stream::{FuturesUnordered, StreamExt};
use lock_model::{Command, EntryOutcome, LeaseId, Operation, Principal, Renewal, Response};
use raft_core::{NodeId, ProposeError, Retry, RetryAdvice};
use tokio::time::{Instant, sleep, timeout};

use super::heavy::CommandTurn;
use super::{Service, unexpected};
use crate::http::problem::Failure;
use crate::telemetry::traces::current_context;
use crate::throttle::Turn;

/// Renewals that are not confirmed within this time are proposed again, so that one lost message causes no longer
/// delay. The time doubles after every timeout.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause before renewals are proposed again after an error.
const ERROR_PAUSE: Duration = Duration::from_millis(20);
/// How often an unconfirmed renewal checks for a new leader.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// How soon clients should renew, at the cluster's current speed.
#[derive(Clone, Copy)]
pub struct RenewalPace {
    slowness: Duration,
}

impl RenewalPace {
    /// When a client should renew a lease with this TTL. In a slow cluster, a renewal and a failover each take seconds. So
    /// the client begins earlier, and has time for a second attempt.
    pub fn renew_after_ms(self, ttl_ms: u64) -> u64 {
        let is_slow = self.slowness > Duration::from_millis(ttl_ms / 6);
        ttl_ms / if is_slow { 6 } else { 3 }
    }
}

impl Service {
    pub fn renewal_pace(&self) -> RenewalPace {
        let slowness = self.node.time_limit(Duration::ZERO);
        RenewalPace { slowness }
    }

    /// Renews leases in one command. Returns one answer for each lease, in the order of `leases`. Keep the turn until
    /// the response is built, which is most of the work.
    pub async fn renew(
        &self,
        leases: &[LeaseId],
        principal: Option<&Principal>,
        deadline: StdInstant,
    ) -> Result<(Vec<Renewal>, Option<Arc<Turn>>), Failure> {
        let leases = leases.to_vec();
        let command = Command::new(principal.cloned(), Operation::Renew { leases });
        let turn = self.wait_to_propose(&command, deadline).await?;
        let trace = current_context();
        let propose = || self.submit(&command, deadline, trace);
        let outcome = commit_renewals(propose, || self.node.leader(), deadline.into()).await?;
        match outcome.response {
            Response::Renewed(renewals) => Ok((renewals, turn.and_then(CommandTurn::keep))),
            other => Err(unexpected(&other)),
        }
    }
}

/// Calls `propose` until one proposal succeeds or `until` is reached. A slow proposal continues beside newer proposals.
/// Applying a renewal twice is harmless: it only extends deadlines, and a client counts from when it sent the renewal.
async fn commit_renewals<F>(
    propose: impl Fn() -> F,
    leader: impl Fn() -> Option<NodeId>,
    until: Instant,
) -> Result<EntryOutcome, ProposeError>
where
    F: Future<Output = Result<EntryOutcome, ProposeError>>,
{
    let mut proposals = FuturesUnordered::new();
    let mut proposal_timeout = PROPOSAL_TIMEOUT;
    let mut failure = ProposeError::NotProposed;
    loop {
        if proposals.is_empty() || Instant::now() < until {
            proposals.push(propose());
        }
        let next = tokio::select! {
            biased;
            next = timeout(proposal_timeout, proposals.next()) => next,
            // What was forwarded to a hung leader fails only a few round trips later.
            () = wait_for_successor(&leader) => continue,
        };
        match next {
            Ok(Some(Ok(outcome))) => return Ok(outcome),
            Ok(Some(Err(error))) => {
                // A later rejection says nothing about an attempt whose outcome is unknown.
                if failure.retry() != Retry::IfIdempotent {
                    failure = error;
                }
                if proposals.is_empty() && Instant::now() + ERROR_PAUSE >= until {
                    return Err(failure);
                }
                sleep(ERROR_PAUSE).await;
            }
            Ok(None) | Err(_) => proposal_timeout *= 2,
        }
    }
}

/// Waits until another node replaces the current leader. Without a leader, it never returns: proposals wait for one.
async fn wait_for_successor(leader: impl Fn() -> Option<NodeId>) {
    let Some(old) = leader() else {
        return std::future::pending().await;
    };
    while leader().is_none_or(|it| it == old) {
        sleep(LEADER_CHECK_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use lock_api::Position;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn commit_renewals_repeats_a_lost_or_slow_proposal() {
        for (commits_after, failover_ms, took) in [
            (1_500, 9_000, 1_500),
            (60_000, 9_000, 2_000),
            (60_000, 300, 1_300),
        ] {
            let proposals = Cell::new(0);
            let propose = async || {
                proposals.set(proposals.get() + 1);
                let is_first = proposals.get() == 1;
                let takes_ms = if is_first { commits_after } else { 1_000 };
                sleep(Duration::from_millis(takes_ms)).await;
                Ok(EntryOutcome {
                    position: Position::default(),
                    response: Response::Ticked,
                    events: Vec::new(),
                    more_due: false,
                })
            };
            let began = Instant::now();
            let leader = || Some(NodeId((began.elapsed().as_millis() >= failover_ms).into()));
            commit_renewals(propose, leader, began + Duration::from_secs(30))
                .await
                .unwrap();
            assert_eq!(began.elapsed(), Duration::from_millis(took));
            assert_eq!(proposals.get(), 2);
        }
    }
}
