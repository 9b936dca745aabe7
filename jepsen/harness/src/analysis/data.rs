//! Checks workloads on data: registers, collections, banks and transactions.

use jepsen_checker::bank::{bank, lost_transfers};
use jepsen_checker::explain::{anomaly_text, transactions_text};
use jepsen_checker::models::{AnyModel, Data};
use jepsen_checker::transactions::{Isolation, check_transactions};
use jepsen_checker::{CheckReport, FailMeaning, History, Malformed, Operation, lost_elements};

use super::catalog::{Check, new_finding};
use super::search::Searches;
use super::{Scope, keep_operations};
use crate::history::workload_of;
use crate::nemesis::HEALED;
use crate::run_directory::{CheckResult, RunVerdict};
use crate::workload::{DataCheck, Workload};

fn keep_workload(history: &History, workload: Workload) -> Result<History, Malformed> {
    let is_kept = |it: &Operation| workload_of(it) == Some(workload.into_str());
    // Adapters report a failure only if there was no effect, and need not say why.
    keep_operations(history, is_kept, FailMeaning::DidNotHappen)
}

/// Runs the checks of a workload on data that need no search.
pub(super) fn check_quickly(
    scope: &Scope,
    history: &History,
    workload: Workload,
) -> Result<Vec<CheckResult>, Malformed> {
    let history = &keep_workload(history, workload)?;
    Ok(match workload {
        Workload::Set | Workload::List => {
            vec![Check::LostElements.record(history, &lost_elements(history, HEALED), &[])]
        }
        Workload::Bank => {
            let mut sums = bank(history)?;
            sums.examined = scope.reach.count_seen_writes(history, workload);
            let sees_newest = scope.isolation == Isolation::StrictSerializable;
            let lost = lost_transfers(history, HEALED, sees_newest);
            let record = |(check, report): (Check, CheckReport)| CheckResult {
                // Below snapshot isolation, an application that reads a balance and then writes it may lose updates.
                counts: scope.isolation >= Isolation::SnapshotIsolation,
                ..check.record(history, &report, &[])
            };
            [(Check::Bank, sums), (Check::LostTransfers, lost)]
                .map(record)
                .into()
        }
        _ => Vec::new(),
    })
}

/// Looks for an order of the workload's operations or transactions, if it has such a check.
pub(super) fn check_order(
    scope: &Scope,
    history: &History,
    workload: Workload,
    searches: &mut Searches,
) -> Result<Option<CheckResult>, Malformed> {
    let history = &keep_workload(history, workload)?;
    let (check, result) = match workload.data_check() {
        Some(DataCheck::Linearizable(data_type)) => {
            let model = AnyModel::Data(Data::new(data_type));
            let promise =
                "all responses are those of a single copy that processes one request at a time";
            let searched = searches.run(&model, workload.into_str(), promise, history, &[])?;
            (Check::Data, searched)
        }
        Some(DataCheck::Transactions) => {
            (Check::Transactions, transactions(history, scope.isolation)?)
        }
        Some(DataCheck::Bank) | None => return Ok(None),
    };
    searches.note_result(&result);
    let cases = scope.reach.count_seen_writes(history, workload);
    Ok(Some(check.conclude(result, cases, &[])))
}

/// Looks for anomalies that the isolation level forbids. The explanation also lists the allowed anomalies.
fn transactions(history: &History, isolation: Isolation) -> Result<CheckResult, Malformed> {
    let report = check_transactions(history)?;
    let forbidden = report.forbidden_by(isolation);
    let verdict = RunVerdict::from(&report.conclusion(isolation));
    let promise = "transactions that run at the same time disturb each other no more than their isolation allows";
    let explanation = transactions_text(history, &report, isolation);
    let mut checked = CheckResult::new(Check::Transactions.name(), promise, verdict, explanation);
    let findings = forbidden
        .take(CheckReport::MOST_FINDINGS)
        .map(|anomaly| new_finding(history, anomaly_text(history, anomaly), &anomaly.operations));
    checked.findings = findings.collect();
    Ok(checked)
}
