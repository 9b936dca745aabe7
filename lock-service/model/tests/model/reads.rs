//! Checks that the read methods of the lock table agree with the state of the specification.

use lock_model::{LeaseId, LockName, LockTable, Position, Timestamp};
use lock_specification::Specification;

use crate::checked::Checked;
use crate::scripts::Runner;

fn ensure(holds: bool, what: &str) -> Result<(), String> {
    holds.then_some(()).ok_or(format!("other {what}"))
}

pub fn check_reads(checked: &Checked) -> Result<(), String> {
    let (table, expected) = (&checked.table, &checked.specification);
    ensure(table.cluster_id() == expected.cluster_id, "cluster id")?;
    let version = table.model_version().map_or(0, u32::from);
    ensure(version == expected.model_version, "model version")?;
    ensure(*table.settings() == expected.settings, "settings")?;
    ensure(table.quota() == expected.quota, "quota")?;
    ensure(table.token_lead() == expected.token_lead, "token lead")?;
    ensure(
        table.restored_unix_ms() == expected.restored_unix_ms,
        "date of the restore",
    )?;
    let delays = expected.delays.iter();
    let endless = delays
        .filter(|(_, it)| it.until == Timestamp::NEVER)
        .map(|(lock, _)| lock);
    ensure(table.locks_blocked_forever().eq(endless), "blocked locks")?;
    for (principal, usage) in table.usage() {
        ensure(usage == expected.usage(principal), "usage")?;
    }
    let is_ahead = |until: &Timestamp| *until > expected.clock;
    let hold = expected.restore_hold_until.filter(is_ahead);
    ensure(table.restore_hold_until() == hold, "restore hold")?;
    check_leases(table, expected)?;
    check_locks(table, expected)?;

    let tokens = table
        .access_tokens()
        .iter()
        .map(|(name, token)| (name, &**token));
    ensure(tokens.eq(&expected.access_tokens), "access tokens")?;

    ensure(table.events().eq(&expected.events), "events")?;
    let oldest = table.oldest_event_position();
    let events = table.events_after(oldest).map(Iterator::count);
    ensure(events == Ok(expected.events.len()), "oldest event")?;
    let before = Position {
        index: oldest.index.wrapping_sub(1),
        ordinal: oldest.ordinal,
    };
    let is_refused = oldest.index == 0 || table.events_after(before).is_err();
    ensure(is_refused, "events before the oldest")
}

fn check_leases(table: &LockTable, expected: &Specification) -> Result<(), String> {
    let live: Vec<LeaseId> = expected
        .leases
        .iter()
        .filter(|(_, lease)| lease.deadline > expected.clock)
        .map(|(id, _)| *id)
        .collect();
    for after in std::iter::once(None).chain(live.iter().copied().map(Some)) {
        let rest = live.iter().copied().filter(|id| Some(*id) > after);
        let leases = table.leases(after).map(|lease| lease.lease);
        ensure(leases.eq(rest), "leases")?;
    }
    Ok(())
}

fn check_locks(table: &LockTable, expected: &Specification) -> Result<(), String> {
    let mut seen = Vec::new();
    for lock in expected.lock_names() {
        let (holders, queue) = (expected.live_holders(&lock), expected.queue(&lock));
        let away = expected.passed_over(&lock);
        let waits: Vec<_> = queue
            .iter()
            .chain(&away)
            .filter(|wait| expected.is_live(wait))
            .collect();
        let delay = expected.delays.get(&lock);
        let is_delayed = delay.is_some_and(|delay| delay.until > expected.clock);
        let exists = !holders.is_empty() || !waits.is_empty() || is_delayed;
        let view = table.lock(&lock, usize::MAX);
        ensure(view.is_some() == exists, "lock")?;
        let Some(view) = view else { continue };
        let shown = view.holders.iter().map(|it| (it.token, &it.value));
        let held = holders.iter().map(|hold| (hold.token, &hold.acquire.value));
        ensure(shown.eq(held), "holders")?;
        let shown = view
            .queue
            .iter()
            .map(|waiter| (waiter.queued_position, waiter.is_client_away));
        let waits = waits.iter().map(|wait| (wait.place, wait.is_passed_over()));
        ensure(shown.eq(waits), "queue")?;
        for (ahead, wait) in queue.iter().enumerate() {
            let shown = table.place_in_queue(&lock, wait.place);
            let place = (ahead as u64, queue.len() as u64);
            ensure((shown.ahead, shown.length) == place, "place in a queue")?;
        }
        seen.push(lock);
    }
    let names = ["a", "lock-1", "lock-10", "z"].map(|text| LockName::new(text).ok());
    let after = names.iter().map(Option::as_ref);
    for after in after.chain(seen.iter().map(Some)) {
        for prefix in ["", "l", "lock-1", "lock-2", "z"] {
            let is_in = |lock: &&LockName| lock.as_str().starts_with(prefix) && Some(*lock) > after;
            let listed = table.locks(prefix, after, 1).map(|lock| lock.lock);
            ensure(listed.eq(seen.iter().filter(is_in).cloned()), "listing")?;
        }
    }
    Ok(())
}

#[test]
fn held_ms_and_longest_wait_ms_count_until_the_end() {
    let mut runner = Runner::default();
    for line in [
        "bootstrap",
        "now=1000 acquire D first as=r",
        "now=2000 acquire C second as=r",
        "now=3000 acquire A third as=r",
        "now=4000 acquire B first as=r wait=60000",
        "now=5000 acquire E first as=r wait=60000",
        "now=7000 tick",
    ] {
        runner.run(line);
    }
    let oldest = runner.checked.table.oldest_holds(2);
    let ages = |runner: &Runner| {
        let table = &runner.checked.table;
        let held_ms = oldest.iter().map(|lock| table.held_ms(lock));
        (held_ms.collect::<Vec<_>>(), table.longest_wait_ms())
    };
    assert_eq!(ages(&runner), (vec![Some(6_000), Some(5_000)], Some(3_000)));
    runner.run("now=8000 revoke D");
    assert_eq!(ages(&runner), (vec![None, Some(6_000)], Some(3_000)));
}
