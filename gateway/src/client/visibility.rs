//! Tests whether the cluster's lists are complete. Kafka silently omits what a principal may not
//! describe, and a live transaction whose ID is omitted would look like a hanging one.

use std::collections::BTreeSet;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::ApiKey;
use kafka_protocol::messages::create_acls_request::AclCreation;

use super::error::ClientError;
use super::topics::Cluster;
use super::transactions::describe_request;
use super::{Client, acls};

/// A name that nobody uses. Describing it creates nothing.
pub(crate) const UNUSED_NAME: &str = "unused.fencepost.probe";
const TOPIC: i8 = 2;
const TRANSACTIONAL_ID: i8 = 5;
const PREFIXED: i8 = 4;

#[derive(Debug, Default)]
pub struct Visibility {
    pub may_hide_ids: bool,
    pub(crate) may_hide_topics: bool,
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

impl Visibility {
    /// Groups need no test: whoever may describe ACLs may also list every group.
    pub async fn test(client: &mut Client, cluster: &Cluster) -> Result<Self, ClientError> {
        let address = client.bootstrap().await?;
        let has_acls = client
            .versions(&address)
            .await?
            .contains_key(&(ApiKey::DescribeAcls as i16));
        let acls = match acls::list(client, acls::match_all()).await {
            Ok(acls) => acls,
            Err(error) if !has_acls || error.is(ResponseError::SecurityDisabled) => Vec::new(),
            // From an authorizer that has no ACLs, such as Strimzi's for Keycloak.
            Err(error) if error.is(ResponseError::UnknownServerError) => Vec::new(),
            Err(error) if error.is_connection_error() => return Err(error),
            Err(error) => {
                let reason = format!(
                    "topics, groups and transactional ids may be hidden; checking that needs \
                     Describe on the cluster: {:.100}",
                    error
                        .to_string()
                        .split(": Request ")
                        .next()
                        .unwrap_or_default()
                );
                return Ok(Self {
                    may_hide_ids: true,
                    may_hide_topics: true,
                    reasons: vec![reason],
                });
            }
        };
        let request = describe_request(&sample_names(&acls, TRANSACTIONAL_ID));
        let ids = client.call(None, |_| request).await?.transaction_states;
        let mut names = sample_names(&acls, TOPIC);
        names.retain(|it| !cluster.topics.contains_key(it));
        let topics = Cluster::load(client, Some(&names), false).await?.topics;
        let id = ids
            .iter()
            .find(|it| it.error_code == ResponseError::TransactionalIdAuthorizationFailed.code());
        let topic = topics
            .iter()
            .find(|it| it.1.code == ResponseError::TopicAuthorizationFailed.code());
        let denied = [
            id.map(|it| ("transactional id", it.transactional_id.as_str())),
            topic.map(|it| ("topic", it.0.as_str())),
        ];
        let reasons = denied.into_iter().flatten().map(|(kind, name)| {
            let pattern = name.replace(UNUSED_NAME, "*");
            format!("some {kind}s may be hidden: Describe is denied on {kind} {pattern:?}")
        });
        Ok(Self {
            may_hide_ids: id.is_some(),
            may_hide_topics: topic.is_some(),
            reasons: reasons.collect(),
        })
    }
}
