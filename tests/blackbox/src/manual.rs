//! The examples of the manual, so that tests can run them as they are printed.

use anyhow::{Context as _, Result};

use crate::gatewayproc::Gateway;
use crate::process::repository;

/// The text of a page, by its path in the repository.
pub fn read(page: &str) -> Result<String> {
    std::fs::read_to_string(repository().join(page)).context(page.to_owned())
}

/// The fenced code blocks of one language.
pub fn fenced<'a>(text: &'a str, language: &'a str) -> impl Iterator<Item = &'a str> {
    let blocks = text.split("```").skip(1).step_by(2);
    blocks.filter_map(move |block| block.strip_prefix(language)?.strip_prefix('\n'))
}

/// The fenced code blocks of one language under a second-level heading of a page.
pub fn blocks(page: &str, heading: &str, language: &str) -> Result<Vec<String>> {
    let text = read(page)?;
    let section = text.split(&format!("\n## {heading}\n")).nth(1);
    let section = section.with_context(|| format!("{page} has no heading {heading:?}"))?;
    let section = section.split("\n## ").next().unwrap_or_default();
    Ok(fenced(section, language).map(str::to_owned).collect())
}

/// The shell commands under a heading, with continued lines joined.
pub fn commands(page: &str, heading: &str) -> Result<Vec<String>> {
    let text = blocks(page, heading, "sh")?.concat().replace("\\\n", " ");
    Ok(text.lines().map(str::to_owned).collect())
}

/// An example with the default addresses replaced by those of `gateway`.
pub fn addressed_to(gateway: &Gateway, example: &str) -> String {
    example
        .replace("127.0.0.1:9092", &gateway.address())
        .replace("127.0.0.1:9644", &gateway.admin_address())
}
