//! Fetch, ListOffsets and OffsetForLeaderEpoch, without transactions.

use anyhow::{Context as _, Result};
use bytes::Bytes;
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::{
    BrokerId, FetchRequest, ListOffsetsRequest, OffsetForLeaderEpochRequest,
};

use super::super::play::{P, Play, batch_timestamp, only, plain};
use super::admin;
use crate::raw::batch::Record;
use crate::raw::ops;

const VERSION: i16 = 12;

/// A full Fetch without session that does not wait: partitions with their offsets.
pub(super) fn fetch(topic: &str, partitions: &[(i32, i64)]) -> FetchRequest {
    crate::raw::fetch::request(topic, partitions, 0, 1 << 20)
}

fn list(topic: &str, partitions: &[(i32, i64)], epoch: i32) -> ListOffsetsRequest {
    let mut request = ops::list_request(topic, partitions);
    for partition in &mut request.topics[0].partitions {
        partition.current_leader_epoch = epoch;
    }
    request
}

/// A topic with records 0 to 9 in partition 0.
async fn create_with_ten_records(play: &mut Play) -> Result<()> {
    play.create(2, &[]).await?;
    for (sequence, count) in [(0, 3), (3, 3), (6, 4)] {
        let batch = P(7, 0, sequence, count).batch();
        play.produce(batch, 0, sequence.into()).await?;
    }
    Ok(())
}

pub(super) async fn earliest_and_latest_offsets(play: &mut Play) -> Result<()> {
    create_with_ten_records(play).await?;
    let request = admin::delete_records(&play.topic(), 3);
    play.call(&request, 2).await?;
    for (version, requested, code, offset) in [
        (1, -2, 0, 3),
        (10, -2, 0, 3),
        (8, -4, 0, 3),
        (9, -5, 0, -1),
        (10, -1, 0, 10),
    ] {
        let request = list(&play.topic(), &[(0, requested)], -1);
        let response = play.call(&request, version).await?;
        let found = only(&only(&response.topics)?.partitions)?;
        let got = (found.error_code, found.offset);
        play.expect(&format!("v{version} {requested}"), got, (code, offset));
    }
    Ok(())
}

pub(super) async fn offsets_by_timestamp(play: &mut Play) -> Result<()> {
    play.create(2, &[]).await?;
    for (sequence, late) in [(0, 0), (1, 1000), (2, 500)] {
        let mut spec = P(7, 0, sequence, 1).spec();
        spec.timestamp_ms += late;
        play.produce(spec.build(), 0, sequence.into()).await?;
    }
    for (version, requested, code, offset) in [
        (6, -3, 35, -1),
        (10, -9, 35, -1),
        (7, -3, 0, 1),
        (7, batch_timestamp() + 1, 0, 1),
        (7, batch_timestamp() + 1001, 0, -1),
    ] {
        let request = list(&play.topic(), &[(0, requested)], -1);
        let response = play.call(&request, version).await?;
        let found = only(&only(&response.topics)?.partitions)?;
        let got = (found.error_code, found.offset);
        play.expect(&format!("v{version} {requested}"), got, (code, offset));
    }
    let request = list(&play.topic(), &[(0, -1), (1, -1), (0, -2)], -1);
    let response = play.call_unrecorded(&request, 7).await?;
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    let mut codes: Vec<(i32, i16)> = partitions
        .map(|one| (one.partition_index, one.error_code))
        .collect();
    // The number of response entries for a duplicated partition is unspecified.
    codes.sort_unstable();
    codes.dedup();
    play.record("ListOffsets", &codes);
    play.expect("twice", codes, vec![(0, 42), (1, 0)]);
    Ok(())
}

pub(super) async fn offset_out_of_range(play: &mut Play) -> Result<()> {
    create_with_ten_records(play).await?;
    let request = admin::delete_records(&play.topic(), 3);
    play.call_unrecorded(&request, 2).await?;
    for (offset, code) in [(11, 1), (2, 1), (-1, 1), (10, 0), (3, 0)] {
        let request = fetch(&play.topic(), &[(0, offset)]).with_max_wait_ms(50);
        let response = play.call(&request, VERSION).await?;
        let result = only(&only(&response.responses)?.partitions)?;
        play.expect(&format!("from {offset}"), result.error_code, code);
    }
    Ok(())
}

pub(super) async fn oversized_first_batch(play: &mut Play) -> Result<()> {
    play.create(2, &[]).await?;
    let mut spec = P(-1, -1, -1, 0).spec();
    spec.records = vec![Record::value(vec![b'x'; 1_000_000])];
    let batch = spec.build();
    let topic = play.topic();
    for partition in [0, 1] {
        let request = ops::produce_request(&topic, partition, batch.clone());
        play.call(&request, 9).await?;
    }
    let mut request = fetch(&topic, &[(0, 0), (1, 0)]);
    for partition in &mut request.topics[0].partitions {
        partition.partition_max_bytes = 1024;
    }
    let response = play.call(&request, VERSION).await?;
    let partitions = response
        .responses
        .iter()
        .flat_map(|topic| &topic.partitions);
    let lengths: Vec<usize> = partitions
        .map(|one| one.records.as_ref().map_or(0, Bytes::len))
        .collect();
    play.expect("bytes", lengths, vec![batch.len(), 0]);
    Ok(())
}

/// Sends Fetch and ListOffsets with `epoch` as the current leader epoch, and expects `code`.
async fn expect_for_leader_epoch(play: &mut Play, epoch: i32, code: i16) -> Result<()> {
    let topic = play.topic();
    let mut request = fetch(&topic, &[(0, 0)]);
    request.topics[0].partitions[0].current_leader_epoch = epoch;
    let fetched = play.call_unrecorded(&request, VERSION).await?;
    let fetched = only(&only(&fetched.responses)?.partitions)?.error_code;
    let listed = play
        .call_unrecorded(&list(&topic, &[(0, -1)], epoch), 7)
        .await?;
    let listed = only(&only(&listed.topics)?.partitions)?.error_code;
    play.record("codes", &(fetched, listed));
    play.expect("codes", (fetched, listed), (code, code));
    Ok(())
}

async fn epoch(play: &mut Play) -> Result<i32> {
    let topic = play.topic();
    let metadata = ops::metadata(play.client(), &topic).await?;
    Ok(only(&only(&metadata.topics)?.partitions)?.leader_epoch)
}

/// Produces three records and saves their leader epoch.
async fn create_with_three_records(play: &mut Play) -> Result<()> {
    play.create(1, &[]).await?;
    play.produce(plain(3), 0, 0).await?;
    let before = epoch(play).await?;
    play.saved.push(before.into());
    Ok(())
}

/// Produces two more records. Returns the leader epochs from before and after the kill.
async fn produce_two_more(play: &mut Play) -> Result<(i32, i32)> {
    let before = i32::try_from(*play.saved.first().context("no epoch")?)?;
    let after = epoch(play).await?;
    play.record("the epoch has grown", &(after > before));
    play.produce(plain(2), 0, 3).await?;
    Ok((before, after))
}

pub(super) async fn current_leader_epoch(play: &mut Play) -> Result<()> {
    create_with_three_records(play).await
}

pub(super) async fn current_leader_epoch_after_kill(play: &mut Play) -> Result<()> {
    let (before, after) = produce_two_more(play).await?;
    expect_for_leader_epoch(play, before, 74).await?;
    expect_for_leader_epoch(play, after, 0).await?;
    expect_for_leader_epoch(play, after + 1, 75).await?;
    expect_for_leader_epoch(play, -1, 0).await
}

pub(super) async fn diverging_epoch(play: &mut Play) -> Result<()> {
    create_with_three_records(play).await
}

pub(super) async fn diverging_epoch_after_kill(play: &mut Play) -> Result<()> {
    let (before, _) = produce_two_more(play).await?;
    let mut request = fetch(&play.topic(), &[(0, 5)]);
    request.topics[0].partitions[0].last_fetched_epoch = before;
    let response = play.call_unrecorded(&request, VERSION).await?;
    let result = only(&only(&response.responses)?.partitions)?;
    let diverging = &result.diverging_epoch;
    let records = result.records.as_ref().map_or(0, Bytes::len);
    let got = (
        result.error_code,
        diverging.epoch == before,
        diverging.end_offset,
        records,
    );
    play.record("Fetch", &got);
    play.expect("diverging", got, (0, true, 3, 0));
    Ok(())
}

pub(super) async fn offset_for_leader_epoch(play: &mut Play) -> Result<()> {
    create_with_three_records(play).await
}

pub(super) async fn offset_for_leader_epoch_after_kill(play: &mut Play) -> Result<()> {
    let (before, after) = produce_two_more(play).await?;
    for (what, requested, expected) in [
        ("the new epoch", after, (after, 5)),
        ("the old epoch", before, (before, 3)),
        ("a later epoch", after + 5, (-1, -1)),
    ] {
        let partition = OffsetForLeaderPartition::default()
            .with_partition(0)
            .with_current_leader_epoch(-1)
            .with_leader_epoch(requested);
        let topic = OffsetForLeaderTopic::default()
            .with_topic(ops::topic_name(&play.topic()))
            .with_partitions(vec![partition]);
        let request = OffsetForLeaderEpochRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_topics(vec![topic]);
        let response = play.call_unrecorded(&request, 4).await?;
        let found = only(&only(&response.topics)?.partitions)?;
        let got = (found.leader_epoch, found.end_offset);
        play.record(what, &(found.error_code, got == expected, got.1));
        play.expect(what, (found.error_code, got), (0, expected));
    }
    Ok(())
}

pub(super) async fn incremental_fetch_session(play: &mut Play) -> Result<()> {
    play.create(2, &[]).await?;
    let topic = play.topic();
    let opened = fetch(&topic, &[(0, 0), (1, 0)]).with_session_epoch(0);
    let opened = play.call(&opened, VERSION).await?;
    let next = |epoch: i32, wanted: &[(i32, i64)]| {
        let mut request = fetch(&topic, wanted);
        if wanted.is_empty() {
            request.topics.clear();
        }
        request
            .with_session_id(opened.session_id)
            .with_session_epoch(epoch)
    };
    let count = |response: &kafka_protocol::messages::FetchResponse| {
        let topics = response.responses.iter();
        topics.map(|topic| topic.partitions.len()).sum::<usize>()
    };
    let quiet = play.call(&next(1, &[]), VERSION).await?;
    play.expect("nothing new", (quiet.error_code, count(&quiet)), (0, 0));
    play.produce(plain(1), 0, 0).await?;
    // The fetch offset is already at the new end, so only the high watermark has changed.
    let moved = play.call(&next(2, &[(0, 1)]), VERSION).await?;
    play.expect("a watermark", (moved.error_code, count(&moved)), (0, 1));
    let wrong = play.call(&next(9, &[]), VERSION).await?;
    play.expect("a wrong epoch", wrong.error_code, 71);
    let closed = play.call(&next(-1, &[(0, 1)]), VERSION).await?;
    play.expect("closed", (closed.error_code, closed.session_id), (0, 0));
    let gone = play.call(&next(3, &[]), VERSION).await?;
    play.expect("gone", gone.error_code, 70);
    Ok(())
}

pub(super) async fn fetch_session_cache_full(play: &mut Play) -> Result<()> {
    play.create(1, &[]).await?;
    let request = fetch(&play.topic(), &[(0, 0)]).with_session_epoch(0);
    let response = play.call(&request, VERSION).await?;
    play.expect(
        "no session",
        (response.error_code, response.session_id),
        (0, 0),
    );
    Ok(())
}
