//! Starts the clients of a run, lets them repeat their workloads, and stops them.

use std::io::{self, IsTerminal, Write};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use itertools::Itertools;
use jepsen_checker::{EventKind, Value};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::limits::{Limits, Phase, RECOVERY};
use super::{Plan, limit_start};
use crate::analysis::{Recorded, check_each_run};
use crate::cluster::Cluster;
use crate::gap::{Gap, GapKind};
use crate::history::{Invocation, Recorder};
use crate::run_directory::{FaultRecord, HISTORY, RunDirectory};
use crate::system::client_process::{ClientHandle, ClientProcess, HANGS};
use crate::workload::trials::{self, Agenda};
use crate::workload::{self, Client, Shared, Workload};

/// How long clients request a lock after its TTL, before the run looks for stuck locks.
const PROBE_TIME: Duration = Duration::from_secs(5);
/// How long the first fault waits for successful operations.
const SERVE_LIMIT: Duration = Duration::from_secs(20);
/// The time limits for all attempts at `setup` together, and for a single attempt.
const SETUP_LIMIT: Duration = Duration::from_secs(60);
const SETUP_TIMEOUT: Duration = Duration::from_secs(10);
/// How much longer than [`RECOVERY`] clients go on while the run has gaps, and how often it looks for them.
const EXTENSION_LIMIT: Duration = Duration::from_secs(30);
const EXTENSION_STEP: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct Clients {
    pub(super) shared: Arc<Shared>,
    /// The clients that have not begun their workloads.
    idle: Vec<Client>,
    agenda: Agenda,
    /// Set if no trial could start.
    missing_search: Option<Gap>,
    tasks: JoinSet<Client>,
    limits: Limits,
}

impl Clients {
    /// Starts a process for each list of addresses, and begins the history. Clients use the nodes `members` at first.
    pub(super) async fn start(
        plan: &Plan,
        directory: &RunDirectory,
        addresses: &[Vec<impl ToString>],
        members: Vec<usize>,
    ) -> Result<Self> {
        let starting = start_processes(plan, directory, addresses, members.len());
        let processes = limit_start(
            &plan.limits,
            "the start of the clients, or the adapter's `setup`,",
            starting,
        )
        .await?;
        let handles: Vec<ClientHandle> = processes.iter().map(ClientProcess::handle).collect();
        let features = plan.system.features.clone();
        let history = std::fs::File::create(directory.path(HISTORY)).context(HISTORY)?;
        let recorder = Recorder::new(history);
        let shared = Shared::new(
            recorder,
            plan.used_workloads(),
            features,
            (handles, plan.clients),
            members,
        );
        let shared = Arc::new(shared);
        // The secrets of leases come from this seed. A cluster that already runs remembers those of earlier runs.
        let seed = match plan.remote {
            Some(_) => rand::random(),
            None => plan.seed,
        };
        let pace = Duration::from_secs_f64(plan.clients as f64 / plan.rate);
        let mut idle = Vec::new();
        for (number, process) in processes.into_iter().enumerate() {
            let workload = plan.workloads[number % plan.workloads.len()];
            let rng = StdRng::seed_from_u64(seed ^ (0xc11e_0000 + number as u64));
            // The clients of each workload begin at different nodes.
            let first_turn = number / plan.workloads.len() + number % plan.workloads.len();
            let client = Client::new(
                (number, workload),
                first_turn,
                pace,
                process,
                rng,
                shared.clone(),
            );
            idle.push(client);
        }
        Ok(Clients {
            shared,
            idle,
            agenda: if plan.is_replay {
                Agenda::replay(plan.trials[0])
            } else {
                Agenda::new(&plan.trials)
            },
            missing_search: None,
            tasks: JoinSet::new(),
            limits: plan.limits,
        })
    }

    /// If this is cancelled, the clients are killed, because they may be paused or in the middle of a request.
    pub(super) async fn search(&mut self, plan: &Plan, cluster: &mut Cluster) {
        if plan.trials.is_empty() {
            return;
        }
        let (clients, limits) = (std::mem::take(&mut self.idle), &self.limits);
        let time = (limits.search, limits.deadline(Phase::Trials, limits.began));
        let check = |runs: &[trials::Played]| {
            let locks = runs.iter().map(|it| &*it.lock).collect_vec();
            // If the history is unusable, the checks say so at the end.
            let history = self.shared.recorder.history_of_trials(&locks).ok()?;
            check_each_run(&history, runs, plan.all_clients() as u64)
                .ok()?
                .pop()?
        };
        let began = Instant::now();
        self.idle = trials::search(&mut self.agenda, clients, cluster, time, check).await;
        if self.agenda.played.is_empty() {
            let seconds = began.elapsed().as_secs();
            let why = format!(
                "the search could not start, because too few clients acquired a free lock in {seconds} s"
            );
            self.missing_search = Some(Gap::new(GapKind::SearchDidNotStart, why));
        }
    }

    pub(super) fn begin_workloads(&mut self, plan: &Plan) {
        for (client, handle) in self.idle.drain(..).zip(&self.shared.processes) {
            // With `--within`, there may be no time to finish a step.
            let hurry = self.limits.within.map(|_| handle.clone());
            self.tasks.spawn(run_client(client, plan.is_replay, hurry));
        }
    }

    pub(super) fn are_all_running(&self) -> bool {
        self.shared.failed_clients().is_none()
    }

    /// Waits until `count` more operations have succeeded, or a client has ended. Returns whether they succeeded.
    pub(super) async fn wait_for_successes(&self, count: u64, deadline: Instant) -> bool {
        let succeeded = || self.shared.recorder.counts().0;
        let wanted = succeeded() + count;
        self.wait_until(|| succeeded() >= wanted, deadline).await
    }

    /// Waits until each client has started, and each workload has been granted a lock or has changed data.
    pub(super) async fn wait_until_ready(&self, plan: &Plan) {
        let deadline = self.limits.deadline(Phase::Start, self.limits.began);
        let processes = &self.shared.processes[..plan.clients];
        let have_started = || processes.iter().all(ClientHandle::has_answered);
        self.wait_until(have_started, deadline).await;
        let is_ready = || plan.is_replay || self.shared.coverage.lock().is_ready_for_faults();
        self.wait_until(is_ready, deadline.min(Instant::now() + SERVE_LIMIT))
            .await;
    }

    async fn wait_until(&self, is_so: impl Fn() -> bool, deadline: Instant) -> bool {
        while !is_so() && Instant::now() < deadline && self.are_all_running() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        is_so()
    }

    /// Lets the clients go on after everything is healed, to show the recovery. While they have not reached all that a
    /// valid run needs, they go on longer, with the time that is left until the deadline `healed_by`.
    pub(super) async fn show_recovery(
        &self,
        plan: &Plan,
        faults: &[FaultRecord],
        healed_by: Instant,
    ) {
        // A stuck lock looks like a held one until its TTL has passed.
        let (leases, healed) = (&self.shared.open_leases, Instant::now().into_std());
        let for_long_ttl =
            (leases.lock().longest_probed_ttl() + PROBE_TIME).saturating_sub(RECOVERY);
        let until = healed_by.min(Instant::now() + for_long_ttl + EXTENSION_LIMIT) + RECOVERY;
        tokio::time::sleep(RECOVERY).await;
        tokio::time::sleep_until(until.min(Instant::now() + for_long_ttl)).await;
        // If the history is unusable, the analysis says so.
        let needs_more = async || {
            let (scope, recorder) = (
                plan.scope(&self.shared, faults, &self.agenda),
                self.shared.recorder.clone(),
            );
            let check = move || anyhow::Ok(scope.needs_more_requests(&recorder.history()?)?);
            let checked = timeout_at(until - EXTENSION_STEP, tokio::task::spawn_blocking(check));
            matches!(checked.await, Ok(Ok(Ok(true))))
        };
        // While a probe waits, the history does not show that its lock may be stuck.
        let is_waiting =
            || self.shared.coverage.lock().is_waiting() || leases.lock().awaits_takeover(healed);
        while Instant::now() + EXTENSION_STEP < until
            && self.are_all_running()
            && (is_waiting() || needs_more().await)
        {
            tokio::time::sleep(EXTENSION_STEP).await;
        }
        let is_decided = || !self.shared.long_holds.is_waiting_for_control();
        self.wait_until(is_decided, healed_by + RECOVERY).await;
    }

    /// Stops the clients. If a client does not answer its last request, the run cannot be valid. `cut_short` has the
    /// reasons that are already known.
    pub(super) async fn stop(
        mut self,
        plan: &Plan,
        faults: &[FaultRecord],
        mut cut_short: Vec<Gap>,
    ) -> Recorded {
        let of_client = |why: String| Gap::new(GapKind::ClientFailed, why);
        self.shared.stop.send_replace(true);
        let deadline = self.limits.deadline(Phase::StopClients, Instant::now());
        // A lock can last as long as its holder's process, so no client is killed while another may still get a response.
        let mut stopped = Vec::new();
        let finished = timeout_at(deadline, async {
            while let Some(ended) = self.tasks.join_next().await {
                match ended {
                    Ok(client) => stopped.push(client),
                    Err(error) => cut_short.push(of_client(format!("a client failed: {error}"))),
                }
            }
        });
        let shared = &self.shared;
        if finished.await.is_err() {
            let is_waiting = shared.processes.iter().any(ClientHandle::is_waiting);
            let late = is_waiting.then(|| Gap::out_of_time("while clients waited for responses"));
            cut_short.extend(shared.hanging_clients().map(of_client).or(late));
            self.tasks.shutdown().await;
        }
        shared.recorder.nemesis("stop-clients", "all clients", None);
        drop(stopped);
        cut_short.extend(shared.failed_clients().map(of_client));
        if cut_short.is_empty() {
            cut_short.extend(self.missing_search.take());
        }
        let has_exited = |it: &ClientHandle| it.failure().is_some_and(|why| !why.contains(HANGS));
        let has_long_holds = plan.used_workloads().contains(&Workload::LongHolds);
        Recorded {
            trials: self.agenda.count(),
            uncovered: shared.coverage.lock().uncovered(),
            long_holds: has_long_holds.then(|| shared.long_holds.conclude()),
            recorder: shared.recorder.clone(),
            scope: plan.scope(shared, faults, &self.agenda),
            streams: shared.event_streams(),
            failures: Vec::new(),
            exit_statuses: Vec::new(),
            cut_short,
            was_too_busy: None,
            mistake: shared.mistake(),
            doubt: shared.processes.iter().find_map(ClientHandle::doubt),
            exited_clients: shared.processes.iter().positions(has_exited).collect(),
        }
    }

    pub(super) fn show_progress(&self, elapsed: Duration, faults: &str) {
        if io::stderr().is_terminal() {
            let (ok, other) = self.shared.recorder.counts();
            let faults = if faults.is_empty() {
                "no fault"
            } else {
                faults
            };
            let _ = write!(
                io::stderr(),
                "\r\x1b[K{:>4} of {} s  {ok} ok, {other} failed or unknown  {faults}",
                elapsed.as_secs(),
                self.limits.time.as_secs()
            );
        }
    }
}

pub(super) fn clear_progress() {
    if io::stderr().is_terminal() {
        let _ = write!(io::stderr(), "\r\x1b[K");
    }
}

/// Starts the processes, except for the spare clients. The first client creates the tables or buckets, if the plan says so.
async fn start_processes(
    plan: &Plan,
    directory: &RunDirectory,
    addresses: &[Vec<impl ToString>],
    members: usize,
) -> Result<Vec<ClientProcess>> {
    let mut processes = Vec::new();
    for (number, nodes) in addresses.iter().enumerate() {
        let failed = || format!("client {number} does not start");
        let log = directory.path(&format!("clients/{number}.log"));
        let mut process = ClientProcess::new(&plan.system, nodes, log);
        if number < plan.clients {
            process.spawn().with_context(failed)?;
        }
        if let Some(remote) = &plan.remote {
            process
                .use_remote(remote.clone())
                .await
                .with_context(failed)?;
        }
        processes.push(process);
    }
    if plan.sends_setup {
        set_up(&mut processes[0], members).await?;
    }
    Ok(processes)
}

/// Lets the adapter create what its clients need. Tries the nodes in turn until the request succeeds.
async fn set_up(client: &mut ClientProcess, nodes: usize) -> Result<()> {
    let request = Invocation::new("setup", None, Value::Nil);
    let deadline = Instant::now() + SETUP_LIMIT;
    for node in (0..nodes).cycle() {
        let answer = client.call(node, &request, SETUP_TIMEOUT).await;
        if answer.kind == EventKind::Ok {
            break;
        }
        let error = answer.error.unwrap_or_default();
        if client.handle().failure().is_some() || Instant::now() >= deadline {
            bail!("the adapter's `setup` fails: {error}");
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

/// Repeats the workload until the run stops. The end of a fault ends the pause between two steps.
/// With `hurry`, the last step ends as soon as no request is open.
async fn run_client(mut client: Client, is_replay: bool, hurry: Option<ClientHandle>) -> Client {
    let mut healed_nodes = client.shared.healed_nodes.subscribe();
    let mut stop = client.shared.stop.subscribe();
    let repeat = async {
        // The first answer shows that the client's process has started.
        let mut pause = Duration::ZERO;
        while !client.should_stop() {
            let has_healed = tokio::time::timeout(pause, healed_nodes.changed()).await;
            client.take_turn();
            if has_healed.is_ok() {
                let nodes = healed_nodes.borrow_and_update().clone();
                client.visit_healed_node(&nodes).await;
            }
            if is_replay {
                workload::probe_only(&mut client).await;
            } else {
                workload::step(&mut client).await;
            }
            // One step of a workload makes about four requests.
            pause = client.pace.mul_f64(4.0 * client.rng.random_range(0.0..2.0));
        }
    };
    let is_idle_after_stop = async {
        let Some(process) = hurry else {
            return std::future::pending().await;
        };
        // This cannot fail, because the client keeps the sender alive.
        let _ = stop.wait_for(|stop| *stop).await;
        while process.is_waiting() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        () = repeat => {}
        () = is_idle_after_stop => {}
    }
    workload::finish(&mut client).await;
    client
}
