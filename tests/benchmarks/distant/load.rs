//! Runs `palisade bench`.

use std::io;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;
use tokio::process::Command;

#[derive(Clone, Copy, Debug)]
pub struct Noticed {
    pub per_second: f64,
    pub p50_ms: f64,
}

/// Puts load on the node at `endpoint`. Each client keeps its lease.
pub async fn run(
    palisade: &Path,
    (mode, clients): (&str, usize),
    endpoint: &str,
    warm_up: Duration,
    duration: Duration,
) -> io::Result<Noticed> {
    let ms = |time: Duration| format!("{}ms", time.as_millis());
    let output = Command::new(palisade)
        .args(["bench", mode, "--json", "--keep-lease"])
        .args(["--clients", &clients.to_string()])
        .args(["--duration", &ms(duration), "--warm-up", &ms(warm_up)])
        .args(["--endpoints", endpoint])
        .kill_on_drop(true)
        .output()
        .await?;
    let errors = String::from_utf8_lossy(&output.stderr);
    if !output.status.success() {
        return Err(io::Error::other(format!("palisade bench failed: {errors}")));
    }
    let results: Value = serde_json::from_slice(&output.stdout)?;
    let run = &results["runs"][0];
    let whole = run["operations"].as_array().and_then(|all| all.last());
    let number = |name: &str| whole.and_then(|whole| whole[name].as_f64());
    let noticed = || {
        Some(Noticed {
            per_second: number("per_second")?,
            p50_ms: number("p50_ms")?,
        })
    };
    let failed = || io::Error::other(format!("not all requests succeeded: {run}"));
    let noticed = noticed().filter(|_| run["errors"] == 0);
    noticed.ok_or_else(failed)
}
