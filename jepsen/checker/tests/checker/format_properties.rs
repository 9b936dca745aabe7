//! Reads generated histories in every format, whole and damaged.

use itertools::Itertools;
use jepsen_checker::format::{Format, write_edn, write_json_lines};
use jepsen_checker::{Event, EventKind, FailMeaning, History, Process, Value};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use strum::VariantArray;
use test_support::properties::{config, damaged};

use crate::fuzzing::check_history;

/// Generates any value that JSON can express, so all map keys are strings.
fn any_value(with_keywords: bool) -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Nil),
        any::<bool>().prop_map(Value::Bool),
        any::<i64>().prop_map(Value::Integer),
        any::<f64>()
            .prop_filter("a number", |number| number.is_finite())
            .prop_map(|number| Value::number(&format!("{number:?}")).unwrap()),
        any::<String>().prop_map(|text| Value::text(&text)),
        "[a-z][a-z0-9-]{0,5}".prop_map(move |name| if with_keywords {
            Value::keyword(&name)
        } else {
            Value::text(&name)
        }),
    ];
    leaf.prop_recursive(3, 16, 4, |inner| {
        let key = any::<String>().prop_map(|key| Value::text(&key));
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Value::list),
            prop::collection::vec((key, inner), 0..4).prop_map(Value::map),
        ]
    })
}

/// Generates a history with one client operation and one nemesis event, which use the optional fields too.
fn any_history(with_keywords: bool) -> impl Strategy<Value = History> {
    let value = || any_value(with_keywords);
    let values = (value(), value(), value(), value());
    (values, any::<Option<u32>>(), any::<String>()).prop_map(
        |((key, input, output, error), time, request)| {
            let mut invoke = Event::new(Process::Client(7), EventKind::Invoke, "cas", input);
            invoke.key = Some(key).filter(|key| !key.is_nil());
            invoke.time_ns = time.map(u64::from);
            invoke.request = Some(request.into());
            let nemesis = Process::Named("nemesis".into());
            let mut remark = Event::new(nemesis, EventKind::Info, "kill", output.clone());
            remark.recorded_index = time.map(|time| u64::from(time) + 1);
            let mut fail = Event::new(Process::Client(7), EventKind::Fail, "cas", output);
            fail.error = Some(error).filter(|error| !error.is_nil());
            fail.time_ns = time.map(|time| u64::from(time) + 1);
            fail.position = format!("{}.2", time.unwrap_or(1)).parse().ok();
            History::new([invoke, remark, fail], FailMeaning::Observation).unwrap()
        },
    )
}

fn assert_round_trip(format: Format, text: &[u8], history: &History) {
    let again = format.read(text, FailMeaning::Observation).unwrap();
    let events: Vec<Event> = again
        .events()
        .iter()
        .cloned()
        .map(|event| Event { line: 0, ..event })
        .collect();
    let text = String::from_utf8_lossy(text);
    assert_eq!(events, history.events(), "{text}");
}

fn as_edn(history: &History) -> Vec<u8> {
    let mut text = Vec::new();
    write_edn(history, &mut text).unwrap();
    text
}

fn as_json(history: &History) -> Vec<u8> {
    let mut text = Vec::new();
    write_json_lines(history, &mut text).unwrap();
    text
}

/// Generates writes of values that a cell can have in only one way. The texts need quotes in a table.
fn any_table() -> impl Strategy<Value = (History, Vec<u8>)> {
    let value = prop_oneof![
        any::<i64>().prop_map(Value::Integer),
        vec(any::<i64>().prop_map(Value::Integer), 0..2).prop_map(Value::list),
        "x[a-z,;\t\"\n ä]{0,8}x".prop_map(|text| Value::text(&text)),
    ];
    let outcome = select(&[EventKind::Ok, EventKind::Fail, EventKind::Info]);
    let writes = vec((0..5_u64, value, outcome), 1..6);
    let style = (
        select(b",;\t"),
        select(&[csv::QuoteStyle::Necessary, csv::QuoteStyle::Always]),
    );
    (writes, style).prop_map(|(writes, (delimiter, quotes))| {
        let mut table = csv::WriterBuilder::new()
            .delimiter(delimiter)
            .quote_style(quotes)
            .from_writer(Vec::new());
        table
            .write_record(["process", "type", "f", "value"])
            .unwrap();
        let mut events = Vec::new();
        for (client, value, outcome) in writes {
            for kind in [EventKind::Invoke, outcome] {
                table
                    .serialize((client, kind.into_str(), "write", value.to_plain_text()))
                    .unwrap();
                events.push(Event::new(
                    Process::Client(client),
                    kind,
                    "write",
                    value.clone(),
                ));
            }
        }
        (
            History::new(events, FailMeaning::Observation).unwrap(),
            table.into_inner().unwrap(),
        )
    })
}

/// The histories with which fuzzing begins. They have locks, dates and the habits of other programs.
fn any_example() -> impl Strategy<Value = (Format, Vec<u8>)> {
    let folders = [
        (Format::Edn, "edn"),
        (Format::Csv, "csv"),
        (Format::JsonLines, "json_lines"),
        (Format::Etcd, "etcd_log"),
    ];
    let mut examples = Vec::new();
    for (format, folder) in folders {
        let files =
            std::fs::read_dir(format!("../../tests/campaigns/fuzz/seeds/{folder}")).unwrap();
        for path in files.map(|file| file.unwrap().path()).sorted() {
            let text = std::fs::read(&path).unwrap();
            let read = format.read_with(&text, FailMeaning::DidNotHappen, None, None);
            assert!(read.is_ok(), "{}: {read:?}", path.display());
            examples.push((format, text));
        }
    }
    select(examples)
}

proptest! {
    #![proptest_config(config(500))]

    #[test]
    fn read_edn_returns_what_was_written(history in any_history(true)) {
        assert_round_trip(Format::Edn, &as_edn(&history), &history);
    }

    #[test]
    fn read_json_returns_what_was_written(history in any_history(false)) {
        assert_round_trip(Format::JsonLines, &as_json(&history), &history);
    }

    #[test]
    fn read_csv_returns_what_was_written((history, table) in any_table()) {
        assert_round_trip(Format::Csv, &table, &history);
    }

    #[test]
    fn read_edn_keeps_its_limits_on_damaged_input(text in damaged(any_history(true).prop_map(|it| as_edn(&it)))) {
        check_history(Format::Edn, &text);
    }

    #[test]
    fn read_json_keeps_its_limits_on_damaged_input(text in damaged(any_history(false).prop_map(|it| as_json(&it)))) {
        check_history(Format::JsonLines, &text);
    }

    #[test]
    fn read_csv_keeps_its_limits_on_damaged_input(table in damaged(any_table().prop_map(|(_, table)| table))) {
        check_history(Format::Csv, &table);
    }

    #[test]
    fn read_keeps_its_limits_on_damaged_examples(
        (format, text) in any_example().prop_flat_map(|(format, text)| (Just(format), damaged(Just(text)))),
    ) {
        check_history(format, &text);
    }

    #[test]
    fn read_keeps_its_limits_on_any_text(text in "\\PC*|([\\[\\](){}:;#,\"\\\\ \n0-9a-z]|INFO  jepsen.util - 0 )*") {
        for format in Format::VARIANTS {
            check_history(*format, text.as_bytes());
        }
    }
}
