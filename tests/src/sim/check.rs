//! The final checks: each log against the history, and the deduplication window against a naive
//! model that only replays the log.

use std::collections::{BTreeMap, BTreeSet};

use gateway::api::ApiResponse;
use kafka_protocol::error::ResponseError;

use super::admin;
use super::clients::{Client, ReadBatch, Target, read_batches};
use super::history::{BatchId, RecordId, TopicPartition};
use super::net::Connection;
use super::producer::produce_request;
use super::reader::{contiguous, fetch_request};
use super::txns;
use crate::raw::batch::{BatchSpec, Record};

/// Batches in the deduplication window.
const WINDOW: usize = 5;
/// Maximum retries after retriable errors.
const RETRIES_MAX: u32 = 200;

/// Why a check could not be made.
pub(crate) type Failure = String;

/// Checks everything against a broker without faults.
pub(crate) async fn check(client: &Client) -> Result<(), Failure> {
    let connection = client.connect().await;
    let (targets, offline) = check_topics(client, &connection).await?;
    for target in targets.iter().filter(|target| {
        !txns::is_topic(&target.name) && target.name != super::shares::dead_letters::TOPIC
    }) {
        for partition in 0..target.partitions {
            let tp = (target.id, partition);
            if offline.contains(&tp) {
                continue;
            }
            let log = read_log(client, &connection, tp, 0).await?;
            let committed = read_log(client, &connection, tp, 1).await?;
            let [all, stable] = [&log, &committed].map(|log| {
                // Compares offsets, because merging files may drop a batch that compaction emptied.
                let offsets = log
                    .batches
                    .iter()
                    .flat_map(|batch| batch.offsets.iter().copied());
                offsets.collect::<Vec<_>>()
            });
            if all != stable {
                let message = format!("{tp:?}: the isolations differ: {all:?}, {stable:?}");
                client.history.violation(&message);
            }
            check_against_history(client, tp, &log);
            if client.history.failed() {
                return Ok(());
            }
            if log.start == 0 && !client.history.compacts() {
                check_dedupe_window(client, &connection, target, tp, &log.batches).await?;
            }
        }
    }
    let known: BTreeSet<_> = targets.iter().map(|target| target.id).collect();
    for tp in client.history.partitions() {
        if !known.contains(&tp.0) && !client.history.may_be_deleted(tp.0) {
            let message = format!("{tp:?} is gone, and no client deleted its topic");
            client.history.violation(&message);
        }
    }
    Ok(())
}

/// Checks that the expected topics exist with all partitions online. Returns the topics, and the
/// partitions that a power cut without fsync corrupted.
async fn check_topics(
    client: &Client,
    connection: &Connection,
) -> Result<(Vec<Target>, BTreeSet<TopicPartition>), Failure> {
    let mut offline = BTreeSet::new();
    let listed = client.metadata(connection, None, false).await;
    let listed = listed.ok_or("no response to Metadata")?;
    let mut targets = Vec::new();
    for topic in &listed {
        admin::record_topic(client, topic);
        let is_healthy = topic.error_code == 0
            && topic
                .partitions
                .iter()
                .all(|p| p.error_code == 0 && p.leader_id.0 == 0);
        let leaderless = topic.partitions.iter().filter(|p| p.error_code == 5);
        offline.extend(leaderless.map(|p| (topic.topic_id, p.partition_index)));
        if !is_healthy && client.history.durable() {
            client
                .history
                .violation(&format!("topic {topic:?} is not whole"));
        }
        targets.push(Target {
            id: topic.topic_id,
            name: topic
                .name
                .as_ref()
                .map_or_else(String::new, |n| n.to_string()),
            partitions: i32::try_from(topic.partitions.len()).unwrap_or(0),
        });
    }
    for (id, state) in client.history.topics() {
        let exists = targets.iter().any(|target| target.id == id);
        if exists && state.deleted {
            client.history.violation(&format!("{state:?} {id} is back"));
        }
        if !exists && !state.delete_sent {
            client.history.violation(&format!("{state:?} {id} is gone"));
        }
    }
    Ok((targets, offline))
}

/// A whole log, as read at one isolation level.
#[derive(Default)]
pub(crate) struct Log {
    pub(crate) batches: Vec<ReadBatch>,
    /// The log start offset; retention has deleted earlier records.
    pub(crate) start: i64,
    /// Producer ids and first offsets of aborted transactions, each once.
    pub(crate) aborted: Vec<(i64, i64)>,
    pub(crate) high_watermark: i64,
    pub(crate) last_stable: i64,
}

/// Reads a log up to the high watermark, or up to the last stable offset for read_committed.
pub(crate) async fn read_log(
    client: &Client,
    connection: &Connection,
    tp: TopicPartition,
    isolation: i8,
) -> Result<Log, Failure> {
    let mut log = Log::default();
    let mut next = 0;
    let mut tries = 0;
    loop {
        let request = fetch_request(&BTreeMap::from([(tp, next)]), 0, -1, isolation, 0);
        let response = client.call(connection, request, 13).await;
        let Some(ApiResponse::Fetch(reply)) = response else {
            return Err(format!("no response to a read of {tp:?}"));
        };
        let partition = reply
            .topics
            .first()
            .and_then(|topic| topic.partitions.first());
        let partition = partition.ok_or("an empty response to Fetch")?;
        match ResponseError::try_from_code(partition.error_code) {
            None => {}
            Some(ResponseError::OffsetOutOfRange)
                if next == 0 && client.history.has_retention() =>
            {
                let start = client.log_start_offset(connection, tp).await;
                log.start = start
                    .filter(|start| *start > 0)
                    .ok_or("a log without a start")?;
                next = log.start;
                continue;
            }
            Some(error) if error.is_retriable() && tries < RETRIES_MAX => {
                tries += 1;
                client.pause(10, 20).await;
                continue;
            }
            Some(error) => return Err(format!("a read of {tp:?} from {next}: {error:?}")),
        }
        let batches = read_batches(&partition.records)?;
        let end_offset = contiguous(next, &batches, client.history.compacts());
        next = end_offset.map_err(|why| format!("{tp:?}: {why}"))?;
        log.batches.extend(batches);
        log.aborted
            .extend(partition.aborted_transactions.iter().flatten());
        log.high_watermark = partition.high_watermark;
        log.last_stable = partition.last_stable_offset;
        let end = match isolation {
            0 => partition.high_watermark,
            _ => partition.last_stable_offset,
        };
        if next >= end {
            log.aborted.sort_unstable();
            log.aborted.dedup();
            return Ok(log);
        }
    }
}

/// Checks a log's offsets, acknowledged records and sequence order against the history.
fn check_against_history(client: &Client, tp: TopicPartition, log: &Log) {
    let history = &client.history;
    let mut at: BTreeMap<RecordId, i64> = BTreeMap::new();
    let mut newest: BTreeMap<u8, i64> = BTreeMap::new();
    let mut last: BTreeMap<u32, i32> = BTreeMap::new();
    let mut end = log.start;
    for batch in &log.batches {
        end = batch.header.last_offset() + 1;
        for (offset, record) in batch.with_offsets() {
            history.seen(tp, offset, record);
            newest.insert(record.key(), offset);
            if let Some(before) = at.insert(record, offset) {
                history.violation(&format!("{record:?} is at {before} and at {offset}"));
            }
            let before = last.insert(record.session, record.sequence);
            if before.is_some_and(|before| before >= record.sequence) {
                history.violation(&format!("{record:?} at {offset} lies behind {before:?}"));
            }
            if history.producer_id(record.session) != Some(batch.header.producer_id.0) {
                history.violation(&format!("{record:?} at {offset} has another producer id"));
            }
        }
    }
    for (batch, ack) in history.acknowledged() {
        if batch.first.tp != tp {
            continue;
        }
        let records = batch.records().zip(ack.offset..);
        for (record, offset) in records.filter(|(_, offset)| *offset >= log.start) {
            let found = at.get(&record).copied();
            let newer = newest
                .get(&record.key())
                .is_some_and(|newest| *newest > offset);
            if found.is_none() && newer && history.compacts() {
                continue;
            }
            if found != Some(offset) {
                history.violation(&format!(
                    "{record:?} was acknowledged at {offset} by {} and is at {found:?}",
                    ack.server
                ));
                return;
            }
        }
    }
    let (seen, shown) = history.known(tp);
    let gone = seen.range(end..).next();
    if gone.is_some() || shown > end {
        history.violation(&format!(
            "{tp:?} ends at {end}; {gone:?} was seen, and an end of {shown} was shown"
        ));
    }
    for batch in history.rejections() {
        let justified = last
            .get(&batch.first.session)
            .is_some_and(|sequence| *sequence > batch.first.sequence);
        // Retention or compaction may have deleted the record that justifies the rejection.
        let is_complete = log.start == 0 && !history.compacts();
        if batch.first.tp == tp && history.durable() && is_complete && !justified {
            history.violation(&format!(
                "{batch:?} was next and was rejected as out of order"
            ));
        }
    }
}

/// The Produce result that the model expects for a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Expected {
    Duplicate(i64),
    Appended(i64),
    OutOfOrder,
}

/// Producer state, rebuilt only by replaying the log.
#[derive(Default)]
struct Model {
    end: i64,
    producers: BTreeMap<i64, Vec<(i32, i32, i64)>>,
}

impl Model {
    fn replay(log: &[ReadBatch]) -> Self {
        let mut model = Self::default();
        for batch in log {
            let header = &batch.header;
            let first = header.base_sequence.0;
            model.append(header.producer_id.0, first, header.records_count);
        }
        model
    }

    fn append(&mut self, producer_id: i64, first: i32, count: i32) {
        let batches = self.producers.entry(producer_id).or_default();
        batches.push((first, first + count - 1, self.end));
        self.end += i64::from(count);
    }

    fn expect(&self, producer_id: i64, first: i32, count: i32) -> Expected {
        let Some(batches) = self.producers.get(&producer_id) else {
            return Expected::Appended(self.end);
        };
        let window = batches.iter().rev().take(WINDOW);
        let mut same = window.filter(|(f, l, _)| *f == first && *l == first + count - 1);
        if let Some((_, _, offset)) = same.next() {
            return Expected::Duplicate(*offset);
        }
        match batches.last() {
            Some((_, last, _)) if *last + 1 == first => Expected::Appended(self.end),
            _ => Expected::OutOfOrder,
        }
    }
}

/// Probes deduplication for each producer with its last batches, older ones, and new ones.
async fn check_dedupe_window(
    client: &Client,
    connection: &Connection,
    target: &Target,
    tp: TopicPartition,
    log: &[ReadBatch],
) -> Result<(), Failure> {
    let mut model = Model::replay(log);
    let mut sessions: BTreeMap<u32, Vec<BatchId>> = BTreeMap::new();
    for batch in log {
        if let Some(first) = batch.records.first() {
            let id = BatchId {
                first: *first,
                count: batch.header.records_count,
            };
            sessions.entry(first.session).or_default().push(id);
        }
    }
    for (batch, _) in client.history.forgotten() {
        if batch.first.tp == tp {
            sessions.entry(batch.first.session).or_default().push(batch);
        }
    }
    for (session, mut batches) in sessions {
        batches.sort_unstable();
        batches.dedup();
        let skipped = batches.len().saturating_sub(WINDOW + 3);
        let mut probes = batches.split_off(skipped);
        let Some(last) = probes.last().copied() else {
            continue;
        };
        let next = last.first.sequence + last.count;
        for (sequence, count) in [(next + 7, 1), (next, 2), (next, 2), (next + 2, 1)] {
            let first = RecordId {
                session,
                tp,
                sequence,
            };
            probes.push(BatchId { first, count });
        }
        for batch in probes {
            probe(client, connection, target, &mut model, batch).await?;
        }
    }
    Ok(())
}

async fn probe(
    client: &Client,
    connection: &Connection,
    target: &Target,
    model: &mut Model,
    batch: BatchId,
) -> Result<(), Failure> {
    let producer_id = client.history.producer_id(batch.first.session);
    let producer_id = producer_id.ok_or("a session that no client began")?;
    let spec = BatchSpec {
        producer_id,
        producer_epoch: 0,
        base_sequence: batch.first.sequence,
        timestamp_ms: client.env.clock.wall_ms(),
        records: batch
            .records()
            .map(|r| Record::value(r.payload(0)))
            .collect(),
        ..BatchSpec::default()
    };
    let request = produce_request(target, true, batch.first.tp.1, &spec.build());
    let response = client.call(connection, request, 13).await;
    let Some(ApiResponse::Produce(response)) = response else {
        return Err("no response to Produce".to_owned());
    };
    let partition = response
        .responses
        .first()
        .and_then(|topic| topic.partition_responses.first());
    let partition = partition.ok_or("an empty response to Produce")?;
    let expected = model.expect(producer_id, batch.first.sequence, batch.count);
    let (code, offset) = (partition.error_code, partition.base_offset);
    let is_expected = match expected {
        Expected::Duplicate(at) | Expected::Appended(at) => code == 0 && offset == at,
        Expected::OutOfOrder => {
            ResponseError::try_from_code(code) == Some(ResponseError::OutOfOrderSequenceNumber)
        }
    };
    if !is_expected {
        client.history.violation(&format!(
            "{batch:?} of {producer_id} returned {code} at {offset}; the log says \
             {expected:?}"
        ));
    }
    if let Expected::Appended(_) = expected {
        model.append(producer_id, batch.first.sequence, batch.count);
    }
    Ok(())
}
