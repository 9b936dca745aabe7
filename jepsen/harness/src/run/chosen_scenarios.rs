//! Chooses the scenarios for an adapter, and says which features the skipped scenarios and workloads need.

use std::time::Duration;

use itertools::Itertools;
use strum::VariantArray;

use super::limits::Limits;
use crate::arguments::RunArguments;
use crate::system::{Feature, System};
use crate::workload::scenarios::{Scenario, TEAM_SIZE};
use crate::workload::{MIXED, Workload};

/// A shorter run needs all its time for faults.
const SHORTEST_WITHIN: Duration = Duration::from_secs(120);

/// Ends each note about a missing feature.
pub(super) const IN_FEATURES: &str = "in the adapter's features";

/// Adds notes to `left_out`.
pub(super) fn choose_scenarios(
    arguments: &RunArguments,
    system: &System,
    clients: usize,
    limits: &Limits,
    left_out: &mut Vec<String>,
) -> Vec<Scenario> {
    let has = |feature: &Feature| system.features.contains(feature);
    if system.adapter().is_none() || !has(&Feature::Lock) {
        return Vec::new();
    }
    let obstacles = [
        (
            !arguments.remote.endpoints.is_empty(),
            "a run without --endpoints",
        ),
        (
            arguments.workload.as_ref().is_some_and(|it| it != MIXED),
            "a run without --workload",
        ),
        (clients < TEAM_SIZE, "--clients 3 or more"),
        (
            limits.within.is_some_and(|it| it < SHORTEST_WITHIN),
            "--within 2m or more",
        ),
    ];
    if let Some((_, needed)) = obstacles.iter().find(|(applies, _)| *applies) {
        left_out.push(format!("all lock scenarios: they need {needed}"));
        return Vec::new();
    }
    let (chosen, skipped): (Vec<Scenario>, _) = Scenario::VARIANTS
        .iter()
        .partition(|it| it.enabling_features().iter().any(has));
    for scenario in skipped {
        let needed = scenario
            .enabling_features()
            .iter()
            .map(|it| it.quoted())
            .join(" or ");
        left_out.push(format!(
            "scenario {}: needs {needed} {IN_FEATURES}",
            scenario.into_str()
        ));
    }
    if !has(&Feature::Wait) {
        left_out.push(format!(
            "whether a release wakes a waiter: needs `wait` {IN_FEATURES}"
        ));
    }
    if has(&Feature::AutoRenew) && !has(&Feature::Check) {
        left_out.push(format!(
            "whether a holder notices a lost lock: needs `check` {IN_FEATURES}"
        ));
    }
    chosen
}

/// Names the workloads that an adapter could run with more features.
pub(super) fn describe_skipped_workloads(features: &[Feature]) -> Vec<String> {
    let describe = |workload: &Workload| {
        let needed = workload.needed_features();
        let missing = match workload.missing_feature(features)? {
            _ if !needed.iter().all(|it| it.is_open_to_adapters()) => return None,
            _ if workload.data_check().is_some() => "the workload's name".to_owned(),
            Feature::Lock => Feature::Lock.quoted(),
            _ => needed
                .iter()
                .filter(|it| !features.contains(it))
                .map(|it| it.quoted())
                .join(" and "),
        };
        Some((missing, workload.into_str()))
    };
    let skipped = Workload::ALL.iter().filter_map(describe).collect_vec();
    let groups = skipped.chunk_by(|one, other| one.0 == other.0);
    groups
        .map(|group| {
            let names = group.iter().map(|(_, name)| name).join(", ");
            format!("workload {names}: needs {} {IN_FEATURES}", group[0].0)
        })
        .collect()
}
