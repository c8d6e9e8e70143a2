//! The client side of a share session.

use blackbox::raw::{RawClient, fetch};
use blackbox::wallclock::wait_briefly;
use kafka_protocol::messages::share_fetch_response::PartitionData;
use kafka_protocol::messages::{ShareAcknowledgeRequest, ShareFetchRequest, ShareFetchResponse};

use super::{ACCEPT, Flags, Group, call, codes, n};

/// The first offset, the last offset and the delivery count.
pub(super) type Acquired = (i64, i64, i16);
/// The first offset, the last offset and the acknowledgement types.
pub(super) type Ack<'a> = (i64, i64, &'a [i8]);

pub(super) struct Consumer {
    pub(super) client: RawClient,
    pub(super) version: i16,
    pub(super) flags: Flags,
    /// The next request, with the session's epoch.
    pub(super) next: ShareFetchRequest,
}

impl Group {
    /// Connects to the leader. The first fetch opens the session.
    pub(super) async fn consumer(&self, member: &str) -> Consumer {
        let next = request!(ShareFetchRequest: group_id = Some(n(self.name)), member_id = n(member),
            max_wait_ms = 100, min_bytes = 1, max_bytes = 1 << 20, max_records = 500,
            batch_size = 500,
            topics[topic_id = self.topic, partitions[partition_index = self.partition]]);
        Consumer {
            client: self.leader().await,
            version: 2,
            flags: Flags::default(),
            next,
        }
    }
}

impl Consumer {
    /// Switches to record-limit mode.
    pub(super) fn limited(mut self, records: i32) -> Self {
        self.flags.record_limit = true;
        self.next.max_records = records;
        self
    }

    pub(super) async fn send(&mut self, request: ShareFetchRequest) -> ShareFetchResponse {
        let (response, _) = call(&mut self.client, &request, self.version, self.flags).await;
        if response.error_code == 0 {
            self.next.share_session_epoch = request.share_session_epoch + 1;
        }
        response
    }

    pub(super) fn fetch_request(&self, acks: &[Ack<'_>]) -> ShareFetchRequest {
        let mut request = self.next.clone();
        for (first, last, types) in acks {
            fill!(request.topics[0].partitions[0]; acknowledgement_batches[first_offset = *first,
                last_offset = *last, acknowledge_types = types.to_vec()]);
        }
        request
    }

    pub(super) async fn fetch(&mut self, acks: &[Ack<'_>]) -> ShareFetchResponse {
        self.send(self.fetch_request(acks)).await
    }

    /// Fetches at least once, until `count` records are acquired. Merges adjacent ranges.
    pub(super) async fn take(&mut self, count: i64) -> Vec<Acquired> {
        let mut all: Vec<Acquired> = Vec::new();
        for _ in 0..200 {
            let response = self.fetch(&[]).await;
            assert!(codes(&response).is_empty(), "{response:?}");
            all.extend(acquired(&response));
            if all.iter().map(|it| it.1 - it.0 + 1).sum::<i64>() >= count {
                break;
            }
        }
        all.sort_unstable();
        let runs = all.chunk_by(|a, b| (a.1 + 1, a.2) == (b.0, b.2));
        runs.map(|run| (run[0].0, run[run.len() - 1].1, run[0].2))
            .collect()
    }

    /// The first response with acquired records. Retries NOT_LEADER_OR_FOLLOWER (6).
    pub(super) async fn poll(&mut self) -> ShareFetchResponse {
        let mut response = ShareFetchResponse::default();
        wait_briefly("records", async || {
            response = self.fetch(&[]).await;
            assert!(matches!(codes(&response)[..], [] | [6]), "{response:?}");
            !acquired(&response).is_empty()
        })
        .await;
        response
    }

    pub(super) fn ack_request(&self, acks: &[Ack<'_>]) -> ShareAcknowledgeRequest {
        let (next, topic) = (self.next.clone(), &self.next.topics[0]);
        let mut request = request!(ShareAcknowledgeRequest: group_id = next.group_id,
            member_id = next.member_id, share_session_epoch = next.share_session_epoch,
            topics[topic_id = topic.topic_id,
                partitions[partition_index = topic.partitions[0].partition_index]]);
        for (first, last, types) in acks {
            fill!(request.topics[0].partitions[0]; acknowledgement_batches[first_offset = *first,
                last_offset = *last, acknowledge_types = types.to_vec()]);
        }
        if acks.is_empty() {
            request.topics.clear();
        }
        request
    }

    /// Returns the partition's error code, or the top-level one if `acks` is empty.
    pub(super) async fn acks(&mut self, acks: &[Ack<'_>]) -> i16 {
        let request = self.ack_request(acks);
        let (response, _) = call(&mut self.client, &request, self.version, self.flags).await;
        self.next.share_session_epoch += i32::from(response.error_code == 0);
        if acks.is_empty() {
            return response.error_code;
        }
        assert_eq!(response.error_code, 0);
        response.responses[0].partitions[0].error_code
    }

    pub(super) async fn ack(&mut self, first: i64, last: i64, kind: i8) -> i16 {
        self.acks(&[(first, last, &[kind])]).await
    }

    pub(super) async fn close(&mut self) {
        self.next.share_session_epoch = -1;
        assert_eq!(self.acks(&[]).await, 0);
    }

    /// Accepts everything until it has passed `end`. Returns the acquired offsets up to `end` that
    /// were sent in data batches.
    pub(super) async fn drain(&mut self, end: i64) -> Vec<i64> {
        let mut offsets = Vec::new();
        while offsets.last() < Some(&end) {
            let response = self.poll().await;
            let sent = sent(&response);
            for (first, last, _) in acquired(&response) {
                offsets.extend((first..=last).filter(|it| sent.contains(it)));
                assert_eq!(self.ack(first, last, ACCEPT).await, 0);
            }
        }
        offsets.retain(|it| *it <= end);
        offsets
    }
}

pub(super) fn partitions(response: &ShareFetchResponse) -> impl Iterator<Item = &PartitionData> {
    response.responses.iter().flat_map(|it| &it.partitions)
}

pub(super) fn acquired(response: &ShareFetchResponse) -> Vec<Acquired> {
    let ranges = partitions(response).flat_map(|it| &it.acquired_records);
    ranges
        .map(|it| (it.first_offset, it.last_offset, it.delivery_count))
        .collect()
}

/// The offsets of the response's data batches.
pub(super) fn sent(response: &ShareFetchResponse) -> Vec<i64> {
    let records = partitions(response).map(|it| it.records.as_ref().unwrap());
    let batches = records.flat_map(|it| fetch::batches(it).unwrap());
    batches
        .filter(|it| !it.control)
        .flat_map(|it| it.base..=it.last)
        .collect()
}

/// The fetch and acknowledgement error codes of each partition.
pub(super) fn errors(response: &ShareFetchResponse) -> Vec<(i16, i16)> {
    assert_eq!(response.error_code, 0);
    partitions(response)
        .map(|it| (it.error_code, it.acknowledge_error_code))
        .collect()
}
