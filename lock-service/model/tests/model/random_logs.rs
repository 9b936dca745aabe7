//! Applies random logs, and checks the results against the specification and the invariants of the state.
//!
//! Each test prints its seed. `PALISADE_SEED=N` runs the same log again. `PALISADE_CASES=N` sets the number of logs.

use std::collections::{BTreeMap, BTreeSet};

use lock_model::{
    Entry, EntryOutcome, Event, EventKind, LockTable, Principal, Span, SpanEnd, StoredCommand,
    Timestamp, WaitEnd,
};
use test_support::properties::{cases, seed};

use crate::checked::{Checked, encode, next_entry, through_a_snapshot};
use crate::reads::check_reads;
use crate::workload::Workload;

/// How many long logs a test applies. `PALISADE_CASES` overrides it.
const LOGS: u32 = 30;

/// A new log begins after this many entries, because the first settings of a log limit what can happen in it.
const STEPS_PER_LOG: u64 = 5_000;

/// The tests with short logs apply this many for each long log.
const SHORT_LOGS_PER_LOG: u64 = 10;

fn short_logs() -> u64 {
    u64::from(cases(LOGS)) * SHORT_LOGS_PER_LOG
}

/// Counts how often each response and event occurred, because a log in which nothing happens proves nothing.
#[derive(Default)]
struct Coverage(BTreeMap<String, u64>);

impl Coverage {
    /// Counts `what` under the names of its variants, which are at the start of its `Debug` output.
    fn count(&mut self, what: &impl std::fmt::Debug) {
        let is_name = |c: &char| c.is_alphanumeric() || *c == '(';
        let name: String = format!("{what:?}").chars().take_while(is_name).collect();
        *self.0.entry(name).or_default() += 1;
    }

    fn check(&self) {
        let refusals = REFUSALS
            .split_whitespace()
            .map(|name| format!("Refused({name}"));
        let missing: Vec<String> = ALL
            .split_whitespace()
            .map(String::from)
            .chain(refusals)
            .filter(|it| !self.0.contains_key(it))
            .collect();
        let seen = &self.0;
        assert!(missing.is_empty(), "{missing:?} never happened: {seen:#?}");
    }
}

/// All responses and events that a random log can cause, as [`Coverage::count`] names them.
const ALL: &str = "
    Bootstrapped Ticked LeaseOpened Granted(Granted Queued(Queued Renewed( Released( Cancelled(Waiting
    Cancelled(Granted Cancelled(Decided Cancelled(Unknown Revoked Ended SettingsChanged ModelVersionRaised
    Restored RestoreHoldEnded DelayEnded QuotaChanged LocksChanged TokensChanged DeliveriesNoted Queued WaitEnded Expired Forced
    Updated TokenLeadSet TokensRaised Finished Forgotten DateSet Noted Retired ForgottenAll TimeZoneSet RestoreDateSet";

const REFUSALS: &str = "
    NotBootstrapped InvalidSettings(SettingsError TooLong LockCount TokenCount TtlOutOfBounds TtlDiffers
    LeaseExists RequestMismatch LimitReached LockHeld AlreadyHeld AlreadyWaiting GrantEnded WaitTimedOut
    Cancelled LeaseEnded LeaseNotFound TokenStale LockNamedTwice PermitsOutOfBounds LockDelayTooLong
    ModeMismatch RestoreHold TokenFloorTooHigh ModelVersionGoesBack NeedsModelVersion MinimumHoldTooLong
    MinimumHoldNotExclusive LockDiffers SecretNeeded Outdated Tokens(LastAdministrator
    JobNeedsOneLock RunOver(RunOver HoldNotRecorded ResultDiffers HistoryInUse NotRepeated LeaseNeverExpires";

/// Runs a random log, and then moves the clock until everything has ended. Ends what never expires.
fn run(
    mut workload: Workload,
    steps: u64,
    mut see: impl FnMut(&Checked, Entry, &StoredCommand, &EntryOutcome),
) {
    let mut checked = Checked::default();
    let mut apply = |checked: &mut Checked, entry: Entry, command: &StoredCommand| {
        let outcome = checked.apply(entry, command);
        see(checked, entry, command, &outcome);
    };
    for _ in 0..steps {
        let (entry, command) = workload.next(&checked.table);
        apply(&mut checked, entry, &command);
    }
    // Ending a lease can grant its locks to waiters. Each request is granted at most once, so the loop ends.
    for _ in 0..10_000 {
        let table = &checked.table;
        let endless = table.leases(None).next().map(|lease| lease.lease);
        let blocked = table.locks_blocked_forever().next().cloned();
        let (now, command) = match (table.next_deadline(), endless, blocked) {
            (Some(now), ..) => (now.max(table.clock()), StoredCommand::Tick),
            (None, Some(lease), _) => (
                table.clock(),
                StoredCommand::RevokeById { lease, now: true },
            ),
            (None, None, Some(lock)) => (table.clock(), StoredCommand::EndDelay { lock }),
            (None, None, None) => break,
        };
        let entry = next_entry(table, now.0);
        apply(&mut checked, entry, &command);
    }
    let left = checked.table.counts();
    let left = [left.leases, left.locks, left.waits, left.tombstones];
    assert_eq!(left, [0; 4], "something never ends");
}

#[test]
fn apply_answers_random_logs_as_specified() {
    let (seed, mut coverage) = (seed(), Coverage::default());
    let (mut delays, mut postponed) = (0, 0);
    for log in 0..u64::from(cases(LOGS)) {
        // A second state, which is restored from its own snapshot now and then.
        let mut restored = LockTable::new();
        let mut tokens_before = restored.access_tokens().clone();
        let new = match log % 5 {
            1 => Workload::with_long_entries,
            2 => Workload::with_pools,
            3 => Workload::with_absent_clients,
            4 => Workload::with_jobs,
            _ => Workload::new,
        };
        run(
            new(seed.wrapping_add(log)),
            STEPS_PER_LOG,
            |checked, entry, command, outcome| {
                coverage.count(&outcome.response);
                outcome
                    .events
                    .iter()
                    .for_each(|event| coverage.count(&event.kind));
                // Without an expiry, a new lock delay is a postponed grant.
                let before =
                    std::mem::replace(&mut delays, checked.table.counts().delays.lock_delay);
                let is_expiry = |event: &Event| matches!(event.kind, EventKind::Expired { .. });
                postponed += u64::from(delays > before && !outcome.events.iter().any(is_expiry));
                if entry.index % 16 == 0 {
                    check_reads(checked).unwrap();
                }
                let tokens = checked.table.access_tokens();
                let all: BTreeSet<&Principal> = tokens
                    .iter()
                    .chain(tokens_before.iter())
                    .map(|(name, _)| name)
                    .collect();
                let differs = |name: &&Principal| tokens.get(name) != tokens_before.get(name);
                let different = all.into_iter().filter(differs);
                assert!(tokens.changed_since(&tokens_before).eq(different));
                tokens_before = tokens.clone();

                let is_restored = entry.index % 97 == 0;
                if is_restored {
                    restored = through_a_snapshot(&restored);
                }
                let again = restored.apply(entry, &command.clone().into());
                assert_eq!(again, *outcome, "a restored state answers differently");
                if is_restored {
                    assert_eq!(encode(&restored), encode(&checked.table));
                }
            },
        );
    }
    coverage.check();
    println!("{postponed} commands have postponed grants");
    assert!(postponed > 0);
}

#[test]
fn reported_spans_are_those_that_the_events_begin_and_end() {
    let (seed, mut ends) = (seed(), BTreeSet::new());
    for log in 0..short_logs() / 5 {
        let new = [Workload::new, Workload::with_pools, Workload::with_jobs][log as usize % 3];
        let mut table = LockTable::new();
        // By lock, lease and whether it is a hold: the owner and the start.
        let mut open = BTreeMap::new();
        run(new(seed.wrapping_add(log)), 500, |_, entry, command, _| {
            let mut ended = Vec::new();
            let outcome = table.apply_and_report(entry, &command.clone().into(), &mut ended);
            let mut expected = Vec::new();
            for Event { position, kind } in &outcome.events {
                let key = |is_hold| (kind.lock().clone(), kind.lease(), is_hold);
                let mut end = |is_hold| {
                    let began = open.remove(&key(is_hold));
                    expected.extend(began.map(|began| (*position, key(is_hold), began)));
                };
                match kind {
                    EventKind::Queued { owner, .. } => {
                        open.insert(key(false), (owner.clone(), table.clock()));
                    }
                    EventKind::Granted { owner, .. } => {
                        end(false);
                        open.insert(key(true), (owner.clone(), table.clock()));
                    }
                    EventKind::WaitEnded {
                        reason: WaitEnd::GotOtherLock,
                        ..
                    } => {
                        // The wait is reported with the lock that it got, just before.
                        let began = open.remove(&key(false)).unwrap();
                        let grant = outcome
                            .events
                            .iter()
                            .rfind(|it| it.position < *position)
                            .unwrap();
                        let key = (grant.kind.lock().clone(), kind.lease(), false);
                        expected.push((grant.position, key, began));
                    }
                    EventKind::WaitEnded { .. } => end(false),
                    EventKind::Updated { .. } => {}
                    _ => end(true),
                }
            }
            let describe =
                |it: Span| ((it.lock, it.lease, it.hold.is_some()), (it.owner, it.began));
            ends.extend(ended.iter().map(|it| format!("{:?}", it.end)));
            let reported = ended
                .into_iter()
                .filter(|it| it.end != SpanEnd::Refused)
                .map(|it| {
                    let (key, began) = describe(it.span);
                    (it.position, key, began)
                });
            assert_eq!(Vec::from_iter(reported), expected, "{command:?}");
            assert_eq!(
                BTreeMap::from_iter(table.open_spans("").map(describe)),
                open
            );
        });
    }
    assert!(ends.len() >= 7, "{ends:?}");
}

#[test]
fn apply_grants_a_repeated_request_once() {
    let seed = seed();
    for log in 0..short_logs() {
        let mut workload = Workload::new(seed.wrapping_add(log));
        workload.has_long_memory = true;
        let mut granted = BTreeSet::new();
        run(workload, 100, |_, _, _, outcome| {
            for event in &outcome.events {
                if let EventKind::Granted {
                    lock,
                    lease,
                    request,
                    ..
                } = &event.kind
                {
                    let is_new = granted.insert((lock.clone(), *lease, *request));
                    assert!(is_new, "granted again: {event:?}");
                }
            }
        });
    }
}

#[test]
fn read_accepts_only_valid_states() {
    let seed = seed();
    for log in 0..short_logs() {
        let mut workload = Workload::new(seed.wrapping_add(log));
        let mut table = LockTable::new();
        for _ in 0..60 {
            let (entry, command) = workload.next(&table);
            table.apply(entry, &command.into());
        }
        let bytes = encode(&table);
        let cut = workload.below(bytes.len());
        let is_read = LockTable::read(&mut &bytes[..cut]).is_ok();
        assert!(!is_read, "log {log}: cut at {cut}");
        let mut damaged = bytes;
        for _ in 0..=workload.below(3) {
            let at = workload.below(damaged.len());
            damaged[at] = workload.below(256).try_into().unwrap();
        }
        if let Ok(mut table) = LockTable::read(&mut damaged.as_slice()) {
            table.check().unwrap();
            let index = table.last_position().index.saturating_add(1);
            let now = Timestamp(u64::MAX);
            table.apply(Entry { index, now }, &StoredCommand::Tick.into());
        }
    }
}
