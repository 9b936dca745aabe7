//! Guesses the format and the model of a history, if only one choice is possible.

use std::collections::BTreeSet;

use anyhow::{Result, anyhow, ensure};
use itertools::Itertools;
use jepsen_checker::format::{Format, has_csv_header};
use jepsen_checker::{History, Operation, Value};

use crate::arguments::Model;

/// Rejects Jepsen's `history.txt`, whose lines are `PROCESS :TYPE :F VALUE`, possibly after an index.
pub(super) fn refuse_jepsen_text(input: &[u8]) -> Result<()> {
    let mut lines = input.trim_ascii_start().split(|byte| *byte == b'\n');
    let line = String::from_utf8_lossy(lines.next().unwrap_or_default());
    let is_process = |word: &&str| *word == ":nemesis" || word.parse::<u64>().is_ok();
    let mut words = line.split_whitespace();
    let has_process = words.take_while_ref(is_process).count() > 0;
    ensure!(
        !(has_process && matches!(words.next(), Some(":invoke" | ":ok" | ":fail" | ":info"))),
        "this is Jepsen's history.txt, a summary for people. Check history.edn from the same directory instead"
    );
    Ok(())
}

/// Guesses the format by the first characters that are not spaces, or by a CSV header.
pub(crate) fn format(input: &[u8]) -> Result<Format> {
    let mut letters = input.iter().filter(|letter| !letter.is_ascii_whitespace());
    // A JSON text sequence begins each value with the byte 0x1e.
    let mut letters = letters.by_ref().filter(|letter| **letter != 0x1e);
    match [letters.next(), letters.next(), letters.next()] {
        [None, ..] => Err(anyhow!("the history is empty")),
        [Some(b'{' | b'['), Some(b'\''), _] | [Some(b'['), Some(b'{'), Some(b'\'')] => Err(
            anyhow!("this is how Python prints its objects; write them with json.dumps"),
        ),
        [Some(b'{'), Some(b'"'), _] | [Some(b'['), Some(b'{'), Some(b'"')] => Ok(Format::JsonLines),
        _ if is_table(input) => Ok(Format::Csv),
        _ if input.trim_ascii_start().starts_with(b"# ") => Err(anyhow!(NO_HISTORY)),
        [Some(b'{' | b'[' | b'(' | b';' | b'#'), ..] => Ok(Format::Edn),
        _ if input.trim_ascii_start().starts_with(b"INFO") => Ok(Format::Etcd),
        _ => Err(anyhow!(NO_HISTORY)),
    }
}

const NO_HISTORY: &str = "line 1 is not an event, and there is no CSV header. Write one event per line, such as {\"process\": 0, \
                          \"type\": \"invoke\", \"f\": \"read\", \"value\": null}, or a table with the columns process, type, f \
                          and value";

/// A title may start like EDN, and an EDN comment may look like a header. The keyword `:process` tells them apart.
fn is_table(input: &[u8]) -> bool {
    let text = String::from_utf8_lossy(input);
    let starts_like_edn = text.trim_start().starts_with(['{', '[', '(', ';', '#']);
    !(starts_like_edn && text.contains(":process")) && has_csv_header(&text)
}

pub(crate) fn model(history: &History) -> Result<Model> {
    let functions: BTreeSet<&str> = history
        .operations()
        .iter()
        .map(|operation| &*operation.function)
        .collect();
    let has_all = |(_, known): &&(&str, &[&str])| functions.iter().all(|it| known.contains(it));
    let name = match functions.iter().exactly_one() {
        // Every model gives the verdict `unknown`.
        _ if functions.is_empty() => Some("register"),
        Ok(&"read") => find_model_of_reads(history),
        _ => MODELS.iter().find(has_all).map(|(name, _)| *name),
    };
    if let Some(name) = name {
        return name.parse();
    }
    let functions = Vec::from_iter(functions).join(", ");
    let models = Model::names().join(", ");
    Err(anyhow!(
        "the operations ({functions}) do not identify a model; specify one with --model: {models}"
    ))
}

/// Many models have `read`, so only the answers can tell the model of a history without other functions.
fn find_model_of_reads(history: &History) -> Option<&'static str> {
    let answers = || history.operations().iter().filter_map(Operation::answer);
    let is_plain = |answer: &Value| answer.is_nil() || answer.as_integer().is_some();
    (answers().all(is_plain) && answers().all_equal()).then_some("register")
}

/// The models that can be recognised by the functions in a history. The first model that has all functions is chosen.
const MODELS: [(&str, &[&str]); 7] = [
    ("transactions", &["txn"]),
    ("register", &["read", "write"]),
    ("cas-register", &["read", "write", "cas"]),
    ("kv", &["get", "put", "append"]),
    ("list", &["read", "append"]),
    ("queue", &["enqueue", "dequeue"]),
    ("bank", &["read", "transfer"]),
];

#[cfg(test)]
mod tests {
    use super::*;
    use jepsen_checker::FailMeaning;

    #[test]
    fn detect_format_by_the_first_letters() {
        for (text, expected) in [
            ("\n {\"process\": 0", Some(Format::JsonLines)),
            ("{ \"process\": 0", Some(Format::JsonLines)),
            ("[\n {\"process\": 0", Some(Format::JsonLines)),
            ("{:process 0", Some(Format::Edn)),
            ("#jepsen.history.Op{:index 0", Some(Format::Edn)),
            ("; a comment\n[{:process", Some(Format::Edn)),
            ("INFO  jepsen.util - 0\t:invoke", Some(Format::Etcd)),
            ("", None),
            ("process,value", None),
            ("Lock test\n\nprocess,type,f\n", Some(Format::Csv)),
            ("# exported\nprocess,type,f\n", Some(Format::Csv)),
            ("[staging]\n;process;type;f\n", Some(Format::Csv)),
            ("INFO\nprocess,type,f\n", Some(Format::Csv)),
            ("; process, type, f\n{:process 0", Some(Format::Edn)),
            ("# exported\na,b,c\n", None),
            ("\"f\";process;Type\r\n", Some(Format::Csv)),
            ("sep=;\nprocess;type;f\n", Some(Format::Csv)),
            ("[{'process': 0}]", None),
        ] {
            assert_eq!(format(text.as_bytes()).ok(), expected, "{text:?}");
        }
    }

    #[test]
    fn detect_model_by_its_functions() {
        for (functions, expected) in [
            (&["read", "write"][..], Some("register")),
            (&["read", "cas"], Some("cas-register")),
            (&["put", "append"], Some("kv")),
            (&["read", "append"], Some("list")),
            (&["read", "transfer"], Some("bank")),
            (&["txn"], Some("transactions")),
            (&["enqueue", "dequeue"], Some("queue")),
            (&["read", "add"], None),
            (&["acquire", "release"], None),
            (&["read", "put"], None),
            (&[], Some("register")),
        ] {
            let lines: String = (0..)
                .zip(functions)
                .map(|(process, f)| {
                    format!("{{:process {process} :type :invoke :f :{f} :value nil}}\n")
                })
                .collect();
            let history = Format::Edn
                .read(lines.as_bytes(), FailMeaning::DidNotHappen)
                .unwrap();
            let expected: Option<Model> = expected.map(|name| name.parse().unwrap());
            assert_eq!(model(&history).ok(), expected, "{functions:?}");
        }
    }
}
