//! Creates the target topics of `fencepost mirror`, and keeps their partition counts and configs in
//! sync with the source. Each is a read-only *mirror* until it is *promoted* to an ordinary topic.

use std::time::Duration;

use gateway_client::configs::{self, ConfigMap, Source, TOPIC_RESOURCE};
use gateway_client::remote::{ClusterClient, all};
use gateway_client::topics::str_bytes;
use gateway_commands::output::{Failure, check, check_with_message};
use gateway_formats::import::SOURCE_CONFIG;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::{CreatePartitionsRequest, CreateTopicsRequest, TopicName};

use super::plan::PartitionCopy;
use super::{POLL_INTERVAL, Run};
use crate::cut_over::{CutOver, Ends, identity};
use crate::portable::{self, Configs, PortableConfigs, portable};

/// `REQUEST_TIMED_OUT (7)` and `TOPIC_ALREADY_EXISTS (36)`: the change may have been applied, by a
/// retry or another `mirror` process. The next refresh shows if it was.
const MAYBE_APPLIED_ERRORS: [i16; 2] = [7, 36];
/// How long a broker's metadata may lack a change that the controller has made.
const METADATA_LAG: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Topic {
    pub(super) is_promoted: bool,
}

impl Run<'_> {
    /// Updates the target's topics to match the source, and lists their partitions in `copies`.
    pub(super) async fn sync_topics(&mut self) -> Result<(), Failure> {
        let mut retry = None;
        loop {
            let failure = match self.try_sync_topics().await {
                Ok(true) => return Ok(()),
                Ok(false) => {
                    Failure::TimedOut("the target has not applied a topic change".to_owned())
                }
                // A topic is being created or deleted. A lost connection was retried already.
                Err(reason) if reason.is_transient() && !reason.is_connection_error() => reason,
                Err(reason) => return Err(reason),
            };
            let first = || self.target.retry().starting_at(POLL_INTERVAL / 4);
            if !retry.get_or_insert_with(first).again().await {
                return Err(failure);
            }
        }
    }

    /// Returns whether nothing had to be changed.
    async fn try_sync_topics(&mut self) -> Result<bool, Failure> {
        self.source.refresh().await?;
        self.target.refresh().await?;
        let names = self
            .arguments
            .selection
            .matching_topics(&self.source.cluster);
        let mut existing = names.clone();
        existing.retain(|name| self.target.cluster.topics.contains_key(name));
        let source = self
            .source
            .with_retries(async |it| configs::by_topic(it, &names).await)
            .await?;
        let target = self
            .target
            .with_retries(async |it| configs::by_topic(it, &existing).await)
            .await?;
        // Every topic is checked before any is changed.
        let mut checked = Vec::new();
        for (name, configs) in source {
            check(self.source.cluster.topics[&name].code, || {
                format!("source topic {name}")
            })?;
            let on_target = target
                .get(&name)
                .map(|it| it.as_ref().map_err(Clone::clone))
                .transpose()?;
            if let Some(on_target) = on_target {
                self.check_identity(&name, on_target)?;
                // Check only on first sight: `--follow` just stops copying a topic promoted later.
                if !self.topics.contains_key(&name) {
                    self.check_complete(&name, on_target).await?;
                }
            }
            let configs = configs?;
            // `portable` selects the configs to copy. Its blockers rule out mirroring the topic.
            if on_target.is_none_or(configs::is_mirror)
                && let Some(reason) = portable(self.fencepost, &configs).blockers.pop()
            {
                return Err(Failure::Rejected(format!(
                    "topic {name}: {reason}, or leave the topic out with --topics"
                )));
            }
            checked.push((name, configs, on_target));
        }
        let deleted = (self.topics).extract_if(.., |name, _| names.binary_search(name).is_err());
        for (name, _) in deleted.collect::<Vec<_>>() {
            let reason = format!("topic {name} was deleted on the source; its mirror is kept");
            if !self.arguments.follow {
                return Err(Failure::Rejected(format!(
                    "{reason}, but may be incomplete. Run the command again for the other topics"
                )));
            }
            self.progress.warn(&reason);
        }
        let mut is_in_sync = true;
        for (name, configs, on_target) in checked {
            let is_promoted = on_target.is_some_and(|on_target| !configs::is_mirror(on_target));
            self.topics.insert(name.clone(), Topic { is_promoted });
            if !is_promoted {
                is_in_sync &= self.sync_topic(&name, &configs, on_target).await?;
            }
        }
        Ok(is_in_sync)
    }

    fn check_identity(&self, name: &str, on_target: &ConfigMap) -> Result<(), Failure> {
        let found = configs::value(on_target, SOURCE_CONFIG);
        let reason = match found.map(|found| (found, found.rsplit_once('/'))) {
            Some((found, _)) if found == identity(&self.source.cluster, name) => return Ok(()),
            Some((_, Some((cluster, _)))) if cluster == self.source.cluster.id => {
                "was deleted and recreated on the source since it was mirrored".to_owned()
            }
            Some((found, _)) => format!("on the target is a mirror of another cluster ({found})"),
            None => "already exists on the target and is not a mirror".to_owned(),
        };
        Err(Failure::Rejected(format!(
            "topic {name} {reason}; delete it on the target, or leave it out with --topics"
        )))
    }

    /// Fails if the source's end offsets have moved since the topic was promoted.
    async fn check_complete(
        &mut self,
        name: &String,
        on_target: &ConfigMap,
    ) -> Result<(), Failure> {
        let Some(copied) = CutOver::read(on_target, &self.source.cluster, name, &Ends::new())
        else {
            return Ok(());
        };
        let topic_partitions = self.source.cluster.partition_ids([name]);
        let bounds = all(self.source.bounds(&topic_partitions).await)?;
        if CutOver::new(bounds.values().map(|it| it.end)).sum == copied.sum {
            return Ok(());
        }
        Err(Failure::Rejected(format!(
            "topic {name} was already promoted or detached, and lacks newer source records; \
             delete it on the target to copy it again, or leave it out with --topics"
        )))
    }

    /// Applies at most one change to the target topic. Returns `true` if it was already in sync.
    async fn sync_topic(
        &mut self,
        name: &str,
        source: &ConfigMap,
        on_target: Option<&ConfigMap>,
    ) -> Result<bool, Failure> {
        let PortableConfigs {
            configs: to_set,
            skipped,
            ..
        } = portable(self.fencepost, source);
        for reason in skipped {
            self.progress
                .warn(&format!("topic {name}: a config is not copied: {reason}"));
        }
        if !self.arguments.dry_run && self.change_topic(name, to_set, on_target).await? {
            return Ok(false);
        }
        let retention =
            portable::value(source, "delete.retention.ms").and_then(|it| it.parse().ok());
        let delete_retention_ms =
            configs::is_compacted(source).then_some(retention.unwrap_or(i64::MAX));
        for (topic_partition, _) in self.source.cluster.partitions_of(name) {
            let new =
                || PartitionCopy::new(topic_partition.clone(), self.source.cluster.topic_id(name));
            self.copies
                .entry(topic_partition.clone())
                .or_insert_with(new)
                .delete_retention_ms = delete_retention_ms;
        }
        Ok(true)
    }

    /// Returns whether a change was needed.
    async fn change_topic(
        &mut self,
        name: &str,
        mut to_set: Configs,
        on_target: Option<&ConfigMap>,
    ) -> Result<bool, Failure> {
        let count = |remote: &ClusterClient| {
            i32::try_from(remote.cluster.partitions_of(name).count()).unwrap_or(i32::MAX)
        };
        let partitions = count(&self.source);
        let Some(on_target) = on_target else {
            self.copies
                .retain(|topic_partition, _| topic_partition.topic != name);
            to_set.insert(
                SOURCE_CONFIG.to_owned(),
                identity(&self.source.cluster, name),
            );
            create(&mut self.target, name, partitions, &to_set).await?;
            return Ok(true);
        };
        let is_set = |key: &String, value: &String| {
            on_target
                .get(key)
                .is_some_and(|it| it.source == Source::Topic && it.value.as_ref() == Some(value))
        };
        to_set.retain(|key, value| !is_set(key, value));
        if !to_set.is_empty() {
            set_configs(&mut self.target, name, &to_set).await?;
        } else if count(&self.target) < partitions {
            add_partitions(&mut self.target, name, partitions).await?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }
}

fn check_change(
    code: i16,
    message: Option<&kafka_protocol::protocol::StrBytes>,
    topic: &str,
) -> Result<(), Failure> {
    let code = if MAYBE_APPLIED_ERRORS.contains(&code) {
        0
    } else {
        code
    };
    check_with_message(code, message, || format!("topic {topic} on the target"))
}

pub(crate) async fn create(
    target: &mut ClusterClient,
    name: &str,
    partitions: i32,
    configs: &Configs,
) -> Result<(), Failure> {
    let configs = configs.iter().map(|(key, value)| {
        CreatableTopicConfig::default()
            .with_name(str_bytes(key))
            .with_value(Some(str_bytes(value)))
    });
    let topic = CreatableTopic::default()
        .with_name(TopicName(str_bytes(name)))
        .with_num_partitions(partitions)
        .with_replication_factor(-1)
        .with_configs(configs.collect());
    let request = CreateTopicsRequest::default().with_topics(vec![topic]);
    let response = target
        .with_retries(async |it| it.call(None, |_| request.clone()).await)
        .await?;
    let mut results = response.topics.iter();
    results.try_for_each(|it| check_change(it.error_code, it.error_message.as_ref(), name))
}

pub(super) async fn add_partitions(
    target: &mut ClusterClient,
    name: &str,
    partitions: i32,
) -> Result<(), Failure> {
    let topic = CreatePartitionsTopic::default()
        .with_name(TopicName(str_bytes(name)))
        .with_count(partitions)
        .with_assignments(None);
    let request = CreatePartitionsRequest::default()
        .with_timeout_ms(target.client.timeout_ms())
        .with_topics(vec![topic]);
    let response = target
        .with_retries(async |it| it.call(None, |_| request.clone()).await)
        .await?;
    // Either the topic has the partitions already, or a limit is reached.
    let invalid = ResponseError::InvalidPartitions.code();
    if response.results.iter().any(|it| it.error_code == invalid) {
        let count = usize::try_from(partitions).unwrap_or(0);
        if target
            .await_partitions(name, count, target.client.retry_for(METADATA_LAG))
            .await?
        {
            return Ok(());
        }
    }
    let mut results = response.results.iter();
    results.try_for_each(|it| check_change(it.error_code, it.error_message.as_ref(), name))
}

pub(super) async fn set_configs(
    target: &mut ClusterClient,
    name: &str,
    configs: &Configs,
) -> Result<(), Failure> {
    let context = format!("topic {name} on the target");
    let set = target.with_retries(async |it| {
        configs::set(it, TOPIC_RESOURCE, name, configs, false, &context).await
    });
    Ok(set.await?)
}
