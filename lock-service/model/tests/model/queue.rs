//! Tests that waiting in a long queue costs as little as waiting in a short queue, or is refused.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use lock_model::{
    Acquire, Command, EventKind, LeaseId, Limit, LockTable, Operation, Refusal, Response,
};

use crate::checked::next_entry;
use crate::commands::{Words, command, lock};

static ACQUIRE: LazyLock<Acquire> =
    LazyLock::new(|| match run("acquire A job as=r wait=60000").operation {
        Operation::Acquire(acquire) => acquire,
        other => panic!("{other:?}"),
    });

/// Applies a command without the specification, which would be slow with so many waiters.
fn apply(table: &mut LockTable, command: &Command) -> Response {
    table.apply(next_entry(table, 0), command).response
}

fn acquire(table: &mut LockTable, lease: u64) {
    let acquire = Acquire {
        lease: LeaseId(u128::from(lease).to_be_bytes()),
        ..ACQUIRE.clone()
    };
    match apply(table, &Operation::Acquire(acquire).into()) {
        Response::Granted(_) => assert_eq!(lease, 0),
        Response::Queued(queued) => assert_eq!(queued.ahead, lease - 1),
        other => panic!("{other:?}"),
    }
}

fn with_waiters(waiters: u64) -> LockTable {
    let mut table = LockTable::new();
    apply(&mut table, &run("bootstrap"));
    // Lease 0 gets the lock, and the other leases wait.
    (0..=waiters).for_each(|lease| acquire(&mut table, lease));
    table
}

/// Measures how long the last 50 waiters take to ask for their places. Returns the fastest of many runs, because other
/// processes can delay any single run.
fn fastest_poll(waiters: u64) -> Duration {
    let mut table = with_waiters(waiters);
    let mut poll = |_| {
        let started = Instant::now();
        (waiters - 49..=waiters).for_each(|lease| acquire(&mut table, lease));
        started.elapsed()
    };
    (0..100).map(&mut poll).min().unwrap()
}

#[test]
fn ahead_of_is_fast_in_a_long_queue() {
    let (short, long) = (fastest_poll(50), fastest_poll(10_000));
    assert!(long < short * 8, "{long:?} instead of {short:?}");
}

#[test]
fn lock_shows_the_first_waiters_and_their_number() {
    let table = with_waiters(50);
    for (most, shown) in [(10, 10), (50, 50), (100, 50)] {
        let view = table.lock(&lock("job"), most).unwrap();
        assert_eq!((view.queue.len(), view.queue_length), (shown, 50));
        assert_eq!((view.holders.len(), view.holder_count), (1, 1));
        assert_eq!(view, table.locks("", None, most).next().unwrap());
    }
}

fn run(line: &str) -> Command {
    command(&mut Words::of(line)).unwrap().into()
}

/// Leases A and B hold half of 1,024 locks each. Returns the state and the names.
fn table_with_held_ids(version: u32) -> (LockTable, Vec<String>) {
    let mut table = LockTable::new();
    let names: Vec<String> = (0..1_024).map(|number| format!("id/{number}")).collect();
    apply(&mut table, &run(&format!("bootstrap version={version}")));
    for (lease, half) in ["A", "B"].into_iter().zip(names.chunks(512)) {
        let line = format!("acquire {lease} {} as=r", half.join(" "));
        apply(&mut table, &run(&line));
    }
    (table, names)
}

/// Lets up to `most` new leases wait for one of `names`. Returns how many wait, and why no more can.
fn wait_for_one_of(table: &mut LockTable, names: &[String], most: u64) -> (u64, Option<Refusal>) {
    let names = names.join(" ");
    let mut one_of = run(&format!(
        "acquire C {names} as=r wait=60000 needs=one by=ci"
    ));
    let before = table.counts().waits;
    for number in 0..most {
        if let Operation::Acquire(acquire) = &mut one_of.operation {
            acquire.lease = LeaseId(u128::from(before + number).to_be_bytes());
        }
        match apply(table, &one_of) {
            Response::Queued(_) => {}
            Response::Refused(refusal) => return (number, Some(refusal)),
            other => panic!("{other:?}"),
        }
    }
    (most, None)
}

fn short_queue(max: u64) -> Option<Refusal> {
    let limit = Limit::QueueForOneOf;
    Some(Refusal::LimitReached { limit, max })
}

#[test]
fn one_of_has_a_short_queue_for_a_long_list_before_model_version_9() {
    let (mut table, names) = table_with_held_ids(8);
    let waiting = wait_for_one_of(&mut table, &names, 1_000);
    assert_eq!(waiting, (97, short_queue(97)));
    let outcome = table.apply(next_entry(&table, 0), &run("revoke A"));
    assert!(outcome.events.len() <= 512 + 2 * 97);
    assert_eq!((table.counts().waits, table.check()), (0, Ok(())));
}

#[test]
fn a_thousand_requests_wait_in_a_pool_and_are_granted_in_order() {
    let (mut table, names) = table_with_held_ids(9);
    assert_eq!(wait_for_one_of(&mut table, &names, 1_000), (1_000, None));
    let places = table.usage().map(|(_, usage)| usage.queue_places);
    assert_eq!(places.sum::<u64>(), 1_024 + 999);
    let mut granted = Vec::new();
    for line in ["revoke A", "revoke B"] {
        for event in table.apply(next_entry(&table, 0), &run(line)).events {
            if let EventKind::Granted { lease, .. } = event.kind {
                granted.push(u128::from_be_bytes(lease.0));
            }
        }
    }
    assert_eq!(granted, Vec::from_iter(0..1_000));
    assert_eq!((table.counts().waits, table.check()), (0, Ok(())));
}

#[test]
fn ninth_list_with_the_same_lock_has_a_short_queue() {
    let (mut table, names) = table_with_held_ids(9);
    apply(&mut table, &run("quota queue_places_max=1000000"));
    for first in 0..8 {
        assert_eq!(wait_for_one_of(&mut table, &names[first..], 1), (1, None));
    }
    let ninth = wait_for_one_of(&mut table, &names[24..], 1_000);
    assert_eq!(ninth, (100, short_queue(100)));
    assert_eq!(wait_for_one_of(&mut table, &names, 5), (5, None));
}

#[test]
fn full_pool_refuses_and_soon_ends_when_it_is_overdue() {
    let (mut table, names) = table_with_held_ids(9);
    let waiting = wait_for_one_of(&mut table, &names, 2_000);
    assert_eq!(waiting, (1_953, short_queue(1_953)));
    let mut entries = 0;
    while table.counts().waits > 0 {
        table.apply(next_entry(&table, 60_000), &Operation::Tick.into());
        entries += 1;
    }
    assert!((30..40).contains(&entries), "{entries}");
}

/// Lets a new lease ask for these locks, and wait if necessary.
fn ask(table: &mut LockTable, lease: u64, locks: &str) -> Response {
    let mut command = run(&format!("acquire A {locks} as=r wait=60000"));
    if let Operation::Acquire(acquire) = &mut command.operation {
        acquire.lease = LeaseId(u128::from(lease).to_be_bytes());
    }
    apply(table, &command)
}

/// Returns the leases that get locks.
fn revoke(table: &mut LockTable, lease: u64) -> Vec<u64> {
    let lease = LeaseId(u128::from(lease).to_be_bytes());
    let outcome = table.apply(next_entry(table, 0), &Operation::Revoke { lease }.into());
    let granted = outcome.events.iter().filter_map(|event| match event.kind {
        EventKind::Granted { lease, .. } => u128::from_be_bytes(lease.0).try_into().ok(),
        _ => None,
    });
    let mut granted = Vec::from_iter(granted);
    granted.dedup();
    granted
}

#[test]
fn a_hundred_waiters_of_one_tenant_block_nobody_and_do_not_starve() {
    for slow in [
        "slow api:1/10",
        "slow:1/1 api:1/10",
        "slow api:1/10 db:1/20",
    ] {
        let mut table = with_waiters(0);
        for lease in 1..=101 {
            ask(&mut table, lease, slow);
        }
        // The slow tenant holds one permit and reserves one. Other tenants get the rest, and keep them busy.
        let other = |lease: u64| slow.replace("slow", &format!("tenant-{lease}"));
        let mut holders = std::collections::VecDeque::from_iter(1_000..1_008);
        for lease in holders.clone() {
            let response = ask(&mut table, lease, &other(lease));
            assert!(matches!(response, Response::Granted(_)), "{response:?}");
        }
        for turn in 1..=100 {
            let new = 2_000 + turn;
            let response = ask(&mut table, new, &other(new));
            assert!(matches!(response, Response::Queued(_)), "{response:?}");
            assert_eq!(revoke(&mut table, holders.pop_front().unwrap()), [new]);
            holders.push_back(new);
            assert_eq!(revoke(&mut table, turn), [turn + 1], "{slow}");
            table.check().unwrap();
        }
    }
}

/// Measures how long another tenant takes to get a permit and give it back. Returns the fastest of many runs.
fn fastest_permit(slow: &str, waiters: u64) -> Duration {
    let mut table = with_waiters(0);
    (1..=waiters).for_each(|lease| drop(ask(&mut table, lease, slow)));
    let cycle = |lease| {
        let started = Instant::now();
        let response = ask(&mut table, lease, "api:1/10");
        assert!(matches!(response, Response::Granted(_)), "{response:?}");
        revoke(&mut table, lease);
        started.elapsed()
    };
    (100_000..100_200).map(cycle).min().unwrap()
}

#[test]
fn passing_a_long_queue_is_fast() {
    for slow in ["slow api:1/10", "slow:1/2 api:1/10"] {
        let (short, long) = (fastest_permit(slow, 10), fastest_permit(slow, 9_000));
        assert!(long < short * 8, "{slow}: {long:?} instead of {short:?}");
    }
}
