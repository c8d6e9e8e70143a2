//! `fencepost topic alter`: changes configs and adds partitions. It validates all changes before
//! applying any.

use clap::Args;
use gateway_client::Client;
use gateway_client::configs::TOPIC_RESOURCE;
use gateway_client::topics::str_bytes;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{
    CreatePartitionsRequest, IncrementalAlterConfigsRequest, TopicName,
};
use serde::Serialize;

use super::{Outcome, missing_result, pair};
use crate::output::{Columns, Failure, Row, check_with_message};

/// Arguments of `fencepost topic alter`.
#[derive(Debug, Clone, Args)]
pub(super) struct Alter {
    /// Topic names
    #[arg(required = true)]
    topics: Vec<String>,
    /// Increase the number of partitions to N
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    partitions: Option<i32>,
    /// Set a config; can be repeated
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = pair)]
    set: Vec<(String, String)>,
    /// Remove an override and use the broker default; can be repeated
    #[arg(short, long, value_name = "KEY")]
    delete: Vec<String>,
    /// Add a value to a list config; can be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    append: Vec<(String, String)>,
    /// Remove a value from a list config; can be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    subtract: Vec<(String, String)>,
    /// Validate the request without applying it
    #[arg(long)]
    dry_run: bool,
}

/// A change of a topic.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Alteration {
    topic: String,
    change: String,
    altered: bool,
}

impl Row for Alteration {
    const COLUMNS: Columns<Self> = &[
        ("TOPIC", |it| it.topic.clone()),
        ("CHANGE", |it| it.change.clone()),
        ("ALTERED", |it| it.altered.to_string()),
    ];
}

/// A config change. `code` is its IncrementalAlterConfigs operation.
#[derive(Debug, Clone, Copy)]
struct Op<'a> {
    code: i8,
    name: &'static str,
    key: &'a str,
    value: Option<&'a str>,
}

impl Alter {
    pub(super) async fn run(self, client: &mut Client) -> Result<Outcome<Alteration>, Failure> {
        if self.partitions.is_none() && self.ops().is_empty() {
            let allowed = "--partitions, --set, --delete, --append, --subtract";
            let reason = format!("nothing to alter; pass at least one of {allowed}");
            return Err(Failure::Usage(reason));
        }
        let mut outcome = Outcome::new();
        for topic in &self.topics {
            if let Err(failure) = self.change(client, topic, true).await {
                outcome.failures.push(failure);
            }
        }
        if !outcome.failures.is_empty() {
            return Ok(outcome);
        }
        for topic in &self.topics {
            let result = if self.dry_run {
                Ok(())
            } else {
                self.change(client, topic, false).await
            };
            match result {
                Ok(()) => outcome.succeeded.extend(self.rows(topic)),
                Err(failure) => outcome.failures.push(failure),
            }
        }
        Ok(outcome)
    }

    fn ops(&self) -> Vec<Op<'_>> {
        let mut ops: Vec<Op<'_>> = Vec::new();
        let delete = self.delete.iter();
        ops.extend(delete.map(|key| Op {
            code: 1,
            name: "delete",
            key,
            value: None,
        }));
        for (code, name, pairs) in [
            (0, "set", &self.set),
            (2, "append", &self.append),
            (3, "subtract", &self.subtract),
        ] {
            ops.extend(pairs.iter().map(|(key, value)| Op {
                code,
                name,
                key,
                value: Some(value),
            }));
        }
        ops
    }

    fn rows(&self, topic: &str) -> Vec<Alteration> {
        let configs = self.ops().into_iter().map(|op| match op.value {
            Some(value) => format!("{} {}={value}", op.name, op.key),
            None => format!("{} {}", op.name, op.key),
        });
        let partitions = self.partitions.map(|count| format!("partitions {count}"));
        let changes = configs.chain(partitions);
        let rows = changes.map(|change| Alteration {
            topic: topic.to_owned(),
            change,
            altered: !self.dry_run,
        });
        rows.collect()
    }

    /// Changes configs, then the partition count. With `dry_run`, only validates the changes.
    async fn change(&self, client: &mut Client, topic: &str, dry_run: bool) -> Result<(), Failure> {
        let ops = self.ops();
        if !ops.is_empty() {
            change_configs(client, topic, &ops, dry_run).await?;
        }
        match self.partitions {
            Some(count) => add_partitions(client, topic, count, dry_run).await,
            None => Ok(()),
        }
    }
}

async fn change_configs(
    client: &mut Client,
    topic: &str,
    ops: &[Op<'_>],
    dry_run: bool,
) -> Result<(), Failure> {
    let configs = ops.iter().map(|op| {
        AlterableConfig::default()
            .with_name(str_bytes(op.key))
            .with_config_operation(op.code)
            .with_value(op.value.map(str_bytes))
    });
    let resource = AlterConfigsResource::default()
        .with_resource_type(TOPIC_RESOURCE)
        .with_resource_name(str_bytes(topic))
        .with_configs(configs.collect());
    let request = IncrementalAlterConfigsRequest::default()
        .with_resources(vec![resource])
        .with_validate_only(dry_run);
    let response = client.call(None, |_| request).await?;
    let context = || format!("configs of topic {topic}");
    let result = response.responses.first();
    let result = result.ok_or_else(|| missing_result(&context()))?;
    check_with_message(result.error_code, result.error_message.as_ref(), context)
}

async fn add_partitions(
    client: &mut Client,
    topic: &str,
    count: i32,
    dry_run: bool,
) -> Result<(), Failure> {
    let requested = CreatePartitionsTopic::default()
        .with_name(TopicName(str_bytes(topic)))
        .with_count(count)
        .with_assignments(None);
    let request = CreatePartitionsRequest::default()
        .with_topics(vec![requested])
        .with_timeout_ms(client.timeout_ms())
        .with_validate_only(dry_run);
    let response = client.call(None, |_| request).await?;
    let context = || format!("partitions of topic {topic}");
    let result = response.results.first();
    let result = result.ok_or_else(|| missing_result(&context()))?;
    check_with_message(result.error_code, result.error_message.as_ref(), context)
}
