//! Gives a test 300 MiB for its temporary files.

use std::process::Command;
use std::{env, thread};

const SMALL_DISK: &str = "PALISADE_ON_SMALL_DISK";

/// If the calling test is not on the small disk yet, runs it again there, and returns `false` when it has passed.
pub fn is_on_small_disk() -> bool {
    if env::var_os(SMALL_DISK).is_some() {
        return true;
    }
    let disk = tempfile::tempdir().unwrap();
    let script = r#"mount -t tmpfs -o size=300m tmpfs "$TMPDIR" && exec "$@""#;
    let status = Command::new("unshare")
        .args(["--map-root-user", "--mount", "sh", "-c", script, "sh"])
        .arg(env::current_exe().unwrap())
        .args([thread::current().name().unwrap(), "--exact", "--ignored"])
        .envs([("TMPDIR", disk.path()), (SMALL_DISK, disk.path())])
        .status();
    assert!(status.unwrap().success());
    false
}
