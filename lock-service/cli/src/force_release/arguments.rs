//! The options of `palisade force-release`.

use clap::Args;
use lock_api::Principal;
use lock_client::{LeaseId, LockName};

/// Revoke a holder's lease, for example if the holder hangs
///
/// Shows the holder first, and asks for confirmation on a terminal. The lease loses all its locks. Without --now,
/// nobody can get these locks until the holder must have stopped, which takes up to the rest of its TTL. A Redis
/// lock without a TTL needs --now. If nobody holds the lock any more but it is still blocked, --now frees it. To cancel
/// a request that waits for the lock, name its lease with --lease.
///
/// --prefix and --access-token-name revoke many leases, up to 250 per second, and can be combined. They need an
/// administrator without prefixes, and --yes if there is no terminal. If all holders have stopped, pass --now the first
/// time: afterwards, blocked locks can only be freed one at a time. Leases that only wait are not affected. A lease
/// whose locks have changed since the listing is skipped. If they change just before its revocation, it loses the new
/// locks too, and the command says so.
#[derive(Debug, Args)]
#[command(after_help = "\
Example: palisade force-release --prefix imports/

Exit status: 0 done, 75 nothing matched, not confirmed, or leases were skipped, 69 a request failed or its outcome is \
unknown (run the command again to see what remains).")]
pub(crate) struct ForceReleaseArguments {
    /// Name of the lock. Omit it with --prefix or --access-token-name
    #[arg(required = true)]
    pub(crate) name: Option<LockName>,

    /// Revoke all leases that hold a lock whose name begins with this
    #[arg(long, conflicts_with_all = ["name", "lease"])]
    pub(crate) prefix: Option<LockName>,

    /// Revoke all leases of this access token that hold a lock. Give the name that `palisade quota` shows, not the
    /// secret
    #[arg(long, value_name = "NAME", conflicts_with_all = ["name", "lease"])]
    pub(crate) access_token_name: Option<Principal>,

    /// Id of the lease to revoke. Needed if several leases share the lock, or if the lease only waits for the lock
    #[arg(long, value_name = "ID")]
    pub(crate) lease: Option<LeaseId>,

    /// Free the locks immediately. Only safe if the holder has stopped
    #[arg(long)]
    pub(crate) now: bool,

    /// Do not ask for confirmation
    #[arg(long, short)]
    pub(crate) yes: bool,
}
