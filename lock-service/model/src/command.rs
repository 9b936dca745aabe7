//! The commands of the replicated log. They are not the bodies of HTTP requests, which are another
//! format and change separately.
//!
//! The encoding of a command is a disk format: variants are **append-only**. A variant is never
//! removed or moved, and an existing variant never gets another field. A new meaning is a new variant,
//! allowed from a model version on.

use serde::{Deserialize, Serialize};

use crate::{
    ClusterId, LeaseId, LockName, Metadata, Mode, Owner, Position, Principal, Quota, RequestId,
    Settings, Timestamp, Token, TokenChange, Value,
};

/// The place of a command in the log, and the time that the leader gave it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry {
    /// The Raft log index. It never decreases. The commands of one entry share it.
    pub index: u64,
    /// The time by the leader's cluster clock, in milliseconds. The clock of the state never goes
    /// back: it becomes the larger of this and what it was.
    pub now: Timestamp,
}

/// The version of the rules. Part of the state, so that all nodes change it at the same entry.
///
/// A version that this build does not know cannot be decoded: the node stops instead of applying an
/// entry by the wrong rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "u32", try_from = "u32")]
pub enum ModelVersion {
    /// The rules of the build 846ffa0. A cluster leaves this version with its first newer command.
    V1 = 1,
    /// Adds quotas, minimum holds, and locks that are changed by comparing.
    V3 = 3,
    /// Adds the quota of locks.
    V4 = 4,
    /// Requests leave the queue when their clients are gone.
    V5 = 5,
    /// Adds access tokens, and ending the time without grants after a restore.
    V6 = 6,
    /// Requests whose clients are away are passed over.
    V7 = 7,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("model version {0} is not known to this build; use one that knows it")]
pub struct UnknownModelVersion(pub u32);

impl ModelVersion {
    const ALL: [Self; 6] = [Self::V1, Self::V3, Self::V4, Self::V5, Self::V6, Self::V7];
    /// The newest that this build knows.
    pub const LATEST: Self = Self::V7;
}

impl From<ModelVersion> for u32 {
    fn from(version: ModelVersion) -> Self {
        version as Self
    }
}

impl TryFrom<u32> for ModelVersion {
    type Error = UnknownModelVersion;

    fn try_from(number: u32) -> Result<Self, UnknownModelVersion> {
        let mut all = Self::ALL.into_iter();
        let known = all.find(|version| u32::from(*version) == number);
        known.ok_or(UnknownModelVersion(number))
    }
}

/// A hash of everything that must not differ in a repeat of an acquire. The service computes it; the model
/// only compares it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BodyHash(pub [u8; 16]);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockRequest {
    pub lock: LockName,
    pub mode: Mode,
}

/// A request to hold locks, at once or after waiting.
///
/// A repeat (the same `lease` and `request`) has no second effect. It gets the same answer while the
/// grant lives, and a [`Refusal`](crate::Refusal) that says what happened afterwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acquire {
    /// The lease that will hold the locks. If it does not exist, the acquire creates it.
    pub lease: LeaseId,
    /// The client's id for this request, unique within its lease.
    pub request: RequestId,
    pub body: BodyHash,
    /// The locks, each once, in any order; at most `locks_per_lease_max`, which is a setting. They
    /// are granted together or not at all.
    pub locks: Vec<LockRequest>,
    /// The TTL of the lease, in milliseconds. `None` means the TTL that the lease has, and for a new
    /// lease the setting `ttl_default_ms`. The TTL of an existing lease cannot be changed.
    pub ttl_ms: Option<u64>,
    /// The owner of a new lease; an existing lease keeps its own.
    pub owner: Owner,
    /// How long to wait in the queue, in milliseconds of the cluster clock; with 0, the request fails
    /// immediately if a lock is not free. At most the setting `wait_max_ms`: a longer wait is shortened.
    pub wait_ms: u64,
    /// What the holder publishes with each of the locks, such as its address.
    pub value: Option<Value>,
    /// How long nobody can acquire the locks after the lease has expired or an administrator has ended
    /// it, in milliseconds of the cluster clock. At most the setting `lock_delay_max_ms`.
    pub lock_delay_ms: u64,
}

/// One try of a client to get the answer to its acquire: an HTTP request on any node. It is named by the position of
/// its response, because a repeat gets another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    pub lease: LeaseId,
    pub request: RequestId,
    /// The position of the response to this attempt.
    pub position: Position,
}

/// What became of an attempt that is over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AttemptState {
    /// It has ended without telling the client of a grant.
    Ended,
    /// The same, and the client had time to try again. If it cannot know of its grant, the locks are released.
    Abandoned,
    /// Its node does not answer any more. It may have told the client of a grant, or may still do so.
    Lost,
}

/// A lock as its reader saw it, and how to change it if nothing about it has changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComparedLock {
    pub lock: LockName,
    /// Its holder; `None` if nobody holds it.
    pub holder: Option<SeenHolder>,
    /// What to do; `None` if the lock is only compared.
    pub change: Option<LockChange>,
}

/// The holder of a lock as a reader saw it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeenHolder {
    pub token: Token,
    pub deadline: Timestamp,
}

/// A change that needs no secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockChange {
    /// Grants the lock exclusively to a new lease, which anybody can change by comparing.
    Grant {
        lease: LeaseId,
        /// Its TTL in milliseconds, which the settings do not bound; `None` if it never expires.
        ttl_ms: Option<u64>,
        /// The value by which the holder recognises the lock.
        value: Value,
    },
    Release,
    /// Changes the TTL of its lease. The lease then expires one TTL from now, even if its deadline
    /// was later.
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
    /// Does nothing but let time pass.
    Tick,
    /// Creates a lease that lives for its TTL from now, also without holding anything. A repeat gets
    /// the same answer and does not renew the lease.
    OpenLease {
        lease: LeaseId,
        /// Its TTL in milliseconds, fixed for its life.
        ttl_ms: u64,
        owner: Owner,
        metadata: Metadata,
    },
    /// Acquires locks, or queues for them.
    Acquire(Acquire),
    /// Renews leases, with one answer for each, in the same order. Renewals that arrive together
    /// share one command. A repeat renews again.
    Renew {
        leases: Vec<LeaseId>,
    },
    /// Releases the locks that the lease holds under these fencing tokens, all or none.
    Release {
        lease: LeaseId,
        tokens: Vec<Token>,
    },
    /// Cancels an acquire: removes it from its queues, or releases its locks if it has been granted.
    /// If the acquire has not arrived yet, it will be refused.
    Cancel {
        lease: LeaseId,
        request: RequestId,
    },
    /// Ends a lease on behalf of its owner. Everything that it holds is free at once.
    Revoke {
        lease: LeaseId,
    },
    /// Changes what a holder publishes with a lock.
    Update {
        lease: LeaseId,
        token: Token,
        value: Option<Value>,
    },
    /// Ends the lease that holds a lock, on behalf of an administrator. Names the lock, the fencing token and the
    /// lease, so that it cannot end the next holder's lease, or that of another sharer.
    ForceRelease {
        lock: LockName,
        token: Token,
        lease: LeaseId,
        /// Whether all locks of the lease are free at once. Otherwise nobody can take them until the
        /// lease would have expired and their lock delay is over, because the old holder may not
        /// know that it has lost them.
        now: bool,
    },
    /// Ends a lease on behalf of an administrator.
    RevokeById {
        lease: LeaseId,
        /// As for [`Command::ForceRelease`].
        now: bool,
    },
    /// Replaces all settings. They apply to later commands: leases, locks and waiters that exceed the
    /// new limits stay until they end.
    ChangeSettings {
        settings: Settings,
    },
    /// Raises the version of the rules, from the next entry on. It cannot be lowered.
    RaiseModelVersion {
        /// The new version. A node that does not know it stops at this entry.
        model_version: ModelVersion,
    },
    /// Turns a state from a backup into a new cluster: ends every lease, wait and delay, raises the
    /// fencing token counter, and grants nothing for a while. A repeat changes nothing. It is applied
    /// offline, before the first snapshot, and never replicated.
    Restore {
        cluster_id: ClusterId,
        /// Every new fencing token will be larger than this, and larger than all fencing tokens in the backup.
        token_floor: Token,
        /// How long nothing is granted, in milliseconds of the cluster clock, because locks that
        /// were granted after the backup may still be held.
        hold_ms: u64,
    },
    /// [`Command::Acquire`] with a principal or a minimum hold.
    AcquireFor {
        acquire: Acquire,
        /// Whose quota counts the lease, if the request creates it.
        principal: Option<Principal>,
        /// How long nobody else can acquire the locks after the grant, in milliseconds of the cluster
        /// clock, also if they are released or lost earlier. For exclusive locks only; at most the
        /// setting `lock_delay_max_ms`. Cancelling the request ends it.
        minimum_hold_ms: u64,
    },
    /// [`Command::OpenLease`] with a principal.
    OpenLeaseFor {
        /// Whose quota counts the lease.
        principal: Principal,
        lease: LeaseId,
        ttl_ms: u64,
        owner: Owner,
        metadata: Metadata,
    },
    /// [`Command::Cancel`] with a principal.
    CancelFor {
        /// Whose quota counts what must be remembered if the request has not arrived yet.
        principal: Principal,
        lease: LeaseId,
        request: RequestId,
    },
    /// Ends the delay of a lock, whatever its reason, on behalf of an administrator.
    EndDelay {
        lock: LockName,
    },
    /// Replaces the quota of every principal, except `locks_max`. It applies to later commands.
    ChangeQuota {
        quota: Quota,
    },
    /// Changes locks, if all of them are as their reader saw them; otherwise none. For clients that prove by a
    /// lock's value that they hold it, such as those of Redis.
    CompareAndChange {
        /// Whose quota counts new leases.
        principal: Option<Principal>,
        owner: Owner,
        /// The locks, each once.
        locks: Vec<ComparedLock>,
    },
    /// [`Command::ChangeQuota`] with `locks_max`. Since model version 4.
    ChangeCompleteQuota {
        #[serde(with = "crate::quota::complete")]
        quota: Quota,
    },
    ChangeTokens(TokenChange),
    EndRestoreHold,
    /// Says what became of attempts. A waiting request whose last attempt is over is passed over until its client tries
    /// again. Since model version 7.
    ReportAttempts {
        attempts: Vec<Attempt>,
        state: AttemptState,
    },
}

impl Command {
    /// The first model version that has this command. Before it, the command is refused, and a node with
    /// an older build stops when it reads it.
    pub fn since(&self) -> ModelVersion {
        match self {
            Self::ChangeCompleteQuota { .. } => ModelVersion::V4,
            Self::ChangeTokens(_) | Self::EndRestoreHold => ModelVersion::V6,
            Self::ReportAttempts { .. } => ModelVersion::V7,
            _ => ModelVersion::V1,
        }
    }

    /// Whose quota counts what the command creates.
    pub fn principal(&self) -> Option<&Principal> {
        match self {
            Self::AcquireFor { principal, .. } | Self::CompareAndChange { principal, .. } => {
                principal.as_ref()
            }
            Self::OpenLeaseFor { principal, .. } | Self::CancelFor { principal, .. } => {
                Some(principal)
            }
            _ => None,
        }
    }
}
