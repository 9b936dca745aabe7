//! Keeps the lock table within this node's memory. The node does not propose a command for which the table has no room.
//! Commands that add nothing always pass: repeats, renewals, releases and administration.
//!
//! The lock table itself knows no such limit, because the memory of a node must not change the effect of a command.

use std::time::{Duration, Instant};

use lock_api::{ErrorCode, Problem};
use lock_model::{Command, Growth, HistoryGrowth, LockTable, Principal};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout_at;

use super::Service;
use crate::http::problem::{Failure, unavailable};

/// The table may take a quarter of the memory. A node that installs a snapshot has two tables, and a node that writes
/// one keeps what has changed meanwhile. The rest is for the log, the connections and the allocator.
const TABLE_SHARE: u64 = 4;
/// Besides that, old runs may take this many eighths of the table's limit. With 1 GiB, one access token's share then holds
/// ten jobs that run every minute, below the threshold of the alert.
const OLD_RUN_EIGHTHS: u64 = 5;
/// The commands that one node has in flight may add this part of the limit. The table does not show them yet, so it can
/// exceed its limit by this much for each node.
const IN_FLIGHT_SHARE: u64 = 32;
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_AFTER_MS: u64 = 5_000;

#[derive(Debug)]
pub struct MemoryLimit {
    table_bytes: u64,
    /// One permit for each KiB that commands in flight may add.
    in_flight: Semaphore,
    in_flight_kib: u32,
    warned_at: Mutex<Option<Instant>>,
}

impl MemoryLimit {
    /// The limit of a node that may use `node_bytes` in all. 0 means no limit.
    pub fn new(node_bytes: u64) -> Self {
        Self::of_table(match node_bytes {
            0 => u64::MAX,
            bytes => bytes / TABLE_SHARE,
        })
    }

    /// The limit of a node whose lock table may take `table_bytes`.
    pub fn of_table(table_bytes: u64) -> Self {
        let in_flight_kib = kib(table_bytes / IN_FLIGHT_SHARE);
        Self {
            table_bytes,
            in_flight: Semaphore::new(in_flight_kib as usize),
            in_flight_kib,
            warned_at: Mutex::new(None),
        }
    }

    /// How much the lock table may take; `None` without a limit.
    pub fn table_bytes(&self) -> Option<u64> {
        (self.table_bytes < u64::MAX).then_some(self.table_bytes)
    }

    /// How much one access token may take. The rest lets the others work on while one of them leaks.
    pub fn access_token_bytes(&self) -> u64 {
        self.table_bytes / 4 * 3
    }

    /// How much histories may take: all together, or those of one access token. They never end by themselves, so
    /// without a share they would take the room of the locks.
    fn history_share(&self, of: Option<&Principal>, growth: HistoryGrowth) -> u64 {
        let whole = of.map_or(self.table_bytes, |_| self.access_token_bytes());
        match growth {
            HistoryGrowth::Begins => whole / 2,
            // Each history can grow to hundreds of times its first size.
            HistoryGrowth::Extends => whole / 4 * 3,
        }
    }

    /// How full the share for new histories is, in the cluster or for the access token whose histories take the most.
    #[expect(clippy::cast_precision_loss, reason = "exact below 2^53")]
    pub fn history_ratio(&self, table: &LockTable) -> f64 {
        let share = |of| self.history_share(of, HistoryGrowth::Begins);
        let ratio = |of| table.history_bytes(of) as f64 / share(of) as f64;
        ratio(None).max(ratio(table.largest_history_user()))
    }

    /// How much old runs may take: all together, or those of one access token.
    fn old_run_share(&self, of: Option<&Principal>) -> u64 {
        of.map_or(self.table_bytes, |_| self.access_token_bytes()) / 8 * OLD_RUN_EIGHTHS
    }

    /// How full the share for old runs is, in the cluster or for the access token whose old runs take the most.
    #[expect(clippy::cast_precision_loss, reason = "exact below 2^53")]
    pub fn old_run_ratio(&self, table: &LockTable) -> f64 {
        let ratio = |of| table.old_run_bytes(of) as f64 / self.old_run_share(of) as f64;
        ratio(None).max(ratio(table.largest_old_run_user()))
    }

    fn check_old_runs(
        &self,
        table: &LockTable,
        principal: Option<&Principal>,
    ) -> Result<(), Failure> {
        let is_full = |of: &Option<&Principal>| table.old_run_bytes(*of) >= self.old_run_share(*of);
        let Some(of) = [principal, None].into_iter().find(is_full) else {
            return Ok(());
        };
        let what = format!(
            "have used up their {} bytes of memory, so this job cannot start a new run, although plain locks work; nothing \
             was applied. Have an administrator lower the setting `run_retention_ms`, delete a history with `palisade \
             forget`, or give the nodes more memory",
            self.old_run_share(of)
        );
        Err(share_is_full("the records of old runs", of, &what))
    }

    fn check_history(
        &self,
        table: &LockTable,
        growth: HistoryGrowth,
        principal: Option<&Principal>,
    ) -> Result<(), Failure> {
        let mut shares = [principal, None]
            .into_iter()
            .map(|of| (of, self.history_share(of, growth)));
        let full = shares.find(|(of, max)| table.history_bytes(*of) >= *max);
        let Some((of, max)) = full else {
            return Ok(());
        };
        let refused = match growth {
            HistoryGrowth::Begins => "no history is created for this lock",
            HistoryGrowth::Extends => "no job can start",
        };
        let what = format!(
            "have used up their {max} bytes of memory, so {refused}, although plain locks work; nothing was applied. Have \
             an administrator run `palisade forget --prefix PREFIX --older-than AGE`, or give the nodes more memory"
        );
        Err(share_is_full("the histories", of, &what))
    }

    /// Returns how many bytes the command would add, or why the table has no room for them.
    pub fn check(&self, table: &LockTable, command: &Command) -> Result<u64, Failure> {
        let Some(Growth {
            bytes,
            principal,
            history,
            old_run_of,
        }) = table.growth(command)
        else {
            return Ok(0);
        };
        if let Some(growth) = history {
            self.check_history(table, growth, principal)?;
        }
        if let Some(history) = old_run_of {
            self.check_old_runs(table, history.principal.as_ref())?;
        }
        let of_token = principal.map(|name| (name, table.memory_bytes_of(name)));
        let (code, whose, used, max) = match of_token {
            Some((name, used)) if used + bytes > self.access_token_bytes() => (
                ErrorCode::QuotaExceeded,
                format!("the access token `{name}`"),
                used,
                self.access_token_bytes(),
            ),
            _ if table.memory_bytes() + bytes > self.table_bytes => (
                ErrorCode::LimitReached,
                "the lock table".to_owned(),
                table.memory_bytes(),
                self.table_bytes,
            ),
            _ => return Ok(bytes),
        };
        let detail = format!(
            "{whose} uses {used} of the {max} bytes of memory that it may use, and this request needs {bytes} more; \
             nothing was applied. Release locks or delete histories that are not needed, retry later, or have an \
             administrator give the nodes more memory"
        );
        Err(Problem {
            retry_after_ms: Some(RETRY_AFTER_MS),
            ..Problem::new(code, detail)
        }
        .into())
    }

    fn is_warning_due(&self) -> bool {
        let mut warned_at = self.warned_at.lock();
        let is_due = warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
        if is_due {
            *warned_at = Some(Instant::now());
        }
        is_due
    }

    /// A command that is larger than the share of all commands in flight goes alone.
    fn permits_for(&self, bytes: u64) -> u32 {
        kib(bytes).min(self.in_flight_kib)
    }
}

fn share_is_full(items: &str, of: Option<&Principal>, what: &str) -> Failure {
    let problem = match of {
        Some(name) => Problem::new(
            ErrorCode::QuotaExceeded,
            format!("{items} of the access token `{name}` {what}"),
        ),
        None => Problem::new(ErrorCode::LimitReached, format!("{items} {what}")),
    };
    // Only an administrator makes room, so a client must not wait for that in silence.
    Problem {
        retryable: false,
        ..problem
    }
    .into()
}

fn kib(bytes: u64) -> u32 {
    u32::try_from(bytes.div_ceil(1024)).unwrap_or(u32::MAX)
}

impl Service {
    /// Fails if the lock table has no room for what the command adds. Keep the result until the command is applied.
    pub(super) async fn reserve_memory(
        &self,
        command: &Command,
        deadline: Instant,
    ) -> Result<Option<SemaphorePermit<'_>>, Failure> {
        let limit = &self.memory_limit;
        let reserved = match self.read(|table| limit.check(table, command)) {
            Ok(0) => return Ok(None),
            Ok(bytes) => limit
                .in_flight
                .try_acquire_many(limit.permits_for(bytes))
                .ok(),
            Err(_) => None,
        };
        match reserved {
            Some(permit) => Ok(Some(permit)),
            None => Box::pin(self.wait_for_memory(command, deadline))
                .await
                .map(Some),
        }
    }

    async fn wait_for_memory(
        &self,
        command: &Command,
        deadline: Instant,
    ) -> Result<SemaphorePermit<'_>, Failure> {
        let limit = &self.memory_limit;
        let permits = limit.permits_for(self.confirm_room(command, deadline).await?);
        let reserved = timeout_at(deadline.into(), limit.in_flight.acquire_many(permits)).await;
        let Ok(Ok(permit)) = reserved else {
            let detail = "the requests in flight need too much memory; this one was not applied. Retry later";
            return Err(unavailable(ErrorCode::Overloaded, detail));
        };
        // The commands that went first have taken room.
        self.confirm_room(command, deadline).await?;
        Ok(permit)
    }

    /// Like [`MemoryLimit::check`], but refuses only on the cluster's newest state. A node that lags may not know that
    /// locks were released, or that the command repeats a request that another node has had granted.
    async fn confirm_room(&self, command: &Command, deadline: Instant) -> Result<u64, Failure> {
        let check = || self.read(|table| self.memory_limit.check(table, command));
        if let Ok(bytes) = check() {
            return Ok(bytes);
        }
        self.node.read_barrier(deadline).await?;
        check().inspect_err(|_| self.warn_of_full_table())
    }

    fn warn_of_full_table(&self) {
        if !self.memory_limit.is_warning_due() {
            return;
        }
        let table = self.table();
        let largest = table.largest_memory_user();
        tracing::warn!(
            table_bytes = table.memory_bytes(),
            history_bytes = table.history_bytes(None),
            old_run_bytes = table.old_run_bytes(None),
            limit_bytes = self.memory_limit.table_bytes,
            largest_access_token = largest.map(|(name, _)| name.as_str()),
            its_bytes = largest.map(|(_, bytes)| bytes),
            "rejecting new locks or histories for lack of memory"
        );
    }
}

#[cfg(test)]
mod tests {
    use lock_model::*;

    use super::*;

    /// A lock table that gets only what its node's limit allows.
    struct Node {
        table: LockTable,
        limit: MemoryLimit,
    }

    impl Node {
        fn propose(&mut self, by: &str, operation: Operation) -> Result<Response, Failure> {
            let command = Command::new(Principal::new(by).ok(), operation);
            self.limit.check(&self.table, &command)?;
            let index = self.table.last_position().index + 1;
            let now = Timestamp(index * 20_000);
            Ok(self.table.apply(Entry { index, now }, &command).response)
        }

        /// Each access token has one job, whose lock has the token's name.
        fn run(&mut self, by: &str, number: u32) -> Result<Response, Failure> {
            let lease = LeaseId(u128::from(self.table.last_position().index).to_be_bytes());
            let (lock, mode) = (LockName::new(by).unwrap(), Mode::Exclusive);
            let once = Some(Once {
                run: RunName::new(number.to_string()).unwrap(),
                max_attempts: 1,
                retry_failed: false,
            });
            let acquire = Acquire {
                lease,
                request: RequestId::new("start").unwrap(),
                body: BodyHash([0; 16]),
                locks: vec![LockRequest { lock, mode }],
                ttl_ms: None,
                owner: Owner::default(),
                wait_ms: 0,
                value: None,
                lock_delay_ms: 0,
                minimum_hold_ms: 0,
                kind: AcquireKind::Job {
                    node: NodeNumber(1),
                    job: Job {
                        once,
                        schedule: None,
                    }
                    .into(),
                    unix_ms: 0,
                },
            };
            // The next entry finds the lease expired.
            self.propose(by, Operation::Acquire(acquire))
        }
    }

    #[test]
    fn full_share_of_old_runs_rejects_only_new_runs_of_its_access_token() {
        let (table, limit) = (LockTable::new(), MemoryLimit::of_table(300_000));
        let mut node = Node { table, limit };
        let bootstrap = Operation::Bootstrap {
            cluster_id: ClusterId([1; 16]),
            token_floor: FencingToken(0),
            settings: Settings::default(),
            model_version: ModelVersion::LATEST,
        };
        node.propose("", bootstrap).unwrap();
        let rejected =
            (0..20_000).find_map(|number| Some((number, node.run("busy", number).err()?)));
        let (number, Failure(problem)) = rejected.unwrap();
        assert!(
            problem
                .detail
                .starts_with("the records of old runs of the access token `busy`"),
            "{problem}"
        );
        assert_eq!(
            (problem.code, problem.retryable),
            (ErrorCode::QuotaExceeded, false)
        );
        assert!(node.limit.old_run_ratio(&node.table) >= 1.0);

        assert!(matches!(
            node.run("busy", 0),
            Ok(Response::Refused(Refusal::RunOver(_)))
        ));
        assert!(matches!(node.run("other", 0), Ok(Response::Granted(_))));

        let settings = Settings {
            run_retention_ms: 3_600_000,
            ..Settings::default()
        };
        node.propose("", Operation::ChangeSettings { settings })
            .unwrap();
        for _ in 0..200 {
            node.propose("", Operation::Tick).unwrap();
        }
        assert!(matches!(
            node.run("busy", number + 1),
            Ok(Response::Granted(_))
        ));
    }
}
