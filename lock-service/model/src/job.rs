//! What commands, events and refusals say about a job. The encodings are disk formats.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{JobResult, Once, ResultMessage, Token};

/// Marks a request whose hold is recorded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    pub once: Option<Once>,
}

/// What a holder says about its work.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub result: JobResult,
    pub message: Option<ResultMessage>,
}

/// How the last attempt of a run has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RunOver {
    pub token: Token,
    /// How many attempts the run has had.
    pub attempts: u32,
    /// `None` if the attempt did not finish.
    pub result: Option<JobResult>,
}

impl RunOver {
    /// Whether this request must not make another attempt.
    pub(crate) fn refuses(self, once: &Once) -> bool {
        match self.result {
            Some(JobResult::Succeeded) => true,
            Some(JobResult::Failed) if !once.retry_failed => true,
            _ => self.attempts >= once.max_attempts,
        }
    }
}

impl fmt::Display for RunOver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self.result {
            Some(JobResult::Succeeded) => "has succeeded",
            Some(JobResult::Failed) => "has failed",
            None => "did not finish",
        };
        write!(f, "attempt {} of the run {what}", self.attempts)
    }
}
