//! Lets heavy commands and reads wait for their [turn](crate::throttle).

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use lock_model::{Command, LeaseId, LockTable, Operation, Principal};
use raft_core::simulated_host::spawn_blocking;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::Service;
use crate::http::problem::Failure;
use crate::throttle::{MAX_WORK_AT_ONCE, Turn, is_heavy};

/// If a command takes longer, the next one need not wait for it. Otherwise distant nodes would get little done.
pub(super) const MAX_TURN: Duration = Duration::from_millis(25);

/// The turn of a command. It ends when this is dropped, or after [`MAX_TURN`] for each [`MAX_WORK_AT_ONCE`] of its work.
pub(super) struct CommandTurn {
    turn: Weak<Turn>,
    _timer: AbortOnDropHandle<()>,
}

impl CommandTurn {
    fn new(turn: Turn, work: u64) -> Self {
        let turn = Arc::new(turn);
        let limit = MAX_TURN * (work / MAX_WORK_AT_ONCE).max(1) as u32;
        Self {
            turn: Arc::downgrade(&turn),
            _timer: AbortOnDropHandle::new(tokio::spawn(async move {
                sleep(limit).await;
                drop(turn);
            })),
        }
    }

    /// Lifts the time limit, for work that follows the commit. `None` if the turn is over.
    pub(super) fn keep(self) -> Option<Arc<Turn>> {
        self.turn.upgrade()
    }
}

impl Service {
    /// A light command needs no turn. Keep the result until the command is applied.
    pub(super) async fn wait_to_propose(
        &self,
        command: &Command,
        deadline: Instant,
    ) -> Result<Option<CommandTurn>, Failure> {
        let work = self.read(|table| table.work_of(&command.operation));
        if !is_heavy(work) {
            return Ok(None);
        }
        let throttle = match &command.operation {
            Operation::Acquire(acquire) if self.read(|table| table.is_in_queue(acquire)) => {
                &self.throttles.repeats
            }
            other => self.throttles.of(other),
        };
        let principal = command.principal.as_ref();
        // The box keeps the futures of light requests small.
        let turn = Box::pin(throttle.wait_for_turn(principal, work, deadline)).await?;
        Ok(Some(CommandTurn::new(turn, work)))
    }

    /// Calls `build` with a copy of the lock table. If `work` is heavy, `build` waits for its turn, and runs on another
    /// thread.
    pub async fn build_response<R: Send + 'static>(
        &self,
        work: u64,
        principal: Option<Principal>,
        deadline: Instant,
        build: impl FnOnce(&LockTable) -> R + Send + 'static,
    ) -> Result<R, Failure> {
        if !is_heavy(work) {
            return Ok(build(&self.table()));
        }
        let throttles = self.throttles.clone();
        let turn = throttles
            .reads
            .wait_for_turn(principal.as_ref(), work, deadline);
        let (turn, table) = (turn.await?, self.table());
        let built = spawn_blocking(move || {
            let _turn = turn;
            throttles.reads.measure(move || build(&table))
        });
        built.await.map_err(|error| Failure::internal(&error))
    }

    /// Like [`Self::build_response`], for a page or a search whose work is not known before.
    pub async fn build_listing<R: Send + 'static>(
        &self,
        principal: Option<Principal>,
        deadline: Instant,
        build: impl FnOnce(&LockTable) -> R + Send + 'static,
    ) -> Result<R, Failure> {
        self.build_response(u64::MAX, principal, deadline, build)
            .await
    }

    pub(super) fn is_lease_heavy(&self, lease: LeaseId) -> bool {
        is_heavy(self.read(|table| table.work_of_lease(lease)))
    }
}
