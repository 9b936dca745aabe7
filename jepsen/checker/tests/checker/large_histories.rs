//! Tests with random histories that are too long for brute force. They are legal by construction.

use std::collections::BTreeSet;

use jepsen_checker::format::Format;
use jepsen_checker::models::{AnyModel, Locks};
use jepsen_checker::{
    Budget, Event, EventIndex, EventKind, FailMeaning, History, OperationId, OperationOutcome,
    Origin, Process, Value, Verdict,
};
use rand::rngs::StdRng;

use crate::simulation::{Run, legal, rebuilt, seeded};
use crate::world::{Kind, PERMITS};
use crate::{check, prefix_end, seeds};

fn for_legal_histories(operations: u32, mut test: impl FnMut(Kind, History, StdRng)) {
    for seed in seeds(500) {
        eprintln!("PALISADE_SEED={seed} PALISADE_CASES=1");
        let mut rng = seeded(seed);
        let run = Run::random(seed, &mut rng, operations, 8, [0, 1, 3]);
        test(run.kind, legal(run, &mut rng), rng);
    }
}

#[test]
fn check_proves_large_legal_histories() {
    for_legal_histories(60, |kind, history, _| {
        let report = check(kind, &history);
        assert_eq!(prefix_end(&report), None, "{kind:?}");
        for part in &report.partitions {
            let Verdict::Valid { linearization } = &part.verdict else {
                panic!("{:?}", part.verdict)
            };
            let order = linearization.iter().map(|call| call.origin);
            assert_is_order(&history, &part.operations, order);
        }
    });
}

#[test]
fn unknown_acquires_without_fencing_tokens_keep_the_search_small() {
    let mut text = String::new();
    for process in 0..32_u64 {
        // The last two hold the lock at once, long after the others may have expired.
        let (outcome, time) = if process < 30 {
            ("info", process)
        } else {
            ("ok", 9_000_000_000 + process)
        };
        for kind in ["invoke", outcome] {
            text += &format!(
                r#"{{"process":{process},"type":"{kind}","f":"acquire","key":"a","value":{{"lease":"l{process}","ttl_ms":2000}},"time":{time}}}"#
            );
            text.push('\n');
        }
    }
    let history = Format::JsonLines
        .read(text.as_bytes(), FailMeaning::Observation)
        .unwrap();
    let budget = Budget {
        steps: 1_000_000,
        ..Budget::GENEROUS
    };
    let report = AnyModel::Locks(Locks::LeaseLock)
        .check(&history, &budget)
        .unwrap();
    assert!(
        matches!(report.verdict, Verdict::Invalid(_)),
        "{:?}",
        report.verdict
    );
}

/// Asserts that the order respects real time, and contains every successful operation exactly once.
fn assert_is_order(
    history: &History,
    operations: &[OperationId],
    order: impl Iterator<Item = Origin>,
) {
    let mut latest = EventIndex(0);
    let mut seen = BTreeSet::new();
    for origin in order {
        let Origin::Operation(id) = origin else {
            continue;
        };
        let operation = history.operation(id);
        assert!(seen.insert(id), "twice");
        latest = latest.max(operation.invocation);
        if operation.outcome != OperationOutcome::Info {
            assert!(operation.completion.unwrap() > latest, "out of order");
        }
    }
    for id in operations {
        let happened = matches!(history.operation(*id).outcome, OperationOutcome::Ok(_));
        assert!(!happened || seen.contains(id), "left out");
    }
}

#[test]
fn check_finds_the_last_illegal_answer() {
    for_legal_histories(60, |kind, history, _| {
        // Anybody may release a plain mutex, so a pending release could come between two grants.
        let pending = |function: &str| {
            history.operations().iter().any(|operation| {
                &*operation.function == function && operation.outcome == OperationOutcome::Info
            })
        };
        if kind == "mutex" && pending("release") {
            return;
        }
        let permits = Value::map([("permits".into(), PERMITS.into())]);
        let (function, input, answers) = match kind {
            "register" | "unique-register" | "cas-register" => {
                ("read", Value::Nil, vec![Value::Integer(-1)])
            }
            "kv" => ("get", Value::Nil, vec!["never written".into()]),
            // Two clients each get all permits, or the whole lock, which is impossible.
            "semaphore:2" => ("acquire", permits, vec![Value::Nil; 2]),
            _ => ("acquire", Value::Nil, vec![Value::Nil; 2]),
        };
        let key = history.operations()[0].key.clone();
        let mut events = history.events().to_vec();
        for (client, answer) in (1_000_000..).zip(answers) {
            for (event_kind, value) in [(EventKind::Invoke, input.clone()), (EventKind::Ok, answer)]
            {
                let mut event = Event::new(Process::Client(client), event_kind, function, value);
                event.key.clone_from(&key);
                events.push(event);
            }
        }
        let report = check(kind, &rebuilt(events, &history).unwrap());
        let end = prefix_end(&report).expect("it is impossible");
        assert!(end as usize > history.events().len(), "{kind:?}: {end}");
    });
}
