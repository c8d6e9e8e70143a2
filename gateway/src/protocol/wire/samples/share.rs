//! Random valid requests of the share group APIs, as test input for the request decoder.

use bytes::Bytes;
use kafka_protocol::messages as kp;

use super::{Rng, encode};
use crate::protocol::wire::share::{AckRequest, FetchRequest};

/// Adds a few elements to a list.
fn fill<T: Default>(list: &mut Vec<T>, r: &mut Rng, set: impl Fn(&mut T, &mut Rng)) {
    for _ in 0..r.below(4) {
        set(list.push_mut(T::default()), r);
    }
}

/// A request with the fields that ShareFetch and ShareAcknowledge have in common.
macro_rules! in_session {
    ($type:ty, $r:ident) => {{
        let mut request = <$type>::default();
        (request.group_id, request.member_id) = ($r.maybe_text().map(Into::into), $r.maybe_text());
        request.share_session_epoch = $r.i32();
        request.added.fill_with(|| $r.chance().into());
        fill(&mut request.topics, $r, |it, r| {
            it.topic_id = r.uuid();
            fill(&mut it.partitions, r, |it, r| {
                fill(&mut it.acknowledgement_batches, r, |it, r| {
                    (it.first_offset, it.last_offset) = (r.i64(), r.i64());
                    it.acknowledge_types = r.list(4, Rng::i8);
                });
            });
        });
        request
    }};
}

pub(super) fn body(key: i16, v: i16, r: &mut Rng) -> Bytes {
    match key {
        76 => {
            let mut request = kp::ShareGroupHeartbeatRequest::default();
            (request.group_id, request.member_id) = (r.text().into(), r.text());
            (request.member_epoch, request.rack_id) = (r.i32(), r.maybe_text());
            request.subscribed_topic_names = r.chance().then(|| r.list(4, |r| r.text().into()));
            encode(&request, v)
        }
        77 => {
            let ids = r.list(4, |r| r.text().into());
            encode(
                &kp::ShareGroupDescribeRequest::default().with_group_ids(ids),
                v,
            )
        }
        78 => {
            let mut request = in_session!(FetchRequest, r);
            fill(&mut request.forgotten_topics_data, r, |it, r| {
                it.partitions = r.list(4, Rng::i32);
            });
            encode(&request, v)
        }
        79 => encode(&in_session!(AckRequest, r), v),
        90 => {
            let mut request = kp::DescribeShareGroupOffsetsRequest::default();
            fill(&mut request.groups, r, |it, r| {
                it.group_id = r.text().into();
                fill(it.topics.get_or_insert_default(), r, |it, r| {
                    (it.topic_name, it.partitions) = (r.text().into(), r.list(4, Rng::i32));
                });
                it.topics.take_if(|_| r.chance());
            });
            encode(&request, 0)
        }
        91 => {
            let mut request = kp::AlterShareGroupOffsetsRequest::default();
            fill(&mut request.topics, r, |it, r| {
                it.topic_name = r.text().into();
                fill(&mut it.partitions, r, |it, r| it.start_offset = r.i64());
            });
            encode(&request.with_group_id(r.text().into()), v)
        }
        _ => {
            let mut request = kp::DeleteShareGroupOffsetsRequest::default();
            fill(&mut request.topics, r, |it, r| {
                it.topic_name = r.text().into();
            });
            encode(&request.with_group_id(r.text().into()), v)
        }
    }
}
