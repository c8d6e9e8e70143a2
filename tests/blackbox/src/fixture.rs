//! The archives in `tests/fixtures`.

use std::path::Path;
use std::process::Command;

use anyhow::Result;

use crate::process::{output, repository};

/// Whether a test should write its archive before it opens it.
pub fn is_updating() -> bool {
    std::env::var_os("UPDATE_FIXTURE").is_some()
}

/// Writes an archive with these entries of `dir`.
pub fn pack(archive: &str, dir: &Path, entries: &[&str]) -> Result<()> {
    let owner = ["--owner=0", "--group=0", "--numeric-owner"];
    output(tar("-czf", archive, dir).args(owner).args(entries)).map(drop)
}

/// Extracts an archive into `dir`.
pub fn unpack(archive: &str, dir: &Path) -> Result<()> {
    output(&mut tar("-xzf", archive, dir)).map(drop)
}

fn tar(flags: &str, archive: &str, dir: &Path) -> Command {
    let mut tar = Command::new("tar");
    let archive = repository().join("tests/fixtures").join(archive);
    tar.current_dir(dir).arg(flags).arg(archive);
    tar
}
