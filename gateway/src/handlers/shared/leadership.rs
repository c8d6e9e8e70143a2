//! Finds a partition for a request that reads its offsets. Leadership is confirmed first, because a
//! replaced leader's stale offsets could make a consumer reset its position.

use std::sync::Arc;

use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;

use crate::broker::{Broker, OwnershipChecks};
use crate::handlers::error_code;
use crate::partition::Partition;

/// Returns the partition after confirming on shared storage that this broker still leads it
/// (INV-V2). `checks` caches the confirmations of one request.
pub(crate) async fn confirmed_partition(
    broker: &Broker,
    topic: &StrBytes,
    index: i32,
    checks: &mut OwnershipChecks,
) -> Result<Arc<Partition>, ResponseError> {
    let find = || {
        let hosted_topic = broker.find_topic(topic).map_err(error_code::no_topic)?;
        let found = hosted_topic
            .partition(index)
            .ok_or(ResponseError::UnknownTopicOrPartition)?;
        let partition = found.map_err(|error| error_code::unavailable_partition(&error))?;
        Ok((hosted_topic, partition))
    };
    let (hosted_topic, _) = find()?;
    let confirmation = broker.confirm_leader(&hosted_topic, index, checks).await;
    confirmation.map_err(|error| error_code::read(&error))?;
    // Look it up again, because it may have been closed or reopened during the check.
    find().map(|(_, partition)| partition)
}
