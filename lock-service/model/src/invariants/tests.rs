//! Breaks each invariant on purpose, and expects `check` to notice. The other tests rely on `check`.

use std::sync::Arc;

use crate::commands::{Words, command};
use crate::state::{Due, Held, Lease, Lock, Wait};
use crate::*;

fn id(letter: char) -> LeaseId {
    LeaseId([letter as u8; 16])
}

fn name(text: &str) -> LockName {
    LockName::new(text).unwrap()
}

fn permits(permits: u32) -> Mode {
    Mode::Permits { permits, limit: 3 }
}

/// Builds a valid state. Lease G has released its lock. An administrator ended lease H, whose lock is still blocked.
const BUSY: &str = "
    bootstrap
    acquire A alone as=r
    acquire B shared:shared as=r
    acquire C shared:shared as=r
    acquire D permits:1/3 as=r
    acquire E permits:2/3 as=r
    acquire F alone shared as=r wait=60000
    acquire G gone as=r
    release G 5
    acquire H held-back as=r
    revoke-by-id H
    token-add ops 1 admin";

fn busy_table() -> LockTable {
    let mut table = LockTable::new();
    for line in BUSY.trim().lines() {
        let command = command(&mut Words::of(line)).unwrap();
        let (index, now) = (table.last_position.index + 1, Timestamp(1_000));
        let response = table.apply(Entry { index, now }, &command.into()).response;
        assert!(!matches!(response, Response::Refused(_)), "{response:?}");
    }
    table
}

fn lease(table: &mut LockTable, letter: char) -> &mut Lease {
    table.lease_mut(id(letter)).unwrap()
}

fn lock<'t>(table: &'t mut LockTable, text: &str) -> &'t mut Lock {
    table.locks.get_mut(&name(text)).unwrap()
}

/// The only waiting request.
fn wait(table: &mut LockTable) -> &mut Wait {
    let place = table.waits.get_min().unwrap().0;
    Arc::make_mut(table.waits.get_mut(&place).unwrap())
}

type Break = fn(&mut LockTable);

/// Each row has a part of the expected error message, and a change that makes the valid state invalid.
const WRONG: &[(&str, Break)] = &[
    // An exclusive lock has one holder.
    ("cannot hold alone", |table| {
        let hold = lease(table, 'A').holds[0].clone();
        lease(table, 'B').put_hold(hold);
    }),
    // No more permits are taken than the limit allows, and each holder takes at least one.
    ("cannot hold permits", |table| {
        lease(table, 'D').holds[0].mode = permits(2);
    }),
    ("cannot hold permits", |table| {
        lease(table, 'D').holds[0].mode = permits(0);
    }),
    // All holders and waiters of a lock have the same limit of permits.
    ("cannot hold permits", |table| {
        let (permits, limit) = (1, 4);
        lease(table, 'D').holds[0].mode = Mode::Permits { permits, limit };
    }),
    ("cannot wait", |table| {
        wait(table).locks[0].mode = permits(1)
    }),
    // The holders of a shared lock have the same fencing token, and no other holder has it.
    ("cannot hold shared", |table| {
        lease(table, 'C').holds[0].token = FencingToken(0);
    }),
    ("cannot hold shared", |table| {
        lease(table, 'A').holds[0].token = lease(table, 'B').holds[0].token;
    }),
    ("cannot hold permits", |table| {
        lease(table, 'D').holds[0].token = lease(table, 'E').holds[0].token;
    }),
    // No fencing token is above the counter.
    ("token counter", |table| {
        table.token_counter = FencingToken(FencingToken::MAX.0 + 1);
    }),
    ("token counter", |table| {
        lease(table, 'A').holds[0].token.0 += 1_000;
    }),
    ("token counter", |table| {
        lease(table, 'A').last_grant.as_mut().unwrap().token.0 += 1_000;
    }),
    ("token counter", |table| {
        let ended = Arc::make_mut(table.tombstones.get_mut(&id('G')).unwrap());
        ended.last_grant.as_mut().unwrap().token.0 += 1_000;
    }),
    ("token counter", |table| {
        let (request, body) = (RequestId::new("s").unwrap(), BodyHash([0; 16]));
        let decided = &mut lease(table, 'A').decided;
        decided.push_ended(request, body, FencingToken(0), 64);
        decided.push_ended(request, body, FencingToken(1_000), 64);
    }),
    // Each waiting request names its lease, and that lease lists the request.
    ("cannot wait", |table| wait(table).lease = id('I')),
    ("cannot wait", |table| wait(table).locks.clear()),
    ("cannot wait", |table| {
        let mut hold = lease(table, 'A').holds[0].clone();
        hold.token = table.token_counter;
        lease(table, 'A').holds.clear();
        lease(table, 'F').put_hold(hold);
    }),
    ("wrong pool", |table| {
        wait(table).pool = Some(Position::default());
    }),
    ("waits for", |table| lease(table, 'F').waits.clear()),
    ("waits for", |table| lease(table, 'F').waits[0].locks += 1),
    ("waits for", |table| {
        let waiting = lease(table, 'F').waits[0].clone();
        lease(table, 'A').waits.push(waiting);
    }),
    ("could be granted", |table| {
        for letter in ['A', 'B', 'C'] {
            lease(table, letter).holds.clear();
        }
    }),
    ("contradicts", |table| lease(table, 'A').last_grant = None),
    ("contradicts", |table| lease(table, 'D').holds.clear()),
    ("lives and has ended", |table| {
        let ended = table.tombstones.get(&id('G')).unwrap().clone();
        table.tombstones.insert(id('A'), ended);
    }),
    ("nothing is granted until", |table| {
        table.restore_hold_until = Some(Timestamp(2_000));
    }),
    ("out of order", |table| {
        table.forgotten_events = table.events[0].position;
    }),
    ("is after", |table| table.last_position.index -= 5),
    ("ttl_min_ms", |table| table.settings.ttl_min_ms = 0),
    ("ever allowed", |table| table.settings.leases_max += 1),
    // Access tokens.
    ("an administrator's", |table| {
        let tokens = &mut table.access_tokens.by_name;
        let ops = tokens.get_mut(&Principal::new("ops").unwrap());
        Arc::make_mut(ops.unwrap()).role = Role::Lock;
    }),
    ("access token of another", |table| {
        let token = table.access_tokens.by_name.values().next().unwrap().clone();
        let name = Principal::new("other").unwrap();
        table.access_tokens.by_name.insert(name, token);
    }),
    // Indexes.
    ("index of locks", |table| {
        lock(table, "alone").held = Held::Exclusive(id('B'));
    }),
    ("index of locks", |table| {
        lock(table, "shared")
            .waiters
            .queue
            .insert(Position::default());
    }),
    ("index of locks", |table| {
        table.locks.insert(name("nobody"), Lock::default());
    }),
    ("index of deadlines", |table| {
        table.deadlines.insert((Timestamp(9), Due::RestoreHold));
    }),
    ("index of delays", |table| table.delays.held_back = 0),
    ("index of usage", |table| {
        table.change_usage(Some(&Principal::new("ci").unwrap()), |it| it.leases = 1);
    }),
    ("has delayed alone", |table| {
        let principal = Principal::new("ci").unwrap();
        table.delay_principals.insert(name("alone"), principal);
    }),
    ("index of hashes", |table| {
        table.access_tokens.names.clear();
    }),
];

#[test]
fn check_finds_every_mistake() {
    assert_eq!(busy_table().check(), Ok(()));
    for (number, (words, change)) in WRONG.iter().enumerate() {
        let mut table = busy_table();
        change(&mut table);
        let found = table.check().expect_err(words).to_string();
        assert!(found.contains(words), "{number}: {found}, not {words}");
    }
}
