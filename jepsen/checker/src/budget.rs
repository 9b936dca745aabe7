//! The limits of a check. The crate has no clock: the caller enforces a deadline through [`Budget::stop`].

/// The limits of a check. A check that reaches a limit ends with the verdict *unknown*.
#[derive(Clone, Copy)]
pub struct Budget<'a> {
    /// The maximum number of specification steps for one partition. With the same limit, the same history always gets
    /// the same verdict.
    pub steps: u64,
    /// The maximum memory for all partitions together. Each worker thread gets an equal share.
    pub memory_bytes: u64,
    /// Every worker thread calls this function regularly. The check ends when the function returns `true`.
    pub stop: &'a (dyn Fn() -> bool + Sync),
}

impl Budget<'_> {
    /// One gibibyte of memory, and no other limit.
    pub const GENEROUS: Budget<'static> = Budget {
        steps: u64::MAX,
        memory_bytes: 1 << 30,
        stop: &|| false,
    };
}

/// Why a history is neither valid nor invalid: a limit ended the check, or the history shows nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum UnknownReason {
    #[error("not decided within {limit} steps; allow more, or record shorter histories")]
    Steps { limit: u64 },
    #[error(
        "not decided within {limit_bytes} bytes of memory; allow more, or record shorter histories"
    )]
    Memory {
        /// One worker's share of the limit.
        limit_bytes: u64,
    },
    /// [`Budget::stop`] returned `true`.
    #[error("not decided before the timeout; allow more time")]
    Stopped,
    #[error("{calls} calls are pending at once, more than the {limit} that the search can track")]
    TooConcurrent { calls: usize, limit: usize },
    /// See [`AnyModel::find_missing_observation`](crate::models::AnyModel::find_missing_observation).
    #[error(
        "nothing was observed, because no {missing} succeeded; record a history in which one does"
    )]
    NothingObserved { missing: &'static str },
}
