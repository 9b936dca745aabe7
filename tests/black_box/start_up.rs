//! Tests what reaches a program while it starts or reloads: files without an end, pipes, signals, and the log level.

use std::fs::{self, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use nix::sys::signal::Signal;
use nix::sys::stat::Mode;
use nix::unistd::{geteuid, mkfifo};
use tempfile::TempDir;
use tests::{Cluster, palisade_command, palisaded, run_palisaded, run_to_end, send_signal, until};

#[tokio::test]
async fn programs_refuse_files_without_an_end() {
    let folder = tempfile::tempdir().unwrap();
    let pipe = folder.path().join("pipe");
    mkfifo(&pipe, Mode::S_IRWXU).unwrap();
    let data = folder.path().join("data");
    let serve = format!(
        "serve --listen-http 127.0.0.1:0 --listen-peer 127.0.0.1:0 --data-dir {}",
        data.display()
    );
    let cases = [
        ("/dev/zero", "longer than"),
        (pipe.to_str().unwrap(), "nobody writes"),
    ];
    for (file, words) in cases {
        let of_node = async |options: &str| {
            let (_, said) = run_palisaded(&format!("{serve} {options} {file}"), 2).await;
            assert!(said.contains(words), "{options} {file}: {said}");
        };
        let of_client = async |option: &str| {
            let mut palisade = palisade_command();
            palisade.args(["status", "--endpoints", "https://127.0.0.1:1", option, file]);
            let (_, said) = run_to_end(&mut palisade, 2).await;
            assert!(said.contains(words), "{option} {file}: {said}");
        };
        tokio::join!(
            of_node("--config"),
            of_node("--auth-file"),
            of_node("--http-key /dev/null --http-cert"),
            of_client("--ca"),
            of_client("--token-file"),
        );
    }
}

#[tokio::test]
async fn signals_that_ask_for_no_stop_do_not_end_a_node() {
    // The node reads its settings from a pipe, so it cannot finish its start before the signals have arrived.
    let folder = tempfile::tempdir().unwrap();
    let pipe = folder.path().join("pipe");
    mkfifo(&pipe, Mode::S_IRWXU).unwrap();
    let config = pipe.clone();
    let builder = Cluster::builder(3).customise(move |files, command| {
        if files.number == 0 {
            command.arg("--config").arg(&config);
        }
    });
    let mut cluster = builder.prepare();
    // A node gives up on a pipe without a writer. Opening it also for reading does not wait for a reader.
    let mut settings = fs::File::options()
        .read(true)
        .write(true)
        .open(&pipe)
        .unwrap();
    cluster.restart_all();
    until("the node opens its settings", async || {
        let open = fs::read_dir(format!("/proc/{}/fd", cluster.pid(0))).unwrap();
        open.flatten()
            .any(|file| fs::read_link(file.path()).is_ok_and(|file| file == pipe))
    })
    .await;
    for signal in [Signal::SIGHUP, Signal::SIGUSR1, Signal::SIGUSR2] {
        send_signal(cluster.pid(0), signal);
    }
    settings.write_all(b"keep_entries = 5000").unwrap();
    drop(settings);
    cluster.wait_ready().await;
    cluster
        .until_logged(0, &["ignored SIGUSR1", "ignored SIGUSR2"])
        .await;
}

#[tokio::test]
async fn serve_advises_chown_if_it_may_not_use_its_data() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let options = format!(
        "--listen-http 127.0.0.1:0 --listen-peer 127.0.0.1:0 --data-dir {}",
        data.display()
    );
    run_palisaded(&format!("init {options}"), 0).await;
    let serve = async || {
        let mut command = tokio::process::Command::new("setpriv");
        if geteuid().is_root() {
            // Without these capabilities, permissions also apply to root.
            command.arg("--bounding-set=-dac_override,-dac_read_search");
        }
        command
            .arg(palisaded().get_program())
            .arg("serve")
            .args(options.split_whitespace())
            .kill_on_drop(true);
        let (_, said) = run_to_end(&mut command, 1).await;
        said
    };
    fs::create_dir_all(data.join("log/rocksdb")).unwrap();
    // The node reads the file itself, and RocksDB writes into the folder.
    for (name, mode) in [("identity.json", 0o000), ("log/rocksdb", 0o500)] {
        let path = data.join(name);
        fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
        let said = serve().await;
        assert!(said.contains("Permission denied"), "{name}: {said}");
        assert!(said.contains("sudo chown -R"), "{name}: {said}");
        fs::set_permissions(&path, Permissions::from_mode(0o700)).unwrap();
    }
    fs::write(data.join("identity.json"), "").unwrap();
    let said = serve().await;
    assert!(
        said.contains("corrupt") && !said.contains("chown"),
        "{said}"
    );
}

/// Starts a node with these lines as its configuration file. Also returns the file's directory, and its path.
async fn start_with_settings(lines: &str) -> (Cluster, TempDir, PathBuf) {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("palisaded.toml");
    fs::write(&file, lines).unwrap();
    let settings = file.clone();
    let builder = Cluster::builder(1).customise(move |_, command| {
        command.env_remove("PALISADE_LOG");
        command.arg("--config").arg(&settings);
    });
    (builder.start().await, folder, file)
}

#[tokio::test]
async fn sighup_applies_the_log_level_of_the_settings_file() {
    let (mut cluster, _folder, file) = start_with_settings("log_level = 'error'").await;
    assert!(!cluster.log(0).contains("serving"));
    for (level, logged) in [
        ("verbose", "unchanged: `log_level` must be off, error"),
        ("info raft_core=debug", "`info raft_core` is not the name"),
        ("info", "the log level is now"),
    ] {
        assert!(!cluster.log(0).contains(logged));
        assert!(!cluster.log(0).contains("the log level is now"));
        fs::write(&file, format!("log_level = '{level}'")).unwrap();
        send_signal(cluster.pid(0), Signal::SIGHUP);
        cluster.until_logged(0, &[logged]).await;
    }
    cluster.terminate(0).await;
    let log = cluster.log(0);
    assert!(log.contains(r#""message":"stopping""#), "{log}");
    assert!(!log.contains("need a restart"), "{log}");
}

#[tokio::test]
async fn sighup_names_the_changed_settings_that_need_a_restart() {
    let unchanged = "log_level = 'off'\nredis_limit_ttl = true";
    let before = format!("{unchanged}\nkeep_entries = 7\nmemory_limit = 0");
    let (cluster, _folder, file) = start_with_settings(&before).await;
    // A flag overrides `data_dir`, so a restart would not change it.
    let after = format!("{unchanged}\nkeep_entries = 8\ntrace_ratio = 0.5\ndata_dir = 'other'");
    fs::write(&file, after).unwrap();
    send_signal(cluster.pid(0), Signal::SIGHUP);
    let logged = r#"need a restart: keep_entries, memory_limit, trace_ratio""#;
    cluster.until_logged(0, &[logged]).await;
}

#[tokio::test]
async fn log_level_adds_to_the_defaults_and_keeps_audit_records() {
    for (level, logs_info) in [("info", true), ("raft_core=debug", true), ("off", false)] {
        let (cluster, _folder, _) = start_with_settings(&format!("log_level = '{level}'")).await;
        cluster.run_palisade("settings ttl_default_ms=20s", 0).await;
        cluster.until_logged(0, &[r#""target":"audit""#]).await;
        let log = cluster.log(0);
        assert!(!log.contains(r#""target":"openraft"#), "{level}: {log}");
        assert_eq!(log.contains("serving"), logs_info, "{level}: {log}");
    }
}

#[tokio::test]
async fn invalid_log_level_fails_the_check_but_not_a_start() {
    let invalid = "log_level = 'info raft_core=debug'";
    let (mut cluster, _folder, file) = start_with_settings(invalid).await;
    let logged = ["using the default log level", "`info raft_core`", "serving"];
    cluster.until_logged(0, &logged).await;
    cluster.terminate(0).await;
    for (lines, status, printed) in [
        (invalid, 1, "FAILED   settings: `log_level` must be"),
        ("log_level = 'info,raft_core=debug'", 0, "ok       settings"),
    ] {
        fs::write(&file, lines).unwrap();
        let mut check = tokio::process::Command::from(palisaded());
        check.args("check --listen-http 127.0.0.1:0 --listen-peer 127.0.0.2:0".split(' '));
        check.arg("--data-dir").arg(&cluster.files(0).data);
        check.arg("--config").arg(&file).env_remove("PALISADE_LOG");
        let (report, _) = run_to_end(&mut check, status).await;
        assert!(report.contains(printed), "{report}");
    }
}
