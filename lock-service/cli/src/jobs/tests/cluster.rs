//! The lock model with one job, in place of a cluster. Its clock is the true date.

use lock_api::{EndReason, HistoryResponse, JobHealth, RecordedHold};
use lock_model::*;

use crate::jobs::start::Dates;

/// Longer than any run, so that no lease needs a renewal.
const TTL_MS: u64 = 4 * 3_600_000;

pub(super) enum Answer {
    Granted(LeaseId, FencingToken),
    Held,
    Done,
    Failed,
}

pub(super) struct Cluster {
    table: LockTable,
    lock: LockName,
    index: u64,
}

impl Cluster {
    pub(super) fn new() -> Self {
        let mut cluster = Self {
            table: LockTable::new(),
            lock: LockName::new("job").unwrap(),
            index: 0,
        };
        let bootstrap = Operation::Bootstrap {
            cluster_id: ClusterId([1; 16]),
            token_floor: FencingToken(0),
            settings: Settings {
                ttl_max_ms: TTL_MS,
                ..Settings::default()
            },
            model_version: ModelVersion::LATEST,
        };
        cluster.apply(0, bootstrap);
        cluster
    }

    fn apply(&mut self, now: u64, operation: Operation) -> Response {
        self.index += 1;
        let entry = Entry {
            index: self.index,
            now: Timestamp(now),
        };
        self.table.apply(entry, &operation.into()).response
    }

    pub(super) fn start(&mut self, now: u64, once: Once, dates: Option<Dates>) -> Answer {
        let lease = LeaseId(u128::from(self.index).to_be_bytes());
        let schedule = dates.map(|dates| Schedule {
            next_due_unix_ms: dates.next_due,
            starts: Some(ScheduledStarts {
                this_unix_ms: dates.scheduled,
                next_unix_ms: dates.next_scheduled,
            }),
        });
        let acquire = Acquire {
            lease,
            request: RequestId::new("start").unwrap(),
            body: BodyHash([0; 16]),
            locks: vec![LockRequest {
                lock: self.lock.clone(),
                mode: Mode::Exclusive,
            }],
            ttl_ms: Some(TTL_MS),
            owner: Owner::new("cron").unwrap(),
            wait_ms: 0,
            value: None,
            lock_delay_ms: 0,
            minimum_hold_ms: 0,
            kind: AcquireKind::Job {
                node: NodeNumber(0),
                job: Job {
                    once: Some(once),
                    schedule,
                }
                .into(),
                unix_ms: now,
            },
        };
        match self.apply(now, Operation::Acquire(acquire)) {
            Response::Granted(granted) => Answer::Granted(lease, granted.grants[0].token),
            Response::Refused(Refusal::LockHeld { .. }) => Answer::Held,
            Response::Refused(Refusal::RunOver(over))
                if over.result == Some(JobResult::Succeeded) =>
            {
                Answer::Done
            }
            Response::Refused(Refusal::RunOver(_)) => Answer::Failed,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn finish(
        &mut self,
        now: u64,
        lease: LeaseId,
        token: FencingToken,
        result: JobResult,
    ) {
        let finish = Operation::Finish {
            lock: self.lock.clone(),
            lease,
            token,
            report: Report {
                result,
                message: None,
            },
            unix_ms: now,
        };
        assert_eq!(self.apply(now, finish), Response::Finished);
    }

    pub(super) fn due(&self) -> Option<u64> {
        self.table.history(&self.lock)?.effective_due_unix_ms()
    }

    /// Has only what the decisions of a start look at.
    pub(super) fn history(&self, now: u64) -> HistoryResponse {
        let holds = self
            .table
            .history(&self.lock)
            .into_iter()
            .flat_map(|it| it.holds.iter().rev());
        HistoryResponse {
            lock: self.lock.clone(),
            holds: holds.map(show).collect(),
            last_success: None,
            run: None,
            health: JobHealth::default(),
            unix_ms: now,
            position: self.table.last_position(),
        }
    }
}

fn show(hold: &lock_model::RecordedHold) -> RecordedHold {
    let starts = hold.schedule.and_then(|it| it.starts);
    RecordedHold {
        run: hold.run().cloned(),
        result: hold.result(),
        end: hold.end.map(|_| EndReason::Release),
        began_unix_ms: hold.began.unix_ms,
        scheduled_unix_ms: starts.map(|it| it.this_unix_ms),
        next_scheduled_unix_ms: starts.map(|it| it.next_unix_ms),
        next_due_unix_ms: hold.schedule.map(|it| it.next_due_unix_ms),
        lease_id: hold.lease,
        token: hold.token,
        owner: None,
        attempt: None,
        ended_unix_ms: hold.end.map(|(ended, _)| ended.unix_ms),
        duration_ms: 0,
        message: None,
        note: None,
        follows_missed_run: None,
    }
}
