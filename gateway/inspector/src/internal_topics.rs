//! Decodes the records of `__transaction_state`.

use bytes::Buf as _;
use coordinator::machine::txn::{TxnEntry, TxnState};
use gateway_client::compact;
use gateway_client::internal_topics::{count, string};
use store_adapter::ids::{ProducerEpoch, ProducerId};

/// Sets the start of a transaction, -1 for none. It also stands in for the transaction's number.
pub(super) fn set_start(entry: &mut TxnEntry, start_ms: i64) {
    entry.start_ms = (start_ms >= 0).then_some(start_ms);
    entry.txn_seq = u64::try_from(start_ms).unwrap_or(0);
}

/// The transactional ID in a `TransactionLogKey`; `None` for another type of key.
pub fn txn_key(mut key: &[u8]) -> Option<&str> {
    key.try_get_i16().ok().filter(|version| *version == 0)?;
    string(&mut key, false)
}

/// Decodes a `TransactionLogValue`.
pub fn txn_value(bytes: &[u8]) -> Option<TxnEntry> {
    versioned_txn_value(bytes).map(|it| it.0)
}

/// The same, with the client's transaction version.
pub fn versioned_txn_value(mut bytes: &[u8]) -> Option<(TxnEntry, i16)> {
    const VERSION_TAG: usize = 2;
    use TxnState::{CompleteAbort, CompleteCommit, Empty, Ongoing, PrepareAbort, PrepareCommit};
    let bytes = &mut bytes;
    let is_flexible = bytes.try_get_u16().ok().filter(|version| *version <= 1)? == 1;
    let (pid, epoch) = (bytes.try_get_i64().ok()?, bytes.try_get_i16().ok()?);
    let mut entry = TxnEntry::new(ProducerId(pid), bytes.try_get_i32().ok()?, 0);
    entry.epoch = ProducerEpoch(epoch);
    let states = [
        Empty,
        Ongoing,
        PrepareCommit,
        PrepareAbort,
        CompleteCommit,
        CompleteAbort,
    ];
    entry.state = *states.get(usize::from(bytes.try_get_u8().ok()?))?;
    for _ in 0..count(bytes, is_flexible)? {
        let topic = string(bytes, is_flexible)?;
        let numbers = (0..count(bytes, is_flexible)?).map(|_| bytes.try_get_i32().ok());
        entry
            .partitions
            .insert(topic.into(), numbers.collect::<Option<_>>()?);
        if is_flexible {
            compact::skip_tagged_fields(bytes)?;
        }
    }
    entry.last_update_ms = bytes.try_get_i64().ok()?;
    set_start(&mut entry, bytes.try_get_i64().ok()?);
    let mut version = 0;
    for _ in 0..compact::varint(bytes).filter(|_| is_flexible).unwrap_or(0) {
        let [tag, len] = [(); 2].map(|()| compact::varint(bytes));
        let mut field = bytes.split_off(..len?)?;
        if tag? == VERSION_TAG {
            version = field.try_get_i16().ok()?;
        }
    }
    Some((entry, version))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_versions_of_a_value_decode_and_cut_ones_do_not() {
        let head = b"\0\0\0\0\0\0\0\x07\0\x02\0\0\x03\xe8\x01";
        let times = [9_i64.to_be_bytes(), 5_i64.to_be_bytes()].concat();
        let topics: [&[u8]; 2] = [
            b"\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\x03",
            b"\x02\x02t\x02\0\0\0\x03\x01\x09\x01x",
        ];
        for (version, topics) in (0..).zip(topics) {
            let value = [&[0, version][..], head, topics, &times].concat();
            let entry = txn_value(&value).unwrap();
            assert_eq!(
                (entry.pid.0, entry.state, entry.start_ms),
                (7, TxnState::Ongoing, Some(5))
            );
            assert_eq!(entry.partitions["t"], [3].into());
            assert!((0..value.len()).all(|len| txn_value(&value[..len]).is_none()));
        }
    }
}
