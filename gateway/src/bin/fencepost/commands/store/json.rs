//! Batches and records as JSON, for `store dump` and `store export`.

use bytes::Bytes;
use gateway_commands::output::bytes::insert_bytes;
use serde_json::{Map, Value, json};
use store_adapter::batch::{BatchHeader, HEADER_LEN};
use store_adapter::compression::{DECOMPRESSED_MAX, decompress};
use store_adapter::control::EndTxnMarker;
use store_adapter::records::{Record, Records};
use store_adapter::store::StoredBatch;

fn record(header: &BatchHeader, decoded: &Record<'_>) -> Value {
    let mut object = Map::new();
    let offset = header
        .base_offset
        .saturating_add(i64::from(decoded.offset_delta));
    object.insert("offset".to_owned(), offset.into());
    // With LogAppendTime (attribute bit 3), the batch's timestamp applies to all its records.
    let time = if header.attributes & 0x08 != 0 {
        header.max_timestamp
    } else {
        decoded.timestamp
    };
    object.insert("timestamp".to_owned(), time.into());
    insert_bytes(&mut object, "key", decoded.key);
    insert_bytes(&mut object, "value", decoded.value);
    let headers = decoded.headers().map(|(key, value)| {
        let mut header = Map::new();
        insert_bytes(&mut header, "key", Some(key));
        insert_bytes(&mut header, "value", value);
        Value::Object(header)
    });
    let headers: Vec<Value> = headers.collect();
    if !headers.is_empty() {
        object.insert("headers".to_owned(), headers.into());
    }
    Value::Object(object)
}

/// The records of a data batch.
///
/// # Errors
/// Fails if the batch cannot be decompressed or decoded.
pub(super) fn records(stored: &StoredBatch) -> Result<Vec<Value>, String> {
    let header = BatchHeader::read(&stored.bytes).map_err(|error| error.to_string())?;
    let compressed: Bytes = stored.bytes.slice(HEADER_LEN.min(stored.bytes.len())..);
    let plain =
        decompress(&header, &compressed, DECOMPRESSED_MAX).map_err(|error| error.to_string())?;
    let decoded = Records::decompressed(&header, &plain).map_err(|error| error.to_string())?;
    let objects = decoded.map(|decoded| decoded.map(|decoded| record(&header, &decoded)));
    let objects: Result<Vec<Value>, _> = objects.collect();
    objects.map_err(|error| error.to_string())
}

/// A batch; with its records if `with_records`.
pub(super) fn batch(stored: &StoredBatch, with_records: bool) -> Value {
    let Ok(header) = BatchHeader::read(&stored.bytes) else {
        return json!({ "baseOffset": stored.base_offset, "error": "invalid batch header" });
    };
    let mut object = json!({
        "baseOffset": stored.base_offset,
        "lastOffset": stored.last_offset,
        "records": header.records_count,
        "bytes": stored.bytes.len(),
        "appendMs": stored.append_ms,
        "maxTimestamp": header.max_timestamp,
        "leaderEpoch": header.leader_epoch,
        "compression": header.attributes & 0x07,
        "transactional": header.attributes & 0x10 != 0,
        "control": header.is_control(),
        "producerId": header.producer_id.0,
        "producerEpoch": header.producer_epoch.0,
        "baseSequence": header.base_sequence.0,
    });
    if let Some(horizon) = header.delete_horizon() {
        object["deleteHorizonMs"] = horizon.into();
    }
    if let Some(marker) = EndTxnMarker::read(&stored.bytes).filter(|_| header.is_control()) {
        // `txnSeq` is Fencepost's extension: it numbers the transactions of a transactional ID.
        object["marker"] = json!({
            "type": if marker.commit { "COMMIT" } else { "ABORT" },
            "coordinatorEpoch": marker.coordinator_epoch,
            "txnSeq": marker.txn_seq,
        });
    } else if with_records {
        match records(stored) {
            Ok(records) => object["content"] = records.into(),
            Err(error) => object["error"] = error.into(),
        }
    }
    object
}
