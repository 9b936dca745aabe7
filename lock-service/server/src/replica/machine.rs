//! The lock table as a replicated state machine: applies entries, writes and reads snapshots, and
//! notifies the tasks and requests that wait on this node.

use std::io::{self, BufReader, BufWriter, Read, Write};
use std::time::{Duration, Instant};

use lock_model::{
    Command, ComparedLock, EndedSpan, Entry, EntryOutcome, LockChange, LockTable, Operation,
    Position, Principal, Refusal, Response, Span, SpanEnd, Timestamp,
};
use raft_core::{EntryContext, MachineError, Priority, SnapshotWriter, StateMachine};

use crate::cluster_clock::{date_of_floor, token_floor, unix_ms};
use crate::replica::node_context::NodeContext;
use crate::replica::reconcile::{AtNode, Due, reconcile};
use crate::replica::span_inbox::AppliedEntry;
use crate::replica::watched_locks::WatchedLocks;
use crate::telemetry::metrics::EventCounters;

/// An ordinary command takes a few microseconds to apply.
const SLOW_COMMAND: Duration = Duration::from_micros(100);

/// The lock table as the state machine of the Raft group.
#[derive(Debug)]
pub struct LockMachine {
    /// The replicated state. The other fields belong to this node.
    pub table: LockTable,
    context: NodeContext,
    counters: EventCounters,
    /// Whether the table comes from a snapshot, and no entry was applied to it yet.
    is_restored: bool,
    /// The spans that the current command has ended. A field, so that its memory is reused.
    ended: Vec<EndedSpan>,
}

impl LockMachine {
    pub(crate) fn new(context: NodeContext) -> Self {
        Self {
            table: LockTable::new(),
            context,
            counters: EventCounters::new(),
            is_restored: false,
            ended: Vec::new(),
        }
    }

    pub(crate) fn watched_locks(&self) -> &WatchedLocks {
        &self.context.watched_locks
    }

    /// Each node counts the commands of all nodes, so the throttles limit the whole cluster.
    fn throttle_after(&self, command: &Command, took: Duration) {
        if took >= SLOW_COMMAND {
            self.context.throttles.of(&command.operation).add_work(took);
        }
    }

    /// Logs the expiries of the last command, and passes its spans to the record. `before` is the position before it.
    fn report_spans(&mut self, command: &Command, before: Position) {
        let is_replayed = !self.context.caught_up.is_cancelled();
        let is_loss = |it: &&EndedSpan| it.end.is_loss() && it.span.hold.is_some();
        for loss in self.ended.iter().filter(is_loss) {
            let owner = loss.span.owner.clone();
            self.context.event_notes.add_loser(loss.position, owner);
            if loss.end == SpanEnd::Expired && !is_replayed {
                self.log_expiry(&loss.span);
            }
        }
        if let Some(inbox) = &self.context.span_inbox {
            let applied = AppliedEntry {
                before,
                after: self.table.last_position(),
                clock: self.table.clock(),
                last_token: self.table.token_counter(),
                applied_unix_ms: unix_ms(),
                is_replayed,
                leaders_unix_ms: match command.operation {
                    Operation::AdvanceFencingCounter { floor } => Some(date_of_floor(floor)),
                    _ => None,
                },
            };
            inbox.add(applied, &mut self.ended);
        }
        self.ended.clear();
    }

    fn log_expiry(&self, span: &Span) {
        let limit = &self.context.logged_expiries;
        if let Some(skipped) = limit.admit(span.lock.clone(), Instant::now()) {
            tracing::info!(
                lock = span.lock.as_str(),
                owner = span.owner.as_str(),
                access_token = span.principal.as_ref().map(Principal::as_str),
                fencing_token = span.hold.map(|hold| hold.token.0),
                ttl_ms = span
                    .hold
                    .and_then(|hold| hold.renewal)
                    .map(|(ttl_ms, _)| ttl_ms),
                skipped,
                "a lock has expired, because its lease was not renewed"
            );
        }
    }
}

impl StateMachine for LockMachine {
    /// The model version in the table decides the rules and the encoding. And a node whose table was wrong must not
    /// grant locks again just because it was upgraded.
    const BUILDS_AGREE: bool = true;

    type Command = Command;
    type Response = EntryOutcome;

    fn rejects_new_members(&self) -> Option<String> {
        self.context.rejects_new_members()
    }

    fn apply(
        &mut self,
        entry: EntryContext,
        command: Command,
    ) -> Result<EntryOutcome, MachineError> {
        let at = Entry {
            index: entry.index,
            now: Timestamp(entry.stamp),
        };
        let (began, before) = (Instant::now(), self.table.last_position());
        let outcome = self.table.apply_and_report(at, &command, &mut self.ended);
        self.throttle_after(&command, began.elapsed());
        if let Response::Refused(refusal @ Refusal::EntryOutOfOrder { .. }) = &outcome.response {
            return Err(MachineError(refusal.to_string()));
        }
        if self.context.check_invariants {
            self.table
                .check()
                .map_err(|found| MachineError(found.to_string()))?;
        }
        if let Some(record) = &self.context.record {
            record.add(&entry, &command, &outcome).map_err(|error| {
                MachineError(format!("cannot record an applied entry: {error}"))
            })?;
        }
        self.report_spans(&command, before);
        self.context.clock.record_applied(self.table.clock());
        self.context
            .deadline_timer
            .update(self.table.next_urgent_deadline());
        // Update the access tokens now, before any client learns that they have changed.
        self.context.auth.update_from(&self.table);
        if std::mem::take(&mut self.is_restored) {
            // `restore` is too early for this: waiters would propose before the new table is in use, and get no
            // response.
            self.context.waiters.notify_state_replaced();
            // A watch may have begun on the old table after `restore`.
            self.context.watched_locks.notify_state_replaced();
        }
        self.context
            .watched_locks
            .notify(&command.operation, &outcome);
        self.context.waiters.notify(&outcome.events);
        if let Operation::ReportDeliveries { deliveries, .. } = &command.operation {
            // The client may still wait here through an earlier delivery, or this node was wrongly reported as lost.
            for delivery in deliveries {
                let in_table = self.table.find_delivery(*delivery);
                if reconcile(AtNode::Open, in_table) == Due::ProposeAgain {
                    let waiters = &self.context.waiters;
                    waiters.propose_again(delivery.lease, delivery.request);
                }
            }
        }
        if !outcome.events.is_empty() {
            self.context.new_events.notify_one();
            // A node that starts applies old entries. In the counters, they would look like a burst of new events.
            if self.context.caught_up.is_cancelled() {
                self.context.event_notes.add_date(entry.index, unix_ms());
                for event in &outcome.events {
                    self.counters.count(&event.kind);
                }
            }
        }
        Ok(outcome)
    }

    fn priority(command: &Command) -> Priority {
        match &command.operation {
            // Even under overload, leases must be renewed and time must pass.
            Operation::Bootstrap { .. }
            | Operation::Restore { .. }
            | Operation::RaiseModelVersion { .. }
            | Operation::Tick
            | Operation::SetWallClock { .. }
            | Operation::Renew { .. } => Priority::Critical,
            Operation::Release { .. }
            | Operation::Finish { .. }
            | Operation::Note { .. }
            | Operation::Forget { .. }
            | Operation::ForgetAll { .. }
            | Operation::Cancel { .. }
            | Operation::ReportDeliveries { .. }
            | Operation::Revoke { .. } => Priority::High,
            Operation::CompareAndChange { locks, .. } => {
                let grants =
                    |lock: &ComparedLock| matches!(lock.change, Some(LockChange::Grant { .. }));
                if locks.iter().any(grants) {
                    Priority::Normal
                } else {
                    Priority::High
                }
            }
            _ => Priority::Normal,
        }
    }

    /// Advances cluster time before a handover. Otherwise, leases would be extended by more than the handover takes.
    fn before_handover(&self) -> Option<Command> {
        self.table.next_deadline().map(|_| Operation::Tick.into())
    }

    /// If disks were rolled back, the lock table lacks grants that clients have got. The clock keeps the next fencing
    /// tokens above theirs.
    fn after_election(&self) -> Option<Command> {
        let floor = token_floor();
        let command = Command::from(Operation::AdvanceFencingCounter { floor });
        self.table
            .has_version(command.needed_version())
            .then_some(command)
    }

    fn freeze_for_comparison(&self) -> Option<SnapshotWriter> {
        let can_compare = self.table.cluster_id().is_some();
        can_compare.then(|| self.freeze())
    }

    fn freeze(&self) -> SnapshotWriter {
        let frozen = self.table.freeze();
        Box::new(move |out| {
            let mut out = BufWriter::new(out);
            frozen.write(&mut out)?;
            out.flush()
        })
    }

    fn restore(&self, snapshot: &mut dyn Read) -> io::Result<Self> {
        let table = LockTable::read(&mut BufReader::new(snapshot)).map_err(io::Error::other)?;
        self.context.clock.record_applied(table.clock());
        self.context
            .deadline_timer
            .update(table.next_urgent_deadline());
        self.context.auth.update_from(&table);
        self.context.watched_locks.notify_state_replaced();
        self.context.new_events.notify_one();
        Ok(Self {
            table,
            context: self.context.clone(),
            counters: self.counters.clone(),
            is_restored: true,
            ended: Vec::new(),
        })
    }
}

#[cfg(test)]
mod tests {
    use lock_model::{LeaseId, RequestId};

    use super::*;

    #[test]
    fn requests_wait_until_a_restored_table_is_in_use() {
        let context = NodeContext::default();
        let machine = LockMachine::new(context.clone());
        let (lease, request) = (LeaseId([1; 16]), RequestId::new("r").unwrap());
        let _waiter = context.waiters.register(lease, request);
        let mut snapshot = Vec::new();
        machine.freeze()(&mut snapshot).unwrap();
        let mut restored = machine.restore(&mut &snapshot[..]).unwrap();
        assert!(context.waiters.contains(lease, request));
        let entry = EntryContext {
            index: 1,
            ordinal: 0,
            term: 1,
            stamp: 0,
        };
        restored.apply(entry, Operation::Tick.into()).unwrap();
        assert!(!context.waiters.contains(lease, request));
    }
}
