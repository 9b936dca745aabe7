//! Tests that other users of a machine, and web pages in its browser, get nothing without an access token.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use lock_api::{TokenHash, path};
use tests::{Acquire, Authority, Cluster, SendAcquire, palisaded, run_palisaded, run_to_end};

use crate::backup::{back_up, restore};
use crate::tokens::{ADMIN, add, admin};

const NO_NEW_MEMBER: [&str; 3] = ["admits no new member", "--peer-cert", "--insecure"];

fn mode(path: &Path) -> u32 {
    path.metadata().unwrap().permissions().mode() & 0o777
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

fn create_public(path: &Path) -> File {
    let file = File::create(path).unwrap();
    set_mode(path, 0o644);
    file
}

#[tokio::test]
async fn new_node_with_access_tokens_needs_peer_tls() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let node = format!(
        "--listen-http 127.0.0.1:0 --listen-peer 127.0.0.1:0 --initial-admin {} --data-dir {}",
        TokenHash::of(ADMIN),
        data.display()
    );
    for start in ["--initial-peers", "--join"] {
        let options = format!("{node} {start} 127.0.0.1:0,127.0.0.2:0");
        let (_, said) = run_palisaded(&format!("serve {options}"), 2).await;
        let (checked, _) = run_palisaded(&format!("check {options}"), 1).await;
        for text in [said, checked] {
            assert!(
                text.contains("--peer-ca on all nodes, or --insecure"),
                "{text}"
            );
        }
        assert!(!data.exists());
    }
}

#[tokio::test]
async fn single_node_admits_no_member_once_it_has_an_access_token() {
    let mut cluster = Cluster::builder(1).start().await;
    let body = add("ops", "admin", None);
    cluster.http(0).post(path::TOKENS, &body).await.expect(200);
    // The new node's own settings decide nothing.
    let new = cluster.join(&["--insecure"]);
    cluster.wait_failure(new, &NO_NEW_MEMBER).await;
    let http = cluster.http(0).with_token("ops");
    assert_eq!(http.cluster().await["members"].as_array().unwrap().len(), 1);
    Acquire::new("job").granted(&http).await;
}

#[tokio::test]
async fn existing_cluster_without_peer_tls_starts_but_grows_only_if_insecure() {
    let mut cluster = Cluster::start().await;
    let request = Acquire::new("job").ttl_ms(600_000);
    let held = request.granted(&cluster.http(0)).await;
    let hash = TokenHash::of(ADMIN).to_string();
    let restart_with = async |cluster: &mut Cluster, insecure| {
        let variables = [
            ("PALISADE_INITIAL_ADMIN", &*hash),
            ("PALISADE_INSECURE", insecure),
        ];
        cluster.set_variables(0..3, &variables);
        for node in 0..3 {
            cluster.terminate(node).await;
            cluster.restart_and_wait(node).await;
        }
    };
    restart_with(&mut cluster, "false").await;
    cluster.until_logged(0, &["no TLS between peers"]).await;
    let new = cluster.join(&[]);
    cluster.wait_failure(new, &NO_NEW_MEMBER).await;
    held.assert_held(&admin(&cluster, 0)).await;

    restart_with(&mut cluster, "true").await;
    cluster.restart_and_wait(new).await;
    held.assert_held(&admin(&cluster, new)).await;
}

#[tokio::test]
async fn cluster_with_access_tokens_and_peer_tls_grows() {
    let authority = Authority::create();
    let certificate = authority.issue("node", "IP:127.0.0.1");
    let mut cluster = Cluster::builder(1)
        .arguments(["--initial-admin", &TokenHash::of(ADMIN).to_string()])
        .customise(move |_, command| {
            command.args(certificate.arguments());
        })
        .start()
        .await;
    let new = cluster.join(&[]);
    cluster.wait_node_ready(new).await;
    Acquire::new("job").granted(&admin(&cluster, new)).await;
}

#[tokio::test]
async fn foreign_host_is_rejected_until_there_are_access_tokens() {
    let builder = Cluster::builder(1).arguments(["--advertise-http", "own.example:7101"]);
    let cluster = builder.start().await;
    let named = |host| cluster.http(0).with_header("host", host);
    let foreign = named("other.example:7101");
    for path in [path::CLUSTER, path::BACKUP, path::METRICS, "/"] {
        foreign.get(path).await.expect_problem(403, "forbidden");
    }
    let reply = Acquire::new("job").send(&foreign).await;
    let problem = reply.expect_problem(403, "forbidden");
    assert!(
        problem.to_string().contains("--advertise-http"),
        "{problem}"
    );
    for host in [
        "localhost:7101",
        "[::1]",
        "own.example",
        "palisade",
        "host.docker.internal",
    ] {
        named(host).get(path::CLUSTER).await.expect(200);
    }
    let body = add("ops", "admin", None);
    cluster.http(0).post(path::TOKENS, &body).await.expect(200);
    let holder = foreign.with_token("ops");
    Acquire::new("job").granted(&holder).await;
}

#[tokio::test]
async fn insecure_node_accepts_any_host() {
    let cluster = Cluster::builder(1).arguments(["--insecure"]).start().await;
    let http = cluster.http(0).with_header("host", "other.example");
    Acquire::new("job").granted(&http).await;
}

#[tokio::test]
async fn new_data_directory_is_private_and_an_existing_one_keeps_its_group() {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::builder(1).start().await;
    let (data, restored) = (
        cluster.files(0).data.clone(),
        folder.path().join("restored"),
    );
    let backup = back_up(&cluster.http(0), folder.path()).await;
    restore(&backup, &restored, "", 0).await;
    assert_eq!([mode(&data), mode(&restored)], [0o700; 2]);
    cluster.terminate(0).await;
    let directories = ["", "log", "snapshots"].map(|name| data.join(name));
    directories.iter().for_each(|path| set_mode(path, 0o755));
    cluster.restart_and_wait(0).await;
    assert_eq!(directories.map(|path| mode(&path)), [0o750; 3]);
}

#[tokio::test]
async fn secret_is_not_written_where_everybody_can_read_it() {
    let cluster = Cluster::builder(1).start().await;
    let file = |name| cluster.folder().join(name);
    for (name, line) in [
        ("hold", "acquire job --file"),
        ("token", "token add ops --role admin --yes --out"),
    ] {
        create_public(&file(name));
        let line = format!("{line} {}", file(name).display());
        let (_, said) = cluster.run_palisade(&line, 0).await;
        assert!(said.contains("no longer readable by everybody"), "{said}");
        assert_eq!(mode(&file(name)), 0o640, "{name}");
    }

    let logins = file("palisade/clusters.json");
    let login = async || {
        let mut login = cluster.palisade(&format!("login {}", cluster.endpoints()[0]));
        login.env("XDG_CONFIG_HOME", cluster.folder());
        run_to_end(login.stdin(File::open(file("token")).unwrap()), 0).await;
        mode(&logins)
    };
    assert_eq!(login().await, 0o600);
    set_mode(&logins, 0o644);
    assert_eq!(login().await, 0o640);

    let mut token = palisaded();
    token.args(["token", "--name", "a", "--role", "lock"]);
    let ended = token.stderr(create_public(&file("printed"))).output();
    assert!(ended.unwrap().status.success());
    assert_eq!(mode(&file("printed")), 0o640);
}

#[tokio::test]
async fn new_key_of_a_ca_is_private_and_needs_a_new_backup() {
    let folder = tempfile::tempdir().unwrap();
    let out = folder.path().join("cluster");
    let setup = format!("setup --single a=127.0.0.1 --out {}", out.display());
    run_palisaded(&setup, 0).await;
    let [key, certificate] = ["key", "crt"].map(|it| out.join(format!("operator/http-ca.{it}")));
    set_mode(&key, 0o644);
    let rotate = format!("rotate-ca http --offline --out {}", out.display());
    let (printed, _) = run_palisaded(&rotate, 0).await;
    assert_eq!([mode(&key), mode(&certificate)], [0o640, 0o644]);
    let advice = format!("Back up {}/operator again", out.display());
    assert!(printed.contains(&advice), "{printed}");
}

#[tokio::test]
async fn wrong_argument_of_palisaded_does_not_control_the_terminal() {
    let mut serve = tokio::process::Command::from(palisaded());
    // With this variable, clap treats a pipe like a terminal.
    serve.env("CLICOLOR_FORCE", "1");
    serve.args(["serve", "--listen-http", "a\u{1b}[2J\u{202e}"]);
    let (_, said) = run_to_end(&mut serve, 2).await;
    assert!(said.contains("invalid value"), "{said:?}");
    assert!(!said.contains(['\u{1b}', '\u{202e}']), "{said:?}");
}
