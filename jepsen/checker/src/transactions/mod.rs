//! Checks transactions on append-only lists by Elle's method. The reads show which transaction must have come before
//! which. If these dependencies form a cycle, no serial order exists, and the kind of the cycle names the anomaly.
//!
//! A transaction is an operation `txn`, as Jepsen and Maelstrom write it. Its argument lists appends and reads, and its
//! answer is the same list with the contents that were read. No element is appended twice to the same list:
//!
//! ```text
//! {:process 0, :type :invoke, :f :txn, :value [[:r 7 nil]   [:append 9 3]]}
//! {:process 0, :type :ok,     :f :txn, :value [[:r 7 [1 2]] [:append 9 3]]}
//! ```
//!
//! A read shows the order of all earlier appends, so the longest read of a list gives the order of its appends (`ww`).
//! A reader comes after the last append that it saw (`wr`), and before the first append that it missed (`rw`).
//!
//! Appends that nobody read come after all others, in an unknown order. Only snapshot isolation depends on this order,
//! and `snapshots` searches for one.
//!
//! A failed transaction had no effect. A transaction of unknown outcome took effect if somebody read its appends.
//!
//! # Sources
//!
//! * K. Kingsbury, P. Alvaro: Elle: Inferring Isolation Anomalies from Experimental Observations, 2020.
//! * A. Adya: Weak Consistency, 1999. The names of the anomalies.
//! * A. Cerone, A. Gotsman: Analysing Snapshot Isolation, 2016. It allows only cycles with two `rw` edges in a row.

#[cfg(test)]
mod brute_force;
mod graph;
mod lists;
mod snapshots;
pub(crate) mod steps;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashSet};

use itertools::Itertools;
use strum::{Display, EnumString, VariantArray};

use crate::{Conclusion, History, Malformed, OperationId, UnknownReason};

use lists::Lists;
pub use steps::ASK_ELLE;

/// The name of the function whose operations are transactions.
pub const FUNCTION: &str = "txn";

/// What a system promises about concurrent transactions. Each level includes the promises of the levels before it.
#[derive(Clone, Copy, Debug, Display, EnumString, PartialEq, Eq, PartialOrd, Ord, VariantArray)]
#[strum(serialize_all = "kebab-case", parse_err_ty = UnknownIsolation, parse_err_fn = UnknownIsolation::from)]
pub enum Isolation {
    /// Appends of different transactions do not interleave.
    ReadUncommitted,
    /// Transactions read only what was committed.
    ReadCommitted,
    /// Each transaction reads from one snapshot. PostgreSQL and others call this *repeatable read*.
    SnapshotIsolation,
    /// The results are the same as if the transactions ran one after the other.
    Serializable,
    /// The serial order also respects real time.
    #[strum(to_string = "strict-serializable", serialize = "strong-serializable")]
    StrictSerializable,
}

#[derive(Clone, Debug, PartialEq, Eq, derive_more::From, thiserror::Error)]
#[from(&str)]
#[error("there is no isolation level {0:?}; use one of {names}", names = Isolation::VARIANTS.iter().join(", "))]
pub struct UnknownIsolation(String);

#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AnomalyKind {
    /// A read has an element twice, has an element that nobody appended, or lacks the reader's own append.
    #[strum(to_string = "corrupted list")]
    Corrupted,
    /// A transaction read an element that it appended only later.
    #[strum(to_string = "read of its own future")]
    FutureRead,
    /// Two reads of a list contradict each other, even about acknowledged appends.
    #[strum(to_string = "divergent list")]
    DivergentList,
    /// An acknowledged append is gone.
    #[strum(to_string = "lost append")]
    LostAppend,
    /// Adya's G0: appends of transactions interleave.
    #[strum(to_string = "dirty write (G0)")]
    DirtyWrite,
    /// G1a: a read saw an append of a transaction that failed.
    #[strum(to_string = "aborted read (G1a)")]
    AbortedRead,
    /// G1b: a read saw only some of the appends that another transaction made to one list.
    #[strum(to_string = "intermediate read (G1b)")]
    IntermediateRead,
    /// Two reads of a list contradict each other, unless one of them saw an append that was undone.
    #[strum(to_string = "incompatible order")]
    IncompatibleOrder,
    /// G1c: transactions saw each other's appends.
    #[strum(to_string = "circular information flow (G1c)")]
    CircularInformationFlow,
    /// G-single: a transaction saw one effect of another transaction, but missed a second. A lost update looks like
    /// this too, if somebody read both appends.
    #[strum(to_string = "read skew (G-single)")]
    ReadSkew,
    /// G-nonadjacent: like a read skew, but the cycle has several missed effects, and no two of them are adjacent.
    #[strum(to_string = "long fork (G-nonadjacent)")]
    LongFork,
    /// Two transactions appended to the same list, and neither saw the other.
    #[strum(to_string = "lost update")]
    LostUpdate,
    /// G2: transactions missed each other's appends.
    #[strum(to_string = "write skew (G2)")]
    WriteSkew,
    /// The transactions have a serial order, but no serial order respects real time: a read was stale.
    #[strum(to_string = "order against real time")]
    RealTime,
}

impl AnomalyKind {
    pub fn forbidden_by(self) -> Isolation {
        match self {
            AnomalyKind::Corrupted
            | AnomalyKind::FutureRead
            | AnomalyKind::DivergentList
            | AnomalyKind::LostAppend
            | AnomalyKind::DirtyWrite => Isolation::ReadUncommitted,
            AnomalyKind::AbortedRead
            | AnomalyKind::IntermediateRead
            | AnomalyKind::IncompatibleOrder
            | AnomalyKind::CircularInformationFlow => Isolation::ReadCommitted,
            AnomalyKind::ReadSkew | AnomalyKind::LongFork | AnomalyKind::LostUpdate => {
                Isolation::SnapshotIsolation
            }
            AnomalyKind::WriteSkew => Isolation::Serializable,
            AnomalyKind::RealTime => Isolation::StrictSerializable,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Anomaly {
    pub kind: AnomalyKind,
    /// The transactions involved. `words` calls them `T1`, `T2`, …
    pub operations: Vec<OperationId>,
    /// The explanation, in one or more lines.
    pub words: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionReport {
    pub transactions: usize,
    /// How many reads of lists the successful transactions made.
    pub reads: usize,
    /// The anomalies, the worst first: those that even the weakest levels forbid. No transaction is part of two cycles.
    /// The list has at most [`MOST_ANOMALIES`] of each kind.
    pub anomalies: Vec<Anomaly>,
    /// How many lists end with appends that nobody read. The history does not show whether these appends were kept.
    pub lists_with_unread_appends: usize,
    /// Why anomalies of snapshot isolation and of stronger levels may be missing from `anomalies`.
    pub reached_limit: Option<String>,
}

pub const MOST_ANOMALIES: usize = 100;

impl TransactionReport {
    pub fn forbidden_by(&self, isolation: Isolation) -> impl Iterator<Item = &Anomaly> {
        self.anomalies
            .iter()
            .filter(move |anomaly| anomaly.kind.forbidden_by() <= isolation)
    }

    /// Whether the history keeps the promises of `isolation`.
    pub fn conclusion(&self, isolation: Isolation) -> Conclusion {
        match &self.reached_limit {
            _ if self.transactions == 0 => {
                Conclusion::Unknown("no transaction succeeded".to_owned())
            }
            _ if self.forbidden_by(isolation).next().is_some() => Conclusion::Fail,
            _ if self.reads == 0 => {
                Conclusion::Unknown(UnknownReason::NothingObserved { missing: "read" }.to_string())
            }
            Some(why) if isolation >= Isolation::SnapshotIsolation => {
                Conclusion::Unknown(format!("{why}; read each list more often"))
            }
            _ => Conclusion::Pass,
        }
    }

    /// Counts the anomalies of each kind: `3 read skew (G-single), 1 write skew (G2)`.
    pub fn summary(&self) -> String {
        if self.anomalies.is_empty() {
            return "no anomalies".to_owned();
        }
        let mut kinds = self
            .anomalies
            .chunk_by(|one, other| one.kind == other.kind)
            .map(|of_kind| match (of_kind.len(), of_kind[0].kind) {
                (MOST_ANOMALIES.., kind) => format!("{MOST_ANOMALIES} or more × {kind}"),
                (count, kind) => format!("{count} × {kind}"),
            });
        kinds.join(", ")
    }
}

/// Finds the anomalies of transactions on lists. All operations must be transactions.
pub fn check_transactions(history: &History) -> Result<TransactionReport, Malformed> {
    let lists = Lists::read(history)?;
    let acknowledged = lists.only_acknowledged();
    let dirty_writes = graph::dirty_writes(&acknowledged);
    let mut anomalies = [acknowledged.anomalies, dirty_writes].concat();
    // The whole lists show these anomalies again, under a milder name.
    let involved = |anomaly: &Anomaly| BTreeSet::from_iter(anomaly.operations.clone());
    let known: HashSet<BTreeSet<OperationId>> = anomalies.iter().map(involved).collect();
    let (cycles, reached_limit) = graph::cycles(&lists);
    let others = lists.anomalies().into_iter().chain(cycles);
    anomalies.extend(others.filter(|anomaly| !known.contains(&involved(anomaly))));
    // The sort is stable: anomalies of one kind stay in the order in which they were found.
    anomalies.sort_by_key(|anomaly| anomaly.kind);
    let kinds = anomalies.chunk_by(|one, other| one.kind == other.kind);
    let anomalies = kinds.flat_map(|of_kind| of_kind.iter().take(MOST_ANOMALIES).cloned());
    let transactions = lists.transactions.iter();
    Ok(TransactionReport {
        transactions: transactions.filter(|it| it.took_effect).count(),
        reads: lists.lists.iter().map(|list| list.reads.len()).sum(),
        anomalies: anomalies.collect(),
        lists_with_unread_appends: lists
            .lists
            .iter()
            .filter(|list| list.read_until < list.order.len())
            .count(),
        reached_limit,
    })
}
