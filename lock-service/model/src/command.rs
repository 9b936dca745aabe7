//! What an entry of the log can ask of the lock table. The bodies of HTTP requests have their own types.
//!
//! [`Command`] is no disk format, because `formats` converts it. But the smaller types that derive `Serialize` are stored
//! as they are: never change their fields, and add variants only at the end.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    ClusterId, FencingToken, Job, LeaseId, LockName, Metadata, Mode, ModelVersion, Moment, Owner,
    Position, Principal, QuotaChange, Report, RequestId, ResultMessage, RunName, Settings,
    TimeZoneName, Timestamp, TokenChange, TokenTerms, Value,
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

/// Who asks, under which conditions, and for what.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Command {
    /// The leases and tombstones that the operation creates count against this principal's quota. The log has the
    /// principal only for operations that can create them.
    pub principal: Option<Principal>,
    pub conditions: Conditions,
    pub operation: Operation,
}

impl Command {
    /// A command without conditions.
    pub fn new(principal: Option<Principal>, operation: Operation) -> Self {
        Self {
            principal,
            conditions: Conditions::default(),
            operation,
        }
    }

    /// Sets [`Conditions::unchanged_since`].
    #[must_use]
    pub fn if_unchanged_since(mut self, moment: Option<Moment>) -> Self {
        self.conditions.unchanged_since = moment;
        self
    }
}

/// A command without a principal and without conditions.
impl From<Operation> for Command {
    fn from(operation: Operation) -> Self {
        Self::new(None, operation)
    }
}

/// If a condition is not met, the command is refused, and the refusal is not remembered.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Conditions {
    /// The operation must be an acquire that gets an earlier answer again, and so begins nothing. A node sets this for
    /// a client whose access token has expired.
    pub must_be_repeat: bool,
    /// The state that the node had read before it found the client still connected. If the command is
    /// [outdated](crate::Refusal::Outdated) since then, the node proposes it again.
    pub unchanged_since: Option<Moment>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    // Leases and locks.
    /// Creates a lease that lives for its TTL from now, even if it holds no lock. A repeat gets the same response and
    /// does not renew the lease.
    OpenLease {
        lease: LeaseId,
        /// The TTL in milliseconds. It cannot be changed later.
        ttl_ms: u64,
        owner: Owner,
        metadata: Metadata,
    },
    /// Renews leases, and returns one result for each lease, in the same order. Renewals that arrive together share one
    /// command. A repeat renews the leases again.
    Renew { leases: Vec<LeaseId> },
    /// Ends a lease on behalf of its owner. Its locks are free at once, unless a minimum hold blocks them.
    Revoke { lease: LeaseId },
    /// Acquires locks, or waits for them in their queues.
    Acquire(Acquire),
    /// Releases the locks that the lease holds with these fencing tokens. Releases either all these locks or none.
    Release {
        lease: LeaseId,
        tokens: Vec<FencingToken>,
    },
    /// Cancels an acquire: removes it from its queues, or releases its locks if it has been granted.
    /// If the acquire has not arrived yet, it will be refused. Only the owner of the lease may ask for this. A node
    /// that gives up on a client reports [`DeliveryState::Withdrawn`].
    Cancel { lease: LeaseId, request: RequestId },
    /// Changes the value that a holder publishes with a lock.
    Update {
        lease: LeaseId,
        token: FencingToken,
        value: Option<Value>,
    },
    /// Reports that deliveries are over. If a waiting request's last delivery is over, the request is skipped in its
    /// queues until its client tries again.
    ReportDeliveries {
        deliveries: Vec<Delivery>,
        state: DeliveryState,
    },
    /// Changes locks if all of them are still as the sender has read them. Otherwise changes nothing. This command is
    /// for clients that prove by the value of a lock that they hold it, such as Redis clients.
    CompareAndChange {
        owner: Owner,
        /// Each lock may appear only once.
        locks: Vec<ComparedLock>,
    },

    // Jobs. A job begins with an acquire.
    /// Records the result of a hold, and releases its lock. A repeat changes nothing.
    Finish {
        lock: LockName,
        lease: LeaseId,
        token: FencingToken,
        report: Report,
        /// As for [`Self::SetWallClock`].
        unix_ms: u64,
    },
    /// Sets the note of a recorded hold that has no result. The hold goes on, unless it has ended.
    Note {
        lock: LockName,
        lease: LeaseId,
        token: FencingToken,
        note: ResultMessage,
    },
    /// Ends the due date of a job, until its next request with a schedule.
    Retire { lock: LockName },
    /// Stores the time zone in which the clients of a job name its runs. No rule of the model uses it.
    SetTimeZone { lock: LockName, zone: TimeZoneName },
    /// Forgets one run of a lock, or else its whole history, on behalf of an administrator.
    Forget {
        lock: LockName,
        run: Option<RunName>,
    },
    /// Deletes those of these histories that are not in use.
    ForgetAll { locks: Vec<LockName> },

    // For administrators.
    /// Ends the lease that holds a lock, on behalf of an administrator. The lock, the fencing token and the lease must
    /// all match. So the command cannot end the lease of a later holder, or of another holder of a shared lock.
    ForceRelease {
        lock: LockName,
        token: FencingToken,
        lease: LeaseId,
        /// Whether all locks of the lease are free at once. If not, they stay blocked until the lease's deadline and
        /// then their lock delay have passed, because the old holder may not know that it has lost the locks. A lease
        /// that never expires needs this.
        release_immediately: bool,
    },
    /// Ends a lease on behalf of an administrator.
    RevokeById {
        lease: LeaseId,
        /// As for [`Self::ForceRelease`].
        release_immediately: bool,
    },
    /// Ends the delay of a lock, whatever its reason, on behalf of an administrator.
    EndDelay { lock: LockName },
    /// Ends the time after a restore in which no lock is granted.
    EndRestoreHold,
    /// Replaces all settings, for later commands. Leases, locks and waiters beyond the new limits stay until they end.
    ChangeSettings { settings: Settings },
    /// Changes the quota that each principal has, for later commands.
    ChangeQuota(QuotaChange),
    /// Adds, rotates or removes an access token.
    ChangeAccessToken {
        change: TokenChange,
        /// For the access token that is added or rotated. With `None`, a rotation keeps the terms.
        terms: Option<Box<TokenTerms>>,
    },
    /// Raises the version of the rules, from the next entry on. The version cannot be lowered.
    RaiseModelVersion {
        /// A node that does not know this version stops at this entry.
        model_version: ModelVersion,
    },

    // What the nodes do by themselves, and a restore.
    /// Creates the cluster. Until then, every other command is refused. A repeat returns the id of the existing cluster
    /// and changes nothing.
    Bootstrap {
        cluster_id: ClusterId,
        /// Every fencing token will be larger than this.
        token_floor: FencingToken,
        settings: Settings,
        model_version: ModelVersion,
    },
    /// Only moves the clock forward.
    Tick,
    /// Tells the date of this entry. Later dates in histories are counted from here.
    SetWallClock { unix_ms: u64 },
    /// Makes all later fencing tokens larger than [`raised_token_counter`](crate::LockTable::raised_token_counter), even
    /// those that this entry gives to waiting requests. `floor` is what a new cluster would begin with now.
    AdvanceFencingCounter { floor: FencingToken },
    /// Turns a state from a backup into a new cluster. Ends every lease, wait and delay, and raises the fencing token
    /// counter. Locks that never expire stay blocked. A repeat changes nothing. The command is applied offline,
    /// before the first snapshot, and is never replicated.
    Restore {
        cluster_id: ClusterId,
        /// Every new fencing token will be larger than this, and larger than all fencing tokens in the backup.
        token_floor: FencingToken,
        /// How long no lock is granted, in milliseconds of the cluster clock. This is needed because clients may still
        /// hold locks that were granted after the backup.
        hold_ms: u64,
    },
    /// Stores by how much a restore has raised the fencing tokens above the floor that the wall clock gave. The next
    /// restore adds this to its own floor. Like [`Self::Restore`], it is applied offline.
    SetTokenLead { lead: u64 },
    /// Stores the date of a restore, before which runs may have had attempts that no history has. Like
    /// [`Self::Restore`], it is applied offline.
    SetRestoreDate { unix_ms: u64 },
}

/// How many locks [`AcquireKind::OneOf`] may name. A change needs a new model version.
pub const ONE_OF_MAX: u64 = 1_024;

/// A request to acquire locks, at once or after waiting.
///
/// A repeat (the same `lease` and `request`) has no second effect. While the lease holds the locks, a repeat gets the
/// same grant. Later, a repeat gets a [`Refusal`](crate::Refusal) that says what has happened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Acquire {
    /// The lease that will hold the locks. If it does not exist, the acquire creates it.
    pub lease: LeaseId,
    /// The client's id for this request, unique within its lease.
    pub request: RequestId,
    pub body: BodyHash,
    /// The locks, each only once.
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
    /// How long after the grant nobody else can acquire the locks, even if they are released or lost earlier. In
    /// milliseconds of the cluster clock, at most the setting `lock_delay_max_ms`. Only exclusive locks can have a
    /// minimum hold. Cancelling the request ends the minimum hold.
    pub minimum_hold_ms: u64,
    pub kind: AcquireKind,
}

/// What an acquire wants of its locks. `node` is where the client waits. It is `None` if the request does not wait, or
/// if the cluster does not yet [know the nodes](crate::Rules::knows_nodes_of_deliveries) of deliveries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AcquireKind {
    /// All locks together, or none. Their order does not matter, and the setting `locks_per_lease_max` limits their
    /// number.
    All { node: Option<NodeNumber> },
    /// Exactly one of up to [`ONE_OF_MAX`] locks: the first free one in the order of the request, or else the first
    /// that becomes free.
    OneOf { node: NodeNumber },
    /// One exclusive lock, whose hold is recorded.
    Job {
        node: NodeNumber,
        job: Arc<Job>,
        /// As for [`Operation::SetWallClock`].
        unix_ms: u64,
    },
}

/// How many of its locks a request needs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Needs {
    #[default]
    All,
    One,
}

impl Needs {
    /// How many locks a request gets that names `named` locks.
    pub(crate) fn count(self, named: usize) -> usize {
        match self {
            Self::All => named,
            Self::One => 1,
        }
    }

    /// The locks that have events for a waiting request. Otherwise one long list would push out all other events.
    pub(crate) fn announced(self, locks: &[LockRequest]) -> impl Iterator<Item = &LockRequest> {
        locks.iter().take(self.count(locks.len()))
    }
}

impl Acquire {
    pub(crate) fn needs(&self) -> Needs {
        match self.kind {
            AcquireKind::OneOf { .. } => Needs::One,
            AcquireKind::All { .. } | AcquireKind::Job { .. } => Needs::All,
        }
    }

    pub(crate) fn node(&self) -> Option<NodeNumber> {
        match self.kind {
            AcquireKind::All { node } => node,
            AcquireKind::OneOf { node } | AcquireKind::Job { node, .. } => Some(node),
        }
    }

    pub(crate) fn job(&self) -> Option<&Arc<Job>> {
        match &self.kind {
            AcquireKind::Job { job, .. } => Some(job),
            AcquireKind::All { .. } | AcquireKind::OneOf { .. } => None,
        }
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

/// One HTTP request, to any node, by which a client tries to get the response to its acquire.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Delivery {
    pub lease: LeaseId,
    pub request: RequestId,
    /// The position of the response. It identifies the delivery, because each repeat gets a new position.
    pub position: Position,
}

/// The id of a member of the cluster. The model only stores and compares it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NodeNumber(pub u64);

/// How a delivery has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeliveryState {
    /// The delivery has ended without telling the client of a grant.
    Ended,
    /// Like `Ended`, but the client has had time to try again. A grant that the client cannot know of is released.
    Abandoned,
    /// The node of the delivery no longer answers. That node may have told the client of a grant, or may still do so.
    Lost,
    /// Like `Ended`, but the client cannot retry. If no other delivery is open, a waiting request leaves its queues
    /// unless it had a later delivery, and a grant that the client cannot know of is released.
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
    pub token: FencingToken,
    pub deadline: Timestamp,
}

/// A change of a lock that does not need the secret of a lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockChange {
    /// Grants the lock exclusively to a new lease. Anybody can change this lease with [`Operation::CompareAndChange`].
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
