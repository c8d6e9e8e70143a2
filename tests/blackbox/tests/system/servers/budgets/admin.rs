//! ACLs, configs and deletions, with the state in PostgreSQL.

use blackbox::raw::ops;
use blackbox::servers::Product;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{
    CreateAclsRequest, DeleteAclsRequest, DeleteTopicsRequest, DescribeConfigsRequest,
    IncrementalAlterConfigsRequest,
};
use kafka_protocol::protocol::StrBytes;

use super::{KB, Site};

const ANY: i8 = 1;
const TOPIC: i8 = 2;

#[tokio::test]
#[ignore = "stage servers: needs PostgreSQL"]
async fn acls_configs_and_deletions() {
    let site = Site::start(
        Product::Postgres,
        &[
            "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users=User:ANONYMOUS",
            // Heartbeats and the polls between them count too, for as long as a request takes.
            "broker.heartbeat.interval.ms=20000",
        ],
    );
    let client = &mut site.client().await;
    for n in [3, 30] {
        let (names, bytes) = (
            || (0..n).map(|it| StrBytes::from(format!("t{n}-{it}"))),
            (10 * n + 50) * KB,
        );
        for name in names() {
            ops::create_topic(client, &name, 1, &[]).await.unwrap();
        }
        let acls = names().map(|it| {
            AclCreation::default()
                .with_resource_type(TOPIC)
                .with_resource_name(it)
                .with_principal("User:a".into())
                .with_host("*".into())
                .with_operation(3)
                .with_permission_type(3)
        });
        let request = CreateAclsRequest::default().with_creations(acls.collect());
        site.budget("CreateAcls", 20, bytes, client.call(&request, 3))
            .await
            .unwrap();
        let filters = names().map(|it| {
            DeleteAclsFilter::default()
                .with_resource_type_filter(TOPIC)
                .with_resource_name_filter(Some(it))
                .with_principal_filter(None)
                .with_host_filter(None)
                .with_operation(ANY)
                .with_permission_type(ANY)
        });
        let request = DeleteAclsRequest::default().with_filters(filters.collect());
        let deleted = site
            .budget("DeleteAcls", 20, bytes, client.call(&request, 3))
            .await
            .unwrap();
        assert!(
            deleted
                .filter_results
                .iter()
                .all(|it| it.matching_acls.len() == 1)
        );

        // The controller alters and deletes topics one by one.
        let one_by_one = 20 + 7 * n;
        let config = AlterableConfig::default()
            .with_name("retention.ms".into())
            .with_value(Some("7".into()));
        let resources = names().map(|it| {
            AlterConfigsResource::default()
                .with_resource_type(TOPIC)
                .with_resource_name(it)
                .with_configs(vec![config.clone()])
        });
        let request = IncrementalAlterConfigsRequest::default().with_resources(resources.collect());
        site.budget(
            "IncrementalAlterConfigs",
            one_by_one,
            bytes,
            client.call(&request, 1),
        )
        .await
        .unwrap();
        let resources = names().map(|it| {
            DescribeConfigsResource::default()
                .with_resource_type(TOPIC)
                .with_resource_name(it)
                .with_configuration_keys(Some(vec![config.name.clone()]))
        });
        let request = DescribeConfigsRequest::default().with_resources(resources.collect());
        let described = site
            .budget("DescribeConfigs", 10, 50 * KB, client.call(&request, 4))
            .await
            .unwrap();
        assert!(
            described
                .results
                .iter()
                .all(|it| it.configs[0].value == config.value)
        );
        let request =
            DeleteTopicsRequest::default().with_topic_names(names().map(Into::into).collect());
        let deleted = site
            .budget(
                "DeleteTopics",
                one_by_one,
                2 * bytes,
                client.call(&request, 5),
            )
            .await
            .unwrap();
        assert!(deleted.responses.iter().all(|it| it.error_code == 0));
    }
    site.finish();
}
