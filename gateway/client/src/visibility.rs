//! Tests whether the cluster's lists are complete. Kafka silently omits what a principal may not
//! describe, and a live transaction whose ID is omitted would look like a hanging one.

use std::collections::BTreeSet;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::{ApiKey, DescribeLogDirsRequest};

use super::error::ClientError;
use super::topics::Cluster;
use super::transactions::{UNUSED_NAME, describe_request};
use super::{Client, acls};

const TOPIC: i8 = 2;
const TRANSACTIONAL_ID: i8 = 5;
const PREFIXED: i8 = 4;

#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Visibility {
    pub may_hide_ids: bool,
    pub may_hide_topics: bool,
    pub reasons: Vec<String>,
}

/// A name for each ACL on one type of resource, and one that only a wildcard matches. An `ALLOW`
/// for someone else matters too, because it overrides `allow.everyone.if.no.acl.found`.
fn sample_names(acls: &[AclCreation], resource_type: i8) -> Vec<String> {
    let acls = acls.iter().filter(|it| it.resource_type == resource_type);
    let names = acls.map(|it| match it.resource_name.as_str() {
        prefix if it.resource_pattern_type == PREFIXED => format!("{prefix}{UNUSED_NAME}"),
        "*" => UNUSED_NAME.to_owned(),
        name => name.to_owned(),
    });
    let names: BTreeSet<_> = names.chain([UNUSED_NAME.to_owned()]).collect();
    names.into_iter().collect()
}

/// Every ACL, or the reason why they are unknown.
async fn read_acls(client: &mut Client) -> Result<Result<Vec<AclCreation>, String>, ClientError> {
    let address = client.bootstrap().await?;
    let versions = client.versions(&address).await?;
    let has_acls = versions.contains_key(&(ApiKey::DescribeAcls as i16));
    match acls::list(client, acls::match_all()).await {
        Ok(acls) => Ok(Ok(acls)),
        Err(error) if !has_acls || error.is(ResponseError::SecurityDisabled) => Ok(Ok(Vec::new())),
        Err(error) if error.is_connection_error() => Err(error),
        // This includes UNKNOWN_SERVER_ERROR from an authorizer without ACLs, such as Strimzi's for
        // Keycloak. Kafka omits that code's message, so a failing authorizer looks the same.
        Err(error) => {
            let need = if error.is(ResponseError::ClusterAuthorizationFailed) {
                "Describe on the cluster"
            } else {
                "an authorizer that lists its ACLs"
            };
            let text = error.to_string();
            let cause = text.split(": Request ").next().unwrap_or_default();
            Ok(Err(format!(
                "topics, groups and transactional ids may be hidden; checking that needs {need}: \
                 {cause:.100}"
            )))
        }
    }
}

fn denial(kind: &str, name: &str) -> String {
    let pattern = name.replace(UNUSED_NAME, "*");
    format!("some {kind}s may be hidden: Describe is denied on {kind} {pattern:?}")
}

async fn id_denial(
    client: &mut Client,
    acls: &[AclCreation],
) -> Result<Option<String>, ClientError> {
    let request = describe_request(&sample_names(acls, TRANSACTIONAL_ID));
    let ids = match client.call(None, |_| request).await {
        Err(error) if error.is_withheld() => {
            return Ok(Some(format!("transactional ids may be hidden: {error}")));
        }
        response => response?.transaction_states,
    };
    let denied = ids
        .iter()
        .find(|it| it.error_code == ResponseError::TransactionalIdAuthorizationFailed.code());
    Ok(denied.map(|it| denial("transactional id", &it.transactional_id)))
}

impl Visibility {
    /// Why the cluster may omit transactional IDs from its lists, if it may.
    pub async fn test_ids(client: &mut Client) -> Result<Option<String>, ClientError> {
        match read_acls(client).await? {
            Ok(acls) => id_denial(client, &acls).await,
            Err(reason) => Ok(Some(reason)),
        }
    }

    /// Groups need no test: whoever may describe ACLs may also list every group.
    pub async fn test(client: &mut Client, cluster: &Cluster) -> Result<Self, ClientError> {
        let acls = match read_acls(client).await? {
            Ok(acls) => acls,
            Err(reason) => {
                return Ok(Self {
                    may_hide_ids: true,
                    may_hide_topics: true,
                    reasons: vec![reason],
                });
            }
        };
        let id = id_denial(client, &acls).await?;
        let mut names = sample_names(&acls, TOPIC);
        names.retain(|it| !cluster.topics.contains_key(it));
        let topics = Cluster::load(client, Some(&names), false).await?.topics;
        let topic = topics
            .iter()
            .find(|it| it.1.code == ResponseError::TopicAuthorizationFailed.code())
            .map(|it| denial("topic", it.0));
        Ok(Self {
            may_hide_ids: id.is_some(),
            may_hide_topics: topic.is_some(),
            reasons: id.into_iter().chain(topic).collect(),
        })
    }
}

/// The topics that exist, but that the client may not describe; `None` if the brokers do not
/// reveal them. DescribeLogDirs needs only Describe on the cluster, and lists every topic.
pub async fn hidden_topics(
    client: &mut Client,
    cluster: &Cluster,
) -> Result<Option<Vec<String>>, ClientError> {
    let mut names = BTreeSet::new();
    for address in cluster.brokers.values() {
        let request = DescribeLogDirsRequest::default().with_topics(None);
        let dirs = match client.call(Some(address), |_| request).await {
            Ok(it) if !it.results.is_empty() && it.results.iter().all(|it| it.error_code == 0) => {
                it.results
            }
            _ => return Ok(None),
        };
        names.extend(
            dirs.iter()
                .flat_map(|it| &it.topics)
                .map(|it| it.name.to_string()),
        );
    }
    // Redpanda denies the request with empty directories, and without an error.
    if cluster
        .partitions
        .keys()
        .any(|it| !names.contains(&it.topic))
    {
        return Ok(None);
    }
    names.retain(|it| !cluster.topics.contains_key(it));
    // The others were just created or deleted.
    let topics = Cluster::load(client, Some(&Vec::from_iter(names)), false)
        .await?
        .topics
        .into_iter();
    let denied = topics.filter(|it| it.1.code == ResponseError::TopicAuthorizationFailed.code());
    Ok(Some(denied.map(|it| it.0).collect()))
}
