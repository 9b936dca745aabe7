//! Tests that `palisade` reads access tokens and file names as the shared tables in `tests/support/inputs/` specify.

use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::{Command, Output};

use serde_json::{Value, json};

use crate::fake_server::{FakeServer, problem};
use crate::shared_inputs::rows;
use crate::support::{palisade_of, stderr};

const ACCESS_TOKENS: &str = include_str!("../../../../tests/support/inputs/access-tokens.json");
const FILE_NAMES: &str = include_str!("../../../../tests/support/inputs/file-names.json");
pub const CA_FILES: &str = include_str!("../../../../tests/support/inputs/ca-files.json");

/// Starts a cluster that refuses every request, so that each command ends quickly.
fn cluster() -> FakeServer {
    FakeServer::start(|_| problem("forbidden"))
}

/// Builds the command `palisade leases` for a user who has not stored a cluster with `palisade login`.
fn leases_command(server: &FakeServer, home: &Path) -> Command {
    let mut command = palisade_of(home);
    command
        .arg("leases")
        .env("PALISADE_ENDPOINTS", &server.endpoint);
    command
}

/// Returns the access token of the newest request. If the command sent no request, returns the command's error message.
fn sent_access_token(
    server: &FakeServer,
    path: &str,
    seen: &mut usize,
    output: &Output,
) -> Result<Value, String> {
    let requests = server.requests(path);
    if requests.len() == *seen {
        return Err(stderr(output));
    }
    *seen = requests.len();
    let authorization = requests.last().unwrap().authorization.as_deref();
    Ok(json!(
        authorization.map(|value| value.trim_start_matches("Bearer "))
    ))
}

#[test]
fn access_tokens_are_read_as_in_the_shared_table() {
    let (home, server) = (tempfile::tempdir().unwrap(), cluster());
    let file = home.path().join("access.token");
    let mut seen = 0;
    for row in rows(ACCESS_TOKENS, "variable") {
        let mut command = leases_command(&server, home.path());
        command.env("PALISADE_TOKEN", OsStr::from_bytes(&row.content));
        let output = command.output().unwrap();
        row.check(sent_access_token(&server, "/v1/leases", &mut seen, &output));
    }
    for row in rows(ACCESS_TOKENS, "file") {
        std::fs::write(&file, &row.content).unwrap();
        let mut command = leases_command(&server, home.path());
        let output = command.arg("--token-file").arg(&file).output().unwrap();
        row.check(sent_access_token(&server, "/v1/leases", &mut seen, &output));
    }
    seen = 0;
    for row in rows(ACCESS_TOKENS, "standard input") {
        std::fs::write(&file, &row.content).unwrap();
        let mut login = palisade_of(home.path());
        login.args(["login", &server.endpoint]);
        let output = login.stdin(File::open(&file).unwrap()).output().unwrap();
        row.check(sent_access_token(
            &server,
            "/v1/cluster",
            &mut seen,
            &output,
        ));
    }
}

#[test]
fn names_of_files_are_read_as_in_the_shared_table() {
    let (home, server) = (tempfile::tempdir().unwrap(), cluster());
    let file = home.path().join("access.token");
    std::fs::write(&file, "FILE").unwrap();
    let mut seen = 0;
    for row in rows(FILE_NAMES, "variable") {
        let name = row.text().replace("FILE", file.to_str().unwrap());
        let output = leases_command(&server, home.path())
            .env("PALISADE_TOKEN_FILE", name)
            .output();
        row.check(sent_access_token(
            &server,
            "/v1/leases",
            &mut seen,
            &output.unwrap(),
        ));
    }
}

#[test]
fn login_stores_ca_files_of_the_shared_table_as_plain_pem() {
    let (home, server) = (tempfile::tempdir().unwrap(), cluster());
    let (home, file) = (home.path(), home.path().join("ca"));
    for row in rows(CA_FILES, "file") {
        std::fs::write(&file, &row.content).unwrap();
        let mut login = palisade_of(home);
        login.args(["login", &server.endpoint, "--name", "main", "--ca"]);
        let output = login
            .arg(&file)
            .env("PALISADE_TOKEN", "any")
            .output()
            .unwrap();
        if !output.status.success() {
            row.check::<usize>(Err(stderr(&output)));
            continue;
        }
        let stored = std::fs::read(home.join(".config/palisade/clusters.json")).unwrap();
        let stored: Value = serde_json::from_slice(&stored).unwrap();
        let ca = stored["clusters"]["main"]["ca"].as_str().unwrap();
        row.check(Ok(ca.matches("-----BEGIN").count()));
    }
}
