//! Tests that this build opens the data directories and backups of released builds. See `tests/compatibility/stored-data`.

use std::process::Command;

use tests::{ELECTION_TIMEOUT, bin_dir};

use crate::in_repository;

#[test]
fn data_and_backups_of_every_released_build_open() {
    let archives: Vec<_> = in_repository("tests/compatibility/stored")
        .read_dir()
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    assert!(archives.len() >= 2, "{archives:?}");
    let path = std::env::var("PATH").unwrap();
    // Each script has a network of its own, and mostly waits for an election.
    let open = |archive| {
        Command::new(in_repository("tests/compatibility/stored-data"))
            .arg("open")
            .arg(archive)
            .env("PATH", format!("{}:{path}", bin_dir().display()))
            .envs([ELECTION_TIMEOUT])
            .output()
            .unwrap()
    };
    std::thread::scope(|scope| {
        for archive in &archives {
            scope.spawn(move || {
                let output = open(archive);
                let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
                assert!(output.status.success(), "{}: {said}", archive.display());
            });
        }
    });
}
