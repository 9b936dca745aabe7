//! Lets `palisade-jepsen` judge the key-value store.

use std::io::Write;
use std::process::Command;

use serde_json::Value;
use tests::bin_dir;

use crate::nodes::example;

const ADAPTER: &str = "../raft-core/examples/kv/adapter.py";
const FAULT_GROUPS: [&str; 4] = ["partition", "kill", "power", "membership"];

fn has_happened(results: &Value, group: &str) -> bool {
    let faults = results["faults"].as_array().unwrap();
    faults
        .iter()
        .any(|fault| fault["group"] == group && fault["installed"].as_u64() > Some(0))
}

/// On a busy machine, a short run may do too little for a verdict. Then a longer run follows. The seed begins
/// with a power cut and a new member, because these two count only if the cluster works meanwhile.
#[test]
fn kv_is_linearizable_under_faults() {
    for time in ["35s", "90s", "240s"] {
        let folder = tempfile::TempDir::with_prefix("palisade-kv-faults-").unwrap();
        let output = Command::new(bin_dir().join("palisade-jepsen"))
            .args(["run", "--system", ADAPTER, "--time", time])
            .args("--workload mixed --clients 9 --rate 60 --seed 16".split(' '))
            .args(["--nemesis", &FAULT_GROUPS.join(","), "--out"])
            .arg(folder.path())
            .env("KV_PROGRAM", example("kv"))
            .output()
            .unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        println!("{printed}");
        match output.status.code() {
            Some(0) => {
                let results = std::fs::read(folder.path().join("results.json")).unwrap();
                let results: Value = serde_json::from_slice(&results).unwrap();
                if FAULT_GROUPS.iter().all(|it| has_happened(&results, it)) {
                    return;
                }
            }
            Some(2) => {}
            _ => panic!("the run is in {}", folder.keep().display()),
        }
        // Unlike `eprintln!`, this is shown when the test passes.
        writeln!(std::io::stderr(), "RETRIED: kv showed too little in {time}").unwrap();
    }
    panic!("no run showed enough");
}
