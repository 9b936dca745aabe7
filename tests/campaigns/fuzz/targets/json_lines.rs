#![no_main]

#[path = "../../../../jepsen/checker/tests/checker/fuzzing.rs"]
mod fuzzing;

use jepsen_checker::format::Format;

libfuzzer_sys::fuzz_target!(|input: &[u8]| fuzzing::check_history(Format::JsonLines, input));
