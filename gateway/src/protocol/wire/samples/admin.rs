//! Random valid requests of the admin APIs, by API key, as test input for the request decoder.

use bytes::Bytes;
use kafka_protocol::messages as kp;

use super::{Rng, encode};

/// The body of a random valid request; `None` if `key` is not an admin API.
pub(super) fn body(key: i16, version: i16, rng: &mut Rng) -> Option<Bytes> {
    Some(match key {
        17 => encode(
            &kp::SaslHandshakeRequest::default().with_mechanism(rng.text()),
            version,
        ),
        21 => encode(&delete_records(rng), version),
        23 => encode(&offset_for_leader_epoch(version, rng), version),
        29 => encode(&describe_acls(rng), version),
        30 => encode(&create_acls(rng), version),
        31 => encode(&delete_acls(rng), version),
        32 => encode(&describe_configs(version, rng), version),
        33 => encode(&alter_configs(rng), version),
        35 => encode(&describe_log_dirs(rng), version),
        36 => encode(
            &kp::SaslAuthenticateRequest::default().with_auth_bytes(rng.bytes(64)),
            version,
        ),
        37 => encode(&create_partitions(rng), version),
        43 => encode(&elect_leaders(version, rng), version),
        44 => encode(&incremental_alter_configs(rng), version),
        45 => encode(&alter_reassignments(version, rng), version),
        46 => encode(&list_reassignments(rng), version),
        48 => encode(&describe_client_quotas(rng), version),
        49 => encode(&alter_client_quotas(rng), version),
        50 => encode(&describe_users(rng), version),
        51 => encode(&alter_users(rng), version),
        55 => encode(&describe_quorum(rng), version),
        57 => encode(&update_features(version, rng), version),
        60 => encode(&describe_cluster(version, rng), version),
        61 => encode(&describe_producers(rng), version),
        74 => encode(&list_config_resources(version, rng), version),
        75 => encode(&describe_topic_partitions(rng), version),
        _ => return None,
    })
}

fn maybe<T>(rng: &mut Rng, of: impl FnOnce(&mut Rng) -> T) -> Option<T> {
    if rng.chance() { None } else { Some(of(rng)) }
}

fn delete_records(rng: &mut Rng) -> kp::DeleteRecordsRequest {
    use kp::delete_records_request as dr;
    let topics = rng.list(4, |rng| {
        let partitions = rng.list(4, |rng| {
            dr::DeleteRecordsPartition::default()
                .with_partition_index(rng.i32())
                .with_offset(rng.i64())
        });
        dr::DeleteRecordsTopic::default()
            .with_name(rng.text().into())
            .with_partitions(partitions)
    });
    kp::DeleteRecordsRequest::default()
        .with_topics(topics)
        .with_timeout_ms(rng.i32())
}

fn offset_for_leader_epoch(version: i16, rng: &mut Rng) -> kp::OffsetForLeaderEpochRequest {
    use kp::offset_for_leader_epoch_request as oe;
    let topics = rng.list(4, |rng| {
        let partitions = rng.list(4, |rng| {
            oe::OffsetForLeaderPartition::default()
                .with_partition(rng.i32())
                .with_current_leader_epoch(rng.i32())
                .with_leader_epoch(rng.i32())
        });
        oe::OffsetForLeaderTopic::default()
            .with_topic(rng.text().into())
            .with_partitions(partitions)
    });
    let mut request = kp::OffsetForLeaderEpochRequest::default().with_topics(topics);
    if version >= 3 {
        request.replica_id = rng.i32().into();
    }
    request
}

fn describe_configs(version: i16, rng: &mut Rng) -> kp::DescribeConfigsRequest {
    let resources = rng.list(4, |rng| {
        let keys = maybe(rng, |rng| rng.list(4, Rng::text));
        kp::describe_configs_request::DescribeConfigsResource::default()
            .with_resource_type(rng.i8())
            .with_resource_name(rng.text())
            .with_configuration_keys(keys)
    });
    let mut request = kp::DescribeConfigsRequest::default()
        .with_resources(resources)
        .with_include_synonyms(rng.chance());
    if version >= 3 {
        request.include_documentation = rng.chance();
    }
    request
}

fn alter_configs(rng: &mut Rng) -> kp::AlterConfigsRequest {
    use kp::alter_configs_request as ac;
    let resources = rng.list(4, |rng| {
        let configs = rng.list(4, |rng| {
            ac::AlterableConfig::default()
                .with_name(rng.text())
                .with_value(rng.maybe_text())
        });
        ac::AlterConfigsResource::default()
            .with_resource_type(rng.i8())
            .with_resource_name(rng.text())
            .with_configs(configs)
    });
    kp::AlterConfigsRequest::default()
        .with_resources(resources)
        .with_validate_only(rng.chance())
}

fn incremental_alter_configs(rng: &mut Rng) -> kp::IncrementalAlterConfigsRequest {
    use kp::incremental_alter_configs_request as ia;
    let resources = rng.list(4, |rng| {
        let configs = rng.list(4, |rng| {
            ia::AlterableConfig::default()
                .with_name(rng.text())
                .with_config_operation(rng.i8())
                .with_value(rng.maybe_text())
        });
        ia::AlterConfigsResource::default()
            .with_resource_type(rng.i8())
            .with_resource_name(rng.text())
            .with_configs(configs)
    });
    kp::IncrementalAlterConfigsRequest::default()
        .with_resources(resources)
        .with_validate_only(rng.chance())
}

fn create_partitions(rng: &mut Rng) -> kp::CreatePartitionsRequest {
    use kp::create_partitions_request as cp;
    let topics = rng.list(4, |rng| {
        let assignments = maybe(rng, |rng| {
            rng.list(4, |rng| {
                cp::CreatePartitionsAssignment::default()
                    .with_broker_ids(rng.list(4, |rng| rng.i32().into()))
            })
        });
        cp::CreatePartitionsTopic::default()
            .with_name(rng.text().into())
            .with_count(rng.i32())
            .with_assignments(assignments)
    });
    kp::CreatePartitionsRequest::default()
        .with_topics(topics)
        .with_timeout_ms(rng.i32())
        .with_validate_only(rng.chance())
}

fn elect_leaders(version: i16, rng: &mut Rng) -> kp::ElectLeadersRequest {
    let topics = maybe(rng, |rng| {
        rng.list(4, |rng| {
            kp::elect_leaders_request::TopicPartitions::default()
                .with_topic(rng.text().into())
                .with_partitions(rng.list(4, Rng::i32))
        })
    });
    let mut request = kp::ElectLeadersRequest::default()
        .with_topic_partitions(topics)
        .with_timeout_ms(rng.i32());
    if version >= 1 {
        request.election_type = rng.i8();
    }
    request
}

fn alter_reassignments(version: i16, rng: &mut Rng) -> kp::AlterPartitionReassignmentsRequest {
    use kp::alter_partition_reassignments_request as ar;
    let topics = rng.list(4, |rng| {
        let partitions = rng.list(4, |rng| {
            let replicas = maybe(rng, |rng| rng.list(4, |rng| rng.i32().into()));
            ar::ReassignablePartition::default()
                .with_partition_index(rng.i32())
                .with_replicas(replicas)
        });
        ar::ReassignableTopic::default()
            .with_name(rng.text().into())
            .with_partitions(partitions)
    });
    let mut request = kp::AlterPartitionReassignmentsRequest::default()
        .with_timeout_ms(rng.i32())
        .with_topics(topics);
    if version >= 1 {
        request.allow_replication_factor_change = rng.chance();
    }
    request
}

fn list_reassignments(rng: &mut Rng) -> kp::ListPartitionReassignmentsRequest {
    use kp::list_partition_reassignments_request as lr;
    let topics = maybe(rng, |rng| {
        rng.list(4, |rng| {
            lr::ListPartitionReassignmentsTopics::default()
                .with_name(rng.text().into())
                .with_partition_indexes(rng.list(4, Rng::i32))
        })
    });
    kp::ListPartitionReassignmentsRequest::default()
        .with_timeout_ms(rng.i32())
        .with_topics(topics)
}

fn update_features(version: i16, rng: &mut Rng) -> kp::UpdateFeaturesRequest {
    let updates = rng.list(4, |rng| {
        let update = kp::update_features_request::FeatureUpdateKey::default()
            .with_feature(rng.text())
            .with_max_version_level(rng.i16());
        if version >= 1 {
            update.with_upgrade_type(rng.i8())
        } else {
            update.with_allow_downgrade(rng.chance())
        }
    });
    let mut request = kp::UpdateFeaturesRequest::default()
        .with_timeout_ms(rng.i32())
        .with_feature_updates(updates);
    if version >= 1 {
        request.validate_only = rng.chance();
    }
    request
}

fn describe_cluster(version: i16, rng: &mut Rng) -> kp::DescribeClusterRequest {
    let mut request = kp::DescribeClusterRequest::default()
        .with_include_cluster_authorized_operations(rng.chance());
    if version >= 1 {
        request.endpoint_type = rng.i8();
    }
    if version >= 2 {
        request.include_fenced_brokers = rng.chance();
    }
    request
}

fn describe_producers(rng: &mut Rng) -> kp::DescribeProducersRequest {
    let topics = rng.list(4, |rng| {
        kp::describe_producers_request::TopicRequest::default()
            .with_name(rng.text().into())
            .with_partition_indexes(rng.list(4, Rng::i32))
    });
    kp::DescribeProducersRequest::default().with_topics(topics)
}

fn describe_log_dirs(rng: &mut Rng) -> kp::DescribeLogDirsRequest {
    let topics = maybe(rng, |rng| {
        rng.list(4, |rng| {
            kp::describe_log_dirs_request::DescribableLogDirTopic::default()
                .with_topic(rng.text().into())
                .with_partitions(rng.list(4, Rng::i32))
        })
    });
    kp::DescribeLogDirsRequest::default().with_topics(topics)
}

fn list_config_resources(version: i16, rng: &mut Rng) -> kp::ListConfigResourcesRequest {
    let mut request = kp::ListConfigResourcesRequest::default();
    if version >= 1 {
        request.resource_types = rng.list(4, Rng::i8);
    }
    request
}

fn describe_topic_partitions(rng: &mut Rng) -> kp::DescribeTopicPartitionsRequest {
    use kp::describe_topic_partitions_request as dt;
    let topics = rng.list(4, |rng| {
        dt::TopicRequest::default().with_name(rng.text().into())
    });
    let cursor = maybe(rng, |rng| {
        dt::Cursor::default()
            .with_topic_name(rng.text().into())
            .with_partition_index(rng.i32())
    });
    kp::DescribeTopicPartitionsRequest::default()
        .with_topics(topics)
        .with_response_partition_limit(rng.i32())
        .with_cursor(cursor)
}

fn describe_acls(rng: &mut Rng) -> kp::DescribeAclsRequest {
    kp::DescribeAclsRequest::default()
        .with_resource_type_filter(rng.i8())
        .with_resource_name_filter(rng.maybe_text())
        .with_principal_filter(rng.maybe_text())
        .with_host_filter(rng.maybe_text())
        .with_permission_type(rng.i8())
}

fn create_acls(rng: &mut Rng) -> kp::CreateAclsRequest {
    kp::CreateAclsRequest::default().with_creations(rng.list(4, |rng| {
        kp::create_acls_request::AclCreation::default()
            .with_resource_name(rng.text())
            .with_principal(rng.text())
            .with_host(rng.text())
            .with_operation(rng.i8())
    }))
}

fn delete_acls(rng: &mut Rng) -> kp::DeleteAclsRequest {
    kp::DeleteAclsRequest::default().with_filters(rng.list(4, |rng| {
        kp::delete_acls_request::DeleteAclsFilter::default()
            .with_resource_name_filter(rng.maybe_text())
            .with_principal_filter(rng.maybe_text())
            .with_host_filter(rng.maybe_text())
            .with_operation(rng.i8())
    }))
}

fn describe_client_quotas(rng: &mut Rng) -> kp::DescribeClientQuotasRequest {
    let components = rng.list(4, |rng| {
        kp::describe_client_quotas_request::ComponentData::default()
            .with_entity_type(rng.text())
            .with_match_type(rng.i8())
            .with_match(rng.maybe_text())
    });
    kp::DescribeClientQuotasRequest::default()
        .with_components(components)
        .with_strict(rng.chance())
}

fn alter_client_quotas(rng: &mut Rng) -> kp::AlterClientQuotasRequest {
    use kp::alter_client_quotas_request as aq;
    let entries = rng.list(4, |rng| {
        let entity = rng.list(3, |rng| {
            aq::EntityData::default()
                .with_entity_type(rng.text())
                .with_entity_name(rng.maybe_text())
        });
        let ops = rng.list(3, |rng| {
            aq::OpData::default()
                .with_key(rng.text())
                .with_value(rng.i8().into())
                .with_remove(rng.chance())
        });
        aq::EntryData::default().with_entity(entity).with_ops(ops)
    });
    kp::AlterClientQuotasRequest::default()
        .with_entries(entries)
        .with_validate_only(rng.chance())
}

fn describe_users(rng: &mut Rng) -> kp::DescribeUserScramCredentialsRequest {
    use kp::describe_user_scram_credentials_request::UserName;
    let users = maybe(rng, |rng| {
        rng.list(4, |rng| UserName::default().with_name(rng.text()))
    });
    kp::DescribeUserScramCredentialsRequest::default().with_users(users)
}

fn alter_users(rng: &mut Rng) -> kp::AlterUserScramCredentialsRequest {
    use kp::alter_user_scram_credentials_request as au;
    let deletions = rng.list(4, |rng| {
        au::ScramCredentialDeletion::default()
            .with_name(rng.text())
            .with_mechanism(rng.i8())
    });
    let upsertions = rng.list(4, |rng| {
        au::ScramCredentialUpsertion::default()
            .with_name(rng.text())
            .with_iterations(rng.i32())
            .with_salt(rng.bytes(32))
            .with_salted_password(rng.bytes(64))
    });
    kp::AlterUserScramCredentialsRequest::default()
        .with_deletions(deletions)
        .with_upsertions(upsertions)
}

fn describe_quorum(rng: &mut Rng) -> kp::DescribeQuorumRequest {
    use kp::describe_quorum_request::{PartitionData, TopicData};
    kp::DescribeQuorumRequest::default().with_topics(rng.list(4, |rng| {
        let partitions = rng.list(4, |rng| {
            PartitionData::default().with_partition_index(rng.i32())
        });
        TopicData::default()
            .with_topic_name(rng.text().into())
            .with_partitions(partitions)
    }))
}
