//! Random logs in which requests pass each other in the queues of semaphores. The general logs seldom get there.

use lock_model::{Delivery, EventKind, LockTable, Response};
use test_support::properties::{cases, seed};

use crate::checked::{Checked, next_entry};
use crate::commands::{Words, command};
use crate::workload::Workload;

/// Tenants have a lock or a small semaphore, and share two larger semaphores.
const LISTS: [&str; 14] = [
    "a api:1/6",
    "a api:1/6",
    "a:shared api:2/6",
    "a:shared api:1/6 db:1/5",
    "z api:1/6 db:2/5",
    "z db:1/5",
    "t:1/2 api:1/6",
    "t:1/2 api:1/6",
    "api:1/6 db:1/5",
    "api:1/6",
    "api:4/6",
    "db:1/5",
    "a",
    "a z needs=one",
];
const LEASES: usize = 20;

/// Whether the event grants a lock for which an older request still waits.
fn has_passed(table: &LockTable, event: &EventKind) -> bool {
    let EventKind::Granted {
        lock,
        queued_position,
        ..
    } = event
    else {
        return false;
    };
    table.place_in_queue(lock, *queued_position).ahead > 0
}

#[test]
fn requests_pass_each_other_as_specified() {
    let (seed, mut waiters_passed) = (seed(), 0);
    for log in 0..u64::from(cases(30)) {
        let mut random = Workload::new(seed.wrapping_add(log));
        let (mut checked, mut now) = (Checked::default(), 0);
        let mut acquires = vec![String::new(); LEASES];
        let mut deliveries: Vec<Option<Delivery>> = vec![None; LEASES];
        let expiry_cap = [1, 2, 100][random.below(3)];
        for step in 0..1_500 {
            let number = random.below(LEASES);
            let lease = char::from(b'A' + number as u8);
            let line = match (random.below(10), deliveries[number]) {
                _ if step == 0 => format!("bootstrap expiry_cap={expiry_cap} tombstone_ttl_ms=1"),
                (0..=1, _) => format!("revoke {lease}"),
                (2, Some(it)) => format!("deliveries ended {lease} {} {}", it.request, it.position),
                (3..=4, Some(_)) => acquires[number].clone(),
                _ => {
                    let (locks, wait) = (LISTS[random.below(LISTS.len())], random.below(4) * 4_000);
                    let delay = [0, 0, 0, 500][random.below(4)];
                    format!("acquire {lease} {locks} as=r{step} wait={wait} delay={delay} ttl=5000")
                }
            };
            let mut entry = next_entry(&checked.table, now);
            if step > 0 && random.below(3) == 0 {
                entry.index -= 1;
            } else {
                now += [0, 1, 50, 50, 50, 1_500][random.below(6)];
                entry.now.0 = now;
            }
            let outcome = checked.apply(entry, &command(&mut Words::of(&line)).unwrap());
            if let Response::Queued(_) = outcome.response {
                let id = crate::commands::lease(&lease.to_string());
                let open = checked.table.open_deliveries(id);
                deliveries[number] = open.max_by_key(|it| it.position);
                acquires[number] = line;
            } else if !matches!(outcome.response, Response::Granted(_)) {
                let passed = |it: &&lock_model::Event| has_passed(&checked.table, &it.kind);
                waiters_passed += outcome.events.iter().filter(passed).count();
            }
        }
    }
    println!("{waiters_passed} waiters have passed others");
    assert!(waiters_passed > 0);
}
