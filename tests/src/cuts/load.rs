//! Clients that record every acknowledgement until the broker dies.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use bytes::Bytes;
use kafka_protocol::messages::{
    AddPartitionsToTxnResponse, EndTxnRequest, ProduceRequest, ProduceResponse,
};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::ledger::{Ledger, Sent, timestamp_of};
use super::{DATA, GROUP, SIZES, TRANSACTIONAL_ID, TXN_TOPIC};
use crate::raw::batch::{BatchSpec, CRC_AT, CRC_FROM, Record};
use crate::raw::txn::{self, Dialect};
use crate::raw::{RawClient, fetch, group, ops};

/// Maximum batches sent to each partition, a few megabytes in total.
const BATCHES_MAX: [usize; SIZES.len()] = [150, 60, 10, 3];
/// Maximum batches in flight per partition.
const WINDOW: usize = 3;
/// Maximum number of transactions, and of offset commits.
const OTHERS_MAX: usize = 25;
/// Version of Produce without transactions.
pub(super) const PRODUCE_VERSION: i16 = 9;
/// Maximum retries of a request.
const TRIES: u32 = 1000;
/// COORDINATOR_LOAD_IN_PROGRESS (14), COORDINATOR_NOT_AVAILABLE (15), NOT_COORDINATOR (16),
/// NOT_ENOUGH_REPLICAS (19) and CONCURRENT_TRANSACTIONS (51).
const RETRIABLE: [i16; 5] = [14, 15, 16, 19, 51];
const RETRY_BACKOFF: Duration = Duration::from_millis(5);

/// State shared by the clients.
#[derive(Debug, Clone)]
pub(super) struct Shared {
    pub(super) address: String,
    pub(super) ledger: Arc<Mutex<Ledger>>,
    /// Counts acknowledgements.
    pub(super) acks: watch::Sender<u64>,
}

impl Shared {
    fn count_ack(&self) {
        self.acks.send_modify(|acks| *acks += 1);
    }

    /// Saves the first failed check, because the clients' own errors are ignored after a kill.
    pub(super) fn record_violation(&self, outcome: Result<()>) -> Result<()> {
        if let Err(error) = &outcome {
            let mut ledger = self.ledger.lock();
            ledger.violation.get_or_insert_with(|| format!("{error:#}"));
        }
        outcome
    }
}

/// Batch `number` of a partition, of about `size` bytes and one to three records.
pub(super) fn batch(seed: u64, partition: usize, number: usize, size: usize) -> Bytes {
    let mut random = fastrand::Rng::with_seed(seed ^ (partition * 1_000_003 + number) as u64);
    let records = 1 + number % 3;
    let value = || {
        let mut value = vec![0; (size / records).saturating_sub(64)];
        random.fill(&mut value);
        Record::value(value)
    };
    let spec = BatchSpec {
        timestamp_ms: timestamp_of(number),
        records: std::iter::repeat_with(value).take(records).collect(),
        ..BatchSpec::default()
    };
    spec.build()
}

/// The CRC and length that identify a batch.
pub(super) fn sent(batch: &Bytes) -> Sent {
    let mut crc = [0; 4];
    crc.copy_from_slice(&batch[CRC_AT..CRC_FROM]);
    Sent {
        crc: u32::from_be_bytes(crc),
        len: batch.len(),
    }
}

/// The error code and base offset of the first partition.
pub(super) fn produce_result(response: &ProduceResponse) -> Option<(i16, i64)> {
    let partition = response.responses.first()?.partition_responses.first()?;
    Some((partition.error_code, partition.base_offset))
}

fn add_error_code(response: &AddPartitionsToTxnResponse) -> Option<i16> {
    let topic = response.results_by_topic_v3_and_below.first()?;
    Some(topic.results_by_partition.first()?.partition_error_code)
}

/// Appends to one partition, several batches at a time.
pub(super) async fn produce(shared: Shared, seed: u64, partition: usize) -> Result<()> {
    let mut client = RawClient::connect(&shared.address).await?;
    let mut waiting = VecDeque::new();
    let mut left = BATCHES_MAX[partition];
    loop {
        while left > 0 && waiting.len() < WINDOW {
            left -= 1;
            let number = shared.ledger.lock().logs[partition].next();
            let batch = batch(seed, partition, number, SIZES[partition]);
            shared.ledger.lock().logs[partition].send(sent(&batch));
            let index = i32::try_from(partition)?;
            let request = ops::produce_request(DATA, index, batch);
            waiting.push_back(number);
            client.send(&request, PRODUCE_VERSION).await?;
        }
        let Some(number) = waiting.pop_front() else {
            return Ok(());
        };
        let (_, response) = client.receive::<ProduceRequest>(PRODUCE_VERSION).await?;
        let Some((0, base)) = produce_result(&response) else {
            continue;
        };
        let result = shared.ledger.lock().logs[partition].acknowledged(number, base);
        shared.record_violation(result)?;
        shared.count_ack();
    }
}

/// Follows all partitions from `ends` on.
pub(super) async fn consume(shared: Shared, mut ends: Vec<(i32, i64)>) -> Result<()> {
    let mut client = RawClient::connect(&shared.address).await?;
    loop {
        for response in fetch::fetch(&mut client, DATA, &ends, 200, 1 << 20).await? {
            if response.error_code != 0 {
                continue;
            }
            for stored in fetch::batches(&response.records)? {
                let index = usize::try_from(response.partition)?;
                let result = shared.ledger.lock().logs[index].fetched(&stored);
                shared.record_violation(result)?;
                ends[index].1 = stored.last + 1;
            }
        }
    }
}

/// Runs transactions sequentially, and aborts every third.
pub(super) async fn transact(
    shared: Shared,
    session: txn::Session,
    dialect: Dialect,
) -> Result<()> {
    let mut client = RawClient::connect(&shared.address).await?;
    let (pid, mut epoch) = session;
    let mut pace = tokio::time::interval(RETRY_BACKOFF);
    let mut sequence = 0;
    for round in 0..OTHERS_MAX {
        let number = shared.ledger.lock().transactions.begin(round % 3 != 2);
        if dialect == Dialect::V1 {
            let add = txn::add_request(TRANSACTIONAL_ID, (pid, epoch), TXN_TOPIC, 0);
            let mut tries = 0;
            loop {
                match add_error_code(&client.call(&add, txn::ADD_VERSION).await?) {
                    Some(0) => break,
                    Some(code) if RETRIABLE.contains(&code) && tries < TRIES => tries += 1,
                    other => bail!("AddPartitionsToTxn: {other:?}"),
                }
                pace.tick().await;
            }
        }
        let spec = BatchSpec {
            producer_id: pid,
            producer_epoch: epoch,
            base_sequence: sequence,
            attributes: txn::TRANSACTIONAL,
            timestamp_ms: timestamp_of(number),
            records: vec![Record::value(vec![b't'; 100])],
        };
        let request = txn::produce_request(TRANSACTIONAL_ID, TXN_TOPIC, 0, spec.build());
        let mut tries = 0;
        loop {
            let response = client.call(&request, dialect.produce_version()).await?;
            match produce_result(&response) {
                Some((0, _)) => break,
                // Retrying the same batch is safe, because the broker deduplicates it.
                Some((code, _)) if RETRIABLE.contains(&code) && tries < TRIES => tries += 1,
                other => bail!("a transactional Produce: {other:?}"),
            }
            pace.tick().await;
        }
        shared.ledger.lock().transactions.wrote(number);
        shared.count_ack();
        let commit = round % 3 != 2;
        shared.ledger.lock().transactions.end_requested(number);
        let end = txn::end_request(TRANSACTIONAL_ID, (pid, epoch), commit);
        let mut tries = 0;
        let ended = loop {
            let response = client
                .call::<EndTxnRequest>(&end, dialect.end_version())
                .await?;
            match response.error_code {
                0 => break response,
                code if RETRIABLE.contains(&code) && tries < TRIES => tries += 1,
                code => bail!("EndTxn: {code}"),
            }
            pace.tick().await;
        };
        shared.ledger.lock().transactions.ended(number);
        shared.count_ack();
        match dialect {
            Dialect::V1 => sequence += 1,
            Dialect::V2 => epoch = ended.producer_epoch,
        }
    }
    Ok(())
}

/// Commits higher and higher offsets.
pub(super) async fn commit(shared: Shared) -> Result<()> {
    let mut client = RawClient::connect(&shared.address).await?;
    for _ in 0..OTHERS_MAX {
        let offset = {
            let mut ledger = shared.ledger.lock();
            ledger.committed.1 += 1;
            ledger.committed.1
        };
        group::commit(&mut client, GROUP, ("", -1), DATA, &[(0, offset)]).await?;
        shared.ledger.lock().committed.0 = offset;
        shared.count_ack();
    }
    Ok(())
}

/// Creates and deletes topics, and requests producer IDs.
pub(super) async fn administer(shared: Shared, round: u32) -> Result<()> {
    let mut client = RawClient::connect(&shared.address).await?;
    for number in 0..3 {
        let name = format!("made-{round}-{number}");
        let created = ops::create_topic(&mut client, &name, 1, &[]).await?;
        let id = created.topics.first().map(|topic| topic.topic_id);
        shared
            .ledger
            .lock()
            .created
            .insert(name.clone(), id.unwrap_or_default());
        shared.count_ack();
        let (id, _) = ops::init_producer_id(&mut client).await?;
        let fresh = shared.ledger.lock().producer_ids.insert(id);
        shared.record_violation(if fresh {
            Ok(())
        } else {
            Err(anyhow!("producer id {id} was used before"))
        })?;
        if number != 1 {
            continue;
        }
        // The topic's state is unknown until the response arrives.
        shared.ledger.lock().created.remove(&name);
        ops::delete_topic(&mut client, &name).await?;
        shared.ledger.lock().deleted.insert(name);
        shared.count_ack();
    }
    Ok(())
}
