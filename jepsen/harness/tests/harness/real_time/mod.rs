//! Runs of a fixed length. On a busy machine, they do too little for a verdict.

mod adapters;
mod limits;
mod operations;

use super::*;

fn assert_valid(workload: &str, nemesis: &str, seed: u64) {
    let arguments = format!(
        "--workload {workload} --nemesis {nemesis} --nodes 3 --time 30s --rate 60 --seed {seed}"
    );
    Run::of(&arguments).must_end(0, "");
}

/// Defines a test for each workload. Together, the tests cover every group of faults.
macro_rules! workloads {
    ($($name:ident: $workload:literal under $nemesis:literal, seed $seed:literal;)*) => {
        $(
            #[test]
            #[ignore = "real time: `make campaigns` runs it"]
            fn $name() { assert_valid($workload, $nemesis, $seed); }
        )*
    };
}

workloads! {
    locks_are_valid: "lock" under "partition,restart", seed 61;
    a_fenced_counter_is_valid: "fenced-counter" under "kill,links", seed 62;
    reads_and_writes_are_valid: "read-write" under "pause,transfer", seed 63;
    lease_churn_is_valid: "lease-churn" under "disk,partition", seed 64;
    semaphores_are_valid: "semaphore" under "membership,clock-jump", seed 65;
    elections_are_valid: "election" under "kill,transfer", seed 66;
    two_resources_under_one_request_are_valid: "several-locks" under "power,pause", seed 67;
    blind_retries_are_valid: "blind-retries" under "disk,snapshot", seed 68;
    events_are_valid: "events" under "snapshot,kill", seed 69;
    failovers_are_valid: "failover" under "late,tokens", seed 70;
    fence_checks_are_valid: "fence-checks" under "late-replies,stall", seed 71;
    one_of_a_pool_is_valid: "one-of" under "kill,partition", seed 72;
    long_holds_are_valid: "long-holds" under "kill,partition,power", seed 74;
    late_holders_are_valid: "late-holders" under "pause,late", seed 75;
    runs_are_valid: "once" under "kill,partition,pause", seed 73;
}

#[test]
#[ignore = "real time: `make campaigns` runs it"]
fn run_finds_palisade_valid() {
    let nemesis = "partition,kill,pause,restart";
    let arguments = "--workload mixed --nodes 3 --time 30s --rate 120 --seed 17";
    let run = Run::of(&format!("{arguments} --nemesis {nemesis}"));
    run.must_end(0, "");
    for check in ["specification", "answers"] {
        assert_eq!(run.check(check)["verdict"], "valid", "{check}");
    }
    run.must_have_all_files(17);
}

#[test]
#[ignore = "real time: `make campaigns` runs it"]
fn campaign_fails_if_a_rare_state_is_never_reached() {
    let (programs, out) = (temporary_folder(), temporary_folder());
    let harness = programs.path().join("palisade-jepsen");
    std::os::unix::fs::symlink(jepsen().get_program(), harness).unwrap();
    let output = Command::new("../../tests/campaigns/jepsen")
        .env("JEPSEN_BIN", programs.path())
        .env("PALISADE_BIN_DIR", palisaded().parent().unwrap())
        .env("JEPSEN_OUT", out.path())
        .envs([("JEPSEN_WORKLOADS", "failover"), ("JEPSEN_GROUPS", "none")])
        .envs([("JEPSEN_TIME", "5s"), ("JEPSEN_LONG_RUNS", "0")])
        .output()
        .unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    // Without faults no leader is deposed, but impatient clients repeat their requests.
    assert!(errors.contains("read-at-deposed-leader"), "{output:?}");
    assert!(!errors.contains("repeat-meets-old-attempt"), "{output:?}");
}

#[test]
#[ignore = "real time: `make campaigns` runs it"]
fn run_pauses_clients_that_use_resources() {
    let arguments = "--workload fenced-counter --nodes 3 --time 25s --rate 200 --seed 2";
    let run = Run::of(&format!("{arguments} --nemesis pause-clients"));
    run.must_end(0, "");
    assert_eq!(run.check("guarded resource")["verdict"], "valid");
    let control = run.check("unguarded resource");
    assert!(control["findings"][0].is_object(), "{control}");
}

#[test]
#[ignore = "real time: `make campaigns` runs it"]
fn run_is_unknown_if_a_fault_could_not_happen() {
    let run = Run::of("--nemesis partition-majority-ring --nodes 3 --time 5s --seed 1");
    run.must_end(2, "");
    let coverage = run.check("coverage");
    let why = coverage["explanation"].to_string();
    assert!(why.contains("partition-majority-ring"), "{coverage}");
}

#[test]
#[ignore = "real time: `make campaigns` runs it"]
fn new_adapter_finds_the_bug_of_its_server() {
    let folder = temporary_folder();
    new_adapter(folder.path());
    let run = run_adapter(folder.path(), "--nemesis partition --time 4s --seed 1");
    run.must_end(1, "");
    let check = run.check("register");
    assert_eq!(check["verdict"], "invalid", "{check}");
    let found = check["findings"][0]["words"].as_str().unwrap();
    assert!(found.starts_with("no order explains read"), "{found}");
    assert!(run.words().contains("report.html"), "{}", run.words());
    assert!(run.folder.path().join("linearizability.html").is_file());
}

#[test]
#[ignore = "real time: `make campaigns` runs it"]
fn run_finds_the_writes_that_a_rollback_loses() {
    let folder = fixed_adapter();
    edit(
        &folder.path().join("my-adapter"),
        &[("\"links\"]", "\"rollback\"]")],
    );
    let run = run_adapter(
        folder.path(),
        "--nemesis rollback --nodes 1 --time 5s --seed 1",
    );
    run.must_end(1, "no order explains");
}

#[test]
#[ignore = "real time: `make campaigns` runs it"]
fn new_adapter_is_valid_without_the_bug() {
    let folder = fixed_adapter();
    run_adapter(
        folder.path(),
        "--workload mixed --nemesis partition --time 20s --seed 1",
    )
    .must_end(0, "");
}

#[test]
#[ignore = "real time: `make campaigns` runs it"]
fn run_accepts_any_exit_status_after_a_stop() {
    let folder = fixed_adapter();
    let like_java =
        "import os, signal\nsignal.signal(signal.SIGTERM, lambda *_: os._exit(143))\n\nmain(";
    let server = folder.path().join("kv_server.py");
    edit(&server, &[("\nmain(", like_java)]);
    let run = run_adapter(folder.path(), "--nemesis none --time 5s --seed 1");
    run.must_end(0, "");
    let nodes = run.check("nodes")["explanation"].to_string();
    assert!(nodes.contains("n1 exited with exit status: 143"), "{nodes}");
}

#[test]
#[ignore = "real time: `make campaigns` runs it"]
fn run_reports_a_crash_during_a_rolling_restart() {
    let folder = fixed_adapter();
    let crashes_once = r#"
starts = pathlib.Path(sys.argv[1] + ".starts")
starts.write_text(starts.read_text() + "x" if starts.exists() else "x")
if starts.read_text() == "xx":
    sys.exit("crashed at the second start")
main("#;
    let server = folder.path().join("kv_server.py");
    edit(&server, &[("\nmain(", crashes_once)]);
    let arguments = "--nemesis restart-rolling --time 10s --seed 1";
    let run = run_adapter(folder.path(), arguments);
    run.must_end(1, "its last lines: crashed at the second start");
}

#[test]
#[ignore = "real time: `make campaigns` runs it"]
fn run_is_unknown_if_the_system_was_always_down() {
    let folder = fixed_adapter();
    let fails = "def call(request):\n    return {\"type\": \"info\"}\n";
    edit(
        &folder.path().join("my-adapter"),
        &[("def call(request):\n", fails)],
    );
    let run = run_adapter(
        folder.path(),
        "--nemesis kill-one --time 1s --rate 5 --seed 1",
    );
    run.must_end(
        2,
        "no fault `kill-one` was covered: no key of `register` was written",
    );
}

#[test]
#[ignore = "real time: `make campaigns` runs it"]
fn run_calls_setup_once() {
    let folder = fixed_adapter();
    let adapter = folder.path().join("my-adapter");
    // The first attempt at `setup` fails. A client that starts before the second attempt fails the `assert`.
    let extended = [
        (r#""cas-register"]"#, r#""setup", "leader"]"#),
        (
            "def call(request):\n",
            r#"def call(request):
    done = pathlib.Path(__file__).resolve().with_name("set-up")
    if request["f"] == "setup":
        tries = done.read_text() if done.exists() else ""
        done.write_text(tries + "x")
        return {"type": "ok"} if tries else {"type": "fail", "error": "not yet"}
    if request["f"] == "leader":
        return {"type": "ok", "value": request["timeout_ms"] > 0 and leads(request["node"])}
    assert done.read_text() == "xx"
"#,
        ),
        (
            "def node(spec):\n",
            r#"def leads(node):
    return pathlib.Path(__file__).resolve().with_name("n1").read_text() == node

def node(spec):
    if spec["name"] == "n1":
        pathlib.Path(__file__).resolve().with_name("n1").write_text(spec["listen"])
"#,
        ),
    ];
    edit(&adapter, &extended);
    let run = run_adapter(folder.path(), "--nemesis pause-leader --time 10s --seed 1");
    run.must_end(0, "");
    let faults = std::fs::read_to_string(run.folder.path().join("nemesis.jsonl")).unwrap();
    assert!(faults.contains(r#""nodes":["n1"]"#), "{faults}");
    assert!(!faults.contains(r#""nodes":["n2"]"#), "{faults}");
}

#[test]
#[ignore = "real time: `make campaigns` runs it"]
fn run_accuses_nobody_for_a_dead_client() {
    let run = Watched::of("--seed 3 --nemesis none --time 1s");
    let clients = run.until_stopped(0);
    run.until_recorded("cluster.jsonl", 1, |sample| {
        sample["time_ns"].as_u64() >= Some(5_000_000_000)
    });
    run.signal("-9", &clients[1].0.to_string());
    run.must_be_unknown_as(" exited: ");
}

#[test]
#[ignore = "real time: `make campaigns` runs it"]
fn run_fills_disks_without_losing_writes() {
    let run = Run::of("--workload lock --nemesis disk-full --nodes 3 --time 10s --seed 21");
    run.must_end(0, "");
    let faults = std::fs::read_to_string(run.folder.path().join("nemesis.jsonl")).unwrap();
    assert!(faults.contains(" stopped\""), "{faults}");
}

#[test]
#[ignore = "real time: `make campaigns` runs it"]
fn run_ignores_leases_under_clock_drift() {
    let run =
        Run::of("--workload fenced-counter --nemesis clock-drift --nodes 3 --time 12s --seed 7");
    run.must_end(0, "");
    for by_time in ["early expiry", "holder overlap"] {
        assert_eq!(run.check(by_time)["counts"], false, "{by_time}");
    }
    for by_token in ["specification", "answers", "guarded resource"] {
        let check = run.check(by_token);
        let found = (&check["counts"], &check["verdict"]);
        assert_eq!(found, (&true.into(), &"valid".into()), "{check}");
    }
}

#[test]
#[ignore = "real time: `make campaigns` runs it"]
fn run_finds_a_system_that_does_not_sync() {
    // The first start of each node is honest. Otherwise the nodes would lose their identities, and never serve again.
    // With this seed, the first fault kills all nodes.
    let careless = format!(
        r#"for start in 1 2 3; do
               [ "$1" = serve ] && mkdir "$0.$start" 2>/dev/null && exec '{0}' "$@"
           done
           POWER_CUT_FSYNC=lie exec '{0}' "$@""#,
        palisaded().display()
    );
    let folder = temporary_folder();
    let binary = replace_palisaded(folder.path(), &careless);
    let arguments = "--workload lock --nemesis kill-all,power-cut-all --nodes 3 --clients 4 --time 25s --seed 1";
    let run = Run::within(folder.path(), &format!("{arguments} {binary}"));
    run.must_end(1, "");
    // The nodes have applied other entries in place of the lost ones, and clients have seen the log go back.
    for check in ["specification", "answers"] {
        assert_eq!(run.check(check)["verdict"], "invalid", "{}", run.words());
    }
}
