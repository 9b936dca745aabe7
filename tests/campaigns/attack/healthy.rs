//! Clients that behave well.

use std::sync::Arc;
use std::time::Duration;

use lock_client::{Client, Error};
use lock_load::Latencies;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, interval};

const TTL: Duration = Duration::from_secs(5);
const CYCLES_PER_SECOND: u32 = 20;

/// The healthy clients. One client keeps a lease, and acquires further locks many times a second. The other clients
/// acquire locks as fast as they can.
pub struct Healthy {
    seen: Arc<Mutex<Seen>>,
    _clients: JoinSet<()>,
    stop: oneshot::Sender<()>,
    loss: JoinHandle<Option<String>>,
}

/// What the clients have noticed since the last call of [`Healthy::take`].
pub struct Seen {
    since: Instant,
    pub took: Duration,
    /// How long it took to acquire and release another lock, counted from the planned start.
    pub cycles: Latencies,
    pub errors: Vec<String>,
    /// How often the other clients have acquired and released a lock.
    pub others: u64,
}

impl Default for Seen {
    fn default() -> Self {
        Self {
            since: Instant::now(),
            took: Duration::ZERO,
            cycles: Latencies::default(),
            errors: Vec::new(),
            others: 0,
        }
    }
}

impl Healthy {
    pub async fn start(client: &Client, others: usize) -> Self {
        let kept = client
            .lock("healthy/kept")
            .ttl(TTL)
            .acquire()
            .await
            .expect("a calm cluster grants a lock");
        let (stop, stopped) = oneshot::channel();
        let loss = tokio::spawn(async move {
            tokio::select! {
                loss = kept.lost() => Some(loss.to_string()),
                _ = stopped => None,
            }
        });
        let seen = Arc::<Mutex<Seen>>::default();
        let mut clients = JoinSet::new();
        clients.spawn(cycle_regularly(client.clone(), seen.clone()));
        for number in 0..others {
            let (client, seen) = (client.clone(), seen.clone());
            clients.spawn(async move {
                let lock = format!("{}{number}", crate::attacks::PREFIX);
                loop {
                    if cycle(&client, &lock).await.is_ok() {
                        seen.lock().others += 1;
                    }
                }
            });
        }
        Self {
            seen,
            _clients: clients,
            stop,
            loss,
        }
    }

    pub fn take(&self) -> Seen {
        let mut seen = std::mem::take(&mut *self.seen.lock());
        seen.took = seen.since.elapsed();
        seen
    }

    /// Returns why the lease was lost, if it was.
    pub async fn stop(self) -> Option<String> {
        // Nobody receives this if the lease was lost.
        let _ = self.stop.send(());
        self.loss.await.expect("the task does not panic")
    }
}

/// Acquires and releases locks at a fixed rate. Each cycle has its own lock, so a slow cycle does not delay the next.
async fn cycle_regularly(client: Client, seen: Arc<Mutex<Seen>>) {
    let mut ticks = interval(Duration::from_secs(1) / CYCLES_PER_SECOND);
    let mut cycles = JoinSet::new();
    for number in 0..u64::MAX {
        let due = ticks.tick().await;
        let (client, seen) = (client.clone(), seen.clone());
        cycles.spawn(async move {
            let done = cycle(&client, &format!("healthy/{number}")).await;
            let mut seen = seen.lock();
            seen.cycles.add(due.elapsed());
            seen.errors
                .extend(done.err().map(|error| error.to_string()));
        });
        while cycles.try_join_next().is_some() {}
    }
}

async fn cycle(client: &Client, lock: &str) -> Result<(), Error> {
    let held = client.lock(lock).ttl(TTL).acquire().await?;
    held.release().await?;
    Ok(())
}
