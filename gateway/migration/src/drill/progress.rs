//! Reads what the application has done so far in a run: its requests, offsets and output.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use admin_api::client::{ClientList, KafkaClient};
use gateway_client::CLIENT_ID;
use gateway_client::cursor::Cursor;
use gateway_client::groups::{self, GroupListing};
use gateway_client::remote::{Bounds, all};
use gateway_client::sandbox::Kind;
use gateway_client::topics::PartitionId;
use gateway_commands::output::{Failure, print_diagnostic};
use gateway_schemas::{Decoded, Decoder};

use super::output::Output;
use super::run::Run;
use crate::{pluralize, select};

/// How long a topic that was looked up may take to be created.
const CREATION_TIME: Duration = Duration::from_secs(1);

/// The state that is polled to detect progress: partition bounds and committed offsets.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct State {
    bounds: BTreeMap<PartitionId, Bounds>,
    /// The lowest offset that any group has committed.
    pub(super) committed: BTreeMap<PartitionId, i64>,
}

impl State {
    /// Whether each partition of `topics` that has records is committed at its last one.
    pub(super) fn is_one_behind(&self, topics: &BTreeSet<String>) -> bool {
        let mut fed = self
            .bounds
            .iter()
            .filter(|(id, it)| it.end > 0 && topics.contains(&id.topic));
        !self.committed.is_empty()
            && fed.all(|(id, it)| self.committed.get(id) == Some(&(it.end - 1)))
    }
}

/// Whether this is an internal topic that Kafka Streams both writes and reads.
fn is_repartition(topic: &str) -> bool {
    topic.ends_with("-repartition")
}

/// Whether Kafka Streams keeps this topic for itself.
fn is_internal(topic: &str) -> bool {
    is_repartition(topic) || topic.ends_with("-changelog")
}

impl Run<'_> {
    /// On another cluster, a run ignores what it has not created.
    fn owns(&self, kind: Kind, name: &str) -> bool {
        self.against.is_none_or(|it| it.sandbox.owns(kind, name))
    }

    pub(super) async fn groups(&mut self) -> Result<Vec<GroupListing>, Failure> {
        let mut groups = select::list(&mut self.remote).await?;
        groups.retain(|it| self.owns(Kind::Group, &it.group));
        Ok(groups)
    }

    /// The application's clients.
    pub(super) async fn clients(
        &self,
    ) -> Result<impl Iterator<Item = KafkaClient> + use<>, Failure> {
        let admin = self.admin();
        let list: ClientList = admin.parse(admin.get("clients").await?)?;
        Ok(list
            .clients
            .into_iter()
            .filter(|it| it.identity.client_id != CLIENT_ID))
    }

    /// Only warns, because the application may fill such a topic itself.
    pub(super) async fn warn_of_unfed_topics(&mut self, state: &State) -> Result<(), Failure> {
        let mut topics = BTreeSet::new();
        for client in self.clients().await? {
            topics.extend(client.consumed_topics);
            // librdkafka only looks up its topics, and joins no group, while none of them exists.
            let missing = client
                .topics
                .into_iter()
                .filter(|it| !self.remote.cluster.topics.contains_key(it));
            topics.extend(missing.filter(|_| !client.groups.is_empty()));
        }
        let now = self.remote.client.monotonic();
        for topic in topics {
            let has_records = state
                .bounds
                .iter()
                .any(|(tp, it)| tp.topic == topic && it.end > 0);
            if has_records || is_internal(&topic) {
                continue;
            }
            let due = self
                .unfed_topics
                .entry(topic.clone())
                .or_insert(now + CREATION_TIME);
            if now >= *due {
                *due = Duration::MAX;
                print_diagnostic(&format!(
                    "warning: the application reads the topic {topic}, which has no input; pass \
                     --input {topic}=FILE or --records FILE"
                ));
            }
        }
        Ok(())
    }

    pub(super) async fn state(&mut self) -> Result<State, Failure> {
        let mut committed: BTreeMap<PartitionId, i64> = BTreeMap::new();
        for listing in self.groups().await? {
            let offsets = self.remote.with_retries(async |it| {
                groups::committed_offsets(it, &listing.group, false).await
            });
            for (topic_partition, commit) in offsets.await? {
                let lowest = committed.entry(topic_partition).or_insert(commit.offset);
                *lowest = commit.offset.min(*lowest);
            }
        }
        // Read the bounds after the offsets, so that they include all output for those offsets.
        self.remote.refresh().await?;
        let topic_partitions = self.remote.cluster.partition_ids(
            self.remote
                .cluster
                .topics
                .keys()
                .filter(|it| self.owns(Kind::Topic, it)),
        );
        Ok(State {
            bounds: all(self.remote.bounds(&topic_partitions).await)?,
            committed,
        })
    }

    /// Describes an open transaction or unprocessed input, if there is any.
    pub(super) async fn pending_work(&mut self, state: &State) -> Option<String> {
        match state.bounds.iter().find(|(_, it)| it.stable < it.end) {
            Some((tp, _)) => Some(format!("a transaction is open on {tp}")),
            None => self.uncommitted_input(state).await,
        }
    }

    /// Describes records that the application can read but has not committed an offset for, if any.
    pub(super) async fn uncommitted_input(&mut self, state: &State) -> Option<String> {
        for (topic_partition, bounds) in &state.bounds {
            let topic = &topic_partition.topic;
            let is_consumed = self.input.topics.contains(topic)
                || is_repartition(topic)
                || state.committed.keys().any(|read| read.topic == *topic);
            let from = state
                .committed
                .get(topic_partition)
                .map_or(bounds.start, |it| bounds.start.max(*it));
            let unread = Cursor::new(
                &mut self.remote,
                topic_partition,
                from..if is_consumed { bounds.stable } else { 0 },
                // `is_compacted`
                false,
            );
            // Kafka Streams may purge repartition records during the read; the next poll retries.
            match unread.count().await {
                Ok(0) => {}
                Ok(count) => {
                    let records = pluralize(count, "record");
                    return Some(format!(
                        "no group has committed the last {records} of {topic_partition}"
                    ));
                }
                Err(reason) => return Some(reason.to_string()),
            }
        }
        None
    }

    /// The committed records of all topics except the input and Kafka Streams' internal topics.
    pub(super) async fn output(&mut self) -> Result<Output, Failure> {
        let mut output = Output::default();
        let mut buffers = [Vec::new(), Vec::new()];
        for (topic_partition, bounds) in self.state().await?.bounds {
            let topic = &topic_partition.topic;
            if self.input.topics.contains(topic) || is_internal(topic) {
                continue;
            }
            let mut decoder = Decoder::new(self.input.registry.clone(), None, topic);
            let mut cursor = Cursor::new(
                &mut self.remote,
                &topic_partition,
                bounds.start..bounds.stable,
                // `is_compacted`
                false,
            );
            while let Some(entry) = cursor.next_committed().await? {
                let mut shown = [None; 2];
                for (field, json) in entry.fields().into_iter().flatten().zip(&mut buffers) {
                    json.clear();
                    let is_json = decoder.decode(field, json).await? == Decoded::Json;
                    shown[field.role as usize] =
                        Some(if is_json { &json[..] } else { field.bytes });
                }
                output.add(self.drill, topic, shown[0], shown[1]);
            }
        }
        self.read_sink(&mut output).await?;
        Ok(output)
    }
}
