//! Reads a whole cluster with a few requests per broker.
//!
//! Partitions are read first, then the coordinators, and then again the partitions with a
//! transaction that no coordinator knows. One that is still open is hanging.
//!
//! No FindCoordinator request is sent, because that would create Kafka's internal topics. Nothing
//! is retried: a failure is reported as unavailable until a later poll succeeds.

mod groups;
pub(super) mod partitions;
mod staged;
pub(super) mod transactions;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use admin_api::views::PollStatus;
use futures_util::future::join_all;
use gateway_client::error::ClientError;
use gateway_client::topics::Cluster;
use gateway_client::visibility::Visibility;
use gateway_client::{Client, ConnectOptions};
use gateway_formats::error_name::name as error_name;
use kafka_protocol::messages::ApiKey;
use kafka_protocol::protocol::Request;
use parking_lot::Mutex;

use super::brokers::Brokers;
use super::snapshot::Snapshot;

/// The APIs of KIP-664.
const REQUIRED_APIS: [ApiKey; 3] = [
    ApiKey::ListTransactions,
    ApiKey::DescribeTransactions,
    ApiKey::DescribeProducers,
];
/// How often permissions are tested. Brokers log every denial.
const VISIBILITY_INTERVAL_MS: i64 = 60_000;

/// What lasts from one poll to the next.
pub(super) struct Poller {
    bootstrap: Client,
    brokers: Brokers,
    /// The last test of the permissions, and its time.
    visibility: Option<(Visibility, i64)>,
}

/// One poll, and what it has failed to read.
struct Poll<'a> {
    brokers: &'a Brokers,
    cluster: &'a Cluster,
    at_ms: i64,
    /// The brokers that are skipped for the rest of the poll, and why.
    unreachable: Mutex<BTreeMap<i32, String>>,
    /// For each kind of failure, the first subject that had it and the number of subjects.
    failures: Mutex<BTreeMap<String, (String, usize)>>,
}

impl Poller {
    pub(super) fn new(connect: &ConnectOptions) -> Self {
        Self {
            bootstrap: Client::new(connect),
            brokers: Brokers::new(connect),
            visibility: None,
        }
    }

    /// `is_for_action` repeats the test of the permissions.
    pub(super) async fn poll(&mut self, previous: &Snapshot, is_for_action: bool) -> Snapshot {
        let at_ms = self.bootstrap.now_ms();
        self.visibility
            .take_if(|it| is_for_action || (at_ms - it.1).abs() > VISIBILITY_INTERVAL_MS);
        let result = self.read(previous, at_ms).await;
        result.unwrap_or_else(|it| {
            Snapshot::unusable(at_ms, format!("failed to read the cluster: {it}"))
        })
    }

    async fn read(&mut self, previous: &Snapshot, at_ms: i64) -> Result<Snapshot, ClientError> {
        let cluster = Cluster::load(&mut self.bootstrap, None, false).await?;
        let cluster = Arc::new(cluster.without_offsets_view());
        self.bootstrap.add_bootstrap(cluster.brokers.values());
        let poll = Poll {
            brokers: &self.brokers,
            cluster: &cluster,
            at_ms,
            unreachable: Mutex::default(),
            failures: Mutex::default(),
        };
        if poll
            .on_each_broker(|id| poll.check_apis(id))
            .await
            .is_empty()
        {
            let first = poll.unreachable.lock().pop_first();
            let reason = first.map_or("it lists no brokers".to_owned(), |it| it.1);
            return Err(ClientError::Unreachable(reason));
        }
        let tested = match self.visibility.take() {
            Some(tested) => tested,
            None => (
                Box::pin(Visibility::test(&mut self.bootstrap, &cluster)).await?,
                at_ms,
            ),
        };
        let visibility = &self.visibility.insert(tested).0;
        let mut snapshot = Snapshot {
            cluster: Arc::clone(&cluster),
            may_hide_topics: visibility.may_hide_topics,
            ..Snapshot::default()
        };
        poll.read_partitions(&mut snapshot).await;
        poll.read_transactions(&mut snapshot, visibility).await;
        poll.confirm_open(&mut snapshot, previous).await;
        let staged = Box::pin(poll.read_staged(&mut snapshot)).await;
        poll.read_groups(&mut snapshot, staged).await;
        snapshot.status = Arc::new(poll.into_status(visibility));
        Ok(snapshot)
    }
}

impl Poll<'_> {
    /// Runs `read` for all brokers at once, and returns the results of those that succeed.
    async fn on_each_broker<T, F: Future<Output = Option<T>>>(
        &self,
        read: impl Fn(i32) -> F,
    ) -> Vec<T> {
        let reads: Vec<_> = self.cluster.brokers.keys().map(|id| read(*id)).collect();
        join_all(reads).await.into_iter().flatten().collect()
    }

    /// The address of a broker that has not failed.
    fn address(&self, broker: i32) -> Option<&str> {
        let address = self.cluster.brokers.get(&broker)?;
        (!self.unreachable.lock().contains_key(&broker)).then_some(address)
    }

    /// Reports the failure of a whole request.
    fn received<T>(&self, broker: i32, result: Result<T, ClientError>) -> Option<T> {
        match result {
            Ok(response) => return Some(response),
            Err(it) if it.is_connection_error() => {
                self.unreachable.lock().insert(broker, it.to_string());
            }
            Err(it) => self.report(it.to_string(), format_args!("broker {broker}")),
        }
        None
    }

    async fn call<R: Request>(
        &self,
        broker: i32,
        version_max: i16,
        request: R,
    ) -> Option<R::Response> {
        let result = self
            .brokers
            .call(self.address(broker)?, version_max, request)
            .await;
        self.received(broker, result)
    }

    fn report(&self, failure: impl Into<String>, subject: impl Display) {
        let first = || (format!("{subject:.300}"), 0);
        self.failures
            .lock()
            .entry(failure.into())
            .or_insert_with(first)
            .1 += 1;
    }

    /// Whether `code` is no error. Reports it otherwise.
    fn accepts(&self, code: i16, task: &str, subject: impl Display) -> bool {
        if code != 0 {
            self.report(
                format!("failed to {task}: {} ({code})", error_name(code)),
                subject,
            );
        }
        code == 0
    }

    async fn check_apis(&self, broker: i32) -> Option<()> {
        let address = self.address(broker)?;
        let versions = self.brokers.client(address).await.versions(address).await;
        let checked = versions.and_then(|versions| {
            match REQUIRED_APIS
                .iter()
                .find(|api| !versions.contains_key(&(**api as i16)))
            {
                None => Ok(()),
                Some(api) => Err(ClientError::Unreachable(format!(
                    "{address} does not support {api:?}, which needs Kafka 3.0 or later"
                ))),
            }
        });
        self.received(broker, checked)
    }

    fn into_status(self, visibility: &Visibility) -> PollStatus {
        let mut status = PollStatus::default();
        (status.at_ms, status.is_usable) = (self.at_ms, true);
        status.cluster_id.clone_from(&self.cluster.id);
        status.is_opened = self.cluster.is_opened();
        for (id, address) in &self.cluster.brokers {
            let led = self
                .cluster
                .partitions
                .values()
                .filter(|it| it.leader == *id);
            status.brokers.insert(*id, (address.clone(), led.count()));
        }
        status.unreachable = self.unreachable.into_inner();
        let brokers = status.unreachable.iter();
        let brokers = brokers.map(|(id, reason)| format!("broker {id} is unavailable: {reason}"));
        let failures = self.failures.into_inner().into_iter();
        let failures = failures.map(|(failure, (subject, count))| match count {
            1 => format!("{failure}, for {subject}"),
            _ => format!("{failure}, for {subject} and {} more", count - 1),
        });
        status.unavailable = brokers
            .chain(visibility.reasons.clone())
            .chain(failures)
            .collect();
        status
    }
}
