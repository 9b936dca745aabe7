//! Tests that waiting in a long queue costs as little as waiting in a short queue, or is refused.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use lock_model::{Acquire, Command, LeaseId, Limit, LockTable, Refusal, Response};

use crate::commands::{Words, command, lock};
use crate::judged::next_entry;

static ACQUIRE: LazyLock<Acquire> =
    LazyLock::new(
        || match command(&mut Words::of("acquire A job as=r wait=60000")) {
            Some(Command::Acquire(acquire)) => acquire,
            other => panic!("{other:?}"),
        },
    );

/// Applies a command without the specification, which would be slow with so many waiters.
fn apply(table: &mut LockTable, command: &Command) -> Response {
    table.apply(next_entry(table, 0), command).response
}

fn acquire(table: &mut LockTable, lease: u64) {
    let acquire = Acquire {
        lease: LeaseId(u128::from(lease).to_be_bytes()),
        ..ACQUIRE.clone()
    };
    match apply(table, &Command::Acquire(acquire)) {
        Response::Granted(_) => assert_eq!(lease, 0),
        Response::Queued(queued) => assert_eq!(queued.ahead, lease - 1),
        other => panic!("{other:?}"),
    }
}

fn with_waiters(waiters: u64) -> LockTable {
    let mut table = LockTable::new();
    apply(&mut table, &command(&mut Words::of("bootstrap")).unwrap());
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

#[test]
fn one_of_has_a_short_queue_for_a_long_list() {
    let mut table = LockTable::new();
    let names: Vec<String> = (0..1_024).map(|number| format!("id/{number}")).collect();
    let run = |line: &str| command(&mut Words::of(line)).unwrap();
    apply(&mut table, &run("bootstrap"));
    for (lease, half) in ["A", "B"].into_iter().zip(names.chunks(512)) {
        apply(
            &mut table,
            &run(&format!("acquire {lease} {} as=r", half.join(" "))),
        );
    }
    let mut one_of = run(&format!(
        "acquire C {} as=r wait=60000 needs=one",
        names.join(" ")
    ));
    for number in 0..=97_u128 {
        if let Command::AcquireOneOf { acquire, .. } = &mut one_of {
            acquire.lease = LeaseId(number.to_be_bytes());
        }
        let (limit, max) = (Limit::QueueForOneOf, 97);
        match apply(&mut table, &one_of) {
            Response::Queued(_) => assert!(number < 97),
            other => assert_eq!(
                (number, other),
                (97, Response::Refused(Refusal::LimitReached { limit, max }))
            ),
        }
    }
    let outcome = table.apply(next_entry(&table, 0), &run("revoke A"));
    assert!(outcome.events.len() <= 512 + 2 * 97);
    assert_eq!((table.counts().waits, table.check()), (0, Ok(())));
}
