//! `palisade-jepsen check` as users see it: output, exit status, page.

use std::fmt::Display;
use std::io::Write;
use std::process::{Output, Stdio};

use flate2::Compression;
use flate2::write::GzEncoder;
use itertools::Itertools;

use crate::jepsen;

/// A read that sees what was never written, on line 5, while a write is open.
const INVALID: &str = r#"{:process 0 :type :invoke :f :write :value 1}
{:process 0 :type :ok :f :write :value 1}
{:process 1 :type :invoke :f :write :value 2}
{:process 2 :type :invoke :f :read :value nil}
{:process 2 :type :ok :f :read :value 7}
{:process 2 :type :invoke :f :write :value 3}
"#;

const EXPLANATION: &str = "
invalid: no order of the operations is legal as register

The shortest illegal prefix ends at line 5, with a response that no order explains:
  read -> 7  (#2, process 2, line 4 to line 5)

The longest legal order of the operations before it ends with:
  write 1  then 1  (#0, process 0, line 1 to line 2)
  write 2  then 2  (#1, process 1, line 3)
In the state 2, no next call helps:
  read -> 7  (#2, process 2, line 4 to line 5)
      rejected: the register holds 2, not 7

Dead end 2 (after 1 calls)
In the state 1, no next call helps:
  read -> 7  (#2, process 2, line 4 to line 5)
      rejected: the register holds 1, not 7
  write 2  (#1, process 1, line 3)
      legal, but the response is illegal after it too: the state is then 2
";

const VALID: &str = r#"{"process":0,"type":"invoke","f":"write","value":1}
{"process":0,"type":"ok","f":"write","value":1}
{"process":1,"type":"invoke","f":"read","value":null}
{"process":1,"type":"ok","f":"read","value":1}
"#;

/// Two transactions, neither of which sees the append of the other.
const WRITE_SKEW: &str = "{:process 0 :type :invoke :f :txn :value [[:r 7 nil] [:append 9 1]]}
{:process 1 :type :invoke :f :txn :value [[:r 9 nil] [:append 7 2]]}
{:process 0 :type :ok :f :txn :value [[:r 7 []] [:append 9 1]]}
{:process 1 :type :ok :f :txn :value [[:r 9 []] [:append 7 2]]}
";

/// A folder with `valid`, `invalid`, `skew` and these files.
fn folder(files: &[(&str, &str)]) -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    let known = [("valid", VALID), ("invalid", INVALID), ("skew", WRITE_SKEW)];
    for (name, text) in known.iter().chain(files) {
        std::fs::write(folder.path().join(name), text).unwrap();
    }
    folder
}

/// Runs `check` in a folder. `- < FILE` gives it a file as its standard input.
fn check(folder: &tempfile::TempDir, arguments: &str) -> Output {
    let (arguments, input) = arguments.split_once(" < ").unwrap_or((arguments, ""));
    let input = match input {
        "" => Stdio::null(),
        file => std::fs::File::open(folder.path().join(file))
            .unwrap()
            .into(),
    };
    let mut command = jepsen();
    command.arg("check").args(arguments.split_whitespace());
    if !arguments.contains("--timeout") {
        // A busy machine can need more than the default.
        command.args(["--timeout", "1h"]);
    }
    let command = command.current_dir(folder.path()).stdin(input);
    command.output().unwrap()
}

/// Asserts the exit status, and that standard output or standard error contains each of `words`.
#[track_caller]
fn assert_said(output: &Output, status: i32, words: &[&str]) {
    let said = [&*output.stdout, &output.stderr].concat();
    let said = String::from_utf8_lossy(&said);
    assert_eq!(output.status.code(), Some(status), "{said}");
    for words in words {
        assert!(said.contains(words), "{words}: {said}");
    }
}

/// Runs `check` with these options on a history.
fn check_text(history: &str, options: &str) -> Output {
    check(&folder(&[("h", history)]), &format!("h {options}"))
}

fn edn(process: u32, kind: &str, f: &str, value: impl Display) -> String {
    format!("{{:process {process} :type :{kind} :f :{f} :value {value}}}\n")
}

/// Splits a table into rows of cells.
fn rows(table: &str) -> impl Iterator<Item = Vec<&str>> {
    table
        .lines()
        .filter(|row| !row.is_empty())
        .map(|row| row.split(" | ").map(str::trim).collect())
}

/// Columns: the arguments, the exit status, and a part of the output.
const SAID: &str = "
    valid                                     | 0 | valid: valid, 2 operations, format jsonl (guessed), model register
    invalid --model cas-register --format edn | 1 | format edn, model cas-register
    - < invalid                               | 1 | -: invalid, 4 operations
    invalid --steps 1                         | 2 | unknown: not decided within 1 steps
    valid valid                               | 0 | valid: valid, 2 operations
    valid missing                             | 3 | missing: unusable: cannot be read: No such file
    valid --html /nowhere/page.html           | 3 | page /nowhere/page.html cannot
    invalid --html /nowhere/page.html         | 1 | page /nowhere/page.html cannot
                                              | 3 | required
    valid --model registers                   | 3 | there is no model
    valid --format xml                        | 3 | there is no format
    valid --timeout 1fortnight                | 3 | such as 500ms
    valid --timeout 0s                        | 3 | must be above zero
    valid --time-unit weeks                   | 3 | there is no unit
    valid --memory-mib 0                      | 3 | 0 is not in 1..
    valid --fail maybe                        | 3 | use did-not-happen or observation
    valid --html x --log y                    | 3 | cannot be used with
    valid --what                              | 3 | unexpected argument
    locks                                     | 3 | do not identify a model; specify one with --model
    valid valid --html x.html                 | 3 | name one FILE
    - -                                       | 3 | name `-` once
    malformed                                 | 3 | unusable: line 2:
    skew                                      | 1 | model transactions:strict-serializable (guessed)
    skew                                      | 1 | write skew (G2)
    skew                                      | 1 | T1 came before T2: it read list 7 without 2
    skew                                      | 1 | T2 came before T1: it read list 9 without 1
    skew --model transactions:snapshot-isolation | 0 | valid
    skew --model transactions:perfect         | 3 | snapshot-isolation
    skew --model list-append:serializable     | 1 | write skew (G2)
    skew --model transactions:read-committed  | 0 | Not seen: whether the last appends to 2 of the lists were kept
    skew --model rw-register                  | 3 | Elle can check this
    skew --model bank                         | 3 | line 1: a bank has `read` and `transfer`, not `txn`
    skew --model bank:100 --log log           | 3 | --log does not check
    invalid                                   | 1 | the model register is only guessed
    claims --log log                          | 0 | valid: proven by the log
    refuted --log log                         | 1 | at position 4.0 the state is
    claims --log valid                        | 3 | the log valid: line 1:
";

#[test]
fn check_exits_by_the_verdict() {
    let claims = r#"{"process":0,"type":"invoke","f":"write","value":1,"request":"a"}
{"process":0,"type":"info","f":"write","value":1}
{"process":1,"type":"invoke","f":"read","value":null,"request":"b"}
{"process":1,"type":"ok","f":"read","value":1,"position":"4.0"}
"#;
    let log = "{\"format\":\"palisade-log\",\"version\":1,\"first_index\":1,\"last_index\":4}\n\
               {\"index\":3,\"request_id\":\"a\",\"command\":{\"write\":1}}\n";
    let malformed = INVALID.replacen(":type :ok", ":type :fine", 1);
    let folder = folder(&[
        (
            "locks",
            &["invoke", "ok"]
                .map(|kind| edn(0, kind, "acquire", "nil"))
                .concat(),
        ),
        ("malformed", &malformed),
        ("claims", claims),
        ("refuted", &claims.replace("1,\"position", "2,\"position")),
        ("log", log),
    ]);
    for row in rows(SAID) {
        assert_said(&check(&folder, row[0]), row[1].parse().unwrap(), &[row[2]]);
    }
}

#[test]
fn check_explains_an_invalid_history() {
    let output = check(&folder(&[]), "invalid");
    let said = String::from_utf8(output.stdout).unwrap();
    let (_, explanation) = said.split_once('\n').unwrap();
    assert_eq!(explanation.trim(), EXPLANATION.trim());
}

#[test]
fn help_and_version_exit_0() {
    for argument in ["--help", "--version"] {
        let output = jepsen().arg(argument).output().unwrap();
        assert_said(&output, 0, &["palisade-jepsen"]);
    }
}

#[test]
fn check_prints_a_line_for_each_file() {
    let output = check(&folder(&[]), "valid invalid missing");
    assert_said(&output, 1, &["missing: unusable: "]);
    let said = String::from_utf8(output.stdout).unwrap();
    let verdicts: Vec<&str> = said
        .lines()
        .map(|line| line.split_once(", ").unwrap().0)
        .collect();
    assert_eq!(verdicts, ["valid: valid", "invalid: invalid"]);
}

#[test]
fn check_html_writes_a_page() {
    let folder = folder(&[]);
    assert_said(&check(&folder, "invalid --html page.html"), 1, &[]);
    let page = std::fs::read_to_string(folder.path().join("page.html")).unwrap();
    assert!(page.starts_with("<!DOCTYPE html>") && page.trim_end().ends_with("</html>"));
}

/// Columns: a history as another tool writes it, a replacement in its text, the exit status, and a part of the output.
const OF_OTHER_TOOLS: &str = r#"
    array       | null => null               | 0 | format jsonl (guessed)
    array       | }, => }                    | 3 | line 2: an event is followed by neither
    array       | ] =>                       | 3 | the history ends without `]`
    independent | KEY => 0                   | 0 | keys from [key value] tuples
    independent | KEY => 1                   | 1 | keys from [key value] tuples
    of jepsen   | nil => nil                 | 0 | 1 operations, format edn (guessed)
    unsorted    | null => null               | 1 | events sorted by time
    unsorted    | 3000 => 2000               | 0 | events sorted by time
    from zero   | nil => nil                 | 3 | line 1: this saw 0, which nobody had written. If the registers began at 0, use --model register:0
    valid       | value => val               | 3 | line 1: the event has no `value`, but `val`
    valid       | null => null,"Key":1       | 3 | line 1: the `write` has no `key`, and the `read` of line 3 has one
    valid       | ,"value":1 =>              | 3 | line 1: the `write` has no `value`
    valid       | "f" => "seq":5,"f"         | 0 | valid
    valid       | "ok","f":"read" => "ok","got":1,"f":"read" | 0 | valid
"#;

#[test]
fn check_reads_what_other_tools_write() {
    let array = format!("[{}]", VALID.trim().replace('\n', ",\n"));
    let independent = "{:process 0, :type :invoke, :f :write, :value [0 1]}
        {:process 0, :type :ok, :f :write, :value [0 1]}
        {:process 1, :type :invoke, :f :write, :value [1 5]}
        {:process 1, :type :ok, :f :write, :value [1 5]}
        {:process 2, :type :invoke, :f :read, :value [KEY nil]}
        {:process 2, :type :ok, :f :read, :value [KEY 1]}";
    let of_jepsen =
        "#jepsen.history.Op{:index 0, :time 5, :type :info, :process :nemesis, :f :start, :value \
                     #object[jepsen.x$fn 0x1f \"f\"]}
        #jepsen.history.Op{:index 1, :time 6, :type :invoke, :process 0, :f :read, :value nil}
        #jepsen.history.Op{:index 2, :time 7, :type :ok, :process 0, :f :read, :value nil}";
    // The write ended before the read began, but comes after it in the file. Events at the same time may have happened in
    // any order.
    let unsorted = r#"{"process":1,"type":"invoke","f":"read","value":null,"time":3000}
        {"process":1,"type":"ok","f":"read","value":null,"time":4000}
        {"process":0,"type":"invoke","f":"write","value":1,"time":1000}
        {"process":0,"type":"ok","f":"write","value":1,"time":2000}"#;
    let zero =
        "{:process 0 :type :invoke :f :read :value nil} {:process 0 :type :ok :f :read :value 0}";
    let texts = [
        ("array", &*array),
        ("independent", independent),
        ("of jepsen", of_jepsen),
        ("unsorted", unsorted),
        ("from zero", zero),
        ("valid", VALID),
    ];
    for cells in rows(OF_OTHER_TOOLS) {
        let (_, text) = texts.iter().find(|(name, _)| *name == cells[0]).unwrap();
        let (from, to) = cells[1].split_once("=>").unwrap();
        let text = text.replace(from.trim(), to.trim());
        let output = check_text(&text, "");
        assert_said(&output, cells[2].parse().unwrap(), &[cells[3]]);
    }
    let folder = folder(&[("zero", zero)]);
    assert_said(&check(&folder, "zero --model register:0"), 0, &[]);
    assert_said(&check(&folder, "zero --model register:nil"), 1, &[]);
}

/// Columns: the rows of a table, the options, the exit status, and a part of the output. A row is an operation:
/// `PROCESS F VALUE BEGINS ENDS`, in milliseconds. With `numbered`, the table has row numbers in the column `index`.
const ORDERS: &str = "
    1 write 7 100 110 / 0 read - 110 115                     |                        | 0 | equal times taken as concurrent
    1 write 7 100 110 / 0 read - 110 115                     | --order file           | 1 | invalid
    1 write 7 100 110 / 0 read - 111 115                     |                        | 1 | invalid
    1 write 7 110 110 / 0 read - 110 110                     |                        | 0 | valid
    1 write 1 109 110 / 1 read 1 110 111 / 2 write 2 109 110 / 2 read 2 110 111 |     | 0 | valid
    1 write 1 109 110 / 1 read - 110 111 / 2 write 2 109 110 / 2 read 2 110 111 |     | 1 | invalid
    0 read - 500 510 / 1 write 7 100 110                     | numbered               | 3 | line 4 follows line 3, but has an earlier time. The history is valid by index, and invalid by time
    0 read - 500 510 / 1 write 7 100 110                     | numbered --order time  | 1 | events sorted by time
    0 read - 500 510 / 1 write 7 100 110                     | numbered --order index | 0 | valid
    0 read 7 500 510 / 1 write 7 100 110                     | numbered               | 3 | add --order time
    1 write 7 100 110 / 0 read - 110 115                     | numbered               | 3 | but has an equal time
    1 write 7 100 110 / 0 read 7 105 115                     | numbered               | 0 | the same verdict by index and by time
    0 read 7 500 500 / 1 write 7 100 100                     |                        | 3 | invalid by file, and valid by time
    0 read 7 500 510 / 1 write 7 100 120 / 1 read 7 110 130  |                        | 3 | in the order of `time`, process 1 invokes `read` while
    1 write 7 100 110                                        | --order index          | 3 | line 2: the event has no `index`
    1 write 7 100 110                                        | --order rows           | 3 | use file, index or time
";

#[test]
fn check_assumes_no_order_that_the_times_do_not_show() {
    for cells in rows(ORDERS) {
        let mut lines = vec!["process,type,f,value,time".to_owned()];
        for operation in cells[0].replace('-', "").split(" / ") {
            let (process, f, value, begins, ends) = operation.split(' ').next_tuple().unwrap();
            let asked = if f == "read" { "" } else { value };
            lines.push(format!("{process},invoke,{f},{asked},1798351200{begins}"));
            lines.push(format!("{process},ok,{f},{value},1798351200{ends}"));
        }
        let options = cells[1].trim_start_matches("numbered");
        if options != cells[1] {
            let numbers = std::iter::once("index".to_owned()).chain((0..).map(|it| it.to_string()));
            for (line, number) in lines.iter_mut().zip(numbers) {
                *line = format!("{number},{line}");
            }
        }
        let output = check_text(&lines.join("\n"), &format!("--model register {options}"));
        assert_said(&output, cells[2].parse().unwrap(), &[cells[3]]);
    }
}

#[test]
fn check_takes_equal_times_as_concurrent_in_transactions_and_logs() {
    let log = r#"{"format":"palisade-log","version":1,"first_index":1,"last_index":4}
        {"index":3,"request_id":"a","command":{"write":1}}"#;
    let of_lists = ["txn :value [[:append 1 7]]", "txn :value [[:r 1 []]]"];
    let of_log = [
        r#"write :value 1 :request "a" :position "3.0""#,
        r#"read :value nil :position "2.0""#,
    ];
    for ([write, read], options) in [(of_lists, ""), (of_log, "--log log")] {
        // A read misses a write that ended when the read began. Jepsen's index tells which was first.
        for (reader, has_index, status) in [(1, false, 0), (0, false, 1), (1, true, 1)] {
            let events = [
                (0, "invoke", write, 1),
                (0, "ok", write, 2),
                (reader, "invoke", read, 2),
                (reader, "ok", read, 3),
            ];
            let line = |(at, (process, kind, f, time))| {
                let index = format!(":index {at}");
                let index = if has_index { &*index } else { "" };
                format!("{{:process {process} :type :{kind} :f :{f} :time {time} {index}}}")
            };
            let text = events.into_iter().enumerate().map(line).join("\n");
            let folder = folder(&[("h", &text), ("log", log)]);
            assert_said(&check(&folder, &format!("h {options}")), status, &[]);
        }
    }
}

/// Columns: the model, a history of locks as other tools write it, the exit status, and a part of the output. An event
/// is `PROCESS TYPE F`, followed by its other fields.
const OF_LOCKS: &str = r#"
    fenced-mutex | 0 ok acquire "value":"7" / 0 ok release / 1 ok acquire "value":"5"          | 1 | token 5 is not above 7
    fenced-mutex | 0 ok acquire "value":7.0 / 0 ok release / 1 ok acquire "value":8.0          | 0 | valid
    fenced-mutex | 0 ok acquire "value":"abc"                                                  | 3 | no fencing token
    fenced-mutex | 0 ok acquire "value":0 / 0 ok release / 1 ok acquire "fencing-token":1      | 0 | valid
    fenced-mutex | 0 ok acquire "value":7 / 0 ok release / 1 ok acquire "epoch":5              | 3 | line 6: `acquire` returns nil and no
    owner-mutex  | 0 ok acquire / 0 ok release "value":{"was_held":"false"}                    | 1 | does hold them
    owner-mutex  | 0 ok acquire / 1 ok acquire "value":{"acquired":false}                      | 0 | valid
    owner-mutex  | 0 ok acquire / 0 ok release "value":{"was_held":"perhaps"}                  | 3 | must be true or false
    mutex        | 0 ok acquire "lock":"a" / 1 ok acquire "lock":"b"                           | 0 | valid
    mutex        | 0 ok acquire "resource":"a" / 1 ok acquire "resource":"b"                   | 0 | valid
    mutex        | 0 ok acquire "Key":"a" / 1 ok acquire "Key":"a"                             | 1 | invalid
    mutex        | 0 ok acquire "shard":"a" / 1 ok acquire "shard":"b"                         | 3 | line 3: `shard` may name the lock
    mutex --ignore shard | 0 ok acquire "shard":"a" / 1 ok acquire "shard":"b"                 | 1 | invalid
    mutex        | 0 ok acquire "host":"a" / 1 ok acquire "host":"b"                           | 1 | invalid
    mutex        | 0 ok acquire "value":"OK" / 1 ok acquire "value":"busy"                     | 3 | line 4: the operation is `ok`, but its `value`
    mutex        | 0 ok acquire / 1 ok acquire "value":"busy"                                  | 3 | line 4: the operation is `ok`, but its `value`
    mutex        | 0 ok acquire "value":{"got":true} / 1 ok acquire "value":{"got":false}      | 3 | but its `got` may say that it failed
    mutex        | 0 ok acquire "value":{"token":1} / 1 ok acquire "value":{"error":"held"}    | 0 | valid
    mutex        | 0 ok acquire "value":{"state":"new"} / 1 ok acquire "value":{"state":"queued"} | 3 | its `state` may say that it failed
    mutex        | 0 ok acquire / 0 ok release "value":{"locked":false} / 1 ok acquire         | 0 | valid
    mutex        | 0 ok acquire "released":false / 1 ok acquire "released":false               | 1 | invalid
    owner-mutex  | 0 ok acquire / 0 ok release "value":{"existed":false}                       | 3 | If it does, write "was_held": false
    mutex        | 0 ok acquire "value":"t" / 1 ok acquire "value":"f"                         | 0 | valid
    owner-mutex  | 0 ok acquire "uuid":"a" / 1 ok release "uuid":"a"                           | 3 | `uuid` may name the lock or its holder
    owner-mutex  | 0 ok acquire "owner":"a" / 0 ok release                                     | 0 | valid
    owner-mutex  | 0 ok acquire / 0 ok acquire / 0 ok release / 0 ok release / 1 ok acquire    | 3 | If the lock is reentrant
    rw-lock      | 0 ok acquire "mode":"READ" / 1 ok acquire "mode":"read"                     | 0 | valid
    rw-lock      | 0 ok acquire "kind":"read" / 1 ok acquire "kind":"read"                     | 3 | write it as "mode": "shared"
    semaphore:3  | 0 ok acquire "count":2 / 1 ok acquire "count":2                             | 3 | rename it to `permits`
    semaphore:2  | 0 ok acquire / 0 ok acquire / 0 ok release                                  | 3 | how many `permits` it releases
    lease-lock   | 0 ok acquire "lease":"a","time":0                                           | 3 | has no `ttl_ms`
    lease-lock   | 0 ok acquire "ttl":"15s","lease":"a","time":0 / 1 ok acquire "ttl":"15s","lease":"b","time":9000000000 | 1 | invalid
    owner-mutex  | 0 ok acquire / 1 ok acquire "value":{"http_status":"409 Conflict"}          | 0 | valid
    owner-mutex  | 0 ok acquire / 1 ok acquire "value":{"code":503}                            | 0 | valid
    owner-mutex  | 0 ok acquire / 1 ok acquire "value":{"result":{"acquired":false}}           | 0 | valid
    owner-mutex  | 0 ok acquire "value":{"a":{"acquired":true}} / 1 ok acquire "value":{"a":{"acquired":true}} | 1 | invalid
    owner-mutex  | 0 ok acquire / 1 ok acquire "value":{"rows":[{"locked":false}]}             | 0 | valid
    owner-mutex  | 0 ok acquire / 1 ok acquire "value":{"body":"{\"acquired\":false}"}          | 0 | valid
    owner-mutex  | 0 ok acquire / 1 ok acquire "value":"a","acquired":false                    | 0 | valid
    owner-mutex  | 0 ok acquire / 1 ok acquire "value":"already held by c0"                    | 3 | its `value` may say that it failed
    owner-mutex  | 0 ok acquire / 1 ok acquire "value":{"message":"lock is busy"}              | 3 | its `message` may say that it failed
    owner-mutex  | 0 ok acquire "value":"locked" / 1 ok acquire "value":"busy"                 | 3 | line 4: the operation is `ok`, but its `value`
    rw-lock      | 0 ok acquire "lock":{"name":"a","mode":"shared"} / 1 ok acquire "lock":{"name":"a"} | 1 | invalid
    owner-mutex  | 0 ok acquire / 0 ok release "value":{"result":{"was_held":false}}           | 1 | does hold them
    owner-mutex  | 0 ok acquire / 0 ok release "value":{"status":404}                          | 3 | its `status` may say that the lock was not held
    owner-mutex  | 0 ok acquire / 0 ok release "value":{"error":"not the owner"}               | 3 | its `error` may say that the lock was not held
    owner-mutex --ignore error | 0 ok acquire / 0 ok release "value":{"error":"not the owner"} | 0 | valid
    owner-mutex  | 0 ok acquire / 0 ok release "value":0                                       | 3 | its `value` may say that the lock was not held
    owner-mutex  | 0 ok acquire / 1 ok release "value":{"released":false} / 0 ok release       | 0 | valid
"#;

#[test]
fn check_reads_locks_of_other_tools() {
    for cells in rows(OF_LOCKS) {
        let mut text = String::new();
        for event in cells[1].split(" / ") {
            let mut words = event.splitn(4, ' ');
            let mut word = || words.next().unwrap_or_default();
            let (process, _, function, fields) = (word(), word(), word(), word());
            for kind in ["invoke", "ok"] {
                // Only the answer has a value.
                let fields = match fields {
                    "" => String::new(),
                    value if kind == "invoke" && value.contains("value") => String::new(),
                    fields => format!(",{fields}"),
                };
                let event =
                    format!(r#""process":{process},"type":"{kind}","f":"{function}"{fields}"#);
                text += &format!("{{{event}}}\n");
            }
        }
        let output = check_text(&text, &format!("--model {}", cells[0]));
        assert_said(&output, cells[2].parse().unwrap(), &[cells[3]]);
    }
}

/// Two clients get the same lock with a TTL of 2 s, so the time unit decides whether the first lease has expired.
/// Columns: the times of the four events, the options, the exit status, and a part of the output.
const TIMES: &str = "
    1766500000000 1766500000010 1766500005000 1766500005010 |                | 0 | times in ms
    1766500000 1766500000.01 1766500005 1766500005.01       |                | 0 | times in s
    0 10000000 5000000000 5010000000                        |                | 0 | valid
    0 10000000 1000000000 1010000000                        |                | 1 | invalid
    1766500000000000 1766500000010000 1766500005000000 1766500005010000 |    | 0 | times in us
    0 10 5000 5010                                          |                | 3 | specify the unit with --time-unit
    0 10 5000 5010                                          | --time-unit ms | 0 | times in ms
    0 10 5000 5010                                          | --time-unit us | 1 | times in us";

#[test]
fn check_recognises_the_unit_of_times() {
    for cells in rows(TIMES) {
        let times: Vec<&str> = cells[0].split(' ').collect();
        let mut text = String::new();
        for (process, time) in times.chunks(2).enumerate() {
            let lease = format!("{{\"lease\":\"{process}\",\"ttl_ms\":2000}}");
            for (kind, time) in ["invoke", "ok"].iter().zip(time) {
                let event = format!(r#""process":{process},"type":"{kind}","f":"acquire""#);
                text += &format!("{{{event},\"value\":{lease},\"time\":{time}}}\n");
            }
        }
        let output = check_text(&text, &format!("--model lease-lock {}", cells[1]));
        assert_said(&output, cells[2].parse().unwrap(), &[cells[3]]);
    }
}

#[test]
fn check_of_leases_takes_linear_time() {
    let mut text = String::new();
    let mut time: u64 = 0;
    for lease in 0..10_000 {
        for function in ["acquire", "renew", "release"] {
            for kind in ["invoke", "ok"] {
                time += 1_000_000;
                let value = format!("{{:lease {lease} :ttl_ms 1000}}");
                text += &format!(
                    "{{:process 0 :type :{kind} :f :{function} :value {value} :time {time}}}\n"
                );
            }
        }
    }
    // This memory limit is too low for a search whose states remember every lease.
    let output = check_text(&text, "--model lease-lock --memory-mib 100");
    assert_said(&output, 0, &["valid"]);
}

/// Columns: the model, a history, the exit status, and a part of the output. An event is `PROCESS TYPE F VALUE`,
/// followed by its other fields.
const OF_DATA: &str = r#"
    register | 0 invoke write 1 / 0 info write 1 / 0 invoke read null / 0 ok read 1        | 0 | valid
    register | 0 invoke write 1 / 0 fail write 1,"error":"timeout" / 1 invoke read null / 1 ok read 1 | 3 | line 2: the operation is `fail`, but
    register | 0 invoke write 1 / 0 fail write 1,"error":"refused" / 1 invoke read null / 1 ok read 1 | 1 | invalid
    register | 0 invoke write 1 / 0 ok write false                                         | 3 | write `fail` in place of `ok`
    register | 0 invoke write 1 / 0 ok write 1 / 0 invoke read {"id":7} / 0 ok read 1      | 3 | line 3: `read` takes no value
    register | 0 invoke write 1,"row":1 / 0 ok write 1 / 0 invoke read null,"row":"1" / 0 ok read null | 3 | line 3: the `read` uses "1"
    register | 0 invoke write 1 / 0 ok write 1,"status":409 / 1 invoke read null / 1 ok read null | 0 | valid
    register | 0 invoke write 1 / 0 ok write 1,"status":503 / 1 invoke read null / 1 ok read null | 0 | valid
    register | 0 invoke write 1 / 0 ok write 1 / 1 invoke read null / 1 ok read null,"status":404 | 1 | invalid
    counter  | 0 invoke add 1 / 0 ok add 5                                                 | 3 | only `read` returns the sum
    queue    | 0 invoke dequeue null / 0 ok dequeue -1                                     | 3 | write null
    kv       | 0 invoke put 1,"key":"a" / 0 ok put null / 0 invoke get null,"key":"a" / 0 ok get 1 | 0 | valid
"#;

#[test]
fn check_refuses_what_may_mean_something_else() {
    for cells in rows(OF_DATA) {
        let mut text = String::new();
        for event in cells[1].split(" / ") {
            let words: Vec<&str> = event.splitn(4, ' ').collect();
            let [process, kind, function, value] = words[..] else {
                panic!("{event}")
            };
            text += &format!(
                "{{\"process\":{process},\"type\":\"{kind}\",\"f\":\"{function}\",\"value\":{value}}}\n"
            );
        }
        let output = check_text(&text, &format!("--model {}", cells[0]));
        assert_said(&output, cells[2].parse().unwrap(), &[cells[3]]);
    }
}

/// Writes operations `PROCESS F ARGUMENT OUTCOME RESULT`, separated by ` / `, as EDN. They take 1 ms each. The result of an
/// operation that is not `ok` is its error.
fn sequential(operations: &str) -> String {
    let mut text = String::new();
    for (number, operation) in (0_u64..).zip(operations.split(" / ")) {
        let (process, f, argument, outcome, result) =
            operation.splitn(5, ' ').collect_tuple().unwrap();
        let argument = argument.replace('_', " ");
        let result = match outcome {
            "ok" => format!(":value {result}"),
            _ => format!(":value {argument} :error {result}"),
        };
        let (common, time) = (
            format!(":process {process} :f :{f}"),
            1_800_000_000_000 + 2 * number,
        );
        let key = if f == "txn" { "" } else { ":key :a" };
        text += &format!("{{{common} {key} :type :invoke :value {argument} :time {time}}}\n");
        text += &format!(
            "{{{common} {key} :type :{outcome} {result} :time {}}}\n",
            time + 1
        );
    }
    text
}

/// Columns: the model, an operation that shows nothing even if it succeeds, and one that observes. `_` in an argument is a
/// space.
const OBSERVATIONS: &str = r#"
    register     | write 1 ok 1                              | read nil ok 1
    cas-register | write 1 ok 1                              | read nil ok 1
    cas-register | write 1 ok 1                              | cas [1_2] ok [1 2]
    kv           | put "x" ok "x"                            | get nil ok "x"
    set          | add 1 ok 1                                | read nil ok [1]
    list         | append 1 ok 1                             | read nil ok [1]
    counter      | add 1 ok 1                                | read nil ok 1
    queue        | enqueue 1 ok 1                            | dequeue nil ok 1
    transactions | txn [[:append_1_1]] ok [[:append 1 1]]    | txn [[:r_1_nil]] ok [[:r 1 [1]]]
    bank:30      | transfer nil ok nil                       | read nil ok {0 30}
    mutex        | release nil ok {:was_held false}          | acquire nil ok nil
    owner-mutex  | release nil ok {:was_held false}          | acquire nil ok nil
    fenced-mutex | release nil ok {:was_held false}          | acquire nil ok 7
    rw-lock      | release nil ok {:was_held false}          | acquire nil ok nil
    semaphore:2  | release nil ok {:was_held false}          | acquire nil ok nil
    multi-lock   | release nil ok {:was_held false}          | acquire nil ok nil
    lease-lock   | release nil ok {:was_held false}          | acquire {:ttl-ms_900} ok nil
"#;

const ONLY_FAULTS: &str = "{:process :nemesis :type :info :f :start :value nil}";

#[test]
fn check_is_unknown_with_every_model_until_something_is_observed() {
    for cells in rows(OBSERVATIONS) {
        let (blind, observing) = (format!("0 {}", cells[1]), format!("1 {}", cells[2]));
        let with_outcome = |operation: &str, outcome| {
            format!(
                "{} {outcome} :refused",
                operation.split_once(" ok ").unwrap().0
            )
        };
        let [failed, open] = ["fail", "info"].map(|it| with_outcome(&observing, it));
        let folder = folder(&[
            ("faults", ONLY_FAULTS),
            (
                "all-failed",
                &sequential(&format!("{} / {failed}", with_outcome(&blind, "fail"))),
            ),
            (
                "all-open",
                &sequential(&format!("{} / {open}", with_outcome(&blind, "info"))),
            ),
            ("blind", &sequential(&blind)),
            ("failed", &sequential(&format!("{blind} / {failed}"))),
            ("open", &sequential(&format!("{blind} / {open}"))),
            (
                "observed",
                &sequential(&format!("{blind} / {failed} / {observing}")),
            ),
        ]);
        let model = format!("--model {}", cells[0]);
        for file in [
            "faults",
            "all-failed",
            "all-open",
            "blind",
            "failed",
            "open",
        ] {
            let output = check(&folder, &format!("{file} {model}"));
            assert_said(&output, 2, &["\nunknown: ", " succeeded"]);
        }
        assert_said(&check(&folder, &format!("observed {model}")), 0, &[]);
    }
}

#[test]
fn check_is_unknown_without_observations_on_its_page_and_with_a_log() {
    let log = r#"{"format":"palisade-log","version":1,"first_index":1,"last_index":4}"#;
    let write = r#"{:process 0 :type :invoke :f :write :value 1 :request "a"}
        {:process 0 :type :ok :f :write :value 1 :position "3.0"}"#;
    let entry = r#"{"index":3,"request_id":"a","command":{"write":1}}"#;
    let folder = folder(&[
        ("faults", ONLY_FAULTS),
        ("write", write),
        ("empty-log", log),
        ("log", &format!("{log}\n{entry}")),
    ]);
    for arguments in ["faults", "faults --log empty-log", "write --html page"] {
        assert_said(&check(&folder, arguments), 2, &["nothing was observed"]);
    }
    let page = std::fs::read_to_string(folder.path().join("page")).unwrap();
    assert!(page.contains("The verdict is unknown: nothing was observed"));
    assert_said(
        &check(&folder, "write --log log"),
        0,
        &["proven by the log"],
    );
}

/// Columns: the model, the operations, and the exit status.
const FAILURES: &str = r#"
    cas-register --fail observation | 0 write 1 ok 1 / 0 cas [2_3] fail nil                              | 0
    cas-register --fail observation | 0 write 1 ok 1 / 0 cas [2_3] fail :refused                         | 2
    cas-register                    | 0 write 1 ok 1 / 0 cas [2_3] fail nil                              | 2
    mutex        | 0 acquire nil ok nil / 0 release nil fail :not-held                                   | 1
    owner-mutex  | 0 acquire nil ok nil / 0 release nil fail "not_held"                                  | 1
    fenced-mutex | 0 acquire nil ok 7 / 0 release nil fail "NotHeld"                                     | 1
    rw-lock      | 0 acquire nil ok nil / 0 release nil fail "not held"                                  | 1
    semaphore:2  | 0 acquire nil ok nil / 0 release nil fail {:code :not-held}                           | 1
    multi-lock   | 0 acquire nil ok nil / 0 release nil fail :not-held                                   | 1
    lease-lock   | 0 acquire {:ttl-ms_900} ok nil / 0 release nil fail :not-held                         | 1
    lease-lock   | 0 acquire {:ttl-ms_900} ok nil / 0 release nil fail :lease-ended                      | 1
    lease-lock   | 0 acquire {:ttl-ms_1} ok nil / 0 release nil fail :not-held                           | 0
    lease-lock   | 0 acquire {:ttl-ms_1} ok nil / 0 release nil fail :lease-ended                        | 0
    owner-mutex --fail did-not-happen | 0 acquire nil ok nil / 0 release nil fail :not-held              | 0
    owner-mutex  | 0 acquire nil ok nil / 0 release nil fail :refused / 0 release nil ok nil             | 0
    mutex        | 0 acquire nil ok nil / 0 release nil fail :refused / 0 release nil fail :not-held     | 1
    mutex        | 0 acquire nil ok nil / 1 release nil fail :not-held                                   | 0
    owner-mutex  | 0 acquire nil ok nil / 1 release nil fail :not-held                                   | 0
    mutex        | 0 acquire nil ok nil / 0 release nil ok nil / 1 acquire nil ok nil / 0 release nil fail :not-held         | 0
    mutex        | 0 acquire nil ok nil / 0 release nil info :timeout / 1 acquire nil ok nil / 0 release nil fail :not-held  | 0
    owner-mutex  | 0 acquire nil ok nil / 0 release nil info :timeout / 1 acquire nil ok nil / 0 release nil fail :not-held  | 0
    mutex        | 0 acquire nil info :timeout / 1 acquire nil ok nil / 0 release nil fail :not-held     | 0
    owner-mutex  | 0 acquire nil fail :lock-held / 0 acquire nil ok nil                                  | 0
"#;

#[test]
fn check_counts_a_failure_only_if_it_is_evidence() {
    for cells in rows(FAILURES) {
        let output = check_text(&sequential(cells[1]), &format!("--model {}", cells[0]));
        let status = cells[2].parse().ok();
        assert_eq!(output.status.code(), status, "{cells:?}: {output:?}");
    }
}

/// Columns: the options, a whole file with ` / ` between its lines, the exit status, and a part of the output.
const FILES: &str = r#"
    --model mutex        | process,type,f,key                                   | 3 | the history is empty
    --model mutex        | []                                                   | 3 | the history is empty
    --model transactions | ; only a comment                                     | 3 | the history is empty
    --model mutex        | process,type,f / 0,invoke,acquire / 0,info,acquire   | 2 | no operation succeeded
    --model register     | process,type,f / 0,invoke,read / 0,fail,read         | 2 | no operation succeeded
    --format edn         | {:process 0 :type :invoke :value [[:r :x]]} / {:process 0 :type :ok :value [[:r :x nil]]} | 0 | valid
    --format edn         | {:process 0 :type :invoke :value [[:r :x]]} / {:process 0 :type :ok :value [[:r :x]]}     | 3 | what list :x held
    --format edn         | {:process 0 :type :invoke :value [[:append 1 1]]} / {:process 0 :type :fail} | 2 | no transaction succeeded
    --format edn         | {:process 0 :type :invoke :f :read} / {:process 0 :type :fail}               | 3 | line 2: the event has no `f`
    --format edn         | {:process 0 :type :invoke :value [[:w 1 1]]} / {:process 0 :type :fail}      | 3 | Elle can check this
    --format edn         | {:type :invoke :f :read :value [[:r 0 nil]]}                                 | 3 | Elle can check this
    --format csv         | process,type,f,value / 0,invoke,write,1.10 / 0,ok,write, / 0,invoke,read, / 0,ok,read,1.1 | 3 | line 5: `value` has 1.1
    --format csv         | process,type,f,value / 0,invoke,write,1 / 0,ok,write, / 0,invoke,read,\N / 0,ok,read,1.0  | 0 | valid
    --format csv         | process,type,f,value / 0,invoke,read, / 0,ok,read,[1]                        | 3 | do not identify a model
    --format edn         | {:process 0 :type :invoke :f :read} / {:process 0 :type :ok :f :read :value {:term 1}} | 3 | do not identify a model
    --model kv           | process,type,f,key,value / 0,invoke,append,k,SAND / 0,ok,append,k, / 0,invoke,append,k,X / 0,ok,append,k, / 0,invoke,get,k, / 0,ok,get,k,SANDX | 0 | valid
    --model set          | process,type,f,value / 0,invoke,add,NA / 0,ok,add,NA / 0,invoke,read, / 0,ok,read,"[""NA""]" | 0 | valid
    --format csv         | process,type,f,value / 0,invoke,write,VERO / 0,ok,write, / 0,invoke,write,WAAR / 0,ok,write, / 0,invoke,read, / 0,ok,read,VERO | 1 | invalid
    --format csv         | process,type,f,value / 0,invoke,write,NaN / 0,ok,write, / 0,invoke,read, / 0,ok,read,     | 1 | invalid
    --format csv         | process,type,f,value / 0,invoke,read,NA / 0,ok,read,NA / 0,invoke,write,a / 0,ok,write,NA | 0 | valid
    --format csv         | process,type,f,value / 0,invoke,write,NA / 0,ok,write,NA / 0,invoke,read,NA / 0,ok,read,NA | 3 | line 4: `value` has NA
    --format csv         | process,type,f,value / 0,invoke,write,1 / 0,ok,write, / 0,invoke,read, / 0,ok,read,#N/A   | 3 | an error of a spreadsheet
    --format csv         | process,type,f,value / 0,invoke,write,1e+20 / 0,ok,write, / 0,invoke,read, / 0,ok,read,1e+20 | 0 | valid
    --format csv         | process,type,f,value / 0,invoke,write,1.88244e+15 / 0,ok,write,                           | 3 | rounded
    --format csv         | process,type,f,value,time / 0,invoke,write,1,1.7e+18 / 0,ok,write,1,1.8e+18               | 2 | no read succeeded
    --format csv         | process,type,f,value,time / 0,invoke,write,1,1.7E+18 / 0,ok,write,1,1.7E+18               | 3 | line 3: `time` has 1.7E+18
    --model mutex        | process,type,f,time / 0,invoke,acquire,1.7981234567890124e+18 / 0,ok,acquire,1.7981234568e+18 | 0 | valid
    --format edn         | {:process 0 :type :invoke :key :a :value [[:append 1 1]]} / {:process 0 :type :ok :key :a :value [[:append 1 1]]} / {:process 0 :type :invoke :key :b :value [[:r 1 []]]} / {:process 0 :type :ok :key :b :value [[:r 1 []]]} | 3 | line 3: an earlier `txn` uses list 1
    --ignore key         | {:process 0 :type :invoke :key :a :value [[:append 1 1]]} / {:process 0 :type :ok :key :a :value [[:append 1 1]]} / {:process 0 :type :invoke :key :b :value [[:r 1 []]]} / {:process 0 :type :ok :key :b :value [[:r 1 []]]} | 1 | invalid
    --model transactions:serializable | {:process 0 :type :invoke :key :a :value [[:append 1 1]]} / {:process 0 :type :ok :key :a :value [[:append 1 1]]} / {:process 0 :type :invoke :key :a :value [[:append 1 2] [:r 1 [2]]]} / {:process 0 :type :ok :key :a :value [[:append 1 2] [:r 1 [2]]]} | 0 | valid
"#;

#[test]
fn check_reads_or_refuses_whole_files() {
    for cells in rows(FILES) {
        let output = check_text(&cells[1].replace(" / ", "\n"), cells[0]);
        assert_said(&output, cells[2].parse().unwrap(), &[cells[3]]);
    }
}

#[test]
fn check_points_from_the_text_history_of_jepsen_to_the_edn() {
    for text in [
        "0\t:invoke\t:read\tnil\n",
        "\n:nemesis  :info  :start  nil\n",
        "0  3  :invoke  :write  1\n",
    ] {
        for options in ["", "--format edn", "--format etcd"] {
            assert_said(&check_text(text, options), 3, &["Check history.edn"]);
        }
    }
    for text in [
        "INFO  jepsen.util - 0\t:invoke\t:read\tnil\nINFO  jepsen.util - 0\t:ok\t:read\tnil\n",
        "{:process 0 :type :invoke :f :read}\n{:process 0 :type :ok :f :read :value nil}\n",
        "3 nodes\nprocess,type,f,value\n0,invoke,read,\n0,ok,read,\n",
        "process\ttype\tf\tvalue\n0\t:invoke\t:read\tnil\n0\t:ok\t:read\tnil\n",
    ] {
        assert_said(&check_text(text, ""), 0, &[]);
    }
}

/// Columns: the model, a column of a table, its cells in two acquires, the exit status, and a part of the output. With
/// `fenced-mutex`, the first holder releases the lock.
const CELLS: &str = r"
    mutex        | key      | 1.10 1.1                              | 0 | valid
    mutex        | lock     | 007 7                                 | 0 | valid
    mutex        | key      | 1e3 1000                              | 0 | valid
    mutex        | key      | TRUE true                             | 0 | valid
    mutex        | key      | 1.10 1.10                             | 1 | invalid
    mutex        | key      | 1 1.0                                 | 3 | `key` has 1.0
    mutex        | key      | 1.23457E+11 1.23457E+11               | 3 | rounded
    mutex        | key      | #REF! #REF!                           | 3 | an error of a spreadsheet
    mutex        | key      | nan NaN                               | 0 | valid
    mutex        | key      | #BEZUG! #BEZUG!                       | 3 | an error of a spreadsheet
    mutex        | value    | WAHR falsch                           | 0 | valid
    mutex        | value    | 真 假                                 | 0 | valid
    mutex        | value    | TRUE #ZAHL!                           | 3 | an error of a spreadsheet
    mutex        | value    | TRUE Err:502                          | 3 | an error of a spreadsheet
    mutex        | value    | TRUE nein                             | 3 | line 5: the `acquire` returns nein
    mutex        | value    | TRUE OK                               | 1 | invalid
    mutex        | acquired | Wahr Falsch                           | 0 | valid
    mutex        | acquired | TRUE #NAME?                           | 3 | an error of a spreadsheet
    mutex        | lease    | 7 NaN                                 | 3 | may be a text or mean nothing
    mutex        | shard    | NA EU                                 | 3 | `shard` may name the lock
    mutex        | shard    | 1.10 1.1                              | 3 | `shard` may name the lock
    mutex        | acquired | WAHR FALSCH                           | 0 | valid
    mutex        | acquired | VRAI VRAI                             | 1 | invalid
    mutex        | acquired | ja nein                               | 3 | its `acquired` may say that it failed
    mutex        | error    | \N \N                                 | 1 | invalid
    mutex        | token    | 7 \N                                  | 3 | may say that it failed
    fenced-mutex | token    | 1.88244E+15 1.88244E+15               | 3 | line 3: `token` has 1.88244E+15
    fenced-mutex | token    | 1882440123456780 1882440123456780     | 3 | look rounded
    fenced-mutex | token    | 18014398509481984 18014398509481984   | 3 | look rounded
    fenced-mutex | token    | 1882440123456781 1882440123456781     | 1 | invalid
    fenced-mutex | token    | 1882440123456790 1882440123456780     | 1 | invalid
";

#[test]
fn check_reads_cells_as_their_writer_meant() {
    for cells in rows(CELLS) {
        let (one, other) = cells[2].split_once(' ').unwrap();
        let is_name = ["key", "lock", "shard"].contains(&cells[1]);
        let acquire = |process, cell| {
            let asked = if is_name { cell } else { "" };
            format!("{process},invoke,acquire,{asked}\n{process},ok,acquire,{cell}\n")
        };
        let release = match cells[0] {
            "fenced-mutex" => "0,invoke,release,\n0,ok,release,\n",
            _ => "",
        };
        let (first, second) = (acquire(0, one), acquire(1, other));
        let text = format!("process,type,f,{}\n{first}{release}{second}", cells[1]);
        let output = check_text(&text, &format!("--model {}", cells[0]));
        assert_said(&output, cells[3].parse().unwrap(), &[cells[4]]);
    }
}

/// Columns: the options, the answers of reads, the exit status, and a part of the output.
const BANKS: &str = "
    --format edn              | {0 30, 1 0} / {0 12, 1 18}               | 0 | model bank (guessed)
    --model bank              | {0 31, 1 0} / {0 12, 1 18} / {0 0, 1 30} | 1 | a total of 31 instead of 30
    --model bank:40           | {0 30, 1 0}                              | 1 | a total of 30 instead of 40
    --model bank              | {0 30, 1 0} / {0 31, 1 -1}               | 1 | below zero
    --allow-negative-balances | {0 30, 1 0} / {0 31, 1 -1}               | 0 | valid
    --model bank              | {0 10} / {0 10, 1 10}                    | 3 | --model bank:TOTAL
    --model bank              | {0 30, 1 0}                              | 2 | no totals were compared
    --model bank              | {} / {}                                  | 2 | no totals were compared
    --model bank:0            | {}                                       | 2 | no read shows an account
    --model bank:30           | {0 30, 1 0}                              | 0 | valid
";

#[test]
fn check_verifies_the_total_of_a_bank() {
    for cells in rows(BANKS) {
        let read = |answer| edn(0, "invoke", "read", "nil") + &edn(0, "ok", "read", answer);
        let transfer = ["invoke", "ok"].map(|kind| edn(0, kind, "transfer", "nil"));
        let reads = cells[1].split(" / ").map(read);
        let text: String = transfer.into_iter().chain(reads).collect();
        assert_said(
            &check_text(&text, cells[0]),
            cells[2].parse().unwrap(),
            &[cells[3]],
        );
    }
}

#[test]
fn check_refuses_input_beyond_the_memory_limit() {
    let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
    gzip.write_all(&vec![b' '; 1 << 20]).unwrap();
    let commas = format!("process,type,f\n{}", ",".repeat(5_000_000));
    let dense = edn(
        0,
        "invoke",
        "write",
        format!("[{}]", "0 ".repeat(4_000_000)),
    );
    let folder = folder(&[("dense", &dense), ("commas", &commas)]);
    std::fs::write(
        folder.path().join("bomb"),
        gzip.finish().unwrap().repeat(700),
    )
    .unwrap();
    for input in ["bomb", "- < bomb", "valid --log bomb", "dense", "commas"] {
        let output = check(&folder, &format!("--memory-mib 100 {input}"));
        assert_said(&output, 3, &["increase --memory-mib"]);
    }
}

#[test]
fn check_accepts_input_within_the_memory_limit() {
    // It takes about 42 MiB.
    let event = |index: usize| {
        let (kind, time) = (["invoke", "ok"][index % 2], 1_000_000_000 + index);
        format!(
            "{{:index {index}, :time {time}, :type :{kind}, :process 0, :f :read, :value nil}}\n"
        )
    };
    let text: String = (0..60_000).map(event).collect();
    assert_said(&check_text(&text, "--memory-mib 64"), 0, &["valid"]);
}

#[test]
fn check_decides_many_reads_before_many_unread_appends() {
    let txn = |steps: &str| edn(0, "invoke", "txn", steps) + &edn(0, "ok", "txn", steps);
    let read = txn("[[:r :x []]]");
    let appends = (0..1_500).map(|element| txn(&format!("[[:append :x {element}]]")));
    let text = read.repeat(1_500) + &appends.collect::<String>();
    assert_said(&check_text(&text, ""), 0, &["valid"]);
    assert_said(
        &check_text(&(text + &read), ""),
        1,
        &["it read list :x without"],
    );
}

#[test]
fn check_finds_an_element_that_a_queue_answers_twice() {
    // Too many enqueues at once for a search of all orders.
    let mut text = String::new();
    for kind in ["invoke", "ok"] {
        for element in 0..30 {
            text += &edn(element, kind, "enqueue", element);
        }
    }
    for element in (0..30).chain([7]) {
        text += &edn(0, "invoke", "dequeue", "nil");
        text += &edn(0, "ok", "dequeue", element);
    }
    let output = check_text(&text, "--memory-mib 10");
    assert_said(&output, 1, &["dequeue -> 7"]);
}

#[test]
fn check_decides_large_sets_in_little_memory() {
    for (change, model) in [("add", "set"), ("append", "list"), ("enqueue", "queue")] {
        let mut text = String::new();
        for element in 0..20_000 {
            for kind in ["invoke", "ok"] {
                text += &edn(0, kind, change, element);
            }
        }
        let all = (0..20_000).join(" ");
        let (looks, answer) = match model {
            "queue" => ("dequeue", "0".to_owned()),
            _ => ("read", format!("[{all}]")),
        };
        text += &edn(1, "invoke", looks, "nil");
        text += &edn(1, "ok", looks, answer);
        let output = check_text(&text, &format!("--model {model} --memory-mib 100"));
        assert_said(&output, 0, &["valid"]);
    }
}

#[test]
fn check_places_enqueues_of_unknown_outcome_in_little_memory() {
    let mut text = String::new();
    for element in 0..8_000 {
        let kind = if element % 50 == 0 { "info" } else { "ok" };
        text += &edn(0, "invoke", "enqueue", element);
        text += &edn(0, kind, "enqueue", element);
    }
    for element in 0..8_000 {
        text += &edn(0, "invoke", "dequeue", "nil");
        text += &edn(0, "ok", "dequeue", element);
    }
    let output = check_text(&text, "--memory-mib 100");
    assert_said(&output, 0, &["valid"]);
}

#[test]
fn check_escapes_control_characters() {
    let text = INVALID
        .replace(":value 7", ":value \"\u{1b}[31m\u{202e}\u{9b}\"")
        .replace(":value 1", ":value \"one\"");
    let output = check_text(&text, "");
    assert_said(&output, 1, &["\\u001b[31m"]);
    let said = String::from_utf8(output.stdout).unwrap();
    assert!(!said.contains(['\u{1b}', '\u{202e}', '\u{9b}']));
}

mod real_time {
    use super::*;

    #[test]
    #[ignore = "real time: `make campaigns` runs it"]
    fn check_of_a_register_takes_linear_time() {
        // Three clients write and read at the same time, so the search always has a choice, and often chooses wrongly.
        let mut text = String::new();
        for round in 1..=100_000 {
            let (one, other) = (2 * round, 2 * round + 1);
            for (kind, answer) in [("invoke", "nil".to_owned()), ("ok", one.to_string())] {
                text += &edn(0, kind, "write", one);
                text += &edn(1, kind, "write", other);
                text += &edn(2, kind, "read", answer);
            }
        }
        // A search that copies its order at every dead end would copy 20 GB here.
        assert_said(&check_text(&text, "--timeout 60s"), 0, &[]);
    }
}
