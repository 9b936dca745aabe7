//! Starts a cluster, runs the clients while the nemesis injects faults, and then without faults. Records what happens.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::clients::{Clients, clear_progress};
use super::interrupt::Interrupt;
use super::limits::Phase;
use super::{Plan, limit_start};
use crate::analysis::Recorded;
use crate::cluster::{Cluster, Sampler};
use crate::command::{error_text, message};
use crate::gap::{Gap, GapKind};
use crate::history::Recorder;
use crate::nemesis::{Fault, Nemesis};
use crate::run_directory::{CLUSTER, LinesWriter, NEMESIS, RunDirectory};

/// How long members may take to serve after everything is healed.
const HEAL_LIMIT: Duration = Duration::from_secs(40);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

/// Runs the cluster, the clients and the nemesis, then stops the nodes and collects their last problems.
pub(super) async fn drive(
    plan: &Plan,
    directory: &RunDirectory,
    cluster: &mut Cluster,
) -> Result<Recorded> {
    let started = limit_start(&plan.limits, "the start of the nodes", cluster.start_all());
    if let Err(why) = started.await {
        let late = cluster.describe_other_ports();
        let late = late.map(|late| format!("; {late}")).unwrap_or_default();
        cluster.kill_all();
        bail!("the cluster does not start: {why:#}{late}");
    }
    let recorded = use_cluster(plan, directory, cluster).await;
    let deadline = plan.limits.deadline(Phase::CleanUp, Instant::now());
    let stopped = cluster.stop_all(deadline).await;
    let mut recorded = recorded?;
    recorded.failures.extend(stopped.problems);
    recorded.failures.extend(cluster.panics());
    recorded.exit_statuses = stopped.exit_statuses;
    Ok(recorded)
}

async fn use_cluster(
    plan: &Plan,
    directory: &RunDirectory,
    cluster: &mut Cluster,
) -> Result<Recorded> {
    let folder = || directory.root().display().to_string();
    let limits = &plan.limits;
    let members = cluster.members.clone();
    let mut clients = Clients::start(plan, directory, &cluster.client_addresses, members).await?;
    let shared = clients.shared.clone();
    let samples = directory.lines(CLUSTER).with_context(folder)?;
    let sampling = tokio::spawn(sample(cluster.sampler(), shared.recorder.clone(), samples));

    // Wait until the system serves, so that the first fault hits a working cluster. A system that accepts connections
    // may still have to elect a leader.
    let (mut failures, mut cut_short) = (Vec::new(), Vec::new());
    let mut interrupt = Interrupt::listen()?;
    let begin = async {
        clients.search(plan, cluster).await;
        clients.begin_workloads(plan);
        clients.wait_until_ready(plan).await;
    };
    tokio::select! {
        () = begin => {}
        why = interrupt.wait() => cut_short.push(why),
    }

    // Inject faults for the planned time and until each expected one has had its turn, unless something ends the run.
    let start = Instant::now();
    let mut end = limits.deadline(Phase::Faults, start);
    // Only a jump shows leases in wall-clock time. It always gets its turn, but need not count: Go's clocks cannot jump.
    let mut wanted = plan.expected_faults.clone();
    wanted.push(Fault::ClockJump.into_str().to_owned());
    if !plan.trials.is_empty() {
        wanted.push(Fault::PauseClients.into_str().to_owned());
    }
    let mut nemesis = Nemesis::new(
        cluster,
        &shared,
        directory.lines(NEMESIS).with_context(folder)?,
        (&plan.faults, &wanted),
        plan.seed,
        end,
    );
    nemesis.stop_waiting_at(limits.deadline(Phase::LastFault, end));
    let (mut now, planned_end) = (start, end);
    while failures.is_empty() && cut_short.is_empty() && clients.are_all_running() {
        if now == planned_end {
            end = limits.overtime_deadline(end);
            nemesis.begin_overtime(end);
            nemesis.stop_waiting_at(limits.deadline(Phase::LastFault, end));
        }
        if now >= end || now >= planned_end && !nemesis.has_missing_faults() {
            break;
        }
        now = (now + Duration::from_secs(1)).min(end);
        tokio::select! {
            result = nemesis.run(now) => failures.extend(result.err()),
            why = interrupt.wait() => cut_short.push(why),
            () = sleep_until(limits.deadline(Phase::Healing, end)) => {
                cut_short.push(Gap::out_of_time(&format!("during `{}`", nemesis.active_faults())));
            }
        }
        clients.show_progress(start.elapsed(), &nemesis.active_faults());
    }
    let end = end.min(Instant::now());
    nemesis.stop_waiting_at(limits.deadline(Phase::LastFault, end));
    // Heal everything, and let the clients continue for a while: the system must work again.
    let mut is_abandoned = nemesis.is_in_the_middle_of_a_fault();
    let healed_by = limits.deadline(Phase::Healing, end);
    if !is_abandoned {
        match timeout_at(healed_by, nemesis.heal_all(HEAL_LIMIT)).await {
            Ok(healed) => failures.extend(healed.err()),
            Err(_) => {
                cut_short.push(Gap::out_of_time("before all nodes served again"));
                is_abandoned = true;
            }
        }
    }
    if is_abandoned && let Err(why) = nemesis.abandon() {
        cut_short.push(Gap::new(GapKind::ClientFailed, why));
    }
    let faults = std::mem::take(&mut nemesis.records);
    drop(nemesis);
    if failures.is_empty() && cut_short.is_empty() && clients.are_all_running() {
        tokio::select! {
            () = clients.show_recovery(plan, &faults, healed_by) => {}
            why = interrupt.wait() => cut_short.push(why),
        }
    }
    clear_progress();
    let starving = cluster.find_starving();
    let was_too_busy = (!starving.is_empty()).then(|| {
        let nodes = cluster.names(&starving);
        format!("this machine was too busy to show a recovery: {nodes} waited for a processor longer than they ran")
    });
    let recorded = clients.stop(plan, &faults, cut_short).await;
    sampling.abort();
    Ok(Recorded {
        failures: failures.iter().map(error_text).collect(),
        was_too_busy,
        ..recorded
    })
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
