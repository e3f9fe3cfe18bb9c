#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| tidewater::fuzzing::frames(input));
