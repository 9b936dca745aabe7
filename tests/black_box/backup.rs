//! Backups of a running cluster over HTTP, and the new clusters that `palisaded restore` makes of them.

use std::path::{Path, PathBuf};

use hyper::Method;
use lock_api::path;
use serde_json::{Value, json};
use tests::{Acquire, Cluster, Http, SendAcquire, run_palisaded, run_to_end};
use tokio::process::Command;

use crate::redis;

pub async fn back_up(http: &Http, folder: &Path) -> PathBuf {
    let backup = http.open(Method::GET, path::BACKUP, None).await.unwrap();
    assert_eq!(backup.status(), 200);
    let file = folder.join("palisade.backup");
    std::fs::write(&file, backup.bytes().await.unwrap()).unwrap();
    file
}

/// Runs `palisaded restore`, which must end with this status, and returns its standard error.
pub async fn restore(backup: &Path, data: &Path, options: &str, status: i32) -> String {
    let (backup, data) = (backup.display(), data.display());
    let line = format!("restore --backup {backup} --data-dir {data} {options}");
    run_palisaded(&line, status).await.1
}

#[tokio::test]
async fn backup_has_everything_that_was_acknowledged() {
    let cluster = Cluster::pooled().await;
    let folder = tempfile::tempdir().unwrap();
    let view = cluster.http(0).cluster().await;
    for node in 0..3 {
        let grants = cluster.take(node, &format!("lock-{node}"), 10).await;
        let newest = grants.last().unwrap().position.index;
        let file = back_up(&cluster.http(node), folder.path()).await;
        cluster.until_logged(node, &["audit", "backup"]).await;
        let verify = format!("verify --json --backup {}", file.display());
        let (told, _) = run_palisaded(&verify, 0).await;
        let told: Value = serde_json::from_str(&told).unwrap();
        assert_eq!(told["cluster_id"], view["cluster_id"]);
        assert!(told["last"]["index"].as_u64().unwrap() >= newest, "{told}");
        assert!(told["taken_unix_ms"].as_u64().unwrap() > 1_600_000_000_000);
    }
    // Problems must go to standard error: the handbook's backup script discards standard output, and cron mails the
    // rest.
    let [damaged, new] = ["damaged", "new"].map(|name| folder.path().join(name));
    let mut flipped = std::fs::read(folder.path().join("palisade.backup")).unwrap();
    let middle = flipped.len() / 2;
    flipped[middle] ^= 1;
    for bytes in [Vec::new(), flipped] {
        std::fs::write(&damaged, bytes).unwrap();
        let verify = format!("verify --backup {}", damaged.display());
        let (printed, said) = run_palisaded(&verify, 1).await;
        assert!(said.contains("problem") && !printed.contains("problem"));
        restore(&damaged, &new, "", 1).await;
        assert!(!new.exists());
    }
}

#[tokio::test]
async fn backup_in_an_archive_or_a_pipe_is_not_called_damaged() {
    let cluster = Cluster::pooled().await;
    let folder = tempfile::tempdir().unwrap();
    back_up(&cluster.http(0), folder.path()).await;
    let [made, new] = ["made", "new"].map(|name| folder.path().join(name));
    let make = async |script: &str| {
        let mut shell = Command::new("sh");
        shell.args(["-ec", &format!("rm -rf made; {script}")]);
        run_to_end(shell.current_dir(&folder), 0).await;
    };
    let verify = format!("verify --backup {}", made.display());
    for (script, advice) in [
        ("gzip <palisade.backup >made", "`gzip -d`"),
        ("tar -cf made palisade.backup", "tar archive"),
        ("tar --format=pax -cf made palisade.backup", "tar archive"),
        ("python3 -m zipfile -c made palisade.backup", "zip archive"),
        ("mkfifo made", "a pipe"),
        ("mkdir made", "name the backup file"),
    ] {
        make(script).await;
        let (printed, said) = run_palisaded(&verify, 2).await;
        assert!(printed.ends_with("not checked\n"), "{script}: {printed}");
        assert!(said.contains(advice), "{script}: {said}");
        let said = restore(&made, &new, "", 1).await;
        assert!(said.contains(advice) && !new.exists(), "{script}: {said}");
    }
    make("ln -s palisade.backup made").await;
    run_palisaded(&verify, 0).await;
}

#[tokio::test]
async fn restore_begins_a_cluster_without_the_old_leases() {
    let folder = tempfile::tempdir().unwrap();
    let old = Cluster::pooled().await;
    let mut granted = old.take(0, "before", 10).await;
    let backup = back_up(&old.http(1), folder.path()).await;
    granted.extend(old.take(1, "after", 10).await);
    let old_id = old.http(0).cluster().await["cluster_id"].clone();

    let mut cluster = Cluster::builder(1).prepare();
    let data = cluster.files(0).data.clone();
    restore(&backup, &data, "--hold-ms 0", 0).await;
    restore(&backup, &data, "", 1).await;
    for _ in 0..2 {
        cluster.restart_all_and_wait().await;
        let http = cluster.http(0);
        let view = http.cluster().await;
        assert_ne!(view["cluster_id"], old_id);
        for grant in &granted {
            let lock = http.lock(grant.request.lock()).await;
            assert_eq!(lock["holders"], json!([]), "{lock}");
            let reply = grant.renew(&http).await;
            assert!(matches!(reply.status, 404 | 409), "{}", reply.body);
        }
        let newest = granted.iter().map(|grant| grant.token).max().unwrap();
        let next = Acquire::new("before-0").granted(&http).await;
        assert!(next.token > newest, "{} after {newest}", next.token);
        next.release(&http).await.expect(200);
        cluster.terminate(0).await;
    }
}

#[tokio::test]
async fn restore_continues_with_higher_fencing_tokens() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::pooled().await;
    cluster.take(0, "job", 10).await;
    let backup = back_up(&cluster.http(0), folder.path()).await;
    let directory = folder.path().join("new");
    let largest = (1_u64 << 53) - 1;
    for (floor, why) in [
        (1, "have already seen"),
        (largest, "run out of fencing tokens"),
    ] {
        let floor = format!("--token-floor {floor}");
        let said = restore(&backup, &directory, &floor, 1).await;
        assert!(said.contains(why), "{said}");
        assert!(!directory.exists());
    }
    let high = format!("--token-floor {}", (1_u64 << 52) - 1_000);
    restore(&backup, &directory, &high, 0).await;
}

/// Restores a backup as a cluster of one node, and starts it.
pub async fn start_restored(backup: &Path, options: &str) -> Cluster {
    let mut cluster = Cluster::builder(1).prepare();
    restore(backup, &cluster.files(0).data.clone(), options, 0).await;
    cluster.restart_all_and_wait().await;
    cluster
}

#[tokio::test]
async fn restore_keeps_the_lead_of_an_earlier_token_floor() {
    let first = Cluster::builder(1).start().await;
    let backup = back_up(&first.http(0), first.folder()).await;
    let ahead = start_restored(
        &backup,
        &format!("--hold-ms 0 --token-floor {}", 1_u64 << 51),
    )
    .await;
    let older = back_up(&ahead.http(0), first.folder()).await;
    let newer = back_up(&ahead.http(0), ahead.folder()).await;
    let mut highest = ahead.take(0, "job", 10).await.last().unwrap().token;
    // An operator may restore the wrong backup first.
    for backup in [&older, &newer, &older] {
        let cluster = start_restored(backup, "--hold-ms 0").await;
        let token = Acquire::new("next").granted(&cluster.http(0)).await.token;
        assert!(token > highest, "{token} after {highest}");
        highest = token;
    }
}

/// Starts a cluster of one node from a backup of the old one, without a wait.
async fn restored_from(old: &Cluster) -> Cluster {
    let backup = back_up(&old.http(0), old.folder()).await;
    let mut cluster = Cluster::builder(1).prepare();
    restore(&backup, &cluster.files(0).data, "--hold-ms 0", 0).await;
    cluster.restart_all_and_wait().await;
    cluster
}

#[tokio::test]
async fn run_from_before_a_restore_is_told_that_an_attempt_may_be_lost() {
    let previous = async |cluster: &Cluster, options: &str| {
        let line = format!("lock {options} -- printenv PALISADE_PREVIOUS_ATTEMPT");
        cluster.run_palisade(&line, 0).await.0
    };
    let old = Cluster::pooled().await;
    assert_eq!(previous(&old, "before --schedule @yearly").await, "\n");
    let cluster = restored_from(&old).await;
    for (options, expected) in [
        ("before --schedule @yearly", ""),
        ("scheduled --schedule @yearly", "unfinished\n"),
        ("periodic --once-per 28d", "unfinished\n"),
        ("named --once v1", "\n"),
    ] {
        assert_eq!(previous(&cluster, options).await, expected, "{options}");
    }
    let history = cluster
        .http(0)
        .get("/v1/history?lock=later")
        .await
        .expect(200);
    let time = history["restored_unix_ms"].as_u64().unwrap() + 1;
    let start = json!({
        "lock": "later", "once": "v1", "scheduled_unix_ms": time, "next_scheduled_unix_ms": time + 1, "next_due_unix_ms": time + 1,
    });
    let grant = cluster.http(0).post(path::START, &start).await.expect(200);
    assert_eq!(grant["previous_attempt"], Value::Null);
}

#[tokio::test]
async fn restore_keeps_a_lock_without_a_ttl_blocked_until_it_is_freed() {
    let (old, port) = redis::start(Cluster::builder(1)).await;
    let mut client = redis::Client::connect(port, 0).await;
    assert_eq!(client.run("SET endless me NX").await, "+OK");
    assert_eq!(client.run("SET passing me NX PX 600000").await, "+OK");
    for line in ["force-release endless", "force-release --prefix end --yes"] {
        let (_, said) = old.run_palisade(line, 2).await;
        assert!(said.contains("add --now"), "{said}");
    }
    let cluster = restored_from(&old).await;
    let http = cluster.http(0);
    Acquire::new("passing").granted(&http).await;
    let problem = Acquire::new("endless")
        .send(&http)
        .await
        .expect_problem(409, "lock_held");
    assert_eq!(
        (&problem["reason"], &problem["retry_after_ms"]),
        (&json!("held_back"), &Value::Null)
    );
    let status = async || cluster.palisade("status").output().await.unwrap().stdout;
    let listed = String::from_utf8(status().await).unwrap();
    assert!(listed.contains("\"endless\""), "{listed}");

    cluster.run_palisade("force-release endless --now", 0).await;
    Acquire::new("endless").granted(&http).await;
    let listed = String::from_utf8(status().await).unwrap();
    assert!(!listed.contains("blocked"), "{listed}");
}
