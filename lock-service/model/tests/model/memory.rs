//! Compares the estimate of memory with what the allocator hands out, and tells which commands make the state grow.
//! That the estimate follows every change is an invariant, which all other tests check.

use allocation_counter::measure;
use lock_model::{Command, Entry, LeaseId, LockChange, LockTable, Operation, Response, Timestamp};

use crate::commands::{Words, command};

const ITEMS: u32 = 1_000;

fn parse(line: &str) -> Command {
    command(&mut Words::of(line)).unwrap().into()
}

fn apply(table: &mut LockTable, command: &Command) -> Response {
    let (index, now) = (table.last_position().index + 1, Timestamp(0));
    table.apply(Entry { index, now }, command).response
}

fn table_after(lines: &[&str]) -> LockTable {
    let mut table = LockTable::new();
    for line in ["bootstrap floor=0 events_max=0"].iter().chain(lines) {
        apply(&mut table, &parse(line));
    }
    table
}

/// Parses a line, with `number` in place of `#`. Each number has a lease `N` of its own.
fn numbered(line: &str, number: u32) -> Command {
    let mut command = parse(&line.replace('#', &number.to_string()));
    let lease = match &mut command.operation {
        Operation::Acquire(acquire) => &mut acquire.lease,
        Operation::OpenLease { lease, .. }
        | Operation::Cancel { lease, .. }
        | Operation::Update { lease, .. }
        | Operation::Release { lease, .. }
        | Operation::Note { lease, .. }
        | Operation::Finish { lease, .. }
        | Operation::Revoke { lease } => lease,
        Operation::CompareAndChange { locks, .. } => match &mut locks[0].change {
            Some(LockChange::Grant { lease, .. }) => lease,
            other => panic!("{other:?} has no lease"),
        },
        other => panic!("{other:?} has no lease"),
    };
    if *lease == LeaseId([b'N'; 16]) {
        lease.0[..4].copy_from_slice(&number.to_be_bytes());
    }
    command
}

#[test]
fn estimate_covers_what_is_allocated() {
    let (value, name) = ("v".repeat(4_096), "n".repeat(500));
    let twenty = |word: &str| String::from_iter((0..20).map(|n| format!(" {n}{word}")));
    let (locks, metadata) = (twenty("-#"), twenty(":x"));
    let stories = [
        "acquire N lock-# as=r owner=worker by=ci".to_owned(),
        format!("acquire N {name}# as=r value={value}"),
        format!("acquire N {locks} as=r value={value}"),
        format!("acquire N lock-# as=r; update N # value={value}"),
        "acquire N lock-#:shared as=r".to_owned(),
        "acquire N lock-# as=r; release N #".to_owned(),
        "acquire N lock-# as=r hold=5000 by=ci; release N #".to_owned(),
        "acquire N taken as=r".to_owned(),
        "acquire N taken as=r wait=5000 at=1".to_owned(),
        format!("acquire N taken as=r wait=5000 value={value} at=1"),
        format!("acquire N taken {locks} as=r wait=5000 at=1"),
        format!(
            "acquire B {} as=r; acquire N {0} as=r wait=5000 needs=one",
            twenty("")
        ),
        "acquire B a# as=r#; acquire N a# as=r wait=5000 needs=one".to_owned(),
        "open N ttl=5000; acquire N lock-# as=r; release N #".to_owned(),
        "acquire B lock as=r#; release B #".to_owned(),
        "acquire B taken as=r#".to_owned(),
        format!("open N ttl=5000 {metadata}"),
        format!("open N ttl=5000; acquire N {locks} as=r; cancel N r"),
        "cancel N r".to_owned(),
        "start N job-# as=r once=v; finish N job-# # succeeded".to_owned(),
        format!("start B job as=r# once=v#; finish B job # failed {name}"),
        format!("start B job as=r# once=v# due=9; note B job # {name}; release B #"),
        format!("change {name}# free grant N {value} never"),
    ];
    let mut wrong = Vec::new();
    for story in &stories {
        // The first fencing token is taken, so the numbers begin with the second one.
        let start = table_after(&["acquire A taken as=r", "open B ttl=5000"]);
        let (mut table, mut restored) = (start, LockTable::new());
        let built = measure(|| {
            for number in 2..ITEMS {
                for line in story.split(';') {
                    apply(&mut table, &numbered(line, number));
                }
            }
        });
        let mut snapshot = Vec::new();
        table.freeze().write(&mut snapshot).unwrap();
        let read = measure(|| restored = LockTable::read(&mut snapshot.as_slice()).unwrap());
        assert_eq!(restored.memory_bytes(), table.memory_bytes());
        let allocated = built.bytes_current.max(read.bytes_current).unsigned_abs();
        let percent = 100 * table.memory_bytes() / allocated;
        println!("{percent}% of {allocated} bytes: {story:.60}");
        if !(100..=300).contains(&percent) {
            wrong.push(format!("{percent}%: {story:.60}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn only_new_things_and_longer_values_are_growth() {
    let table = table_after(&[
        "acquire A held as=granted value=12345678 by=ci",
        "acquire B held as=waits wait=5000",
        "acquire C held as=refused",
        "open D ttl=5000",
        "acquire D held as=refused",
        "change key free grant E v never",
    ]);
    for line in [
        "acquire N new as=r",
        "acquire N held as=r",
        "acquire N a b as=r needs=one",
        "acquire A new as=another",
        "start N new as=r",
        "open N ttl=5000",
        "update A 1 value=123456789",
        "cancel N r",
        "cancel A unknown",
        "change new free grant N v never",
    ] {
        assert!(table.growth(&parse(line)).is_some(), "{line}");
    }
    for line in [
        "acquire A held as=granted value=12345678",
        "acquire B held as=waits wait=5000",
        "acquire C held as=refused",
        "acquire D held as=refused",
        "open D ttl=5000",
        "update A 1 value=abcdefgh",
        "update A 1",
        "cancel A granted",
        "cancel B waits",
        "renew A",
        "release A 1",
        "revoke A",
        "force-release held 1 A",
        "change key 2@0 release",
        "change key 2@0 ttl 5000",
        "change key free grant N v never",
        "settings",
        "quota",
        "token-add admin 1 admin",
    ] {
        assert_eq!(table.growth(&parse(line)), None, "{line}");
    }
    let of_another = parse("acquire A new as=another by=ops");
    let principal = table.growth(&of_another).unwrap().principal;
    assert_eq!(principal.unwrap().as_str(), "ci");
}

#[test]
fn memory_is_free_again_when_all_has_ended() {
    let mut table = table_after(&[
        "acquire A a b as=r value=v delay=5000 hold=1000 by=ci",
        "acquire B a as=r value=v wait=1000 by=ops",
        "change key free grant C v 1000 by=ci",
    ]);
    assert_eq!(table.largest_memory_user().unwrap().0.as_str(), "ci");
    while let Some(now) = table.next_deadline() {
        let index = table.last_position().index + 1;
        table.apply(Entry { index, now }, &Operation::Tick.into());
    }
    assert_eq!(table.memory_bytes(), 0);
    assert_eq!(table.largest_memory_user(), None);
}
