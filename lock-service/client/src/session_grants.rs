//! Compares the grants of a session with the locks that its renewals name. Grants and renewals run at the same time, and
//! their answers arrive in any order.

use std::cmp::Ordering;
use std::sync::{Arc, Weak};

use lock_api::{LeaseHold, Position};
use tokio::sync::SetOnce;

use crate::{BootTime, Loss, Renewed};

#[derive(Debug)]
pub(crate) struct Grant {
    pub(crate) holds: Vec<LeaseHold>,
    pub(crate) position: Position,
    /// When its answer arrived.
    pub(crate) received: BootTime,
}

impl Grant {
    /// Whether the cluster executed the renewal after this grant, and did not name the grant's locks. Positions alone
    /// cannot tell the order, because a restore sets them back.
    fn is_missing_from(&self, renewed: &Renewed) -> bool {
        let is_later = renewed.sent >= self.received || renewed.response.position > self.position;
        is_later && !names_all(renewed, &self.holds)
    }
}

/// Whether a renewal names each of these locks, with its fencing token. Its holds must be sorted by [`sort_holds`].
pub(crate) fn names_all(renewed: &Renewed, holds: &[LeaseHold]) -> bool {
    let named = &renewed.response.renewal.holds;
    holds
        .iter()
        .all(|hold| named.binary_search_by(|named| compare(named, hold)).is_ok())
}

pub(crate) fn sort_holds(renewed: &mut Renewed) {
    renewed.response.renewal.holds.sort_unstable_by(compare);
}

fn compare(one: &LeaseHold, other: &LeaseHold) -> Ordering {
    (one.token, &one.lock).cmp(&(other.token, &other.lock))
}

#[derive(Debug, Default)]
pub(crate) struct SessionGrants {
    last_renewal: Option<Renewed>,
    /// Each grant, and where its holder learns of its loss.
    grants: Vec<(Grant, Weak<SetOnce<Loss>>)>,
}

impl SessionGrants {
    /// Sets `loss` if the last renewal or a later one shows that the grant has ended.
    pub(crate) fn add(&mut self, grant: Grant, loss: &Arc<SetOnce<Loss>>) {
        if self
            .last_renewal
            .as_ref()
            .is_some_and(|last| grant.is_missing_from(last))
        {
            return report_loss(loss, Loss::NotHeld);
        }
        self.grants.retain(|(_, loss)| loss.strong_count() > 0);
        self.grants.push((grant, Arc::downgrade(loss)));
    }

    pub(crate) fn record_renewal(&mut self, renewed: Renewed) {
        for (grant, loss) in &self.grants {
            if let Some(loss) = loss.upgrade()
                && grant.is_missing_from(&renewed)
            {
                report_loss(&loss, Loss::NotHeld);
            }
        }
        self.last_renewal = Some(renewed);
    }
}

pub(crate) fn report_loss(cell: &SetOnce<Loss>, loss: Loss) {
    // The first loss is final.
    let _ = cell.set(loss);
}
