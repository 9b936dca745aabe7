//! Tests that the adapters in `jepsen/adapters` still find what docs/testing/findings.md says about their systems. A
//! system that is not installed is `SKIPPED`. `scripts/set-up systems` installs the systems.
#![cfg(test)]

use std::path::Path;
use std::process::Command;

use serde_json::Value;

/// Runs an adapter, and runs it again for longer if the verdict is unknown. Returns the result of the named check and
/// all output, or `None` if the system is not installed.
fn run(adapter: &str, check: &str, arguments: &str) -> Option<(Value, String)> {
    let adapter = Path::new("../adapters").join(adapter);
    let info = Command::new(&adapter).arg("info").output().unwrap();
    if !info.status.success() {
        let why = String::from_utf8_lossy(&info.stderr);
        eprintln!("SKIPPED: {}: {why}", adapter.display());
        return None;
    }
    for time in ["15s", "60s"] {
        let folder = tempfile::tempdir().unwrap();
        // PostgreSQL runs as another user, who needs access to the folder.
        let readable = std::os::unix::fs::PermissionsExt::from_mode(0o755);
        std::fs::set_permissions(folder.path(), readable).unwrap();
        let output = Command::new(env!("CARGO_BIN_EXE_palisade-jepsen"))
            .args(["run", "--seed", "3", "--time", time, "--system"])
            .arg(&adapter)
            .args(arguments.split_whitespace())
            .arg("--out")
            .arg(folder.path())
            .output()
            .unwrap();
        let printed = [output.stdout, output.stderr].concat();
        let printed = String::from_utf8_lossy(&printed).into_owned();
        match output.status.code() {
            Some(0 | 1) => {
                let results = std::fs::read(folder.path().join("results.json")).unwrap();
                let results: Value = serde_json::from_slice(&results).unwrap();
                let checks = results["checks"].as_array().unwrap();
                let found = checks.iter().find(|result| result["check"] == check);
                return Some((found.unwrap().clone(), printed));
            }
            // A busy machine may get little done.
            Some(2) => eprintln!("{time}: {printed}"),
            _ => panic!("{printed}"),
        }
    }
    panic!("no run showed enough");
}

/// Defines a test for each system. A row has the adapter, the arguments of the run, a check, and its expected verdict.
macro_rules! adapters {
    ($($name:ident: $([$adapter:literal $arguments:literal] $check:literal is $verdict:literal),*;)*) => {
        $(#[test] fn $name() {
            $(if let Some((check, printed)) = run($adapter, $check, $arguments) {
                assert_eq!(check["verdict"], $verdict, "{}: {printed}", $adapter);
            })*
        })*
    };
}

adapters! {
    postgresql_keeps_the_isolation_that_it_promises:
        ["postgresql" "--workload transactions --nemesis kill --rate 300 --isolation snapshot-isolation"]
            "transactions" is "valid",
        ["postgresql" "--workload transactions --nemesis kill --rate 300 --isolation serializable"]
            "transactions" is "valid";
    mariadb_has_snapshot_isolation_only_if_it_is_told_to:
        ["mariadb" "--workload transactions --nemesis none --rate 300 --isolation snapshot-isolation"]
            "transactions" is "valid",
        ["mariadb-default" "--workload transactions --nemesis none --rate 300 --isolation snapshot-isolation"]
            "transactions" is "invalid";
    etcd_is_linearizable:
        ["etcd" "--workload cas-register --nemesis partition,kill"] "cas-register" is "valid";
    etcd_is_linearizable_while_members_change:
        ["etcd" "--workload cas-register --nemesis transfer,membership,snapshot"] "cas-register" is "valid";
    zookeeper_is_linearizable:
        ["zookeeper" "--workload cas-register --nemesis kill-one,partition-halves"] "cas-register" is "valid";
    nats_keeps_acknowledged_messages:
        ["nats" "--workload set --nemesis kill-one"] "set" is "valid";
    a_single_redis_server_keeps_what_it_acknowledged:
        ["redis" "--workload list --nemesis kill"] "list" is "valid";
    beanstalkd_keeps_acknowledged_jobs_in_power_cuts:
        ["beanstalkd" "--workload set --nemesis power"] "set" is "valid";
}
