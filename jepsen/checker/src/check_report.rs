//! The result of a check, with its evidence.

use crate::{History, OperationId};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Conclusion {
    /// The promise held in every case that the history shows.
    #[default]
    Pass,
    /// The promise was broken; the findings say where.
    Fail,
    /// The history does not show enough, for this reason.
    Unknown(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The operations that show the finding, the earliest first.
    pub operations: Vec<OperationId>,
    pub words: String,
}

/// The result of a check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct CheckReport {
    pub name: &'static str,
    /// What is true if the check passes.
    pub promise: &'static str,
    pub conclusion: Conclusion,
    /// The number of cases examined: grants, writes, requests or events.
    pub examined: usize,
    /// The first [`CheckReport::MOST_FINDINGS`] findings. Usually a finding breaks the promise. But some checks are
    /// controls, which are expected to find something: a control passes because of its findings.
    pub findings: Vec<Finding>,
    /// The total number of findings, including those that did not fit into `findings`.
    pub findings_in_all: usize,
}

impl CheckReport {
    pub const MOST_FINDINGS: usize = 25;

    /// Creates a report without findings. Call [`CheckReport::conclude`] to set its conclusion.
    pub fn new(name: &'static str, promise: &'static str) -> Self {
        CheckReport {
            name,
            promise,
            ..CheckReport::default()
        }
    }

    /// Adds a finding. `operations` are the evidence, and `words` describe what is wrong.
    pub fn find(&mut self, operations: impl IntoIterator<Item = OperationId>, words: String) {
        self.findings_in_all += 1;
        if self.findings.len() < Self::MOST_FINDINGS {
            let mut operations: Vec<_> = operations.into_iter().collect();
            operations.sort_unstable();
            operations.dedup();
            self.findings.push(Finding { operations, words });
        }
    }

    /// Sets the conclusion: `Fail` if there are findings, `Unknown` if nothing was examined, otherwise `Pass`.
    pub fn conclude(mut self, nothing_examined: &str) -> Self {
        self.conclusion = if self.findings_in_all > 0 {
            Conclusion::Fail
        } else if self.examined == 0 {
            Conclusion::Unknown(nothing_examined.to_owned())
        } else {
            Conclusion::Pass
        };
        self
    }

    pub(crate) fn unknown(mut self, why: impl Into<String>) -> Self {
        self.conclusion = Conclusion::Unknown(why.into());
        self
    }
}

/// Names an operation for people: `#12 (process 3, acquire)`.
pub fn name(history: &History, id: OperationId) -> String {
    let operation = history.operation(id);
    let (client, function) = (operation.client, &operation.function);
    format!("#{} (process {client}, {function})", id.0)
}
