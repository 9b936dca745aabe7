//! Paths of the API's resources.

/// One constant for each path.
pub mod path {
    /// `POST`: acquire a lock, or wait for it.
    pub const ACQUIRE: &str = "/v1/acquire";
    /// `POST`: renew one lease or several.
    pub const RENEW: &str = "/v1/renew";
    /// `POST`: release locks that a lease holds.
    pub const RELEASE: &str = "/v1/release";
    /// `POST`: change the value that a holder has attached to its lock.
    pub const UPDATE: &str = "/v1/update";
    /// `POST`: cancel an acquire request.
    pub const CANCEL: &str = "/v1/cancel";
    /// `POST`: acquire a lock for a job, and record the hold.
    pub const START: &str = "/v1/start";
    /// `POST`: record the result of a job, and release its lock.
    pub const FINISH: &str = "/v1/finish";
    /// `GET`: the recorded holds of a lock.
    pub const HISTORY: &str = "/v1/history";
    /// `POST`: delete the history of a lock, or forget one run, as administrator.
    pub const FORGET: &str = "/v1/history/forget";
    /// `POST`: say why a recorded hold was taken, or why it has no result.
    pub const NOTE: &str = "/v1/history/note";
    /// `POST`: end the due date of a job, as administrator.
    pub const RETIRE: &str = "/v1/history/retire";
    /// `POST`: store the time zone of a job.
    pub const TIME_ZONE: &str = "/v1/history/time-zone";
    /// `POST`: delete old histories, as administrator.
    pub const FORGET_OLD: &str = "/v1/histories/forget";
    /// `GET`: list the locks that have a history.
    pub const HISTORIES: &str = "/v1/histories";
    /// `GET`: the jobs' due dates and last successes, in Prometheus's text format.
    pub const JOB_METRICS: &str = "/metrics/jobs";
    /// `POST`: create a lease that can exist without locks. `GET`: list leases.
    pub const LEASES: &str = "/v1/leases";
    /// `GET`: one lease, by its id.
    pub const LEASE: &str = "/v1/leases/{id}";
    /// `POST`: end a lease by its secret. An administrator can also end a lease by its id.
    pub const REVOKE_LEASE: &str = "/v1/leases/revoke";
    /// `GET`: one lock by `name`, or a listing by `prefix`.
    pub const LOCKS: &str = "/v1/locks";
    /// `POST`: end the lease that holds a lock, as administrator.
    pub const FORCE_RELEASE: &str = "/v1/locks/force-release";
    /// `POST`: end the delay of a lock, as administrator.
    pub const END_DELAY: &str = "/v1/locks/end-delay";
    /// `GET`: events of a lock, or of all locks with a prefix, as server-sent events.
    pub const EVENTS: &str = "/v1/events";
    /// `GET`: the holds and failed waits of a range of time.
    pub const RECORD: &str = "/v1/record";
    /// `GET`: the sums of the holds and waits of a range of time, by lock or by owner.
    pub const TOP: &str = "/v1/record/top";
    /// `GET`: check whether a lock is still held with a fencing token. `POST`: check several fencing tokens.
    pub const FENCE: &str = "/v1/fence";
    /// `GET`: the members of the cluster, and the leader.
    pub const CLUSTER: &str = "/v1/cluster";
    /// `GET`: like [`CLUSTER`], after a test whether the cluster commits and which members take part.
    pub const HEALTH: &str = "/v1/cluster/health";
    /// `GET`: version, certificates and settings of the node that receives the request.
    pub const NODE: &str = "/v1/cluster/node";
    /// `GET`: the date at the node that receives the request.
    pub const CLOCK: &str = "/v1/cluster/clock";
    /// `GET`: the clients of all nodes, and their errors.
    pub const CLIENTS: &str = "/v1/cluster/clients";
    /// `POST`: make a learner a voter.
    pub const PROMOTE: &str = "/v1/cluster/promote";
    /// `POST`: remove a member from the cluster.
    pub const REMOVE: &str = "/v1/cluster/remove";
    /// `POST`: replace a voter by a learner.
    pub const REPLACE: &str = "/v1/cluster/replace";
    /// `POST`: change a member's name or addresses.
    pub const ADDRESS: &str = "/v1/cluster/address";
    /// `POST`: make another voter the leader.
    pub const TRANSFER: &str = "/v1/cluster/transfer";
    /// `POST`: compare the lock tables of all members.
    pub const COMPARE: &str = "/v1/cluster/compare";
    /// `POST`: finish a change of voters that was interrupted.
    pub const FINISH_CHANGE: &str = "/v1/cluster/finish-change";
    /// `POST`: take a snapshot on the node that receives the request.
    pub const SNAPSHOT: &str = "/v1/cluster/snapshot";
    /// `POST`: end the time without grants after a restore early.
    pub const END_RESTORE_HOLD: &str = "/v1/cluster/end-restore-hold";
    /// `GET`: the access tokens of the cluster. `POST`: add an access token.
    pub const TOKENS: &str = "/v1/tokens";
    /// `POST`: replace an access token by a new one.
    pub const ROTATE_TOKEN: &str = "/v1/tokens/rotate";
    /// `POST`: remove an access token.
    pub const REMOVE_TOKEN: &str = "/v1/tokens/remove";
    /// `GET`: the settings of the lock table, which are limits and durations. `POST`: change settings.
    pub const SETTINGS: &str = "/v1/cluster/settings";
    /// `GET`: the quota, and how much of it each access token uses. `POST`: change the quota.
    pub const QUOTA: &str = "/v1/cluster/quota";
    /// `POST`: raise the model version, which is the version of the lock table's rules.
    pub const MODEL_VERSION: &str = "/v1/cluster/model-version";
    /// `GET`: a backup of the whole cluster, as a file.
    pub const BACKUP: &str = "/v1/cluster/backup";
    /// `GET`: check that the process runs. The answer does not depend on a majority.
    pub const HEALTHZ: &str = "/healthz";
    /// `GET`: check that a linearizable read works on this node.
    pub const READYZ: &str = "/readyz";
    /// `GET`: metrics in Prometheus's text format.
    pub const METRICS: &str = "/metrics";
    /// `GET`: the OpenAPI document that describes this API.
    pub const OPENAPI: &str = "/openapi.json";
    /// `GET`: the versions of the program and of the API.
    pub const VERSION: &str = "/version";
}
