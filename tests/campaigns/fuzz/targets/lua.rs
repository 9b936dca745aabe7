#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| lock_service::fuzzing::check_lua(input));
