//! Reports waits, holds and losses: to the program's observers, and as the spans `palisade.wait` and `palisade.hold`.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use lock_api::{FencingToken, LeaseHold, LockName};
use parking_lot::Mutex;
use tokio::task::AbortHandle;
use tracing::field::Empty;
use tracing::{Span, info_span};

use crate::keep_alive::View;
use crate::observer::{LockObservation, ObservationKind};
use crate::{BootTime, Client, Error, Loss};

/// A wait or a hold that has begun.
#[derive(Debug)]
struct Period {
    client: Client,
    locks: Vec<LockName>,
    token: Option<FencingToken>,
    /// Set for a hold.
    view: Option<View>,
    began: BootTime,
    span: Span,
}

impl Period {
    fn tell_observers(&self, kind: ObservationKind, error: Option<&Error>) {
        let observation = LockObservation {
            kind,
            locks: &self.locks,
            token: self.token,
            duration: self.client.now().saturating_since(self.began),
            error,
            loss_cause: error.and(self.view.as_ref()).and_then(View::loss_cause),
        };
        for observer in self.client.observers.iter() {
            if catch_unwind(AssertUnwindSafe(|| observer(&observation))).is_err() {
                tracing::warn!(kind = kind.as_str(), "an observer has panicked");
            }
        }
    }

    fn end(&self, kind: ObservationKind, error: Option<&Error>) {
        self.span.record("palisade.outcome", kind.as_str());
        self.span
            .record("palisade.fencing_token", self.token.map(|token| token.0));
        if kind == ObservationKind::Lost {
            self.span.record("otel.status_code", "error");
        }
        self.tell_observers(kind, error);
    }
}

fn join(locks: &[LockName]) -> String {
    let names: Vec<&str> = locks.iter().map(LockName::as_str).collect();
    names.join(",")
}

/// The wait for locks. If it is dropped before it has ended, it has failed.
pub(crate) struct Wait {
    period: Period,
    has_ended: bool,
}

impl Wait {
    pub(crate) fn begin(client: &Client, locks: Vec<LockName>) -> Self {
        let span = info_span!(
            "palisade.wait",
            palisade.locks = join(&locks),
            palisade.fencing_token = Empty,
            palisade.outcome = Empty,
        );
        let period = Period {
            client: client.clone(),
            locks,
            token: None,
            view: None,
            began: client.now(),
            span,
        };
        period.tell_observers(ObservationKind::Waiting, None);
        Self {
            period,
            has_ended: false,
        }
    }

    pub(crate) fn fail(mut self, error: &Error) {
        self.has_ended = true;
        self.period.end(ObservationKind::Failed, Some(error));
    }

    /// Ends the wait, and begins the hold. Returns `None` if nobody is interested in the hold.
    pub(crate) fn succeed(
        mut self,
        holds: &[LeaseHold],
        token: FencingToken,
        view: &View,
    ) -> Option<Hold> {
        self.has_ended = true;
        self.period.locks = holds.iter().map(|hold| hold.lock.clone()).collect();
        self.period.token = Some(token);
        self.period.end(ObservationKind::Acquired, None);
        let Period { client, locks, .. } = &self.period;
        let span = info_span!(
            "palisade.hold",
            palisade.locks = join(locks),
            palisade.fencing_token = Empty,
            palisade.outcome = Empty,
            otel.status_code = Empty,
        );
        if span.is_disabled() && client.observers.is_empty() {
            return None;
        }
        let period = Arc::new(Mutex::new(Some(Period {
            client: client.clone(),
            locks: locks.clone(),
            token: Some(token),
            view: Some(view.clone()),
            began: client.now(),
            span,
        })));
        let (view, watched) = (view.clone(), Arc::clone(&period));
        let watcher = tokio::spawn(async move { end_hold(&watched, Some(view.lost().await)) });
        Some(Hold {
            period,
            watcher: watcher.abort_handle(),
        })
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        if !self.has_ended {
            self.period.end(ObservationKind::Failed, None);
        }
    }
}

/// The hold of locks. A task reports a loss when it happens, even if the program does not use the guard.
#[derive(Debug)]
pub(crate) struct Hold {
    /// Whoever takes the period reports its end.
    period: Arc<Mutex<Option<Period>>>,
    watcher: AbortHandle,
}

impl Hold {
    /// Reports the end, unless the task has done so.
    pub(crate) fn end(self, loss: Option<Loss>) {
        self.watcher.abort();
        end_hold(&self.period, loss);
    }
}

fn end_hold(period: &Mutex<Option<Period>>, loss: Option<Loss>) {
    let Some(period) = period.lock().take() else {
        return;
    };
    match loss {
        None => period.end(ObservationKind::Released, None),
        Some(loss) => period.end(ObservationKind::Lost, Some(&Error::Lost(loss))),
    }
}
