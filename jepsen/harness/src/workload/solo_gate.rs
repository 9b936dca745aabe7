//! Lets a single client acquire locks around a restart, while the others wait. [`super::solo`] says why.

use std::time::Duration;

use tokio::sync::watch;

/// How long a fault waits for the first grant of a solo.
const BEGIN_LIMIT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Wanted,
    Begun,
    Granted,
    AfterFault,
}

#[derive(Clone, Copy, Debug, Default)]
struct State {
    stage: Option<Stage>,
    client: Option<usize>,
}

#[derive(Debug, Default)]
pub(crate) struct SoloGate(watch::Sender<State>);

impl SoloGate {
    /// Asks for a solo, and waits for its first grant. Call this before the fault, and [`Self::note_fault`] after it.
    pub(crate) async fn request(&self) {
        self.advance(None, Stage::Wanted);
        let mut state = self.0.subscribe();
        let granted = state.wait_for(|state| state.stage == Some(Stage::Granted));
        // The fault is useful without a solo too.
        let _ = tokio::time::timeout(BEGIN_LIMIT, granted).await;
    }

    pub(crate) fn note_fault(&self) {
        self.0
            .send_modify(|state| state.stage = state.client.map(|_| Stage::AfterFault));
    }

    /// Returns whether this client is to do the solo. Then it must call [`Self::end`].
    pub(super) fn try_begin(&self, client: usize) -> bool {
        let has_begun = self.advance(Some(Stage::Wanted), Stage::Begun);
        if has_begun {
            self.0.send_modify(|state| state.client = Some(client));
        }
        has_begun
    }

    pub(super) fn note_grant(&self) {
        self.advance(Some(Stage::Begun), Stage::Granted);
    }

    pub(super) fn is_after_fault(&self) -> bool {
        self.0.borrow().stage == Some(Stage::AfterFault)
    }

    pub(super) fn end(&self) {
        self.0.send_replace(State::default());
    }

    /// Waits while another client does a solo.
    pub(super) async fn pass(&self, client: usize) {
        let is_open = |state: &State| state.client.is_none_or(|solo| solo == client);
        // This cannot fail, because `self` owns the sender.
        let _ = self.0.subscribe().wait_for(is_open).await;
    }

    fn advance(&self, from: Option<Stage>, to: Stage) -> bool {
        self.0.send_if_modified(|state| {
            let is_due = state.stage == from;
            if is_due {
                state.stage = Some(to);
            }
            is_due
        })
    }
}
