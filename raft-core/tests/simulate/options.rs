//! Judges, invariants, stamps, seeds and the report of a failure.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raft_core::EntryContext;
use raft_core::simulation::{Cause, Scenario, Simulation};

use crate::planted_bugs::expect;
use crate::store::{Command, Quirk, Response, Store, simulation};

/// Runs the simulation, and returns what a judge has seen.
fn log_of(simulation: Simulation<Store>) -> Vec<(EntryContext, Command)> {
    let log = Arc::new(Mutex::new(Vec::new()));
    let summary = simulation
        .judge(log.clone(), |log, entry, command, _| {
            log.lock().push((entry, command.clone()));
            Ok(())
        })
        .run()
        .unwrap();
    let log = log.lock().clone();
    assert_eq!(log.len() as u64, summary.commands);
    log
}

#[test]
fn judge_starts_each_run_with_a_new_model() {
    simulation(Quirk::None)
        .seeds([1, 2])
        .judge(HashMap::new(), |model, _, command, response| {
            match command {
                Command::Put(key, value) => drop(model.insert(*key, *value)),
                Command::Delete(key) => assert_eq!(response, &Response::Deleted(model.remove(key))),
                _ => assert_eq!(response, &Response::All(model.clone())),
            }
            Ok(())
        })
        .run()
        .unwrap();
}

#[test]
fn judge_may_panic() {
    let simulation = simulation(Quirk::None).judge((), |(), _, _, response| {
        assert_ne!(response, &Response::Version(40), "too many");
        Ok(())
    });
    let failure = expect(simulation, Cause::Judge, "too many");
    assert!(failure.last_steps[9].ends_with("-> Version(40)"));
}

#[test]
fn failure_says_how_to_repeat_it() {
    let limited = || {
        simulation(Quirk::None).invariant(|store| match store.state.version {
            100 => Err("a hundred puts".to_owned()),
            _ => Ok(()),
        })
    };
    let all = limited().seeds(7..9).scenarios(Scenario::ALL.to_vec());
    let first = expect(all, Cause::Invariant, "a hundred puts");
    let text = format!("{first:?}");
    assert!(text.starts_with("the invariant does not hold (seed 7, scenario RandomFaults, entry "));
    assert!(text.ends_with(".seeds([7]).scenarios([Scenario::RandomFaults])"));
    let repeated = limited().seeds([7]).scenarios([Scenario::RandomFaults]);
    let second = repeated.run().unwrap_err();
    assert_eq!((second.cause, second.entry), (first.cause, first.entry));
    assert!(first.trace.len() > 1_000 && first.trace == second.trace);
}

#[test]
fn seed_determines_the_commands() {
    let log = |seed| log_of(simulation(Quirk::None).seeds([seed]));
    let first = log(1);
    assert!(first == log(1) && first != log(2));
}

#[test]
fn stamps_can_be_converted() {
    let micros = log_of(simulation(Quirk::None));
    assert!(micros.last().unwrap().0.stamp > 1_000_000);
    let millis = log_of(simulation(Quirk::None).stamps(|time| time.as_millis() as u64));
    let expected = micros.iter().map(|(entry, _)| entry.stamp / 1_000);
    assert!(millis.iter().map(|(entry, _)| entry.stamp).eq(expected));
}

#[test]
fn stamps_fall_within_a_term_and_with_a_new_leader() {
    let has_fall = |scenario, is_new_term: bool| {
        let log = log_of(simulation(Quirk::None).scenarios([scenario]));
        let mut falls = log.windows(2).filter(|it| it[1].0.stamp < it[0].0.stamp);
        falls.any(|it| (it[0].0.term < it[1].0.term) == is_new_term)
    };
    assert!(has_fall(Scenario::TroubledFollowers, false));
    assert!(has_fall(Scenario::Handovers, true));
}

#[test]
fn run_proposes_the_commands_of_the_machine() {
    let log = log_of(simulation(Quirk::OwnCommands).scenarios([Scenario::Handovers]));
    let terms: Vec<_> = log.chunk_by(|a, b| a.0.term == b.0.term).collect();
    assert!(terms.len() >= 4, "{} terms", terms.len());
    assert!(terms.iter().all(|term| term[0].1 == Command::Elected));
    assert!(log.iter().any(|(_, it)| *it == Command::HandingOver));
}

#[test]
fn run_reports_a_panic_of_the_generator() {
    let simulation = Simulation::new(|| Store::new(Quirk::None), |_, _| panic!("no idea"));
    let text = "the generator panicked: no idea";
    expect(simulation, Cause::TestFunction, text);
}

#[test]
fn time_limit_ends_a_run_that_hangs() {
    let gate = Arc::new(Mutex::new(()));
    let (_closed, inside) = (gate.lock(), gate.clone());
    let hanging = move |_: &mut _, _: &_| {
        drop(inside.lock());
        panic!("the test is over")
    };
    let simulation = Simulation::new(|| Store::new(Quirk::None), hanging);
    let limited = simulation.time_limit(Duration::from_millis(200));
    expect(limited, Cause::TimeLimit, "200ms");
}
