//! Runs the clients against a cluster that already runs, while the user's commands or hands cause faults.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures::StreamExt;
use jepsen_checker::{History, Value};
use tokio::time::{Instant, timeout_at};

use super::Plan;
use super::clients::{Clients, clear_progress};
use super::interrupt::Interrupt;
use super::limits::Phase;
use crate::analysis::Recorded;
use crate::arguments::RemoteArguments;
use crate::command::{duration_argument, message};
use crate::gap::{Gap, GapKind};
use crate::nemesis::{HEALED, UserFaults};
use crate::run_directory::{CLUSTER, RunDirectory};
use crate::system::palisade::Palisade;
use crate::system::remote::Remote;
use crate::system::{Feature, Kind, System};

/// After the last fault, an adapter's system counts as healed when this many operations have succeeded.
const SUCCESSES_AFTER_HEALING: u64 = 10;
const PARALLEL_REVOCATIONS: usize = 8;
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn drive(
    plan: &Plan,
    arguments: &RemoteArguments,
    remote: &Remote,
    directory: &RunDirectory,
) -> Result<Recorded> {
    let folder = || directory.root().display().to_string();
    // The nodes are not asked for their status.
    directory.lines(CLUSTER).with_context(folder)?;
    let addresses = vec![remote.endpoints.clone(); plan.clients];
    let members = (0..remote.endpoints.len()).collect();
    let mut clients = Clients::start(plan, directory, &addresses, members).await?;
    clients.begin_workloads(plan);
    let shared = clients.shared.clone();
    let mut interrupt = Interrupt::listen()?;
    let mut faults = UserFaults::new(arguments, remote, &shared, directory).with_context(folder)?;

    // Nothing is broken unless the cluster works at first.
    let serving = async {
        clients.wait_until_ready(plan).await;
        shared.recorder.counts().0 > 0
    };
    let served = tokio::select! {
        serves = serving => Ok(serves),
        why = interrupt.wait() => Err(why),
    };
    let cut_short = match served {
        Ok(true) => disturb(plan, remote, &clients, &mut faults, &mut interrupt).await,
        Ok(false) => Vec::new(),
        Err(ref why) => vec![why.clone()],
    };
    clear_progress();
    let recorded = clients.stop(plan, &faults.records, cut_short).await;
    if let Kind::Palisade(palisade) = &plan.system.kind {
        let deadline = plan.limits.deadline(Phase::CleanUp, Instant::now());
        revoke_leases(remote, palisade, deadline).await;
    }
    if served == Ok(false) && recorded.cut_short.is_empty() {
        bail!(describe_failed_start(plan, &recorded.recorder.history()?));
    }
    Ok(recorded)
}

/// Causes the faults, heals them, and lets the cluster recover. Returns why less happened than was planned.
async fn disturb(
    plan: &Plan,
    remote: &Remote,
    clients: &Clients,
    faults: &mut UserFaults<'_>,
    interrupt: &mut Interrupt,
) -> Vec<Gap> {
    let (limits, start) = (&plan.limits, Instant::now());
    let end = limits.deadline(Phase::Faults, start);
    let shows_progress = !faults.arguments.by_hand;
    let watch_clients = async {
        while clients.are_all_running() {
            if shows_progress {
                clients.show_progress(
                    start.elapsed(),
                    plan.expected_faults
                        .first()
                        .map_or("", |_| "faults by your commands"),
                );
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let mut cut_short = Vec::new();
    tokio::select! {
        ran = faults.run(end, plan.seed) => cut_short.extend(ran.err()),
        why = interrupt.wait() => cut_short.push(why),
        () = watch_clients => {}
    }
    // Nothing cancels this, not even another Ctrl-C. A cluster that is still broken is the most urgent news.
    if let Err(why) = faults.heal().await {
        cut_short.insert(0, why);
    }
    if !cut_short.is_empty() || !clients.are_all_running() {
        return cut_short;
    }
    let recover = async {
        let deadline = limits.deadline(Phase::Healing, end);
        wait_until_healed(&plan.system, remote, clients, deadline).await?;
        clients.shared.end_faults();
        clients.shared.recorder.nemesis(HEALED, "everything", None);
        clients.show_recovery(plan, &[], deadline).await;
        Ok::<(), Gap>(())
    };
    tokio::select! {
        recovered = recover => Vec::from_iter(recovered.err()),
        why = interrupt.wait() => vec![why],
    }
}

/// A command that heals may end before the nodes are back. So the time for the recovery begins when they answer.
async fn wait_until_healed(
    system: &System,
    remote: &Remote,
    clients: &Clients,
    deadline: Instant,
) -> Result<(), Gap> {
    let late = Gap::out_of_time("before the cluster served again");
    let Kind::Palisade(palisade) = &system.kind else {
        let serves = clients.wait_for_successes(SUCCESSES_AFTER_HEALING, deadline);
        return serves.await.then_some(()).ok_or(late);
    };
    // The last attempt begins a little earlier, so that its error can be reported.
    let granting = remote.wait_for_grants(palisade, deadline - Duration::from_secs(1));
    match timeout_at(deadline, granting).await {
        Ok(granted) => granted
            .context("the cluster does not serve again")
            .map_err(|why| Gap::new(GapKind::NotRecovered, why)),
        Err(_) => Err(late),
    }
}

/// Revokes the leases that clients have left. Call this after all clients have stopped: the history does not record it.
async fn revoke_leases(remote: &Remote, palisade: &Palisade, deadline: Instant) {
    let secrets = remote.leases.secrets();
    let revoke = async |secret: &String| {
        for endpoint in &remote.endpoints {
            if palisade.revoke(endpoint, secret).await.is_ok() {
                return true;
            }
        }
        false
    };
    let revoked: Vec<bool> = futures::stream::iter(&secrets)
        .map(revoke)
        .buffer_unordered(PARALLEL_REVOCATIONS)
        .take_until(tokio::time::sleep_until(deadline))
        .collect()
        .await;
    let left = secrets.len() - revoked.iter().filter(|is_revoked| **is_revoked).count();
    if left > 0 {
        message(&format!(
            "{left} leases could not be revoked; they expire a few seconds after the cluster works again"
        ));
    }
}

fn describe_failed_start(plan: &Plan, history: &History) -> String {
    let error = history
        .operations()
        .iter()
        .rev()
        .find_map(|operation| history.error_code(operation))
        .map_or("no response".to_owned(), Value::to_plain_text);
    let lacks_setup = plan.system.features.contains(&Feature::Setup) && !plan.sends_setup;
    let advice = if lacks_setup {
        "; if the tables or buckets do not exist yet, add --setup"
    } else {
        ""
    };
    format!(
        "no request to the cluster succeeded, so no fault was caused; the last error: {error}{advice}"
    )
}

/// Says what a run cannot check without the nodes' processes and logs.
pub(super) fn describe_unchecked(system: &System) -> String {
    match system.kind {
        Kind::Palisade(_) => {
            "the checks nodes, specification, answers, terms, events, queue order and rare states, and the workloads \
             events, fence-checks, one-of and once: they need nodes that the tester has started"
        }
        Kind::Adapter(_) => "the check nodes: it needs the nodes' processes",
    }
    .to_owned()
}

/// The options that repeat a run against this cluster.
pub(super) fn repeat_options(arguments: &RemoteArguments, remote: &Remote) -> Vec<String> {
    let mut words = vec!["--endpoints".to_owned(), remote.endpoints.join(",")];
    if let Some(file) = &arguments.token_file {
        words.extend(["--token-file".to_owned(), file.display().to_string()]);
    }
    if let Some(file) = &arguments.ca {
        words.extend(["--ca".to_owned(), file.display().to_string()]);
    }
    if let Some(prefix) = &arguments.prefix {
        words.push(format!("--prefix={prefix}"));
    }
    for (fault, heal) in arguments.faults.iter().zip(&arguments.heals) {
        words.extend(["--fault", fault, "--heal", heal].map(String::from));
    }
    if !arguments.faults.is_empty() {
        let time = duration_argument(arguments.fault_time);
        let timeout = duration_argument(arguments.command_timeout);
        words.extend(["--fault-time", &time, "--command-timeout", &timeout].map(String::from));
    }
    words.extend(arguments.by_hand.then(|| "--by-hand".to_owned()));
    words.extend(arguments.setup.then(|| "--setup".to_owned()));
    words.iter().map(|word| remote.hide_token(word)).collect()
}
