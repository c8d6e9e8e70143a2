//! Wire layouts of the share group requests.

use super::{
    BOOLEAN, ELEMENT_LIMIT, Field, INT8, INT32, INT64, Kind, LARGE_ELEMENT_LIMIT, Message, STRING,
    Struct, UUID, always, since,
};

const fn request(element_limit: usize, body: Struct) -> Message {
    Message {
        flexible_from: 0,
        element_limit,
        body,
    }
}

const NAME: Field = always(STRING);
const MAYBE_NAME: Field = NAME.nullable_from(0);
const PARTITION_INDEXES: Field = always(Kind::Array(&INT32));

/// The first and last offset, and the acknowledgement types.
const ACKS: Kind = list!(always(INT64), always(INT64), always(Kind::Array(&INT8)));
const ACKED_PARTITIONS: Kind = list!(always(INT32), always(ACKS));
const ACKED_TOPICS: Kind = list!(always(UUID), always(ACKED_PARTITIONS));
const FORGOTTEN_TOPICS: Kind = list!(always(UUID), PARTITION_INDEXES);
const DESCRIBED_TOPICS: Kind = list!(NAME, PARTITION_INDEXES);
const DESCRIBED_GROUPS: Kind = list!(NAME, always(DESCRIBED_TOPICS).nullable_from(0));
const START_OFFSETS: Kind = list!(always(INT32), always(INT64));
const ALTERED_TOPICS: Kind = list!(NAME, always(START_OFFSETS));
const DELETED_TOPICS: Kind = list!(NAME);

pub(super) static HEARTBEAT: Message = request(
    ELEMENT_LIMIT,
    record!(
        NAME,                                          // group_id
        NAME,                                          // member_id
        always(INT32),                                 // member_epoch
        MAYBE_NAME,                                    // rack_id
        always(Kind::Array(&STRING)).nullable_from(0), // subscribed_topic_names
    ),
);
pub(super) static FETCH: Message = request(
    LARGE_ELEMENT_LIMIT,
    record!(
        MAYBE_NAME,              // group_id
        MAYBE_NAME,              // member_id
        always(INT32),           // share_session_epoch
        always(Kind::Fixed(20)), // max_wait_ms, min_bytes, max_bytes, max_records, batch_size
        since(2, INT8),          // share_acquire_mode
        since(2, BOOLEAN),       // is_renew_ack
        always(ACKED_TOPICS),
        always(FORGOTTEN_TOPICS),
    ),
);
pub(super) static ACKNOWLEDGE: Message = request(
    LARGE_ELEMENT_LIMIT,
    record!(
        MAYBE_NAME,        // group_id
        MAYBE_NAME,        // member_id
        always(INT32),     // share_session_epoch
        since(2, BOOLEAN), // is_renew_ack
        always(ACKED_TOPICS),
    ),
);
pub(super) static DESCRIBE_OFFSETS: Message =
    request(ELEMENT_LIMIT, record!(always(DESCRIBED_GROUPS)));
pub(super) static ALTER_OFFSETS: Message =
    request(ELEMENT_LIMIT, record!(NAME, always(ALTERED_TOPICS)));
pub(super) static DELETE_OFFSETS: Message =
    request(ELEMENT_LIMIT, record!(NAME, always(DELETED_TOPICS)));

/// For each array: the API key, the element's schema, and the element's size in memory.
#[cfg(test)]
pub(super) fn elements() -> Vec<(i16, Kind, usize)> {
    use kafka_protocol::messages::{
        alter_share_group_offsets_request as alter, delete_share_group_offsets_request as delete,
        describe_share_group_offsets_request as describe, share_acknowledge_request as ack,
        share_fetch_request as fetch,
    };
    fn of<T>(key: i16, list: Kind) -> (i16, Kind, usize) {
        let Kind::Array(element) = list else {
            panic!("not an array")
        };
        (key, *element, size_of::<T>())
    }
    vec![
        of::<fetch::AcknowledgementBatch>(78, ACKS),
        of::<fetch::FetchPartition>(78, ACKED_PARTITIONS),
        of::<fetch::FetchTopic>(78, ACKED_TOPICS),
        of::<fetch::ForgottenTopic>(78, FORGOTTEN_TOPICS),
        of::<ack::AcknowledgementBatch>(79, ACKS),
        of::<ack::AcknowledgePartition>(79, ACKED_PARTITIONS),
        of::<ack::AcknowledgeTopic>(79, ACKED_TOPICS),
        of::<describe::DescribeShareGroupOffsetsRequestTopic>(90, DESCRIBED_TOPICS),
        of::<describe::DescribeShareGroupOffsetsRequestGroup>(90, DESCRIBED_GROUPS),
        of::<alter::AlterShareGroupOffsetsRequestPartition>(91, START_OFFSETS),
        of::<alter::AlterShareGroupOffsetsRequestTopic>(91, ALTERED_TOPICS),
        of::<delete::DeleteShareGroupOffsetsRequestTopic>(92, DELETED_TOPICS),
    ]
}
