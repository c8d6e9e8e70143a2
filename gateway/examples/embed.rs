//! Runs a command against an embedded broker that loses its first Produce response:
//!
//! ```text
//! cargo run --example embed -- sh -c 'echo hello | kcat -P -E -b "$BOOTSTRAP_SERVERS" -t demo'
//! ```

#![allow(clippy::print_stdout, reason = "an example's output")]

use std::process::Command;

use anyhow::{Context, ensure};
use gateway::{FaultRule, Gateway};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut arguments = std::env::args_os().skip(1);
    let program = arguments.next().context("usage: embed COMMAND [ARG...]")?;

    let builder = Gateway::builder().ephemeral().set("enable.faults", "true");
    let broker = builder.start().await?;
    let faults = broker.faults().context("faults are disabled")?;
    let mut rule = FaultRule::new("lose-response");
    rule.api = Some("Produce".to_owned());
    rule.nth = Some(1);
    faults.add(rule)?;

    let mut command = Command::new(&program);
    command.args(arguments);
    command.env("BOOTSTRAP_SERVERS", &broker.addresses().kafka);
    let status = tokio::task::spawn_blocking(move || command.status()).await;

    let lost: u64 = faults.list().iter().map(|fault| fault.fired).sum();
    println!("responses lost: {lost}");
    broker.shutdown().await;
    let status = status?.with_context(|| format!("failed to run {}", program.display()))?;
    ensure!(status.success(), "the command failed: {status}");
    Ok(())
}
