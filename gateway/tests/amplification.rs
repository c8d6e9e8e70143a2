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

#[test]
fn decoding_allocates_at_most_128_times_the_frame_size() {
    let root = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../tests/fuzz/corpus/request");
    let mut inputs = Vec::new();
    for entry in fs::read_dir(root).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        inputs.push((name, fs::read(&path).unwrap()));
    }
    inputs.sort();
    let mut highest = (0.0, String::new());
    for (name, frame) in &inputs {
        // Warm up, so that one-time allocations are not counted.
        harness::decodes(frame);
        let before = ALLOCATED.current_usage();
        ALLOCATED.reset_peak_usage();
        let decoded = harness::decodes(frame);
        let allocated = ALLOCATED.peak_usage() - before;
        assert!(decoded || name.starts_with("hostile-"), "{name}");
        let limit = AMPLIFICATION_MAX * frame.len();
        assert!(
            allocated <= limit,
            "{name}: {allocated} bytes for {}",
            frame.len()
        );
        #[allow(clippy::cast_precision_loss, reason = "shown only")]
        let ratio = allocated as f64 / frame.len() as f64;
        if ratio > highest.0 {
            highest = (ratio, name.clone());
        }
    }
    println!(
        "{} frames, at most {:.1} times: {}",
        inputs.len(),
        highest.0,
        highest.1
    );
    assert!(
        inputs
            .iter()
            .filter(|(name, _)| name.starts_with("dense-"))
            .count()
            > 50
    );
}
