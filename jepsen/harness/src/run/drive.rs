//! Runs the clients while the nemesis injects faults, then runs the clients without faults. Records what happens.

use std::io::{self, IsTerminal, Write};
use std::sync::Arc;
use std::time::Duration;

use jepsen_checker::{EventKind, Value};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::{AFTER_RECOVERY, Plan};
use crate::cluster::{Cluster, Sampler};
use crate::command::message;
use crate::history::{Invocation, Recorder};
use crate::judge::{RECOVERY_WITHIN, Recorded};
use crate::nemesis::Nemesis;
use crate::run_directory::{CLUSTER, HISTORY, LinesWriter, NEMESIS, RunDirectory};
use crate::system::Feature;
use crate::system::client_process::{ClientHandle, ClientProcess};
use crate::workload::{Client, Shared, Workload};

/// How long the first fault waits for a successful operation. A shorter run waits at most its own duration.
const SERVE_LIMIT: Duration = Duration::from_secs(20);
/// How long members may take to serve after everything is healed.
const HEAL_LIMIT: Duration = Duration::from_secs(40);
/// How long clients may take to finish their last requests.
const STOP_LIMIT: Duration = Duration::from_secs(15);
/// The time limits for all attempts at `setup` together, and for a single attempt.
const SETUP_LIMIT: Duration = Duration::from_secs(60);
const SETUP_TIMEOUT: Duration = Duration::from_secs(10);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn drive(
    plan: &Plan,
    directory: &RunDirectory,
    cluster: &mut Cluster,
) -> Result<Recorded, String> {
    let file_error = |error: io::Error| format!("{}: {error}", directory.root().display());
    // Start a process for each client. The first client creates the tables or buckets, if the system needs any.
    let mut processes = Vec::new();
    for (number, nodes) in cluster.client_addresses.iter().enumerate() {
        let started = ClientProcess::start(&plan.system, nodes.clone()).await;
        let started = started.map_err(|error| format!("client {number} does not start: {error}"));
        processes.push(started?);
    }
    if plan.system.features.contains(&Feature::Setup) {
        set_up(&mut processes[0], cluster.members.len()).await?;
    }
    // Let all clients repeat their workloads until `stop` becomes true. They record their requests and the answers.
    let handles: Vec<ClientHandle> = processes.iter().map(ClientProcess::handle).collect();
    let (stop, stopping) = watch::channel(false);
    let features = plan.system.features.clone();
    let members = cluster.members.clone();
    let history = std::fs::File::create(directory.path(HISTORY)).map_err(file_error)?;
    let recorder = Recorder::new(history);
    let shared = Shared::new(recorder, features, handles, members, stopping);
    let shared = Arc::new(shared);
    let recorder = &shared.recorder;

    let samples = directory.lines(CLUSTER).map_err(file_error)?;
    let sampling = tokio::spawn(sample(cluster.sampler(), recorder.clone(), samples));
    let mut clients = JoinSet::new();
    // One step of a workload makes about four requests.
    let pause = Duration::from_secs_f64(4.0 * plan.clients as f64 / plan.rate);
    for (number, process) in processes.into_iter().enumerate() {
        let workload = plan.workloads[number % plan.workloads.len()];
        let rng = StdRng::seed_from_u64(plan.seed ^ (0xc11e_0000 + number as u64));
        let client = Client::new(number, process, rng, shared.clone());
        clients.spawn(run_client(workload, client, pause));
    }

    // Wait until the system serves, so that the first fault hits a working cluster.
    let (mut failures, mut cut_short) = (Vec::new(), Vec::new());
    let mut interrupt = Box::pin(interrupted());
    let interrupted = || "the run was interrupted".to_owned();
    // A system that accepts connections may still have to elect a leader.
    let serves = async {
        while recorder.counts().0 == 0 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::select! {
        _ = tokio::time::timeout(SERVE_LIMIT.min(plan.time), serves) => {}
        () = &mut interrupt => cut_short.push(interrupted()),
    }

    // Inject faults for the planned time, or until something ends the run early.
    let start = Instant::now();
    let end = start + plan.time;
    let mut nemesis = Nemesis::new(
        cluster,
        &shared,
        directory.lines(NEMESIS).map_err(file_error)?,
        plan.faults.clone(),
        plan.seed,
        end,
    );
    let all_clients_run = || shared.failed_clients().is_none();
    let mut now = start;
    while now < end && failures.is_empty() && cut_short.is_empty() && all_clients_run() {
        now = (now + Duration::from_secs(1)).min(end);
        tokio::select! {
            result = nemesis.run(now) => failures.extend(result.err()),
            () = &mut interrupt => cut_short.push(interrupted()),
        }
        let active = nemesis.active_faults();
        show_progress(start.elapsed(), plan.time, recorder, &active);
    }
    // Heal everything, and let the clients continue for a while: the system must work again.
    failures.extend(nemesis.heal_all(HEAL_LIMIT).await.err());
    let faults = std::mem::take(&mut nemesis.records);
    drop(nemesis);
    if failures.is_empty() && cut_short.is_empty() && all_clients_run() {
        tokio::select! {
            () = tokio::time::sleep(RECOVERY_WITHIN + AFTER_RECOVERY) => {}
            () = &mut interrupt => cut_short.push(interrupted()),
        }
    }
    clear_progress();
    let starving = cluster.find_starving();
    let was_too_busy = (!starving.is_empty()).then(|| {
        let nodes = cluster.names(&starving);
        format!("this machine was too busy to show a recovery: {nodes} waited for a processor longer than they ran")
    });

    // Stop the clients. If a client still does not answer its last request, the run cannot be valid.
    stop.send_replace(true);
    let finished = tokio::time::timeout(STOP_LIMIT, async {
        while let Some(ended) = clients.join_next().await {
            if let Err(error) = ended {
                cut_short.push(format!("a client failed: {error}"));
            }
        }
    });
    if finished.await.is_err() {
        cut_short.extend(shared.hanging_clients());
        clients.shutdown().await;
    }
    cut_short.extend(shared.failed_clients());
    sampling.abort();
    Ok(Recorded {
        recorder: recorder.clone(),
        streams: shared.event_streams(),
        faults,
        failures,
        exit_statuses: Vec::new(),
        cut_short,
        was_too_busy,
        mistake: shared.mistake(),
        doubt: shared.doubt(),
    })
}

/// Lets the adapter create what its clients need. Tries the nodes in turn until the request succeeds.
async fn set_up(client: &mut ClientProcess, nodes: usize) -> Result<(), String> {
    let request = Invocation::new("setup", None, Value::Nil);
    let deadline = Instant::now() + SETUP_LIMIT;
    for node in (0..nodes).cycle() {
        let answer = client.call(node, &request, SETUP_TIMEOUT).await;
        if answer.kind == EventKind::Ok {
            break;
        }
        let error = answer.error.unwrap_or_default();
        if client.handle().failure().is_some() || Instant::now() >= deadline {
            return Err(format!("the adapter's `setup` fails: {error}"));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

async fn run_client(workload: Workload, mut client: Client, pause: Duration) {
    while !client.should_stop() {
        let pause = pause.mul_f64(client.rng.random_range(0.0..2.0));
        tokio::time::sleep(pause).await;
        workload.step(&mut client).await;
    }
    client.end().await;
}

async fn sample(sampler: Sampler, recorder: Recorder, mut out: LinesWriter) {
    loop {
        let sample = sampler.sample(recorder.now_ns()).await;
        if let Err(error) = out.push(&sample) {
            return message(&format!("{CLUSTER} cannot be written: {error}"));
        }
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
}

/// Waits for Ctrl-C or SIGTERM.
async fn interrupted() {
    use tokio::signal::unix::{SignalKind, signal};
    let Ok(mut terminate) = signal(SignalKind::terminate()) else {
        return std::future::pending().await;
    };
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        _ = terminate.recv() => {}
    }
}

fn show_progress(elapsed: Duration, time: Duration, recorder: &Recorder, faults: &str) {
    if io::stderr().is_terminal() {
        let (ok, other) = recorder.counts();
        let faults = if faults.is_empty() {
            "no fault"
        } else {
            faults
        };
        let _ = write!(
            io::stderr(),
            "\r\x1b[K{:>4} of {} s  {ok} ok, {other} failed or unknown  {faults}",
            elapsed.as_secs(),
            time.as_secs()
        );
    }
}

fn clear_progress() {
    if io::stderr().is_terminal() {
        let _ = write!(io::stderr(), "\r\x1b[K");
    }
}
