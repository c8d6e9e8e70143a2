//! Requests that admin tools send to a broker that has no authorizer, quotas or users.

use kafka_protocol::messages as kp;

use crate::kit::{Target, text};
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
#[ignore = "stage kafka: needs a JVM"]
async fn kafkas_tools_describe_every_kind_of_entity() {
    let target = Target::shared();
    let mut client = target.connect().await;
    let metadata = blackbox::raw::ops::metadata(&mut client, "none")
        .await
        .unwrap();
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
