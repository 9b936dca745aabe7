//! Skips waiting requests whose clients are away, and releases locks whose holders cannot know of the grant.

use lock_model::{StoredAcquire as Acquire, *};

use crate::deliveries::Deliveries;
use crate::state::*;

/// A request remembers the nodes of this many deliveries, and forgets the oldest first.
const CONNECTED_MAX: usize = 9;

impl Wait {
    /// Whether the client of this request is away, so that later requests go first.
    pub fn is_passed_over(&self) -> bool {
        self.deliveries.is_last_over() && self.connected.is_empty()
    }
}

impl Specification {
    /// The deliveries of a new request, whose response has this position.
    pub(crate) fn first_delivery(&self, position: Position) -> Deliveries {
        let mut deliveries = Deliveries::default();
        if self.model_version >= 7 {
            deliveries.add(position);
        }
        deliveries
    }

    /// Adds a delivery to a waiting or granted request that its client has sent again.
    pub(crate) fn add_delivery(&mut self, acquire: &Acquire, position: Position) {
        if self.model_version < 7 {
            return;
        }
        if let Some(deliveries) = self.deliveries_of(acquire.lease, acquire.request, true) {
            deliveries.add_repeat(position);
        }
    }

    /// Notes that the client of a waiting request is connected through the delivery at this position.
    pub(crate) fn connect(&mut self, acquire: &Acquire, position: Position) {
        if let Some(wait) = self.wait_mut(acquire.lease, acquire.request) {
            wait.connected.insert(position);
            if wait.connected.len() > CONNECTED_MAX {
                wait.connected.pop_first();
            }
        }
    }

    /// Since model version 8, a client knows of its grant after any response with a fencing token of its lease.
    pub(crate) fn tell_of_grant(&mut self, id: LeaseId) {
        if let (8.., Some(lease)) = (self.model_version, self.leases.get_mut(&id)) {
            lease.deliveries = Deliveries::default();
        }
    }

    fn wait_mut(&mut self, id: LeaseId, request: RequestId) -> Option<&mut Wait> {
        self.waits
            .values_mut()
            .find(|wait| (wait.acquire.lease, wait.acquire.request) == (id, request))
    }

    /// The deliveries of a waiting request. With `also_granted`, also those of the lease's last granted request.
    fn deliveries_of(
        &mut self,
        id: LeaseId,
        request: RequestId,
        also_granted: bool,
    ) -> Option<&mut Deliveries> {
        let is_it = |wait: &&mut Wait| (wait.acquire.lease, wait.acquire.request) == (id, request);
        if let Some(wait) = self.waits.values_mut().find(is_it) {
            return Some(&mut wait.deliveries);
        }
        let lease = self.leases.get_mut(&id).filter(|_| also_granted)?;
        let last = lease.last_grant.as_ref()?;
        (last.request == request).then_some(&mut lease.deliveries)
    }

    /// Applies the report of a node about deliveries. If a client cannot know of its grant, releases the granted locks.
    pub(crate) fn report_deliveries(
        &mut self,
        deliveries: &[Delivery],
        state: DeliveryState,
    ) -> Response {
        for delivery in deliveries {
            let (id, request) = (delivery.lease, delivery.request);
            let is_withdrawn = state == DeliveryState::Withdrawn;
            let may_release = is_withdrawn || state == DeliveryState::Abandoned;
            let cancels_after_retries = self.model_version < 13;
            let Some(deliveries) = self.deliveries_of(id, request, may_release) else {
                continue;
            };
            let may_cancel =
                cancels_after_retries || deliveries.is_last_and_open(delivery.position);
            deliveries.report(delivery.position, state);
            let is_unknown_to_client = !deliveries.can_have_told();
            if let Some(wait) = self.wait_mut(id, request) {
                wait.connected.remove(&delivery.position);
                let place = wait.place;
                if is_withdrawn && may_cancel && is_unknown_to_client {
                    self.end_wait(place, WaitEnd::Cancelled);
                }
            } else if is_unknown_to_client {
                let is_of = |_: &LockName, hold: &Hold| hold.acquire.request == request;
                self.end_holds(id, ReleasedBy::Cancel, is_of);
                self.end_if_unused(id);
            }
        }
        Response::DeliveriesNoted
    }
}
