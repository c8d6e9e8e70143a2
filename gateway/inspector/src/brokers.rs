//! A connection to each broker, so that tasks can call different brokers at the same time and take
//! turns on the same one.

use std::collections::BTreeMap;
use std::sync::Arc;

use gateway_client::error::{ClientError, check};
use gateway_client::fetch::Fetch;
use gateway_client::list_offsets::Isolation;
use gateway_client::topics::{Cluster, PartitionId, omitted_error};
use gateway_client::{Client, ConnectOptions};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::protocol::Request;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

pub(super) struct Brokers {
    connect: ConnectOptions,
    clients: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<Client>>>>,
}

impl Brokers {
    pub(super) fn new(connect: &ConnectOptions) -> Self {
        Self {
            connect: connect.clone(),
            clients: Mutex::default(),
        }
    }

    /// Waits for the client whose only bootstrap broker is `address`.
    pub(super) async fn client(&self, address: &str) -> OwnedMutexGuard<Client> {
        let create = || {
            let bootstrap = Some(address.to_owned());
            Arc::new(
                Client::new(&ConnectOptions {
                    bootstrap,
                    ..self.connect.clone()
                })
                .into(),
            )
        };
        let client = Arc::clone(
            self.clients
                .lock()
                .entry(address.to_owned())
                .or_insert_with(create),
        );
        client.lock_owned().await
    }

    pub(super) async fn call<R: Request>(
        &self,
        address: &str,
        version_max: i16,
        request: R,
    ) -> Result<R::Response, ClientError> {
        let mut client = self.client(address).await;
        Box::pin(client.call_with_max_version(Some(address), version_max, |_| request)).await
    }

    /// Fetches about `bytes` from an offset below the end of a log.
    pub(super) async fn fetch(
        &self,
        cluster: &Cluster,
        (tp, offset): (&PartitionId, i64),
        bytes: i32,
        isolation: Isolation,
    ) -> Result<PartitionData, ClientError> {
        let leader = cluster.leader(tp)?;
        let mut client = self.client(leader).await;
        let fetch = Fetch {
            // Kafka 3.6 and 3.7 cancel a read from tiered storage after this time.
            wait_ms: client.timeout_ms() / 3,
            max_bytes: bytes,
            partition_max_bytes: bytes,
            isolation,
            checks_metadata: true,
        };
        let mut results =
            Box::pin(fetch.send(&mut client, cluster, leader, &[tp], |_| offset)).await?;
        let data = results.pop().ok_or_else(|| omitted_error(tp))?.1.data;
        check(data.error_code, || format!("failed to read {tp}"))?;
        Ok(data)
    }
}
