//! Accessors ([`Facts`]) for the APIs that transactional producers send: the error codes that
//! metrics count, the fields that fault injection matches, and how to reject a whole request.

use super::{Facts, Table};
use crate::protocol::api::ADD_PARTITIONS_BATCHED_FROM;

// `codes!` lists the paths to a response's error codes. `filter` takes a topic's name and ID.
// `reject` takes the request, an empty response to fill, the API version and the error.
impl Table {
    pub(super) const InitProducerId: super::InitProducerId = Facts {
        errors: codes!(error_code),
        transactional_id: |it| it.transactional_id.as_ref(),
        group: |_| None,
        any_topic: |_, _| false,
        reject: Some(|_, body, _, error| {
            (body.error_code, body.producer_epoch) = (error.code(), -1);
        }),
    };

    pub(super) const AddPartitionsToTxn: super::AddPartitionsToTxn = Facts {
        errors: codes!(
            error_code,
            results_by_transaction
                .topic_results
                .results_by_partition
                .partition_error_code,
            results_by_topic_v3_and_below
                .results_by_partition
                .partition_error_code
        ),
        transactional_id: |it| Some(&it.v3_and_below_transactional_id),
        group: |_| None,
        any_topic: |it, filter| {
            it.v3_and_below_topics
                .iter()
                .any(|it| filter(&it.name, None))
        },
        reject: Some(|request, body, version, error| {
            if version >= ADD_PARTITIONS_BATCHED_FROM {
                body.error_code = error.code();
                return;
            }
            let topics = &mut body.results_by_topic_v3_and_below;
            for requested in &request.v3_and_below_topics {
                let topic = topics.push_mut(Default::default());
                topic.name = requested.name.clone();
                for index in &requested.partitions {
                    let result = topic.results_by_partition.push_mut(Default::default());
                    (result.partition_index, result.partition_error_code) = (*index, error.code());
                }
            }
        }),
    };

    pub(super) const AddOffsetsToTxn: super::AddOffsetsToTxn = Facts {
        errors: codes!(error_code),
        transactional_id: |it| Some(&it.transactional_id),
        group: |it| Some(&it.group_id),
        any_topic: |_, _| false,
        reject: Some(|_, body, _, error| body.error_code = error.code()),
    };

    pub(super) const TxnOffsetCommit: super::TxnOffsetCommit = Facts {
        errors: codes!(topics.partitions.error_code),
        transactional_id: |it| Some(&it.transactional_id),
        group: |it| Some(&it.group_id),
        any_topic: |it, filter| it.topics.iter().any(|it| filter(&it.name, None)),
        reject: reject_commit!(),
    };

    pub(super) const EndTxn: super::EndTxn = Facts {
        errors: codes!(error_code),
        transactional_id: |it| Some(&it.transactional_id),
        group: |_| None,
        any_topic: |_, _| false,
        reject: Some(|_, body, _, error| body.error_code = error.code()),
    };
}
