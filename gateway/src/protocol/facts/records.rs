//! Accessors ([`Facts`]) for the APIs that find, write and read records: the error codes that
//! metrics count, the fields that fault injection matches, and how to reject a whole request.

use kafka_protocol::error::ResponseError;

use super::{Facts, Table};
use crate::protocol::wire::fetch::FetchPartitionReply;

impl Table {
    pub(super) const Produce: super::Produce = Facts {
        errors: codes!(responses.partition_responses.error_code),
        transactional_id: |it| it.transactional_id.as_ref(),
        group: |_| None,
        any_topic: |it, filter| {
            it.topic_data
                .iter()
                .any(|it| filter(&it.name, Some(it.topic_id)))
        },
        reject: Some(|request, body, _, error| {
            for requested in &request.topic_data {
                let topic = body.responses.push_mut(Default::default());
                (topic.name, topic.topic_id) = (requested.name.clone(), requested.topic_id);
                for data in &requested.partition_data {
                    let result = topic.partition_responses.push_mut(Default::default());
                    (result.index, result.error_code) = (data.index, error.code());
                    result.base_offset = -1;
                }
            }
        }),
    };

    pub(super) const Fetch: super::Fetch = Facts {
        errors: codes!(error_code, topics.partitions.error_code),
        transactional_id: |_| None,
        group: |_| None,
        any_topic: |it, filter| {
            it.topics
                .iter()
                .any(|it| filter(&it.topic, Some(it.topic_id)))
        },
        reject: Some(|request, body, _, error| {
            // An incremental fetch does not name all its partitions, so the client must start a new
            // session.
            if request.session_epoch > 0 {
                body.error_code = ResponseError::FetchSessionIdNotFound.code();
                return;
            }
            for requested in &request.topics {
                let topic = body.topics.push_mut(Default::default());
                (topic.name, topic.topic_id) = (requested.topic.0.clone(), requested.topic_id);
                for partition in &requested.partitions {
                    let result = FetchPartitionReply::failed(partition.partition, error);
                    topic.partitions.push(result);
                }
            }
        }),
    };

    pub(super) const ListOffsets: super::ListOffsets = Facts {
        errors: codes!(topics.partitions.error_code),
        transactional_id: |_| None,
        group: |_| None,
        any_topic: |it, filter| it.topics.iter().any(|it| filter(&it.name, None)),
        reject: None,
    };

    pub(super) const Metadata: super::Metadata = Facts {
        errors: codes!(error_code, topics.error_code, topics.partitions.error_code),
        transactional_id: |_| None,
        group: |_| None,
        any_topic: |it, filter| {
            let topics = it.topics.iter().flatten();
            topics
                .flat_map(|it| &it.name)
                .any(|name| filter(name, None))
        },
        reject: None,
    };
}
