//! The commands of the replicated log. The bodies of HTTP requests have their own format, which changes separately.
//!
//! The encoding of a command is a disk format: variants are **append-only**. Never remove or move a variant, and never
//! add a field to it. For a new meaning, add a new variant and the model version that first allows it.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    ClusterId, Job, LeaseId, LockName, Metadata, Mode, Moment, Owner, Position, Principal, Quota,
    Report, RequestId, ResultMessage, RunName, Settings, Timestamp, Token, TokenChange, TokenTerms,
    Value,
};

/// The place of a command in the log, and the time at which the leader stamped the command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry {
    /// The Raft log index, which never decreases. All commands of one entry have the same index.
    pub index: u64,
    /// The time by the leader's cluster clock, in milliseconds. If it is earlier than the clock of the state, that
    /// clock does not change.
    pub now: Timestamp,
}

/// The version of the rules. It is part of the state, so that all nodes change their rules at the same entry.
///
/// A node cannot decode a version that its build does not know. So the node stops, and never applies the wrong rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "u32", try_from = "u32")]
pub enum ModelVersion {
    /// The rules of the build 846ffa0. A cluster moves to `V3` at the first command that this build did not have.
    V1 = 1,
    /// Adds quotas, minimum holds, and [`Command::CompareAndChange`].
    V3 = 3,
    /// Adds `locks_max` to the quota.
    V4 = 4,
    /// Requests leave the queue when their clients are gone.
    V5 = 5,
    /// Adds access tokens and [`Command::EndRestoreHold`].
    V6 = 6,
    /// A waiting request is passed over (skipped in its queues) while its client is away (not connected).
    V7 = 7,
    /// Attempts have a node, a node can withdraw a request without cancelling a known grant, the state remembers what
    /// a restore needs, and a new leader raises the fencing tokens. Adds [`Command::AcquireOneOf`].
    V8 = 8,
    /// Finished requests are remembered by time. Adds [`Command::IfUnchanged`], and jobs.
    V9 = 9,
    /// A job can have a schedule, and a hold can have a note. Adds [`Command::ForgetAll`].
    V10 = 10,
    /// The overdue items of others never keep a live lease from going on.
    V11 = 11,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("model version {0} is not known to this build; use one that knows it")]
pub struct UnknownModelVersion(pub u32);

impl ModelVersion {
    const ALL: [Self; 10] = [
        Self::V1,
        Self::V3,
        Self::V4,
        Self::V5,
        Self::V6,
        Self::V7,
        Self::V8,
        Self::V9,
        Self::V10,
        Self::V11,
    ];
    /// The newest version that this build knows.
    pub const LATEST: Self = Self::V11;
}

impl From<ModelVersion> for u32 {
    fn from(version: ModelVersion) -> Self {
        version as Self
    }
}

impl TryFrom<u32> for ModelVersion {
    type Error = UnknownModelVersion;

    fn try_from(number: u32) -> Result<Self, UnknownModelVersion> {
        let known = Self::ALL
            .into_iter()
            .find(|version| u32::from(*version) == number);
        known.ok_or(UnknownModelVersion(number))
    }
}

/// A hash of the fields that must be the same in a repeat of an acquire. The server computes it; the model compares it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BodyHash(pub [u8; 16]);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockRequest {
    pub lock: LockName,
    pub mode: Mode,
}

/// How many locks [`Command::AcquireOneOf`] may name. This is a rule of model version 8, so it must not change.
pub const ONE_OF_MAX: u64 = 1_024;

/// A request to acquire locks, at once or after waiting.
///
/// A repeat (the same `lease` and `request`) has no second effect. While the lease holds the locks, a repeat gets the
/// same grant. Later, a repeat gets a [`Refusal`](crate::Refusal) that says what has happened.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acquire {
    /// The lease that will hold the locks. If it does not exist, the acquire creates it.
    pub lease: LeaseId,
    /// The client's id for this request, unique within its lease.
    pub request: RequestId,
    pub body: BodyHash,
    /// The locks, each only once. Except in [`Command::AcquireOneOf`], they are granted together or not at all, their
    /// order does not matter, and the setting `locks_per_lease_max` limits their number.
    pub locks: Vec<LockRequest>,
    /// The TTL of the lease, in milliseconds. With `None`, an existing lease keeps its TTL, and a new lease gets the
    /// setting `ttl_default_ms`. The TTL of an existing lease cannot be changed.
    pub ttl_ms: Option<u64>,
    /// The owner of a new lease. An existing lease keeps its owner.
    pub owner: Owner,
    /// How long to wait in the queue, in milliseconds of the cluster clock. With 0, the request fails immediately if a
    /// lock is not free. A longer wait than the setting `wait_max_ms` is shortened.
    pub wait_ms: u64,
    /// What the holder publishes with each of the locks, such as its address.
    pub value: Option<Value>,
    /// How long the locks stay blocked after the lease has expired or an administrator has ended the lease, in
    /// milliseconds of the cluster clock. At most the setting `lock_delay_max_ms`.
    pub lock_delay_ms: u64,
}

/// One HTTP request, to any node, by which a client tries to get the response to its acquire.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    pub lease: LeaseId,
    pub request: RequestId,
    /// The position of the response. It identifies the attempt, because each repeat gets a new position.
    pub position: Position,
}

/// The id of a member of the cluster. The model only stores and compares it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NodeNumber(pub u64);

/// How an attempt has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AttemptState {
    /// The attempt has ended without telling the client of a grant.
    Ended,
    /// Like `Ended`, but the client has had time to try again. A grant that the client cannot know of is released.
    Abandoned,
    /// The node of the attempt no longer answers. That node may have told the client of a grant, or may still do so.
    Lost,
    /// Like `Ended`, but the client cannot try again. If no other attempt is open, a waiting request leaves its queues,
    /// and a grant that the client cannot know of is released. Since model version 8.
    Withdrawn,
}

/// A lock as the sender of the command has read it, and the change to make if the lock is still the same.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComparedLock {
    pub lock: LockName,
    /// `None` if nobody held the lock.
    pub holder: Option<SeenHolder>,
    /// `None` if the lock is only compared.
    pub change: Option<LockChange>,
}

/// The holder of a lock, as the sender of the command has read it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeenHolder {
    pub token: Token,
    pub deadline: Timestamp,
}

/// A change of a lock that does not need the secret of a lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockChange {
    /// Grants the lock exclusively to a new lease. Anybody can change this lease with [`Command::CompareAndChange`].
    Grant {
        lease: LeaseId,
        /// The TTL in milliseconds; `None` if the lease never expires. The TTL limits of the settings do not apply.
        ttl_ms: Option<u64>,
        /// The value by which the holder recognises the lock.
        value: Value,
    },
    Release,
    /// Changes the TTL of the holder's lease. The lease then expires one TTL from now, even if its deadline was later.
    SetTtl {
        /// The new TTL in milliseconds; `None` if the lease never expires.
        ttl_ms: Option<u64>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Creates the cluster. Until then, every other command is refused. A repeat returns the id of the existing cluster
    /// and changes nothing.
    Bootstrap {
        cluster_id: ClusterId,
        /// Every fencing token will be larger than this.
        token_floor: Token,
        settings: Settings,
        model_version: ModelVersion,
    },
    /// Only moves the clock forward.
    Tick,
    /// Creates a lease that lives for its TTL from now, even if it holds no lock. A repeat gets the same response and
    /// does not renew the lease.
    OpenLease {
        lease: LeaseId,
        /// The TTL in milliseconds. It cannot be changed later.
        ttl_ms: u64,
        owner: Owner,
        metadata: Metadata,
    },
    /// Acquires locks, or waits for them in their queues.
    Acquire(Acquire),
    /// Renews leases, and returns one result for each lease, in the same order. Renewals that arrive together share one
    /// command. A repeat renews the leases again.
    Renew {
        leases: Vec<LeaseId>,
    },
    /// Releases the locks that the lease holds with these fencing tokens. Releases either all these locks or none.
    Release {
        lease: LeaseId,
        tokens: Vec<Token>,
    },
    /// Cancels an acquire: removes it from its queues, or releases its locks if it has been granted.
    /// If the acquire has not arrived yet, it will be refused. Only the owner of the lease may ask for this. A node
    /// that gives up on a client reports [`AttemptState::Withdrawn`].
    Cancel {
        lease: LeaseId,
        request: RequestId,
    },
    /// Ends a lease on behalf of its owner. Its locks are free at once, unless a minimum hold blocks them.
    Revoke {
        lease: LeaseId,
    },
    /// Changes the value that a holder publishes with a lock.
    Update {
        lease: LeaseId,
        token: Token,
        value: Option<Value>,
    },
    /// Ends the lease that holds a lock, on behalf of an administrator. The lock, the fencing token and the lease must
    /// all match. So the command cannot end the lease of a later holder, or of another holder of a shared lock.
    ForceRelease {
        lock: LockName,
        token: Token,
        lease: LeaseId,
        /// Whether all locks of the lease are free at once. If not, they stay blocked until the lease's deadline and
        /// then their lock delay have passed, because the old holder may not know that it has lost the locks.
        now: bool,
    },
    /// Ends a lease on behalf of an administrator.
    RevokeById {
        lease: LeaseId,
        /// As for [`Command::ForceRelease`].
        now: bool,
    },
    /// Replaces all settings, for later commands. Leases, locks and waiters beyond the new limits stay until they end.
    ChangeSettings {
        settings: Settings,
    },
    /// Raises the version of the rules, from the next entry on. The version cannot be lowered.
    RaiseModelVersion {
        /// A node that does not know this version stops at this entry.
        model_version: ModelVersion,
    },
    /// Turns a state from a backup into a new cluster. Ends every lease, wait and delay, and raises the fencing token
    /// counter. A repeat changes nothing. The command is applied offline, before the first snapshot, and is never
    /// replicated.
    Restore {
        cluster_id: ClusterId,
        /// Every new fencing token will be larger than this, and larger than all fencing tokens in the backup.
        token_floor: Token,
        /// How long no lock is granted, in milliseconds of the cluster clock. This is needed because clients may still
        /// hold locks that were granted after the backup.
        hold_ms: u64,
    },
    /// [`Command::Acquire`] with a principal or a minimum hold.
    AcquireFor {
        acquire: Acquire,
        /// If the request creates the lease, the lease counts against this principal's quota.
        principal: Option<Principal>,
        /// How long after the grant nobody else can acquire the locks, even if they are released or lost earlier. In
        /// milliseconds of the cluster clock, at most the setting `lock_delay_max_ms`. Only exclusive locks can have a
        /// minimum hold. Cancelling the request ends the minimum hold.
        minimum_hold_ms: u64,
    },
    /// [`Command::OpenLease`] with a principal.
    OpenLeaseFor {
        /// The lease counts against this principal's quota.
        principal: Principal,
        lease: LeaseId,
        ttl_ms: u64,
        owner: Owner,
        metadata: Metadata,
    },
    /// [`Command::Cancel`] with a principal.
    CancelFor {
        /// If the lease does not exist yet, the cancel leaves a tombstone, which counts against this principal's quota.
        principal: Principal,
        lease: LeaseId,
        request: RequestId,
    },
    /// Ends the delay of a lock, whatever its reason, on behalf of an administrator.
    EndDelay {
        lock: LockName,
    },
    /// Replaces the quota that each principal has, for later commands. Does not change `locks_max`.
    ChangeQuota {
        quota: Quota,
    },
    /// Changes locks if all of them are still as the sender has read them. Otherwise changes nothing. This command is
    /// for clients that prove by the value of a lock that they hold it, such as Redis clients.
    CompareAndChange {
        /// New leases count against this principal's quota.
        principal: Option<Principal>,
        owner: Owner,
        /// Each lock may appear only once.
        locks: Vec<ComparedLock>,
    },
    /// Like [`Command::ChangeQuota`], but also changes `locks_max`. Since model version 4.
    ChangeCompleteQuota {
        #[serde(with = "crate::quota::complete")]
        quota: Quota,
    },
    ChangeTokens(TokenChange),
    EndRestoreHold,
    /// Reports that attempts are over. If the last attempt of a waiting request is over, the request is skipped in its
    /// queues until its client tries again. Since model version 7.
    ReportAttempts {
        attempts: Vec<Attempt>,
        state: AttemptState,
    },
    /// [`Command::AcquireFor`] with the node at which the client waits. Since model version 8.
    AcquireAt {
        node: NodeNumber,
        acquire: Acquire,
        principal: Option<Principal>,
        minimum_hold_ms: u64,
    },
    /// Stores by how much a restore has raised the fencing tokens above the floor that the wall clock gave. The next
    /// restore adds this to its own floor. Like [`Command::Restore`], it is applied offline. Since model version 8.
    SetTokenLead {
        lead: u64,
    },
    /// Makes all later fencing tokens larger than [`raised_token_counter`](crate::LockTable::raised_token_counter), even
    /// those that this entry gives to waiting requests. `floor` is what a new cluster would begin with now. Since model
    /// version 8.
    RaiseTokens {
        floor: Token,
    },
    /// Like [`Command::AcquireAt`], but grants exactly one of the locks: the first free one in the order of the request,
    /// or else the first that becomes free. The request may name up to [`ONE_OF_MAX`] locks. Since model version 8.
    AcquireOneOf {
        node: NodeNumber,
        acquire: Acquire,
        principal: Option<Principal>,
        minimum_hold_ms: u64,
    },
    /// Runs `command`, unless it is [outdated](crate::Refusal::Outdated). Since model version 9.
    IfUnchanged {
        /// The state that the node had read before it found the client still connected.
        since: Moment,
        command: Arc<Command>,
    },
    /// Like [`Command::AcquireAt`] for one exclusive lock, and records the hold. Since model version 9.
    Start {
        node: NodeNumber,
        acquire: Acquire,
        principal: Option<Principal>,
        minimum_hold_ms: u64,
        /// Without a schedule.
        job: Arc<Job>,
        /// As for [`Command::SetDate`].
        unix_ms: u64,
    },
    /// Records the result of a hold, and releases its lock. A repeat changes nothing. Since model version 9.
    Finish {
        lock: LockName,
        lease: LeaseId,
        token: Token,
        report: Report,
        /// As for [`Command::SetDate`].
        unix_ms: u64,
    },
    /// Forgets one run of a lock, or else its whole history, on behalf of an administrator. Since model version 9.
    Forget {
        lock: LockName,
        run: Option<RunName>,
    },
    /// Tells the date of this entry. Later dates in histories are counted from here. Since model version 9.
    SetDate {
        unix_ms: u64,
    },
    /// Like [`Command::Start`], for a job that has a schedule. Since model version 10.
    StartScheduled {
        node: NodeNumber,
        acquire: Acquire,
        principal: Option<Principal>,
        minimum_hold_ms: u64,
        #[serde(with = "crate::job::complete")]
        job: Arc<Job>,
        unix_ms: u64,
    },
    /// Sets the note of a recorded hold that has no result. The hold goes on, unless it has ended. Since model
    /// version 10.
    Note {
        lock: LockName,
        lease: LeaseId,
        token: Token,
        note: ResultMessage,
    },
    /// Ends the due date of a job, until its next request with a schedule. Since model version 10.
    Retire {
        lock: LockName,
    },
    /// Deletes those of these histories that are not in use. Since model version 10.
    ForgetAll {
        locks: Vec<LockName>,
    },
    /// Like [`Command::ChangeTokens`]. The access token that is added or rotated gets these terms. Since model
    /// version 10.
    ChangeTokensWithTerms {
        change: TokenChange,
        terms: Box<TokenTerms>,
    },
    /// Runs `command` only if it is an acquire that gets an earlier answer again, and so begins nothing. A node sends
    /// this for a client whose access token has expired. Since model version 10.
    IfRepeated {
        command: Arc<Command>,
    },
}

impl Command {
    /// The command without [`Command::IfUnchanged`] and [`Command::IfRepeated`] around it.
    pub fn inner(&self) -> &Self {
        match self {
            Self::IfUnchanged { command, .. } | Self::IfRepeated { command } => command.inner(),
            other => other,
        }
    }

    /// Whether the command can be refused as outdated. Its node then proposes it again.
    pub(crate) fn is_conditional(&self) -> bool {
        match self {
            Self::IfRepeated { command } => command.is_conditional(),
            other => matches!(other, Self::IfUnchanged { .. }),
        }
    }

    /// The first model version that has this command. With an earlier version, the model refuses the command. A node
    /// whose build is too old stops when it reads the command.
    pub fn since(&self) -> ModelVersion {
        match self {
            Self::Bootstrap { .. }
            | Self::Tick
            | Self::OpenLease { .. }
            | Self::Acquire(_)
            | Self::Renew { .. }
            | Self::Release { .. }
            | Self::Cancel { .. }
            | Self::Revoke { .. }
            | Self::Update { .. }
            | Self::ForceRelease { .. }
            | Self::RevokeById { .. }
            | Self::ChangeSettings { .. }
            | Self::RaiseModelVersion { .. }
            | Self::Restore { .. }
            | Self::AcquireFor { .. }
            | Self::OpenLeaseFor { .. }
            | Self::CancelFor { .. }
            | Self::EndDelay { .. }
            | Self::ChangeQuota { .. }
            | Self::CompareAndChange { .. } => ModelVersion::V1,
            Self::ChangeCompleteQuota { .. } => ModelVersion::V4,
            Self::ChangeTokens(_) | Self::EndRestoreHold => ModelVersion::V6,
            Self::ReportAttempts { state, .. } => match state {
                AttemptState::Ended | AttemptState::Abandoned | AttemptState::Lost => {
                    ModelVersion::V7
                }
                AttemptState::Withdrawn => ModelVersion::V8,
            },
            Self::AcquireAt { .. }
            | Self::AcquireOneOf { .. }
            | Self::SetTokenLead { .. }
            | Self::RaiseTokens { .. } => ModelVersion::V8,
            Self::IfUnchanged { .. }
            | Self::Start { .. }
            | Self::Finish { .. }
            | Self::Forget { .. }
            | Self::SetDate { .. } => ModelVersion::V9,
            Self::StartScheduled { .. }
            | Self::Note { .. }
            | Self::Retire { .. }
            | Self::ForgetAll { .. }
            | Self::ChangeTokensWithTerms { .. }
            | Self::IfRepeated { .. } => ModelVersion::V10,
        }
    }

    /// The request, if the command is an acquire.
    pub fn acquire(&self) -> Option<&Acquire> {
        match self.inner() {
            Self::Acquire(acquire)
            | Self::AcquireFor { acquire, .. }
            | Self::AcquireAt { acquire, .. }
            | Self::AcquireOneOf { acquire, .. }
            | Self::Start { acquire, .. }
            | Self::StartScheduled { acquire, .. } => Some(acquire),
            _ => None,
        }
    }

    /// The principal whose quota is charged for the leases and tombstones that the command creates.
    pub fn principal(&self) -> Option<&Principal> {
        match self.inner() {
            Self::AcquireFor { principal, .. }
            | Self::AcquireAt { principal, .. }
            | Self::AcquireOneOf { principal, .. }
            | Self::Start { principal, .. }
            | Self::StartScheduled { principal, .. }
            | Self::CompareAndChange { principal, .. } => principal.as_ref(),
            Self::OpenLeaseFor { principal, .. } | Self::CancelFor { principal, .. } => {
                Some(principal)
            }
            _ => None,
        }
    }
}
