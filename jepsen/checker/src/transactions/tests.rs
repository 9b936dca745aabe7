use proptest::prelude::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::format::{Format, edn_value};
use crate::{Event, EventKind, FailMeaning, Process, Value};

const CLIENTS: usize = 5;
const LISTS: i64 = 4;

fn step(function: &str, list: i64, value: Value) -> Value {
    Value::list([Value::keyword(function), Value::Integer(list), value])
}

fn event(client: usize, kind: EventKind, steps: Value) -> Event {
    Event::new(Process::Client(client as u64), kind, FUNCTION, steps)
}

/// A database in memory with a given isolation, used by clients that take turns at random.
struct Database {
    isolation: Isolation,
    rng: StdRng,
    /// The committed elements. With `ReadUncommitted`, also the uncommitted elements.
    lists: Vec<Vec<i64>>,
    /// With `ReadUncommitted`: for each list, the process that has appended to it and has not committed yet.
    locks: Vec<Option<usize>>,
    next_element: i64,
    clients: Vec<Option<Running>>,
    next_process: usize,
    events: Vec<Event>,
}

struct Running {
    process: usize,
    snapshot: Vec<Vec<i64>>,
    /// For each step: the list, and the element to append, or `None` for a read.
    steps: Vec<(i64, Option<i64>)>,
    answers: Vec<Value>,
    appended: Vec<(usize, i64)>,
}

impl Database {
    fn run(isolation: Isolation, seed: u64, turns: usize) -> History {
        let mut database = Database {
            isolation,
            rng: StdRng::seed_from_u64(seed),
            lists: vec![Vec::new(); LISTS as usize],
            locks: vec![None; LISTS as usize],
            next_element: 0,
            clients: (0..CLIENTS).map(|_| None).collect(),
            next_process: 0,
            events: Vec::new(),
        };
        for _ in 0..turns {
            let client = database.rng.random_range(0..CLIENTS);
            match database.clients[client].take() {
                None => database.clients[client] = Some(database.begin()),
                Some(running) => database.clients[client] = database.proceed(running),
            }
        }
        History::new(database.events, FailMeaning::DidNotHappen).unwrap()
    }

    fn begin(&mut self) -> Running {
        let mut steps = Vec::new();
        for _ in 0..self.rng.random_range(1..5) {
            let list = self.rng.random_range(0..LISTS);
            self.next_element += 1;
            let element = self.rng.random_bool(0.5).then_some(self.next_element);
            steps.push((list, element));
        }
        let asked = steps.iter().map(|(list, element)| match element {
            Some(element) => step("append", *list, Value::Integer(*element)),
            None => step("r", *list, Value::Nil),
        });
        self.next_process += 1;
        let process = self.next_process;
        let asked = event(process, EventKind::Invoke, Value::list(asked));
        self.events.push(asked);
        Running {
            process,
            snapshot: self.lists.clone(),
            steps,
            answers: Vec::new(),
            appended: Vec::new(),
        }
    }

    /// Runs the next step of a transaction, or commits it after its last step.
    fn proceed(&mut self, mut running: Running) -> Option<Running> {
        if self.isolation >= Isolation::Serializable {
            // Run all steps and the commit at once.
            while running.answers.len() < running.steps.len() {
                self.step(&mut running);
            }
            return self.commit(running);
        }
        if running.answers.len() == running.steps.len() {
            return self.commit(running);
        }
        let (list, element) = running.steps[running.answers.len()];
        let lock = self.locks[list as usize].filter(|owner| *owner != running.process);
        if element.is_some() && lock.is_some() {
            return self.end(running, EventKind::Fail);
        }
        self.step(&mut running);
        Some(running)
    }

    fn step(&mut self, running: &mut Running) {
        let (list, element) = running.steps[running.answers.len()];
        let at = list as usize;
        if let Some(element) = element {
            running.appended.push((at, element));
            if self.isolation == Isolation::ReadUncommitted {
                self.lists[at].push(element);
                self.locks[at] = Some(running.process);
            }
            let answer = step("append", list, Value::Integer(element));
            return running.answers.push(answer);
        }
        let mut content = match self.isolation {
            Isolation::SnapshotIsolation => running.snapshot[at].clone(),
            _ => self.lists[at].clone(),
        };
        if self.isolation != Isolation::ReadUncommitted {
            let own = running.appended.iter().filter(|(list, _)| *list == at);
            content.extend(own.map(|(_, element)| element));
        }
        let content = content.into_iter().map(Value::Integer);
        running.answers.push(step("r", list, Value::list(content)));
    }

    fn commit(&mut self, running: Running) -> Option<Running> {
        let is_overtaken = |(list, _): &(usize, i64)| self.lists[*list] != running.snapshot[*list];
        let conflicts = self.isolation == Isolation::SnapshotIsolation
            && running.appended.iter().any(is_overtaken);
        let commits = !conflicts && self.rng.random_bool(0.95);
        if commits && self.isolation != Isolation::ReadUncommitted {
            for (list, element) in &running.appended {
                self.lists[*list].push(*element);
            }
        }
        match (self.rng.random_bool(0.1), commits) {
            (true, true) => self.end_committed(running, EventKind::Info),
            (true, false) => self.end(running, EventKind::Info),
            (false, true) => self.end_committed(running, EventKind::Ok),
            (false, false) => self.end(running, EventKind::Fail),
        }
    }

    /// Ends a transaction, and rolls back its appends.
    fn end(&mut self, running: Running, kind: EventKind) -> Option<Running> {
        for (list, element) in &running.appended {
            self.lists[*list].retain(|other| other != element);
        }
        self.end_committed(running, kind)
    }

    fn end_committed(&mut self, running: Running, kind: EventKind) -> Option<Running> {
        for lock in &mut self.locks {
            *lock = lock.filter(|owner| *owner != running.process);
        }
        let event = event(running.process, kind, Value::list(running.answers));
        self.events.push(event);
        None
    }
}

proptest! {
    #![proptest_config(test_support::properties::config(300))]

    #[test]
    fn check_transactions_accepts_what_the_isolation_allows(seed: u64, turns in 1..600_usize) {
        for isolation in Isolation::VARIANTS {
            let report = check_transactions(&Database::run(*isolation, seed, turns)).unwrap();
            let forbidden: Vec<_> = report.forbidden_by(*isolation).collect();
            prop_assert_eq!(&report.reached_limit, &None);
            prop_assert!(forbidden.is_empty(), "{isolation:?}: {forbidden:#?}");
        }
    }

    #[test]
    fn check_transactions_finds_planted_anomalies(seed: u64, which in 1..PLANTED.lines().count()) {
        let (kind, planted) = PLANTED.lines().nth(which).unwrap().split_once(" | ").unwrap();
        let serial = Database::run(Isolation::StrictSerializable, seed, 200);
        let at = StdRng::seed_from_u64(seed).random_range(0..=serial.events().len());
        let mut events = serial.events().to_vec();
        events.splice(at..at, script(planted));
        let report = check_transactions(&History::new(events, FailMeaning::DidNotHappen).unwrap()).unwrap();
        let kinds: Vec<_> = report.anomalies.iter().map(|anomaly| anomaly.kind).collect();
        prop_assert_eq!(format!("{kinds:?}"), format!("[{}]", kind.trim()), "{:#?}", report);
    }
}

#[test]
fn isolations_allow_what_only_stronger_ones_forbid() {
    for (isolation, expected) in [
        (Isolation::ReadUncommitted, AnomalyKind::IntermediateRead),
        (
            Isolation::ReadUncommitted,
            AnomalyKind::CircularInformationFlow,
        ),
        (Isolation::ReadCommitted, AnomalyKind::ReadSkew),
        (Isolation::SnapshotIsolation, AnomalyKind::WriteSkew),
    ] {
        let shows = |seed| {
            let report = check_transactions(&Database::run(isolation, seed, 400)).unwrap();
            report
                .anomalies
                .iter()
                .any(|anomaly| anomaly.kind == expected)
        };
        assert!((0..100).any(shows), "{isolation:?} never shows {expected}");
    }
}

/// Each row has an anomaly, and transactions that show it: `CLIENT OUTCOME STEPS`. The transactions run concurrently,
/// but those after `then` begin when the earlier ones have ended. The three read skews are: a read of half a
/// transaction, a lost update, and a non-repeatable read.
const PLANTED: &str = "
    Corrupted               | a ok [[:append 91 1]] / b ok [[:r 91 [1 1]]]
    Corrupted               | a ok [[:r 91 [7]]]
    Corrupted               | a ok [[:append 91 1] [:r 91 []]]
    LostAppend              | a ok [[:append 91 1]] / then / b ok [[:append 91 2]] / c ok [[:r 91 [2]]]
    DirtyWrite              | a ok [[:append 91 1] [:append 92 1]] / b ok [[:append 91 2] [:append 92 2]] / then / c ok [[:r 91 [1 2]] [:r 92 [2 1]]]
    AbortedRead             | a fail [[:append 91 1]] / b ok [[:r 91 [1]]]
    IntermediateRead        | a ok [[:append 91 1] [:append 91 2]] / b ok [[:r 91 [1]]]
    FutureRead              | a ok [[:r 91 [1]] [:append 91 1]]
    LostUpdate              | a ok [[:r 91 []] [:append 91 1]] / b ok [[:r 91 []] [:append 91 2]]
    LostUpdate              | a ok [[:r 91 []] [:append 92 1] [:append 93 1]] / b ok [[:r 92 []] [:append 91 1] [:append 93 2]]
    IncompatibleOrder       | a info [[:append 91 1]] / b ok [[:append 91 2]] / c ok [[:r 91 [1 2]]] / d ok [[:r 91 [2]]]
    DivergentList           | a ok [[:append 91 1]] / b ok [[:append 91 2]] / c ok [[:r 91 [1 2]]] / d ok [[:r 91 [2]]]
    CircularInformationFlow | a ok [[:append 91 1] [:r 92 [2]]] / b ok [[:append 92 2] [:r 91 [1]]]
    ReadSkew                | a ok [[:append 91 1] [:append 92 1]] / b ok [[:r 91 [1]] [:r 92 []]]
    ReadSkew                | a ok [[:r 91 []] [:append 91 1]] / b ok [[:r 91 []] [:append 91 2]] / then / c ok [[:r 91 [1 2]]]
    ReadSkew                | a ok [[:append 91 1]] / b ok [[:r 91 []] [:r 91 [1]]]
    LongFork                | a ok [[:append 91 1]] / b ok [[:append 92 1]] / c ok [[:r 91 [1]] [:r 92 []]] / d ok [[:r 91 []] [:r 92 [1]]]
    WriteSkew               | a ok [[:r 91 []] [:append 92 1]] / b ok [[:r 92 []] [:append 91 1]]
    WriteSkew               | a info [[:r 91 []] [:append 92 1]] / b ok [[:r 92 []] [:append 91 1]] / c ok [[:r 91 []] [:r 92 [1]]]
    RealTime                | a ok [[:append 91 1]] / then / b ok [[:r 91 []]]
    RealTime                | a ok [[:append 91 1]] / b ok [[:r 91 [1]]] / then / c ok [[:r 91 []]]";

fn script(lines: &str) -> Vec<Event> {
    let mut events = Vec::new();
    for (stage, lines) in lines.split("then").enumerate() {
        let mut ends = Vec::new();
        let lines = lines.split('/').map(str::trim);
        for (number, line) in lines.filter(|line| !line.is_empty()).enumerate() {
            let words: Vec<&str> = line.splitn(3, ' ').collect();
            let client = 1_000_000 + 100 * stage + number;
            let answer = edn_value(words[2], 0).unwrap();
            let asked = answer.as_list().unwrap().iter().map(|step| {
                let step = step.as_list().unwrap();
                let is_read = step[0].as_str() == Some("r");
                let value = if is_read { Value::Nil } else { step[2].clone() };
                Value::list([step[0].clone(), step[1].clone(), value])
            });
            let kind = words[1].parse().unwrap();
            events.push(event(client, EventKind::Invoke, Value::list(asked)));
            ends.push(event(client, kind, answer));
        }
        events.extend(ends);
    }
    events
}

#[test]
fn check_transactions_explains_a_cycle() {
    let skew = report_of("a ok [[:append 7 1] [:append 9 2]] / b ok [[:r 7 [1]] [:r 9 []]]");
    assert_eq!(skew.summary(), "1 × read skew (G-single)");
    assert_eq!(skew.transactions, 2);
    let words = &skew.anomalies[0].words;
    let steps = [
        "T1 came before T2: its 1 in list 7 was read",
        "T2 came before T1: it read list 9 without 2",
    ];
    assert_eq!(*words, steps.join("\n"));
}

fn report_of(lines: &str) -> TransactionReport {
    check_transactions(&History::new(script(lines), FailMeaning::DidNotHappen).unwrap()).unwrap()
}

#[test]
fn check_transactions_explains_a_lost_update() {
    let report = report_of("a ok [[:r 7 []] [:append 7 4]] / b ok [[:r 7 []] [:append 7 5]]");
    let lines = [
        "T1 and T2 both appended to list 7, and neither can have seen the other",
        "T1 came before T2: it read list 7 without 5",
        "T2 came before T1: it read list 7 without 4",
    ];
    assert_eq!(report.anomalies[0].words, lines.join("\n"));
}

#[test]
fn check_transactions_sees_the_last_of_many_unread_appends() {
    let blind = (0..1_500)
        .map(|it| format!("a ok [[:append 7 {it}]]"))
        .join(" / ");
    let report = report_of(&format!(
        "{blind} / b ok [[:append 7 -1] [:append 8 1]] / c ok [[:r 7 []] [:r 8 [1]]]"
    ));
    assert_eq!(report.summary(), "1 × read skew (G-single)");
}

#[test]
fn conclusion_is_unknown_at_a_limit() {
    let pairs = (0..1_500)
        .map(|it| format!("a ok [[:r 8 []] [:append 7 {it}]] / b ok [[:r 7 []] [:append 8 {it}]]"));
    let report = report_of(&pairs.format(" / ").to_string());
    assert_eq!(
        report.conclusion(Isolation::ReadCommitted),
        Conclusion::Pass
    );
    let conclusion = report.conclusion(Isolation::SnapshotIsolation);
    assert!(
        matches!(conclusion, Conclusion::Unknown(_)),
        "{conclusion:?}"
    );
}

#[test]
fn check_transactions_names_the_malformed_line() {
    for (steps, problem) in [
        ("[[:push 1 1]]", "[:push 1 1] is not a step"),
        ("[7]", "7 is not a step"),
        ("[[:w 1 1]]", "Elle can check this"),
        ("7", "7 is not a list"),
        (
            "[[:append 1 1] [:append 1 1]]",
            "1 is appended to list 1 twice",
        ),
    ] {
        let line = format!("{{:process 0 :type :invoke :f :txn :value {steps}}}");
        let history = Format::Edn.read(line.as_bytes(), FailMeaning::DidNotHappen);
        let rejected = check_transactions(&history.unwrap()).unwrap_err();
        assert!(
            rejected.line == 1 && rejected.problem.contains(problem),
            "{rejected}"
        );
    }
}
