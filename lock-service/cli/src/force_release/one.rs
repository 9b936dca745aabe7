//! `palisade force-release NAME`: ends one lease, or the delay of one lock.

use anyhow::{Context, anyhow, bail};
use itertools::Itertools;
use lock_api::{
    BlockReason, END_EARLIER, EndDelayRequest, ForceReleaseRequest, HolderView, LeaseView,
    LockDelay, LockView, NEVER_MS, Owner, RevokeLeaseResponse, WaiterView,
};
use lock_client::{Client, LeaseId, LockName};

use super::arguments::ForceReleaseArguments;
use super::many::unlisted_locks;
use crate::confirmation::confirm;
use crate::exit::{self, Failure, Outcome};
use crate::output::{Output, time};
use crate::text::shell_operand;

/// Shows the holder and the consequences, asks for confirmation on a terminal, and ends the lease.
pub(crate) async fn run(
    client: &Client,
    name: LockName,
    arguments: ForceReleaseArguments,
    output: Output,
) -> Outcome {
    let ForceReleaseArguments {
        lease, now, yes, ..
    } = arguments;
    let view = client.lock_view(&name).await?.lock;
    if let Some(lease) = lease
        && view.holders.iter().all(|holder| holder.lease_id != lease)
        && let Some(waiter) = view.queue.iter().find(|waiter| waiter.lease_id == lease)
    {
        return end_waiter(client, &view, waiter, now, yes, output).await;
    }
    let not_acquired = |error: anyhow::Error| Failure::new(exit::NOT_ACQUIRED, error);
    if let (true, [], Some(delay)) = (now, view.holders.as_slice(), &view.delay)
        && delay.reason != BlockReason::Restored
    {
        if lease.is_some() {
            // A delay does not say whose it is, so it may protect a later holder than the one that the user means.
            return Err(not_acquired(anyhow!(
                "{} Nothing was changed, because that holder may not be the one that you named. To free \
                 the lock anyway, omit --lease",
                describe_delay(&view, delay)
            )));
        }
        return end_delay(client, &view, delay, yes, output).await;
    }
    let holder = choose_holder(&view, lease).map_err(not_acquired)?;
    let lease = client.lease(holder.lease_id).await?.lease;
    if !now && lease.remaining_ms >= NEVER_MS {
        return Err(Failure::usage(format_args!(
            "\"{name}\" is held by {} without a TTL, so no delay can wait for that holder to stop; nothing was changed. \
             Stop it, and then add --now",
            owner_of(holder)
        )));
    }
    exit::say(describe_consequences(&view, holder, &lease, now));
    confirm_revocation(client, &lease, yes).await?;
    // The request names the lock, the fencing token and the lease, so it cannot affect a later holder.
    let request = ForceReleaseRequest {
        lock: name,
        token: holder.token,
        lease_id: holder.lease_id,
        now: now.then_some(true),
    };
    output.show(&client.force_release(&request).await?, describe_ended_lease)
}

/// Asks for confirmation, which can take minutes. Fails if the lease has acquired a lock since the user saw it.
async fn confirm_revocation(client: &Client, seen: &LeaseView, yes: bool) -> Result<(), Failure> {
    confirm(yes, "Revoke the lease?")?;
    let current = client.lease(seen.lease_id).await?.lease;
    match unlisted_locks(seen, &current.holds).first() {
        None => Ok(()),
        Some(lock) => Err(Failure::new(
            exit::NOT_ACQUIRED,
            format_args!("the lease has acquired \"{lock}\" meanwhile; nothing was changed"),
        )),
    }
}

async fn end_waiter(
    client: &Client,
    view: &LockView,
    waiter: &WaiterView,
    now: bool,
    yes: bool,
    output: Output,
) -> Outcome {
    let mut lease = client.lease(waiter.lease_id).await?.lease;
    // The user has seen this lease wait for the lock.
    lease.holds.retain(|hold| hold.lock != view.lock);
    exit::say(format_args!(
        "{} waits for \"{}\" (lease {}). This revokes the lease, with all that it holds and waits for.",
        name_of(waiter.owner.as_ref()),
        view.lock,
        waiter.lease_id,
    ));
    confirm_revocation(client, &lease, yes).await?;
    let ended = client.revoke_lease_by_id(waiter.lease_id, now).await?;
    output.show(&ended, describe_ended_lease)
}

/// Frees a lock that nobody holds but that is still blocked.
async fn end_delay(
    client: &Client,
    view: &LockView,
    delay: &LockDelay,
    yes: bool,
    output: Output,
) -> Outcome {
    exit::say(format_args!(
        "{}\nThis frees it immediately, which is only safe if its last holder has stopped.",
        describe_delay(view, delay)
    ));
    confirm(yes, "Free the lock?")?;
    let (lock, delay_id) = (view.lock.clone(), delay.delay_id);
    let ended = client
        .end_delay(&EndDelayRequest { lock, delay_id })
        .await?;
    output.show(&ended, |_| format!("{}: free now\n", view.lock))
}

fn describe_delay(view: &LockView, delay: &LockDelay) -> String {
    if delay.remaining_ms >= NEVER_MS {
        let first = match delay.reason {
            BlockReason::Restored => {
                &format!(" It can only be freed after the restore's wait. {END_EARLIER}.")
            }
            _ => "",
        };
        return format!(
            "\"{}\" is blocked, because it was held without a TTL before a restore.{first}",
            view.lock
        );
    }
    let why = match &delay.reason {
        BlockReason::HeldBack => "its last holder may not know yet that it lost the lock",
        BlockReason::Delayed => "the lock delay of its last holder",
        BlockReason::MinimumHold => "the minimum hold of its last holder",
        BlockReason::Restored => &format!("the cluster was restored from a backup. {END_EARLIER}"),
        other => other.as_str(),
    };
    format!(
        "nobody holds \"{}\", but nobody can get it for another {}: {why}.",
        view.lock,
        time(delay.remaining_ms)
    )
}

fn choose_holder(view: &LockView, lease: Option<LeaseId>) -> anyhow::Result<&HolderView> {
    let lock = &view.lock;
    match (lease, view.holders.as_slice()) {
        (_, []) => match (&view.delay, view.queue.first()) {
            (Some(delay), _) if delay.reason == BlockReason::Restored => {
                bail!(describe_delay(view, delay))
            }
            (Some(delay), _) => bail!(
                "{} If that holder has stopped, --now frees the lock.",
                describe_delay(view, delay)
            ),
            (None, Some(waiter)) => {
                let why = view.first_waits_for.as_ref();
                bail!(
                    "nobody holds \"{lock}\", but {} is first in its queue{}. To cancel that request, add --lease {}",
                    name_of(waiter.owner.as_ref()),
                    why.map_or(String::new(), |why| format!(" and waits: {}", why.detail)),
                    waiter.lease_id
                )
            }
            (None, None) => bail!("nobody holds \"{lock}\""),
        },
        (None, [holder]) => Ok(holder),
        (None, several) => {
            let leases: String = several
                .iter()
                .map(|holder| format!("\n  --lease {}  {}", holder.lease_id, owner_of(holder)))
                .collect();
            bail!(
                "{} leases hold \"{lock}\". Choose one:{leases}",
                several.len()
            )
        }
        (Some(lease), holders) => holders
            .iter()
            .find(|holder| holder.lease_id == lease)
            .with_context(|| {
                format!(
                    "lease {lease} does not hold \"{lock}\". Check `palisade lock-info {}`.",
                    shell_operand(lock.as_str())
                )
            }),
    }
}

fn owner_of(holder: &HolderView) -> &str {
    holder.owner.as_ref().map_or("its holder", Owner::as_str)
}

fn name_of(waiter: Option<&Owner>) -> &str {
    waiter.map_or("an unnamed owner", Owner::as_str)
}

/// Describes the holder and what will happen. It names the whole TTL, because the holder may still renew its lease.
fn describe_consequences(
    view: &LockView,
    holder: &HolderView,
    lease: &LeaseView,
    now: bool,
) -> String {
    let locks = lease
        .holds
        .iter()
        .map(|hold| format!("\"{}\"", hold.lock))
        .join(", ");
    let (it, more) = match lease.holds.len() {
        1 => ("it", "lock delay"),
        _ => ("them", "lock delay or minimum hold"),
    };
    // While the lock is held, `delay` is the rest of its minimum hold.
    let delay_ms = view.delay.as_ref().map_or(0, |delay| delay.remaining_ms);
    let owner = owner_of(holder);
    let effect = if now {
        format!("It frees {it} immediately, which is only safe if {owner} has stopped.")
    } else {
        format!(
            "Nobody can get {it} for up to {} plus any {more}, because {owner} may still be running.\n\
         If {owner} has stopped, --now frees {it} immediately.",
            time(lease.ttl_ms.max(delay_ms))
        )
    };
    format!(
        "\"{}\" is held by {owner} (lease {}, token {}), for {} so far.\n\
         This revokes the lease, which holds {locks}. {effect}",
        view.lock,
        holder.lease_id,
        holder.token,
        time(holder.age_ms),
    )
}

fn describe_ended_lease(answer: &RevokeLeaseResponse) -> String {
    let when = match answer.held_back_ms {
        0 => "free now".to_owned(),
        ms => format!("free in {} at the latest", time(ms)),
    };
    let mut text = format!("lease {} is revoked\n", answer.lease_id);
    for hold in &answer.released {
        text.push_str(&format!(
            "{} (fencing token {}): {when}\n",
            hold.lock, hold.token
        ));
    }
    if answer.held_back_ms > 0 {
        text.push_str(
            "Once the holder has stopped, the same command with --now frees it earlier.\n",
        );
    }
    text
}
