//! `palisaded restore`: creates the data directory of a new cluster's first node from a backup.
//!
//! The command works offline. It applies `Operation::Restore` to the state in the backup: every lease ends, fencing
//! tokens are raised, and no lock is granted for a while. The new cluster has the newest model version. Access tokens
//! end too, unless --keep-tokens names them, because the backup may contain access tokens that were removed later.

use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::bail;
use clap::Args;
use humantime::format_rfc3339_millis;
use lock_api::END_EARLIER;
use lock_model::{ClusterId, FencingToken, LockTable, ModelVersion, Operation, Response};
use raft_core::{BackupInfo, EntryContext, StartError, StateMachine};

use crate::cluster_clock::{token_floor, token_floor_at, unix_ms};
use crate::files::file_owner::FileOwner;
use crate::offline::restored_tokens::RestoredTokens;
use crate::replica::machine::LockMachine;
use crate::replica::node_context::NodeContext;
use crate::settings::config::data_directory;
use crate::settings::setting_values as values;

/// Half of the highest fencing token. The default floor reaches this value in the year 2106.
const HIGHEST_TOKEN_FLOOR: FencingToken = FencingToken(FencingToken::MAX.0 / 2);
/// If the fencing tokens of a backup are ahead of the clock for a reason that the backup does not store, the old cluster
/// is assumed to have issued fewer than this many before the backup was dated. That is 30 hours at 10,000 a second.
const UNSEEN_TOKENS_MAX: u64 = 1 << 30;

#[derive(Args, Clone, Debug)]
pub struct RestoreArgs {
    /// Backup file, from `palisade backup` or `GET /v1/cluster/backup`
    #[arg(long, value_name = "FILE")]
    pub backup: PathBuf,

    /// Empty data directory for the first node of the new cluster [default: `data_dir` in --config]
    #[arg(
        long,
        env = "PALISADE_DATA_DIR",
        value_name = "DIR",
        required_unless_present = "config",
        value_parser = values::path()
    )]
    pub data_dir: Option<PathBuf>,

    /// Settings of the node, which name its data directory
    #[arg(long, env = "PALISADE_CONFIG", value_name = "FILE", value_parser = values::path())]
    pub config: Option<PathBuf>,

    /// Issue only fencing tokens above this number. It must be at least 2^20 for each second since 1970. The default
    /// is above all fencing tokens that the backup's cluster has issued
    #[arg(long, value_name = "TOKEN", value_parser = values::whole_number::<u64>)]
    pub token_floor: Option<u64>,

    /// Grant no locks for this long, in milliseconds, because locks granted after the backup may still be
    /// held [default: the longest TTL that the backup's settings allow, or the longest hold or delay that it knows of]
    #[arg(long, value_name = "MS", value_parser = values::whole_number::<u64>)]
    pub hold_ms: Option<u64>,

    /// Keep these access tokens valid. All others are revoked, because they may have been removed or replaced after the
    /// backup
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    pub keep_tokens: Vec<String>,

    /// File to create for an administrator's new access token. Not used if --keep-tokens names an administrator
    #[arg(long, value_name = "FILE", default_value = "restored-admin.token")]
    pub admin_token: PathBuf,
}

/// Restores, and logs what to do next. Returns how long the new cluster will grant no locks. Blocking.
pub fn restore(args: &RestoreArgs) -> Result<Duration, StartError> {
    let lowest = token_floor();
    let floor = args.token_floor.map_or(lowest, FencingToken);
    if floor < lowest {
        return Err(StartError::Configuration(format!(
            "--token-floor {floor} is too low: the cluster could issue fencing tokens that guarded resources have \
             already seen. Omit it, or give at least {lowest}"
        )));
    }
    if floor > HIGHEST_TOKEN_FLOOR {
        return Err(StartError::Configuration(format!(
            "--token-floor {floor} is too high: the cluster could run out of fencing tokens, and then grants no \
             lock. Omit it, or give at most {HIGHEST_TOKEN_FLOOR}"
        )));
    }
    let (mut hold, mut without_expiry, mut tokens) = (Duration::ZERO, 0, None);
    let (mut needed_hold, mut has_new_lead) = (Duration::ZERO, false);
    let machine = LockMachine::new(NodeContext::default());
    // Changes the lock table of the backup, before it becomes the first snapshot of the new cluster.
    let mut change_table = |state: &mut LockMachine,
                            entry: EntryContext,
                            cluster: raft_core::ClusterId,
                            backup: &BackupInfo|
     -> anyhow::Result<()> {
        check_clock(backup)?;
        let needed_hold_ms = state.table.needed_restore_hold_ms();
        needed_hold = Duration::from_millis(needed_hold_ms);
        let lead = token_lead(&state.table, backup).max(floor.0 - lowest.0);
        has_new_lead = lead > state.table.token_lead();
        // Replace the access tokens, because the backup may contain some that were removed later.
        tokens = RestoredTokens::choose(&state.table, &args.keep_tokens)?;
        let token_changes = tokens.iter().flat_map(|tokens| tokens.changes());
        let operations = [
            // Older rules would free the locks that never expire, and could not store the date and the lead.
            Operation::RaiseModelVersion {
                model_version: ModelVersion::LATEST,
            },
            // End all leases, and grant no locks for a while, because their old holders may still work.
            Operation::Restore {
                cluster_id: ClusterId(cluster.0.to_be_bytes()),
                token_floor: FencingToken(lowest.0.saturating_add(lead)),
                hold_ms: args.hold_ms.unwrap_or(needed_hold_ms),
            },
            Operation::SetTokenLead { lead },
            Operation::SetRestoreDate { unix_ms: unix_ms() },
        ]
        .into_iter()
        .chain(token_changes.map(|change| Operation::ChangeAccessToken {
            change,
            terms: None,
        }));
        for (ordinal, operation) in (0..).zip(operations) {
            let entry = EntryContext { ordinal, ..entry };
            match state.apply(entry, operation.into())?.response {
                Response::Refused(refusal) => bail!("the backup cannot be restored: {refusal}"),
                Response::Restored { hold_ms, .. } => hold = Duration::from_millis(hold_ms),
                _ => {}
            }
        }
        without_expiry = state.table.locks_blocked_forever().count();
        match &tokens {
            Some(tokens) => tokens.write(&args.admin_token),
            None => Ok(()),
        }
    };
    let prepare = |state: &mut LockMachine, entry, cluster, backup: &BackupInfo| {
        change_table(state, entry, cluster, backup).map_err(|error| format!("{error:#}"))
    };
    // Write the data directory. If that fails, remove the file with the new access token, which is of no use then.
    let data_dir = data_directory(args.data_dir.as_deref(), args.config.as_deref())
        .map_err(|error| StartError::Configuration(format!("{error:#}")))?;
    let _owner = FileOwner::of(&data_dir);
    let restored =
        raft_core::restore(&args.backup, &data_dir, &machine, prepare).inspect_err(|_| {
            if let Some(tokens) = &tokens {
                tokens.remove(&args.admin_token);
            }
        })?;
    // Tell the operator what to do next, and what to be careful about.
    tracing::info!(
        cluster = %restored.cluster,
        backup_of = %restored.backup.cluster,
        index = restored.backup.index,
        "restored a new cluster into {}; start its first node with `palisaded serve`, and the others with empty data \
         directories. Nodes that were not members of the old cluster need its peer address in `join`",
        data_dir.display()
    );
    if let Some(tokens) = &tokens {
        tokens.explain(&args.admin_token);
    }
    if !hold.is_zero() {
        tracing::warn!(
            "the new cluster will grant no lock in its first {}, because locks granted after the backup may still be \
             held. {END_EARLIER}",
            humantime::format_duration(hold)
        );
    }
    if hold < needed_hold {
        tracing::warn!(
            "--hold-ms is shorter than the {} for which old locks can last: stop their holders first",
            humantime::format_duration(needed_hold)
        );
    } else {
        tracing::warn!(
            "locks acquired after the backup can outlast this wait if they were acquired through \
             a Redis port without --redis-limit-ttl, after ttl_max_ms was increased, or with a lock delay or a minimum \
             hold. If there may be such locks, stop their holders, or restore again with a larger --hold-ms"
        );
    }
    if has_new_lead {
        tracing::warn!(
            "the new fencing tokens are further ahead of the clock than older backups record. Make a new backup as soon as \
             the cluster runs: restoring an older one needs a --token-floor above all fencing tokens that this cluster has issued"
        );
    }
    if without_expiry > 0 {
        tracing::warn!(
            "{without_expiry} locks of the backup never expire, so they stay blocked. `palisade status` lists them"
        );
    }
    Ok(hold)
}

/// Returns how far the fencing tokens of the backup's cluster can be ahead of [`token_floor`].
fn token_lead(table: &LockTable, backup: &BackupInfo) -> u64 {
    let floor_then = token_floor_at(Duration::from_millis(backup.taken_unix_ms));
    let seen_lead = table.token_counter().0.saturating_sub(floor_then.0);
    if seen_lead > table.token_lead() {
        // The model version could not store the lead, or the cluster began on a machine whose clock was ahead.
        seen_lead + UNSEEN_TOKENS_MAX
    } else {
        table.token_lead()
    }
}

/// Fails if this machine's clock is behind the backup. The floor could then be lower than old fencing tokens.
fn check_clock(backup: &BackupInfo) -> anyhow::Result<()> {
    let now = unix_ms();
    if now >= backup.taken_unix_ms {
        return Ok(());
    }
    let date = |unix_ms| format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(unix_ms));
    bail!(
        "the clock of this machine says {}, but the backup was written at {}: the new cluster could issue \
         fencing tokens that guarded resources have already seen. Set the clock and restore again",
        date(now),
        date(backup.taken_unix_ms)
    )
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::time::Instant;

    use lock_model::{ModelVersion, Settings};

    use super::*;
    use crate::service::tests::{PATIENCE, cluster, open_lease};

    #[tokio::test]
    async fn restore_hold_outlasts_the_longest_lease() {
        let folder = tempfile::tempdir().unwrap();
        let service = cluster(&folder.path().join("old"), ModelVersion::LATEST).await;
        // Nobody may get a lock before this lease has ended, although the settings then allow only shorter leases.
        open_lease(&service, 1_800_000).await;
        let settings = Settings {
            ttl_max_ms: 20_000,
            ..Settings::default()
        };
        let shorter = Operation::ChangeSettings { settings };
        let deadline = Instant::now() + PATIENCE;
        service.propose(shorter, deadline).await.unwrap();
        for (ahead_ms, is_accepted) in [(0, true), (3_600_000, false)] {
            let args = RestoreArgs {
                backup: folder.path().join("backup"),
                data_dir: Some(folder.path().join(format!("new-{ahead_ms}"))),
                config: None,
                token_floor: None,
                hold_ms: None,
                keep_tokens: Vec::new(),
                admin_token: folder.path().join("admin.token"),
            };
            let file = File::create(&args.backup).unwrap();
            let (taken, deadline) = (unix_ms() + ahead_ms, Instant::now() + PATIENCE);
            service.node().backup(file, taken, deadline).await.unwrap();
            match restore(&args) {
                Ok(hold) => {
                    assert!(is_accepted);
                    assert_eq!(hold, Duration::from_secs(1_800));
                }
                Err(error) => {
                    assert!(!is_accepted, "{error}");
                    assert!(error.to_string().contains("Set the clock"), "{error}");
                    assert!(!args.data_dir.unwrap().exists());
                }
            }
        }
        service.node().stop().await.unwrap();
    }
}
