//! Checks that connected waiters keep their order.
//!
//! A request may be skipped while its client is away, or while the leader does not hear its node. So only requests
//! that needed one HTTP request, at a node without faults, are protected. Any request can overtake.

use std::ops::Range;
use std::time::Duration;

use anyhow::bail;
use raft_core::testbed::clock::now;

/// After a fault has ended, the cluster may need this long to notice that the node is back.
const RECOVERY: Duration = Duration::from_secs(3);
/// If all nodes are healthy, a request is in its queue after this time.
const TIME_TO_QUEUE: Duration = Duration::from_secs(1);

/// A place in the log: an index and an ordinal.
pub type Position = (u64, u64);

/// A request that was granted, or whose wait has timed out.
#[derive(Clone, Debug)]
pub struct Request {
    pub client: usize,
    pub lock: &'static str,
    pub is_shared: bool,
    /// When the client sent the first HTTP request.
    pub began: Duration,
    /// The node, if the client needed only one HTTP request.
    pub only_node: Option<usize>,
    /// The fencing token and `queued_position`, if the request was granted.
    pub grant: Option<(u64, Position)>,
    /// The position in the last answer.
    pub answered_at: Position,
}

struct Answered {
    request: Request,
    was_connected: bool,
    /// From when on the request was certainly in the queue. This does not depend on what a node says.
    queued_since: Option<Duration>,
}

impl Answered {
    fn is_overtaken_by(&self, other: &Request) -> bool {
        let waiter = &self.request;
        let Some((token, queued_at)) = other.grant else {
            return false;
        };
        let conflicts = waiter.lock == other.lock && !(waiter.is_shared && other.is_shared);
        let came_later = self.queued_since.is_some_and(|since| since < other.began)
            || waiter.grant.is_some_and(|(_, own)| own < queued_at);
        let was_served_first = match waiter.grant {
            Some((own, _)) => token < own,
            None => other.answered_at < waiter.answered_at,
        };
        self.was_connected && conflicts && came_later && was_served_first
    }
}

#[derive(Default)]
pub struct QueueOrder {
    answered: Vec<Answered>,
    /// Each node that a fault has affected, and when. A fault that lasts ends at `Duration::MAX`.
    troubles: Vec<(usize, Range<Duration>)>,
}

impl QueueOrder {
    pub fn begin_trouble(&mut self, node: usize) {
        self.troubles.push((node, now()..Duration::MAX));
    }

    pub fn end_trouble(&mut self, node: usize) {
        let lasts = |(troubled, time): &&mut (usize, Range<Duration>)| {
            *troubled == node && time.end == Duration::MAX
        };
        self.troubles.iter_mut().find(lasts).unwrap().1.end = now() + RECOVERY;
    }

    fn troubled_nodes(&self, during: Range<Duration>) -> impl Iterator<Item = usize> {
        self.troubles
            .iter()
            .filter(move |(_, time)| time.start <= during.end && during.start < time.end)
            .map(|(node, _)| *node)
    }

    /// Whether a request that ends now has been at a healthy node all the time.
    pub fn was_connected(&self, request: &Request) -> bool {
        let mut troubled = self.troubled_nodes(request.began..now());
        request
            .only_node
            .is_some_and(|node| troubled.all(|other| other != node))
    }

    /// Adds a request that was answered just now. Fails if it has overtaken a waiter, or was overtaken.
    pub fn add(&mut self, request: Request) -> anyhow::Result<()> {
        let queued_since = request.began + TIME_TO_QUEUE;
        let was_calm = self
            .troubled_nodes(request.began..queued_since)
            .next()
            .is_none();
        let new = Answered {
            was_connected: self.was_connected(&request),
            queued_since: was_calm.then_some(queued_since),
            request,
        };
        // The answers to two requests can arrive in either order.
        let overtaken = self
            .answered
            .iter()
            .flat_map(|old| [(old, &new), (&new, old)])
            .find(|(waiter, other)| waiter.is_overtaken_by(&other.request));
        if let Some((waiter, other)) = overtaken {
            let (waiter, other) = (&waiter.request, &other.request);
            bail!(
                "c{} by c{}: {waiter:?} by {other:?}",
                waiter.client,
                other.client
            );
        }
        self.answered.push(new);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A request that began at `second`. `grant` has its fencing token, and the index at which it was queued.
    fn request(second: u64, grant: Option<(u64, u64)>, answered_at: u64) -> Request {
        Request {
            client: 0,
            lock: "a",
            is_shared: false,
            began: Duration::from_secs(second),
            only_node: Some(0),
            grant: grant.map(|(token, index)| (token, (index, 0))),
            answered_at: (answered_at, 0),
        }
    }

    /// Checks both orders in which the answers can arrive.
    fn is_wrong(one: Request, other: Request, troubled: Option<usize>) -> bool {
        let verdicts = [[one.clone(), other.clone()], [other, one]].map(|requests| {
            let mut order = QueueOrder::default();
            troubled
                .into_iter()
                .for_each(|node| order.begin_trouble(node));
            requests
                .into_iter()
                .any(|request| order.add(request).is_err())
        });
        assert_eq!(verdicts[0], verdicts[1]);
        verdicts[0]
    }

    #[test]
    fn add_protects_only_waiters_at_healthy_nodes() {
        let first = || request(0, Some((6, 1)), 9);
        assert!(!is_wrong(first(), request(0, Some((7, 2)), 10), None));
        for (troubled, expected) in [(None, true), (Some(1), true), (Some(0), false)] {
            assert_eq!(
                is_wrong(first(), request(0, Some((5, 2)), 8), troubled),
                expected
            );
        }
    }

    #[test]
    fn add_finds_a_waiter_that_was_queued_again() {
        let overtaker = || request(2, Some((5, 2)), 8);
        assert!(is_wrong(request(0, Some((6, 3)), 9), overtaker(), None));
        assert!(!is_wrong(request(0, Some((6, 3)), 9), overtaker(), Some(1)));
    }

    #[test]
    fn add_finds_a_waiter_that_was_skipped_until_its_timeout() {
        assert!(is_wrong(
            request(0, None, 9),
            request(2, Some((5, 2)), 8),
            None
        ));
        assert!(!is_wrong(
            request(0, None, 7),
            request(2, Some((5, 2)), 8),
            None
        ));
    }
}
