//! Tells the lock table which clients no longer wait on this node, so that their requests do not block a queue.
//!
//! A delivery is one HTTP request for locks. When all deliveries of an acquire have ended, the lock table skips this
//! acquire until the client repeats it. If the lock was granted just as the delivery ended, the client has some time to
//! repeat the acquire and get the grant.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use futures::{StreamExt, stream};
use lock_model::{Command, Delivery, DeliveryState, LeaseId, LockTable, Operation};
use parking_lot::Mutex;
use raft_core::{Retry, RetryAdvice};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::Service;
use super::heavy::MAX_TURN;
use crate::throttle::MAX_WORK_AT_ONCE;

/// How long a client has to repeat its request. After `still_waiting`, a client that takes longer counts as away. After
/// a grant that did not reach the client, a client that takes longer loses the locks.
pub(super) const TIME_TO_RETURN: Duration = Duration::from_millis(1_500);
/// How long this node tries to report deliveries. After that, the leases of clients that are away have ended anyway.
pub(super) const REPORT_TIMEOUT: Duration = Duration::from_secs(30);
/// The time limit of a report's first proposal. A proposal that is lost with its connection has no outcome before its
/// limit, and the next reports wait for it. The limit doubles after each timeout, in case the cluster is only slow.
const FIRST_PROPOSAL_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// After an outage, all parts that are in flight can end up in one entry.
const MAX_PARTS_IN_FLIGHT: usize = 64;

/// Deliveries that have ended, and that this node has not reported to the lock table yet.
#[derive(Default)]
pub struct EndedDeliveries {
    ended: Mutex<Vec<Delivery>>,
    withdrawn: Mutex<Vec<Delivery>>,
    added: Notify,
}

impl EndedDeliveries {
    /// Adds deliveries whose client may repeat its request.
    pub fn add_ended(&self, deliveries: Vec<Delivery>) {
        self.ended.lock().extend(deliveries);
        self.added.notify_one();
    }

    /// Adds deliveries whose client cannot repeat its request.
    pub fn add_withdrawn(&self, deliveries: Vec<Delivery>) {
        self.withdrawn.lock().extend(deliveries);
        self.added.notify_one();
    }
}

impl Service {
    /// Reports the deliveries that end on this node. Never returns.
    pub async fn report_ended_deliveries(self: Arc<Self>) {
        let queues = [&self.ended_deliveries, &self.heavy_ended_deliveries];
        join_all(queues.map(|queue| self.report_queue(queue))).await;
    }

    pub(super) fn ended_deliveries_of(&self, lease: LeaseId) -> &EndedDeliveries {
        if self.is_lease_heavy(lease) {
            &self.heavy_ended_deliveries
        } else {
            &self.ended_deliveries
        }
    }

    async fn report_queue(self: &Arc<Self>, queue: &EndedDeliveries) {
        loop {
            queue.added.notified().await;
            let withdrawn = std::mem::take(&mut *queue.withdrawn.lock());
            self.report_deliveries(&withdrawn, DeliveryState::Withdrawn)
                .await;
            let deliveries = std::mem::take(&mut *queue.ended.lock());
            self.for_each_part(&deliveries, |part| self.report_ended(part))
                .await;
        }
    }

    async fn report_ended(self: &Arc<Self>, mut deliveries: Vec<Delivery>) {
        self.propose_report(deliveries.clone(), DeliveryState::Ended)
            .await;
        // The report has ended the deliveries of waiting requests. A delivery that is still open has a grant.
        let table = self.table();
        deliveries.retain(|delivery| {
            table
                .open_deliveries(delivery.lease)
                .any(|open| open == *delivery)
        });
        if !deliveries.is_empty() {
            tokio::spawn(self.clone().release_later(deliveries));
        }
    }

    /// Releases locks that were granted to disconnected clients, unless the clients repeat their requests in time.
    async fn release_later(self: Arc<Self>, granted: Vec<Delivery>) {
        sleep(TIME_TO_RETURN).await;
        self.report_deliveries(&granted, DeliveryState::Abandoned)
            .await;
    }

    pub(super) async fn report_deliveries(&self, deliveries: &[Delivery], state: DeliveryState) {
        self.for_each_part(deliveries, |part| self.propose_report(part, state))
            .await;
    }

    /// Begins to report one part in each turn, without waiting for the commits of the earlier parts.
    async fn for_each_part<F: Future<Output = ()>>(
        &self,
        deliveries: &[Delivery],
        report: impl Fn(Vec<Delivery>) -> F,
    ) {
        let parts = split_by_work(&self.table(), deliveries);
        let paced = stream::iter(parts)
            .enumerate()
            .then(|(number, part)| async move {
                if number > 0 {
                    sleep(MAX_TURN).await;
                }
                if part.iter().any(|it| self.is_lease_heavy(it.lease)) {
                    self.throttles.changes.pause().await;
                }
                part
            });
        paced.for_each_concurrent(MAX_PARTS_IN_FLIGHT, report).await;
    }

    async fn propose_report(&self, deliveries: Vec<Delivery>, state: DeliveryState) {
        let command = Command::from(Operation::ReportDeliveries { deliveries, state });
        let deadline = Instant::now() + REPORT_TIMEOUT;
        let mut limit = self.node.time_limit(FIRST_PROPOSAL_TIMEOUT);
        let deadline_in = |limit| deadline.min(Instant::now() + limit);
        // A retry is safe: a late or repeated report closes only its own deliveries.
        while let Err(error) = self.node.propose(&command, deadline_in(limit)).await {
            if error.retry() == Retry::Never || Instant::now() + RETRY_PAUSE > deadline {
                tracing::info!(%error, "cannot tell the cluster that clients have disconnected");
                return;
            }
            if error.retry() == Retry::IfIdempotent {
                limit = REPORT_TIMEOUT.min(2 * limit);
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// Splits a report, because it takes each request out of all its queues. The largest leases come last.
fn split_by_work(table: &LockTable, deliveries: &[Delivery]) -> Vec<Vec<Delivery>> {
    let mut deliveries = deliveries.to_vec();
    deliveries.sort_by_key(|it| it.lease);
    let by_lease = deliveries.chunk_by(|one, other| one.lease == other.lease);
    let mut leases = Vec::from_iter(by_lease.map(|it| (table.work_of_lease(it[0].lease), it)));
    leases.sort_by_key(|(work, _)| *work);
    let (mut parts, mut sum) = (Vec::<Vec<Delivery>>::new(), 0);
    for (work, deliveries) in leases {
        sum += work;
        match parts.last_mut() {
            Some(part) if sum <= MAX_WORK_AT_ONCE => part.extend(deliveries),
            _ => {
                parts.push(deliveries.to_vec());
                sum = work;
            }
        }
    }
    parts
}
