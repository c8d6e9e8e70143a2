//! Where the error metric finds the error codes in responses of the admin, inspection and
//! connection setup APIs. The other accessors in [`Facts`] are empty: fault injection matches none
//! of these requests' fields, and authorization builds its own rejections for most.

use super::{Facts, Table};

/// Row: the API, and the paths to its error codes.
macro_rules! errors_only {
    ($($name:ident: $($($field:ident).+),*;)*) => {
        impl Table {
            $(pub(super) const $name: super::$name = Facts {
                errors: codes!($($($field).+),*),
                transactional_id: |_| None,
                group: |_| None,
                any_topic: |_, _| false,
                reject: None,
            };)*
        }
    };
}

impl Table {
    pub(super) const AlterReplicaLogDirs: super::AlterReplicaLogDirs = Facts {
        errors: codes!(results.partitions.error_code),
        transactional_id: |_| None,
        group: |_| None,
        any_topic: |_, _| false,
        reject: Some(|request, body, _, error| {
            for topic in request.dirs.iter().flat_map(|it| &it.topics) {
                let result = body.results.push_mut(Default::default());
                result.topic_name = topic.name.clone();
                for index in &topic.partitions {
                    let partition = result.partitions.push_mut(Default::default());
                    partition.partition_index = *index;
                    partition.error_code = error.code();
                }
            }
        }),
    };
}

errors_only! {
    AlterClientQuotas: entries.error_code;
    AlterConfigs: responses.error_code;
    AlterPartitionReassignments: error_code, responses.partitions.error_code;
    AlterUserScramCredentials: results.error_code;
    ApiVersions: error_code;
    ConsumerGroupDescribe: groups.error_code;
    CreateAcls: results.error_code;
    CreatePartitions: results.error_code;
    CreateTopics: topics.error_code;
    DeleteAcls: filter_results.error_code;
    DeleteGroups: results.error_code;
    DeleteRecords: topics.partitions.error_code;
    DeleteTopics: responses.error_code;
    DescribeAcls: error_code;
    DescribeClientQuotas: error_code;
    DescribeCluster: error_code;
    DescribeConfigs: results.error_code;
    DescribeGroups: groups.error_code;
    DescribeLogDirs: error_code, results.error_code;
    DescribeProducers: topics.partitions.error_code;
    DescribeQuorum: error_code, topics.partitions.error_code;
    DescribeShareGroupOffsets: groups.error_code, groups.topics.partitions.error_code;
    DescribeTopicPartitions: topics.error_code, topics.partitions.error_code;
    DescribeTransactions: transaction_states.error_code;
    DescribeUserScramCredentials: error_code, results.error_code;
    ElectLeaders: error_code, replica_election_results.partition_result.error_code;
    IncrementalAlterConfigs: responses.error_code;
    ListConfigResources: error_code;
    ListGroups: error_code;
    ListPartitionReassignments: error_code;
    ListTransactions: error_code;
    OffsetDelete: error_code, topics.partitions.error_code;
    OffsetForLeaderEpoch: topics.partitions.error_code;
    SaslAuthenticate: error_code;
    SaslHandshake: error_code;
    ShareGroupDescribe: groups.error_code;
    StreamsGroupDescribe: groups.error_code;
    UpdateFeatures: error_code, results.error_code;
    WriteTxnMarkers: markers.topics.partitions.error_code;
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages as kp;

    use crate::protocol::api::AnyResponse;

    #[test]
    fn top_level_authorization_errors_are_visited() {
        let quotas = kp::DescribeClientQuotasResponse::default().with_error_code(31);
        let quorum = kp::DescribeQuorumResponse::default().with_error_code(31);
        let users = kp::DescribeUserScramCredentialsResponse::default().with_error_code(31);
        let mut codes = Vec::new();
        for response in [
            AnyResponse::DescribeClientQuotas(Box::new(quotas)),
            AnyResponse::DescribeQuorum(Box::new(quorum)),
            AnyResponse::DescribeUserScramCredentials(Box::new(users)),
        ] {
            response.for_each_error_code(&mut |code| codes.push(code));
        }
        assert_eq!(codes, [31; 3]);
    }
}
