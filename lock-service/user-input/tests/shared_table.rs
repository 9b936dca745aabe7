//! Tests the reading of durations and CA files with the tables in `tests/support/inputs/`, which all programs share.

#![allow(clippy::unwrap_used, reason = "a test may crash: that is how it fails")]

use std::time::Duration;

#[path = "../../../tests/support/inputs/rows.rs"]
mod rows;

#[test]
fn certificates_reads_ca_files_as_in_the_shared_table() {
    for row in rows::rows(
        include_str!("../../../tests/support/inputs/ca-files.json"),
        "file",
    ) {
        let found = user_input::certificates(&row.content);
        row.check(
            found
                .map(|found| found.len())
                .map_err(|error| error.to_string()),
        );
    }
}

#[test]
fn duration_reads_options_as_in_the_shared_table() {
    for row in rows::rows(
        include_str!("../../../tests/support/inputs/durations.json"),
        "option",
    ) {
        let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap();
        let read = user_input::duration(row.text()).map(ms);
        row.check(read.map_err(str::to_owned));
    }
}
