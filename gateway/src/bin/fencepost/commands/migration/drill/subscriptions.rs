//! Finds the topics that the application reads.

use std::collections::BTreeSet;

use coordinator::machine::group::assigned_partitions;
use gateway::client::groups;
use gateway::client::remote::ClusterClient;
use kafka_protocol::messages::ConsumerProtocolSubscription;
use kafka_protocol::protocol::Decodable as _;

use crate::commands::migration::select;
use crate::output::Failure;

/// Only a subscription names a topic that does not exist.
pub(super) async fn read_topics(remote: &mut ClusterClient) -> Result<BTreeSet<String>, Failure> {
    let mut topics = BTreeSet::new();
    for listing in select::list(remote)
        .await?
        .iter()
        .filter(|it| it.protocol_type == "consumer")
    {
        for member in groups::describe(&mut remote.client, &listing.group)
            .await?
            .members
        {
            // After the version number, every version starts with the fields of version 0.
            let mut fields = member.member_metadata.get(2..).unwrap_or_default();
            let subscription =
                ConsumerProtocolSubscription::decode(&mut fields, 0).unwrap_or_default();
            topics.extend(subscription.topics.iter().map(ToString::to_string));
            topics.extend(
                assigned_partitions(&member.member_assignment)
                    .unwrap_or_default()
                    .into_keys(),
            );
        }
    }
    Ok(topics)
}
