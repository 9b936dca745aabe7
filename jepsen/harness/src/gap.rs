//! Why a run has shown too little to be valid.

use std::fmt::Display;

use serde::{Deserialize, Serialize};

/// The report chooses its advice by the kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum GapKind {
    Interrupted,
    OutOfTime,
    MachineTooBusy,
    /// A client ended too early, or hung.
    ClientFailed,
    AdapterMistake,
    FaultCommandFailed,
    /// A fault of the user may still be active.
    FaultNotHealed,
    FaultMissing,
    FaultByHandMissing,
    FaultNotCounted,
    NotRecovered,
    WaitsForLeases,
    LongHoldInDoubt,
    /// Every check of the answers is excused.
    NoCheck,
    /// A check has had none of the cases that it needs.
    NothingToJudge,
    NodeDidNotServe,
    ClientsDidNotMeet,
    SearchDidNotStart,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Gap {
    pub(crate) kind: GapKind,
    pub(crate) words: String,
}

impl Gap {
    /// If `why` is an error, the words include its causes.
    pub(crate) fn new(kind: GapKind, why: impl Display) -> Self {
        Gap {
            kind,
            words: format!("{why:#}"),
        }
    }

    pub(crate) fn out_of_time(when: &str) -> Self {
        Self::new(GapKind::OutOfTime, format!("the run timed out {when}"))
    }
}
