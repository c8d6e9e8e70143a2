//! `fencepost cluster`: spreads partitions over the brokers, and removes dead brokers.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::time::Duration;

use clap::{Args, Subcommand};
use gateway_client::admin::Admin;
use gateway_commands::output::{Columns, Failure, Format, Row, help, print_diagnostic, render};
use hyper::Method;
use serde::{Deserialize, Serialize};
use serde_json::json;
use store_adapter::runtime::Env;

use crate::commands::connect::AdminArgs;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Enough for the broker to restart.
const FAILED_POLLS_MAX: u32 = 60;

/// Arguments of `fencepost cluster`.
#[derive(Debug, Clone, Args)]
pub(crate) struct Cluster {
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
    /// Show the moves that would even out the brokers' load, or those in progress
    Rebalance(Rebalance),
    /// Remove a dead broker from the list of members. It rejoins if it is started again
    Forget {
        /// Broker ID
        id: i32,
    },
}

#[derive(Debug, Clone, Args)]
struct Rebalance {
    /// Start the moves, and wait until they are done. They continue if this command is interrupted
    #[arg(long)]
    execute: bool,
    /// Limit the bytes per second that each broker copies
    #[arg(long, value_name = "BYTES")]
    throttle: Option<NonZeroU64>,
    /// Release the partitions that a reassignment has pinned to a broker
    #[arg(long)]
    unpin: bool,
    /// Cancel the moves in progress
    #[arg(long, conflicts_with_all = ["execute", "throttle", "unpin"])]
    cancel: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Move {
    topic: String,
    partition: u32,
    from: i32,
    to: i32,
    bytes: u64,
    #[serde(skip_serializing)]
    copied_bytes: u64,
    #[serde(skip_serializing)]
    problem: Option<String>,
}

impl Row for Move {
    const COLUMNS: Columns<Self> = &[
        ("TOPIC", |it| it.topic.clone()),
        ("PARTITION", |it| it.partition.to_string()),
        ("FROM", |it| it.from.to_string()),
        ("TO", |it| it.to.to_string()),
        ("BYTES", |it| it.bytes.to_string()),
    ];
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
#[allow(clippy::struct_field_names, reason = "those of the API")]
struct Moves {
    moves: Vec<Move>,
    #[serde(default)]
    prevents_downgrade: bool,
    #[serde(default)]
    brokers: Vec<Load>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Load {
    broker: i32,
    pinned_partitions: usize,
}

impl Moves {
    fn summary(&self) -> String {
        let bytes: u64 = self
            .moves
            .iter()
            .map(|it| it.bytes.saturating_sub(it.copied_bytes))
            .sum();
        let problem = self.moves.iter().find_map(|it| {
            Some(format!(
                " {}-{}: {}",
                it.topic,
                it.partition,
                it.problem.as_ref()?
            ))
        });
        format!(
            "Partitions to move: {}. Bytes to copy: {bytes}.{}",
            self.moves.len(),
            problem.unwrap_or_default()
        )
    }
}

impl Cluster {
    /// Runs the command.
    pub(crate) async fn run(self) -> Result<String, Failure> {
        if self.format == Format::Help {
            return help::<Move>();
        }
        let admin = self.admin.open()?;
        match self.verb {
            Verb::Rebalance(it) if !it.cancel => return it.run(&admin, self.format).await,
            Verb::Rebalance(_) => {
                admin
                    .call(Method::DELETE, "cluster/moves", String::new())
                    .await?;
                follow(&admin).await?;
                print_diagnostic(&"No move is in progress now.");
            }
            Verb::Forget { id } => {
                admin
                    .call(
                        Method::DELETE,
                        &format!("cluster/brokers/{id}"),
                        String::new(),
                    )
                    .await?;
                print_diagnostic(&format!("Forgot broker {id}."));
            }
        }
        Ok(String::new())
    }
}

impl Rebalance {
    async fn run(&self, admin: &Admin, format: Format) -> Result<String, Failure> {
        let path = format!("cluster/rebalance?dry_run={}", !self.execute);
        let body = json!({ "throttle": self.throttle, "unpin": self.unpin }).to_string();
        let plan: Moves = admin.parse(admin.call(Method::POST, &path, body).await?)?;
        let status: Moves = admin.parse(admin.get("cluster/moves").await?)?;
        if !self.execute && !status.moves.is_empty() {
            print_diagnostic(&format!(
                "These moves are in progress. {}",
                status.summary()
            ));
            return render(&plan.moves, format);
        }
        print_diagnostic(&plan.summary());
        for it in status
            .brokers
            .iter()
            .filter(|it| it.pinned_partitions > 0 && !self.unpin)
        {
            print_diagnostic(&format!(
                "Partitions that a reassignment has pinned to broker {}: {}. They move only with \
                 --unpin.",
                it.broker, it.pinned_partitions
            ));
        }
        if plan.prevents_downgrade {
            print_diagnostic(&"Once they start, Fencepost 0.2.0 can no longer run this cluster.");
        }
        if self.execute {
            follow(admin).await?;
            check_arrivals(admin, &plan.moves).await?;
            print_diagnostic(&"The rebalance is done.");
        } else if !plan.moves.is_empty() {
            print_diagnostic(&"Nothing was changed. Pass --execute to start the moves.");
        }
        render(&plan.moves, format)
    }
}

/// Reports the progress until no partition moves.
async fn follow(admin: &Admin) -> Result<(), Failure> {
    let (clock, mut last, mut failures) = (Env::real().clock, String::new(), 0);
    loop {
        let line = match admin
            .get("cluster/moves")
            .await
            .and_then(|it| admin.parse::<Moves>(it))
        {
            Ok(status) if status.moves.is_empty() => return Ok(()),
            Ok(status) => {
                failures = 0;
                status.summary()
            }
            Err(error) if failures == FAILED_POLLS_MAX => return Err(error.into()),
            Err(error) => {
                failures += 1;
                format!("The moves continue, but their progress is unknown: {error}")
            }
        };
        if line != last {
            print_diagnostic(&line);
        }
        last = line;
        clock.sleep(POLL_INTERVAL).await;
    }
}

/// A move also ends if it is cancelled, or if its broker has stopped.
async fn check_arrivals(admin: &Admin, planned: &[Move]) -> Result<(), Failure> {
    let path = "cluster/rebalance?dry_run=true";
    let rest: Moves = admin.parse(admin.call(Method::POST, path, String::new()).await?)?;
    let status = admin.get("cluster/moves").await?;
    let live: Vec<_> = status["brokers"].as_array().into_iter().flatten().collect();
    let reason = if let Some(it) = planned
        .iter()
        .find(|it| live.iter().all(|broker| broker["broker"] != it.to))
    {
        format!(
            "broker {} is down, so its partitions are on other brokers",
            it.to
        )
    } else if let Some(it) = find_unmoved(planned, &rest.moves) {
        format!(
            "{}-{} still needs to move; it was cancelled, or the load has changed",
            it.topic, it.partition
        )
    } else {
        return Ok(());
    };
    Err(Failure::Rejected(format!(
        "the moves have ended, but {reason}"
    )))
}

/// A planned move that the next plan still needs.
fn find_unmoved<'a>(planned: &'a [Move], next: &[Move]) -> Option<&'a Move> {
    let next = next.iter().map(|it| ((&it.topic, it.partition), it));
    let next: BTreeMap<_, _> = next.collect();
    planned.iter().find(|it| {
        // After a merge of two of its shards, a broker may have to hand the result to another.
        next.get(&(&it.topic, it.partition))
            .is_some_and(|next| next.from == it.from && (it.to != it.from || next.to == it.to))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cancelled_move_is_found_even_if_its_partition_is_empty() {
        let plan = |[from, to]: [i32; 2]| {
            [Move {
                from,
                to,
                ..Move::default()
            }]
        };
        for (planned, next, is_unmoved) in [
            ([0, 1], [0, 2], true),
            ([0, 0], [0, 0], true),
            ([0, 1], [1, 2], false),
            ([0, 0], [0, 1], false),
        ] {
            let found = find_unmoved(&plan(planned), &plan(next)).is_some();
            assert_eq!(found, is_unmoved, "{planned:?} {next:?}");
        }
    }
}
