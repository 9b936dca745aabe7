//! Defines the metrics of the lock service, and renders them for Prometheus together with the metrics of `raft_core`.
//!
//! Labels are routes, statuses, error codes, topics, members and names of access tokens, never lock names, owners or secrets.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ::metrics::{
    Counter, Histogram, Unit, counter, describe_counter, describe_gauge, describe_histogram, gauge,
    histogram, with_local_recorder,
};
use axum::extract::MatchedPath;
use axum::http::StatusCode;
use axum::response::Response;
use lock_api::{ClusterResponse, MemberView, Principal, Problem, Verdict};
use lock_model::{EventKind, LockTable, Usage};
use metrics_exporter_prometheus::{
    BuildError, Matcher, PrometheusBuilder, PrometheusHandle, PrometheusRecorder,
};
use metrics_process::Collector;
use parking_lot::Mutex;
use tokio::task::{JoinError, spawn_blocking};

use crate::cluster_clock::tokens_ahead;
use crate::redis_lease::is_redis_lease;

/// How often samples are aggregated while nobody scrapes.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);
/// The label of requests without a matching route.
const NO_ROUTE: &str = "none";

/// Bucket bounds for latencies.
pub const SECONDS: [f64; 17] = [
    50e-6, 100e-6, 250e-6, 500e-6, 1e-3, 2.5e-3, 5e-3, 10e-3, 25e-3, 50e-3, 0.1, 0.25, 0.5, 1.0,
    2.5, 5.0, 10.0,
];
const QUEUE_BUCKETS: [f64; 10] = [1e-3, 0.01, 0.05, 0.25, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0];
const COUNTS: [f64; 7] = [1.0, 4.0, 16.0, 64.0, 256.0, 1024.0, 4096.0];
const BYTES: [f64; 8] = [
    256.0, 1024.0, 4096.0, 16384.0, 65536.0, 262144.0, 1048576.0, 4194304.0,
];

/// Declares metrics: kind, constant, name, unit and description.
macro_rules! declare {
    ($($describe:ident $constant:ident = $name:literal, $unit:ident: $meaning:literal;)*) => {
        $(#[doc = $meaning]
        pub const $constant: &str = $name;)*

        fn describe() {
            $($describe!($constant, Unit::$unit, $meaning);)*
        }
    };
}

declare! {
    describe_gauge VERDICT_CAN_GRANT = "palisade_verdict_can_grant", Count:
        "1 if the cluster grants new locks, else 0. The wait after a restore is ignored.";
    describe_gauge VERDICT_MAY_FAIL = "palisade_verdict_may_fail", Count:
        "Failure tolerance: how many more voters can fail without loss of quorum, as in `palisade status`.";
    describe_gauge VERDICT_FINDINGS = "palisade_verdict_findings", Count:
        "Number of warnings in `palisade status`, by topic; absent for a topic without warnings.";
    describe_gauge VERDICT_MEMBER = "palisade_verdict_member", Count:
        "1 for each member, by its state: working, unreachable, diverged, or the reason why it is unhealthy.";
    describe_gauge VERDICT_FROM_LEADER = "palisade_verdict_from_leader", Count:
        "1 if this node reports the leader's view of cluster health, and 0 if it reports its own.";
    describe_gauge REJECTED_CLONE = "palisade_rejected_clone", Count:
        "1 for each clone that this node has rejected in the last 30 s, by its member and its IP address.";
    describe_gauge TOKEN_EXPIRY = "palisade_access_token_expiry_timestamp_seconds", Seconds:
        "When the first access token expires, in Unix time; absent if none does. An expired one counts for a week.";
    describe_counter HTTP_REQUESTS = "palisade_http_requests_total", Count:
        "HTTP requests, by route and status.";
    describe_histogram HTTP_REQUEST_SECONDS = "palisade_http_request_seconds", Seconds:
        "Duration of HTTP requests, by route. Includes the time that an acquire waits in the queue.";
    describe_histogram QUEUE_SECONDS = "palisade_acquire_queue_seconds", Seconds:
        "Time that an HTTP request has waited in the queue of a lock, by access token. Only requests that have waited.";
    describe_histogram SERVICE_SECONDS = "palisade_acquire_service_seconds", Seconds:
        "Duration of an acquire without its time in the queue, by access token.";
    describe_gauge RECORD_BYTES = "palisade_record_bytes", Bytes:
        "Size of this node's record of past holds and waits.";
    describe_counter REFUSALS = "palisade_refusals_total", Count:
        "Error responses, by code.";
    describe_histogram REDIS_COMMAND_SECONDS = "palisade_redis_command_seconds", Seconds:
        "Duration of commands on the Redis port, by command and whether the reply was an error.";
    describe_gauge LEASES = "palisade_leases", Count:
        "Live leases in the cluster.";
    describe_gauge LOCKS = "palisade_locks", Count:
        "Locks in the cluster that are held or waited for.";
    describe_gauge WAITERS = "palisade_waiters", Count:
        "Requests in the queues of all locks in the cluster.";
    describe_gauge ENDED_LEASES = "palisade_ended_leases", Count:
        "Tombstones: expired or revoked leases, and older requests of busy leases, retained to deduplicate retries.";
    describe_gauge QUOTA_USED = "palisade_quota_used_ratio", Count:
        "The largest fraction of a quota that an access token uses, from 0 to 1, by quota.";
    describe_gauge TABLE_MEMORY = "palisade_table_memory_bytes", Bytes:
        "Estimated memory used by the lock table: locks, leases, waiters and retained requests.";
    describe_gauge TABLE_MEMORY_LIMIT = "palisade_table_memory_limit_bytes", Bytes:
        "Memory limit of the lock table, at which this node rejects new locks; absent with --memory-limit 0.";
    describe_gauge HISTORY_MEMORY = "palisade_history_memory_ratio", Count:
        "Fraction of the history memory limit in use, in the cluster or for one access token. At 1 or above, new \
         histories are rejected.";
    describe_gauge OLD_RUN_MEMORY = "palisade_old_run_memory_ratio", Count:
        "Fraction of the memory for records of old runs in use, in the cluster or for one access token. At 1 or above, \
         jobs with 1,000 runs cannot start a new one.";
    describe_gauge CLIENT_CONNECTIONS = "palisade_client_connections", Count:
        "Open client connections on this node, by port: http or redis.";
    describe_gauge PARKED_REQUESTS = "palisade_parked_requests", Count:
        "HTTP requests that wait for a lock on this node.";
    describe_gauge WATCHES = "palisade_watches", Count:
        "Open event streams on this node.";
    describe_gauge DELAYED_LOCKS = "palisade_delayed_locks", Count:
        "Temporarily blocked locks, by reason: delayed, held_back, minimum_hold.";
    describe_gauge RESTORE_HOLD_SECONDS = "palisade_restore_hold_seconds", Seconds:
        "Remaining time of the wait after a restore, during which the cluster grants no locks; otherwise 0.";
    describe_gauge OLDEST_LOCK_SECONDS = "palisade_oldest_lock_seconds", Seconds:
        "Age of the oldest held lock; 0 if none is held.";
    describe_gauge LONGEST_WAIT_SECONDS = "palisade_longest_wait_seconds", Seconds:
        "How long the oldest request has been waiting for its locks; 0 if none waits.";
    describe_gauge UPTIME_SECONDS = "palisade_uptime_seconds", Seconds:
        "Time since this node started, by the clock that measures leases.";
    describe_gauge CERTIFICATE_EXPIRY = "palisade_certificate_expiry_timestamp_seconds", Seconds:
        "When this node's HTTPS certificate expires, in Unix time; absent without one.";
    describe_gauge BACKUP_TIME = "palisade_backup_timestamp_seconds", Seconds:
        "When this node last sent a complete backup, in Unix time; 0 if it has sent none since its start. The receiver \
         may have failed to store it.";
    describe_gauge AUTH_FILE_HASH = "palisade_auth_file_hash", Count:
        "A hash of the access tokens in --auth-file; equal on all nodes whose files have the same ones, 0 without a file.";
    describe_counter GRANTS = "palisade_grants_total", Count:
        "Grants in the cluster since this node started and caught up.";
    describe_counter LOST_LOCKS = "palisade_lost_locks_total", Count:
        "Locks lost because the holder's lease expired, or was revoked by an administrator (forced), since this \
         node started and caught up. Port is redis for expired locks of the Redis port.";
    describe_counter TICKS = "palisade_ticks_total", Count:
        "Log entries that this node proposed only to advance cluster time.";
    describe_counter DROPPED_LOG_LINES = "palisade_dropped_log_lines_total", Count:
        "Log lines that were dropped because standard error was not read in time.";
    describe_gauge FENCING_TOKENS_AHEAD = "palisade_fencing_tokens_ahead_seconds", Seconds:
        "How far the fencing tokens are ahead of this node's clock. Not 0 after a node with a clock in the future was \
         the leader, or after a --token-floor that the cluster could not store.";
    describe_counter DROPPED_SPANS = "palisade_dropped_spans_total", Count:
        "Trace spans that were dropped because the collector did not accept them in time.";
}

/// The metrics recorder of this process.
#[derive(Clone)]
pub struct Exposition {
    recorder: PrometheusHandle,
    started: Instant,
    /// `None` unless this node has a process of its own.
    process: Option<Collector>,
}

impl Exposition {
    /// Returns the recorder, too. It gets no metrics until the caller installs it.
    pub fn new() -> Result<(Self, PrometheusRecorder), BuildError> {
        let suffix = |suffix: &str| Matcher::Suffix(suffix.to_owned());
        let recorder = PrometheusBuilder::new()
            .set_buckets_for_metric(Matcher::Full(QUEUE_SECONDS.to_owned()), &QUEUE_BUCKETS)?
            .set_buckets_for_metric(suffix("_seconds"), &SECONDS)?
            .set_buckets_for_metric(suffix("_entries"), &COUNTS)?
            .set_buckets_for_metric(suffix("_leases"), &COUNTS)?
            .set_buckets_for_metric(suffix("_bytes"), &BYTES)?
            .build_recorder();
        let exposition = Self {
            recorder: recorder.handle(),
            started: Instant::now(),
            process: None,
        };
        Ok((exposition, recorder))
    }

    pub fn install() -> Result<Self, BuildError> {
        let (mut exposition, recorder) = Self::new()?;
        ::metrics::set_global_recorder(recorder).map_err(BuildError::FailedToSetGlobalRecorder)?;
        describe();
        raft_core::metrics::describe();
        exposition.process.insert(Collector::default()).describe();
        gauge!(BACKUP_TIME).set(0.0);
        Ok(exposition)
    }

    /// Updates the `process_*` metrics. It uses another thread, because it may list many thousand file descriptors.
    pub async fn collect_process_metrics(&self) -> Result<(), JoinError> {
        match self.process.clone() {
            Some(process) => spawn_blocking(move || process.collect()).await,
            None => Ok(()),
        }
    }

    /// All metrics in Prometheus's text format.
    pub fn render(&self) -> String {
        gauge!(UPTIME_SECONDS).set(self.started.elapsed());
        self.recorder.render()
    }

    /// Keeps memory bounded while nobody scrapes. Runs until the future is dropped.
    pub async fn upkeep(self) {
        loop {
            tokio::time::sleep(UPKEEP_INTERVAL).await;
            self.recorder.run_upkeep();
        }
    }
}

/// Sets `raft_spare_voters`, and returns the other metrics of the verdict as text. They get a new recorder each time,
/// because a recorder never forgets a series, and findings come and go.
pub(crate) fn render_verdict(
    node: &raft_core::RaftNode,
    cluster: &ClusterResponse,
    verdict: &Verdict,
    token_expiry_ms: Option<u64>,
) -> String {
    let leads = cluster
        .leader
        .as_ref()
        .is_some_and(|it| it.node_id == cluster.answered_by);
    let spare_voters = if leads {
        verdict.may_fail.into()
    } else {
        f64::NAN
    };
    gauge!(raft_core::metrics::SPARE_VOTERS).set(spare_voters);
    let is_from_leader = leads || verdict.made_by != Some(cluster.answered_by);
    let recorder = PrometheusBuilder::new().build_recorder();
    with_local_recorder(&recorder, || {
        describe();
        gauge!(VERDICT_CAN_GRANT).set(u8::from(verdict.can_grant));
        gauge!(VERDICT_MAY_FAIL).set(verdict.may_fail);
        gauge!(VERDICT_FROM_LEADER).set(u8::from(is_from_leader));
        for finding in &verdict.findings {
            gauge!(VERDICT_FINDINGS, "topic" => finding.topic.clone()).increment(1);
        }
        for member in &cluster.members {
            let (name, state) = (member.name.clone(), state_of(member).to_owned());
            gauge!(VERDICT_MEMBER, "peer" => name, "state" => state).set(1);
        }
        for (id, host) in node.rejected_clones() {
            if let Some(member) = cluster.members.iter().find(|it| it.node_id.0 == id.0) {
                let source = host.map(|host| host.to_string()).unwrap_or_default();
                gauge!(REJECTED_CLONE, "peer" => member.name.clone(), "source" => source).set(1);
            }
        }
        if let Some(date_ms) = token_expiry_ms {
            gauge!(TOKEN_EXPIRY).set(Duration::from_millis(date_ms));
        }
    });
    recorder.handle().render()
}

fn state_of(member: &MemberView) -> &str {
    match &member.sickness {
        _ if member.diverged => "diverged",
        _ if !member.reachable => "unreachable",
        Some(sickness) => sickness.as_str(),
        None => "working",
    }
}

/// Sets the gauges of the lock table. They name no access token: `GET /v1/cluster/quota` shows who uses a quota.
#[expect(clippy::cast_precision_loss, reason = "exact below 2^53")]
pub(crate) fn set_table_gauges(table: &LockTable, oldest_lock_ms: u64) {
    let counts = table.counts();
    gauge!(LEASES).set(counts.leases as f64);
    gauge!(LOCKS).set(counts.locks as f64);
    gauge!(WAITERS).set(counts.waits as f64);
    gauge!(ENDED_LEASES).set(counts.tombstones as f64);
    for (reason, locks) in [
        ("delayed", counts.delays.lock_delay),
        ("held_back", counts.delays.held_back),
        ("minimum_hold", counts.delays.minimum_hold),
    ] {
        gauge!(DELAYED_LOCKS, "reason" => reason).set(locks as f64);
    }
    gauge!(FENCING_TOKENS_AHEAD).set(tokens_ahead(table));
    let restore_hold = table.restore_hold_until();
    let restore_hold_ms = restore_hold.map_or(0, |until| table.clock().ms_until(until));
    for (name, ms) in [
        (RESTORE_HOLD_SECONDS, restore_hold_ms),
        (LONGEST_WAIT_SECONDS, table.longest_wait_ms().unwrap_or(0)),
        (OLDEST_LOCK_SECONDS, oldest_lock_ms),
    ] {
        gauge!(name).set(Duration::from_millis(ms));
    }
    for (name, ratio) in quota_ratios(table) {
        gauge!(QUOTA_USED, "quota" => name).set(ratio);
    }
}

/// For each quota, the largest part of it that an access token uses.
#[expect(clippy::cast_precision_loss, reason = "exact below 2^53")]
pub(crate) fn quota_ratios(table: &LockTable) -> [(&'static str, f64); 4] {
    let quota = table.quota();
    let ratio = |max: u64, used: fn(Usage) -> u64| {
        let most = table.usage().map(|(_, usage)| used(usage)).max();
        most.unwrap_or(0) as f64 / max.max(1) as f64
    };
    [
        ("leases_max", ratio(quota.leases_max, |it| it.leases)),
        (
            "tombstones_max",
            ratio(quota.tombstones_max, |it| it.leases + it.tombstones),
        ),
        (
            "queue_places_max",
            ratio(quota.queue_places_max, |it| it.queue_places),
        ),
        (
            "locks_max",
            ratio(quota.locks_max, |it| it.queue_places + it.locks),
        ),
    ]
}

/// Sets the gauges of the lock table's memory. The limits are those of the whole table and of one access token.
#[expect(clippy::cast_precision_loss, reason = "exact below 2^53")]
pub(crate) fn set_memory_gauges(
    table: &LockTable,
    limit: Option<u64>,
    access_token_limit: u64,
    history_ratio: f64,
    old_run_ratio: f64,
) {
    gauge!(HISTORY_MEMORY).set(history_ratio);
    gauge!(OLD_RUN_MEMORY).set(old_run_ratio);
    gauge!(TABLE_MEMORY).set(table.memory_bytes() as f64);
    if let Some(limit) = limit {
        gauge!(TABLE_MEMORY_LIMIT).set(limit as f64);
        let most = table.largest_memory_user().map_or(0, |(_, bytes)| bytes);
        gauge!(QUOTA_USED, "quota" => "memory").set(most as f64 / access_token_limit as f64);
    }
}

/// Sets the gauges that show what waits on this node.
#[expect(clippy::cast_precision_loss, reason = "exact below 2^53")]
pub(crate) fn set_request_gauges(waiting_requests: usize, watches: usize) {
    gauge!(PARKED_REQUESTS).set(waiting_requests as f64);
    gauge!(WATCHES).set(watches as f64);
}

/// Publishes the first 6 bytes of the --auth-file's hash, which fit into a gauge exactly. `hash` is zero without a
/// file.
#[expect(clippy::cast_precision_loss, reason = "exact below 2^53")]
pub(crate) fn auth_file_loaded(hash: [u8; 32]) {
    let number = hash
        .iter()
        .take(6)
        .fold(0u64, |number, byte| (number << 8) | u64::from(*byte));
    gauge!(AUTH_FILE_HASH).set(number as f64);
}

#[derive(Clone, Debug)]
pub(crate) struct EventCounters {
    granted: Counter,
    expired: Counter,
    /// Expired locks of Redis clients. They are counted separately, because these clients often let locks expire on
    /// purpose.
    redis_expired: Counter,
    forced: Counter,
}

impl EventCounters {
    pub fn new() -> Self {
        Self {
            granted: counter!(GRANTS),
            expired: counter!(LOST_LOCKS, "reason" => "expired"),
            redis_expired: counter!(LOST_LOCKS, "reason" => "expired", "port" => "redis"),
            forced: counter!(LOST_LOCKS, "reason" => "forced"),
        }
    }

    pub fn count(&self, event: &EventKind) {
        match event {
            EventKind::Granted { .. } => self.granted.increment(1),
            EventKind::Expired { lease, .. } if is_redis_lease(*lease) => {
                self.redis_expired.increment(1);
            }
            EventKind::Expired { .. } => self.expired.increment(1),
            EventKind::Forced { .. } => self.forced.increment(1),
            _ => {}
        }
    }
}

/// Commands of the Redis port that have a label of their own.
const REDIS_COMMANDS: [&str; 9] = [
    "SET", "GET", "DEL", "EVAL", "EVALSHA", "EXISTS", "PEXPIRE", "EXPIRE", "EXEC",
];

pub fn measure_redis(command: &str, began: Instant, failed: bool) {
    let known = REDIS_COMMANDS.into_iter().find(|known| *known == command);
    let failed = if failed { "true" } else { "false" };
    histogram!(REDIS_COMMAND_SECONDS, "command" => known.unwrap_or("other"), "error" => failed)
        .record(began.elapsed());
}

/// The durations of acquires. Keeps its series, because finding one in the recorder costs more than recording.
#[derive(Default)]
pub struct AcquireMetrics(Mutex<BTreeMap<Option<Principal>, AcquireSeries>>);

struct AcquireSeries {
    service: Histogram,
    queue: Option<Histogram>,
}

impl AcquireMetrics {
    /// `in_queue` is the part of `total` in which the request waited for other holders.
    pub fn measure(
        &self,
        principal: &Option<Principal>,
        total: Duration,
        in_queue: Option<Duration>,
    ) {
        let name = || {
            principal
                .as_ref()
                .map(Principal::to_string)
                .unwrap_or_default()
        };
        let mut all = self.0.lock();
        let series = all
            .entry(principal.clone())
            .or_insert_with(|| AcquireSeries {
                service: histogram!(SERVICE_SECONDS, "access_token" => name()),
                queue: None,
            });
        series
            .service
            .record(total.saturating_sub(in_queue.unwrap_or_default()));
        if let Some(in_queue) = in_queue {
            let register = || histogram!(QUEUE_SECONDS, "access_token" => name());
            series.queue.get_or_insert_with(register).record(in_queue);
        }
    }
}

/// Removes the series that name access tokens, for a reader who may not see all locks.
pub fn without_access_tokens(rendered: &str) -> String {
    let is_public =
        |line: &&str| !line.starts_with(QUEUE_SECONDS) && !line.starts_with(SERVICE_SECONDS);
    rendered.split_inclusive('\n').filter(is_public).collect()
}

/// Carries the error of a response to the metrics, the traces and the list of clients, as an extension of the response.
#[derive(Clone)]
pub struct AnsweredProblem(pub Arc<Problem>);

/// The counts and durations of HTTP requests, by route. Keeps its series like [`AcquireMetrics`].
#[derive(Default)]
pub struct RequestMetrics(Mutex<BTreeMap<String, RouteSeries>>);

struct RouteSeries {
    duration: Histogram,
    by_status: BTreeMap<StatusCode, Counter>,
}

impl RequestMetrics {
    pub fn measure(&self, route: Option<&MatchedPath>, duration: Duration, response: &Response) {
        if let Some(AnsweredProblem(problem)) = response.extensions().get() {
            counter!(REFUSALS, "code" => problem.code.as_str().to_owned()).increment(1);
        }
        let (route, status) = (
            route.map_or(NO_ROUTE, MatchedPath::as_str),
            response.status(),
        );
        let mut all = self.0.lock();
        let series = match all.get_mut(route) {
            Some(series) => series,
            None => all.entry(route.to_owned()).or_insert(RouteSeries {
                duration: histogram!(HTTP_REQUEST_SECONDS, "route" => route.to_owned()),
                by_status: BTreeMap::new(),
            }),
        };
        series.duration.record(duration);
        let register = || counter!(HTTP_REQUESTS, "route" => route.to_owned(), "status" => status.as_str().to_owned());
        series
            .by_status
            .entry(status)
            .or_insert_with(register)
            .increment(1);
    }
}
