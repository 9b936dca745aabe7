//! A candidate whose work runs until the test ends it, even after a loss.

use std::sync::Arc;

use lock_client::{Candidate, Leadership};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

#[derive(Default)]
pub(crate) struct Election {
    state: Mutex<State>,
    work_ended: Notify,
}

#[derive(Default)]
struct State {
    terms: u64,
    leadership: Option<Leadership>,
    end: Option<&'static str>,
}

impl Election {
    /// The loop that `lead` is in the other languages.
    pub(crate) async fn lead(self: Arc<Self>, candidate: Candidate, stop: CancellationToken) {
        let end = loop {
            match stop.run_until_cancelled(candidate.campaign()).await {
                Some(Ok(leadership)) => {
                    let mut state = self.state.lock();
                    state.terms += 1;
                    state.leadership = Some(leadership);
                }
                Some(Err(error)) => break crate::kind(&error),
                None => break "cancelled",
            }
            self.work_ended.notified().await;
            let Some(leadership) = self.state.lock().leadership.take() else {
                continue;
            };
            let was_leader = leadership.is_leader();
            if let Err(error) = leadership.resign().await {
                tracing::warn!(%error, "cannot resign");
            }
            if was_leader {
                break "returned";
            }
        };
        self.state.lock().end = Some(end);
    }

    pub(crate) fn end_work(&self, drops: bool) {
        if drops {
            self.state.lock().leadership = None;
        }
        self.work_ended.notify_one();
    }

    pub(crate) fn state(&self) -> Value {
        let state = self.state.lock();
        let is_leader = state.leadership.as_ref().is_some_and(Leadership::is_leader);
        json!({"terms": state.terms, "is_leader": is_leader, "end": state.end})
    }
}
