//! Watches whether the app still asks if it leads, for `--poll-timeout`.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

use super::metrics;

/// The timeout is counted in this many sleeps. The app cannot poll a paused sidecar, and a pause uses up only one of them.
const STEPS: u32 = 10;

/// Without a timeout, the app always counts as polling. With one, it does from its first poll.
#[derive(Clone)]
pub(super) struct Polls {
    arrived: Arc<Notify>,
    is_polling: watch::Sender<bool>,
}

impl Polls {
    pub(super) fn start(timeout: Option<Duration>, tasks: &mut JoinSet<()>) -> Self {
        let polls = Self {
            arrived: Arc::default(),
            is_polling: watch::Sender::new(timeout.is_none()),
        };
        if let Some(timeout) = timeout {
            polls.publish(false);
            tasks.spawn(polls.clone().watch(timeout));
        }
        polls
    }

    pub(super) fn record(&self) {
        self.arrived.notify_one();
    }

    /// Cancellation safe.
    pub(super) async fn wait_until_polled(&self) {
        self.wait_for(true).await;
    }

    /// Cancellation safe.
    pub(super) async fn wait_until_silent(&self) {
        self.wait_for(false).await;
    }

    async fn wait_for(&self, wanted: bool) {
        // This cannot fail, because `self` has the sender.
        let _ = self
            .is_polling
            .subscribe()
            .wait_for(|it| *it == wanted)
            .await;
    }

    async fn watch(self, timeout: Duration) {
        loop {
            let silence = async {
                for _ in 0..STEPS {
                    tokio::time::sleep(timeout / STEPS).await;
                }
            };
            tokio::select! {
                biased;
                () = self.arrived.notified() => self.publish(true),
                () = silence => self.publish(false),
            }
        }
    }

    fn publish(&self, is_polling: bool) {
        self.is_polling
            .send_if_modified(|it| std::mem::replace(it, is_polling) != is_polling);
        metrics::set_app_polling(is_polling);
    }
}
