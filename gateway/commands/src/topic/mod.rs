//! `fencepost topic`: manages topics and their partitions, configs and records. Modelled on
//! `kafka-topics`, `kafka-configs`, `kafka-get-offsets` and `kafka-delete-records`.

mod alter;
mod configs;
pub mod create;
pub mod delete;
mod records;
mod show;

use alter::Alter;
use clap::{Args, Subcommand};
use configs::Configs;
use create::Create;
use delete::Delete;
use records::DeleteRecords;
use show::{Describe, List, Partitions};

use crate::connect::ConnectArgs;
use crate::output::{Failure, Format, Row, Running, help, render};

/// Arguments of `fencepost topic`.
#[derive(Debug, Clone, Args)]
pub struct Topic {
    #[command(flatten)]
    connect: ConnectArgs,
    /// Output format
    #[arg(long, global = true, value_enum, default_value_t)]
    format: Format,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Clone, Subcommand)]
enum Verb {
    /// List topics
    List(List),
    /// Create topics
    Create(Create),
    /// Show the partition count, replication factor and config overrides of topics
    Describe(Describe),
    /// Show the leader, replicas and offsets of each partition
    Partitions(Partitions),
    /// Show topic configs
    Configs(Configs),
    /// Change topic configs or add partitions
    Alter(Alter),
    /// Delete topics and all their records
    Delete(Delete),
    /// Delete the records before an offset
    DeleteRecords(DeleteRecords),
}

impl Topic {
    /// Runs the command.
    pub fn run(self) -> Running<'static> {
        Box::pin(self.execute())
    }

    async fn execute(self) -> Result<String, Failure> {
        let client = &mut self.connect.client();
        let format = self.format;
        if format == Format::Help {
            return self.verb.help();
        }
        match self.verb {
            Verb::List(verb) => render(&verb.run(client).await?, format),
            Verb::Create(verb) => verb.run(client).await?.print(format),
            Verb::Describe(verb) => render(&verb.run(client).await?, format),
            Verb::Partitions(verb) => render(&verb.run(client).await?, format),
            Verb::Configs(verb) => render(&verb.run(client).await?, format),
            Verb::Alter(verb) => verb.run(client).await?.print(format),
            Verb::Delete(verb) => verb.run(client).await?.print(format),
            Verb::DeleteRecords(verb) => verb.run(client).await?.print(format),
        }
    }
}

impl Verb {
    /// Lists the output fields, for `--format help`.
    fn help(&self) -> Result<String, Failure> {
        match self {
            Self::List(_) => help::<show::TopicListing>(),
            Self::Create(_) => help::<create::Creation>(),
            Self::Describe(_) => help::<show::TopicDescription>(),
            Self::Partitions(_) => help::<show::PartitionState>(),
            Self::Configs(_) => help::<gateway_client::configs::Config>(),
            Self::Alter(_) => help::<alter::Alteration>(),
            Self::Delete(_) => help::<delete::DeletedTopic>(),
            Self::DeleteRecords(_) => help::<records::DeletionRow>(),
        }
    }
}

/// The successes and failures of a command.
#[derive(Debug)]
struct Outcome<R> {
    succeeded: Vec<R>,
    failures: Vec<Failure>,
}

impl<R: Row> Outcome<R> {
    fn new() -> Self {
        Self {
            succeeded: Vec::new(),
            failures: Vec::new(),
        }
    }

    fn add(&mut self, result: Result<R, Failure>) {
        match result {
            Ok(row) => self.succeeded.push(row),
            Err(failure) => self.failures.push(failure),
        }
    }

    /// Succeeds if the only topic of a request did.
    fn check_one(mut self, topic: &str) -> Result<(), Failure> {
        let failure = || self.failures.pop().unwrap_or_else(|| missing_result(topic));
        self.succeeded.pop().map(drop).ok_or_else(failure)
    }

    /// Renders the successes, even if part of the command failed.
    fn print(self, format: Format) -> Result<String, Failure> {
        if self.failures.is_empty() {
            return render(&self.succeeded, format);
        }
        let reasons: Vec<String> = self.failures.iter().map(ToString::to_string).collect();
        let reason = Failure::Rejected(reasons.join("; "));
        if self.succeeded.is_empty() {
            return Err(reason);
        }
        Err(reason.with_output(render(&self.succeeded, format)?))
    }
}

/// Reads KEY=VALUE.
fn pair(text: &str) -> Result<(String, String), String> {
    let (key, value) = text
        .split_once('=')
        .ok_or_else(|| "must be KEY=VALUE".to_owned())?;
    Ok((key.trim().to_owned(), value.to_owned()))
}

/// The error for a response that has no result for `what`.
fn missing_result(what: &str) -> Failure {
    Failure::Rejected(format!("{what}: the response contains no result"))
}
