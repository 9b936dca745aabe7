//! Tests the record on a real file, with entries whose dates the tests choose.

use std::path::Path;

use lock_api::{Span as SpanBody, TopBy, TopSort};
use lock_model::{
    EndedSpan, FencingToken, LeaseId, LockName, Mode, Owner, Position, Span, SpanEnd, SpanOfHold,
    Timestamp,
};
use tempfile::TempDir;

use super::*;
use crate::replica::span_inbox::{AppliedEntry, Batch};
use crate::service::tests::PATIENCE;

/// The date at which the cluster clock was 0.
const START_MS: u64 = 1_700_002_800_000;
const HOUR_MS: u64 = 3_600_000;

/// A node that applies entries, and writes its record.
struct Recorder {
    settings: Settings,
    writer: Writer,
    batch: Batch,
    position: Position,
    clock: u64,
    /// How long the cluster clock has stopped.
    stopped_ms: u64,
    reserved_bytes: u64,
}

impl Recorder {
    fn start(limit_bytes: u64) -> (Self, TempDir) {
        let folder = tempfile::tempdir().unwrap();
        (Self::open(folder.path(), "cluster", limit_bytes), folder)
    }

    fn open(data_directory: &Path, cluster_id: &str, limit_bytes: u64) -> Self {
        let settings = Settings {
            directory: data_directory.join("record"),
            limit_bytes,
            node_name: "n1".to_owned(),
            cluster_id: cluster_id.to_owned(),
        };
        Self {
            writer: Writer::new(settings.clone()),
            settings,
            batch: Batch::default(),
            position: Position::default(),
            clock: 0,
            stopped_ms: 0,
            reserved_bytes: 0,
        }
    }

    fn restart(&mut self) {
        self.writer = Writer::new(self.settings.clone());
    }

    fn now_ms(&self) -> u64 {
        START_MS + self.clock + self.stopped_ms
    }

    /// Applies an entry `ms` after the last.
    fn tick(&mut self, ms: u64) -> &mut AppliedEntry {
        let before = self.position;
        self.clock += ms;
        self.position.index += 1;
        let entry = AppliedEntry {
            before,
            after: self.position,
            clock: Timestamp(self.clock),
            last_token: token_at(self.position),
            applied_unix_ms: self.now_ms(),
            is_replayed: false,
            leaders_unix_ms: None,
        };
        self.batch.entries.push_mut(entry)
    }

    /// Applies an entry `ms` after the last, which ends a hold that began with the last.
    fn hold(&mut self, lock: &str, owner: &str, ms: u64, end: SpanEnd) -> &mut AppliedEntry {
        let (began, queued_position) = (Timestamp(self.clock), self.position);
        self.tick(ms);
        self.batch.spans.push(EndedSpan {
            span: Span {
                lock: LockName::new(lock).unwrap(),
                mode: Mode::Exclusive,
                lease: LeaseId([7; 16]),
                owner: Owner::new(owner).unwrap(),
                principal: Some(Principal::new("billing").unwrap()),
                queued_position,
                began,
                hold: Some(SpanOfHold {
                    token: token_at(queued_position),
                    renewal: Some((15_000, began)),
                }),
            },
            end,
            ended: Timestamp(self.clock),
            position: self.position,
        });
        self.batch.entries.last_mut().unwrap()
    }

    fn release(&mut self, lock: &str) -> &mut AppliedEntry {
        self.hold(lock, "host", 10, SpanEnd::Released)
    }

    fn write(&mut self) {
        let present = Present {
            position: self.position,
            unix_ms: self.now_ms(),
            has_caught_up: true,
            is_stopping: false,
        };
        let batch = std::mem::take(&mut self.batch);
        self.writer.write(batch, &[], present, self.reserved_bytes);
    }

    fn search<S: Search>(&mut self, search: &S) -> S::Found {
        let (table, now_ms, deadline) =
            (&LockTable::new(), self.now_ms(), Instant::now() + PATIENCE);
        let found = self.writer.read(|store, journal| {
            let calendar = &journal.calendar;
            search.run(&Source {
                store,
                calendar,
                table,
                now_ms,
                deadline,
            })
        });
        found.unwrap().unwrap().unwrap()
    }

    /// Reads all pages, and returns the spans oldest first.
    fn spans(&mut self, selection: Selection) -> Vec<SpanBody> {
        let mut search = SpanSearch {
            selection,
            only_failed: false,
            cursor: None,
            page_size: 700,
        };
        let mut all = Vec::new();
        loop {
            let page = self.search(&search);
            all.extend(page.spans);
            search.cursor = page.next_cursor;
            if search.cursor.is_none() {
                all.reverse();
                return all;
            }
        }
    }

    /// The name of each span's lock, with its start and end in milliseconds after [`START_MS`].
    fn times(&mut self) -> Vec<String> {
        let spans = self.spans(with_prefix("")).into_iter();
        let describe = |it: SpanBody| {
            let (began, ended) = (
                it.began_unix_ms - START_MS,
                it.ended_unix_ms.unwrap() - START_MS,
            );
            format!("{} {began} {ended}", it.lock)
        };
        spans.map(describe).collect()
    }

    fn gaps(&self) -> Vec<(GapReason, u64, u64)> {
        let gaps = self.writer.notes(self.now_ms()).gaps_since(START_MS + 1);
        let relative = |it: Gap| {
            (
                it.reason,
                it.began_unix_ms - START_MS,
                it.ended_unix_ms - START_MS,
            )
        };
        gaps.into_iter().map(relative).collect()
    }
}

/// Each entry grants a lock.
fn token_at(position: Position) -> FencingToken {
    FencingToken((1 << 50) + position.index)
}

fn with_prefix(prefix: &str) -> Selection {
    let locks = Locks::WithPrefixes(vec![prefix.to_owned()]);
    Selection::new(locks, String::new(), 0, u64::MAX)
}

fn started(limit_bytes: u64) -> (Recorder, TempDir) {
    let (mut node, folder) = Recorder::start(limit_bytes);
    node.tick(0);
    node.write();
    (node, folder)
}

#[test]
fn pages_have_each_selected_span_once_and_in_order() {
    let (mut node, _folder) = started(u64::MAX);
    let mut written = Vec::new();
    // Small blocks are merged by their number and by their rows, and one block is full at once.
    for rows in [1; 70].into_iter().chain([900; 5]).chain([5_000, 3]) {
        for _ in 0..rows {
            let number = written.len();
            let lock = ["a", "a/1", "b", &format!("rare/{number}")][number % 4].to_owned();
            let end = [SpanEnd::Released, SpanEnd::Expired][usize::from(number % 7 == 0)];
            node.hold(&lock, ["", "web-1", "web-2"][number % 3], 10, end);
            written.push((lock, number % 3, node.now_ms(), node.position));
        }
        node.write();
    }
    let (since, until) = (START_MS + 505, START_MS + 60_005);
    let select = |locks, owner: &str| Selection::new(locks, owner.to_owned(), since, until);
    let prefixes =
        |all: &[&str]| Locks::WithPrefixes(all.iter().map(|it| (*it).to_owned()).collect());
    let mut check = |selection, is_selected: fn(&str, usize) -> bool| {
        let found = node
            .spans(selection)
            .into_iter()
            .map(|it| it.position.unwrap());
        let expected = written.iter().filter(|(lock, owner, ended, _)| {
            is_selected(lock, *owner) && (since..=until + 10).contains(ended)
        });
        assert_eq!(
            Vec::from_iter(found),
            Vec::from_iter(expected.map(|it| it.3))
        );
    };
    check(select(prefixes(&[""]), ""), |_, _| true);
    check(
        select(Locks::One(LockName::new("a").unwrap()), ""),
        |lock, _| lock == "a",
    );
    check(
        select(prefixes(&["b", "a/", "a"]), "web-"),
        |lock, owner| owner > 0 && lock < "c",
    );
    check(select(prefixes(&["rare/43"]), "web-2"), |lock, owner| {
        owner == 2 && lock.starts_with("rare/43")
    });
    check(select(prefixes(&[]), ""), |_, _| false);
}

#[test]
fn busy_lock_evicts_neither_the_loss_nor_the_hold_of_a_quiet_one() {
    const LIMIT: u64 = 1 << 20;
    for end in [SpanEnd::Released, SpanEnd::Expired] {
        let (mut node, folder) = started(LIMIT);
        node.hold("quiet", "host", 10, SpanEnd::Expired);
        node.release("quiet");
        for _ in 0..12 {
            for _ in 0..5_000 {
                node.hold("busy", "host", 1, end);
            }
            node.write();
        }
        assert_eq!(node.spans(with_prefix("quiet")).len(), 2);
        let busy = node.spans(with_prefix("busy"));
        assert!((10_000..30_000).contains(&busy.len()), "{}", busy.len());
        let [(GapReason::EvictedBusy, 1, until)] = node.gaps()[..] else {
            panic!("{:?}", node.gaps());
        };
        let after_gap = busy
            .iter()
            .filter(|it| it.ended_unix_ms > Some(START_MS + until));
        assert_eq!(after_gap.count() as u64, node.clock - until);
        drop(node);
        let file = folder.path().join("record/spans.sqlite");
        assert!(file.metadata().unwrap().len() <= LIMIT);
    }
}

#[test]
fn flood_of_names_evicts_no_loss() {
    let (mut node, _folder) = started(1 << 20);
    node.hold("quiet", "host", 10, SpanEnd::Expired);
    for number in 0..50_000 {
        node.release(&format!("order/{number}"));
        if number % 5_000 == 0 {
            node.write();
        }
    }
    assert_eq!(node.spans(with_prefix("quiet")).len(), 1);
    assert_eq!(node.gaps()[0].0, GapReason::EvictedQuiet);
}

#[test]
fn hold_across_an_outage_has_its_true_dates() {
    let (mut node, _folder) = started(u64::MAX);
    node.release("before");
    node.write();
    node.stopped_ms = HOUR_MS;
    node.release("across");
    node.release("after");
    node.write();
    assert_eq!(
        node.times(),
        ["before 0 10", "across 10 3600020", "after 3600020 3600030"]
    );
    assert_eq!(node.gaps(), []);
}

#[test]
fn grant_right_after_a_stop_of_the_clock_is_dated_after_it() {
    for has_waited in [false, true] {
        let (mut node, _folder) = started(u64::MAX);
        node.stopped_ms = HOUR_MS;
        node.hold("old", "host", 0, SpanEnd::Released);
        node.release("new");
        if has_waited {
            node.batch.spans[1].span.queued_position = Position::default();
        }
        node.write();
        assert_eq!(node.times(), ["old 0 3600000", "new 3600000 3600010"]);
    }
}

#[test]
fn deleted_record_begins_again() {
    let (mut node, folder) = started(u64::MAX);
    std::fs::remove_dir_all(folder.path().join("record")).unwrap();
    for lock in ["dropped", "new"] {
        node.release(lock);
        node.write();
    }
    assert_eq!(node.times(), ["new 10 20"]);
}

#[test]
fn entries_that_a_paused_node_applies_late_have_their_true_dates() {
    let (mut node, _folder) = started(u64::MAX);
    node.release("late").applied_unix_ms += 18_000;
    node.tick(18_000);
    node.write();
    assert_eq!(node.times(), ["late 0 10"]);
}

#[test]
fn holds_do_not_overlap_if_a_batch_ends_within_a_backlog() {
    let (mut node, _folder) = started(u64::MAX);
    node.release("late").applied_unix_ms += 500;
    node.write();
    node.release("next");
    node.hold("long", "host", 1_000, SpanEnd::Released);
    node.write();
    assert_eq!(
        node.times(),
        ["late 0 510", "next 510 510", "long 510 1020"]
    );
}

#[test]
fn replay_after_a_crash_adds_only_what_was_not_written() {
    let (mut node, _folder) = started(u64::MAX);
    let (position, clock) = (node.position, node.clock);
    node.release("written");
    node.write();
    node.restart();
    (node.position, node.clock, node.stopped_ms) = (position, clock, HOUR_MS);
    node.release("written").is_replayed = true;
    node.release("unwritten").is_replayed = true;
    let election = node.tick(0);
    (election.is_replayed, election.leaders_unix_ms) = (true, Some(election.applied_unix_ms));
    node.release("new").is_replayed = true;
    node.write();
    assert_eq!(
        node.times(),
        ["written 0 10", "unwritten 10 20", "new 3600020 3600030"]
    );
    assert_eq!(node.gaps(), []);
    let stalls = node.writer.notes(0).stalls;
    let down = stalls
        .iter()
        .map(|it| (&it.kind, it.ended_unix_ms - it.began_unix_ms));
    assert_eq!(Vec::from_iter(down), [(&StallKind::Down, HOUR_MS + 20)]);
}

#[test]
fn snapshot_leaves_a_gap_until_the_next_entry_with_a_date() {
    let (mut node, _folder) = started(u64::MAX);
    node.release("before");
    node.write();
    // The node is cut off, and goes on writing.
    node.clock = 50_000;
    node.write();
    node.position.index = 500;
    node.release("without a date").is_replayed = true;
    node.release("after");
    node.write();
    assert_eq!(node.times(), ["before 0 10", "after 50010 50020"]);
    assert_eq!(node.gaps(), [(GapReason::Snapshot, 10, 50_020)]);
}

#[test]
fn record_gives_way_on_a_full_disk() {
    let (mut node, _folder) = started(u64::MAX);
    node.release("old");
    node.write();
    node.reserved_bytes = u64::MAX;
    for _ in 0..2 {
        node.release("dropped");
        node.write();
    }
    node.reserved_bytes = 0;
    node.release("new");
    node.write();
    assert_eq!(node.times(), ["new 30 40"]);
    assert_eq!(
        node.gaps(),
        [(GapReason::EvictedQuiet, 1, 10), (GapReason::Disk, 10, 30)]
    );
}

#[test]
fn file_that_cannot_be_opened_leaves_a_gap() {
    let (mut node, folder) = started(u64::MAX);
    node.release("before");
    node.write();
    node.restart();
    let (file, aside) = (
        folder.path().join("record/spans.sqlite"),
        folder.path().join("aside"),
    );
    std::fs::rename(&file, &aside).unwrap();
    std::fs::create_dir(&file).unwrap();
    node.release("dropped");
    node.write();
    assert_eq!(node.gaps(), [(GapReason::Disk, 1, 20)]);
    std::fs::remove_dir(&file).unwrap();
    std::fs::rename(&aside, &file).unwrap();
    node.release("after");
    node.write();
    assert_eq!(node.times(), ["before 0 10", "after 20 30"]);
    assert_eq!(node.gaps(), [(GapReason::Disk, 10, 30)]);
}

#[test]
fn corrupt_file_begins_again_but_one_of_a_later_format_is_kept() {
    let (mut node, folder) = started(u64::MAX);
    let file = folder.path().join("record/spans.sqlite");
    node.restart();
    let later = rusqlite::Connection::open(&file).unwrap();
    later.pragma_update(None, "user_version", 2).unwrap();
    drop(later);
    node.write();
    assert!(file.exists() && node.writer.read(|_, _| Ok(())).is_none());

    std::fs::write(&file, [0xff; 8_192]).unwrap();
    for lock in ["dropped", "new"] {
        node.release(lock);
        node.write();
    }
    assert_eq!(node.times(), ["new 10 20"]);
    assert_eq!(node.gaps(), [(GapReason::NotBegun, 1, 20)]);
}

#[test]
fn top_is_exact_for_few_names_and_finds_the_hottest_of_many() {
    let (mut node, _folder) = started(u64::MAX);
    let top = |by, sort| TopSearch {
        selection: with_prefix(""),
        by,
        sort,
        page_size: 1,
    };
    node.hold("long", "slow", 5_000, SpanEnd::Expired);
    for number in 0..120_000 {
        node.hold(&format!("order/{number}"), "fast", 0, SpanEnd::Released);
        if number % 1_000 == 0 {
            node.release("hot");
        }
        if number % 10_000 == 0 {
            node.write();
        }
    }
    node.write();
    let by_lock = node.search(&top(TopBy::Lock, TopSort::Grants));
    assert_eq!(
        (&*by_lock.rows[0].name, by_lock.rows[0].grants),
        ("hot", 120)
    );
    assert!(by_lock.is_approximate);
    let by_owner = node.search(&top(TopBy::Owner, TopSort::Hold));
    let row = &by_owner.rows[0];
    assert_eq!(
        (&*row.name, row.hold_total_ms, row.losses),
        ("slow", 5_000, 1)
    );
    assert!(!by_owner.is_approximate);
}

/// Replaces the record of a stopped node by the last day at 100 grants a second, to measure its size and its searches.
#[test]
#[ignore = "a tool: see docs/performance.md"]
fn write_a_day() {
    let variable = |name| std::env::var(name).expect(name);
    let locks: u64 = variable("LOCKS").parse().unwrap();
    let data = variable("DATA");
    let old = store::Store::open(&Path::new(&data).join("record/spans.sqlite")).unwrap();
    let cluster_id = old.journal().unwrap().unwrap().progress.cluster_id;
    drop(old);
    std::fs::remove_dir_all(Path::new(&data).join("record")).unwrap();
    let mut node = Recorder::open(Path::new(&data), &cluster_id, 1 << 30);
    node.stopped_ms = unix_ms() - 24 * HOUR_MS - START_MS;
    for number in 0..8_640_000 {
        let (lock, owner) = (
            format!("tenant/{}", number % locks),
            format!("worker-{}", number % 53),
        );
        node.hold(&lock, &owner, 10, SpanEnd::Released);
        if number % 4_096 == 4_095 {
            node.write();
        }
    }
    assert!(node.gaps().iter().all(|gap| gap.0 == GapReason::NotBegun));
}
