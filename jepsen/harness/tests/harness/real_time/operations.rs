//! Tests the adapter's features `membership`, `transfer` and `snapshots`.

use super::*;

/// Writes what it is asked to the file `asked`. The first attempt to remove a member fails.
const CALL: &str = r#"def note(*words):
    with open(pathlib.Path(__file__).resolve().with_name("asked"), "a+", encoding="utf-8") as asked:
        print(*words, file=asked, flush=True)
        asked.seek(0)
        return asked.read().count(words[0])


def call(request):
    if request["f"] == "leader":
        return {"type": "ok", "value": True}
    if request["f"] in ("transfer-leadership", "snapshot", "add-member", "remove-member"):
        count = note(request["f"], json.dumps(request["value"], sort_keys=True))
        return {"type": "info" if (request["f"], count) == ("remove-member", 1) else "ok"}
"#;

/// All nodes keep their data in one file, so any node can be removed.
const SHARED_DATA: &str = r#"def answer(request, leader, log):
    import fcntl
    with open(pathlib.Path(sys.argv[0]).with_name("all"), "a+", encoding="utf-8") as log:
        fcntl.flock(log, fcntl.LOCK_EX)
        log.seek(0)
        data.update(json.loads(line) for line in log)
        return answer_alone(request, None, log)


def answer_alone(request, leader, log):"#;

#[test]
#[ignore = "real time: `make campaigns` runs it"]
fn run_sends_an_adapter_the_requests_of_operators() {
    let folder = fixed_adapter();
    let adapter = [
        (
            r#""cas-register"]"#,
            r#""leader", "transfer", "membership", "snapshots"]"#,
        ),
        (r#""links"]"#, r#""transfer", "membership", "snapshot"]"#),
        ("def call(request):\n", CALL),
        ("spec[\"name\"] != \"n1\":", "spec.get(\"join\"):"),
        (
            "command.append(spec[\"peers\"][\"n1\"])",
            "note(\"joins\", spec[\"name\"], *spec[\"peers\"])",
        ),
    ];
    edit(&folder.path().join("my-adapter"), &adapter);
    let server = [("def answer(request, leader, log):", SHARED_DATA)];
    edit(&folder.path().join("kv_server.py"), &server);
    let arguments =
        "--nemesis transfer,membership,snapshot --time 30s --clients 3 --rate 30 --seed 1";
    run_adapter(folder.path(), arguments).must_end(0, "");
    let asked = std::fs::read_to_string(folder.path().join("asked")).unwrap();
    let place = |words| {
        asked
            .find(words)
            .unwrap_or_else(|| panic!("{words}: {asked}"))
    };
    let replacement = [
        r#"add-member {"name": "n4", "peer": "127."#,
        "joins n4 n1 n2 n3 n4\n",
        r#"remove-member {"name": "n"#,
    ];
    assert!(replacement.map(place).is_sorted(), "{asked}");
    place("transfer-leadership {\"to\": ");
    place("snapshot null");
}
