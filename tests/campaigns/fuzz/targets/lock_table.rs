#![no_main]

#[path = "../../../../lock-service/model/tests/model/fuzzing.rs"]
mod fuzzing;

libfuzzer_sys::fuzz_target!(|input: &[u8]| fuzzing::check_lock_table(input));
