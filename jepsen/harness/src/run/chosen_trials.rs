//! Chooses the trials for an adapter's lock.

use std::time::Duration;

use anyhow::{Result, bail};
use strum::VariantArray;

use crate::arguments::RunArguments;
use crate::nemesis::Fault;
use crate::system::{Feature, System};
use crate::workload::MIXED;
use crate::workload::trials::{FaultKind, Trial};

/// A shorter run needs all its time for faults.
const SHORTEST_WITHIN: Duration = Duration::from_secs(120);

/// Adds notes to `left_out`.
pub(super) fn choose_trials(
    arguments: &RunArguments,
    system: &System,
    faults: &[Fault],
    left_out: &mut Vec<String>,
) -> Result<Vec<Trial>> {
    let has = |feature| system.features.contains(&feature);
    if system.adapter().is_none() || !has(Feature::Lock) {
        if arguments.trial.is_some() || arguments.search.is_some() {
            bail!("--search and --trial need an adapter with the feature `lock`");
        }
        return Ok(Vec::new());
    }
    let mut kinds = FaultKind::VARIANTS.to_vec();
    kinds.retain(|kind| match kind {
        FaultKind::Pause | FaultKind::Delay | FaultKind::Kill => true,
        FaultKind::Disconnect | FaultKind::Reset | FaultKind::ResetRetries => {
            faults.contains(&Fault::LinksReset)
        }
        FaultKind::KillServer => faults.contains(&Fault::KillAll),
        // It stops all nodes at once.
        FaultKind::RestartServer => {
            faults.contains(&Fault::RestartOne)
                && (system.nodes == Some(1) || faults.contains(&Fault::KillAll))
        }
    });
    let mut trials = Trial::all(&system.features, &kinds);
    let most_clients = trials.iter().map(|it| it.clients()).max().unwrap_or(0);
    let clients = arguments.clients.unwrap_or(most_clients);
    trials.retain(|it| it.clients() <= clients);
    if let Some(name) = &arguments.trial {
        trials.retain(|it| it.to_string() == *name);
        if trials.is_empty() {
            bail!(
                "--trial: there is no trial {name:?} with these features, faults and clients; copy the command from a run's output"
            );
        }
        return Ok(trials);
    }
    let needed = if !arguments.remote.endpoints.is_empty() {
        "a run without --endpoints"
    } else if arguments.workload.as_ref().is_some_and(|it| it != MIXED) {
        "a run without --workload"
    } else if arguments.search == Some(Duration::ZERO) {
        "a --search above 0s"
    } else if trials.is_empty() {
        "--clients 3 or more"
    } else if arguments.within.is_some_and(|it| it < SHORTEST_WITHIN) {
        "--within 2m or more"
    } else {
        if clients < most_clients {
            left_out.push(format!("larger casts: they need --clients {most_clients}"));
        }
        if !has(Feature::Wait) {
            left_out.push("trials with waiters: they need the feature `wait`".to_owned());
        }
        if has(Feature::AutoRenew) && !has(Feature::Check) {
            left_out.push(
                "whether a holder notices a lost lock: it needs the feature `check`".to_owned(),
            );
        }
        return Ok(trials);
    };
    left_out.push(format!("all trials: they need {needed}"));
    Ok(Vec::new())
}
