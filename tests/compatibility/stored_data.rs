//! Tests that this build opens the data directories and backups of released builds. See `tests/compatibility/stored-data`.
#![cfg(test)]

use std::path::Path;
use std::process::Command;

use tests::bin_dir;

#[test]
fn data_and_backups_of_every_released_build_open() {
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let archives: Vec<_> = repository
        .join("tests/compatibility/stored")
        .read_dir()
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    assert!(archives.len() >= 2, "{archives:?}");
    let path = std::env::var("PATH").unwrap();
    for archive in archives {
        let status = Command::new(repository.join("tests/compatibility/stored-data"))
            .arg("open")
            .arg(&archive)
            .env("PATH", format!("{}:{path}", bin_dir().display()))
            .status()
            .unwrap();
        assert!(status.success(), "{}", archive.display());
    }
}
