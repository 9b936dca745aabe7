//! Slows heavy requests down, so that they cannot stall the others.
//!
//! All changes go through one log, so a renewal waits for each command that was proposed before it. And one request can
//! be a thousand times the work of another. So heavy requests wait here for their turn, where they are in nobody's way.
//! Light requests never come here.
//!
//! The pause after heavy work depends on how long the work really took. So it is longer on a slow or busy machine.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use lock_model::{Operation, Principal};
use parking_lot::Mutex;
use tokio::sync::{Mutex as Queue, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until, timeout};

/// A request is heavy if its work, counted in locks, is more than this.
const MAX_LIGHT_WORK: u64 = 16;
/// How much work of one kind can have its turn at the same time. This is about one request of the largest size.
pub const MAX_WORK_AT_ONCE: u64 = 1_024;
/// Shorter pauses add up, because a timer cannot wait for less than a millisecond.
const MIN_PAUSE: Duration = Duration::from_millis(2);
/// Work also seems long if the process was paused, or if the node replays its log.
const MAX_PAUSE: Duration = Duration::from_millis(250);
/// Reads run on another thread, with a copy of the lock table, so only a lasting flood of them harms other requests.
/// They may owe this much pause, which allows a second of work: enough to list 100,000 locks.
const CREDIT_OF_READS: Duration = Duration::from_secs(6);

pub fn is_heavy(work: u64) -> bool {
    work > MAX_LIGHT_WORK
}

/// Each kind of work has its own throttle, so that a flood of one kind delays no other kind.
#[derive(Debug)]
pub struct Throttles {
    /// Decoding of bodies with long lists.
    pub bodies: Throttle,
    pub renewal_bodies: Throttle,
    pub reads: Throttle,
    /// Searches of the record. They can wait for the disk, which must not delay `reads`.
    pub searches: Throttle,
    /// Requests for the record, which ask the other members. They take turns without a pause.
    pub inquiries: Throttle,
    pub changes: Throttle,
    pub releases: Throttle,
    /// Acquires that are in their queues already. A late repeat lets others overtake its waiter. So these take turns
    /// without a pause, and their time counts for `changes`.
    pub repeats: Throttle,
    /// A late renewal costs its holder the lock, so these pause the least.
    pub renewals: Throttle,
}

impl Default for Throttles {
    fn default() -> Self {
        let with_credit = || Throttle {
            credit: CREDIT_OF_READS,
            ..Throttle::new(8)
        };
        Self {
            bodies: Throttle::new(8),
            reads: with_credit(),
            searches: with_credit(),
            inquiries: Throttle::new(1),
            changes: Throttle::new(8),
            releases: Throttle::new(8),
            repeats: Throttle::new(8),
            renewal_bodies: Throttle::new(2),
            renewals: Throttle::new(2),
        }
    }
}

impl Throttles {
    pub fn of(&self, operation: &Operation) -> &Throttle {
        match operation {
            Operation::Renew { .. } => &self.renewals,
            Operation::Release { .. } | Operation::Cancel { .. } | Operation::Revoke { .. } => {
                &self.releases
            }
            _ => &self.changes,
        }
    }
}

/// An access token, and the order of magnitude of the work.
type Class = (Option<Principal>, u32);

#[derive(Debug)]
pub struct Throttle {
    /// Heavy work may use about 1/N of the time.
    time_divisor: u32,
    /// Work goes on without a pause until `busy_until` is this far ahead.
    credit: Duration,
    busy_until: Mutex<Option<Instant>>,
    /// Only the first request of each class waits for `permits`. So the classes alternate, however long their queues are.
    classes: Mutex<BTreeMap<Class, Weak<Queue<()>>>>,
    permits: Arc<Semaphore>,
}

/// Keep this until the work is done.
pub type Turn = OwnedSemaphorePermit;

/// A request got no turn in time.
#[derive(Debug, PartialEq, Eq)]
pub struct NoTurn;

impl Throttle {
    fn new(time_divisor: u32) -> Self {
        Self {
            time_divisor,
            credit: Duration::ZERO,
            busy_until: Mutex::default(),
            classes: Mutex::default(),
            permits: Arc::new(Semaphore::new(MAX_WORK_AT_ONCE as usize)),
        }
    }

    /// Waits for at most half of the time until `deadline`, so that the request has time left for its work.
    pub async fn wait_for_turn(
        &self,
        principal: Option<&Principal>,
        work: u64,
        deadline: std::time::Instant,
    ) -> Result<Turn, NoTurn> {
        let class = self.queue_of((principal.cloned(), work.max(1).ilog(4)));
        let turn = async {
            let _first = class.lock().await;
            let permits = work.clamp(1, MAX_WORK_AT_ONCE) as u32;
            let turn = self.permits.clone().acquire_many_owned(permits).await;
            self.pause().await;
            turn.ok()
        };
        let left = Instant::from_std(deadline).saturating_duration_since(Instant::now());
        timeout(left / 2, turn).await.ok().flatten().ok_or(NoTurn)
    }

    fn queue_of(&self, class: Class) -> Arc<Queue<()>> {
        let mut classes = self.classes.lock();
        classes
            .get(&class)
            .and_then(Weak::upgrade)
            .unwrap_or_else(|| {
                classes.retain(|_, queue| queue.strong_count() > 0);
                let queue = Arc::default();
                classes.insert(class, Arc::downgrade(&queue));
                queue
            })
    }

    /// Waits until the pause is over. The work of other nodes can extend it, but not for ever.
    pub async fn pause(&self) {
        let latest = Instant::now() + MAX_PAUSE;
        let end = || {
            let busy_until = (*self.busy_until.lock())?;
            Some(busy_until.checked_sub(self.credit)?.min(latest))
        };
        while let Some(end) = end().filter(|end| *end > Instant::now() + MIN_PAUSE) {
            sleep_until(end).await;
        }
    }

    /// Records work that has just ended.
    pub fn add_work(&self, took: Duration) {
        let now = Instant::now();
        let mut busy_until = self.busy_until.lock();
        let from = busy_until.map_or(now, |until| until.max(now));
        let latest = now + self.credit + MAX_PAUSE;
        *busy_until = Some((from + took * (self.time_divisor - 1)).min(latest));
    }

    /// Calls `work`, and records how long it takes.
    pub fn measure<T>(&self, work: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        let result = work();
        self.add_work(began.elapsed());
        result
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::join_all;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Sends all requests at once. Each gives 10 ms of work. Returns after how many milliseconds each got its turn.
    async fn turns(requests: &[(&str, u64)], timeout: Duration) -> Vec<Option<u128>> {
        let (throttle, began) = (Throttle::new(4), Instant::now());
        throttle.add_work(10 * MS);
        let request = async |(name, work): &(&str, u64)| {
            let (principal, deadline) = (Principal::new(*name).unwrap(), began + timeout);
            let turn = throttle.wait_for_turn(Some(&principal), *work, deadline.into());
            let _turn = turn.await.ok()?;
            throttle.add_work(10 * MS);
            Some(began.elapsed().as_millis())
        };
        join_all(requests.iter().map(request)).await
    }

    #[tokio::test(start_paused = true)]
    async fn request_is_refused_after_half_of_its_time() {
        let turns = turns(&[("a", 1_024); 4], 200 * MS).await;
        assert_eq!(turns, [Some(30), Some(60), Some(90), None]);
    }

    #[tokio::test(start_paused = true)]
    async fn flood_delays_other_access_tokens_and_smaller_requests_by_one_turn() {
        for other in [("b", 1_000), ("a", 100)] {
            let mut requests = vec![("a", 1_000); 10];
            requests.push(other);
            assert_eq!(turns(&requests, 9_000 * MS).await[10], Some(60));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn reads_pause_only_after_a_second_of_work() {
        let reads = Throttles::default().reads;
        let read_for = async |total: Duration| {
            let began = Instant::now();
            for _ in 0..total.as_millis() / 10 {
                reads.pause().await;
                tokio::time::advance(10 * MS).await;
                reads.add_work(10 * MS);
            }
            began.elapsed()
        };
        assert_eq!(read_for(900 * MS).await, 900 * MS);
        assert!(read_for(1_100 * MS).await >= 6_000 * MS);
        assert_eq!(read_for(1_000 * MS).await, 7_000 * MS);
    }

    #[tokio::test(start_paused = true)]
    async fn short_work_adds_up_and_long_work_is_capped() {
        let (throttle, began) = (Throttle::new(2), Instant::now());
        throttle.add_work(MS);
        assert!(throttle.pause().now_or_never().is_some());
        throttle.add_work(Duration::from_secs(60));
        throttle.pause().await;
        assert_eq!(began.elapsed(), MAX_PAUSE);
    }
}
