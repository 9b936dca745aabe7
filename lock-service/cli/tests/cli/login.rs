//! Tests which cluster and which access token the other commands use after `palisade login`.

use std::fs::File;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use serde_json::json;

use crate::fake_server::{
    FakeServer, answer, cancelled, granted, healthy, problem, released, renewed,
};
use crate::inputs::CA_FILES;
use crate::shared_inputs::rows;
use crate::support::{assert_ends, cluster_of, palisade_of};

/// A cluster that knows the access token `good`, which may lock but not see the cluster.
fn cluster() -> FakeServer {
    FakeServer::start(|request| match request.path.as_str() {
        _ if request.authorization.as_deref() != Some("Bearer good") => problem("unauthenticated"),
        "/v1/acquire" => granted(request, true),
        "/v1/renew" => renewed(15_000),
        "/v1/release" => released(),
        "/v1/cancel" => cancelled(),
        _ => problem("forbidden"),
    })
}

fn login(home: &Path, server: &FakeServer, name: &str, token: impl AsRef<[u8]>) -> Output {
    let input = home.join("input");
    std::fs::write(&input, token).unwrap();
    let mut login = palisade_of(home);
    login.args(["login", &server.endpoint, "--name", name]);
    login.stdin(File::open(input).unwrap()).output().unwrap()
}

fn lock(mut palisade: Command) -> Output {
    palisade.args(["lock", "a", "--wait", "5s", "--", "true"]);
    palisade.output().unwrap()
}

#[test]
fn login_makes_options_unnecessary() {
    let (home, server, other) = (tempfile::tempdir().unwrap(), cluster(), cluster());
    let home = home.path();
    for (server, name) in [(&other, "other"), (&server, "main")] {
        let output = login(home, server, name, "good\n");
        assert!(output.status.success(), "{output:?}");
    }
    let stored = home.join(".config/palisade/clusters.json");
    let mode = stored.metadata().unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);

    assert_ends(&lock(palisade_of(home)), 0, &[]);
    assert_eq!(server.requests("/v1/acquire").len(), 1);
    let mut named = palisade_of(home);
    named.env("PALISADE_CLUSTER", "other");
    assert_ends(&lock(named), 0, &[]);
    assert_eq!(other.requests("/v1/acquire").len(), 1);
    // Both variables may be set if they name the same cluster, as inside a command of `palisade lock`.
    let mut inner = palisade_of(home);
    inner
        .env("PALISADE_CLUSTER", "other")
        .env("PALISADE_ENDPOINTS", &other.endpoint);
    assert_ends(&lock(inner), 0, &[]);
    let mut both = palisade_of(home);
    both.env("PALISADE_CLUSTER", "other")
        .env("PALISADE_ENDPOINTS", &server.endpoint);
    assert_ends(&lock(both), 2, &["different clusters"]);

    assert!(palisade_of(home).arg("logout").status().unwrap().success());
    let mut named = palisade_of(home);
    named.env("PALISADE_CLUSTER", "main");
    assert_ends(&lock(named), 2, &["no cluster `main`", "other"]);
}

#[test]
fn login_sends_its_access_token_to_no_other_cluster() {
    let (home, server, stranger) = (tempfile::tempdir().unwrap(), cluster(), cluster());
    assert!(login(home.path(), &server, "main", "good").status.success());
    let mut other = palisade_of(home.path());
    other.env("PALISADE_ENDPOINTS", &stranger.endpoint);
    assert!(!lock(other).status.success());
    let requests = stranger.requests("/v1/acquire");
    assert!(!requests.is_empty());
    assert!(requests.iter().all(|it| it.authorization.is_none()));
}

#[test]
fn login_stores_no_rejected_access_token() {
    let (home, server) = (tempfile::tempdir().unwrap(), cluster());
    for (token, expected) in [("bad", "does not accept"), ("", "requires an access token")] {
        assert_ends(&login(home.path(), &server, "main", token), 2, &[expected]);
        assert!(!home.path().join(".config").exists());
    }
}

#[test]
fn login_rejects_nodes_of_two_clusters_but_not_a_node_that_is_down() {
    let node = |id: &str| {
        let mut cluster = cluster_of(&["a"]);
        cluster["cluster_id"] = json!(id.repeat(16));
        FakeServer::start(move |_| answer(cluster.clone()))
    };
    let (one, same, other, secured) = (node("c0"), node("c0"), node("c1"), cluster());
    for (second, status, words) in [
        (other.endpoint.as_str(), 2, "different clusters"),
        (&secured.endpoint, 2, "stored"),
        (&same.endpoint, 0, "is now your cluster"),
        ("http://127.0.0.1:1", 0, "no response from"),
    ] {
        let home = tempfile::tempdir().unwrap();
        let mut login = palisade_of(home.path());
        login.args(["login", &one.endpoint, second]);
        assert_ends(&login.output().unwrap(), status, &[words]);
        assert_eq!(home.path().join(".config").exists(), status == 0);
    }
}

#[test]
fn settings_for_a_real_cluster_need_its_endpoints() {
    let (home, server) = (tempfile::tempdir().unwrap(), cluster());
    let file = home.path().join("token");
    std::fs::write(&file, "good").unwrap();
    let file = file.to_str().unwrap();
    let with = |variable, value| {
        let mut palisade = palisade_of(home.path());
        palisade.env(variable, value);
        lock(palisade)
    };
    for (variable, value) in [
        ("PALISADE_TOKEN", "good"),
        ("PALISADE_TOKEN_FILE", file),
        ("PALISADE_CA", file),
        ("PALISADE_PATH_PREFIX", "/locks"),
    ] {
        assert_ends(&with(variable, value), 2, &["no endpoints"]);
    }
    assert!(login(home.path(), &server, "main", "good").status.success());
    assert_ends(&with("PALISADE_TOKEN_FILE", file), 0, &[]);
}

#[test]
fn endpoint_without_a_scheme_gets_no_access_token_unencrypted_by_default() {
    let (home, server) = (tempfile::tempdir().unwrap(), cluster());
    let (home, address) = (home.path(), server.endpoint.replace("http://", ""));
    std::fs::write(home.join("ca"), &rows(CA_FILES, "file")[0].content).unwrap();
    let palisade = |endpoints: &str| {
        let mut palisade = palisade_of(home);
        palisade.current_dir(home).env("PALISADE_TOKEN", "good");
        palisade.env("PALISADE_ENDPOINTS", endpoints);
        palisade
    };
    let run = |endpoints, line: &str| palisade(endpoints).args(line.split(' ')).output().unwrap();

    let https = format!("https://{address}");
    for line in ["leases --ca ca", &format!("login {address} --ca ca")] {
        assert_ends(&run(&address, line), 69, &[&https, "does it serve http"]);
    }
    let advice = "write https://a.invalid:7101, or http://a.invalid:7101";
    for line in ["leases", "login a.invalid", "lock a -- true"] {
        assert_ends(&run("a.invalid", line), 2, &[advice]);
    }
    for path in ["/v1/leases", "/v1/cluster"] {
        assert!(server.requests(path).is_empty(), "{path}");
    }
    assert_ends(&lock(palisade(&address)), 0, &[]);
}

#[test]
fn other_machines_get_no_access_token_because_a_local_node_names_them() {
    let server = FakeServer::start(|_| answer(cluster_of(&["a"])));
    let mut palisade = crate::support::palisade(&server.endpoint.replace("http://", ""));
    palisade.env("PALISADE_TOKEN", "good");
    let output = palisade.args(["members", "finish-upgrade"]).output();
    assert_ends(&output.unwrap(), 69, &["write http:// in your endpoints"]);
}

#[test]
fn default_scheme_is_not_passed_on_as_if_the_user_had_written_it() {
    let (home, server) = (tempfile::tempdir().unwrap(), healthy());
    // This address reaches the server, but does not count as this machine.
    let address = server.endpoint.replace("http://127.0.0.1", "0.0.0.0");
    let mut command = crate::support::palisade(&address);
    command.args(["lock", "a", "--", "printenv", "PALISADE_ENDPOINTS"]);
    assert_eq!(
        command.output().unwrap().stdout.trim_ascii(),
        address.as_bytes()
    );

    let server = FakeServer::start(|_| answer(cluster_of(&["a"])));
    let address = server.endpoint.replace("http://127.0.0.1", "0.0.0.0");
    let run = |line: &str, token| {
        let mut palisade = palisade_of(home.path());
        palisade.env("PALISADE_TOKEN", token).stdin(Stdio::null());
        palisade.args(line.split(' ')).output().unwrap()
    };
    assert_ends(&run(&format!("login {address} --name a"), ""), 0, &[]);
    assert_ends(&run("members", "good"), 2, &["has no scheme"]);
    assert_ends(&run("members", ""), 0, &[]);
    let line = format!("members --cluster a --endpoints http://{address}");
    assert_ends(&run(&line, "good"), 0, &[]);
}
