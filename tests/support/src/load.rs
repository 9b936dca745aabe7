//! Runs clients that acquire and keep one lock after another, while a test disturbs the nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::{Acquire, new_secret, until};

/// A client of real or simulated nodes.
pub trait Writer: Send + Sync + 'static {
    /// What the client knows of a lock that it holds.
    type Grant: Clone + Send + 'static;
    /// The time between a grant and the next request.
    const PAUSE: Duration;

    /// Repeats the request until it is granted.
    fn write(&self, request: Acquire) -> impl Future<Output = Self::Grant> + Send;
}

/// Writers in the background. Dropping it ends them.
pub struct Load<W: Writer> {
    began: Instant,
    shared: Arc<Shared<W::Grant>>,
    writers: JoinSet<()>,
}

struct Shared<G> {
    /// Each grant, and when it came.
    grants: Mutex<Vec<(Instant, G)>>,
    stop: AtomicBool,
}

impl<W: Writer> Load<W> {
    /// Starts one writer.
    pub fn start(writer: W) -> Self {
        Self::start_all([writer])
    }

    /// Starts several writers.
    pub fn start_all(writers: impl IntoIterator<Item = W>) -> Self {
        let shared = Arc::new(Shared {
            grants: Mutex::new(Vec::new()),
            stop: AtomicBool::new(false),
        });
        let mut tasks = JoinSet::new();
        for writer in writers {
            tasks.spawn(write_until_stopped(writer, shared.clone()));
        }
        Self {
            began: Instant::now(),
            shared,
            writers: tasks,
        }
    }

    /// The grants so far.
    pub fn grants(&self) -> Vec<W::Grant> {
        let grants = self.shared.grants.lock();
        grants.iter().map(|(_, grant)| grant.clone()).collect()
    }

    /// The longest time without a grant, from the start until now.
    pub fn longest_gap(&self) -> Duration {
        let mut times = vec![self.began];
        times.extend(self.shared.grants.lock().iter().map(|(at, _)| *at));
        times.push(Instant::now());
        let gaps = times.windows(2).map(|pair| pair[1] - pair[0]);
        gaps.max().unwrap_or_default()
    }

    /// Waits until the number of grants has grown by `more`.
    pub async fn until_acknowledged(&self, more: usize) {
        let acknowledged = || self.shared.grants.lock().len();
        let expected = acknowledged() + more;
        let is_enough = async || acknowledged() >= expected;
        until("enough grants are acknowledged", is_enough).await;
    }

    /// Waits for the requests in flight, and returns all grants. Panics if a writer has panicked.
    pub async fn finish(mut self) -> Vec<W::Grant> {
        self.shared.stop.store(true, Ordering::SeqCst);
        std::mem::take(&mut self.writers).join_all().await;
        self.grants()
    }
}

async fn write_until_stopped<W: Writer>(writer: W, shared: Arc<Shared<W::Grant>>) {
    while !shared.stop.load(Ordering::SeqCst) {
        let grant = writer.write(Acquire::new(&new_secret())).await;
        shared.grants.lock().push((Instant::now(), grant));
        sleep(W::PAUSE).await;
    }
}
