//! The lock model: leases, locks, wait queues and fencing tokens as a pure, deterministic state machine. It never reads
//! a clock, a random number, a file or a socket, and starts no thread. Its caller applies the entries of a replicated
//! log, in order, and gets responses and events back.
//!
//! ```text
//!  Entry { index, now } + Command ──► LockTable::apply ──► EntryOutcome { response, events, more_due }
//! ```
//!
//! The same entries must give the same state on every node and in every later build, or a lock could have two holders.
//! So the configuration of a node never changes a response: limits are [`Settings`] in the state. Maps are iterated in
//! key order, and nothing panics. If a command cannot be done, the response is a [`Refusal`].
//!
//! # An example
//!
//! ```
//! use lock_model::*;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let mut table = LockTable::new();
//! let bootstrap = Operation::Bootstrap {
//!     cluster_id: ClusterId([7; 16]),
//!     token_floor: FencingToken(100),
//!     settings: Settings::default(),
//!     model_version: ModelVersion::LATEST,
//! };
//! table.apply(Entry { index: 1, now: Timestamp(0) }, &bootstrap.into());
//!
//! let acquire = Operation::Acquire(Acquire {
//!     lease: LeaseId([1; 16]),
//!     request: RequestId::new("first")?,
//!     body: BodyHash([0; 16]),
//!     locks: vec![LockRequest { lock: LockName::new("jobs/billing")?, mode: Mode::Exclusive }],
//!     ttl_ms: Some(15_000),
//!     owner: Owner::new("worker-3")?,
//!     wait_ms: 0,
//!     value: None,
//!     lock_delay_ms: 0,
//!     minimum_hold_ms: 0,
//!     kind: AcquireKind::All { node: None },
//! });
//! let outcome = table.apply(Entry { index: 2, now: Timestamp(10) }, &acquire.into());
//! let Response::Granted(granted) = outcome.response else { return Err("not granted".into()) };
//! assert_eq!(granted.grants[0].token, FencingToken(101));
//! # Ok(())
//! # }
//! ```
//!
//! # What an entry does
//!
//! 1. **The clock** moves to `max(now, clock)`. Leases, waits and delays whose deadlines have passed are *overdue*.
//!    The entry ends the overdue items that the command uses, and then the other overdue items, by (deadline, id).
//!    A cap on these other items keeps the entry short when a hundred thousand leases expire at once. If items are
//!    left, `more_due` asks for another entry. Commands and reads already treat an overdue lease as ended.
//! 2. **Waiters** at the heads of changed queues get their locks, in the order of the lock names.
//! 3. **The command** runs.
//! 4. **Waiters** get the locks that the command has released.
//!
//! Every response and every event has a [`Position`], `index.ordinal`, which says what happened first. The position of
//! a waiter is also its place in the queue. A response comes after the events of steps 1 and 2, and before the events
//! that its command caused.
//!
//! # The rules
//!
//! Time, leases, locks, queues, fencing tokens and retries are specified in `docs/internals/rules.md`. Each rule has an
//! example in `tests/scripts/*.txt`. The code uses these words:
//!
//! - A *hold* is one lock that a lease holds. A *wait* is one request that waits for locks.
//! - A *delay* is a time in which a lock is blocked: nobody can acquire it.
//! - A *repeat* is a command that arrives again. A *tombstone* is the record of a lease that has ended recently.
//! - A *principal* is the name of an access token. Each principal has a quota.
//! - The *restore hold* is the time after a restore from a backup in which no lock is granted.
//!
//! # Where to look
//!
//! | | |
//! |---|---|
//! | commands, answers, refusals, events | `command`, `outcome`, `refusal`, `event` |
//! | the rules, step by step | `apply/` |
//! | which model version has which rule | `version`, `rules` |
//! | the state and its indexes | `state` |
//! | jobs, and the histories of locks | `job`, `history` |
//! | reading the state | `read`, `span` |
//! | how much memory the state takes | `memory`, `memory_use` |
//! | stored commands and snapshots | `formats/` |
//! | what must always be true | `invariants` |

#![forbid(unsafe_code)]
#![allow(
    missing_docs,
    reason = "no library for others: comments say what names, types and error messages do not"
)]

// The tests' `commands.rs` is compiled into several crates, and refers to this crate as `model`.
#[cfg(test)]
use crate as model;

mod access_tokens;
mod apply;
mod before_version_8;
mod command;
#[cfg(test)]
#[path = "../tests/model/commands.rs"]
mod commands;
mod decided_requests;
mod deliveries;
mod event;
mod formats;
mod histories;
mod history;
mod invariants;
mod job;
mod memory;
mod memory_use;
mod old_runs;
mod older_answers;
mod outcome;
mod queues;
mod quota;
mod read;
mod recent_changes;
mod refusal;
mod reservations;
mod restore_needs;
mod rules;
mod run_retention;
mod settings;
mod span;
mod state;
mod timestamp;
mod version;
mod waiters;
mod work;

pub use access_tokens::{AccessToken, AccessTokens, Role, TokenChange, TokenRefusal, TokenTerms};
pub use apply::WAIT_WITHOUT_CLIENT_MS;
pub use before_version_8::ONLY_BEFORE_VERSION_8;
pub use command::{
    Acquire, AcquireKind, BodyHash, Command, ComparedLock, Conditions, Delivery, DeliveryState,
    Entry, LockChange, LockRequest, NodeNumber, ONE_OF_MAX, Operation, SeenHolder,
};
pub use event::{Event, EventKind, LeaseEnd, ReleasedBy, WaitEnd};
pub use formats::{Frozen, ReadError, StoredAcquire, StoredCommand};
pub use history::{
    Dated, DueDate, HOLDS_MAX, History, HoldEnd, RUNS_MAX, RecordedHold, RunAttempt,
};
pub use invariants::Contradiction;
pub use job::{Job, Report, RunOver, Schedule, ScheduledStarts};
pub use lock_api::{
    ClusterId, FencingToken, JobResult, LeaseId, LockName, LockValue as Value, Metadata, Mode,
    NEVER_MS, Once, Owner, Position, Principal, RequestId, ResultMessage, RunName, TimeZoneName,
    TokenHash,
};
pub use memory::{Growth, HistoryGrowth};
pub use outcome::{
    Cancelled, EntryOutcome, Grant, Granted, Queued, Released, Renewal, Renewed, Response,
};
pub use quota::{Quota, QuotaChange, Usage};
pub use read::{
    Counts, Fence, HeldSince, HolderView, InTable, LeaseSummary, LeaseView, LockSummary, LockView,
    ObstacleView, QueuePlace, WaitView, WaiterView,
};
pub use recent_changes::{COMMAND_LIFETIME_MS, Moment};
pub use refusal::{Field, Limit, LockHeldReason, Refusal};
pub use rules::Rules;
pub use settings::{Settings, SettingsError};
pub use span::{EndedSpan, Span, SpanEnd, SpanOfHold};
pub use state::{Delay as DelayView, DelayCounts, DelayReason, LockTable, Origin};
pub use timestamp::Timestamp;
pub use version::{ModelVersion, UnknownModelVersion};
