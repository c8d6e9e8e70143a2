//! Idempotent produce.

use anyhow::{Context as _, Result};
use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    DescribeProducersRequest, DescribeProducersResponse, FetchRequest, ProduceRequest,
};
use uuid::Uuid;

use super::super::play::{P, Play, batch_timestamp, only, plain};
use super::reading::fetch;
use crate::raw::batch::{Record, seal, with_timestamps};
use crate::raw::{ops, txn};
use crate::wallclock::now_ms;

/// Longer than `producer.id.expiration.ms`.
const A_DAY: i64 = 25 * 3_600_000;

/// Creates the topic and produces the batches, each with its expected error code and base offset.
async fn produce_all(play: &mut Play, steps: &[(P, i16, i64)], end: i64) -> Result<()> {
    play.create(1, &[]).await?;
    for (batch, code, base) in steps {
        play.produce(batch.batch(), *code, *base).await?;
    }
    play.expect_end_offset(end).await
}

pub(super) async fn first_batch(play: &mut Play) -> Result<()> {
    produce_all(play, &[(P(7, 0, 0, 3), 0, 0)], 3).await
}

pub(super) async fn unknown_producer_with_nonzero_sequence(play: &mut Play) -> Result<()> {
    let steps = [(P(-1, -1, -1, 10), 0, 0), (P(7, 0, 5, 1), 0, 10)];
    produce_all(play, &steps, 11).await
}

pub(super) async fn duplicate_batch(play: &mut Play) -> Result<()> {
    let steps = [(P(7, 0, 0, 3), 0, 0), (P(7, 0, 0, 3), 0, 0)];
    produce_all(play, &steps, 3).await
}

pub(super) async fn duplicate_window_of_five(play: &mut Play) -> Result<()> {
    let sent = |sequence: i32| (P(7, 0, sequence, 1), 0, i64::from(sequence));
    let steps = [
        sent(0),
        sent(1),
        sent(2),
        sent(3),
        sent(4),
        sent(0),
        sent(3),
    ];
    produce_all(play, &steps, 5).await?;
    // A batch that has left the window gets OUT_OF_ORDER_SEQUENCE_NUMBER (45), never
    // DUPLICATE_SEQUENCE_NUMBER (46).
    play.produce(P(7, 0, 5, 1).batch(), 0, 5).await?;
    play.produce(P(7, 0, 0, 1).batch(), 45, -1).await
}

pub(super) async fn same_sequence_with_other_count(play: &mut Play) -> Result<()> {
    let steps = [(P(7, 0, 0, 3), 0, 0), (P(7, 0, 0, 2), 45, -1)];
    produce_all(play, &steps, 3).await
}

pub(super) async fn batch_spanning_two_earlier_ones(play: &mut Play) -> Result<()> {
    let steps = [
        (P(7, 0, 0, 3), 0, 0),
        (P(7, 0, 3, 3), 0, 3),
        (P(7, 0, 0, 6), 45, -1),
    ];
    produce_all(play, &steps, 6).await
}

pub(super) async fn stale_epoch(play: &mut Play) -> Result<()> {
    let steps = [
        (P(7, 0, 0, 3), 0, 0),
        (P(7, 1, 0, 1), 0, 3),
        (P(7, 0, 3, 1), 47, -1),
    ];
    produce_all(play, &steps, 4).await
}

pub(super) async fn new_epoch_with_nonzero_sequence(play: &mut Play) -> Result<()> {
    let steps = [
        (P(7, 0, 0, 3), 0, 0),
        (P(7, 1, 3, 1), 45, -1),
        (P(7, 0, 3, 1), 0, 3),
    ];
    produce_all(play, &steps, 4).await
}

pub(super) async fn sequence_wraps_between_batches(play: &mut Play) -> Result<()> {
    let steps = [(P(7, 0, i32::MAX, 1), 0, 0), (P(7, 0, 0, 1), 0, 1)];
    produce_all(play, &steps, 2).await
}

pub(super) async fn sequence_wraps_within_a_batch(play: &mut Play) -> Result<()> {
    let steps = [
        (P(7, 0, 2_147_483_645, 1), 0, 0),
        (P(7, 0, 2_147_483_646, 4), 0, 1),
        (P(7, 0, 2, 1), 0, 5),
    ];
    produce_all(play, &steps, 6).await
}

pub(super) async fn duplicate_of_wrapping_batch(play: &mut Play) -> Result<()> {
    let straddles = P(7, 0, 2_147_483_646, 4);
    produce_all(play, &[(straddles, 0, 0), (straddles, 0, 0)], 4).await
}

pub(super) async fn negative_sequence(play: &mut Play) -> Result<()> {
    produce_all(play, &[(P(7, 0, -1, 1), 87, -1)], 0).await
}

/// Replaces bytes, and recomputes the length and CRC.
fn patched(batch: &Bytes, at: usize, with: &[u8]) -> Result<Bytes> {
    let mut bytes = BytesMut::from(&batch[..]);
    let place = bytes.get_mut(at..at + with.len()).context("too short")?;
    place.copy_from_slice(with);
    seal(&mut bytes);
    Ok(bytes.freeze())
}

/// Sends a request that must be rejected and must append nothing.
async fn expect_rejected(play: &mut Play, records: Bytes, version: i16, code: i16) -> Result<()> {
    let request = ops::produce_request(&play.topic(), 0, records);
    let response = play.call(&request, version).await?;
    let reply = only(&only(&response.responses)?.partition_responses)?;
    play.expect("Produce", reply.error_code, code);
    play.expect_end_offset(0).await
}

pub(super) async fn two_batches_in_one_partition(play: &mut Play) -> Result<()> {
    play.create(1, &[]).await?;
    let good = P(7, 0, 0, 2).batch();
    let two = Bytes::from([&good[..], &good[..]].concat());
    expect_rejected(play, two, 9, 87).await
}

pub(super) async fn bad_magic_empty_records_and_early_zstd(play: &mut Play) -> Result<()> {
    play.create(1, &[]).await?;
    let good = P(7, 0, 0, 2).batch();
    let mut old = BytesMut::from(&good[..]);
    old[16] = 1;
    expect_rejected(play, old.freeze(), 9, 87).await?;
    expect_rejected(play, Bytes::new(), 9, 87).await?;
    expect_rejected(play, patched(&good, 21, &[0, 4])?, 6, 76).await
}

pub(super) async fn nonzero_base_offset(play: &mut Play) -> Result<()> {
    play.create(1, &[]).await?;
    let batch = patched(&P(7, 0, 0, 2).batch(), 0, &1_i64.to_be_bytes())?;
    expect_rejected(play, batch, 9, 87).await
}

pub(super) async fn wrong_last_offset_delta(play: &mut Play) -> Result<()> {
    play.create(1, &[]).await?;
    let batch = patched(&P(7, 0, 0, 2).batch(), 23, &2_i32.to_be_bytes())?;
    expect_rejected(play, batch, 9, 87).await
}

pub(super) async fn timestamp_in_the_future(play: &mut Play) -> Result<()> {
    play.create(1, &[]).await?;
    let batch = with_timestamps(now_ms(), &[0, 2 * 3_600_000, 0])?;
    let request = ops::produce_request(&play.topic(), 0, batch);
    let response = play.call(&request, 9).await?;
    let reply = only(&only(&response.responses)?.partition_responses)?;
    let named: Vec<i32> = reply.record_errors.iter().map(|e| e.batch_index).collect();
    play.expect("Produce", (reply.error_code, named), (32, vec![1]));
    play.expect_end_offset(0).await
}

pub(super) async fn log_append_time(play: &mut Play) -> Result<()> {
    let configs = [("message.timestamp.type", "LogAppendTime")];
    play.create(1, &configs).await?;
    let request = ops::produce_request(&play.topic(), 0, P(7, 0, 0, 1).batch());
    let response = play.call(&request, 9).await?;
    let reply = only(&only(&response.responses)?.partition_responses)?;
    let stored = stored(play).await?;
    let bits = stored.get(22).context("no batch")? & 0x08;
    let stamped = stored[35..43] == reply.log_append_time_ms.to_be_bytes();
    let valid = stored[17..21] == crc32c::crc32c(&stored[21..]).to_be_bytes();
    play.record("stored", &(bits, stamped, valid));
    play.expect("bit 3, time, CRC", (bits, stamped, valid), (8, true, true));
    Ok(())
}

/// The bytes of the first batch.
async fn stored(play: &mut Play) -> Result<Bytes> {
    let request: FetchRequest = fetch(&play.topic(), &[(0, 0)]);
    let response = play.call_unrecorded(&request, 12).await?;
    let partition = only(&only(&response.responses)?.partitions)?;
    partition.records.clone().context("no records")
}

pub(super) async fn compacted_topic_needs_keys(play: &mut Play) -> Result<()> {
    let topic = super::admin::creatable(&play.topic(), 1, &[("cleanup.policy", "compact")]);
    let request = super::admin::create_request(vec![topic]);
    let created = play.call_unrecorded(&request, 5).await?;
    let code = only(&created.topics)?.error_code;
    play.record("CreateTopics", &code);
    play.expect("CreateTopics", code, 0);
    if code != 0 {
        return Ok(());
    }
    let topic = play.topic();
    ops::await_topic(play.client(), &topic, 1).await?;
    let mut spec = P(7, 0, 0, 0).spec();
    let keyed = Record {
        key: Some(Bytes::from_static(b"k")),
        ..Record::value("v")
    };
    spec.records = vec![Record::value("v"), keyed];
    let request = ops::produce_request(&topic, 0, spec.build());
    let response = play.call(&request, 9).await?;
    let reply = only(&only(&response.responses)?.partition_responses)?;
    let named: Vec<i32> = reply.record_errors.iter().map(|e| e.batch_index).collect();
    play.expect("Produce", (reply.error_code, named), (87, vec![0]));
    Ok(())
}

pub(super) async fn acks_values(play: &mut Play) -> Result<()> {
    play.create(1, &[]).await?;
    for (acks, code) in [(2, 21), (-2, 21), (1, 0), (-1, 0)] {
        let request = ops::produce_request(&play.topic(), 0, plain(1)).with_acks(acks);
        let response = play.call(&request, 9).await?;
        let reply = only(&only(&response.responses)?.partition_responses)?;
        play.expect("Produce", reply.error_code, code);
    }
    play.expect_end_offset(2).await
}

/// A batch that was made a day ago.
fn old(producer: P) -> crate::raw::batch::BatchSpec {
    let mut spec = producer.spec();
    spec.timestamp_ms = batch_timestamp() - A_DAY;
    spec
}

fn producers_request(topic: &str) -> DescribeProducersRequest {
    let topic = TopicRequest::default()
        .with_name(ops::topic_name(topic))
        .with_partition_indexes(vec![0]);
    DescribeProducersRequest::default().with_topics(vec![topic])
}

fn knows(response: &DescribeProducersResponse, id: i64) -> bool {
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    let mut producers = partitions.flat_map(|partition| &partition.active_producers);
    producers.any(|producer| producer.producer_id.0 == id)
}

pub(super) async fn producer_expires(play: &mut Play) -> Result<()> {
    play.create(1, &[]).await?;
    let spec = old(P(7, 0, 0, 1));
    play.produce(spec.build(), 0, 0).await?;
    let request = producers_request(&play.topic());
    let is_expired = |reply: &DescribeProducersResponse| !knows(reply, spec.producer_id);
    play.poll_until(&request, 0, is_expired).await?;
    play.produce(P(7, 0, 9, 1).batch(), 0, 1).await
}

pub(super) async fn open_transaction_prevents_expiry(play: &mut Play) -> Result<()> {
    play.create(1, &[]).await?;
    let (id, topic) = ("of-I32", play.topic());
    txn::await_coordinator(play.client(), id).await?;
    let init = txn::init_request(id, 600_000);
    let session = play
        .poll_until(&init, txn::INIT_VERSION, |reply| reply.error_code == 0)
        .await?;
    let session = (session.producer_id.0, session.producer_epoch);
    let add = txn::add_request(id, session, &topic, 0);
    play.poll_until(&add, txn::ADD_VERSION, |reply| {
        let topics = reply.results_by_topic_v3_and_below.iter();
        let mut results = topics.flat_map(|topic| &topic.results_by_partition);
        results.all(|result| result.partition_error_code == 0)
    })
    .await?;
    let mut spec = old(P(-1, -1, 0, 1));
    (spec.producer_id, spec.producer_epoch) = session;
    spec.attributes = txn::TRANSACTIONAL;
    let request = txn::produce_request(id, &topic, 0, spec.build());
    let response = play.call(&request, 9).await?;
    let reply = only(&only(&response.responses)?.partition_responses)?;
    play.expect("Produce", reply.error_code, 0);
    // An equally old producer without a transaction expires, which proves that the expiry check
    // ran.
    let other = old(P(8, 0, 0, 1));
    play.produce(other.build(), 0, 1).await?;
    let request = producers_request(&topic);
    let is_expired = |reply: &DescribeProducersResponse| !knows(reply, other.producer_id);
    let left = play.poll_until(&request, 0, is_expired).await?;
    let kept = knows(&left, session.0);
    play.record("kept", &kept);
    play.expect("the entry is kept", kept, true);
    let end = txn::end_request(id, session, false);
    play.poll_until(&end, 3, |reply| reply.error_code == 0)
        .await?;
    Ok(())
}

pub(super) async fn duplicate_window(play: &mut Play) -> Result<()> {
    play.create(1, &[]).await?;
    for sequence in 0..6 {
        let batch = P(7, 0, sequence, 1).batch();
        play.produce(batch, 0, sequence.into()).await?;
    }
    Ok(())
}

pub(super) async fn duplicate_window_after_kill(play: &mut Play) -> Result<()> {
    let batch = |sequence| P(7, 0, sequence, 1).batch();
    play.produce(batch(5), 0, 5).await?;
    // After a restart, Kafka remembers only the newest of the five batches.
    for sequence in [4, 3, 2, 1] {
        play.produce(batch(sequence), 45, -1).await?;
    }
    play.produce(batch(6), 0, 6).await?;
    play.expect_end_offset(7).await
}

pub(super) async fn duplicate_after_delete_records(play: &mut Play) -> Result<()> {
    play.create(1, &[]).await?;
    let first = P(7, 0, 0, 3).batch();
    play.produce(first.clone(), 0, 0).await?;
    let request = super::admin::delete_records(&play.topic(), -1);
    let response = play.call(&request, 2).await?;
    let deleted = only(&only(&response.topics)?.partitions)?;
    play.expect(
        "DeleteRecords",
        (deleted.error_code, deleted.low_watermark),
        (0, 3),
    );
    play.produce(P(7, 0, 3, 1).batch(), 0, 3).await?;
    play.produce(first, 0, 0).await?;
    play.expect_end_offset(4).await
}

pub(super) async fn new_epoch_resets_sequence(play: &mut Play) -> Result<()> {
    let steps = [(P(7, 0, 9, 1), 0, 0), (P(7, 1, 0, 1), 0, 1)];
    produce_all(play, &steps, 2).await
}

/// A batch and its duplicate are in flight on two connections. Both get the same offset.
pub(super) async fn concurrent_duplicates(play: &mut Play) -> Result<()> {
    play.create(1, &[]).await?;
    let mut other = play.connect().await?;
    for sequence in 0..10 {
        let request = ops::produce_request(&play.topic(), 0, P(7, 0, sequence, 1).batch());
        play.client().send(&request, 9).await?;
        other.send(&request, 9).await?;
        let (_, one) = play.client().receive::<ProduceRequest>(9).await?;
        let (_, two) = other.receive::<ProduceRequest>(9).await?;
        for response in [one, two] {
            let reply = only(&only(&response.responses)?.partition_responses)?;
            let got = (reply.error_code, reply.base_offset);
            play.record("Produce", &got);
            play.expect("Produce", got, (0, sequence.into()));
        }
    }
    play.expect_end_offset(10).await
}

pub(super) async fn produce_by_topic_id(play: &mut Play) -> Result<()> {
    play.create(1, &[]).await?;
    let topic = play.topic();
    let metadata = ops::metadata(play.client(), &topic).await?;
    let known = only(&metadata.topics)?.topic_id;
    for (id, code) in [(Uuid::from_u128(0x1234), 100), (known, 0)] {
        let data = PartitionProduceData::default()
            .with_index(0)
            .with_records(Some(plain(1)));
        let topic = TopicProduceData::default()
            .with_topic_id(id)
            .with_partition_data(vec![data]);
        let request = ops::produce_request("", 0, plain(1)).with_topic_data(vec![topic]);
        let response = play.call(&request, 13).await?;
        let reply = only(&only(&response.responses)?.partition_responses)?;
        play.expect("Produce", reply.error_code, code);
    }
    play.expect_end_offset(1).await
}

pub(super) async fn corrupt_batch_fails_only_its_partition(play: &mut Play) -> Result<()> {
    play.create(2, &[]).await?;
    let mut corrupt = BytesMut::from(&plain(1)[..]);
    corrupt[66] ^= 0xff;
    let data = [(0, corrupt.freeze()), (1, plain(2))];
    let data = data.map(|(index, records)| {
        PartitionProduceData::default()
            .with_index(index)
            .with_records(Some(records))
    });
    let topic = TopicProduceData::default()
        .with_name(ops::topic_name(&play.topic()))
        .with_partition_data(data.to_vec());
    let request = ops::produce_request("", 0, plain(1)).with_topic_data(vec![topic]);
    let mut response = play.call_unrecorded(&request, 9).await?;
    // Kafka's order is that of a hash map.
    let mut replies = response.responses.remove(0).partition_responses;
    replies.sort_by_key(|reply| reply.index);
    play.record("Produce", &replies);
    let codes: Vec<i16> = replies.iter().map(|reply| reply.error_code).collect();
    play.expect("Produce", codes, vec![2, 0]);
    let topic = play.topic();
    let ends = ops::list_offsets(play.client(), &topic, 2, ops::LATEST).await?;
    play.expect("the ends", ends, vec![0, 2]);
    Ok(())
}
