//! Requests that admin tools send to a broker that has no authorizer, quotas or users.

use blackbox::raw::{group, ops};
use kafka_protocol::messages as kp;

use crate::kit::{Target, skipped_on_kafka, text};
use crate::tools::tool;

#[tokio::test]
async fn acl_requests_get_security_disabled() {
    let target = Target::shared();
    let mut client = target.connect().await;
    let describe = kp::DescribeAclsRequest::default()
        .with_resource_type_filter(1)
        .with_operation(1)
        .with_permission_type(1);
    let creation = kp::create_acls_request::AclCreation::default()
        .with_resource_type(2)
        .with_resource_name(text("t"))
        .with_principal(text("User:a"))
        .with_operation(3)
        .with_permission_type(3);
    let create = kp::CreateAclsRequest::default().with_creations(vec![creation]);
    let filter = kp::delete_acls_request::DeleteAclsFilter::default()
        .with_resource_type_filter(1)
        .with_operation(1)
        .with_permission_type(1);
    let delete = kp::DeleteAclsRequest::default().with_filters(vec![filter]);
    for version in 1..=3 {
        let codes = [
            client.call(&describe, version).await.unwrap().error_code,
            client.call(&create, version).await.unwrap().results[0].error_code,
            client.call(&delete, version).await.unwrap().filter_results[0].error_code,
        ];
        assert_eq!(codes, [54; 3], "v{version}");
    }
}

#[tokio::test]
async fn quotas_and_scram_users_are_empty() {
    let target = Target::shared();
    let mut client = target.connect().await;
    let quotas = client
        .call(&kp::DescribeClientQuotasRequest::default(), 1)
        .await
        .unwrap();
    assert_eq!((quotas.error_code, quotas.entries), (0, Some(Vec::new())));
    let user =
        kp::describe_user_scram_credentials_request::UserName::default().with_name(text("a"));
    let request = kp::DescribeUserScramCredentialsRequest::default().with_users(Some(vec![user]));
    assert_eq!(
        client.call(&request, 0).await.unwrap().results[0].error_code,
        91
    );
}

#[tokio::test]
async fn describing_a_missing_group_or_one_of_another_type_names_it() {
    let target = Target::exclusive();
    let mut client = target.with_topic("group-types", 1).await;
    let names = ["t-absent", "t-simple"];
    for name in names {
        group::await_coordinator(&mut client, name).await.unwrap();
    }
    group::commit(&mut client, names[1], ("", -1), "group-types", &[(0, 0)])
        .await
        .unwrap();
    macro_rules! messages {
        ($name:ident, $field:ident, $version:literal) => {{
            let request = request!($name: $field = names.map(|it| kp::GroupId(text(it))).into());
            let mut groups = client.call(&request, $version).await.unwrap().groups;
            groups.sort_by_key(|it| it.group_id.clone());
            [0, 1].map(|n: usize| groups[n].error_message.as_deref().unwrap_or("").to_owned())
        }};
    }
    let absent = "Group t-absent not found.";
    assert_eq!(messages!(DescribeGroupsRequest, groups, 6), [absent, ""]);
    assert_eq!(
        messages!(ConsumerGroupDescribeRequest, group_ids, 1),
        [absent, "Group t-simple is not a consumer group."]
    );
    assert_eq!(
        messages!(ShareGroupDescribeRequest, group_ids, 1),
        [absent, "Group t-simple is not a share group."]
    );
}

#[tokio::test]
async fn create_topics_returns_an_internal_config_only_if_it_is_set() {
    let target = Target::shared();
    let mut client = target.connect().await;
    let internal = "internal.segment.bytes";
    for (key, expected) in [(internal, Some((Some("1000"), 1))), ("retention.ms", None)] {
        let request = request!(CreateTopicsRequest: timeout_ms = 30_000,
            topics[name = ops::topic_name(key), num_partitions = 1, replication_factor = 1,
                configs[name = text(key), value = Some(text("1000"))]]);
        let response = client.call(&request, 7).await.unwrap();
        assert_eq!(response.topics[0].error_code, 0);
        let mut configs = response.topics[0].configs.iter().flatten();
        let found = configs.find(|it| it.name.as_str() == internal);
        assert_eq!(
            found.map(|it| (it.value.as_deref(), it.config_source)),
            expected
        );
    }
}

#[tokio::test]
async fn a_reassignment_can_forbid_another_replication_factor() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&[("virtual.replicas", "3")]);
    let mut client = target.with_topic("t", 1).await;
    let metadata = ops::metadata(&mut client, "t").await.unwrap();
    let replicas = &metadata.topics[0].partitions[0].replica_nodes;
    for (count, is_allowed, code) in [(2, false, 38), (2, true, 0), (3, false, 0), (0, false, 39)] {
        let request = request!(AlterPartitionReassignmentsRequest:
            allow_replication_factor_change = is_allowed,
            topics[name = ops::topic_name("t"),
                partitions[replicas = Some(replicas[..count].to_vec())]]);
        let response = client.call(&request, 1).await.unwrap();
        let result = &response.responses[0].partitions[0];
        assert_eq!(result.error_code, code, "{count}, {is_allowed}");
    }
}

#[tokio::test]
#[ignore = "stage kafka: needs a JVM"]
async fn kafkas_tools_describe_every_kind_of_entity() {
    let target = Target::shared();
    let mut client = target.connect().await;
    let metadata = ops::metadata(&mut client, "none").await.unwrap();
    let id = metadata.controller_id.0;
    let logger = format!("broker-loggers --entity-name {id}");
    for entity in [
        "clients",
        "users",
        "groups",
        "groups --entity-name g",
        &logger,
    ] {
        let arguments = format!("--describe --entity-type {entity}");
        let printed = tool(&target, "org.apache.kafka.tools.ConfigCommand", &arguments).await;
        assert!(!printed.contains("Exception"), "{entity}: {printed}");
    }
    let quorum = "org.apache.kafka.tools.MetadataQuorumCommand";
    let status = tool(&target, quorum, "describe --status").await;
    let voters = status
        .lines()
        .find(|line| line.starts_with("CurrentVoters:"))
        .unwrap();
    assert!(voters.contains(&format!("[{{\"id\": {id}")), "{status}");
    assert_eq!(voters.matches("\"id\"").count(), 1, "{status}");
}
