//! Tests `palisade lock` on a terminal: as with flock(1), the command shares it with the rest of its job.

use std::fs::File;
use std::io::{Read, Write};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use nix::pty::openpty;
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getsid};
use serde_json::json;
use test_support::blocking::until;

use crate::fake_server::{FakeServer, answer, cancelled, cluster, healthy, queued, renewed};
use crate::support::{cluster_of, exit_status, held_by, is_alive};

/// A shell script that runs as the leader of a session with its own terminal, and the output on this terminal.
struct OnTerminal {
    child: Child,
    keyboard: File,
    screen: Arc<Mutex<String>>,
    /// Reads the screen until every process on the terminal has ended.
    reader: JoinHandle<()>,
}

impl OnTerminal {
    /// Runs a shell script on the terminal. The script finds `palisade` in its `PATH`.
    fn start(server: &FakeServer, script: &str) -> Self {
        let pty = openpty(None, None).unwrap();
        let (master, slave) = (File::from(pty.master), File::from(pty.slave));
        let mut command = Command::new("setsid");
        let folder = std::path::Path::new(env!("CARGO_BIN_EXE_palisade"))
            .parent()
            .unwrap();
        let path = format!("{}:{}", folder.display(), std::env::var("PATH").unwrap());
        command
            // Reset the signals: a shell cannot trap a signal that was ignored at its start, as under `nohup`.
            .args(["--ctty", "env", "--default-signal"])
            .args(["bash", "--norc", "-c", script])
            .env("PATH", path);
        command.env("PALISADE_ENDPOINTS", &server.endpoint);
        for stream in [Command::stdin, Command::stdout, Command::stderr] {
            stream(&mut command, Stdio::from(slave.try_clone().unwrap()));
        }
        let child = command.spawn().unwrap();
        drop((command, slave));
        let screen = Arc::new(Mutex::new(String::new()));
        let (mut output, shown) = (master.try_clone().unwrap(), Arc::clone(&screen));
        let reader = std::thread::spawn(move || {
            let mut buffer = [0; 1024];
            while let Ok(count @ 1..) = output.read(&mut buffer) {
                let text = String::from_utf8_lossy(&buffer[..count]);
                shown.lock().unwrap().push_str(&text);
            }
        });
        Self {
            child,
            keyboard: master,
            screen,
            reader,
        }
    }

    fn wait_for(&self, text: &str) {
        until(text, || self.screen.lock().unwrap().contains(text));
    }

    /// Waits for the text `<NUMBER>`.
    fn wait_for_number(&self) -> u32 {
        self.wait_for(">");
        let screen = self.screen.lock().unwrap();
        screen.split(['<', '>']).nth(1).unwrap().parse().unwrap()
    }

    /// Waits for the end, and checks that the screen shows this text.
    #[track_caller]
    fn assert_ends_with(&mut self, text: &str) -> String {
        let (_, screen) = self.wait_for_end();
        assert!(screen.contains(text), "{screen}");
        screen
    }

    fn type_in(&mut self, text: &str) {
        self.keyboard.write_all(text.as_bytes()).unwrap();
    }

    /// Waits for the end. Returns the exit status, as a shell shows it, and the text on the screen.
    fn wait_for_end(&mut self) -> (Option<i32>, String) {
        let has_ended = || self.child.try_wait().unwrap().is_some();
        until("the session's leader ends", has_ended);
        until("the screen is complete", || self.reader.is_finished());
        let status = self.child.wait().unwrap();
        let screen = self.screen.lock().unwrap().clone();
        (exit_status(status), screen)
    }
}

impl Drop for OnTerminal {
    /// Kills all processes of the session, including stopped ones, so that none outlives a test that fails.
    fn drop(&mut self) {
        let leader = Pid::from_raw(self.child.id().cast_signed());
        for entry in std::fs::read_dir("/proc").unwrap() {
            let name = entry.unwrap().file_name();
            let Some(pid) = name.to_str().and_then(|name| name.parse().ok()) else {
                continue;
            };
            if getsid(Some(Pid::from_raw(pid))) == Ok(leader) {
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            }
        }
        let _ = self.child.wait();
    }
}

#[test]
fn lock_runs_its_command_in_the_foreground() {
    // Fields of /proc/PID/stat after the name: state, parent, group, session, terminal, foreground.
    let script = r#"exec palisade lock a -- bash -c '
        trap "echo caught; exit 5" INT
        read -r line < /proc/$$/stat; set -- ${line#*) }
        [ "$3" = "$6" ] && echo "foreground $3 of session $4"
        while :; do sleep 0.01; done'"#;
    let server = healthy();
    let mut terminal = OnTerminal::start(&server, script);
    terminal.wait_for("foreground");
    terminal.type_in("\u{3}");
    terminal.wait_for("caught");
    let (status, screen) = terminal.wait_for_end();
    assert_eq!(status, Some(5), "{screen}");
    assert_eq!(server.requests("/v1/release").len(), 1);
}

#[test]
fn tables_have_colour_on_a_terminal_and_nowhere_else() {
    let server = FakeServer::start(|request| {
        assert_eq!(request.path, "/v1/locks?prefix=");
        answer(json!({"locks": [held_by(&["alice"])], "position": "1.0"}))
    });
    let script = "palisade locks; palisade locks | cat; NO_COLOR=1 palisade locks; \
                  palisade locks --json; exit 7";
    let mut terminal = OnTerminal::start(&server, script);
    let (status, screen) = terminal.wait_for_end();
    assert_eq!(status, Some(7));
    assert_eq!(screen.matches("alice").count(), 4, "{screen}");
    // One escape begins the bold header, and one ends it.
    assert_eq!(screen.matches('\u{1b}').count(), 2, "{screen}");
    assert!(screen.starts_with("\u{1b}[1mLOCK"), "{screen}");
}

#[test]
fn remove_asks_before_it_removes_a_live_voter() {
    let mut cluster = cluster_of(&["a", "b", "c"]);
    cluster["members"][2]["reachable"] = json!(false);
    let server = FakeServer::start(move |request| match request.path.as_str() {
        "/v1/cluster" => answer(cluster.clone()),
        _ => answer(json!({"membership_version": "1-2", "joint": false, "members": []})),
    });
    let mut asked = OnTerminal::start(&server, "palisade members remove b");
    asked.wait_for("Remove it? [y/N]");
    asked.type_in("n\r");
    let (status, screen) = asked.wait_for_end();
    assert_eq!(status, Some(75));
    assert!(screen.contains("one of 3 voters"), "{screen}");
    assert!(server.requests(lock_api::path::REMOVE).is_empty());
    for command in [
        "palisade members remove b --yes",
        "palisade members remove c",
    ] {
        let (status, screen) = OnTerminal::start(&server, command).wait_for_end();
        assert_eq!(status, Some(0), "{command}: {screen}");
    }
    assert_eq!(server.requests(lock_api::path::REMOVE).len(), 2);
}

#[test]
fn control_c_leaves_the_queue() {
    let server = FakeServer::start(|request| match request.path.as_str() {
        "/v1/acquire" => queued(request),
        "/v1/cancel" => cancelled(),
        "/v1/locks?name=a" => answer(held_by(&["alice"])),
        other => panic!("nobody should ask for {other}"),
    });
    let mut terminal = OnTerminal::start(&server, "exec palisade lock a --wait 1h -- true");
    terminal.wait_for("waiting for \"a\", for at most 1h: held by alice");
    terminal.type_in("\u{3}");
    let (status, screen) = terminal.wait_for_end();
    assert_eq!(status, Some(130), "{screen}");
    assert_eq!(server.requests("/v1/cancel").len(), 1);
}

#[test]
fn control_c_ends_the_script_that_runs_palisade() {
    // With `set -m`, the shell gives each job its own process group, as an interactive one does.
    for job_control in ["", "set -m;"] {
        let script = format!(
            "{job_control} for i in 1 2; do
                 palisade lock a -- sh -c 'echo round; while :; do sleep 0.1; done'
             done; echo after"
        );
        let server = healthy();
        let mut terminal = OnTerminal::start(&server, &script);
        terminal.wait_for("round");
        terminal.type_in("\u{3}");
        let (status, screen) = terminal.wait_for_end();
        assert_eq!(status, Some(130), "{screen}");
        assert_eq!(screen.matches("round").count(), 1, "{screen}");
        assert!(!screen.contains("after"), "{screen}");
        assert_eq!(server.requests("/v1/release").len(), 1);
    }
}

#[test]
fn lock_lets_its_command_and_then_its_script_read() {
    let script = r#"palisade lock a -- bash -c 'read -r word; echo "got $word"'
        echo "status $?"; read -r word; echo "then $word""#;
    let mut terminal = OnTerminal::start(&healthy(), script);
    terminal.type_in("one\n");
    terminal.wait_for("status 0");
    terminal.type_in("two\n");
    terminal.wait_for("then two");
    let (status, screen) = terminal.wait_for_end();
    assert_eq!(status, Some(0), "{screen}");
    assert!(screen.contains("got one"), "{screen}");
}

#[test]
fn control_z_stops_the_job_and_the_shell_continues_it() {
    // `set -m` makes the script a shell with job control, as an interactive one is.
    let script = r#"set -m
        palisade lock a -- bash -c 'echo started; read -r word; echo "got $word"'
        echo "stopped with $?"; fg %1 > /dev/null; echo "ended with $?""#;
    let mut terminal = OnTerminal::start(&healthy(), script);
    terminal.wait_for("started");
    terminal.type_in("\u{1a}");
    // 148 is 128 plus SIGTSTP.
    terminal.wait_for("stopped with 148");
    terminal.type_in("again\n");
    terminal.wait_for("got again");
    let (_, screen) = terminal.wait_for_end();
    assert!(screen.contains("ended with 0"), "{screen}");
}

#[test]
fn lock_leaves_the_terminal_to_its_pipeline() {
    // The reader acts like a pager: it sets the terminal's mode and reads a key, while the command still writes.
    let script = r#"set -m
        palisade lock a -- yes | { read -r _; stty -echo </dev/tty; read -r key </dev/tty; echo "key $key"; }
        echo "ended with $?""#;
    let mut terminal = OnTerminal::start(&healthy(), script);
    terminal.type_in("q\n");
    terminal.wait_for("ended with");
    terminal.assert_ends_with("key q\r\nended with 0");
}

#[test]
fn lock_in_the_background_lets_its_script_read() {
    let script = r#"set -m; bash -c '
            exec 3< <(palisade lock a -- yes &)
            read -r _ <&3; read -r word; echo "got $word"'
        echo "ended with $?""#;
    let mut terminal = OnTerminal::start(&healthy(), script);
    terminal.type_in("one\n");
    terminal.wait_for("ended with");
    terminal.assert_ends_with("got one\r\nended with 0");
}

/// A command that prints a line for each SIGINT and SIGTERM, and ends a second after the first. A second signal from
/// palisade would come earlier.
const COUNTER: &str = r#"bash -c '
    trap "echo caught; n=0" INT TERM; echo started
    until [ "$n" = 100 ]; do sleep 0.01 & wait $!; [ "$n" ] && n=$((n + 1)); done 2>/dev/null; exit 5'"#;

#[test]
fn trapped_control_c_reaches_script_and_command_once() {
    let script = format!("trap 'echo script too' INT; palisade lock a -- {COUNTER}; echo after");
    let mut terminal = OnTerminal::start(&healthy(), &script);
    terminal.wait_for("started");
    terminal.type_in("\u{3}");
    let screen = terminal.assert_ends_with("script too");
    assert_eq!(screen.matches("caught\r").count(), 1, "{screen}");
}

#[test]
fn trapped_control_c_ends_a_script_without_a_trap() {
    let server = healthy();
    let script = format!("palisade lock a -- {COUNTER}; echo after");
    let mut terminal = OnTerminal::start(&server, &script);
    terminal.wait_for("started");
    terminal.type_in("\u{3}");
    let (status, screen) = terminal.wait_for_end();
    assert_eq!(status, Some(130), "{screen}");
    assert_eq!(server.requests("/v1/release").len(), 1);
}

#[test]
fn control_c_reaches_a_command_that_leaves_the_group() {
    // A shell that is interrupted while it starts a program ends only after that program, so each sleep is short.
    let script =
        "exec palisade lock a -- timeout 600 sh -c 'echo started; while :; do sleep 0.1; done'";
    let mut terminal = OnTerminal::start(&healthy(), script);
    terminal.wait_for("started");
    terminal.type_in("\u{3}");
    assert_eq!(terminal.wait_for_end().0, Some(130));
}

#[test]
fn sigterm_reaches_the_command_once_on_a_terminal() {
    for target in ["%1", "$!"] {
        let script = format!(
            "set -m; palisade lock a -- {COUNTER} & read -r _; kill {target}; wait $!; echo \"ended with $?\""
        );
        let mut terminal = OnTerminal::start(&healthy(), &script);
        terminal.wait_for("started");
        terminal.type_in("\n");
        let screen = terminal.assert_ends_with("ended with 5");
        assert_eq!(screen.matches("caught\r").count(), 1, "{target}: {screen}");
    }
}

#[test]
fn control_z_lets_no_step_outlive_the_lock() {
    // The step is in another process group, so Ctrl-Z does not stop it.
    let script = r#"set -m
        palisade lock a --ttl 3s -- sh -c 'timeout 600 sh -c "echo \<\$\$\>; exec sleep 600"; echo next step'
        read -r _; fg %1 > /dev/null; echo "ended with $?""#;
    let mut terminal = OnTerminal::start(&cluster(|_| renewed(3_000)), script);
    let step = terminal.wait_for_number();
    terminal.type_in("\u{1a}");
    until("the step is killed", || !is_alive(step));
    terminal.type_in("\n");
    let screen = terminal.assert_ends_with("ended with 70");
    assert!(!screen.contains("\nnext step"), "{screen}");
}

#[test]
fn lock_stops_nothing_else_in_its_process_group() {
    let script = r#"sleep 600 & palisade lock a --maximum-hold 200ms -- sh -c 'trap "" TERM; sleep 600 & wait'
        echo "status $?"; kill -HUP $!; wait $!; echo "neighbour $?""#;
    let mut terminal = OnTerminal::start(&healthy(), script);
    terminal.wait_for("status 70");
    terminal.assert_ends_with("neighbour 129");
}

#[test]
fn lock_takes_the_terminal_back_from_a_killed_shell() {
    let script = r#"palisade lock a -- bash --norc -ic 'kill -KILL $$'
        read -r word; echo "then $word""#;
    let mut terminal = OnTerminal::start(&healthy(), script);
    terminal.type_in("one\n");
    terminal.assert_ends_with("then one");
}
