//! Tests what reaches a program while it starts: files without an end, pipes, and signals.

use std::fs::{self, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;

use nix::sys::signal::Signal;
use nix::sys::stat::Mode;
use nix::unistd::{geteuid, mkfifo};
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

#[tokio::test]
async fn sighup_applies_the_log_level_of_the_settings_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("palisaded.toml");
    fs::write(&file, "log_level = 'error'").unwrap();
    let settings = file.clone();
    let builder = Cluster::builder(1).customise(move |_, command| {
        command.env_remove("PALISADE_LOG");
        command.arg("--config").arg(&settings);
    });
    let cluster = builder.start().await;
    assert!(!cluster.log(0).contains("serving"));
    for (level, logged) in [
        ("verbose", "`log_level` must be off, error"),
        ("debug", r#""level":"DEBUG""#),
    ] {
        assert!(!cluster.log(0).contains(logged));
        fs::write(&file, format!("log_level = '{level}'")).unwrap();
        send_signal(cluster.pid(0), Signal::SIGHUP);
        cluster.until_logged(0, &[logged]).await;
    }
}
