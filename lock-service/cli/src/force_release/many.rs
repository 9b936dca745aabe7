//! `palisade force-release --prefix` and `--access-token-name`: lists leases, asks once, and ends them one by one.
//!
//! Each lease ends by an ordinary forced release, so it gets its own hold-back and its own entry in the audit log.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;

use futures::future::{join, join_all};
use itertools::Itertools;
use lock_api::{
    ErrorCode, ForceReleaseRequest, LeaseHold, LeaseView, LeasesQuery, NEVER_MS,
    RevokeLeaseResponse,
};
use lock_client::{Client, Error, LeaseId, LockName};
use serde::Serialize;

use super::arguments::ForceReleaseArguments;
use crate::confirmation::{confirm, is_interactive};
use crate::exit::{self, Failure, Outcome};
use crate::output::{Output, time};

/// How many leases are ended at once.
const BATCH: usize = 25;
/// The least time for one batch. Each lease makes one line in the audit log, and by default journald drops the lines of
/// a service beyond 10,000 in 30 s.
const BATCH_TIME: Duration = Duration::from_millis(100);
/// How many names a message lists.
const SHOWN_NAMES: usize = 10;

/// What has come of the listed leases. Each is in exactly one of the first five lists.
#[derive(Debug, Default, Serialize)]
struct Report {
    ended: Vec<RevokeLeaseResponse>,
    /// They had ended meanwhile, or had released the locks for which they were chosen.
    gone: Vec<LeaseId>,
    /// They were left alone, because their locks have changed since the listing.
    changed: Vec<LeaseId>,
    /// They may have ended, or may still end.
    unknown: Vec<LeaseId>,
    /// Their request failed without an effect, or was not sent after another had failed.
    not_ended: Vec<LeaseId>,
    /// Locks that an ended lease acquired between its last check and its end.
    unlisted_locks: Vec<LockName>,
    /// The first error, or the last one with an unknown outcome.
    #[serde(skip)]
    error: Option<Error>,
}

enum LeaseOutcome {
    Ended(RevokeLeaseResponse),
    Gone,
    Changed,
    Failed(Error),
}

pub(crate) async fn run(
    client: &Client,
    arguments: &ForceReleaseArguments,
    output: Output,
) -> Outcome {
    let prefix = arguments.prefix.as_ref().map_or("", LockName::as_str);
    let leases = list_leases(client, prefix, arguments).await?;
    if leases.is_empty() {
        // Do not repeat the name of the access token: the user may have given the secret instead.
        let message = "no lease that holds a lock matches; nothing was changed. `palisade locks` lists the locks, and \
                       `palisade quota` the names of access tokens";
        return Err(Failure::new(exit::NOT_ACQUIRED, message));
    }
    let endless = leases.iter().filter(|lease| lease.remaining_ms >= NEVER_MS);
    let endless = Vec::from_iter(
        endless
            .flat_map(|lease| &lease.holds)
            .map(|hold| &hold.lock),
    );
    if !arguments.now && !endless.is_empty() {
        return Err(Failure::usage(format_args!(
            "no delay can wait for the holders of these locks to stop, because they have no TTL: {}. Nothing was changed. \
             Stop the holders, and then add --now",
            list_names(endless.iter())
        )));
    }
    exit::say(describe_consequences(&leases, prefix, arguments.now));
    if !arguments.yes && !is_interactive() {
        let message = "nothing was changed. Cannot prompt without a terminal: pass --yes to revoke these leases";
        return Err(Failure::usage(message));
    }
    confirm(arguments.yes, "Revoke these leases?")?;
    let report = end_leases(client, &leases, prefix, arguments.now).await;
    if !report.unlisted_locks.is_empty() {
        exit::say(format_args!(
            "the revoked leases also lost locks that they acquired after being listed: {}",
            list_names(report.unlisted_locks.iter())
        ));
    }
    let shown = output.show(&report, Report::describe);
    report.failure().map_or(shown, Err)
}

/// Returns the leases that hold a lock with the prefix, and belong to the access token if one is named. A lease that
/// only waits is left out, because it could be granted a lock that the user has not seen.
async fn list_leases(
    client: &Client,
    prefix: &str,
    arguments: &ForceReleaseArguments,
) -> Result<Vec<LeaseView>, Failure> {
    let mut chosen = Vec::new();
    let mut query = LeasesQuery::default();
    loop {
        let page = client.leases(&query).await?;
        for lease in page.leases {
            let is_of_token = match (&arguments.access_token_name, &lease.access_token_name) {
                (None, _) => true,
                (Some(wanted), Some(name)) => wanted.as_str() == name.as_str(),
                (Some(_), None) => {
                    return Err(Failure::usage(
                        "a node does not report which access token a lease belongs to; nothing was changed. It \
                         reports this only to an administrator's access token without prefixes. Otherwise use --prefix alone",
                    ));
                }
            };
            if is_of_token && find_hold(&lease, prefix).is_some() {
                chosen.push(lease);
            }
        }
        query.cursor = page.next_cursor;
        if query.cursor.is_none() {
            return Ok(chosen);
        }
    }
}

fn find_hold<'a>(lease: &'a LeaseView, prefix: &str) -> Option<&'a LeaseHold> {
    let mut holds = lease.holds.iter();
    holds.find(|hold| hold.lock.as_str().starts_with(prefix))
}

/// Returns the locks of those `holds` that the listing of the lease did not have, with the same fencing token.
pub(super) fn unlisted_locks(listed: &LeaseView, holds: &[LeaseHold]) -> Vec<LockName> {
    let known = listed.holds.iter().map(|hold| (&hold.lock, hold.token));
    let known: BTreeSet<_> = known.collect();
    holds
        .iter()
        .filter(|hold| !known.contains(&(&hold.lock, hold.token)))
        .map(|hold| hold.lock.clone())
        .collect()
}

fn describe_consequences(leases: &[LeaseView], prefix: &str, now: bool) -> String {
    let holds = leases.iter().flat_map(|lease| &lease.holds);
    let (inside, outside): (BTreeSet<&LockName>, BTreeSet<&LockName>) = holds
        .map(|hold| &hold.lock)
        .partition(|lock| lock.as_str().starts_with(prefix));
    let mut lines = vec![format!(
        "This revokes {} with {}: {}.",
        count(leases.len(), "lease"),
        count(inside.len(), "lock"),
        list_names(inside.iter())
    )];
    if !outside.is_empty() {
        lines.push(format!(
            "These leases also lose {} outside the prefix: {}.",
            count(outside.len(), "lock"),
            list_names(outside.iter())
        ));
    }
    let owners = leases.iter().filter_map(|lease| lease.owner.as_ref());
    let owners: BTreeSet<_> = owners.collect();
    if !owners.is_empty() {
        lines.push(format!("Owners: {}.", list_names(owners.iter())));
    }
    // Name the whole TTL, because a holder may still renew its lease.
    let longest_ms = leases.iter().map(|it| it.ttl_ms.max(it.remaining_ms));
    match longest_ms.max() {
        Some(longest_ms) if !now => {
            lines.push(format!(
                "Nobody can get the locks for up to {} plus any lock delay or minimum hold, because their holders may \
                 still be running.\n\
                 If all have stopped, use --now instead. Afterwards, blocked locks can only be freed one by one.",
                time(longest_ms)
            ));
        }
        _ => lines.push(
            "It frees the locks immediately, which is only safe if all their holders have stopped."
                .to_owned(),
        ),
    }
    lines.join("\n")
}

/// Ends the leases. Stops after the first batch with an error, because each further batch could take a whole timeout.
async fn end_leases(client: &Client, leases: &[LeaseView], prefix: &str, now: bool) -> Report {
    let mut report = Report::default();
    for batch in leases.chunks(BATCH) {
        if report.error.is_some() {
            let ids = batch.iter().map(|lease| lease.lease_id);
            report.not_ended.extend(ids);
            continue;
        }
        let calls = batch.iter().map(|it| end_lease(client, it, prefix, now));
        let (outcomes, ()) = join(join_all(calls), tokio::time::sleep(BATCH_TIME)).await;
        for (listed, outcome) in batch.iter().zip(outcomes) {
            report.record(listed, outcome);
        }
    }
    report
}

/// Ends a lease, unless it has acquired a lock since the listing, which may be minutes old.
async fn end_lease(client: &Client, listed: &LeaseView, prefix: &str, now: bool) -> LeaseOutcome {
    let current = match client.lease(listed.lease_id).await {
        Ok(answer) => answer.lease,
        Err(error) => return outcome_of_error(error),
    };
    let Some(hold) = find_hold(&current, prefix) else {
        return LeaseOutcome::Gone;
    };
    if !unlisted_locks(listed, &current.holds).is_empty() {
        return LeaseOutcome::Changed;
    }
    // The request names the lock, the fencing token and the lease, so it cannot affect a later holder.
    let request = ForceReleaseRequest {
        lock: hold.lock.clone(),
        token: hold.token,
        lease_id: listed.lease_id,
        now: now.then_some(true),
    };
    let ended = client.force_release(&request).await;
    ended.map_or_else(outcome_of_error, LeaseOutcome::Ended)
}

fn outcome_of_error(error: Error) -> LeaseOutcome {
    match error.code() {
        Some(ErrorCode::LeaseEnded | ErrorCode::LeaseNotFound) => LeaseOutcome::Gone,
        Some(ErrorCode::TokenStale) => LeaseOutcome::Changed,
        _ => LeaseOutcome::Failed(error),
    }
}

impl Report {
    fn record(&mut self, listed: &LeaseView, outcome: LeaseOutcome) {
        match outcome {
            LeaseOutcome::Ended(ended) => {
                let unlisted = unlisted_locks(listed, &ended.released);
                self.unlisted_locks.extend(unlisted);
                self.ended.push(ended);
            }
            LeaseOutcome::Gone => self.gone.push(listed.lease_id),
            LeaseOutcome::Changed => self.changed.push(listed.lease_id),
            LeaseOutcome::Failed(error @ Error::Unknown { .. }) => {
                self.unknown.push(listed.lease_id);
                self.error = Some(error);
            }
            LeaseOutcome::Failed(error) => {
                self.not_ended.push(listed.lease_id);
                self.error.get_or_insert(error);
            }
        }
    }

    fn describe(&self) -> String {
        let holds = self.ended.iter().flat_map(|ended| &ended.released);
        let locks: BTreeSet<&LockName> = holds.map(|hold| &hold.lock).collect();
        let when = match self.ended.iter().map(|ended| ended.held_back_ms).max() {
            None => String::new(),
            Some(0) => ": not blocked".to_owned(),
            Some(ms) => format!(": blocked for at most {}", time(ms)),
        };
        let mut text = format!(
            "revoked {} with {}{when}\n",
            count(self.ended.len(), "lease"),
            count(locks.len(), "lock")
        );
        for (leases, what) in [
            (&self.gone, "expired or released meanwhile"),
            (&self.changed, "not revoked, because the locks have changed"),
            (&self.unknown, "outcome unknown"),
            (&self.not_ended, "not revoked, because of an error"),
        ] {
            if !leases.is_empty() {
                text.push_str(&format!("{}: {what}\n", count(leases.len(), "lease")));
            }
        }
        text
    }

    fn failure(&self) -> Option<Failure> {
        if let Some(error) = &self.error {
            let advice = " Run the command again to see which leases remain.";
            return Some(Failure::with_advice(error, advice));
        }
        let message = "some leases have acquired or released locks since they were listed. Stop their clients, and run \
                       the command again";
        (!self.changed.is_empty()).then(|| Failure::new(exit::NOT_ACQUIRED, message))
    }
}

fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Quotes the first names, and counts the others.
fn list_names<T: Display>(names: impl ExactSizeIterator<Item = T>) -> String {
    let more = names.len().saturating_sub(SHOWN_NAMES);
    let shown = names
        .take(SHOWN_NAMES)
        .map(|name| format!("\"{name}\""))
        .join(", ");
    match more {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}
