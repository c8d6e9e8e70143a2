//! Writes transaction markers to the partitions that this broker leads.

use std::sync::{Arc, OnceLock, Weak};

use coordinator::machine::txn::{Dispatch, TopicIds, TopicPartitions};
use coordinator::service::txns::{MarkerSink, PortError, PortFuture};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use crate::broker::Broker;
use crate::partition::{AppendError, Marker, Partition};

/// Writes the coordinator's markers to local partitions. The broker needs the coordinator to start,
/// so this is created first and bound to the broker later.
#[derive(Debug, Default)]
pub struct LocalMarkers {
    broker: OnceLock<Weak<Broker>>,
}

impl LocalMarkers {
    /// Directs markers to this broker's partitions. Call it once.
    pub fn bind(&self, broker: &Arc<Broker>) {
        let bound = self.broker.set(Arc::downgrade(broker));
        debug_assert!(
            bound.is_ok(),
            "the marker sink is already bound to a broker"
        );
    }

    fn broker(&self) -> Result<Arc<Broker>, PortError> {
        let broker = self.broker.get().and_then(Weak::upgrade);
        broker.ok_or_else(|| PortError("the broker is starting up or shutting down".to_owned()))
    }

    /// Writes a marker to partitions that this broker leads, and waits until it is durable.
    ///
    /// A partition rejects the marker permanently if it has seen a newer epoch, for example from an
    /// unverified write. As in Kafka, that partition is skipped: a transaction open there is
    /// reported as hanging, and an administrator can abort it.
    ///
    /// # Errors
    /// If the marker is not, or may not be, durable in any other partition.
    pub(crate) async fn write_to(
        &self,
        partitions: &TopicPartitions,
        ids: &TopicIds,
        marker: Marker,
    ) -> Result<(), PortError> {
        let broker = self.broker()?;
        let (mut targets, mut outcome) = (Vec::new(), Ok(()));
        for (topic, partitions) in partitions {
            let id = ids.get(topic).copied();
            for index in partitions {
                // A missing partition must not block the markers of the others.
                match find_partition(&broker, topic, id, *index) {
                    Ok(partition) => targets.push(partition),
                    Err(error) => outcome = Err(error),
                }
            }
        }
        // Queue all markers before awaiting any, so that they share group commits.
        let queued = targets.into_iter().map(|partition| {
            let ticket = partition.append_marker(marker);
            (partition, ticket)
        });
        for (partition, ticket) in queued.collect::<Vec<_>>() {
            let Err(error) = ticket.outcome().await else {
                continue;
            };
            let (topic, number) = (partition.topic(), partition.id().partition);
            if let AppendError::StaleEpoch | AppendError::CoordinatorFenced = error {
                let (pid, epoch) = (marker.producer_id.0, marker.producer_epoch.0);
                let commit = marker.commit;
                tracing::error!(
                    %topic, number, pid, epoch, commit, %error,
                    "partition rejected a transaction marker; a transaction still open there will \
                     hang until it is aborted with `fencepost txn abort`. If the marker was a \
                     commit, that abort discards committed records"
                );
            } else {
                outcome = Err(PortError(format!(
                    "failed to write marker to {topic}-{number}: {error}"
                )));
            }
        }
        outcome
    }
}

impl MarkerSink for LocalMarkers {
    fn write(&self, dispatch: Dispatch, coordinator_epoch: i32) -> PortFuture<'_> {
        let marker = Marker {
            producer_id: dispatch.pid,
            producer_epoch: dispatch.marker_epoch,
            commit: dispatch.commit,
            coordinator_epoch,
            txn_seq: Some(dispatch.txn_seq),
        };
        Box::pin(async move {
            self.write_to(&dispatch.partitions, &dispatch.topic_ids, marker)
                .await
        })
    }
}

/// Finds a partition, by topic ID if known, so that a recreated topic does not match.
fn find_partition(
    broker: &Broker,
    topic: &str,
    id: Option<Uuid>,
    index: i32,
) -> Result<Arc<Partition>, PortError> {
    let hosted = match id {
        Some(id) => broker.topic_by_id(id),
        None => broker.topic_by_name(&StrBytes::from_string(topic.to_owned())),
    };
    let partition = hosted.and_then(|hosted| hosted.any_partition(index).cloned());
    partition.ok_or_else(|| PortError(format!("this broker does not host {topic}-{index}")))
}
