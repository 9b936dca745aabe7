//! Tests `palisade` against real clusters. `lock-service/cli/tests` tests what it does without a cluster, and how it
//! stops a command whose lock is lost.

use std::process::Stdio;

use lock_api::path;
use serde_json::Value;
use tests::measure::is_alive;
use tests::{
    Acquire, Authority, Cluster, Http, SendAcquire, eventually, make_token, patiently, until,
};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Child;

use crate::tokens::{self, add, admin, start_with_administrator};

async fn json(cluster: &Cluster, line: &str) -> Value {
    let (printed, _) = cluster.run_palisade(&format!("--json {line}"), 0).await;
    serde_json::from_str(&printed).unwrap()
}

async fn status_of(mut palisade: Child) -> Option<i32> {
    let end = patiently("palisade ends", palisade.wait()).await;
    end.unwrap().code()
}

#[tokio::test]
async fn held_locks_are_listed_checked_watched_and_released_by_force() {
    let cluster = Cluster::pooled().await;
    let mut watch = cluster
        .palisade("--json watch --prefix jobs/")
        .spawn()
        .unwrap();
    let mut events = BufReader::new(watch.stdout.take().unwrap()).lines();
    let mut said = BufReader::new(watch.stderr.take().unwrap()).lines();
    let begun = patiently("the watch begins", said.next_line())
        .await
        .unwrap()
        .expect("a line");
    assert!(begun.contains("watching from"), "{begun}");

    let lock = "lock jobs/a --and jobs/b --owner me --grace 100ms -- sleep 600";
    let holder = cluster.palisade(lock).spawn().unwrap();
    let view = eventually("the lock is held", async || {
        let view = json(&cluster, "lock-info jobs/a").await;
        (view["holders"].as_array()?.len() == 1).then_some(view)
    })
    .await;
    let token = view["holders"][0]["token"].to_string();
    let lease = view["holders"][0]["lease_id"].as_str().unwrap();

    let (table, _) = cluster.run_palisade("locks jobs/", 0).await;
    let lines: Vec<_> = table.lines().collect();
    assert!(lines[0].starts_with("LOCK"), "{table}");
    assert!(lines[1].starts_with("jobs/a"), "{table}");
    assert!(lines[1].contains(&token), "{table}");
    assert!(lines[2].starts_with("jobs/b"), "{table}");
    let (info, _) = cluster.run_palisade("lock-info jobs/a", 0).await;
    assert!(info.contains("me") && info.contains(lease), "{info}");
    let (leases, _) = cluster.run_palisade("leases", 0).await;
    assert!(leases.contains("jobs/a jobs/b"), "{leases}");
    for (token, status) in [(&*token, 0), ("1", 1), ("9007199254740000", 3)] {
        let check = format!("fence-check jobs/a {token}");
        cluster.run_palisade(&check, status).await;
    }

    let force = "force-release jobs/a --now";
    let (ended, _) = cluster.run_palisade(force, 0).await;
    assert!(ended.contains("jobs/b"), "{ended}");
    assert!(ended.contains("free now"), "{ended}");
    assert_eq!(status_of(holder).await, Some(70));

    // The watch had reported its start before the lock was acquired, so it misses no event.
    let mut types = Vec::new();
    while types.last().is_none_or(|last| last != "forced") {
        let line = patiently("an event", events.next_line())
            .await
            .unwrap()
            .expect("a line");
        let event: Value = serde_json::from_str(&line).unwrap();
        if event["lock"] == "jobs/a" {
            assert_eq!(event["token"].to_string(), token);
            types.push(event["type"].as_str().unwrap().to_owned());
        }
    }
    assert_eq!(types, ["granted", "forced"]);
}

#[tokio::test]
async fn lock_publishes_metadata_and_follows_its_value_file() {
    let cluster = Cluster::pooled().await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("progress");
    std::fs::write(&file, "begun\n").unwrap();
    let options = format!("--metadata zone=b=c --value-file {}", file.display());
    let line = format!("lock job {options} -- cat");
    let mut holder = cluster
        .palisade(&line)
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    let until_value = async |value: Value| {
        eventually(&format!("the value is {value}"), async || {
            let holder = cluster.http(0).lock("job").await["holders"][0].clone();
            (holder.is_object() && holder["value"] == value).then_some(holder)
        })
        .await
    };
    let first = until_value("begun".into()).await;
    let leases = json(&cluster, "leases").await.to_string();
    assert!(leases.contains(r#""metadata":{"zone":"b=c"}"#), "{leases}");
    std::fs::write(&file, "half").unwrap();
    assert_eq!(until_value("half".into()).await["token"], first["token"]);
    std::fs::remove_file(&file).unwrap();
    until_value(Value::Null).await;
    drop(holder.stdin.take());
    assert_eq!(status_of(holder).await, Some(0));
}

#[tokio::test]
async fn shared_locks_and_permits_are_held_together() {
    let cluster = Cluster::pooled().await;
    let hold = |options| {
        let line = format!("lock {options} -- sleep 600");
        cluster.palisade(&line).spawn().unwrap()
    };
    let _holders = ["s --shared", "s --shared", "p --permits 2 --limit 3"].map(hold);
    eventually("all hold", async || {
        let count = |view: Value| view["holders"].as_array().map(Vec::len);
        let shared = count(json(&cluster, "lock-info s").await)?;
        let permits = count(json(&cluster, "lock-info p").await)?;
        (shared == 2 && permits == 1).then_some(())
    })
    .await;
    for (options, status) in [
        ("s", 9),
        ("s --shared", 0),
        ("p --permits 2 --limit 3", 9),
        ("p --permits 1 --limit 3", 0),
    ] {
        let line = format!("lock --try -E 9 {options} -- true");
        cluster.run_palisade(&line, status).await;
    }
}

#[tokio::test]
async fn minimum_hold_runs_a_job_on_one_machine() {
    let cluster = Cluster::pooled().await;
    for (command, status) in [
        // A command that cannot be run leaves no minimum hold behind.
        ("/no/such/program", 127),
        ("true", 0),
        ("true", 75),
    ] {
        let line = format!("lock job --try --quiet --at-least 5m -- {command}");
        let (_, said) = cluster.run_palisade(&line, status).await;
        assert_eq!(said.is_empty(), status != 127, "{said}");
    }
    let (_, said) = cluster.run_palisade("lock job --try -- true", 75).await;
    assert!(said.contains("--at-least"), "{said}");
}

/// Waits until the lease that holds the lock `job` is renewed. Until then, the node may fail to answer.
async fn wait_until_renewed(http: &Http) {
    let mut before = u64::MAX;
    eventually("the lease is renewed", async || {
        let reply = http.try_get("/v1/locks?name=job").await.ok()?;
        let remaining = reply.body["holders"][0]["remaining_ms"].as_u64()?;
        // The remaining time grows only when the lease is renewed.
        let is_renewed = remaining > before;
        before = remaining;
        is_renewed.then_some(())
    })
    .await;
}

/// Kills each node in turn, the leader first. So the test also kills the node that `palisade` talks to.
#[tokio::test]
async fn lock_command_survives_the_loss_of_each_node() {
    let mut cluster = Cluster::start().await;
    let mut palisade = cluster
        .palisade("lock job -- cat")
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    let leader = cluster.leader().await;
    for node in (0..3).map(|step| (leader + step) % 3) {
        cluster.kill9(node);
        wait_until_renewed(&cluster.http((node + 1) % 3)).await;
        cluster.restart_all_and_wait().await;
    }
    // `cat` ends when its input closes, unless `palisade` has already stopped it.
    drop(palisade.stdin.take());
    assert_eq!(status_of(palisade).await, Some(0));
}

#[tokio::test]
async fn commands_can_print_json() {
    let cluster = Cluster::start().await;
    let temporary = tempfile::tempdir().unwrap();
    let folder = temporary.path().display();
    let granted = Acquire::new("a").granted(&cluster.http(0)).await;
    let (token, lease) = (granted.token, granted.request.lease_id());
    for (line, field) in [
        ("status", "/members/2/name"),
        ("status --details", "/details/2/version"),
        ("locks", "/0/holders/0/token"),
        ("lock-info a", "/holders/0/token"),
        ("leases", "/0/holds/0/token"),
        (&format!("fence-check a {token}"), "/verdict"),
        ("quota", "/quota/leases_max"),
        ("token list", "/tokens"),
        ("end-restore-hold", "/remaining_ms"),
        ("members", "/members/2/name"),
        ("members transfer", "/leader/name"),
        ("members finish-change", "/membership_version"),
        ("members finish-upgrade", "/model_version"),
        (&format!("backup {folder}/backup"), "/bytes"),
        (
            &format!("force-release a --lease {lease}"),
            "/released/0/lock",
        ),
        (&format!("man --out {folder}/man"), "/pages/0"),
    ] {
        let shown = json(&cluster, line).await;
        let value = shown.pointer(field);
        assert!(value.is_some_and(|it| !it.is_null()), "{line}: {shown}");
    }
}

#[tokio::test]
async fn finish_upgrade_needs_an_answer_of_each_member() {
    let mut cluster = Cluster::start().await;
    let newest = cluster.http(0).get("/version").await.expect(200);
    let (printed, _) = cluster.run_palisade("members finish-upgrade", 0).await;
    let version = format!("model version {}", newest["model_version_max"]);
    assert!(printed.contains(&version), "{printed}");
    cluster.terminate(2).await;
    cluster.leader().await;
    cluster.run_palisade("members finish-upgrade", 69).await;
}

#[tokio::test]
async fn force_release_blocks_the_lock_until_it_is_freed() {
    let cluster = Cluster::pooled().await;
    let http = cluster.http(0);
    let held = Acquire::new("stuck").ttl_ms(3_600_000).granted(&http).await;
    let (ended, _) = cluster.run_palisade("force-release stuck", 0).await;
    // Under load, the clock may not have moved since the grant.
    let is_hour = ["free in 59m", "free in 60m0s"].map(|it| ended.contains(it));
    assert!(is_hour.contains(&true), "{ended}");
    let is_logged = |node| cluster.log(node).contains("force release of stuck");
    until("a node logs it", async || (0..3).any(is_logged)).await;
    let problem = held.renew(&http).await.expect_problem(409, "lease_ended");
    let detail = problem["detail"].as_str().unwrap();
    assert!(detail.contains("an administrator released"), "{detail}");

    let (_, said) = cluster.run_palisade("force-release stuck", 75).await;
    for words in ["for another 59m", "--now"] {
        assert!(said.contains(words), "{said}");
    }
    let of_an_earlier_holder = format!("force-release stuck --now --lease {}", "0".repeat(32));
    let (_, said) = cluster.run_palisade(&of_an_earlier_holder, 75).await;
    assert!(said.contains("omit --lease"), "{said}");
    let freed = cluster.run_palisade("force-release stuck --now", 0).await;
    assert_eq!(freed.0, "stuck: free now\n");
    Acquire::new("stuck").granted(&http).await;
}

#[tokio::test]
async fn force_release_ends_the_leases_of_a_prefix_or_an_access_token() {
    let cluster = start_with_administrator(3).await;
    let run = async |options: &str, status: i32| {
        tokens::run(&cluster, &format!("force-release {options}"), status).await
    };
    let http = admin(&cluster, 0);
    let body = add("leaky", "lock", None);
    http.post(path::TOKENS, &body).await.expect(200);
    let leaky = cluster.http(0).with_token("leaky");
    let mut leaked = Vec::new();
    for number in 0..30 {
        let request = Acquire::new(&format!("leak/{number}"));
        leaked.push(request.granted(&leaky).await);
    }
    let outside = Acquire::new("outside").on_lease(leaked[0].request.lease());
    outside.granted(&leaky).await;
    let other = Acquire::new("other").granted(&leaky).await;
    let innocent = Acquire::new("innocent").granted(&http).await;

    let (_, said) = run("--prefix leak/", 2).await;
    let beyond = "1 lock outside the prefix: \"outside\"";
    for words in ["30 leases with 30 locks", beyond, "pass --yes"] {
        assert!(said.contains(words), "{said}");
    }
    leaked[0].assert_held(&http).await;

    let (printed, _) = run("--prefix leak/ --yes", 0).await;
    assert!(printed.contains("blocked for at most"), "{printed}");
    for lock in ["leak/0", "leak/29", "outside"] {
        assert_eq!(http.lock(lock).await["blocked_by"], "held_back", "{lock}");
    }
    until("the audit log has each lease", async || {
        let log = [0, 1, 2].map(|node| cluster.log(node)).join("\n");
        let is_logged = |id: String| {
            let mut lines = log.lines();
            lines.any(|line| line.contains("\"audit\"") && line.contains(&id))
        };
        leaked.iter().all(|it| is_logged(it.request.lease_id()))
    })
    .await;
    run("--prefix leak/ --yes", 75).await;
    other.assert_held(&http).await;

    let own = format!("{}/{}", path::LEASES, other.request.lease_id());
    let seen = leaky.get(&own).await.expect(200);
    assert!(seen.get("access_token_name").is_none(), "{seen}");
    run("--access-token-name leaky --now --yes", 0).await;
    Acquire::new("other").granted(&http).await;
    innocent.assert_held(&http).await;
}

#[tokio::test]
async fn errors_come_with_advice() {
    let cluster = Cluster::pooled().await;
    let nobody = format!("force-release a --lease {}", "0".repeat(32));
    let https = format!("locks --endpoints https://{}", cluster.http_address(0));
    let of_peers = format!("locks --endpoints {}", cluster.peer_address(0));
    for (line, status, advice) in [
        ("members promote 0000000000ff", 75, "`palisade status`"),
        (&nobody, 75, "nobody holds \"a\""),
        (&https, 69, "does it serve http, not https?"),
        (&of_peers, 69, "this port is for the other nodes"),
    ] {
        let (_, said) = cluster.run_palisade(line, status).await;
        assert!(said.contains(advice), "{line}: {said}");
    }
}

#[tokio::test]
async fn palisade_says_which_access_token_or_ca_it_needs() {
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str| folder.path().join(name).display().to_string();
    let (token_file, auth_file) = (file("token"), file("tokens.toml"));
    let (token, entry) = make_token("ops --role admin").await;
    std::fs::write(&token_file, token).unwrap();
    std::fs::write(&auth_file, entry).unwrap();
    let authority = Authority::create();
    let node = authority.issue("node", "IP:127.0.0.1");
    let files = [node.certificate, node.key, node.ca];
    let [certificate, key, ca] = files.map(|path| path.display().to_string());
    let mut cluster = Cluster::builder(3)
        .arguments(["--http-cert", &certificate, "--http-key", &key])
        .arguments(["--auth-file", &auth_file, "--insecure"])
        .prepare();
    cluster.restart_all();
    let plain = cluster.endpoints().join(",");
    let https = plain.replace("http:", "https:");
    let right = format!("--endpoints {https} --ca {ca} --token-file {token_file}");
    // This command waits until the cluster serves requests.
    cluster
        .run_palisade(&format!("{right} lock a --wait 3m -- true"), 0)
        .await;
    // `bench` has a client of its own.
    let bench = format!("{right} bench read --clients 2 --duration 10m");
    let bench = cluster.palisade(&bench).spawn().unwrap();
    until("the clients of bench hold their locks", async || {
        let locks = json(&cluster, &format!("{right} locks")).await;
        locks.as_array().unwrap().len() == 2
    })
    .await;
    drop(bench);
    let without_token = format!("--endpoints {https} --ca {ca}");
    let without_ca = format!("--endpoints {https} --token-file {token_file}");
    let without_tls = format!("--endpoints {plain}");
    for (options, status, advice) in [
        (without_token, 2, "unauthenticated"),
        (without_ca, 69, "name the CA"),
        (without_tls, 69, "does it serve https, not http?"),
    ] {
        let line = format!("{options} locks");
        let (_, said) = cluster.run_palisade(&line, status).await;
        assert!(said.contains(advice), "{line}: {said}");
    }
}

mod real_time {
    use super::*;

    #[tokio::test]
    #[ignore = "real time: `make campaigns` runs it"]
    async fn lock_command_ends_in_time_if_it_is_cut_off() {
        let cluster = Cluster::pooled().await;
        let links = cluster.link_clients().await;
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("pids");
        // Both processes ignore SIGTERM.
        let script = format!(
            "trap '' TERM; sleep 600 & echo $$ $! > {0}.new; mv {0}.new {0}; wait",
            file.display()
        );
        let nodes = links.endpoints().join(",");
        let palisade = cluster
            .palisade("lock job --ttl 6s -- sh -c")
            .arg(&script)
            .env("PALISADE_ENDPOINTS", nodes)
            .spawn()
            .unwrap();
        let written = async || std::fs::read_to_string(&file).ok();
        let pids = eventually("the group runs", written).await;
        let group = pids.split_whitespace().map(|pid| pid.parse().unwrap());
        let alive = || group.clone().filter(|pid| is_alive(*pid)).count();
        let next = Acquire::new("job")
            .wait_ms(60_000)
            .queue_up(&cluster.http(1))
            .await;
        wait_until_renewed(&cluster.http(0)).await;
        assert_eq!(alive(), 2);
        links.cut();
        next.await.unwrap();
        assert_eq!(alive(), 0);
        assert_eq!(status_of(palisade).await, Some(70));
    }
}
