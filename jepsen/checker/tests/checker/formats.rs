//! Tests which histories each format accepts, and how malformed histories are reported.

use jepsen_checker::format::{Format, write_edn};
use jepsen_checker::models::AnyModel;
use jepsen_checker::{Budget, FailMeaning, History, Malformed, OperationOutcome, Value};

fn read(format: Format, text: &str) -> Result<History, Malformed> {
    format.read(text.as_bytes(), FailMeaning::DidNotHappen)
}

fn edn(text: &str) -> Result<History, Malformed> {
    read(Format::Edn, text)
}

fn written(history: &History) -> String {
    let mut text = Vec::new();
    write_edn(history, &mut text).unwrap();
    String::from_utf8(text).unwrap()
}

#[test]
fn read_accepts_edn_of_every_shape() {
    let history = edn("; a comment
        ({:index 3, :type :invoke :f :cas,
          :value [1 -2] :process 0 :time 5 :unknown #{1 2}}
         #_ {:dropped true}
         #jepsen.history.Op{:process :nemesis, :type :info, :f :start, :value {\"a\" 1.50, :b nil}}
         {:process 0 :type :fail :f cas :value (1 -2) :error [:not-found \"no \\\"x\\\" \\u00e9\"]
          :time 7 :index 9 :request \"r-1\" :position \"12.3\"})")
    .unwrap();
    let expected = r#"[{:process 0, :type :invoke, :f :cas, :value [1 -2], :time 5, :index 3}
 {:process :nemesis, :type :info, :f :start, :value {"a" 1.5, :b nil}}
 {:process 0, :type :fail, :f :cas, :value [1 -2], :error [:not-found "no \"x\" é"], :time 7, :request "r-1", :position "12.3", :index 9}]
"#;
    assert_eq!(written(&history), expected);
    assert_eq!(history.events()[1].line, 5);
}

/// Each row has a history (`/` is a line break), the line of the error, and a part of the message. `INVOKE` and `INFO`
/// are events of one operation. `TIMED` is an `INVOKE` with a time and an index.
const MALFORMED: &str = r#"
    INVOKE / INVOKE                         | 2 | while its `read` of line 1 is pending
    INVOKE / INFO / INFO                    | 3 | which it did not invoke
    INFO                                    | 1 | which it did not invoke
    {:process 0 :type :invoke :f 7}         | 1 | `f` is the name of a function, not 7
    {:process 0 :type :began :f :read}      | 1 | one of invoke, ok, fail and info, not :began
    {:process -1 :type :invoke :f :read}    | 1 | a number from 0 or a name, not -1
    {:type :invoke :f :read}                | 1 | the event has no `process`
    INVOKE / {:process 0 :type :ok :f :cas} | 2 | completes `cas`, but its `read`
    / INVOKE / ]                            | 3 | no value begins with ']'
    [INVOKE /                               | 2 | the history ends without `]`
    [INVOKE / ] 1                           | 2 | something follows the end
    {:process 0 :process 1}                 | 1 | the map has :process twice
    {:process 0 :type}                      | 1 | the map has no value for :type
    / / {:process "0                        | 3 | a string has no end
    7                                       | 1 | an event is a map, not 7
    TIMED / {:process 0 :type :ok :f :read :time 3}   | 2 | at 3 ns, before it began at 9 ns
    TIMED / {:process 0 :type :ok :f :read :index 9}  | 2 | indexes must increase
    {:process 0 :type :invoke :f :read :position "x"} | 1 | two numbers, `index.ordinal`
    {:process :worker :type :ok :f :read}             | 1 | which it did not invoke
    {:process 0 :type :ok :f :read :error :timeout}   | 1 | the event is `ok`, and has the error :timeout
"#;

#[test]
fn read_names_the_malformed_line() {
    for parts in rows(MALFORMED) {
        let text = parts[0]
            .replace('/', "\n")
            .replace(
                "TIMED",
                "{:time 9 :index 9 :process 0 :type :invoke :f :read}",
            )
            .replace("INVOKE", "{:process 0 :type :invoke :f :read}")
            .replace("INFO", "{:process 0 :type :info :f :read}");
        let Malformed { line, problem } = edn(&text).unwrap_err();
        assert!(problem.contains(parts[2]), "{text:?}: {problem:?}");
        assert_eq!(line.to_string(), parts[1], "{text:?}: {problem:?}");
    }
    for opening in ["[", "{", "#_[", "#a "] {
        let deep = edn(&format!("[{}", opening.repeat(100_000))).unwrap_err();
        assert_eq!(deep.problem, "values nest deeper than 64", "{opening}");
    }
    let deep = read(Format::JsonLines, &"[".repeat(100_000)).unwrap_err();
    assert!(deep.problem.contains("invalid JSON"), "{deep}");
    let nested = format!("{{\"a\":{}{}}}", "[".repeat(100), "]".repeat(100));
    let nested = read(Format::JsonLines, &nested).unwrap_err();
    assert!(nested.problem.contains("nest deeper than 64"), "{nested}");
}

#[test]
fn read_skips_discarded_values() {
    let discarded = format!("{}{}", "#_ ".repeat(100_000), "1 ".repeat(100_000));
    let text = format!("{discarded} {{:process 0 :type :invoke :f :read}}");
    assert_eq!(edn(&text).unwrap().operations().len(), 1);
}

#[test]
fn read_shortens_large_values_in_errors() {
    let large = format!("{{\"a\":\"{}\"}}", "x".repeat(1_000_000));
    let problem = read(Format::JsonLines, &large).unwrap_err().problem;
    assert!(problem.len() < 500, "{} bytes", problem.len());
}

/// Each row has an event as other programs write it, its `ANSWER`, and the expected function, key and answer.
const WRITTEN: &str = r#"
    {"process":"0","type":"KIND","f":"read","value":ANSWER}        | 1.0                  | read nil 1
    {"Process":0.0,"Type":"KIND","F":"Read","Value":ANSWER}        | 7e0                  | read nil 7
    {":process":0,":type":":KIND",":f":":read",":value":ANSWER}    | 18446744073709551617 | read nil 18446744073709551617
    {"process":0,"type":"KIND","f":"read","register":"a","value":ANSWER} | 3            | read "a" 3
    {"process":"client-1","type":"KIND","f":"read","value":ANSWER} | null                 | read nil nil
    {"process":0,"type":"KIND","f":"acquire","lock":"a","value":ANSWER}, | "7"            | acquire "a" "7"
    {"process":0,"type":"KIND","f":"release","Key":"a","value":ANSWER}   | null           | release "a" nil
    {"process":0,"type":"KIND","f":"acquire","lockName":"a","fence":ANSWER} | 7           | acquire "a" {"fence" 7}
    {"process":0,"type":"KIND","f":"renew","session":"s","value":ANSWER} | {"ttlMs": 9}   | renew nil {"session" "s", "ttlMs" 9}
    { "process": 0, / "type": "KIND", / "f": "read", "value": ANSWER }   | [1, / 2.50]    | read nil [1 2.5]
"#;

#[test]
fn read_accepts_what_programs_write() {
    for row in rows(WRITTEN) {
        let event = |kind: &str, answer: &str| {
            let event = row[0].replace("KIND", kind).replace("ANSWER", answer);
            event.replace('/', "\n")
        };
        let events = [event("invoke", "null"), event("ok", row[1])];
        let array = format!("{{\"history\": [{}]}}", events.join(",").replace(",,", ","));
        for text in [events.join("\n"), array.replace(",]", "]")] {
            let history =
                read(Format::JsonLines, &text).unwrap_or_else(|why| panic!("{text}: {why}"));
            let operation = &history.operations()[0];
            let OperationOutcome::Ok(answer) = &operation.outcome else {
                panic!("{text}")
            };
            let key = operation.key.clone().unwrap_or_default();
            let found = format!("{} {key} {answer}", operation.function);
            assert_eq!(found, row[2], "{text}");
        }
    }
}

#[test]
fn read_takes_false_for_a_failed_acquire() {
    for answer in [
        r#""value":false"#,
        r#""value":"False""#,
        r#""value":{"acquired":"false"}"#,
        r#""success":false"#,
    ] {
        let event = |kind: &str, fields: &str| {
            format!(r#"{{"process":0,"type":"{kind}","f":"acquire",{fields}}}"#)
        };
        let text = [event("invoke", r#""value":null"#), event("ok", answer)].concat();
        let history = read(Format::JsonLines, &text).unwrap();
        let outcome = &history.operations()[0].outcome;
        assert!(matches!(outcome, OperationOutcome::Fail(_)), "{answer}");
    }
}

#[test]
fn read_csv_accepts_any_delimiter() {
    let table = "process;type;f;value;time\r\n0;invoke;write;[1, 2];0.5\r\n0;ok;write;\"[1, 2]\";0.75\r\n1;invoke;write;word;1\r\n1;ok;write;word;2\r\n";
    let from_excel = format!("sep=;\r\n{table}   \r\n;;;;\r\n");
    for table in [table.to_owned(), table.replace(';', "\t"), from_excel] {
        let history = read(Format::Csv, &table).unwrap();
        let [one, other] = history.operations() else {
            panic!("two operations")
        };
        assert_eq!(one.input, Value::list([1.into(), 2.into()]));
        assert_eq!(other.outcome, OperationOutcome::Ok("word".into()));
    }
    let short = read(Format::Csv, "process,type,f\n0,invoke\n").unwrap_err();
    assert_eq!(short.line, 2);
}

/// Each row has the two operations of an ambiguous history, and a part of the error message.
const UNCLEAR: &str = r#"
    write :value 1 | read :value "1"   | the `read` returns "1", where 1 is meant
    write :value "1" | read :value 1   | the `read` returns 1, where "1" is meant
    write :value 1 | read :value "None" | where nil is meant
    write :value 1 :key 7 | read :value 1 | the `read` has no `key`
    acquire :lock 7 | acquire          | the `acquire` has no `key`
    write :value {:a 1} | read :value [1]          | where a value such as {:a 1} is meant
    add :value [1 2] | read :value [1 2]           | where a value such as [1 2] is meant
    txn :value [[:append 1 7]] | txn :value [[:r 1 ["7"]]] | where 7 is meant
    write :value 1 :tiem 3 | read :value 1 | the event has no `time`, but `tiem`
"#;

#[test]
fn read_refuses_ambiguous_histories() {
    for row in rows(UNCLEAR) {
        let event = |process: u32, kind: &str, event: &str| {
            let answers = kind == "ok" || !event.starts_with("read");
            let end = event.find(" :value").filter(|_| !answers);
            let event = &event[..end.unwrap_or(event.len())];
            format!("{{:process {process} :type :{kind} :f :{event}}}\n")
        };
        let events = (0..)
            .zip(&row[..2])
            .flat_map(|(process, words)| ["invoke", "ok"].map(|kind| event(process, kind, words)));
        let text: String = events.collect();
        let read = Format::Edn.read_with(text.as_bytes(), FailMeaning::DidNotHappen, None, None);
        let problem = read.unwrap_err().problem;
        assert!(problem.contains(row[2]), "{text}{problem}");
    }
}

/// Splits a table into rows and cells. Each line is a row, and ` | ` separates the cells.
fn rows(table: &str) -> impl Iterator<Item = Vec<&str>> {
    table
        .lines()
        .filter(|line| !line.is_empty())
        .map(|line| line.split(" | ").map(str::trim).collect())
}

#[test]
fn read_names_the_line_in_every_format() {
    let table = r#"
        jsonl | / {                     | line 2: invalid JSON
        jsonl | {"a":0,"a":0}           | line 1: invalid JSON
        etcd | LOG:invoke :read nil/no | line 2: a line is `INFO
        etcd | LOG:begin :read nil     | line 1: ":begin" is none of
        etcd | LOG:invoke :cas [1      | line 1: no `]`
        etcd | LOG:invoke :read        | line 1: a line is `INFO"#;
    for row in rows(table) {
        let text = row[1]
            .replace('/', "\n")
            .replace("LOG", "INFO  jepsen.util - 0 ");
        let found = read(row[0].parse().unwrap(), &text)
            .unwrap_err()
            .to_string();
        assert!(found.starts_with(row[2]), "{text:?}: {found}");
    }
    let not_text = Format::Edn.read(b"\n\xff", FailMeaning::DidNotHappen);
    let error = not_text.unwrap_err().to_string();
    assert_eq!(error, "line 2: this is not UTF-8 text");
}

#[test]
fn check_names_the_line_of_an_unsupported_operation() {
    let table = r#"
        register     | cas                               | a register supports read and write, not `cas`
        cas-register | cas :value 3                      | `cas` takes [from to], not 3
        fenced-mutex | acquire :value {:mode :shared}    | a fenced-mutex has no mode `shared`
        multi-lock   | acquire :value {:locks [1 1]}     | `acquire`: `locks` has 1 twice
        kv           | get                               | `get` has no `key`
        lease-lock   | renew                             | `renew` names neither a lease nor a lock
        lease-lock   | acquire :value {:lease "a"}       | `acquire` has no `time`"#;
    for row in rows(table) {
        let model: AnyModel = row[0].parse().unwrap();
        let history = edn(&format!("\n{{:process 0 :type :invoke :f {}}}", row[1])).unwrap();
        let error = model
            .check(&history, &Budget::GENEROUS)
            .unwrap_err()
            .to_string();
        assert!(error.starts_with(&format!("line 2: {}", row[2])), "{error}");
    }
    let unknown = "mutexes".parse::<AnyModel>().unwrap_err();
    assert!(unknown.to_string().contains("fenced-mutex"));
    for model in AnyModel::all() {
        assert_eq!(model.name().parse(), Ok(model));
    }
}

#[test]
fn read_csv_finds_the_header_and_keeps_line_numbers() {
    for preamble in [
        "Lock test, \"staging\n\n",
        "# exported today\n# time, process, type, f\n",
        "Status;ok;\r\n;;\r\n",
        "sep=;\ngrouped by;process;type\n",
    ] {
        let text = format!("{preamble}process;type;f\n0;invoke;read\n0;ok;read\n");
        let history = read(Format::Csv, &text).unwrap();
        let lines: Vec<u64> = history.events().iter().map(|event| event.line).collect();
        assert_eq!(lines, [4, 5], "{preamble}");
    }
}

#[test]
fn read_csv_skips_comments_and_further_headers_but_no_event() {
    let file = "# client log, part 1\nprocess,type,f\n#1,invoke,read\n#1,ok,read\n#end\n";
    let history = read(Format::Csv, &file.repeat(2)).unwrap();
    assert_eq!(history.operations().len(), 2);
    let error = read(Format::Csv, &format!("title\n0,invoke,read\n{file}")).unwrap_err();
    assert!(
        error.to_string().starts_with("line 2: this event is above"),
        "{error}"
    );
}

#[test]
fn read_csv_skips_any_number_of_delimiter_lines() {
    let text = format!("{}process;type;f\n0;done;read\n", "sep=;\n".repeat(200_000));
    assert_eq!(read(Format::Csv, &text).unwrap_err().line, 200_002);
}

#[test]
fn read_csv_refuses_an_endless_name_of_a_column() {
    let text = format!("process,type,f,{}\n0,invoke,read,1\n", "x".repeat(1_025));
    let error = read(Format::Csv, &text).unwrap_err();
    assert_eq!(
        error.to_string(),
        "line 1: the name of column 4 is longer than 1024 bytes"
    );
}

#[test]
fn read_csv_does_not_copy_names_into_every_row() {
    let names: String = (0..20).map(|column| format!(",{column:x<1000}")).collect();
    let rows = format!("0,invoke,write,1{0}\n0,ok,write,1{0}\n", ",1".repeat(20));
    let text = format!("process,type,f,value{names}\n{}", rows.repeat(20));
    let used = allocation_counter::measure(|| drop(read(Format::Csv, &text).unwrap())).bytes_max;
    assert!(
        used <= 2 * Format::Csv.memory_bytes_for(text.as_bytes()),
        "{used} bytes"
    );
}

#[test]
fn read_refuses_a_date_with_an_endless_offset() {
    let time = "2026-12-24T06:00:00+00:9223372036854775807";
    let error = edn(&format!(
        "{{:process 0 :type :invoke :f :read :time {time:?}}}"
    ))
    .unwrap_err();
    assert!(
        error
            .problem
            .starts_with("`time` must be a non-negative number"),
        "{error}"
    );
}
