//! Tests help, manual pages, wrong arguments, and the commands for operators against a scripted server.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{File, Permissions};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::process::Stdio;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use lock_api::path;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use test_support::blocking::until;

use crate::fake_server::{FakeServer, Reaction, Request, answer, problem, problem_with, queued};
use crate::support::{
    Running, assert_ends, cluster_of, exit_status, held_by, http_get, palisade, run, send, stderr,
    stdout,
};

/// An endpoint at which no server listens.
const NOBODY: &str = "http://127.0.0.1:1";

/// Runs `palisade`, checks that it succeeds, and returns its standard output.
fn print(arguments: &[&str]) -> String {
    let output = palisade(NOBODY).args(arguments).output().unwrap();
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    stdout(&output)
}

#[test]
fn status_warns_of_endpoints_of_different_clusters() {
    let cluster = |id: &'static str| {
        let mut cluster = cluster_of(&["a"]);
        cluster["cluster_id"] = json!(id.repeat(16));
        FakeServer::start(move |_| answer(cluster.clone()))
    };
    let (one, other, same) = (cluster("c0"), cluster("c1"), cluster("c0"));
    let status = |servers: [&FakeServer; 2]| {
        let endpoints = servers.map(|server| server.endpoint.as_str()).join(",");
        palisade(&endpoints).arg("status").output().unwrap()
    };
    assert_ends(&status([&one, &same]), 0, &[]);
    assert_ends(&status([&one, &other]), 69, &["DIFFERENT CLUSTERS"]);
}

#[test]
fn output_is_lost_only_for_a_closed_pipe() {
    let server = FakeServer::start(|request| match request.path.as_str() {
        "/v1/locks?prefix=" => answer(json!({"locks": [], "position": "1.0"})),
        "/v1/cluster" | "/v1/cluster/health" => answer(cluster_of(&["a"])),
        other => panic!("nobody should ask for {other}"),
    });
    for arguments in [&["locks"][..], &["locks", "--json"], &["status"], &["man"]] {
        let write_to = |file: Stdio| {
            let mut command = palisade(&server.endpoint);
            command.args(arguments).stdout(file).output().unwrap()
        };
        let full = write_to(File::create("/dev/full").unwrap().into());
        assert_ends(&full, 69, &["No space left on device"]);
        let (reader, closed) = std::io::pipe().unwrap();
        drop(reader);
        let closed = write_to(closed.into());
        assert_ends(&closed, 0, &[]);
        assert_eq!(stderr(&closed), "");
    }
}

/// The commands that a help text lists under this heading, except `help`.
fn commands_under<'a>(heading: &'a str, help: &'a str) -> impl Iterator<Item = &'a str> {
    help.lines()
        .skip_while(move |line| *line != heading)
        .skip(1)
        .take_while(|line| !line.is_empty())
        .filter_map(|line| line.strip_prefix("  ")?.split(' ').next())
        .filter(|name| !name.is_empty() && *name != "help")
}

#[test]
fn help_groups_the_commands() {
    for asked in ["--help", "-h", "help"] {
        let help = print(&[asked]);
        let under = |heading| commands_under(heading, &help).collect::<Vec<_>>();
        assert!(under("Commands for users:").contains(&"lock"), "{help}");
        assert!(
            under("Commands for operators:").contains(&"members"),
            "{help}"
        );
        // A new command appears here until it gets a group.
        assert_eq!(
            under("Other commands:"),
            ["login", "logout", "completions", "man"]
        );
        assert!(!help.contains('\x1b'), "colours in a pipe: {help:?}");
    }
}

#[test]
fn short_help_of_lock_fits_on_a_screen() {
    let (short, long) = (print(&["lock", "-h"]), print(&["lock", "--help"]));
    assert!(short.lines().count() <= 24, "{short}");
    assert!(
        short.contains("--schedule") && !short.contains("--once-per"),
        "{short}"
    );
    assert!(
        long.contains("--once-per") && long.contains("--endpoints"),
        "{long}"
    );
}

/// The pages are made from all commands, so this also finds a command that the help leaves out.
#[test]
fn help_and_manual_have_each_command() {
    let folder = tempfile::tempdir().unwrap();
    let out = folder.path().join("share/man1");
    let said = print(&["man", "--out", out.to_str().unwrap()]);
    let pages: BTreeSet<String> = std::fs::read_dir(&out)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    let count = format!("{} pages in", pages.len());
    assert!(said.starts_with(&count), "{said}");

    let help = print(&["--help"]);
    let mut expected = BTreeSet::from(["palisade.1".to_owned()]);
    for command in commands_under("Commands for users:", &help)
        .chain(commands_under("Commands for operators:", &help))
        .chain(commands_under("Other commands:", &help))
    {
        expected.insert(format!("palisade-{command}.1"));
        if ["members", "token"].contains(&command) {
            for change in commands_under("Commands:", &print(&[command, "--help"])) {
                expected.insert(format!("palisade-{command}-{change}.1"));
            }
        }
    }
    assert!(expected.len() > 20, "{expected:?}");
    assert_eq!(pages, expected);

    let read = |page: &str| std::fs::read_to_string(out.join(page)).unwrap();
    assert_eq!(print(&["man"]), read("palisade.1"));
    assert_eq!(print(&["man", "lock"]), read("palisade-lock.1"));
    let promote = print(&["man", "members", "promote"]);
    assert_eq!(promote, read("palisade-members-promote.1"));
    assert!(promote.contains(".TH palisade-members-promote 1"));
    assert!(print(&["man", "lock"]).contains("reports/nightly \\-\\-ttl 30s \\-\\- ./make"));
    // Every page that another page refers to must exist.
    for page in &pages {
        for name in read(page).split("palisade\\-").skip(1) {
            let Some((name, _)) = name.split_once("(1)") else {
                continue;
            };
            let name = format!("palisade-{}.1", name.replace('\\', ""));
            assert!(pages.contains(&name), "{page} names {name}");
        }
    }
}

/// Wrong command lines, each with a part of its error message. Two spaces in a row stand for an empty argument.
const WRONG: [(&str, &str); 52] = [
    ("lok a", "'lock'"),
    ("unlock a", "palisade force-release"),
    ("lock a sh -c true", "palisade lock NAME -- COMMAND"),
    ("lock a sleep 1", "palisade lock NAME -- COMMAND"),
    ("lock a --lease 5s -- true", "unexpected argument '--lease'"),
    ("lock a --ttl 15x -- true", "such as 500ms, 15s"),
    ("lock a --ttl 1s -- true", "the smallest is 2s"),
    ("lock  -- true", "expected a lock name"),
    ("lock a --owner  -- true", "owner is empty"),
    ("lock a --endpoints ftp://a -- true", "http"),
    ("lock my job -- true", "quote a name"),
    ("lock a --permits 2 -- true", "--limit"),
    ("lock a -n -w 1s -- true", "--try"),
    ("lock a -E 300 -- true", "0..=255"),
    ("lock -a -- true", "cannot begin with a dash"),
    ("lock-info -a", "-- -NAME"),
    ("settings ttl_max", "ttl_max_ms=2h"),
    ("locks a b", "Usage: palisade locks"),
    ("locks --endpoints ", "http://HOST:PORT"),
    ("locks --token-file /nowhere", "cannot read /nowhere"),
    ("locks --ca /proc/version", "PEM"),
    ("lock-info", "<NAME>"),
    ("lock-info a b", "Usage: palisade lock-info"),
    ("lock-info my lock", "quote a name"),
    ("force-release my lock", "quote a name"),
    ("lock-info a\u{7}", "without control characters"),
    ("leases a", "Usage: palisade leases"),
    ("status n1", "Usage: palisade status"),
    ("watch --after x", "4711.0"),
    ("watch a --prefix b", "cannot be used with"),
    ("watch a b", "Usage: palisade watch"),
    ("fence-check a", "<TOKEN>"),
    ("fence-check a x", "`palisade locks` shows it"),
    ("fence-check a 99999999999999999999", "a number"),
    ("members replace aa", "<NEW>"),
    ("backup", "<FILE>"),
    ("backup /nowhere/file", "cannot write /nowhere/file"),
    ("backup /etc/passwd", "name a new one"),
    ("force-release a --lease x", "32 lower-case"),
    ("force-release --now --yes", "<NAME>"),
    ("force-release --prefix  --yes", "empty text"),
    ("force-release a --prefix b", "cannot be used with"),
    ("completions tcsh", "bash"),
    ("completions", "<SHELL>"),
    ("man lok", "lock-info"),
    ("man lock a", "has no subcommands"),
    ("man lock --out x", "cannot be used with"),
    ("sidecar --election e", "--id <ID>"),
    ("sidecar --election e --id a --http 4040", "127.0.0.1:4040"),
    ("sidecar --election e --id a --ttl 1s", "the smallest is"),
    (
        "sidecar --election e --id a --health-url x",
        "http://HOST:PORT/PATH",
    ),
    (
        "sidecar --election e --id a --http 192.0.2.1:1",
        "choose with --http",
    ),
];

#[test]
fn wrong_arguments_are_2_and_are_told_what_is_right() {
    for (line, right) in WRONG {
        let output = palisade(NOBODY).args(line.split(' ')).output().unwrap();
        assert_ends(&output, 2, &[right]);
        assert_eq!(stdout(&output), "", "{line}");
    }
}

#[test]
fn unreachable_cluster_has_exit_status_69() {
    for shell in ["bash", "zsh", "fish"] {
        assert!(print(&["completions", shell]).contains("fence-check"));
    }
    let server = FakeServer::start(|_| problem("no_leader"));
    for line in ["locks", "status", "lock a --try -- true"] {
        let output = run(&server, line);
        assert_ends(&output, 69, &[&server.endpoint, "--endpoints"]);
    }
}

#[test]
fn arguments_that_are_not_utf_8_are_rejected_with_advice() {
    let latin_1 = OsStr::from_bytes(b"caf\xe9");
    let words: &[(&[&OsStr], &str)] = &[
        (
            &["lock", "nightly", "ls"].map(OsStr::new),
            "palisade lock NAME -- COMMAND",
        ),
        (&[OsStr::new("lock")], "invalid UTF-8"),
    ];
    for (arguments, right) in words {
        let output = palisade(NOBODY).args(*arguments).arg(latin_1).output();
        assert_ends(&output.unwrap(), 2, &[right]);
    }
}

#[test]
fn force_release_ends_the_chosen_lease_or_says_why_not() {
    let [first, second] = [0, 1].map(|number| format!("{number:032x}"));
    let delayed = |owners: &[&str], reason: &str| {
        let mut view = held_by(owners);
        view["delay"] = json!({"reason": reason, "remaining_ms": 7_200_000});
        view
    };
    let kept = delayed(&["alice"], "minimum_hold");
    let restored = delayed(&[], "restored");
    let mut waited_for = held_by(&[]);
    waited_for["queue"] = json!([
        {"place": 1, "owner": "carol", "lease_id": second, "request_id": "r", "mode": "exclusive",
         "queued_position": "5.0", "wait_remaining_ms": 9},
    ]);
    waited_for["first_waits_for"] =
        json!({"lock": "b", "reason": "held", "detail": "b is held by bob"});
    let shared = held_by(&["alice", "bob"]);
    let by_lease = format!("--lease {second}");
    let choose = format!("{by_lease}  bob");
    let plan = ["alice", "token 7", "\"a\", \"b\"", "up to 60m0s", "--now"];
    let waits = ["carol", "b is held by bob", by_lease.as_str()];
    for (view, options, status, words, ended) in [
        (held_by(&["alice"]), "", 0, &plan[..], Some(&first)),
        (kept, "", 0, &["for up to 2h0m"], Some(&first)),
        (restored, "--now", 75, &["end-restore-hold"], None),
        (waited_for.clone(), "", 75, &waits[..], None),
        (waited_for, by_lease.as_str(), 0, &[], Some(&second)),
        (shared.clone(), "", 75, &[&choose], None),
        (shared, by_lease.as_str(), 0, &["bob"], Some(&second)),
    ] {
        let server = FakeServer::start(move |request| match request.path.split_once('?') {
            Some(("/v1/locks", _)) => answer(view.clone()),
            Some((lease, _)) => panic!("{lease}"),
            None if request.body.is_null() => {
                let hold = |lock: &str| json!({"lock": lock, "mode": "shared", "token": 7});
                let is_waiter = view["holders"] == json!([]);
                let holds = &[hold("a"), hold("b")][usize::from(is_waiter)..];
                answer(json!({
                    "lease_id": request.path.rsplit('/').next(), "owner": "alice", "waits": [],
                    "ttl_ms": 3_600_000, "remaining_ms": 3_000_000, "explicit": false,
                    "holds": holds, "position": "9.0",
                }))
            }
            None => answer(json!({
                "lease_id": request.body["lease_id"], "was_live": true, "held_back_ms": 3_598_000,
                "released": [{"lock": "a", "mode": "shared", "token": 7}], "position": "10.0",
            })),
        });
        let output = run(&server, &format!("force-release a {options}"));
        assert_ends(&output, status, words);
        let mut requests = server.requests(path::FORCE_RELEASE);
        requests.extend(server.requests(path::REVOKE_LEASE));
        let ids: Vec<_> = requests
            .iter()
            .map(|request| request.body["lease_id"].as_str())
            .collect();
        assert_eq!(ids, Vec::from_iter(ended.map(|id| Some(id.as_str()))));
        let is_told = stdout(&output).contains("free in 59m58s at the latest");
        assert_eq!(is_told, ended.is_some(), "{options}");
    }
}

#[test]
fn force_release_by_prefix_reports_what_came_of_each_lease() {
    let id = |number: u64| format!("{number:032x}");
    let lease = move |number: u64, locks: &[&str]| {
        let hold = |lock: &&str| json!({"lock": lock, "mode": "shared", "token": 7});
        json!({
            "lease_id": id(number), "ttl_ms": 9_000, "remaining_ms": 8_000, "explicit": true,
            "holds": locks.iter().map(hold).collect::<Value>(), "waits": [], "position": "9.0",
        })
    };
    // After the listing, lease 2 ends, and lease 3 acquires another lock. The outcome for lease 4 is unknown.
    for (listed, status, unknown) in [(3, 75, json!([])), (4, 69, json!([id(4)]))] {
        let server = FakeServer::start(move |request| {
            let last = request.path.rsplit('/').next().unwrap();
            if request.body["lease_id"] == id(4) {
                problem_with(
                    "internal",
                    json!({"outcome": "unknown", "retryable": false}),
                )
            } else if request.path == path::FORCE_RELEASE {
                answer(json!({"lease_id": id(1), "was_live": true, "position": "10.0"}))
            } else if let Ok(number) = u64::from_str_radix(last, 16) {
                match number {
                    2 => problem("lease_not_found"),
                    3 => answer(lease(3, &["a", "later"])),
                    _ => answer(lease(number, &["a"])),
                }
            } else if request.path.contains("cursor=") {
                let leases: Value = (2..=listed).map(|number| lease(number, &["a"])).collect();
                answer(json!({"leases": leases, "position": "9.0"}))
            } else {
                let leases = [lease(1, &["a"])];
                answer(json!({"leases": leases, "next_cursor": id(1), "position": "9.0"}))
            }
        });
        let of_old_node = run(&server, "force-release --access-token-name a --yes");
        assert_ends(&of_old_node, 2, &["use --prefix"]);
        let output = run(&server, "--json force-release --prefix a --yes");
        assert_ends(&output, status, &["command again"]);
        let report: Value = serde_json::from_str(&stdout(&output)).unwrap();
        assert_eq!(report["ended"][0]["lease_id"], id(1), "{report}");
        assert_eq!(report["gone"], json!([id(2)]), "{report}");
        assert_eq!(report["changed"], json!([id(3)]), "{report}");
        assert_eq!(report["unknown"], unknown, "{report}");
        let sent = server.requests(path::FORCE_RELEASE);
        assert!(sent.iter().all(|request| request.body["lease_id"] != id(3)));
    }
}

#[test]
fn members_are_shown_with_the_membership_version() {
    let server = FakeServer::start(|request| match request.path.as_str() {
        path::CLUSTER => {
            let mut cluster = cluster_of(&["a"]);
            cluster["membership_version"] = json!("3-17");
            answer(cluster)
        }
        _ => answer(json!({"membership_version": "3-18", "joint": false, "members": []})),
    });
    let members = |line: &str| {
        let output = run(&server, &format!("members {line}"));
        assert_ends(&output, 0, &[]);
        stdout(&output)
    };
    let shown = members("");
    assert!(shown.contains("version 3-17\n"), "{shown}");
    assert!(shown.contains("00000000000a"), "{shown}");
    for (line, path, body) in [
        ("remove a", path::REMOVE, json!({"node_id": "00000000000a"})),
        ("finish-change", path::FINISH_CHANGE, json!({})),
    ] {
        members(line);
        assert_eq!(server.requests(path)[0].body, body);
    }
}

/// A cluster in which `a`, `b` and `c` have these versions and model versions. `a` responds for the cluster.
fn cluster_with_versions(versions: [(&'static str, u32); 3]) -> Value {
    let mut cluster = cluster_of(&["a", "b", "c"]);
    cluster["version"] = json!(versions[0].0);
    for (number, (version, model_version)) in versions.into_iter().enumerate() {
        let member = FakeServer::start(move |_| {
            answer(json!({
                "program": "palisaded", "version": version, "api_version": 1,
                "model_version_max": model_version,
            }))
        });
        cluster["members"][number]["http_address"] = json!(member.endpoint);
    }
    cluster
}

#[test]
fn finish_upgrade_fails_and_names_the_old_members() {
    let (older, old, new) = (("0.5.0", 11), ("0.6.0", 12), ("0.7.0", 12));
    for (versions, status, words) in [
        ([new, new, new], 0, ""),
        (
            [older, new, older],
            75,
            "do not support model version 12: a, c. Upgrade",
        ),
        ([old, new, old], 75, "0.6.0 on a, c; 0.7.0 on b"),
    ] {
        let cluster = cluster_with_versions(versions);
        let server = FakeServer::start(move |request| match request.path.as_str() {
            path::CLUSTER => answer(cluster.clone()),
            _ => answer(json!({
                "model_version": request.body["model_version"], "repeated": true, "position": "9.0",
            })),
        });
        let output = run(&server, "--json members finish-upgrade");
        assert_ends(&output, status, &[words]);
        let printed: Value = serde_json::from_str(&stdout(&output)).unwrap();
        assert_eq!(printed["model_version"], versions[0].1, "{printed}");
    }
}

#[test]
fn status_names_the_version_of_each_member_that_responds() {
    let (old, new) = (("0.6.0", 12), ("0.7.0", 12));
    let hanging = FakeServer::start(|_| Reaction::Hang);
    for (versions, c_hangs, line) in [
        ([new, new, new], false, "0.7.0 on a, b, c"),
        ([new, old, old], false, "0.7.0 on a; 0.6.0 on b, c"),
        ([old, new, new], true, "0.6.0 on a; 0.7.0 on b"),
    ] {
        let mut cluster = cluster_with_versions(versions);
        if c_hangs {
            cluster["members"][2]["http_address"] = json!(hanging.endpoint);
        }
        let server = FakeServer::start(move |_| answer(cluster.clone()));
        // On a slow machine, a member can miss the timeout.
        until(line, || {
            let output = run(&server, "status");
            assert_ends(&output, 0, &[]);
            stdout(&output).contains(&format!("\nversion  {line}\n"))
        });
    }
}

#[test]
fn files_with_secrets_are_private() {
    let server = FakeServer::start(|request| match request.path.as_str() {
        path::BACKUP => answer(json!("a backup")),
        path::TOKENS if request.body.is_null() => {
            answer(json!({"required": true, "tokens": [], "position": "9.0"}))
        }
        _ => answer(json!({"repeated": false, "unconfirmed": [], "position": "9.0"})),
    });
    let folder = tempfile::tempdir().unwrap();
    let [token, backup, printed] =
        ["token", "backup", "printed"].map(|name| folder.path().join(name));
    let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
    let mut tokens = BTreeSet::new();
    for line in ["token add a --out", "token rotate a --out", "backup"] {
        let path = if line == "backup" { &backup } else { &token };
        let output = run(&server, &format!("{line} {}", path.display()));
        assert_ends(&output, 0, &[]);
        assert_eq!(mode(path), 0o600, "{line}");
        if line != "backup" {
            assert_eq!(stdout(&output), "", "the token is in its file");
            tokens.insert(std::fs::read_to_string(path).unwrap());
        }
    }
    // Create the file as a shell does for `> FILE`.
    let file = File::create(&printed).unwrap();
    file.set_permissions(Permissions::from_mode(0o644)).unwrap();
    // Not every file system knows when a file was created.
    let has_birth_time = printed.metadata().unwrap().created().is_ok();
    let mut add = palisade(&server.endpoint);
    let output = add.args(["token", "add", "billing"]).stdout(file).output();
    if has_birth_time {
        let messages = stderr(&output.unwrap());
        assert_eq!((mode(&printed), &*messages), (0o600, ""));
    } else {
        assert_ends(&output.unwrap(), 0, &["no longer readable by everybody"]);
        assert_eq!(mode(&printed), 0o640);
    }
    tokens.insert(std::fs::read_to_string(printed).unwrap());
    assert_eq!(tokens.len(), 3);
    // A rotation keeps what the operator has set up for the application.
    std::fs::set_permissions(&token, Permissions::from_mode(0o640)).unwrap();
    if nix::unistd::geteuid().is_root() {
        std::os::unix::fs::chown(&token, Some(65_534), Some(65_533)).unwrap();
    }
    let owner = |path: &Path| path.metadata().map(|it| (it.uid(), it.gid())).unwrap();
    let before = owner(&token);
    let rotate = format!("token rotate a --out {}", token.display());
    assert_ends(&run(&server, &rotate), 0, &[]);
    assert_eq!((owner(&token), mode(&token)), (before, 0o640));
    assert!(tokens.insert(std::fs::read_to_string(&token).unwrap()));
    assert!(tokens.iter().all(|token| token.trim_end().len() == 64));
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 3);
}

#[test]
fn backup_leaves_no_file_if_it_is_interrupted() {
    let server = FakeServer::start(|_| Reaction::Hang);
    let folder = tempfile::tempdir().unwrap();
    for (before, signal, status) in [(0, Signal::SIGTERM, 143), (1, Signal::SIGKILL, 137)] {
        let mut palisade = palisade(&server.endpoint);
        let backup = palisade.arg("backup").arg(folder.path().join("backup"));
        let backup = Running::new(backup.spawn().unwrap());
        until("palisade asks for the backup", || {
            server.requests(lock_api::path::BACKUP).len() > before
        });
        send(signal, backup.id());
        let ended = backup.wait_with_output().status;
        assert_eq!(exit_status(ended), Some(status));
        let files = std::fs::read_dir(folder.path()).unwrap().count();
        assert_eq!(files, 0, "after {signal}");
    }
}

/// Answers a sidecar: `leader` leads, and the sidecar's candidate, `one`, waits.
fn election_answer(leader: &str, request: &Request) -> Reaction {
    let path = request.path.as_str();
    if path.starts_with("/v1/locks?") {
        let view = json!({
            "lock": "e", "position": "9.0",
            "holders": [{"owner": leader, "lease_id": "0".repeat(32), "mode": "exclusive",
                         "token": 7, "value": null, "age_ms": 10, "remaining_ms": 10_000}],
            "queue": [{"place": 1, "owner": "one", "lease_id": "1".repeat(32), "request_id": "r",
                       "mode": "exclusive", "queued_position": "8.0",
                       "wait_remaining_ms": 1_000}],
        });
        return answer(view);
    }
    match path {
        "/v1/leases" => answer(json!({
            "lease": request.body["lease"], "lease_id": "1".repeat(32), "ttl_ms": 15_000,
            "renew_after_ms": 5_000, "remaining_ms": 15_000, "position": "7.0",
        })),
        "/v1/acquire" => Reaction::Later(Duration::from_millis(500), Box::new(queued(request))),
        _ => problem("no_leader"),
    }
}

/// Runs a sidecar with the id `one` until it has logged `expected`. Returns its answer to `GET /`.
fn sidecar_logs(server: &FakeServer, expected: &str) -> String {
    let folder = tempfile::tempdir().unwrap();
    let log = folder.path().join("log");
    let read = || std::fs::read_to_string(&log).unwrap();
    let mut sidecar = palisade(&server.endpoint);
    sidecar.args(["sidecar", "--election", "e", "--id", "one"]);
    sidecar.args(["--http", "127.0.0.1:0", "--ttl", "3s"]);
    sidecar.stderr(std::fs::File::create(&log).unwrap());
    let _sidecar = Running::new(sidecar.spawn().unwrap());
    until("the sidecar logs it", || read().contains(expected));
    let text = read();
    let address = text.split("http://").nth(1).unwrap().lines().next();
    http_get(address.unwrap())
}

#[test]
fn sidecar_does_not_answer_from_an_earlier_read() {
    let reads = AtomicUsize::new(0);
    // The cluster answers the first read only.
    let server = FakeServer::start(move |request| {
        let is_read = request.path.starts_with("/v1/locks?");
        if is_read && reads.fetch_add(1, Ordering::SeqCst) > 0 {
            problem("no_leader")
        } else {
            election_answer("two", request)
        }
    });
    let answer = sidecar_logs(&server, "\"two\" is the leader, fencing token 7");
    assert!(answer.starts_with("HTTP/1.1 503"), "{answer}");
}

#[test]
fn sidecar_does_not_name_a_leader_with_its_own_id() {
    let server = FakeServer::start(|request| election_answer("one", request));
    let answer = sidecar_logs(&server, "two candidates have the id \"one\"");
    assert!(answer.starts_with("HTTP/1.1 503"), "{answer}");
    assert!(answer.contains("its own --id"), "{answer}");
}

#[test]
fn wrong_gateway_options_are_named_without_secrets() {
    for (option, value, words) in [
        ("--proxy", "me:sesame@127.0.0.1:1", "the proxy"),
        ("--header", "sesame", "--header must be NAME: VALUE"),
        ("--header", "Host: sesame", "the header host"),
        ("--path-prefix", "/a/../b", "the path prefix"),
        ("--client-key", "key.pem", "needs --client-cert"),
        (
            "--client-cert",
            "Cargo.toml",
            "needs an endpoint with https",
        ),
    ] {
        let output = palisade(NOBODY)
            .args(["locks", option, value])
            .output()
            .unwrap();
        assert_ends(&output, 2, &[words]);
        assert!(!stderr(&output).contains("sesame"), "{output:?}");
    }
}

#[test]
fn history_advises_a_prefix_if_the_list_is_forbidden() {
    let server = FakeServer::start(|_| problem("forbidden"));
    assert_ends(&run(&server, "history"), 2, &["--prefix"]);
}

#[test]
fn list_with_other_separators_than_commas_is_rejected() {
    let server = FakeServer::start(|_| problem("lock_held"));
    let run = |line: &str| palisade(&server.endpoint).args(line.split('|')).output();
    for line in [
        "lock|--one-of|a b|--|true",
        "lock|--one-of|a;b|--|true",
        "acquire|--one-of|[\"a\",\"b\"]",
        "token|add|team|--prefixes|a/ b/",
    ] {
        assert_ends(&run(line).unwrap(), 2, &["with commas"]);
    }
    assert!(server.requests(path::ACQUIRE).is_empty());
    run("lock|--try|--one-of|room 1|--one-of|room 2|--|true").unwrap();
    let names = &server.requests(path::ACQUIRE)[0].body["one_of"];
    assert_eq!(*names, json!(["room 1", "room 2"]));
}

#[test]
fn wrong_argument_does_not_control_the_terminal() {
    let mut command = palisade(NOBODY);
    // With this variable, clap treats a pipe like a terminal.
    command.env("CLICOLOR_FORCE", "1");
    command.args(["lock-info", "a\u{1b}[2J\u{202e}"]);
    let output = command.output().unwrap();
    assert_ends(&output, 2, &["without control characters"]);
    assert!(!stderr(&output).contains(['\u{1b}', '\u{202e}']));
}

#[test]
fn log_does_not_control_the_terminal() {
    let requests = AtomicUsize::new(0);
    let server = FakeServer::start(move |_| match requests.fetch_add(1, Ordering::SeqCst) {
        0 => problem_with("wait_timeout", json!({"detail": "a\u{1b}[2J\u{202e}"})),
        _ => problem("invalid_request"),
    });
    let mut command = palisade(&server.endpoint);
    command.env("PALISADE_LOG", "lock_client=debug");
    let output = command.args(["acquire", "job", "--wait", "10m"]).output();
    assert_ends(&output.unwrap(), 2, &[r"a\u{1b}[2J\u{202e}"]);
}
