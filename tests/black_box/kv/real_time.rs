//! Lets `palisade-jepsen` check the key-value stores.

use std::process::Command;

use serde_json::Value;
use tests::bin_dir;

use super::nodes::example;

const ADAPTER: &str = "../raft-core/examples/kv/adapter.py";
const FAULT_GROUPS: [&str; 4] = ["partition", "kill", "power", "membership"];

fn has_happened(results: &Value, group: &str) -> bool {
    let faults = results["faults"].as_array().unwrap();
    faults
        .iter()
        .any(|fault| fault["group"] == group && fault["installed"].as_u64() > Some(0))
}

#[test]
#[ignore = "real time: `make campaigns` runs it"]
fn kv_is_linearizable_under_faults() {
    check_under_faults("kv");
}

#[test]
#[ignore = "real time: `make campaigns` runs it"]
fn sqlite_is_linearizable_under_faults() {
    check_under_faults("sqlite");
}

#[test]
#[ignore = "real time: `make campaigns` runs it"]
fn rocksdb_is_linearizable_under_faults() {
    check_under_faults("rocksdb");
}

/// The seed begins with a power cut and a new member, because these two count only if the cluster works meanwhile.
fn check_under_faults(program: &str) {
    let folder = tempfile::TempDir::with_prefix("palisade-kv-faults-").unwrap();
    let output = Command::new(bin_dir().join("palisade-jepsen"))
        .args(["run", "--system", ADAPTER])
        .args("--time 60s --workload mixed --clients 9 --rate 60 --seed 16".split(' '))
        .args(["--nemesis", &FAULT_GROUPS.join(","), "--out"])
        .arg(folder.path())
        .env("KV_PROGRAM", example(program))
        .output()
        .unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(
        output.status.success(),
        "{printed}\nthe run is in {}",
        folder.keep().display()
    );
    let results = std::fs::read(folder.path().join("results.json")).unwrap();
    let results: Value = serde_json::from_slice(&results).unwrap();
    for group in FAULT_GROUPS {
        assert!(has_happened(&results, group), "no {group}: {printed}");
    }
}
