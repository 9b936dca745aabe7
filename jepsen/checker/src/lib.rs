//! Checks recorded histories of concurrent systems for *linearizability*: could each operation have taken effect
//! at one moment between its invocation and its completion, in an order that a sequential specification
//! allows? If not, the report says where the history breaks, and why.
//!
//! The crate is pure: it reads no clock, opens no file, prints nothing, and never runs the system under test.
//! The caller enforces a deadline through [`Budget::stop`].
//!
//! ```text
//!  text ──► format ──► History ──► Model ──► Problem ──► search ──► Report
//!                                  (one for each partition, in parallel)
//! ```
//!
//! # Histories
//!
//! A [`History`] is a list of [events](Event) in the order in which one observer saw them. Each event is the invocation
//! or the completion of a client's operation. [`mod@format`] reads and writes histories.
//!
//! What a failed operation (`fail`) proves depends on the format: see [`FailMeaning`]. An operation of unknown
//! outcome (`info`) may take effect at any time after its invocation, or never.
//!
//! # Verdicts
//!
//! * [`Verdict::Valid`]: the history is linearizable, and the report has an order that proves it.
//! * [`Verdict::Invalid`]: the history is not linearizable. The [`Violation`] names the shortest illegal prefix, and
//!   lists states that are possible before its last event. For each state, it explains why no next call helps.
//! * [`Verdict::Unknown`]: the check reached a limit of its [`Budget`] first. Deciding linearizability is
//!   NP-complete (Gibbons and Korach 1997).
//!
//! # Sources
//!
//! * J. Wing, C. Gong: Testing and Verifying Concurrent Objects, 1993. The search.
//! * G. Lowe: Testing for Linearizability, 2017. The cache of configurations.
//! * A. Horn, D. Kroening: Faster Linearizability Checking via P-Compositionality, 2015. The list of entries,
//!   and partitions.
//! * Knossos (Jepsen) and Porcupine: formats and models.
//!
//! # Example
//!
//! See [`check`], and [`models::AnyModel`] for a model that is chosen at run time.
#![forbid(unsafe_code)]
#![allow(
    missing_docs,
    reason = "only the harness uses this crate: comments say what the names do not"
)]

pub mod bank;
mod budget;
mod cause;
mod check;
mod check_report;
pub mod explain;
pub mod format;
mod history;
pub mod html;
pub mod lock_checks;
pub mod lock_operation;
mod lost_elements;
mod model;
pub mod models;
mod search;
pub mod transactions;
mod value;
mod verdict;
pub mod witness;

pub use budget::{Budget, UnknownReason};
pub use cause::{Cause, Mistake, cause};
pub use check::check;
pub use check_report::{CheckReport, Conclusion, Finding, name as operation_name};
pub use history::{
    Event, EventIndex, EventKind, FailMeaning, History, InvalidPosition, Malformed, Operation,
    OperationId, OperationOutcome, Position, Process,
};
pub use lost_elements::lost_elements;
pub use model::{Model, Moment, Origin, Problem, Specification, TimedCall};
pub use value::Value;
pub use verdict::{
    Alternative, LeadsTo, LinearizedCall, PartialLinearization, PartitionReport, Report, Verdict,
    Violation,
};
