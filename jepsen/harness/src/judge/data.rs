//! Judges workloads on data: registers, collections, banks and transactions.

use jepsen_checker::bank::{bank, lost_transfers};
use jepsen_checker::explain::{anomaly_text, transactions_text};
use jepsen_checker::models::{AnyModel, Data};
use jepsen_checker::transactions::{Isolation, check_transactions};
use jepsen_checker::{CheckReport, Conclusion, FailMeaning, History, Malformed, lost_elements};

use super::search::search;
use super::{RunRecord, keep_workloads, new_finding, new_result, record_report};
use crate::nemesis::HEALED;
use crate::run_directory::{CheckResult, RunVerdict};
use crate::workload::{DataCheck, Workload};

/// Adds the checks of a workload on data. If the history is not linearizable, returns an HTML page that shows why.
pub(super) fn judge_data(
    run: &RunRecord<'_>,
    workload: Workload,
    data_check: &DataCheck,
    checks: &mut Vec<CheckResult>,
) -> Result<Option<String>, Malformed> {
    let name = workload.into_str();
    // Adapters report a failure only if there was no effect, and need not say why.
    let history = keep_workloads(run.history, |it| it == name, FailMeaning::DidNotHappen)?;
    match data_check {
        DataCheck::Linearizable(data_type) => {
            let model = AnyModel::Data(Data::new(*data_type));
            let promise = "all answers are those of one copy that processes one request at a time";
            let searched = search(&model, name, promise, &history, run.search_until, &[])?;
            checks.push(searched.0);
            if matches!(workload, Workload::Set | Workload::List) {
                let mut lost = record_report(&history, &lost_elements(&history, HEALED));
                lost.counts = lost.verdict != RunVerdict::Unknown;
                checks.push(lost);
            }
            return Ok(searched.1);
        }
        DataCheck::Transactions => checks.push(transactions(&history, run.isolation)?),
        DataCheck::Bank => {
            let mut judged = record_report(&history, &bank(&history)?);
            // Below snapshot isolation, an application that reads a balance and then writes it may lose updates.
            judged.counts = run.isolation >= Isolation::SnapshotIsolation;
            let sees_newest = run.isolation == Isolation::StrictSerializable;
            let lost = lost_transfers(&history, HEALED, sees_newest);
            let mut lost = record_report(&history, &lost);
            lost.counts = judged.counts && lost.verdict != RunVerdict::Unknown;
            checks.extend([judged, lost]);
        }
    }
    Ok(None)
}

/// Looks for anomalies that the isolation level forbids. The explanation also lists the allowed anomalies.
fn transactions(history: &History, isolation: Isolation) -> Result<CheckResult, Malformed> {
    let report = check_transactions(history)?;
    let forbidden: Vec<_> = report
        .forbidden_by(isolation)
        .take(CheckReport::MOST_FINDINGS)
        .collect();
    let verdict = match report.conclusion(isolation) {
        Conclusion::Unknown(_) => RunVerdict::Unknown,
        Conclusion::Pass => RunVerdict::Valid,
        Conclusion::Fail => RunVerdict::Invalid,
    };
    let promise = "transactions that run at the same time disturb each other no more than their isolation allows";
    let explanation = transactions_text(history, &report, isolation);
    let mut judged = new_result("transactions", promise, verdict, explanation);
    judged.examined = report.transactions as u64;
    let findings = forbidden
        .iter()
        .map(|anomaly| new_finding(history, anomaly_text(history, anomaly), &anomaly.operations));
    judged.findings = findings.collect();
    Ok(judged)
}
