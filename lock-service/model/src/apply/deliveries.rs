//! Step 3 of an entry, for deliveries: skips waiting requests whose clients are away, and releases locks whose holders
//! cannot know of the grant.

use super::Transition;
use crate::deliveries::Deliveries;
use crate::state::Wait;
use crate::{
    Acquire, Delivery, DeliveryState, LeaseId, NodeNumber, Position, ReleasedBy, Response, WaitEnd,
};

impl Transition<'_> {
    pub(super) fn first_delivery(&self, position: Position) -> Deliveries {
        if self.table.rules().tracks_deliveries() {
            Deliveries::first(position)
        } else {
            Deliveries::default()
        }
    }

    /// Adds a delivery to a waiting or granted request that its client has sent again. `answer` is the response to it.
    pub(super) fn begin_delivery(
        &mut self,
        acquire: &Acquire,
        answer: &Response,
        position: Position,
    ) {
        if !self.table.rules().tracks_deliveries() {
            return;
        }
        match answer {
            Response::Queued(queued) => {
                self.change_deliveries(queued.queued_position, |wait| {
                    wait.deliveries.begin(position)
                });
            }
            Response::Granted(_) => {
                if let Some(lease) = self.table.lease_mut(acquire.lease)
                    && lease.is_last_grant(&acquire.request)
                {
                    lease.deliveries.begin(position);
                }
            }
            _ => {}
        }
    }

    /// Records the node of the delivery at `position`, if its request waits.
    pub(super) fn add_connection(
        &mut self,
        answer: &Response,
        position: Position,
        node: NodeNumber,
    ) {
        if let Response::Queued(queued) = answer {
            self.change_deliveries(queued.queued_position, |wait| {
                wait.connections.add(position, node)
            });
        }
    }

    /// Records that a response names a fencing token of the lease. No report of a node can release its locks then.
    pub(super) fn mark_grant_as_known(&mut self, id: LeaseId) {
        if self.table.rules().knows_nodes_of_deliveries()
            && let Some(lease) = self.table.lease_mut(id)
        {
            lease.deliveries = Deliveries::default();
        }
    }

    pub(super) fn report_deliveries(
        &mut self,
        deliveries: &[Delivery],
        state: DeliveryState,
    ) -> Response {
        for delivery in deliveries {
            let Some(lease) = self.table.leases.get(&delivery.lease) else {
                continue;
            };
            let will_not_return =
                matches!(state, DeliveryState::Abandoned | DeliveryState::Withdrawn);
            if let Some(waiting) = lease.waiting(&delivery.request) {
                self.end_waiting_delivery(waiting.queued_position, delivery.position, state);
            } else if will_not_return && lease.is_last_grant(&delivery.request) {
                self.end_delivery_after_grant(delivery);
            }
        }
        Response::DeliveriesNoted
    }

    /// Ends a delivery of the request that waits at `place`. A withdrawal of the only open delivery ends the request,
    /// unless there was a later delivery: its client knows the ids, and can retry again.
    fn end_waiting_delivery(&mut self, place: Position, delivery: Position, state: DeliveryState) {
        let wait = self.table.waits.get(&place);
        let is_last = wait.is_some_and(|it| it.deliveries.last_open() == Some(delivery));
        self.change_deliveries(place, |wait| {
            wait.connections.remove(delivery);
            if state == DeliveryState::Lost {
                wait.deliveries.lose(delivery);
            } else {
                wait.deliveries.end(delivery);
            }
        });
        let wait = self.table.waits.get(&place);
        if state == DeliveryState::Withdrawn
            && (is_last || !self.table.rules().withdraws_only_last_deliveries())
            && wait.is_some_and(|it| it.deliveries.have_all_ended())
        {
            self.end_wait(place, WaitEnd::Cancelled);
        }
    }

    /// Changes the deliveries of a waiting request. This may take the request out of its queues, or put it back.
    fn change_deliveries(&mut self, place: Position, change: impl FnOnce(&mut Wait)) {
        if let Some(wait) = self.table.change_deliveries(place, change) {
            self.note_changed_queues(&wait);
        }
    }

    /// Ends a delivery of a granted request. Releases the locks if no delivery can have told the client of the grant.
    fn end_delivery_after_grant(&mut self, delivery: &Delivery) {
        let (id, request) = (delivery.lease, delivery.request);
        let Some(lease) = self.table.lease_mut(id) else {
            return;
        };
        lease.deliveries.end(delivery.position);
        if lease.deliveries.have_all_ended() {
            self.release_holds(id, ReleasedBy::Cancel, |hold| hold.request == request);
            self.end_lease_if_unused(id);
        }
    }
}
