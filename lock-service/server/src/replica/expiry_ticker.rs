//! Proposes ticks, which are entries that only advance cluster time, so that leases and waits end on time. Also creates
//! the lock table and the first access token of a new cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lock_model::{ClusterId, Command, ModelVersion, Operation, Settings, Timestamp};
use metrics::counter;
use raft_core::{Node, StateMachine};

use crate::auth::Auth;
use crate::cluster_clock::{AppliedClock, WallClockWatch, token_floor, unix_ms, whole_ms};
use crate::replica::machine::LockMachine;
use crate::replica::model_raise::LOWEST_SERVED;
use crate::replica::node_context::DeadlineTimer;
use crate::telemetry::metrics::TICKS;

/// While a deadline is pending, the leader commits at least this often. A failover extends leases by at
/// most this time plus the time without a leader.
const COMMIT_INTERVAL: Duration = Duration::from_millis(400);
/// Every entry expires the leases and waits that are due. So a tick is needed only after this long without an entry.
const QUIET_INTERVAL: Duration = Duration::from_millis(10);
/// How often the ticker runs if no deadline is pending.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
const MAX_BACKLOG_PAUSE: Duration = Duration::from_millis(20);
const FAILED_PAUSE: Duration = Duration::from_millis(50);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Proposes ticks only while this node leads.
pub struct Ticker {
    pub node: Arc<Node<LockMachine>>,
    pub clock: AppliedClock,
    pub deadline_timer: DeadlineTimer,
    pub auth: Arc<Auth>,
}

enum Action {
    Propose(Box<Command>),
    Wait(Duration),
}

impl Action {
    fn propose(command: impl Into<Command>) -> Self {
        Self::Propose(Box::new(command.into()))
    }
}

impl Ticker {
    pub async fn run(self) {
        // These outlast a leadership, because a node that was paused may lose it for a moment without an election.
        let (mut wall_clock, mut must_raise) = (WallClockWatch::default(), false);
        loop {
            let mut leadership = tokio::select! {
                biased;
                leadership = self.node.wait_for_leadership() => leadership,
                () = self.store_initial_admin() => self.node.wait_for_leadership().await,
            };
            tokio::select! {
                biased;
                () = leadership.lost() => {}
                () = self.propose_ticks(&mut wall_clock, &mut must_raise) => {}
            }
        }
    }

    /// A follower proposes the first access token too, because a leader without the setting would admit anyone.
    async fn store_initial_admin(&self) {
        while self.auth.initial_admin_change().is_some() {
            // A node that still replays its log does not know whether the cluster has access tokens.
            let deadline = Instant::now() + self.node.time_limit(PROPOSE_TIMEOUT);
            if self.initial_admin_command().is_some()
                && self.node.read_barrier(deadline).await.is_ok()
                && let Some(command) = self.initial_admin_command()
                && let Err(error) = self.node.propose(&command, deadline).await
            {
                tracing::debug!(%error, "cannot store the first access token");
            }
            tokio::time::sleep(FAILED_PAUSE).await;
        }
    }

    /// Returns the command that stores --initial-admin, if the lock table exists and has no access tokens.
    fn initial_admin_command(&self) -> Option<Command> {
        let moment = self.node.read(|machine| {
            let table = &machine.table;
            table.has_version(LOWEST_SERVED).then(|| table.moment())
        })?;
        let (change, terms) = (self.auth.initial_admin_change()?, None);
        Some(
            Command::from(Operation::ChangeAccessToken { change, terms })
                .if_unchanged_since(moment),
        )
    }

    async fn propose_ticks(&self, wall_clock: &mut WallClockWatch, must_raise: &mut bool) {
        let mut more_due = false;
        loop {
            // A machine that continues from a snapshot of its memory needs no election. But its clock is then set forward.
            *must_raise |= wall_clock.has_jumped();
            // The clock can also be set back, or the cluster can get the model version that follows such a clock.
            *must_raise |= self
                .node
                .read(|machine| machine.table.must_learn_of_late_clock(token_floor()));
            let raise = must_raise.then(|| self.node.read(LockMachine::after_election));
            let action = match raise.flatten() {
                Some(command) => Action::propose(command),
                None => self.next_action(),
            };
            let command = match action {
                _ if more_due => Operation::Tick.into(),
                Action::Propose(command) => *command,
                Action::Wait(pause) => {
                    // After the pause, or when an earlier deadline appears, decide again.
                    let _ = tokio::time::timeout(pause, self.deadline_timer.fired()).await;
                    continue;
                }
            };
            let began = Instant::now();
            let deadline = began + self.node.time_limit(PROPOSE_TIMEOUT);
            let proposed = self.node.propose(&command, deadline).await;
            more_due = proposed.as_ref().is_ok_and(|it| it.response.more_due);
            if more_due {
                // A long backlog must leave half of the time to the clients.
                tokio::time::sleep(began.elapsed().min(MAX_BACKLOG_PAUSE)).await;
            }
            match proposed {
                Ok(_) if command.operation == Operation::Tick => counter!(TICKS).increment(1),
                Ok(_) if matches!(command.operation, Operation::AdvanceFencingCounter { .. }) => {
                    *must_raise = false
                }
                Ok(_) => {}
                Err(error) => {
                    tracing::debug!(%error, "cannot advance cluster time");
                    tokio::time::sleep(FAILED_PAUSE).await;
                }
            }
        }
    }

    /// Histories count their dates by the cluster clock, which stops in an outage.
    fn is_date_wrong(&self) -> bool {
        let now = self.clock.estimate();
        let date = self.node.read(|machine| machine.table.unix_ms_at(now));
        // The estimate is behind by one commit.
        let allowed_ms = || whole_ms(self.node.time_limit(PROPOSE_TIMEOUT));
        date.is_some_and(|date| date.abs_diff(unix_ms()) > allowed_ms())
    }

    fn next_action(&self) -> Action {
        // Until the pause is computed below, every new deadline fires the timer, so that none is missed.
        self.deadline_timer.set(Timestamp(u64::MAX));
        let (version, has_deadline, urgent) = self.node.read(|machine| {
            let table = &machine.table;
            let has_deadline = table.next_deadline().is_some();
            (
                table.model_version(),
                has_deadline,
                table.next_urgent_deadline(),
            )
        });
        if version.is_none() {
            return Action::propose(Operation::Bootstrap {
                cluster_id: ClusterId(self.node.cluster_id().0.to_be_bytes()),
                token_floor: token_floor(),
                settings: Settings::default(),
                model_version: ModelVersion::LATEST,
            });
        }
        if let Some(command) = self.initial_admin_command() {
            return Action::propose(command);
        }
        if !has_deadline {
            return Action::Wait(IDLE_INTERVAL);
        }
        if self.is_date_wrong() {
            return Action::propose(Operation::SetWallClock { unix_ms: unix_ms() });
        }
        // Tombstones go with the entries that come anyway.
        let next_deadline = urgent.unwrap_or(Timestamp::NEVER);
        let due_in = Duration::from_millis(self.clock.estimate().ms_until(next_deadline));
        let silent = self.clock.last_applied_at().elapsed();
        let pause = due_in
            .max(QUIET_INTERVAL.saturating_sub(silent))
            .min(COMMIT_INTERVAL.saturating_sub(silent));
        if pause.is_zero() {
            return Action::propose(Operation::Tick);
        }
        self.deadline_timer.set(next_deadline);
        Action::Wait(pause)
    }
}
