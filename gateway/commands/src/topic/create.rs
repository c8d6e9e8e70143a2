//! `fencepost topic create`: sends one CreateTopics request, and reports the result for each topic.

use clap::Args;
use gateway_client::Client;
use gateway_client::topics::str_bytes;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::{CreateTopicsRequest, TopicName};
use serde::Serialize;

use super::{Outcome, pair};
use crate::output::{Columns, Failure, Row, check_with_message, or_dash};

const TOPIC_ALREADY_EXISTS: i16 = 36;

/// Arguments of `fencepost topic create`.
#[derive(Debug, Clone, Args)]
pub(super) struct Create {
    /// Topic names
    #[arg(required = true)]
    topics: Vec<String>,
    /// Number of partitions [default: the broker's num.partitions]
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    partitions: Option<i32>,
    /// Replication factor [default: the broker's default]
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(i16).range(1..))]
    replication_factor: Option<i16>,
    /// Set a topic config; can be repeated
    #[arg(short, long = "config", value_name = "KEY=VALUE", value_parser = pair)]
    configs: Vec<(String, String)>,
    /// Do not fail if a topic already exists
    #[arg(long)]
    if_not_exists: bool,
    /// Validate the request without applying it
    #[arg(long)]
    dry_run: bool,
}

/// The result of creating a topic.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Creation {
    topic: String,
    partitions: Option<i32>,
    replication_factor: Option<i16>,
    topic_id: Option<String>,
    created: bool,
}

impl Row for Creation {
    const COLUMNS: Columns<Self> = &[
        ("TOPIC", |it| it.topic.clone()),
        ("PARTITIONS", |it| or_dash(it.partitions)),
        ("REPLICATION-FACTOR", |it| or_dash(it.replication_factor)),
        ("CREATED", |it| it.created.to_string()),
    ];
    const WIDE: Columns<Self> = &[("TOPIC-ID", |it| or_dash(it.topic_id.as_ref()))];
}

impl Create {
    pub(super) async fn run(self, client: &mut Client) -> Result<Outcome<Creation>, Failure> {
        let configs = self.configs.iter().map(|(key, value)| {
            CreatableTopicConfig::default()
                .with_name(str_bytes(key))
                .with_value(Some(str_bytes(value)))
        });
        let configs: Vec<_> = configs.collect();
        let topics = self.topics.iter().map(|topic| {
            // -1 selects the broker's default.
            CreatableTopic::default()
                .with_name(TopicName(str_bytes(topic)))
                .with_num_partitions(self.partitions.unwrap_or(-1))
                .with_replication_factor(self.replication_factor.unwrap_or(-1))
                .with_configs(configs.clone())
        });
        let request = CreateTopicsRequest::default()
            .with_topics(topics.collect())
            .with_timeout_ms(client.timeout_ms())
            .with_validate_only(self.dry_run);
        let response = client.call(None, |_| request).await?;
        let mut outcome = Outcome::new();
        for result in &response.topics {
            let topic = result.name.to_string();
            let already_exists = result.error_code == TOPIC_ALREADY_EXISTS && self.if_not_exists;
            let code = if already_exists { 0 } else { result.error_code };
            let context = || format!("topic {topic}");
            let checked = check_with_message(code, result.error_message.as_ref(), context);
            outcome.add(checked.map(|()| Creation {
                partitions: (result.num_partitions > 0).then_some(result.num_partitions),
                replication_factor:
                    (result.replication_factor > 0).then_some(result.replication_factor),
                topic_id: (!result.topic_id.is_nil()).then(|| result.topic_id.to_string()),
                created: !already_exists && !self.dry_run,
                topic,
            }));
        }
        Ok(outcome)
    }
}

/// Creates a compacted topic, unless it exists.
pub async fn create_compacted(
    client: &mut Client,
    topic: &str,
    partitions: Option<i32>,
) -> Result<(), Failure> {
    let create = Create {
        topics: vec![topic.to_owned()],
        partitions,
        replication_factor: None,
        configs: vec![("cleanup.policy".to_owned(), "compact".to_owned())],
        if_not_exists: true,
        dry_run: false,
    };
    create.run(client).await?.check_one(topic)
}
