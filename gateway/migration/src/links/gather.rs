//! Collects the links from a cluster's producer states, its offsets topic and a client inventory.
//! It only reads, and sends no FindCoordinator request, which might create a topic.

use std::collections::BTreeMap;

use admin_api::client::ClientList;
use admin_api::views::OFFSETS_TOPIC;
use clap::Args;
use coordinator::volume::format::rfc3339;
use gateway_client::error::{ClientError, check};
use gateway_client::internal_topics::{offset_commit, visit};
use gateway_client::list_offsets::{Isolation, offsets_at};
use gateway_client::remote::{ClusterClient, all};
use gateway_client::topics::PartitionId;
use gateway_client::visibility::Visibility;
use gateway_client::{configs, transactions};
use gateway_commands::output::Failure;
use kafka_protocol::messages::ApiKey;

use super::{Gap, Links, Names, Producer};
use crate::cut_over::ROLLBACK_ID;
use crate::left_out::Hidden;
use crate::select::{Patterns, is_internal};
use crate::{assess_clients, listed};

/// Bytes of the offsets topic that one command reads.
const SCAN_BYTES_MAX: usize = 256 << 20;
/// How long before its last marker a producer has usually committed its offsets.
const SCAN_LEAD_MS: i64 = 60_000;

#[derive(Debug, Clone, Args)]
pub(crate) struct LinkArgs {
    /// A saved /api/v1/clients, or the URL of a proxy or broker. It shows what each client uses
    #[arg(long, value_name = "FILE_OR_URL")]
    pub(crate) clients: Option<String>,
    /// File containing the admin API token for that URL
    #[arg(long, value_name = "FILE", requires = "clients")]
    admin_token_file: Option<String>,
    /// Patterns for the transactional IDs or producer IDs whose topics need not move together, such
    /// as those of a backfill
    #[arg(long, value_name = "PATTERN", value_parser = Patterns::parse)]
    exclude_producers: Option<Patterns>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Id(String),
    /// A producer without a transactional ID, or whose ID is not listed.
    Number(i64),
}

/// For one partition of the offsets topic, the time of each producer's last write.
type LastWrites = BTreeMap<i64, i64>;

#[derive(Default)]
struct Gathering {
    links: Links,
    producers: BTreeMap<Key, Producer>,
    /// The transactional ID of each producer ID.
    ids: BTreeMap<i64, String>,
    /// The IDs that have ended a transaction, but that no source has shown yet.
    unseen: Names,
    committers: BTreeMap<PartitionId, LastWrites>,
    /// The IDs that the inventory has in full.
    recorded: Names,
}

fn gap(subject: &str, error: &ClientError) -> Gap {
    Gap {
        reason: format!("failed to read {subject}: {error}"),
        is_unreachable: !error.is_withheld(),
    }
}

fn lasting(reason: String) -> Gap {
    Gap {
        reason,
        is_unreachable: false,
    }
}

impl LinkArgs {
    pub(crate) async fn inventory(&self) -> Result<Option<ClientList>, Failure> {
        let Some(place) = &self.clients else {
            return Ok(None);
        };
        let list = assess_clients::load(place, self.admin_token_file.as_deref());
        list.await.map(Some)
    }

    fn excludes(&self, key: &Key) -> bool {
        let name = match key {
            Key::Id(id) => id,
            Key::Number(pid) => &pid.to_string(),
        };
        name == ROLLBACK_ID || self.exclude_producers.iter().any(|it| it.matches(name))
    }

    /// Finds all producers. An inventory fills the gaps if it has all that write to `topics`.
    pub(crate) async fn gather(
        &self,
        source: &mut ClusterClient,
        hidden: &Hidden,
        inventory: Option<&ClientList>,
        topics: &Names,
    ) -> Links {
        let mut found = Gathering::default();
        if let Err(error) = Box::pin(found.list_ids(source)).await {
            let gap = gap("the transactional IDs", &error);
            found.links.topic_gaps.insert(gap);
        }
        Box::pin(found.describe_producers(source)).await;
        if hidden.has_topics() {
            let reason = "the producers of hidden topics are unknown".to_owned();
            found.links.topic_gaps.insert(lasting(reason));
        }
        let is_whole = inventory.is_some_and(|it| found.add_inventory(it, &source.cluster.id));
        found.producers.retain(|key, _| !self.excludes(key));
        found
            .unseen
            .retain(|it| !self.excludes(&Key::Id(it.clone())));
        Box::pin(found.find_groups(source)).await;
        let unrecorded = found.unrecorded_writers(topics);
        let advice = match inventory {
            None => Some("--clients can replace that".to_owned()),
            Some(_) if !is_whole => Some("the client inventory is incomplete".to_owned()),
            Some(_) if unrecorded.is_empty() => None,
            Some(_) => Some(format!("the client inventory lacks {}", listed(unrecorded))),
        };
        for gaps in [&mut found.links.topic_gaps, &mut found.links.group_gaps] {
            let advised = std::mem::take(gaps).into_iter().filter_map(|it| {
                let reason = format!("{}; {}", it.reason, advice.as_ref()?);
                Some(Gap { reason, ..it })
            });
            *gaps = advised.collect();
        }
        if !found.unseen.is_empty() {
            found.links.topic_gaps.insert(lasting(format!(
                "no partition that was read remembers transactional ID {}, so its topics are \
                 unknown; pass an inventory that has it to --clients, or the ID to \
                 --exclude-producers",
                listed(&found.unseen)
            )));
        }
        Links {
            producers: found.producers.into_values().collect(),
            ..found.links
        }
        .with_instances_joined()
    }
}

impl Gathering {
    fn key(&self, pid: i64) -> Key {
        let id = self.ids.get(&pid);
        id.map_or(Key::Number(pid), |it| Key::Id(it.clone()))
    }

    fn producer(&mut self, key: Key) -> &mut Producer {
        if let Key::Id(id) = &key {
            self.unseen.remove(id);
        }
        self.producers
            .entry(key)
            .or_insert_with_key(|key| Producer {
                name: match key {
                    Key::Id(id) => format!("transactional ID {id}"),
                    Key::Number(pid) => format!("producer {pid}"),
                },
                is_transactional: matches!(key, Key::Id(_)),
                ..Producer::default()
            })
    }

    /// The transactional producers of `topics` that the inventory does not have.
    fn unrecorded_writers(&self, topics: &Names) -> Vec<String> {
        let is_recorded = |key: &Key, writer: &Producer| match key {
            Key::Id(id) => self.recorded.contains(id),
            // An inventory has no producer IDs.
            Key::Number(_) => self.recorded.iter().any(|id| {
                let known = self.producers.get(&Key::Id(id.clone()));
                known.is_some_and(|it| it.topics.is_superset(&writer.topics))
            }),
        };
        let writers = self.producers.iter().filter(|(key, it)| {
            it.is_transactional && !it.topics.is_disjoint(topics) && !is_recorded(key, it)
        });
        writers.map(|it| it.1.name.clone()).collect()
    }

    /// A coordinator remembers an ID for longer than a partition remembers its producer.
    async fn list_ids(&mut self, source: &mut ClusterClient) -> Result<(), ClientError> {
        for it in source.with_retries(transactions::list_all).await? {
            let id = it.transactional_id.to_string();
            if it.transaction_state.starts_with("Complete") {
                self.unseen.insert(id.clone());
            }
            self.ids.insert(it.producer_id.0, id);
        }
        let hidden = source.with_retries(Visibility::test_ids).await?;
        self.links.topic_gaps.extend(hidden.map(lasting));
        Ok(())
    }

    async fn describe_producers(&mut self, source: &mut ClusterClient) {
        let cluster = source.cluster.clone();
        let ids = cluster.partitions.keys();
        let ids = ids.filter(|it| it.topic == OFFSETS_TOPIC || !is_internal(&it.topic));
        let mut unread: BTreeMap<bool, (ClientError, Names)> = BTreeMap::new();
        let mut has_read = false;
        for (id, states) in source.producers(ids).await {
            let is_offsets = id.topic == OFFSETS_TOPIC;
            match states {
                Err(error) if is_offsets => {
                    // One partition stands for all.
                    self.links.group_gaps = [gap("the groups of the producers", &error)].into();
                }
                Err(error) => {
                    let entry = unread.entry(error.is_withheld());
                    entry.or_insert((error, Names::new())).1.insert(id.topic);
                }
                Ok(states) => {
                    has_read = true;
                    for state in states {
                        let pid = state.producer_id.0;
                        let producer = self.producer(self.key(pid));
                        // Only a marker has a coordinator epoch.
                        producer.is_transactional |=
                            state.coordinator_epoch >= 0 || state.current_txn_start_offset >= 0;
                        if is_offsets {
                            let writes = self.committers.entry(id.clone()).or_default();
                            writes.insert(pid, state.last_timestamp);
                        } else if !producer.topics.contains(&id.topic) {
                            producer.topics.insert(id.topic.clone());
                        }
                    }
                }
            }
        }
        for (error, topics) in unread.into_values() {
            let subject = format!("the producers of {}", listed(&topics));
            self.links.topic_gaps.insert(gap(&subject, &error));
        }
        if !cluster.topics.contains_key(OFFSETS_TOPIC) {
            self.links.group_gaps.insert(lasting(format!(
                "the groups of the producers are unknown, because the source lists no \
                 {OFFSETS_TOPIC}"
            )));
        }
        if has_read {
            let broker = configs::for_any_broker(&mut source.client).await;
            let limit = broker.iter().find_map(|it| {
                let ms = configs::value(it, "producer.id.expiration.ms")?;
                Some(jiff::SignedDuration::from_millis(ms.parse().ok()?))
            });
            let period = limit.map_or("an unknown period".to_owned(), |it| {
                format!("the last {it:#}")
            });
            let evidence = format!("the producers that partitions remember, for {period}");
            self.links.evidence.push(evidence);
        }
    }

    /// Returns whether the inventory is complete.
    fn add_inventory(&mut self, list: &ClientList, cluster_id: &str) -> bool {
        if list.cluster_id != cluster_id {
            let reason = format!(
                "--clients is of cluster {}, not of {cluster_id}",
                list.cluster_id
            );
            self.links.topic_gaps.insert(lasting(reason));
            return false;
        }
        let mut is_whole = list.evicted == 0 && list.missing_brokers.is_empty();
        for client in &list.clients {
            // An older release does not record what each ID uses.
            let mut ids = client.transactional_ids.iter();
            let commits = client.apis.iter().any(|it| it.key == ApiKey::EndTxn as i16);
            is_whole &= ids.all(|it| client.transactions.contains_key(it));
            is_whole &= !(client.truncated && commits);
            for (id, used) in client
                .transactions
                .iter()
                .filter(|it| !it.1.topics.is_empty() || !it.1.groups.is_empty())
            {
                let producer = self.producer(Key::Id(id.clone()));
                producer.topics.extend(used.topics.iter().cloned());
                producer.groups.extend(used.groups.iter().cloned());
                self.recorded.insert(id.clone());
            }
        }
        let since = rfc3339(list.since_ms);
        let until = rfc3339(list.as_of_ms);
        let part = if is_whole { "the" } else { "an incomplete" };
        let evidence = format!("{part} client inventory from {since} to {until}");
        self.links.evidence.push(evidence);
        is_whole && !list.clients.is_empty()
    }

    async fn find_groups(&mut self, source: &mut ClusterClient) {
        let mut budget = SCAN_BYTES_MAX;
        for (id, mut writes) in std::mem::take(&mut self.committers) {
            writes.retain(|pid, _| self.producers.contains_key(&self.key(*pid)));
            if let Err(error) = self.scan(source, &id, &mut writes, &mut budget).await {
                let gap = gap("the groups of the producers", &error);
                self.links.group_gaps.insert(gap);
                return;
            }
            if budget == 0 && !writes.is_empty() {
                self.links.group_gaps.insert(lasting(format!(
                    "the search for the groups of the producers stopped after 256 MiB of \
                     {OFFSETS_TOPIC}"
                )));
            }
        }
        if budget < SCAN_BYTES_MAX {
            let evidence = format!("their commits in {OFFSETS_TOPIC}");
            self.links.evidence.push(evidence);
        }
    }

    /// Reads until it has found a commit of each producer, and removes those from `wanted`. If
    /// compaction has left none, another producer has taken over the group.
    async fn scan(
        &mut self,
        source: &mut ClusterClient,
        id: &PartitionId,
        wanted: &mut LastWrites,
        budget: &mut usize,
    ) -> Result<(), ClientError> {
        let Some(since_ms) = wanted.values().min().map(|it| (it - SCAN_LEAD_MS).max(0)) else {
            return Ok(());
        };
        let bounds = all(source.bounds([id]).await)?[id];
        let leaders = [(id.clone(), source.cluster.leader(id)?.to_owned())].into();
        let recent = offsets_at(&mut source.client, &leaders, [id], since_ms).await?;
        let recent = recent.into_values().flatten().next().unwrap_or(bounds.end);
        let pids = wanted.clone();
        for range in [recent..bounds.end, bounds.start..recent] {
            let mut position = range.start;
            while position < range.end && !wanted.is_empty() && *budget > 0 {
                let fetch = source.fetch_one(id, position, Isolation::ReadUncommitted);
                let data = fetch.await?.map(|it| it.data).unwrap_or_default();
                check(data.error_code, || id.to_string())?;
                *budget = budget.saturating_sub(data.records.as_ref().map_or(0, bytes::Bytes::len));
                let next = visit(data, position, |it| {
                    let fields = it.record.key.zip(it.record.value);
                    let fields = fields.filter(|_| pids.contains_key(&it.producer_id));
                    if let Some(commit) = fields.and_then(|(key, value)| offset_commit(key, value))
                    {
                        wanted.remove(&it.producer_id);
                        let producer = self.producer(self.key(it.producer_id));
                        producer.groups.insert(commit.group.to_owned());
                    }
                });
                let next = next.map_err(ClientError::Rejected)?;
                if next == position {
                    let reason = format!("{id} returns no records from offset {position}");
                    return Err(ClientError::Rejected(reason));
                }
                position = next;
            }
        }
        Ok(())
    }
}
