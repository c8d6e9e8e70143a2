//! `fencepost topic delete`: sends one DeleteTopics request, and reports the result for each topic.

use clap::Args;
use gateway_client::Client;
use gateway_client::topics::str_bytes;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::{DeleteTopicsRequest, TopicName};
use serde::Serialize;

use super::Outcome;
use crate::output::{Columns, Failure, Row, check_with_message};

const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;

/// Arguments of `fencepost topic delete`.
#[derive(Debug, Clone, Args)]
pub(super) struct Delete {
    /// Topic names
    #[arg(required = true)]
    topics: Vec<String>,
    /// Do not fail if a topic does not exist
    #[arg(long)]
    if_exists: bool,
}

/// The result of deleting a topic.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct DeletedTopic {
    topic: String,
    deleted: bool,
}

impl Row for DeletedTopic {
    const COLUMNS: Columns<Self> = &[
        ("TOPIC", |it| it.topic.clone()),
        ("DELETED", |it| it.deleted.to_string()),
    ];
}

impl Delete {
    pub(super) async fn run(self, client: &mut Client) -> Result<Outcome<DeletedTopic>, Failure> {
        let names = || self.topics.iter().map(|topic| TopicName(str_bytes(topic)));
        let request = DeleteTopicsRequest::default().with_timeout_ms(client.timeout_ms());
        let build = |version| {
            // Version 6 replaced the list of names with entries that hold a name or a topic ID.
            if version >= 6 {
                let topics = names().map(|n| DeleteTopicState::default().with_name(Some(n)));
                request.with_topics(topics.collect())
            } else {
                request.with_topic_names(names().collect())
            }
        };
        let response = client.call(None, build).await?;
        let mut outcome = Outcome::new();
        for result in &response.responses {
            let topic = result.name.as_ref().map(|name| name.to_string());
            let topic = topic.unwrap_or_default();
            let is_missing = result.error_code == UNKNOWN_TOPIC_OR_PARTITION && self.if_exists;
            let code = if is_missing { 0 } else { result.error_code };
            let context = || format!("topic {topic}");
            let checked = check_with_message(code, result.error_message.as_ref(), context);
            outcome.add(checked.map(|()| DeletedTopic {
                topic,
                deleted: !is_missing,
            }));
        }
        Ok(outcome)
    }
}

pub async fn delete_if_exists(client: &mut Client, topic: &str) -> Result<(), Failure> {
    let delete = Delete {
        topics: vec![topic.to_owned()],
        if_exists: true,
    };
    delete.run(client).await?.check_one(topic)
}
