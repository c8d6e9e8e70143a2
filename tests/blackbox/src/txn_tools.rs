//! Runs `fencepost txn` and Kafka's `kafka-transactions`, and parses both into comparable rows.

use std::collections::BTreeMap;
use std::process::{Command, Output};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::gatewayproc::binary;
use crate::oracle;

/// Kafka's tool.
pub const TRANSACTIONS: &str = "org.apache.kafka.tools.TransactionsCommand";

/// One row of a table: cells by heading.
pub type Line = BTreeMap<String, String>;

/// Runs Kafka's tool. Blocks.
pub fn run_kafka_tool(address: &str, args: &str) -> Result<Output> {
    let mut command = oracle::tool(&oracle::class_path()?, TRANSACTIONS);
    command.args(["--bootstrap-server", address]);
    Ok(command.args(args.split_whitespace()).output()?)
}

/// Runs `fencepost txn`. Blocks.
pub fn run_fencepost_tool(address: &str, args: &str) -> Result<Output> {
    let mut command = Command::new(binary()?);
    command.args(["txn", "--bootstrap-server", address]);
    command.args(["--timeout", "60000"]);
    Ok(command.args(args.split_whitespace()).output()?)
}

/// Parses the table that Kafka's tool prints, omitting empty cells.
pub fn parse_kafka_table(printed: &str) -> Vec<Line> {
    let mut lines = printed.lines().map(|line| {
        let cells = line.split('\t').map(|cell| cell.trim().to_owned());
        cells.filter(|cell| !cell.is_empty()).collect::<Vec<_>>()
    });
    let headings = lines.next().unwrap_or_default();
    lines
        .filter(|cells| !cells.is_empty())
        .map(|cells| headings.iter().cloned().zip(cells).collect())
        .collect()
}

/// Parses JSON rows, formatting the values as Kafka's tables do. Keys are unchanged.
pub fn json_lines(json: &[u8]) -> Result<Vec<Line>> {
    let rows: Vec<BTreeMap<String, Value>> = serde_json::from_slice(json)?;
    let line = |row: &BTreeMap<String, Value>| {
        let cells = row.iter();
        cells
            .map(|(key, value)| (key.clone(), to_cell(value)))
            .collect()
    };
    Ok(rows.iter().map(line).collect())
}

/// Formats a value as a cell of Kafka's tables, in which null is `None`.
pub fn to_cell(value: &Value) -> String {
    match value {
        Value::Null => "None".to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(list) => list.iter().map(to_cell).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}

/// Runs Kafka's tool and parses its rows. Blocks.
pub fn kafka_rows(address: &str, args: &str) -> Result<Vec<Line>> {
    let output = run_kafka_tool(address, args).context("kafka-transactions")?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{args}: {errors}");
    Ok(parse_kafka_table(&String::from_utf8_lossy(&output.stdout)))
}

/// Runs `fencepost txn` and parses its rows. Blocks.
pub fn fencepost_rows(address: &str, args: &str) -> Result<Vec<Line>> {
    let output = run_fencepost_tool(address, &format!("{args} --format json"))?;
    rows_of(args, &output)
}

/// Parses the JSON rows of `fencepost txn`. The exit code must be 1 if `find-hanging` found a
/// transaction, and 0 otherwise.
pub fn rows_of(args: &str, output: &Output) -> Result<Vec<Line>> {
    let errors = String::from_utf8_lossy(&output.stderr);
    let rows = json_lines(&output.stdout).with_context(|| format!("{args}: {errors}"))?;
    let finding = args.starts_with("find-hanging") && !rows.is_empty();
    let code = output.status.code();
    ensure!(
        code == Some(i32::from(finding)),
        "{args}: {code:?} {errors}"
    );
    Ok(rows)
}
