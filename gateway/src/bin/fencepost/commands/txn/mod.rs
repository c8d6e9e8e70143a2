//! `fencepost txn`: the subcommands of `kafka-transactions`, and others that use the admin API.

mod abort;
mod commit;
mod explain;
mod hanging;
mod history;
mod ids;
mod outcome;
mod partitions;
mod terminate;

use clap::{Args, Subcommand};
use explain::Explain;
use gateway_commands::connect::ConnectArgs;
use gateway_commands::output::{Failure, Format, help, render};
use hanging::FindHanging;
use history::{History, Watch};
use ids::{Describe, List};
use partitions::DescribeProducers;

use self::abort::Abort;
use self::commit::Commit;
use self::terminate::ForceTerminate;

/// Arguments of `fencepost txn`.
#[derive(Debug, Clone, Args)]
pub(crate) struct Txn {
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
    /// List transactional IDs and their states
    List(List),
    /// Show the current transaction of a transactional ID
    Describe(Describe),
    /// List the active producers of a partition
    DescribeProducers(DescribeProducers),
    /// Find transactions that are open on a partition but that no coordinator will complete. Exits
    /// with code 1 if there are any
    FindHanging(FindHanging),
    /// Abort a hanging transaction on one partition; with Fencepost and no authorizer, run it on
    /// the broker's host. If --start-offset names an ongoing transaction, this acts like
    /// force-terminate. It stops if the evidence points to a commit. If the outcome is unknown, it
    /// may have committed, and an abort without --strict then discards committed records or offsets
    Abort(Abort),
    /// Write the missing marker of a hanging transaction that is proven to have committed, with
    /// the rights of abort. Or commit the ongoing transaction of a dead application's checkpoint
    Commit(Commit),
    /// Abort the open transaction of a transactional ID and fence its producer
    ForceTerminate(ForceTerminate),
    /// Explain why read_committed consumers are stuck, and what to do. Uses the admin API, or any
    /// cluster with -b. Exits with code 1 if there is a finding
    Explain(Explain),
    /// Show the state transitions of a transactional ID, with their causes. Uses the admin API, or
    /// any cluster with -b
    History(History),
    /// Print state transitions as they happen. Uses the admin API, or any cluster with -b
    Watch(Watch),
}

impl Txn {
    /// Runs the command.
    pub(crate) async fn run(self) -> Result<String, Failure> {
        let client = &mut self.connect.client();
        let format = self.format;
        if format == Format::Help {
            return self.verb.help();
        }
        match self.verb {
            Verb::List(verb) => render(&verb.run(client).await?, format),
            Verb::Describe(verb) => render(&verb.run(client).await?, format),
            Verb::DescribeProducers(verb) => render(&verb.run(client).await?, format),
            Verb::FindHanging(verb) => hanging::report(&verb.run(client).await?, format),
            Verb::Abort(verb) => render(&Box::pin(verb.run(&self.connect)).await?, format),
            Verb::Commit(verb) => render(&Box::pin(verb.run(&self.connect)).await?, format),
            Verb::ForceTerminate(verb) => render(&Box::pin(verb.run(&self.connect)).await?, format),
            Verb::Explain(verb) => verb.run(&self.connect, format).await,
            Verb::History(verb) => render(&verb.run(&self.connect).await?, format),
            Verb::Watch(verb) => verb.run(&self.connect, format).await,
        }
    }
}

impl Verb {
    fn help(&self) -> Result<String, Failure> {
        match self {
            Self::List(_) => help::<ids::TxnListing>(),
            Self::Describe(_) => help::<ids::TxnDescription>(),
            Self::DescribeProducers(_) => help::<partitions::ActiveProducer>(),
            Self::FindHanging(_) => help::<hanging::OpenTxn>(),
            Self::Abort(_) => help::<abort::AbortedTxn>(),
            Self::Commit(_) => help::<commit::CommittedTxn>(),
            Self::ForceTerminate(_) => help::<terminate::FencedProducer>(),
            Self::Explain(_) => help::<explain::Finding>(),
            Self::History(_) | Self::Watch(_) => help::<history::Transition>(),
        }
    }
}

/// Formats an optional value as a table cell.
fn or_none(value: Option<i64>) -> String {
    value.map_or_else(|| "None".to_owned(), |value| value.to_string())
}
