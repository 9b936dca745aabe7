//! Tells the lock table which clients no longer wait on this node, so that their requests do not block a queue.
//!
//! A delivery is one HTTP request for locks. One that ends without a final response goes on an [`Agenda`], as does one
//! that a search of the lock table finds. When its time has come, [`reconcile`] decides which report is due.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt, stream};
use lock_model::{Command, Delivery, DeliveryState, LockTable, Operation};
use raft_core::{NodeId, Retry, RetryAdvice};
use tokio::time::{Instant, sleep, timeout};

use super::Service;
use super::agenda::Agenda;
use super::heavy::MAX_TURN;
use crate::replica::reconcile::{AtNode, Due, reconcile};
use crate::throttle::MAX_WORK_AT_ONCE;

/// How long a client has to repeat its request. After `still_waiting`, a client that takes longer counts as away. After
/// a grant that did not reach the client, a client that takes longer loses the locks.
const TIME_TO_RETURN: Duration = Duration::from_millis(1_500);
/// How long this node tries to report deliveries. After that, the leases of clients that are away have ended anyway.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);
/// The time limit of a report's first proposal. A proposal that the network drops silently has no outcome before its
/// limit, and the next reports wait for it. The limit doubles after each timeout, in case the cluster is only slow.
const FIRST_PROPOSAL_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// After an outage, all parts that are in flight can end up in one entry.
const MAX_PARTS_IN_FLIGHT: usize = 64;
/// How often all deliveries are visited. A delivery that two searches find with no HTTP request is missing, so this must
/// be longer than a client has to repeat its request.
const SEARCH_INTERVAL: Duration = TIME_TO_RETURN.saturating_mul(2);

/// Each agenda's reports wait for its previous ones, so those that can take long have their own.
#[derive(Default)]
pub(super) struct Agendas {
    /// For the polls of waiting clients, whose reports are routine.
    polls: Agenda,
    /// For leases with many locks.
    heavy: Agenda,
    others: Agenda,
}

impl Service {
    /// Finds the deliveries that are over, and reports them. Never returns.
    pub async fn report_deliveries(self: Arc<Self>) {
        let Agendas {
            polls,
            heavy,
            others,
        } = &self.agendas;
        let reports = join_all([polls, heavy, others].map(|agenda| self.follow(agenda)));
        tokio::join!(self.search_deliveries(), reports);
    }

    /// Notes a poll that has told its client to retry. It counts as closed when the client has had time for that.
    pub(super) fn note_poll(&self, delivery: Delivery) {
        let due = Instant::now() + TIME_TO_RETURN;
        let agenda = self.agenda_of(delivery, &self.agendas.polls);
        agenda.add(due, delivery, AtNode::Closed);
    }

    pub(super) fn note_delivery(&self, due: Instant, delivery: Delivery, at_node: AtNode) {
        let agenda = self.agenda_of(delivery, &self.agendas.others);
        agenda.add(due, delivery, at_node);
    }

    fn agenda_of<'a>(&'a self, delivery: Delivery, usual: &'a Agenda) -> &'a Agenda {
        if self.is_lease_heavy(delivery.lease) {
            &self.agendas.heavy
        } else {
            usual
        }
    }

    /// Searches the lock table for deliveries whose end nobody will report.
    async fn search_deliveries(&self) {
        let mut lost_members = self.node.watch_lost_members();
        loop {
            let lost = lost_members.borrow_and_update().clone();
            // Copy the table before reading the members. Then a node that has just joined does not look removed.
            let table = self.table();
            let members = self.node.membership().members;
            let (now, leads) = (Instant::now(), self.node.is_leader());
            for (delivery, node) in table.waiting_deliveries() {
                let Some(node) = node.map(|node| NodeId(node.0)) else {
                    continue;
                };
                if node == self.node.id() && !self.has_request(delivery) {
                    self.note_delivery(now + SEARCH_INTERVAL, delivery, AtNode::Missing);
                } else if leads && (lost.contains(&node) || !members.contains_key(&node)) {
                    self.note_delivery(now, delivery, AtNode::Unreachable);
                }
            }
            drop(table);
            let _ = timeout(SEARCH_INTERVAL, lost_members.changed()).await;
        }
    }

    fn has_request(&self, delivery: Delivery) -> bool {
        self.waiters.contains(delivery.lease, delivery.request)
    }

    async fn follow(&self, agenda: &Agenda) {
        use DeliveryState::*;

        loop {
            let due = self.reconcile_all(agenda.take_due().await);
            let reports = [Withdrawn, Ended, Abandoned, Lost].map(|state| {
                let with_state = due.iter().filter(|(_, it)| *it == Due::Report(state));
                self.report(with_state.map(|(delivery, _)| *delivery).collect(), state)
            });
            join_all(reports).await;
        }
    }

    /// [`Due::ProposeAgain`] needs no action here: the state machine finds it when it applies the report that causes it.
    fn reconcile_all(&self, items: BTreeSet<(Delivery, AtNode)>) -> Vec<(Delivery, Due)> {
        let table = self.table();
        let due = items.into_iter().map(|(delivery, at_node)| {
            let at_node = match at_node {
                AtNode::Missing if self.has_request(delivery) => AtNode::Open,
                other => other,
            };
            (delivery, reconcile(at_node, table.find_delivery(delivery)))
        });
        due.collect()
    }

    /// Begins to report one part in each turn, without waiting for the commits of the earlier parts.
    async fn report(&self, deliveries: Vec<Delivery>, state: DeliveryState) {
        if deliveries.is_empty() {
            return;
        }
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
        let report = async |part: Vec<Delivery>| {
            self.propose_report(part.clone(), state).await;
            if state == DeliveryState::Ended {
                // Counted from the commit, so that an outage does not use up the client's time.
                let due = Instant::now() + TIME_TO_RETURN;
                for delivery in part {
                    self.note_delivery(due, delivery, AtNode::ClosedEarlier);
                }
            }
        };
        paced.for_each_concurrent(MAX_PARTS_IN_FLIGHT, report).await;
    }

    async fn propose_report(&self, deliveries: Vec<Delivery>, state: DeliveryState) {
        let command = Command::from(Operation::ReportDeliveries { deliveries, state });
        let deadline = Instant::now() + REPORT_TIMEOUT;
        let mut limit = self.node.time_limit(FIRST_PROPOSAL_TIMEOUT);
        let deadline_in = |limit| deadline.min(Instant::now() + limit).into_std();
        // A retry is safe: a late or repeated report closes only its own deliveries.
        while let Err(error) = self.submit(&command, deadline_in(limit), None).await {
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
fn split_by_work(table: &LockTable, mut deliveries: Vec<Delivery>) -> Vec<Vec<Delivery>> {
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
