//! Schemas of the responses that the proxy decodes, in the versions that it rewrites.

use super::{
    BOOLEAN, BYTES, Field, INT8, INT16, INT32, INT64, Kind, Message, RESPONSE_ELEMENT_LIMIT,
    STRING, Struct, UUID, always, since, until, within,
};

const fn text_since(version: i16) -> Field {
    since(version, STRING).nullable_from(0)
}

const ERROR_CODE: Field = always(INT16);
const ERROR_MESSAGE: Field = text_since(0);
const THROTTLE_TIME: Field = always(INT32);
const PARTITION_INDEX: Field = always(INT32);
const TOPIC_ID: Field = always(UUID);
const RECORDS: Field = always(BYTES).nullable_from(0);
const NODE_ID: Field = always(INT32);
const HOST: Field = always(STRING);
const PORT: Field = always(INT32);
const RACK: Field = text_since(0);
const ENDPOINTS: Field = always(list!(NODE_ID, HOST, PORT, RACK));
const LEADER_AND_EPOCH: Field = always(Kind::Struct(&record!(NODE_ID, always(INT32))));
/// An epoch and an offset, in either order.
const LOG_POSITION: Field = always(Kind::Struct(&record!(always(Kind::Fixed(12)))));
/// Each has a name and two levels.
const FEATURES: Field = always(list!(always(STRING), always(INT16), always(INT16)));

const PRODUCE_PARTITIONS: Kind = list!(
    PARTITION_INDEX,
    ERROR_CODE,
    always(Kind::Fixed(24)), // base_offset, log_append_time_ms, log_start_offset
    always(list!(always(INT32), ERROR_MESSAGE)), // record_errors
    ERROR_MESSAGE;
    (0, LEADER_AND_EPOCH)
);
const PRODUCE: Struct = record!(
    always(list!(until(12, STRING), since(13, UUID), always(PRODUCE_PARTITIONS))),
    THROTTLE_TIME;
    (0, ENDPOINTS)
);

const FETCH_PARTITIONS: Kind = list!(
    PARTITION_INDEX,
    ERROR_CODE,
    always(Kind::Fixed(24)), // high_watermark, last_stable_offset, log_start_offset
    always(list!(always(INT64), always(INT64))).nullable_from(0), // aborted_transactions
    NODE_ID, // preferred_read_replica
    RECORDS;
    (0, LOG_POSITION), (1, LEADER_AND_EPOCH), (2, LOG_POSITION)
);
const FETCH: Struct = record!(
    THROTTLE_TIME,
    ERROR_CODE,
    always(INT32), // session_id
    always(list!(TOPIC_ID, always(FETCH_PARTITIONS)));
    (0, ENDPOINTS)
);

const METADATA_PARTITIONS: Kind = list!(
    ERROR_CODE,
    PARTITION_INDEX,
    NODE_ID,
    since(7, INT32),               // leader_epoch
    always(Kind::Array(&INT32)),   // replica_nodes
    always(Kind::Array(&INT32)),   // isr_nodes
    since(5, Kind::Array(&INT32)), // offline_replicas
);
const METADATA_TOPICS: Kind = list!(
    ERROR_CODE,
    text_since(0),     // name
    since(10, UUID),   // topic_id
    since(1, BOOLEAN), // is_internal
    always(METADATA_PARTITIONS),
    since(8, INT32), // topic_authorized_operations
);
const METADATA: Struct = record!(
    since(3, INT32), // throttle_time_ms
    always(list!(NODE_ID, HOST, PORT, text_since(1))),
    text_since(2),   // cluster_id
    since(1, INT32), // controller_id
    always(METADATA_TOPICS),
    within(8, 10, INT32), // cluster_authorized_operations
    since(13, INT16),     // error_code
);

const COORDINATORS: Kind = list!(
    always(STRING),
    NODE_ID,
    HOST,
    PORT,
    ERROR_CODE,
    ERROR_MESSAGE
);
const FIND_COORDINATOR: Struct = record!(
    since(1, INT32),                       // throttle_time_ms
    until(3, INT16),                       // error_code
    within(1, 3, STRING).nullable_from(0), // error_message
    until(3, INT32),                       // node_id
    until(3, STRING),                      // host
    until(3, INT32),                       // port
    since(4, COORDINATORS),
);

const API_VERSIONS: Struct = record!(
    ERROR_CODE,
    always(list!(always(Kind::Fixed(6)))), // api_key, min_version, max_version
    since(1, INT32); // throttle_time_ms
    (0, FEATURES), (1, always(INT64)), (2, FEATURES), (3, always(BOOLEAN))
);

const SASL_AUTHENTICATE: Struct =
    record!(ERROR_CODE, ERROR_MESSAGE, always(BYTES), since(1, INT64));

const DESCRIBE_CLUSTER: Struct = record!(
    THROTTLE_TIME,
    ERROR_CODE,
    ERROR_MESSAGE,
    since(1, INT8), // endpoint_type
    always(STRING), // cluster_id
    NODE_ID,        // controller_id
    always(list!(NODE_ID, HOST, PORT, RACK, since(2, BOOLEAN))),
    always(INT32), // cluster_authorized_operations
);

const SHARE_FETCH_PARTITIONS: Kind = list!(
    PARTITION_INDEX,
    ERROR_CODE,
    ERROR_MESSAGE,
    ERROR_CODE, // acknowledge_error_code
    ERROR_MESSAGE,
    LEADER_AND_EPOCH,
    RECORDS,
    always(list!(always(INT64), always(INT64), always(INT16))), // acquired_records
);
const SHARE_FETCH: Struct = record!(
    THROTTLE_TIME,
    ERROR_CODE,
    ERROR_MESSAGE,
    always(INT32), // acquisition_lock_timeout_ms
    always(list!(TOPIC_ID, always(SHARE_FETCH_PARTITIONS))),
    ENDPOINTS,
);

const ACKNOWLEDGED: Kind = list!(PARTITION_INDEX, ERROR_CODE, ERROR_MESSAGE, LEADER_AND_EPOCH);
const SHARE_ACKNOWLEDGE: Struct = record!(
    THROTTLE_TIME,
    ERROR_CODE,
    ERROR_MESSAGE,
    since(2, INT32), // acquisition_lock_timeout_ms
    always(list!(TOPIC_ID, always(ACKNOWLEDGED))),
    ENDPOINTS,
);

pub(in crate::protocol::wire) fn message(key: i16) -> Option<Message> {
    let (flexible_from, body) = match key {
        0 => (9, PRODUCE),
        1 => (12, FETCH),
        3 => (9, METADATA),
        10 => (3, FIND_COORDINATOR),
        18 => (3, API_VERSIONS),
        36 => (2, SASL_AUTHENTICATE),
        60 => (0, DESCRIBE_CLUSTER),
        78 => (0, SHARE_FETCH),
        79 => (0, SHARE_ACKNOWLEDGE),
        _ => return None,
    };
    Some(Message {
        flexible_from,
        element_limit: RESPONSE_ELEMENT_LIMIT,
        body,
    })
}
