//! Counts the round trips of a member's calls, and injects the trial's fault at its moment.

use anyhow::Result;
use faults::{End, Piece, Rule};
use tokio::sync::mpsc::Receiver;
use tokio::time::{Instant, sleep, timeout};

use super::Search;
use super::space::{Call, Fault, FaultKind};
use super::stage::{MOMENT, Progress, Stage, State, until, within};
use crate::command::{error_text, message};

/// The events in the history that mark the start and the end of a trial's fault. Their value is a sentence about it.
pub(crate) const FAULT_BEGINS: &str = "trial-fault";
pub(crate) const FAULT_ENDS: &str = "heal-trial-fault";
/// After the client's name, the sentence about a fault of the server starts with these words.
pub(crate) const SERVER_FAULT: &str = "sees the server";

impl Search<'_> {
    /// Watches a member until it is gone, or until its fault is over.
    pub(super) async fn watch(&self, stage: &Stage<'_>, member: usize, mut tap: Receiver<Piece>) {
        let (own, fault) = (&stage.members[member], stage.fault_of(member));
        let is_idle =
            || fault.is_some_and(|it| it.call.is_idle() && own.call.get() == Some(it.call));
        let piece = tokio::select! {
            piece = find_moment(stage, member, &mut tap) => piece,
            () = until(is_idle), if fault.is_some() => None,
            () = until(|| own.state.get() == State::Gone) => return,
        };
        let Some(fault) = fault else { return };
        if fault.kind.hits_server() {
            return self.await_outage(stage, fault, piece, tap).await;
        }
        stage.is_at_moment.set(true);
        stage.progress.set(Progress::Active);
        own.state.update(|it| it.max(State::Present));
        self.record(stage, FAULT_BEGINS, &describe(fault), None);
        let injected = self.inject(stage, fault, piece, &mut tap).await;
        self.heal(stage, injected).await;
    }

    /// Delays the response until the server stops, and then loses it.
    async fn await_outage(
        &self,
        stage: &Stage<'_>,
        fault: Fault,
        piece: Option<Piece>,
        tap: Receiver<Piece>,
    ) {
        if stage.progress.get() != Progress::Pending {
            return;
        }
        stage.is_at_moment.set(true);
        stage.members[fault.member]
            .state
            .update(|it| it.max(State::Present));
        drop(tap);
        if let Some(piece) = piece {
            self.record(stage, FAULT_BEGINS, &describe(fault), None);
            until(|| !matches!(stage.progress.get(), Progress::Pending | Progress::NoFault)).await;
            piece.reset();
        }
    }

    /// Records a sentence about the member that the fault hits.
    pub(super) fn record(&self, stage: &Stage<'_>, event: &str, words: &str, error: Option<&str>) {
        let client = stage.members[stage.trial.fault.map_or(0, |it| it.member)].client;
        let words = format!("client {client} {words}");
        self.shared
            .recorder
            .nemesis_on(Some(&stage.lock), event, &words, error);
    }

    /// The member's traffic stops for as long as this keeps `piece`, and does not read `tap`.
    async fn inject(
        &self,
        stage: &Stage<'_>,
        fault: Fault,
        piece: Option<Piece>,
        tap: &mut Receiver<Piece>,
    ) -> Result<()> {
        let client = stage.members[fault.member].client;
        match (fault.kind, piece) {
            (FaultKind::Reset, Some(piece)) => piece.reset(),
            (FaultKind::ResetRetries, Some(piece)) => {
                let request = piece.bytes.clone();
                piece.reset();
                let reset_retries = async {
                    while let Some(piece) = tap.recv().await {
                        if piece.bytes == request {
                            piece.reset();
                        }
                    }
                };
                let _elapsed = timeout(3 * MOMENT, reset_retries).await;
            }
            (FaultKind::Pause, piece) => {
                self.shared.processes[client].pause()?;
                drop(piece);
                let forward = async { while tap.recv().await.is_some() {} };
                tokio::select! {
                    () = last(stage) => {}
                    () = forward => {}
                }
            }
            (FaultKind::Disconnect, _held) => {
                self.set_links(client, Rule::Reset).await;
                last(stage).await;
            }
            // For a kill, the member's own task does the rest.
            (_, _held) => last(stage).await,
        }
        Ok(())
    }

    /// Ends a client's fault if it is active, also after [`Self::watch`] was cancelled.
    pub(super) async fn heal(&self, stage: &Stage<'_>, injected: Result<()>) {
        let fault = stage.trial.fault.filter(|it| !it.kind.hits_server());
        let (Some(fault), Progress::Active) = (fault, stage.progress.get()) else {
            return;
        };
        let client = stage.members[fault.member].client;
        self.set_links(client, Rule::Pass).await;
        let resumed = self.shared.processes[client].resume();
        self.end_fault(stage, &resumed.map_err(Into::into).and(injected));
    }

    pub(super) fn end_fault(&self, stage: &Stage<'_>, outcome: &Result<()>) {
        let error = outcome.as_ref().err().map(error_text);
        self.record(
            stage,
            FAULT_ENDS,
            "is no longer disturbed",
            error.as_deref(),
        );
        stage.progress.set(match error {
            None => Progress::Healed(Instant::now()),
            Some(error) => {
                message(&format!("trial {}: {error}", stage.trial));
                Progress::Failed
            }
        });
    }

    async fn set_links(&self, client: usize, rule: Rule) {
        let cluster = self.cluster.lock().await;
        for node in &cluster.members {
            cluster
                .network
                .set_one((End::Client(client), End::Node(*node)), rule);
        }
    }
}

/// Counts round trips, and returns the piece at which the member's fault begins. A series of identical requests, such as
/// polls, counts once. A message that the server pushes counts if the call has had no request.
async fn find_moment(stage: &Stage<'_>, member: usize, tap: &mut Receiver<Piece>) -> Option<Piece> {
    let (own, mut previous, mut is_answered) = (&stage.members[member], Vec::new(), true);
    loop {
        let piece = tap.recv().await?;
        let Some(call) = own.call.get() else { continue };
        let mut round_trips = own.round_trips.borrow_mut();
        let count = round_trips.entry(call).or_default();
        if *count == 0 || !piece.is_reply && is_answered && piece.bytes != previous {
            *count += 1;
            previous.clone_from(&piece.bytes);
        }
        is_answered = piece.is_reply;
        let is_moment = |it: Fault| {
            (it.call, it.round_trip) == (call, *count) && (piece.is_reply || hits_request(it.kind))
        };
        if stage.fault_of(member).is_some_and(is_moment) {
            return Some(piece);
        }
    }
}

/// Whether the fault begins before the server has the request. The others begin before the client has the response.
fn hits_request(kind: FaultKind) -> bool {
    matches!(
        kind,
        FaultKind::Delay | FaultKind::Disconnect | FaultKind::ResetRetries
    )
}

/// Waits for the length of a fault. A long one ends soon after a takeover, while the new holder's lease is still valid.
async fn last(stage: &Stage<'_>) {
    let grants = stage.grants.borrow().len();
    if stage.trial.is_long() {
        sleep(stage.ttl - MOMENT.min(stage.ttl)).await;
        within(stage.ttl + 2 * MOMENT, || {
            stage.grants.borrow().len() > grants
        })
        .await;
    }
    sleep(2 * MOMENT).await;
}

fn describe(fault: Fault) -> String {
    let what = match fault.kind {
        FaultKind::Pause => "is paused",
        FaultKind::Delay => "has its traffic delayed",
        FaultKind::KillServer | FaultKind::RestartServer => "has its response delayed",
        FaultKind::Disconnect => "is disconnected",
        FaultKind::Reset => "loses a response to a connection reset",
        FaultKind::ResetRetries => "loses a request and its retries to connection resets",
        FaultKind::Kill => "is about to be killed",
    };
    let call = match fault.call {
        Call::Wait => return format!("{what} while it waits"),
        Call::Hold => return format!("{what} while it holds the lock"),
        Call::Acquire | Call::Enqueue => "of its acquire",
        Call::Wake => "after its wait",
        Call::Renew => "of its renewal",
        Call::Release => "of its release",
    };
    format!("{what} in round trip {} {call}", fault.round_trip)
}
