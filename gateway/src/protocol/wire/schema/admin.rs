//! Wire layouts of the admin and SASL requests, against which frames are validated before decoding.
//! `since`, `until` and `nullable_from` take API versions.

use super::{
    BOOLEAN, BYTES, ELEMENT_LIMIT, Field, INT8, INT16, INT32, INT64, Kind, Message, STRING, Struct,
    always, since, until,
};

/// The schema of API `key`, if this file defines it.
pub(super) fn message(key: i16) -> Option<&'static Message> {
    Some(match key {
        17 => &SASL_HANDSHAKE,
        21 => &DELETE_RECORDS,
        23 => &OFFSET_FOR_LEADER_EPOCH,
        29 => &DESCRIBE_ACLS,
        30 => &CREATE_ACLS,
        31 => &DELETE_ACLS,
        32 => &DESCRIBE_CONFIGS,
        33 => &ALTER_CONFIGS,
        35 => &DESCRIBE_LOG_DIRS,
        36 => &SASL_AUTHENTICATE,
        37 => &CREATE_PARTITIONS,
        43 => &ELECT_LEADERS,
        44 => &INCREMENTAL_ALTER_CONFIGS,
        45 => &ALTER_PARTITION_REASSIGNMENTS,
        46 => &LIST_PARTITION_REASSIGNMENTS,
        48 => &DESCRIBE_CLIENT_QUOTAS,
        49 => &ALTER_CLIENT_QUOTAS,
        50 => &DESCRIBE_USER_SCRAM_CREDENTIALS,
        51 => &ALTER_USER_SCRAM_CREDENTIALS,
        55 => &DESCRIBE_QUORUM,
        57 => &UPDATE_FEATURES,
        60 => &DESCRIBE_CLUSTER,
        61 => &DESCRIBE_PRODUCERS,
        74 => &LIST_CONFIG_RESOURCES,
        75 => &DESCRIBE_TOPIC_PARTITIONS,
        _ => return None,
    })
}

/// `flexible_from` is the first flexible version (KIP-482), or `i16::MAX` if there is none.
const fn request(flexible_from: i16, fields: &'static [Field]) -> Message {
    Message {
        flexible_from,
        // The most array elements in one request, summed over all its arrays.
        element_limit: ELEMENT_LIMIT,
        body: untagged(fields),
    }
}

const fn untagged(fields: &'static [Field]) -> Struct {
    Struct { fields, tags: &[] }
}

static DELETE_RECORDS: Message = request(
    2,
    &[
        always(Kind::Array(&Kind::Struct(&DELETE_RECORDS_TOPIC))),
        always(INT32), // timeout_ms
    ],
);
pub(super) const DELETE_RECORDS_TOPIC: Struct = untagged(&[
    always(STRING), // name
    always(Kind::Array(&Kind::Struct(&DELETE_RECORDS_PARTITION))),
]);
pub(super) const DELETE_RECORDS_PARTITION: Struct = untagged(&[
    always(INT32), // partition_index
    always(INT64), // offset
]);

static DESCRIBE_ACLS: Message = request(2, ACL_FILTER.fields);
static DELETE_ACLS: Message = request(2, &[always(Kind::Array(&Kind::Struct(&ACL_FILTER)))]);
const ACL_FILTER: Struct = untagged(&[
    always(INT8),                    // resource_type_filter
    always(STRING).nullable_from(0), // resource_name_filter
    always(INT8),                    // pattern_type_filter
    always(STRING).nullable_from(0), // principal_filter
    always(STRING).nullable_from(0), // host_filter
    always(INT8),                    // operation
    always(INT8),                    // permission_type
]);

static CREATE_ACLS: Message = request(2, &[always(Kind::Array(&Kind::Struct(&ACL_CREATION)))]);
const ACL_CREATION: Struct = untagged(&[
    always(INT8),   // resource_type
    always(STRING), // resource_name
    always(INT8),   // resource_pattern_type
    always(STRING), // principal
    always(STRING), // host
    always(INT8),   // operation
    always(INT8),   // permission_type
]);

static DESCRIBE_CLIENT_QUOTAS: Message = request(
    1,
    &[
        always(Kind::Array(&Kind::Struct(&QUOTA_COMPONENT))),
        always(BOOLEAN), // strict
    ],
);
const QUOTA_COMPONENT: Struct = untagged(&[
    always(STRING),                  // entity_type
    always(INT8),                    // match_type
    always(STRING).nullable_from(0), // match
]);

static ALTER_CLIENT_QUOTAS: Message = request(
    1,
    &[
        always(Kind::Array(&Kind::Struct(&QUOTA_ENTRY))),
        always(BOOLEAN), // validate_only
    ],
);
const QUOTA_ENTRY: Struct = untagged(&[
    always(Kind::Array(&Kind::Struct(&QUOTA_ENTITY))),
    always(Kind::Array(&Kind::Struct(&QUOTA_OPERATION))),
]);
const QUOTA_ENTITY: Struct = untagged(&[
    always(STRING),                  // entity_type
    always(STRING).nullable_from(0), // entity_name
]);
const QUOTA_OPERATION: Struct = untagged(&[
    always(STRING),  // key
    always(INT64),   // value, a float of the same size
    always(BOOLEAN), // remove
]);

static DESCRIBE_USER_SCRAM_CREDENTIALS: Message = request(
    0,
    &[always(Kind::Array(&Kind::Struct(&USER_NAME))).nullable_from(0)],
);
const USER_NAME: Struct = untagged(&[always(STRING)]);

static ALTER_USER_SCRAM_CREDENTIALS: Message = request(
    0,
    &[
        always(Kind::Array(&Kind::Struct(&SCRAM_DELETION))),
        always(Kind::Array(&Kind::Struct(&SCRAM_UPSERTION))),
    ],
);
const SCRAM_DELETION: Struct = untagged(&[
    always(STRING), // name
    always(INT8),   // mechanism
]);
const SCRAM_UPSERTION: Struct = untagged(&[
    always(STRING), // name
    always(INT8),   // mechanism
    always(INT32),  // iterations
    always(BYTES),  // salt
    always(BYTES),  // salted_password
]);

static SASL_HANDSHAKE: Message = request(i16::MAX, &[always(STRING)]);
static SASL_AUTHENTICATE: Message = request(2, &[always(BYTES)]);

static DESCRIBE_QUORUM: Message = request(0, &[always(Kind::Array(&Kind::Struct(&QUORUM_TOPIC)))]);
const QUORUM_TOPIC: Struct = untagged(&[
    always(STRING), // topic_name
    always(Kind::Array(&Kind::Struct(&QUORUM_PARTITION))),
]);
const QUORUM_PARTITION: Struct = untagged(&[always(INT32)]);

static OFFSET_FOR_LEADER_EPOCH: Message = request(
    4,
    &[
        since(3, INT32), // replica_id
        always(Kind::Array(&Kind::Struct(&EPOCH_TOPIC))),
    ],
);
pub(super) const EPOCH_TOPIC: Struct = untagged(&[
    always(STRING), // topic
    always(Kind::Array(&Kind::Struct(&EPOCH_PARTITION))),
]);
pub(super) const EPOCH_PARTITION: Struct = untagged(&[
    always(INT32), // partition
    always(INT32), // current_leader_epoch
    always(INT32), // leader_epoch
]);

static DESCRIBE_CONFIGS: Message = request(
    4,
    &[
        always(Kind::Array(&Kind::Struct(&DESCRIBE_CONFIGS_RESOURCE))),
        always(BOOLEAN),   // include_synonyms
        since(3, BOOLEAN), // include_documentation
    ],
);
pub(super) const DESCRIBE_CONFIGS_RESOURCE: Struct = untagged(&[
    always(INT8),                                  // resource_type
    always(STRING),                                // resource_name
    always(Kind::Array(&STRING)).nullable_from(0), // configuration_keys
]);

static ALTER_CONFIGS: Message = request(
    2,
    &[
        always(Kind::Array(&Kind::Struct(&ALTER_CONFIGS_RESOURCE))),
        always(BOOLEAN), // validate_only
    ],
);
pub(super) const ALTER_CONFIGS_RESOURCE: Struct = untagged(&[
    always(INT8),   // resource_type
    always(STRING), // resource_name
    always(Kind::Array(&Kind::Struct(&ALTERABLE_CONFIG))),
]);
pub(super) const ALTERABLE_CONFIG: Struct = untagged(&[
    always(STRING),                  // name
    always(STRING).nullable_from(0), // value
]);

static INCREMENTAL_ALTER_CONFIGS: Message = request(
    1,
    &[
        always(Kind::Array(&Kind::Struct(&INCREMENTAL_RESOURCE))),
        always(BOOLEAN), // validate_only
    ],
);
pub(super) const INCREMENTAL_RESOURCE: Struct = untagged(&[
    always(INT8),   // resource_type
    always(STRING), // resource_name
    always(Kind::Array(&Kind::Struct(&INCREMENTAL_CONFIG))),
]);
pub(super) const INCREMENTAL_CONFIG: Struct = untagged(&[
    always(STRING),                  // name
    always(INT8),                    // config_operation
    always(STRING).nullable_from(0), // value
]);

/// A topic with partition numbers, shared by DescribeLogDirs, ElectLeaders,
/// ListPartitionReassignments and DescribeProducers.
pub(super) const TOPIC_PARTITIONS: Struct = untagged(&[
    always(STRING), // name
    always(Kind::Array(&INT32)),
]);

static DESCRIBE_LOG_DIRS: Message = request(
    2,
    &[always(Kind::Array(&Kind::Struct(&TOPIC_PARTITIONS))).nullable_from(0)],
);

static CREATE_PARTITIONS: Message = request(
    2,
    &[
        always(Kind::Array(&Kind::Struct(&CREATE_PARTITIONS_TOPIC))),
        always(INT32),   // timeout_ms
        always(BOOLEAN), // validate_only
    ],
);
pub(super) const CREATE_PARTITIONS_TOPIC: Struct = untagged(&[
    always(STRING), // name
    always(INT32),  // count
    always(Kind::Array(&Kind::Struct(&CREATE_PARTITIONS_ASSIGNMENT))).nullable_from(0),
]);
pub(super) const CREATE_PARTITIONS_ASSIGNMENT: Struct = untagged(&[
    always(Kind::Array(&INT32)), // broker_ids
]);

static ELECT_LEADERS: Message = request(
    2,
    &[
        since(1, INT8), // election_type
        always(Kind::Array(&Kind::Struct(&TOPIC_PARTITIONS))).nullable_from(0),
        always(INT32), // timeout_ms
    ],
);

static ALTER_PARTITION_REASSIGNMENTS: Message = request(
    0,
    &[
        always(INT32),     // timeout_ms
        since(1, BOOLEAN), // allow_replication_factor_change
        always(Kind::Array(&Kind::Struct(&REASSIGNABLE_TOPIC))),
    ],
);
pub(super) const REASSIGNABLE_TOPIC: Struct = untagged(&[
    always(STRING), // name
    always(Kind::Array(&Kind::Struct(&REASSIGNABLE_PARTITION))),
]);
pub(super) const REASSIGNABLE_PARTITION: Struct = untagged(&[
    always(INT32),                                // partition_index
    always(Kind::Array(&INT32)).nullable_from(0), // replicas
]);

static LIST_PARTITION_REASSIGNMENTS: Message = request(
    0,
    &[
        always(INT32), // timeout_ms
        always(Kind::Array(&Kind::Struct(&TOPIC_PARTITIONS))).nullable_from(0),
    ],
);

static UPDATE_FEATURES: Message = request(
    0,
    &[
        always(INT32), // timeout_ms
        always(Kind::Array(&Kind::Struct(&FEATURE_UPDATE))),
        since(1, BOOLEAN), // validate_only
    ],
);
pub(super) const FEATURE_UPDATE: Struct = untagged(&[
    always(STRING),    // feature
    always(INT16),     // max_version_level
    until(0, BOOLEAN), // allow_downgrade
    since(1, INT8),    // upgrade_type
]);

static DESCRIBE_CLUSTER: Message = request(
    0,
    &[
        always(BOOLEAN),   // include_cluster_authorized_operations
        since(1, INT8),    // endpoint_type
        since(2, BOOLEAN), // include_fenced_brokers
    ],
);

static DESCRIBE_PRODUCERS: Message =
    request(0, &[always(Kind::Array(&Kind::Struct(&TOPIC_PARTITIONS)))]);

static LIST_CONFIG_RESOURCES: Message = request(
    0,
    &[since(1, Kind::Array(&INT8))], // resource_types
);

static DESCRIBE_TOPIC_PARTITIONS: Message = request(
    0,
    &[
        always(Kind::Array(&Kind::Struct(&TOPIC_REQUEST))),
        always(INT32), // response_partition_limit
        always(Kind::MaybeStruct(&CURSOR)),
    ],
);
pub(super) const TOPIC_REQUEST: Struct = untagged(&[always(STRING)]);
const CURSOR: Struct = untagged(&[
    always(STRING), // topic_name
    always(INT32),  // partition_index
]);

/// For every array: its API key, its element's schema, and the element's size in memory.
#[cfg(test)]
#[allow(clippy::too_many_lines, reason = "a table")]
pub(super) fn elements() -> Vec<(i16, Kind, usize)> {
    use kafka_protocol::messages as kp;
    use kp::{
        alter_configs_request as ac, alter_partition_reassignments_request as ar,
        alter_user_scram_credentials_request as au, create_partitions_request as cp,
        delete_records_request as dr, describe_configs_request as dc,
        describe_topic_partitions_request as dt, incremental_alter_configs_request as ia,
    };
    let topic = Kind::Struct(&TOPIC_PARTITIONS);
    let of = Kind::Struct;
    vec![
        (
            23,
            of(&EPOCH_TOPIC),
            size_of::<kp::offset_for_leader_epoch_request::OffsetForLeaderTopic>(),
        ),
        (
            23,
            of(&EPOCH_PARTITION),
            size_of::<kp::offset_for_leader_epoch_request::OffsetForLeaderPartition>(),
        ),
        (
            21,
            of(&DELETE_RECORDS_TOPIC),
            size_of::<dr::DeleteRecordsTopic>(),
        ),
        (
            21,
            of(&DELETE_RECORDS_PARTITION),
            size_of::<dr::DeleteRecordsPartition>(),
        ),
        (
            32,
            of(&DESCRIBE_CONFIGS_RESOURCE),
            size_of::<dc::DescribeConfigsResource>(),
        ),
        (
            33,
            of(&ALTER_CONFIGS_RESOURCE),
            size_of::<ac::AlterConfigsResource>(),
        ),
        (33, of(&ALTERABLE_CONFIG), size_of::<ac::AlterableConfig>()),
        (
            35,
            topic,
            size_of::<kp::describe_log_dirs_request::DescribableLogDirTopic>(),
        ),
        (
            37,
            of(&CREATE_PARTITIONS_TOPIC),
            size_of::<cp::CreatePartitionsTopic>(),
        ),
        (
            37,
            of(&CREATE_PARTITIONS_ASSIGNMENT),
            size_of::<cp::CreatePartitionsAssignment>(),
        ),
        (
            43,
            topic,
            size_of::<kp::elect_leaders_request::TopicPartitions>(),
        ),
        (
            44,
            of(&INCREMENTAL_RESOURCE),
            size_of::<ia::AlterConfigsResource>(),
        ),
        (
            44,
            of(&INCREMENTAL_CONFIG),
            size_of::<ia::AlterableConfig>(),
        ),
        (
            45,
            of(&REASSIGNABLE_TOPIC),
            size_of::<ar::ReassignableTopic>(),
        ),
        (
            45,
            of(&REASSIGNABLE_PARTITION),
            size_of::<ar::ReassignablePartition>(),
        ),
        (
            46,
            topic,
            size_of::<kp::list_partition_reassignments_request::ListPartitionReassignmentsTopics>(),
        ),
        (
            57,
            of(&FEATURE_UPDATE),
            size_of::<kp::update_features_request::FeatureUpdateKey>(),
        ),
        (
            61,
            topic,
            size_of::<kp::describe_producers_request::TopicRequest>(),
        ),
        (
            30,
            of(&ACL_CREATION),
            size_of::<kp::create_acls_request::AclCreation>(),
        ),
        (
            31,
            of(&ACL_FILTER),
            size_of::<kp::delete_acls_request::DeleteAclsFilter>(),
        ),
        (
            48,
            of(&QUOTA_COMPONENT),
            size_of::<kp::describe_client_quotas_request::ComponentData>(),
        ),
        (
            49,
            of(&QUOTA_ENTRY),
            size_of::<kp::alter_client_quotas_request::EntryData>(),
        ),
        (
            49,
            of(&QUOTA_ENTITY),
            size_of::<kp::alter_client_quotas_request::EntityData>(),
        ),
        (
            49,
            of(&QUOTA_OPERATION),
            size_of::<kp::alter_client_quotas_request::OpData>(),
        ),
        (
            50,
            of(&USER_NAME),
            size_of::<kp::describe_user_scram_credentials_request::UserName>(),
        ),
        (
            55,
            of(&QUORUM_TOPIC),
            size_of::<kp::describe_quorum_request::TopicData>(),
        ),
        (
            55,
            of(&QUORUM_PARTITION),
            size_of::<kp::describe_quorum_request::PartitionData>(),
        ),
        (
            51,
            of(&SCRAM_DELETION),
            size_of::<au::ScramCredentialDeletion>(),
        ),
        (
            51,
            of(&SCRAM_UPSERTION),
            size_of::<au::ScramCredentialUpsertion>(),
        ),
        (75, of(&TOPIC_REQUEST), size_of::<dt::TopicRequest>()),
    ]
}
