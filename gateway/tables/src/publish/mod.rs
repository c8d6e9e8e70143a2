//! `fencepost table publish` and `unpublish`. SQL transactions write to an outbox table. The relay
//! seals a batch of them, commits it with its position in one Kafka transaction, and deletes it.

mod install;
mod position;
mod producer;
mod relay;

use clap::Args;
use gateway_commands::connect::ConnectArgs;
use gateway_commands::output::{Failure, printable};
use gateway_commands::topic::delete::delete_if_exists;

use self::relay::Relay;
use super::database::{DatabaseArgs, ParseUrl, Table};
use super::job::{Job as _, JobArgs, keep_alive};

#[derive(Debug, Clone, Args)]
pub(super) struct Publish {
    #[command(flatten)]
    job: JobArgs,
    /// Also publish this table: its rows, and then their changes
    #[arg(long, value_name = "NAME", requires = "topic")]
    table: Option<String>,
    /// The table's topic; a missing one is created with cleanup.policy=compact
    #[arg(long, value_name = "NAME", requires = "table", value_parser = super::topic_name)]
    topic: Option<String>,
    /// Number of partitions of a new topic [default: the broker's num.partitions]
    #[arg(long, value_name = "N", requires = "topic")]
    #[arg(value_parser = clap::value_parser!(i32).range(1..))]
    partitions: Option<i32>,
    /// Let this role call fencepost_tables.produce; can be repeated
    #[arg(long, value_name = "ROLE")]
    grant: Vec<String>,
    /// Copy all published tables again, and continue even if the database or broker was restored
    #[arg(long)]
    reset: bool,
    /// Transaction timeout, in milliseconds; it grows up to 15 minutes if a batch needs longer
    #[arg(long, value_name = "MS", default_value_t = 60_000)]
    #[arg(value_parser = clap::value_parser!(i32).range(1..))]
    txn_timeout: i32,
}

impl Publish {
    pub(super) async fn run(
        self,
        connect: &ConnectArgs,
        parse_url: ParseUrl,
    ) -> Result<String, Failure> {
        let database = self.job.database.parse(parse_url)?;
        let db = database.connect().await?;
        let mut relay = keep_alive(&db, Relay::start(&self, connect, &db)).await?;
        self.job.supervise(&database, db, &mut relay).await?;
        Ok(format!("Records published: {}\n", relay.records()))
    }
}

#[derive(Debug, Clone, Args)]
pub(super) struct Unpublish {
    #[command(flatten)]
    database: DatabaseArgs,
    /// Remove only this table's triggers
    #[arg(long, value_name = "NAME")]
    table: Option<String>,
    /// Remove the outbox even if it has records that were not sent
    #[arg(long, conflicts_with = "table")]
    discard: bool,
}

impl Unpublish {
    pub(super) async fn run(
        self,
        connect: &ConnectArgs,
        parse_url: ParseUrl,
    ) -> Result<String, Failure> {
        let db = self.database.parse(parse_url)?.connect().await?;
        let Some(topic) = install::position_topic(&db).await? else {
            return Ok("Nothing is published in this database.\n".to_owned());
        };
        if let Some(name) = &self.table {
            let table = Table::open(&db, name, None).await?;
            install::remove_table(&db, &table).await?;
            return Ok(format!(
                "Removed the triggers of {}.\n",
                printable(&table.name)
            ));
        }
        install::remove_all(&db, self.discard).await?;
        let removed = "Removed the schema fencepost_tables and its triggers.\n";
        let advice = format!("{removed}To remove its position: fencepost topic delete {topic}\n");
        if !connect.selects_cluster() {
            return Ok(advice);
        }
        let deleted = delete_if_exists(&mut connect.client(), &topic).await;
        deleted.map_err(|it| it.with_output(advice))?;
        Ok(removed.to_owned())
    }
}
