//! Copies each example of raft-core into a new project, with the commands under "Copy it" in its README.
//!
//! The projects share a target directory of their own, and start from our lock file. So only the first run compiles
//! the dependencies.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use itertools::Itertools;

use crate::{page, root};

/// What `docs/library/overview.md` does before it copies the first program. Projects with the same name would share
/// their fingerprints, so `$1` is the example.
const NEW_PROJECT: &str = r#"
    cargo new --vcs none "copy-of-$1"
    cd "copy-of-$1"
    mkdir .cargo && echo 'env.ROCKSDB_LIB_DIR = "/usr/lib"' >.cargo/config.toml
    cargo add --path ../palisade-source/raft-core"#;

const COMPILE: &str = "cp ../palisade-source/Cargo.lock .; cargo check";

fn examples() -> PathBuf {
    root().join("raft-core/examples")
}

#[test]
#[ignore = "it compiles for minutes: the campaign `examples` runs it"]
fn each_directory_compiles_when_copied() {
    let folder = tempfile::tempdir().unwrap();
    symlink(root(), folder.path().join("palisade-source")).unwrap();
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).join("copied-examples");
    let paths = fs::read_dir(examples()).unwrap();
    let directories = Vec::from_iter(paths.map(|it| it.unwrap().path()).filter(|it| it.is_dir()));
    assert!(directories.len() >= 3, "only {directories:?}");
    for directory in directories {
        let readme = fs::read_to_string(directory.join("README.md")).unwrap_or_default();
        let Some((_, section)) = readme.split_once("\n## Copy it\n") else {
            panic!("no README.md says how to copy {}", directory.display());
        };
        let blocks = page::blocks(section).into_iter();
        let mut commands = blocks.map(|block| format!("{}\n{COMPILE}", block.text));
        let output = Command::new("bash")
            .arg("-exc")
            .arg(format!("{NEW_PROJECT}\n{}", commands.join("\n")))
            .arg("bash")
            .arg(directory.file_name().unwrap())
            .current_dir(&folder)
            .env("CARGO_TARGET_DIR", &target)
            .output()
            .unwrap();
        let printed = String::from_utf8_lossy(&output.stderr);
        let has_compiled = output.status.success() && printed.contains("Checking copy-of-");
        assert!(has_compiled, "{printed}");
    }
}

/// So a correction reaches both.
#[test]
fn examples_on_disk_differ_only_in_their_stores() {
    for file in ["commands.rs", "main.rs", "routes.rs"] {
        let read = |example| fs::read(examples().join(example).join(file)).unwrap();
        assert!(read("sqlite") == read("rocksdb"), "the two {file} differ");
    }
}
