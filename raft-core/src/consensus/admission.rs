//! Limits the number and the bytes of the proposals in flight on one node. Under overload, the node rejects further
//! proposals immediately and does not store them.
//!
//! A proposal has a [`Permit`] while it uses memory on this node: in its caller, in a queue, on its way to the leader,
//! or in openraft. Each of these places holds a clone of the permit. So a queued proposal still counts after its caller
//! has given up. The leader takes its own permits for forwarded proposals.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ::metrics::Counter;
use parking_lot::Mutex;

use crate::config::Config;
use crate::failure::StartError;
use crate::machine::Priority;
use crate::metrics::refusal_counters;

/// The number and the bytes of proposals: either of those in flight, or as the limit of one priority.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct InFlight {
    pub proposals: usize,
    pub bytes: usize,
}

/// The percentage of both limits that [`Priority::Normal`] cannot use. [`Priority::High`] can use half of this reserve.
const RESERVED_PERCENT: usize = 25;

#[derive(Debug)]
pub(crate) struct Admission {
    limits: [InFlight; 3],
    refusals: [Counter; 3],
    in_flight: Mutex<InFlight>,
    /// Whether the free disk space is below its minimum.
    low_on_space: AtomicBool,
}

impl Admission {
    /// Fails if the settings would admit nothing. The error names the setting.
    pub fn new(config: &Config) -> Result<Self, StartError> {
        let (proposals, bytes) = (config.max_in_flight_proposals, config.max_in_flight_bytes);
        if proposals == 0 || bytes == 0 {
            return Err(StartError::Configuration(
                "max_in_flight_proposals and max_in_flight_bytes must be at least 1".into(),
            ));
        }
        // The reserve is rounded down, so that the share of `Priority::Normal` is never empty.
        let remaining = |total: usize, percent: usize| {
            total - total / 100 * percent - total % 100 * percent / 100
        };
        let limit = |percent: usize| InFlight {
            proposals: remaining(proposals, percent),
            bytes: remaining(bytes, percent),
        };
        Ok(Self {
            limits: [
                limit(RESERVED_PERCENT),
                limit(RESERVED_PERCENT / 2),
                limit(0),
            ],
            refusals: refusal_counters(),
            in_flight: Mutex::default(),
            low_on_space: AtomicBool::new(false),
        })
    }

    /// Admits a proposal of size `bytes`, or returns `None` if a limit would be exceeded. A proposal that is larger
    /// than the limit is admitted if nothing else is in flight.
    pub fn admit(self: &Arc<Self>, priority: Priority, bytes: usize) -> Option<Arc<Permit>> {
        let limit = self.limits[priority as usize];
        let mut in_flight = self.in_flight.lock();
        let after = InFlight {
            proposals: in_flight.proposals + 1,
            bytes: in_flight.bytes.saturating_add(bytes),
        };
        let fits = after.proposals <= limit.proposals && after.bytes <= limit.bytes;
        if !fits && in_flight.proposals > 0 {
            drop(in_flight);
            self.refusals[priority as usize].increment(1);
            return None;
        }
        *in_flight = after;
        drop(in_flight);
        Some(Arc::new(Permit {
            admission: self.clone(),
            bytes,
        }))
    }

    /// Whether the share of [`Priority::Normal`] is used up.
    pub fn is_full(&self) -> bool {
        let (in_flight, limit) = (self.in_flight(), self.limits[Priority::Normal as usize]);
        in_flight.proposals >= limit.proposals || in_flight.bytes >= limit.bytes
    }

    /// Whether this node has enough disk space to be the leader.
    pub fn has_space(&self) -> bool {
        !self.low_on_space.load(Ordering::Relaxed)
    }

    /// Set by `cluster::free_space`.
    pub fn set_space(&self, enough: bool) {
        self.low_on_space.store(!enough, Ordering::Relaxed);
    }

    pub fn in_flight(&self) -> InFlight {
        *self.in_flight.lock()
    }

    /// The highest possible number of proposals in flight.
    pub fn most_proposals(&self) -> usize {
        self.limits[Priority::Critical as usize].proposals
    }
}

/// Counts one proposal as in flight, until the last `Arc` of the permit is dropped.
#[derive(Debug)]
pub(crate) struct Permit {
    admission: Arc<Admission>,
    bytes: usize,
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut in_flight = self.admission.in_flight.lock();
        in_flight.proposals -= 1;
        in_flight.bytes -= self.bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Start;
    use crate::types::Member;

    fn admission(proposals: usize, bytes: usize) -> Result<Arc<Admission>, StartError> {
        let mut config = Config::new("", Member::default(), Start::Alone);
        config.max_in_flight_proposals = proposals;
        config.max_in_flight_bytes = bytes;
        Admission::new(&config).map(Arc::new)
    }

    fn fill(admission: &Arc<Admission>, priority: Priority, bytes: usize) -> Vec<Arc<Permit>> {
        std::iter::from_fn(|| admission.admit(priority, bytes)).collect()
    }

    #[test]
    fn admit_keeps_a_share_for_each_priority() {
        for bytes in [0, 10] {
            // The first round reaches the limit of proposals, and the second round reaches the limit of bytes.
            let limits = if bytes == 0 {
                (100, 1)
            } else {
                (usize::MAX, 1000)
            };
            let admission = admission(limits.0, limits.1).unwrap();
            let normal = fill(&admission, Priority::Normal, bytes);
            assert!(admission.is_full());
            let high = fill(&admission, Priority::High, bytes);
            let critical = fill(&admission, Priority::Critical, bytes);
            assert_eq!((normal.len(), high.len(), critical.len()), (75, 13, 12));
            assert_eq!(admission.in_flight().proposals, 100);
        }
    }

    #[test]
    fn admit_accepts_an_oversized_proposal_alone() {
        let admission = admission(10, 100).unwrap();
        let large = admission.admit(Priority::Normal, 5000).unwrap();
        assert!(admission.admit(Priority::Critical, 1).is_none());
        drop(large);
        assert!(admission.admit(Priority::Critical, 1).is_some());
    }

    #[test]
    fn new_refuses_limits_of_zero() {
        assert!(admission(0, 1).is_err() && admission(1, 0).is_err());
        assert_eq!(admission(1, 1).unwrap().limits[0].proposals, 1);
    }
}
