//! Tests `palisade-jepsen` as its users see it: a command that breaks a real cluster of `palisaded` processes, and ends
//! with a verdict and a folder.
//!
//! A run of a fixed length is valid only if the machine gets enough done in that time. Such runs are in [`real_time`].
//! The other tests wait until enough has happened, and then interrupt the run.
//!
//! Seeds are fixed; a failure prints the verdict and the command that repeats the run.
#![cfg(test)]

mod check;
mod classic_bugs;
mod lock_libraries;
mod real_time;
mod remote;
mod wrong_systems;

use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use serde_json::Value;
use test_support::blocking::eventually;
use test_support::programs::palisaded;

/// Without `PALISADE_BIN_DIR`, the harness would use the `palisaded` beside it, which may be outdated.
fn jepsen() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_palisade-jepsen"));
    command.env("PALISADE_BIN_DIR", palisaded().parent().unwrap());
    command
}

fn temporary_folder() -> tempfile::TempDir {
    let folder = tempfile::TempDir::with_prefix("palisade-jepsen-test-").unwrap();
    // Some systems run as another user, who needs access to the folder.
    std::fs::set_permissions(&folder, std::fs::Permissions::from_mode(0o755)).unwrap();
    folder
}

/// Appends `--binary` with the path of [`palisaded`].
fn of_palisade(arguments: &str) -> String {
    format!("{arguments} --binary {}", palisaded().display())
}

/// Writes a shell script that takes the place of `palisaded`, and returns the option that selects it.
fn replace_palisaded(folder: &Path, script: &str) -> String {
    let program = folder.join("palisaded");
    std::fs::write(&program, format!("#!/bin/sh\n{script}\n")).unwrap();
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
    format!("--binary {}", program.display())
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

    fn must_have_all_files(&self, seed: u64) {
        let files = "history.jsonl history.edn nemesis.jsonl cluster.jsonl report.html nodes/n1/log \
                 nodes/n1/applied.jsonl";
        for name in files.split(' ') {
            let file = std::fs::metadata(self.folder.path().join(name));
            assert!(file.unwrap().len() > 0, "{name} is empty");
        }
        let description = self.json("run.json");
        assert_eq!(description["seed"], seed);
        assert!(
            description["command"]
                .to_string()
                .contains(&format!("--seed {seed}"))
        );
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
fn run_checks_palisade_under_kills_until_ctrl_c() {
    let run = Watched::of("--workload lock --nemesis kill-one --time 1h --seed 17");
    run.until_recorded("nemesis.jsonl", 1, is_installed);
    run.until_further_grants();
    let run = run.interrupt();
    assert_eq!(run.check("holder overlap")["counts"], true);
    for check in ["specification", "answers", "nodes"] {
        assert_eq!(run.check(check)["verdict"], "valid", "{}", run.words());
    }
    run.must_have_all_files(17);
}

#[test]
fn run_checks_a_restore_without_the_log() {
    let run = Watched::of("--workload long-waits --nemesis restore --time 1h --seed 1");
    run.until_further_grants();
    run.until_recorded("history.jsonl", 1, |event| {
        event["f"] == "restore" && event["error"].is_null()
    });
    run.until_further_grants();
    let run = run.interrupt();
    assert_eq!(run.check("holder overlap")["counts"], true);
    assert_eq!(run.check("fencing")["verdict"], "valid", "{}", run.words());
    assert!(!run.words().contains("specification"), "{}", run.words());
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
fn new_overwrites_nothing() {
    let folder = temporary_folder();
    let written = new_adapter(folder.path());
    assert!(written.status.success(), "{written:?}");
    assert_eq!(new_adapter(folder.path()).status.code(), Some(3));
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
        (
            "--junit missing/results.xml",
            "there is no directory missing",
        ),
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
fn run_waits_for_slow_clients_and_for_each_kind_of_a_named_group() {
    let folder = fixed_adapter();
    let late = "import time; time.sleep(4)\n        for line in sys.stdin:";
    edit(
        &folder.path().join("my-adapter"),
        &[("for line in sys.stdin:", late)],
    );
    let arguments = "--workload register --nemesis kill --nodes 1 --clients 3 --time 1s --seed 1";
    let run = run_adapter(folder.path(), arguments);
    let results = run.json("results.json");
    let faults = results["faults"].as_array().unwrap().iter();
    let counted = faults.filter(|fault| fault["counted"].as_u64() > Some(0));
    let kinds: Vec<&Value> = counted.map(|fault| &fault["fault"]).collect();
    assert_eq!(
        kinds,
        ["kill-all", "kill-minority", "kill-one"],
        "{}",
        run.words()
    );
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

#[test]
fn run_records_no_value_of_its_environment_and_can_be_repeated() {
    let project = temporary_folder();
    new_adapter(project.path());
    // A mistake of the adapter ends the run early, and puts the command into JUnit.
    let mistake = r#""type": "yes" if all(__import__("os").getenv(it) for it in ("MYSQL_PWD", "DB_DSN", "MODE")) else "ok""#;
    edit(
        &project.path().join("my-adapter"),
        &[(r#""type": "ok""#, mistake)],
    );
    let variables = [
        ("MYSQL_PWD", "made-up"),
        ("DB_DSN", "Uid=me; Pwd=made-up"),
        ("MODE", "https://db/?token=made-up"),
    ];
    let folder = temporary_folder();
    let arguments =
        "--system ./my-adapter --nemesis none --nodes 1 --clients 2 --time 60s --junit junit.xml";
    let mut command = run_command(arguments, folder.path());
    let output = command
        .envs(variables)
        .current_dir(&project)
        .output()
        .unwrap();
    let run = Run { output, folder };
    run.must_end(2, "`type` must be");
    let files = ["run.json", "report.html"].map(|name| run.folder.path().join(name));
    let files = files.into_iter().chain([project.path().join("junit.xml")]);
    let texts = files.map(|file| std::fs::read_to_string(file).unwrap());
    for text in texts.chain([run.words()]) {
        assert!(
            text.contains("${MYSQL_PWD?}") && !text.contains("made-up"),
            "{text}"
        );
    }

    let programs = Path::new(env!("CARGO_BIN_EXE_palisade-jepsen"))
        .parent()
        .unwrap();
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
    let mut shell = Command::new("sh");
    shell.args(["-c", run.json("run.json")["command"].as_str().unwrap()]);
    shell
        .envs(variables)
        .env("PATH", path)
        .current_dir(&project);
    let repeated = shell.output().unwrap();
    assert!(
        String::from_utf8_lossy(&repeated.stdout).contains("`type` must be"),
        "{repeated:?}"
    );
    let unset = shell.env_remove("DB_DSN").output().unwrap();
    assert!(
        !unset.status.success() && unset.stdout.is_empty(),
        "{unset:?}"
    );
    assert!(
        String::from_utf8_lossy(&unset.stderr).contains("DB_DSN"),
        "{unset:?}"
    );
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
    let harness = Running::start(command.stderr(Stdio::null()));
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
    drop(harness);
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

/// A process that does not outlive a test that fails.
struct Running(Option<Child>);

impl Running {
    fn start(command: &mut Command) -> Self {
        Self(Some(command.spawn().unwrap()))
    }

    fn id(&self) -> u32 {
        self.0.as_ref().unwrap().id()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(child) = &mut self.0 {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }
}

/// A run in progress, whose client processes a test can inspect and signal.
struct Watched {
    harness: Running,
    folder: tempfile::TempDir,
}

impl Watched {
    fn of(arguments: &str) -> Self {
        let folder = temporary_folder();
        let arguments = of_palisade(&format!("{arguments} --nodes 3 --clients 4"));
        Self::start(run_command(&arguments, folder.path()), folder)
    }

    fn start(mut command: Command, folder: tempfile::TempDir) -> Self {
        // Give the harness its own process group, as a shell does for a command that Ctrl-C can interrupt.
        let command = command.process_group(0).stdout(Stdio::piped());
        let harness = Running::start(command.stderr(Stdio::piped()));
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

    /// Counts the lines of a file of the run that match.
    fn count(&self, file: &str, matches: impl Fn(&Value) -> bool) -> usize {
        // The file may not exist yet, and its last line may be incomplete.
        let text = std::fs::read_to_string(self.folder.path().join(file)).unwrap_or_default();
        text.lines()
            .flat_map(serde_json::from_str)
            .filter(matches)
            .count()
    }

    #[track_caller]
    fn until_recorded(&self, file: &str, least: usize, matches: impl Fn(&Value) -> bool) {
        eventually(|| match self.count(file, &matches) {
            count if count >= least => Ok(()),
            count => Err(format!("{file} has {count} of {least} such lines")),
        });
    }

    #[track_caller]
    fn until_further_grants(&self) {
        let is_grant = |event: &Value| event["f"] == "acquire" && event["type"] == "ok";
        self.until_recorded(
            "history.jsonl",
            self.count("history.jsonl", is_grant) + 5,
            is_grant,
        );
    }

    fn press_ctrl_c(&self) {
        self.signal("-INT", &format!("-{}", self.harness.id()));
    }

    /// Presses Ctrl-C. The harness checks what has happened so far, and must find nothing invalid.
    fn interrupt(self) -> Run {
        self.press_ctrl_c();
        self.must_be_unknown_as("the run was interrupted")
    }

    /// Sends a signal to a process id. A negative id means a whole process group, as with Ctrl-C.
    fn signal(&self, signal: &str, to: &str) {
        let sent = Command::new("kill").args([signal, "--", to]).status();
        assert!(sent.unwrap().success());
    }

    fn finish(mut self) -> Run {
        Run {
            output: self.harness.0.take().unwrap().wait_with_output().unwrap(),
            folder: self.folder,
        }
    }

    fn must_be_unknown_as(self, words: &str) -> Run {
        let run = self.finish();
        run.must_end(2, "");
        let why = run.json("results.json")["why"].to_string();
        assert!(why.contains(words), "{why}");
        run
    }
}

fn is_installed(fault: &Value) -> bool {
    fault["outcome"] == "installed"
}

#[test]
fn run_is_unknown_if_a_client_dies() {
    let run = Watched::of("--nemesis pause-clients --time 1h --seed 3");
    run.until_stopped(1);
    let clients = run.until_stopped(0);
    run.signal("-9", &clients[2].0.to_string());
    run.must_be_unknown_as(" exited: ");
}
