//! Tests `palisade-jepsen run` as its users see it: a command that breaks a real cluster of `palisaded` processes, and
//! ends with a verdict and a folder. Build the binaries first (`make test` does that).
//!
//! Seeds are fixed; a failure prints the verdict and the command that repeats the run.
#![cfg(test)]

#[path = "harness/limits.rs"]
mod limits;
#[path = "harness/operations.rs"]
mod operations;
#[path = "harness/remote.rs"]
mod remote;

use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use serde_json::Value;

fn jepsen() -> Command {
    Command::new(env!("CARGO_BIN_EXE_palisade-jepsen"))
}

/// `palisaded`, which cargo built beside the program under test.
fn palisaded() -> PathBuf {
    let sibling = Path::new(env!("CARGO_BIN_EXE_palisade-jepsen")).with_file_name("palisaded");
    let named = std::env::var_os("PALISADE_BIN_DIR").map(|dir| Path::new(&dir).join("palisaded"));
    let found = named.unwrap_or(sibling);
    assert!(found.is_file(), "there is no {found:?}: build it first");
    found
}

fn temporary_folder() -> tempfile::TempDir {
    tempfile::TempDir::with_prefix("palisade-jepsen-test-").unwrap()
}

/// Appends `--binary` with the path of [`palisaded`].
fn of_palisade(arguments: &str) -> String {
    format!("{arguments} --binary {}", palisaded().display())
}

/// Builds the command `palisade-jepsen run`, with `folder` as `--out`.
fn run_command(arguments: &str, folder: &Path) -> Command {
    let mut command = jepsen();
    command.arg("run").args(arguments.split_whitespace());
    command.arg("--out").arg(folder);
    command
}

struct Run {
    output: Output,
    folder: tempfile::TempDir,
}

impl Run {
    fn of(arguments: &str) -> Self {
        Self::within(Path::new("."), &of_palisade(arguments))
    }

    /// Runs the harness with `current` as its working directory.
    fn within(current: &Path, arguments: &str) -> Self {
        let folder = temporary_folder();
        let mut command = run_command(arguments, folder.path());
        let output = command.current_dir(current).output().unwrap();
        Run { output, folder }
    }

    fn words(&self) -> String {
        let all = [&*self.output.stdout, &self.output.stderr].concat();
        String::from_utf8_lossy(&all).into_owned()
    }

    fn status(&self) -> i32 {
        self.output.status.code().expect("an exit status")
    }

    /// Asserts the exit status, and that the output contains `words`.
    #[track_caller]
    fn must_end(&self, status: i32, words: &str) {
        assert_eq!(self.status(), status, "{}", self.words());
        assert!(self.words().contains(words), "{words}: {}", self.words());
    }

    fn json(&self, name: &str) -> Value {
        let text = std::fs::read(self.folder.path().join(name)).unwrap();
        serde_json::from_slice(&text).unwrap()
    }

    fn check(&self, name: &str) -> Value {
        let results = self.json("results.json");
        let checks = results["checks"].as_array().unwrap().clone();
        let found = checks.into_iter().find(|check| check["check"] == name);
        found.unwrap_or_else(|| panic!("no check {name}:\n{}", self.words()))
    }
}

#[test]
fn run_finds_palisade_valid() {
    let nemesis = "partition,kill,pause,restart";
    let arguments = "--workload mixed --nodes 3 --time 30s --rate 120 --seed 17";
    let run = Run::of(&format!("{arguments} --nemesis {nemesis}"));
    run.must_end(0, "");
    for check in ["specification", "answers"] {
        assert_eq!(run.check(check)["verdict"], "valid", "{check}");
    }
    let files = "history.jsonl history.edn nemesis.jsonl cluster.jsonl report.html nodes/n1/log \
                 nodes/n1/applied.jsonl";
    for name in files.split(' ') {
        let file = std::fs::metadata(run.folder.path().join(name));
        assert!(file.unwrap().len() > 0, "{name} is empty");
    }
    let description = run.json("run.json");
    assert_eq!(description["seed"], 17);
    assert!(description["command"].to_string().contains("--seed 17"));
}

/// Asserts that a workload is valid under two groups of faults. On a busy machine, a short run may do too little for a
/// verdict. Then the run is repeated with twice the time, and the output says so.
fn is_valid(workload: &str, nemesis: &str, seed: u64) {
    let mut too_short = Vec::new();
    for time in ["18s", "36s", "72s"] {
        let run = Run::of(&format!(
            "--workload {workload} --nemesis {nemesis} --nodes 3 --time {time} --rate 60 --seed {seed}"
        ));
        match run.status() {
            0 if too_short.is_empty() => return,
            0 => {
                let words = format!("{workload} under {nemesis} was unknown after {too_short:?}");
                // Unlike `eprintln!`, this is shown when the test passes.
                let _ = writeln!(std::io::stderr(), "RETRIED: {words}, valid after {time}");
                return;
            }
            2 => too_short.push(time),
            _ => panic!("{workload} under {nemesis}, {time}:\n{}", run.words()),
        }
        eprintln!("{workload} under {nemesis}, {time}: {}", run.words());
    }
    panic!("{workload} under {nemesis}: no run showed enough");
}

/// Defines a test for each workload. Together, the tests cover every group of faults.
macro_rules! workloads {
    ($($name:ident: $workload:literal under $nemesis:literal, seed $seed:literal;)*) => {
        $(#[test] fn $name() { is_valid($workload, $nemesis, $seed); })*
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
}

#[test]
fn run_judges_a_restore_without_the_log() {
    let run = Run::of("--workload long-waits --nemesis restore --time 3s --seed 1");
    assert!(matches!(run.status(), 0 | 2), "{}", run.words());
    assert!(run.words().contains("faults: 1 restore"), "{}", run.words());
    for check in ["fencing", "holder overlap"] {
        assert_eq!(run.check(check)["verdict"], "valid", "{check}");
    }
}

#[test]
fn campaign_fails_if_a_rare_state_is_never_reached() {
    let (programs, out) = (temporary_folder(), temporary_folder());
    let harness = programs.path().join("palisade-jepsen");
    std::os::unix::fs::symlink(jepsen().get_program(), harness).unwrap();
    let output = Command::new(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../tests/campaigns/jepsen"
    ))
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
fn run_pauses_clients_that_use_resources() {
    let arguments = "--workload fenced-counter --nodes 3 --time 25s --rate 200 --seed 2";
    let run = Run::of(&format!("{arguments} --nemesis pause-clients"));
    run.must_end(0, "");
    assert_eq!(run.check("guarded resource")["verdict"], "valid");
    let control = run.check("unguarded resource");
    assert!(control["findings"][0].is_object(), "{control}");
}

#[test]
fn run_finds_a_system_that_does_not_sync() {
    let folder = tempfile::tempdir().unwrap();
    let careless = folder.path().join("palisaded");
    let program = palisaded();
    let call = format!("POWER_CUT_FSYNC=lie exec '{}' \"$@\"", program.display());
    std::fs::write(&careless, format!("#!/bin/sh\n{call}\n")).unwrap();
    std::fs::set_permissions(&careless, std::fs::Permissions::from_mode(0o755)).unwrap();
    let arguments = "--workload lock --nemesis power-cut-all --nodes 3 --time 8s --seed 4";
    let arguments = format!("{arguments} --binary {}", careless.display());
    Run::within(folder.path(), &arguments).must_end(1, "");
}

#[test]
fn run_is_unknown_if_a_fault_could_not_happen() {
    let run = Run::of("--nemesis partition-majority-ring --nodes 3 --time 5s --seed 1");
    run.must_end(2, "");
    let coverage = run.check("coverage");
    let why = coverage["explanation"].to_string();
    assert!(why.contains("partition-majority-ring"), "{coverage}");
}

#[test]
fn run_exits_3_if_it_cannot_start() {
    let without_bugs = of_palisade("self-test");
    for (arguments, words) in [
        ("run --time 1s --binary /nowhere/palisaded", ""),
        ("self-test --binary /nowhere/palisaded-planted", ""),
        (&*without_bugs, "no bug can be planted in"),
        ("run --nemesis earthquake", ""),
        ("run --workload chess", ""),
        ("run --system zookeeper", ""),
        ("run --nodes 0", ""),
        ("run --nodes 1", ""),
        ("run --nemesis none,kill", ""),
    ] {
        let output = jepsen().args(arguments.split(' ')).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(3), "{arguments}: {said}");
        assert!(said.contains(words), "{arguments}: {said}");
    }
}

#[test]
fn list_names_workloads_faults_and_systems() {
    let output = jepsen().arg("list").output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    for name in ["fenced-counter", "partition-leader", "palisade"] {
        assert!(text.contains(name), "{text}");
    }
}

/// Runs `palisade-jepsen new`, which writes the example adapter and the example server.
fn new_adapter(folder: &Path) -> Output {
    let mut command = jepsen();
    command.args(["new", "my-adapter", "--language", "python"]);
    command.current_dir(folder).output().unwrap()
}

fn edit(file: &Path, pieces: &[(&str, &str)]) {
    let mut text = std::fs::read_to_string(file).unwrap();
    for (from, to) in pieces {
        assert!(text.contains(from), "{from}: {text}");
        text = text.replace(from, to);
    }
    std::fs::write(file, text).unwrap();
}

/// Writes the example adapter and the example server into a new folder, and fixes the server's bug.
fn fixed_adapter() -> tempfile::TempDir {
    let folder = temporary_folder();
    new_adapter(folder.path());
    let server = folder.path().join("kv_server.py");
    let (bug, fix) = ("READ_FROM_FOLLOWERS = True", "READ_FROM_FOLLOWERS = False");
    edit(&server, &[(bug, fix)]);
    folder
}

fn run_adapter(folder: &Path, arguments: &str) -> Run {
    Run::within(folder, &format!("--system ./my-adapter {arguments}"))
}

#[test]
fn new_adapter_finds_the_bug_of_its_server() {
    let folder = temporary_folder();
    let written = new_adapter(folder.path());
    assert!(written.status.success(), "{written:?}");
    // Nothing is overwritten.
    assert_eq!(new_adapter(folder.path()).status.code(), Some(3));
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
fn new_adapter_is_valid_without_the_bug() {
    let folder = fixed_adapter();
    // On a busy machine, little may happen in a short run.
    for time in ["5s", "20s", "60s"] {
        let arguments = format!("--workload mixed --nemesis partition --time {time} --seed 1");
        let run = run_adapter(folder.path(), &arguments);
        match run.status() {
            0 => return,
            2 => eprintln!("{time}: {}", run.words()),
            _ => panic!("{time}: {}", run.words()),
        }
    }
    panic!("no run showed enough");
}

#[test]
fn run_accepts_any_exit_status_after_a_stop() {
    let folder = fixed_adapter();
    let like_java =
        "import os, signal\nsignal.signal(signal.SIGTERM, lambda *_: os._exit(143))\n\nmain(";
    let server = folder.path().join("kv_server.py");
    edit(&server, &[("\nmain(", like_java)]);
    let run = run_adapter(folder.path(), "--nemesis none --time 5s --seed 1");
    run.must_end(0, "");
    let nodes = run.check("nodes")["explanation"].to_string();
    assert!(nodes.contains("n1 ended with exit status: 143"), "{nodes}");
}

#[test]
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
fn run_is_unknown_if_the_system_was_always_down() {
    let folder = fixed_adapter();
    // The adapter's clients stay silent for longer than the faults last.
    let late = "import time; time.sleep(4)\n        for line in sys.stdin:";
    let adapter = folder.path().join("my-adapter");
    edit(&adapter, &[("for line in sys.stdin:", late)]);
    let run = run_adapter(folder.path(), "--nemesis none --time 1s --seed 1");
    run.must_end(2, "before everything was healed");
}

#[test]
fn run_refuses_what_an_adapter_cannot_do() {
    let folder = temporary_folder();
    new_adapter(folder.path());
    for (arguments, words) in [
        ("--nemesis kill,power", "power: not among the faults of"),
        (
            "--nemesis kill-leader",
            "kill-leader: my-adapter has no leader",
        ),
        ("--junit missing/results.xml", "there is no folder missing"),
    ] {
        let run = run_adapter(folder.path(), &format!("--time 60s {arguments}"));
        run.must_end(3, words);
    }
    for (place, said) in [
        ("def info():", "palisade-jepsen: Traceback"),
        (
            "def node(spec):",
            "'brokne' is not defined (the end of the log",
        ),
    ] {
        let folder = fixed_adapter();
        let broken = format!("{place}\n    brokne()\n");
        edit(&folder.path().join("my-adapter"), &[(place, &broken)]);
        let run = run_adapter(folder.path(), "--time 60s");
        run.must_end(3, said);
    }
}

#[test]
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
fn run_quotes_the_mistake_of_an_adapter() {
    let folder = temporary_folder();
    new_adapter(folder.path());
    let adapter = folder.path().join("my-adapter");
    edit(&adapter, &[("\"type\": \"ok\"", "\"type\": \"yes\"")]);
    let run = run_adapter(folder.path(), "--nemesis none --time 60s");
    run.must_end(2, "`type` must be");
}

/// Lists all processes: the id, the parent's id, the state as `ps` shows it, and the command line.
fn processes() -> Vec<(u32, u32, char, String)> {
    let inspect = |folder: PathBuf| {
        let stat = std::fs::read_to_string(folder.join("stat")).ok()?;
        let command = std::fs::read(folder.join("cmdline")).ok()?;
        let mut rest = stat.rsplit_once(") ")?.1.split(' ');
        let (state, parent) = (rest.next()?.parse().ok()?, rest.next()?.parse().ok()?);
        let pid = stat.split_once(' ')?.0.parse().ok()?;
        Some((pid, parent, state, String::from_utf8_lossy(&command).into()))
    };
    // A process can end while its files are being read.
    let entries = std::fs::read_dir("/proc").unwrap().flatten();
    entries.filter_map(|entry| inspect(entry.path())).collect()
}

#[test]
fn run_leaves_no_nodes_when_killed() {
    let folder = temporary_folder();
    let arguments = of_palisade("--nodes 3 --time 300s --seed 3");
    let mut command = run_command(&arguments, folder.path());
    let mut harness = command.stderr(Stdio::null()).spawn().unwrap();
    let until = |count: usize| {
        eventually(|| {
            let mut found = processes();
            found.retain(|(.., command)| command.contains(folder.path().to_str().unwrap()));
            let is_so = found.len() == count;
            is_so.then_some(()).ok_or(format!("{found:?}"))
        });
    };
    // The harness and three nodes.
    until(4);
    harness.kill().unwrap();
    harness.wait().unwrap();
    until(0);
}

/// The processes of a harness's clients, and their states.
fn clients_of(harness: u32) -> Vec<(u32, char)> {
    let mut found = processes();
    found.retain(|(_, parent, _, command)| {
        *parent == harness && command == "palisade-jepsen\0client\0"
    });
    found.into_iter().map(|found| (found.0, found.2)).collect()
}

/// Calls `inspect` until it returns `Ok`. After a minute, panics with the last error.
fn eventually<T>(mut inspect: impl FnMut() -> Result<T, String>) -> T {
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(60);
    loop {
        match inspect() {
            Ok(found) => return found,
            Err(instead) => assert!(std::time::Instant::now() < deadline, "{instead}"),
        }
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
}

/// A run in progress, whose client processes a test can inspect and signal.
struct Watched {
    harness: std::process::Child,
    folder: tempfile::TempDir,
}

impl Watched {
    fn of(arguments: &str) -> Self {
        let folder = temporary_folder();
        let arguments = of_palisade(&format!("{arguments} --nodes 3 --clients 4 --seed 3"));
        let mut command = run_command(&arguments, folder.path());
        // Give the harness its own process group, as a shell does for a command that Ctrl-C can interrupt.
        let command = command.process_group(0).stdout(Stdio::piped());
        let harness = command.stderr(Stdio::piped()).spawn().unwrap();
        Watched { harness, folder }
    }

    /// Waits until there are four clients, of which `count` are stopped.
    fn until_stopped(&self, count: usize) -> Vec<(u32, char)> {
        eventually(|| {
            let clients = clients_of(self.harness.id());
            let stopped = clients.iter().filter(|(_, state)| *state == 'T').count();
            let instead = format!("{clients:?}");
            let is_there = clients.len() == 4 && stopped == count;
            is_there.then_some(clients).ok_or(instead)
        })
    }

    /// Waits until `cluster.jsonl` has a sample from `time_ns` or later.
    fn until_recorded_ns(&self, time_ns: u64) {
        let last = || -> Option<u64> {
            let samples = std::fs::read_to_string(self.folder.path().join("cluster.jsonl")).ok()?;
            // The last line may be incomplete.
            samples
                .lines()
                .rev()
                .find_map(|line| serde_json::from_str::<Value>(line).ok()?["time_ns"].as_u64())
        };
        eventually(|| match last() {
            Some(last) if last >= time_ns => Ok(()),
            earlier => Err(format!("{earlier:?}")),
        });
    }

    /// Sends a signal to a process id. A negative id means a whole process group, as with Ctrl-C.
    fn signal(&self, signal: &str, to: &str) {
        let sent = Command::new("kill").args([signal, "--", to]).status();
        assert!(sent.unwrap().success());
    }

    fn must_be_unknown_as(self, words: &str) {
        let run = Run {
            output: self.harness.wait_with_output().unwrap(),
            folder: self.folder,
        };
        run.must_end(2, "");
        let why = run.json("results.json")["why"].to_string();
        assert!(why.contains(words), "{why}");
    }
}

#[test]
fn run_is_unknown_if_a_client_dies() {
    let run = Watched::of("--nemesis pause-clients --time 300s");
    run.until_stopped(1);
    let clients = run.until_stopped(0);
    run.signal("-9", &clients[2].0.to_string());
    run.must_be_unknown_as(" ended: ");
}

#[test]
fn run_accuses_nobody_for_a_dead_client() {
    let run = Watched::of("--nemesis none --time 1s");
    let clients = run.until_stopped(0);
    run.until_recorded_ns(5_000_000_000);
    run.signal("-9", &clients[1].0.to_string());
    run.must_be_unknown_as(" ended: ");
}

#[test]
fn run_is_unknown_after_ctrl_c() {
    let run = Watched::of("--nemesis none --time 300s");
    run.until_recorded_ns(1);
    run.signal("-INT", &format!("-{}", run.harness.id()));
    run.must_be_unknown_as("the run was interrupted");
}

#[test]
fn run_fills_disks_without_losing_writes() {
    let run = Run::of("--workload lock --nemesis disk-full --nodes 3 --time 10s --seed 21");
    run.must_end(0, "");
    let faults = std::fs::read_to_string(run.folder.path().join("nemesis.jsonl")).unwrap();
    assert!(faults.contains(" stopped\""), "{faults}");
}

#[test]
fn run_ignores_leases_under_clock_drift() {
    let run =
        Run::of("--workload fenced-counter --nemesis clock-drift --nodes 3 --time 12s --seed 7");
    let left_out = run.json("run.json")["left_out"].to_string();
    if left_out.contains("libfaketime is not installed") {
        eprintln!("SKIPPED: {left_out}");
        run.must_end(2, "");
        return;
    }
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
