//! Decoding a frame allocates at most 128 times its size, whether it is accepted or rejected.
//!
//! This test has its own binary because it measures the allocations of the whole process.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test"
)]

use std::fs;
use std::path::PathBuf;

use gateway::api::AnyRequest;
use gateway_formats::samples::{self, Rng};
use gateway_formats::schema;
use parking_lot::Mutex;
use peak_alloc::PeakAlloc;

#[path = "../../tests/fuzz/harness.rs"]
#[allow(dead_code, reason = "only the frames")]
mod harness;
#[path = "amplification/leftovers.rs"]
mod leftovers;

#[global_allocator]
static ALLOCATED: PeakAlloc = PeakAlloc;

/// Maximum bytes allocated per byte of a frame.
const AMPLIFICATION_MAX: usize = 128;

/// The tests take turns, because they share the allocator.
static TURN: Mutex<()> = Mutex::new(());

/// Returns whether the frame decodes.
fn assert_bounded(frame: &[u8], decodes: impl Fn(&[u8]) -> bool) -> bool {
    let measure = || {
        let before = ALLOCATED.current_usage();
        ALLOCATED.reset_peak_usage();
        decodes(frame);
        ALLOCATED.peak_usage().saturating_sub(before)
    };
    // A first run makes one-time allocations, and the test harness allocates on other threads.
    let is_bounded = (0..5).any(|_| measure() <= AMPLIFICATION_MAX * frame.len());
    assert!(is_bounded, "{} bytes for {frame:02x?}", measure());
    decodes(frame)
}

#[test]
fn decoding_allocates_at_most_128_times_the_frame_size() {
    let _turn = TURN.lock();
    let root = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../tests/fuzz/corpus/request");
    for entry in fs::read_dir(root).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy();
        let decodes = assert_bounded(&fs::read(&path).unwrap(), harness::decodes);
        assert!(decodes || name.starts_with("hostile-"), "{name}");
    }
}

#[test]
fn an_element_takes_at_most_128_times_its_bytes() {
    let _turn = TURN.lock();
    let mut arrays = 0;
    for api in gateway::api::api_table() {
        for version in api.versions {
            let decodes =
                |body: &[u8]| AnyRequest::decode(api.key, version, body.to_vec().into()).is_ok();
            for body in samples::dense(schema::request(api.key).unwrap(), version) {
                assert!(assert_bounded(&body, decodes));
                arrays += 1;
            }
        }
    }
    assert!(arrays > 300, "{arrays}");
}

#[test]
fn no_response_causes_a_large_allocation() {
    let _turn = TURN.lock();
    let seed = std::env::var("PROPTEST_RNG_SEED").map_or(1, |it| it.parse().unwrap());
    let (mut rng, mut rejected) = (Rng(seed), 0);
    for api in samples::RESPONSES {
        let schema = schema::response(api.key).unwrap();
        for version in api.versions.clone() {
            let decodes = |body: &[u8]| {
                let mut input = api.fuzz_input(version, body);
                // Trailing bytes are ignored. They leave room for an error with a backtrace.
                input.resize(input.len().max(256), 0xff);
                assert_bounded(&input, harness::response_decodes)
            };
            assert!(samples::dense(schema, version).all(|body| decodes(&body)));
            for _ in 0..100 {
                let mut body = samples::random(schema, version, &mut rng);
                samples::mutate(&mut body, &mut rng);
                rejected += usize::from(!decodes(&body));
            }
        }
    }
    assert!(rejected > 1_000, "{rejected}");
}
