//! `fencepost fault`: makes a broker fail or delay selected requests, to test how clients cope.

use clap::{Args, Subcommand};
use gateway_commands::faults::{ActiveFault, add, list, remove};
use gateway_commands::output::{Failure, Format, help, render};
use serde::Serialize;

use crate::commands::connect::AdminArgs;

/// Arguments of `fencepost fault`.
#[derive(Debug, Clone, Args)]
pub(crate) struct Fault {
    #[command(subcommand)]
    verb: Verb,
    #[command(flatten)]
    admin: AdminArgs,
    /// Output format
    #[arg(long, global = true, value_enum, default_value_t)]
    format: Format,
}

#[derive(Debug, Clone, Subcommand)]
enum Verb {
    /// Inject a fault into the requests that match every given filter
    Add(Box<Rule>),
    /// List the active faults
    List,
    /// Remove a fault
    Remove {
        /// Fault ID
        id: u64,
    },
}

/// The broker checks the values.
#[derive(Debug, Clone, Args, Serialize)]
#[serde(rename_all = "camelCase")]
struct Rule {
    /// error, disconnect, lose-response, delay, fence, timeout, coordinator-move or hold-markers
    kind: String,
    /// For error: the Kafka error, such as NOT_COORDINATOR
    #[arg(long, value_name = "NAME", allow_negative_numbers = true)]
    code: Option<String>,
    /// For delay and coordinator-move: the duration in milliseconds, at most 60000
    #[arg(long, value_name = "MS")]
    ms: Option<u64>,
    /// Filter by API, such as EndTxn
    #[arg(long, value_name = "NAME")]
    api: Option<String>,
    /// Filter by client ID
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// Spare the client with this ID
    #[arg(long, value_name = "ID")]
    except_client_id: Option<String>,
    /// Filter by transactional ID
    #[arg(long, value_name = "ID")]
    transactional_id: Option<String>,
    /// Filter by group ID
    #[arg(long, value_name = "ID")]
    group: Option<String>,
    /// Filter by topic
    #[arg(long, value_name = "NAME")]
    topic: Option<String>,
    /// Fire first at the Nth match; without another trigger, only then
    #[arg(long, value_name = "N")]
    nth: Option<u64>,
    /// Fire at most N times
    #[arg(long, value_name = "N")]
    times: Option<u64>,
    /// Fire at every Nth match
    #[arg(long, value_name = "N")]
    every: Option<u64>,
    /// Fire with this probability, from 0 to 1
    #[arg(long, value_name = "P", value_parser = probability)]
    probability: Option<f64>,
    /// Seed for --probability [default: 0]
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
}

/// Parses a probability. Rejects NaN, which JSON would turn into an absent field.
fn probability(text: &str) -> Result<f64, &'static str> {
    let number = text
        .parse()
        .ok()
        .filter(|number| (0.0..=1.0).contains(number));
    number.ok_or("must be from 0 to 1")
}

impl Fault {
    /// Runs the command.
    pub(crate) async fn run(self) -> Result<String, Failure> {
        // `--format help` only lists the output fields.
        if self.format == Format::Help {
            return help::<ActiveFault>();
        }
        let admin = self.admin.open()?;
        match self.verb {
            Verb::Add(rule) => render(&[add(&admin, &rule).await?], self.format),
            Verb::List => render(&list(&admin).await?, self.format),
            Verb::Remove { id } => remove(&admin, id).await.map(|()| String::new()),
        }
    }
}
