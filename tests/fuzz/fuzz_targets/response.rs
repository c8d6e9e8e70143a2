//! Fuzzes the client's decoding of responses. `tests/fuzz/run` limits the size of an allocation.
#![no_main]

#[path = "../harness.rs"]
#[allow(dead_code, reason = "each target uses its own part")]
mod harness;

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    harness::response_decodes(input);
});
