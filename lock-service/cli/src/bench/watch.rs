//! The mode `watch`: many clients watch one lock, while one more client acquires and releases it.

use std::io;
use std::time::Duration;

use futures::stream::{BoxStream, StreamExt};
use lock_client::{Client, Error, EventType, LockEvent, LockName};
use lock_load::{Client as _, Measured, Plan, Progress};
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::client::LockClient;

/// The rate of changes if the user gives no `--rate`.
const CHANGES_PER_SECOND: f64 = 10.0;

/// Reads the events of the lock. A grant's `owner` holds the time of its request, in microseconds since `began`.
struct Watcher {
    client: Client,
    lock: LockName,
    began: Instant,
    events: Option<BoxStream<'static, Result<LockEvent, Error>>>,
}

impl lock_load::Client for Watcher {
    fn steps(&self) -> &'static [&'static str] {
        &["event"]
    }

    async fn prepare(&mut self) -> io::Result<()> {
        let watch = self.client.watch_lock(self.lock.clone());
        let (_, watch) = watch.from_now().await.map_err(io::Error::other)?;
        self.events = Some(watch.stream().boxed());
        Ok(())
    }

    async fn step(&mut self, _: usize, _: Instant) -> io::Result<Instant> {
        let Some(events) = &mut self.events else {
            return Err(io::Error::other("nothing is watched"));
        };
        loop {
            match events.next().await {
                Some(Ok(event)) if event.event_type == EventType::Granted => {
                    let owner = event.owner.as_ref().and_then(|it| it.as_str().parse().ok());
                    if let Some(micros) = owner {
                        return Ok(self.began + Duration::from_micros(micros));
                    }
                }
                Some(Ok(_)) => {}
                Some(Err(error)) => return Err(io::Error::other(error)),
                None => return Err(io::ErrorKind::UnexpectedEof.into()),
            }
        }
    }

    async fn clean_up(&mut self) -> io::Result<()> {
        self.events = None;
        Ok(())
    }
}

/// Measures the time from a request for the lock until each watcher receives the event of the grant. The watchers are
/// spread evenly over `clients`.
pub(super) async fn run(
    watchers: usize,
    clients: &[Client],
    lock: &LockName,
    mut writer: LockClient,
    plan: Plan,
    interrupt: impl Future<Output = ()>,
    report: impl FnMut(Progress),
) -> io::Result<Measured> {
    let began = Instant::now();
    let watchers = clients.iter().cycle().take(watchers).map(|client| Watcher {
        client: client.clone(),
        lock: lock.clone(),
        began,
        events: None,
    });
    let plan_of_watchers = Plan { rate: None, ..plan };
    let rate = plan.rate.unwrap_or(CHANGES_PER_SECOND);
    let measured = tokio::select! {
        measured = lock_load::run(watchers.collect(), plan_of_watchers, interrupt, report) => measured,
        Err(error) = change(&mut writer, began, rate) => Err(error),
    };
    // Keep the measurement even if the clean-up fails: the lease expires soon anyway.
    let _ = writer.clean_up().await;
    measured
}

/// Acquires and releases the lock `rate` times per second, until a request fails.
async fn change(writer: &mut LockClient, began: Instant, rate: f64) -> io::Result<()> {
    let mut changes = interval(Duration::from_secs_f64(1.0 / rate));
    changes.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let due = changes.tick().await;
        writer.owner = Some(began.elapsed().as_micros().to_string());
        for step in 0..writer.steps().len() {
            writer.step(step, due).await?;
        }
    }
}
