//! Replays the fuzz corpora: the seeds, and every input that ever exposed a bug.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test"
)]

use std::fs;
use std::path::PathBuf;

use crate::harness;

#[test]
fn no_corpus_input_panics() {
    let root = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../tests/fuzz/corpus");
    for (target, run) in harness::TARGETS {
        let mut inputs = 0;
        for entry in fs::read_dir(root.join(target)).unwrap() {
            let path = entry.unwrap().path();
            let input = fs::read(&path).unwrap();
            println!("{}", path.display());
            run(&input);
            // A client can also send a truncated input.
            for cut in 0..input.len().min(256) {
                run(&input[..cut]);
            }
            inputs += 1;
        }
        assert!(inputs >= 10, "{target} has {inputs} inputs");
    }
}

#[test]
fn seeds_of_valid_requests_decode() {
    let root = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../tests/fuzz/corpus/request");
    for entry in fs::read_dir(root).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if !name.starts_with("hostile-") {
            assert!(harness::decodes(&fs::read(&path).unwrap()), "{name}");
        }
    }
}
