//! Tests the witness with correct and incorrect claimed orders.

use crate::lock_checks::tests::history;
use crate::models::AnyModel;
use crate::witness::{LogDump, LogEntry};

const TWO_WRITES_AND_A_READ: &str = "a: 1 write x 1
    b: 2 write x 2
    2 -> 2 @4.0
    1 -> 1 @4.1
    c: 3 read x nil -> 1 @4.1";

const TWO_OPEN_WRITES_AND_A_READ: &str = "a: 1 write x 1
    1 info
    b: 2 write x 2
    2 info
    c: 3 read x nil -> 1 @7.0";

/// A lease with a TTL of one second gets a lock. After `MS` milliseconds, another lease gets the lock.
const GRANTED_AFTER_MS: &str = "a: 1 acquire a {:lease :x, :ttl_ms 1000} -> {:token 1} @2.0
    b: 2 acquire a {:lease :y, :ttl_ms 1000}
    wait MS
    2 -> {:token 2} @3.0";

/// Two leases hold both permits of a lock. Much later, a third lease gets a permit, so either lease may have expired.
const TWO_OF_THREE_PERMITS: &str =
    "a: 1 acquire a {:mode :permits, :limit 2, :ttl_ms 1000, :lease :x} -> {:token 1} @1.0
    b: 2 acquire a {:mode :permits, :limit 2, :ttl_ms 1000, :lease :y} -> {:token 2} @2.0
    wait 2000
    c: 3 acquire a {:mode :permits, :limit 2, :ttl_ms 1000, :lease :z} -> {:token 3} @3.0";

/// Another lease gets a new fencing token after `MS` milliseconds. This is legal only if all sharers have expired.
const SHARED_AFTER_MS: &str =
    "a: 1 acquire a {:mode :shared, :ttl_ms 1000, :lease :x} -> {:token 1} @1.0
    b: 2 acquire a {:mode :shared, :ttl_ms 1000, :lease :y} -> {:token 1} @2.0
    wait MS
    c: 3 acquire a {:mode :shared, :ttl_ms 1000, :lease :z} -> {:token 5} @3.0";

/// Returns the verdict as text. `log` lists positions and request ids. The prefix `late` makes the dump start at index 4.
fn check(model: &str, lines: &str, log: &str) -> String {
    let (first_index, entries) = match log.strip_prefix("late ") {
        Some(entries) => (4, entries),
        None => (1, log),
    };
    let entries = entries.split(", ").map(|entry| {
        let (position, request) = entry.split_once(' ').unwrap();
        LogEntry {
            position: position.parse().unwrap(),
            request: Some(request.into()),
            command: None,
        }
    });
    let log = LogDump {
        first_index,
        last_index: 1_000,
        entries: entries.collect(),
    };
    let model: AnyModel = model.parse().unwrap();
    model.witness(&history(lines), &log).unwrap().to_string()
}

/// Each row has a replacement in [`TWO_WRITES_AND_A_READ`], the log, and a part of the expected verdict.
const CLAIMS: &str = "
    nil -> 1 => nil -> 1           | 4.0 b, 4.1 a        | cas-register (3 operations in
    nil -> 1 => nil -> 2           | 4.0 b, 4.1 a        | at position 4.1 the state is 1,
    nil -> 1 @4.1 => nil -> 2 @4.0 | 4.0 b, 4.1 a        | claims position 4.1, after its 4.0
    nil -> 1 => nil -> 1           | 4.1 a, 5.0 b        | but the log has its request at 5.0
    nil -> 1 => nil -> 1           | 4.1 a               | but the log does not have its request
    @4.0 => @4.1                   | 4.1 a, 4.1 b        | both claim position 4.1
    nil -> 1 => nil -> 1           | 2.0 z, 4.0 b, 4.1 a | request z, which is not in the history
    @4.0 =>                        | 4.0 b, 4.1 a        | carries no position";

#[test]
fn witness_checks_the_claimed_order() {
    for row in CLAIMS.trim().lines() {
        let cells: Vec<&str> = row.split(" | ").map(str::trim).collect();
        let (from, to) = cells[0].split_once("=>").unwrap();
        let lines = TWO_WRITES_AND_A_READ.replace(from.trim(), to.trim());
        let found = check("cas-register", &lines, cells[1]);
        assert!(found.contains(cells[2]), "{row}: {found}");
    }
    let across_objects = "a: 1 write x 1 -> 1 @9.0\nb: 1 write y 1 -> 1 @8.0";
    let found = check("cas-register", across_objects, "8.0 b, 9.0 a");
    assert!(found.contains("position 9.0, after its 8.0"), "{found}");
}

#[test]
fn witness_decides_unknown_outcomes_by_the_log() {
    for (log, words) in [
        ("5.0 a", "1 took effect and 1 did not"),
        ("5.0 b", "at position 7.0 the state is 2, "),
        ("late 5.0 a", "does not begin with the first entry"),
    ] {
        let found = check("cas-register", TWO_OPEN_WRITES_AND_A_READ, log);
        assert!(found.contains(words), "{log}: {found}");
    }
}

#[test]
fn witness_lets_leases_expire_between_positions() {
    let after = |lines: &str, ms: &str| lines.replace("MS", ms);
    let x_lives = "d: 1 renew a {:lease :x} -> nil @4.0";
    let y_lives = "e: 2 renew a {:lease :y} -> nil @5.0";
    let either = |renewals: &[&str]| [&[TWO_OF_THREE_PERMITS][..], renewals].concat().join("\n");
    let granted = "1.0 a, 2.0 b, 3.0 c";
    let renewed = "1.0 a, 2.0 b, 3.0 c, 4.0 d, 5.0 e";
    for (lines, log, refused_at) in [
        (after(GRANTED_AFTER_MS, "1100"), "2.0 a, 3.0 b", None),
        (after(GRANTED_AFTER_MS, "900"), "2.0 a, 3.0 b", Some("3.0")),
        (either(&[x_lives]), "1.0 a, 2.0 b, 3.0 c, 4.0 d", None),
        (either(&[y_lives]), "1.0 a, 2.0 b, 3.0 c, 5.0 e", None),
        (either(&[x_lives, y_lives]), renewed, Some("5.0")),
        (after(SHARED_AFTER_MS, "2000"), granted, None),
        (after(SHARED_AFTER_MS, "500"), granted, Some("3.0")),
    ] {
        let found = check("lease-lock", &lines, log);
        let expected = refused_at
            .map(|at| format!("no linearization: at position {at} "))
            .unwrap_or("valid: ".to_owned());
        assert!(found.contains(&expected), "{lines}: {found}");
    }
}
