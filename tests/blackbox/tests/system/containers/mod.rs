//! The images, the Compose file and the Helm chart. Each test has its own container engine.

mod compose;
mod engine;
mod image;
mod kubernetes;
mod testcontainers;

use blackbox::manual;
use blackbox::process::repository;

const PAGE: &str = "docs/containers.md";

/// All commands under a heading, so that a new one cannot go untested.
fn commands<const N: usize>(page: &str, heading: &str) -> [String; N] {
    manual::commands(page, heading).unwrap().try_into().unwrap()
}

/// Returns a command after checking that the page's text has it.
fn quoted<'a>(page: &str, command: &'a str) -> &'a str {
    let text = std::fs::read_to_string(repository().join(page)).unwrap();
    let is_quoted = text.replace('\n', " ").contains(&format!("`{command}`"));
    assert!(is_quoted, "{page} does not have `{command}`");
    command
}
