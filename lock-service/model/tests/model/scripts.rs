//! Runs the golden scripts in `tests/scripts`. Each file tests one rule, and is named after that rule.
//!
//! A script consists of blocks. A block has [commands](crate::commands), then `---`, then the expected responses and
//! events, in the order of their positions. Fields that are false or empty are left out. With `UPDATE_SCRIPTS=1`, the
//! test writes the actual results into the scripts. Review the diff afterwards.
//!
//! These lines show the state: `locks [PREFIX]`, `leases`, `fence LOCK TOKEN`, `deadline`, `tokens`, `access-tokens`,
//! `usage`, `history LOCK`, `due LOCK`, `needed-restore-hold`, `safe-to-replay LEASE TOKEN`,
//! `may-follow-lost LOCK TOKEN` and `events [AFTER]`. The line `restore` writes a snapshot, and continues with the state
//! read from it.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use lock_model::*;
use serde::Serialize;
use serde_json::json;

use crate::checked::{Checked, encode, next_entry, through_a_snapshot};
use crate::commands::{Words, command, lease, lock};

/// Runs the lines of a script on one state.
#[derive(Default)]
pub struct Runner {
    pub checked: Checked,
    now: u64,
}

impl Runner {
    /// Runs one line. Returns the lines of its result.
    pub fn run(&mut self, line: &str) -> Vec<String> {
        let mut words = Words::of(line);
        self.now = words.number("now").unwrap_or(self.now);
        let index = words.number("index");
        let lines = match command(&mut words) {
            Some(command) => self.apply(index, &command),
            None => self.run_query(&words.plain),
        };
        let unused = words.pairs;
        assert!(unused.is_empty(), "nothing takes {unused:?} in: {line}");
        lines
    }

    fn apply(&mut self, index: Option<u64>, command: &StoredCommand) -> Vec<String> {
        let table = &mut self.checked.table;
        let mut entry = next_entry(table, self.now);
        entry.index = index.unwrap_or(entry.index);
        let outcome = if entry.index < table.last_position().index {
            let before = encode(table);
            let refused = table.apply(entry, &command.clone().into());
            assert_eq!(encode(table), before);
            refused
        } else {
            self.checked.apply(entry, command)
        };
        through_a_snapshot(&self.checked.table);
        let response = match &outcome.response {
            Response::Refused(refusal @ Refusal::LockHeld { reason, .. }) => {
                format!("refused: {refusal}: {}", words(reason))
            }
            Response::Refused(refusal) => format!("refused: {refusal}"),
            response => words(response),
        };
        let response = format!("{} {response}", outcome.position);
        let before = |event: &&Event| event.position < outcome.position;
        let (before, after): (Vec<&Event>, Vec<&Event>) = outcome.events.iter().partition(before);
        let mut lines: Vec<String> = before.into_iter().map(event).collect();
        lines.push(response);
        lines.extend(after.into_iter().map(event));
        lines.extend(outcome.more_due.then(|| "    (more is due)".to_owned()));
        lines
    }

    fn run_query(&mut self, plain: &[&str]) -> Vec<String> {
        let table = &self.checked.table;
        let lines: Vec<String> = match plain {
            ["locks", prefix @ ..] => {
                let prefix = prefix.first().copied().unwrap_or_default();
                let locks = table.locks(prefix, None, usize::MAX);
                locks.flat_map(|lock| show_lock(&lock)).collect()
            }
            ["leases"] => table.leases(None).map(|lease| words(&lease)).collect(),
            ["fence", name, token] => {
                let token = FencingToken(token.parse().unwrap());
                vec![format!("{:?}", table.fence(&lock(name), token))]
            }
            ["due", name] => vec![format!("{:?}", table.history(&lock(name)).unwrap().due)],
            ["history", name] => table.history(&lock(name)).map_or(Vec::new(), |history| {
                let holds = history.holds.iter().map(|it| match &it.note {
                    Some(note) => format!("hold: {} note {note}", words(it)),
                    None => format!("hold: {}", words(it)),
                });
                let runs = history.runs.iter().map(|it| format!("run: {}", words(it)));
                holds.chain(runs).collect()
            }),
            ["deadline"] => table.next_deadline().iter().map(words).collect(),
            ["usage"] => {
                let usage = table.usage();
                usage.map(|(name, it)| format!("{name}: {it:?}")).collect()
            }
            ["access-tokens"] => table
                .access_tokens()
                .iter()
                .map(|(name, token)| {
                    let terms = token
                        .terms
                        .as_ref()
                        .map(|terms| format!(" {}", words(terms)));
                    format!("{name}: {}{}", words(&**token), terms.unwrap_or_default())
                })
                .collect(),
            ["needed-restore-hold"] => vec![format!("{} ms", table.needed_restore_hold_ms())],
            ["safe-to-replay", id, token] => {
                let tokens = [FencingToken(token.parse().unwrap())];
                let is_safe = table.is_release_safe_to_replay(lease(id), &tokens);
                vec![is_safe.to_string()]
            }
            ["may-follow-lost", name, token] => {
                let token = FencingToken(token.parse().unwrap());
                vec![
                    table
                        .may_follow_lost_attempt(&lock(name), token)
                        .to_string(),
                ]
            }
            ["tokens"] => vec![format!("the last is {}", table.token_counter())],
            ["events"] => table.events().map(event).collect(),
            ["events", after] => match table.events_after(after.parse().unwrap()) {
                Ok(events) => events.map(event).collect(),
                Err(oldest) => vec![format!("too old, the oldest is {oldest}")],
            },
            ["restore"] => {
                self.checked.table = through_a_snapshot(table);
                vec!["restored".to_owned()]
            }
            _ => panic!("not a command: {plain:?}"),
        };
        if lines.is_empty() {
            vec!["none".to_owned()]
        } else {
            lines
        }
    }
}

fn event(event: &Event) -> String {
    format!("    {} {}", event.position, words(&event.kind))
}

fn show_lock(lock: &LockView) -> Vec<String> {
    let mut lines = vec![words(&json!({ "lock": lock.lock, "permits": lock.limit }))];
    let delay = |delay: DelayView| format!("  {:?} until {}", delay.reason, delay.until);
    lines.extend(lock.delay.map(delay));
    let holders = lock.holders.iter();
    lines.extend(holders.map(|holder| format!("  held: {}", words(holder))));
    let queue = lock.queue.iter();
    lines.extend(queue.map(|waiter| format!("  waits: {}", words(waiter))));
    let obstacle = |it: &ObstacleView| format!("  because of {}: {}", it.lock, words(&it.reason));
    lines.extend(lock.first_waits_for.iter().map(obstacle));
    lines
}

/// Formats a value as its JSON without quotes and braces.
fn words(of: &impl Serialize) -> String {
    plain(&serde_json::to_value(of).unwrap())
}

fn plain(value: &serde_json::Value) -> String {
    use serde_json::Value;
    match value {
        Value::String(text) => id(text).unwrap_or_else(|| text.clone()),
        Value::Array(items) => {
            let items: Vec<String> = items.iter().map(plain).collect();
            format!("[{}]", items.join(", "))
        }
        Value::Object(fields) => {
            let says_nothing = [json!(null), json!(false), json!(""), json!([]), json!({})];
            let fields: BTreeMap<&String, &Value> = fields.iter().collect();
            fields
                .into_iter()
                .filter(|(_, value)| !says_nothing.contains(value))
                .map(|(name, value)| format!("{name} {}", plain(value)))
                .collect::<Vec<_>>()
                .join(" ")
                .trim_end()
                .to_owned()
        }
        other => other.to_string(),
    }
}

/// Shortens an id to its letter or number. In scripts, all bytes of an id are the same.
fn id(text: &str) -> Option<String> {
    let byte = text.get(..2)?;
    let is_id = text.len() >= 32 && text == byte.repeat(text.len() / 2);
    let byte = u8::from_str_radix(byte, 16).ok().filter(|_| is_id)?;
    Some(match byte {
        b'A'..=b'Z' => char::from(byte).to_string(),
        number => number.to_string(),
    })
}

/// Runs a script. Returns the text of the script with the actual results.
fn run(script: &str) -> String {
    let mut runner = Runner::default();
    let mut written = String::new();
    let mut commands = Vec::new();
    let mut in_results = false;
    for line in script.lines().chain([""]) {
        match line {
            "---" => in_results = true,
            "" if in_results => {
                let results: Vec<String> = commands
                    .drain(..)
                    .flat_map(|command| runner.run(command))
                    .collect();
                written += &format!("---\n{}\n\n", results.join("\n"));
                in_results = false;
            }
            _ if in_results => {}
            _ => {
                written += &format!("{line}\n");
                if !line.is_empty() && !line.starts_with('#') {
                    commands.push(line);
                }
            }
        }
    }
    assert!(
        commands.is_empty(),
        "the last block has no `---` below its commands: {commands:?}"
    );
    written.trim_end().to_owned() + "\n"
}

#[test]
fn scripts_have_the_results_written_in_them() {
    let scripts = fs::read_dir("tests/scripts").unwrap();
    let mut paths: Vec<PathBuf> = scripts.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    assert!(paths.len() > 20, "scripts are missing: {paths:?}");
    let mut failures = String::new();
    for path in paths {
        let expected = fs::read_to_string(&path).unwrap();
        let actual = run(&expected);
        if std::env::var_os("UPDATE_SCRIPTS").is_some() {
            fs::write(&path, actual).unwrap();
        } else if actual != expected {
            failures += &format!("\n{} led to:\n{actual}", path.display());
        }
    }
    assert!(
        failures.is_empty(),
        "{failures}\nThe differences: UPDATE_SCRIPTS=1 cargo test --test model; git diff"
    );
}
