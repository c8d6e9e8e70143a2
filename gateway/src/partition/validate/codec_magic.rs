//! Checks the magic bytes of compressed records without decompressing them.

const GZIP: &[u8] = &[0x1f, 0x8b];
const LZ4: &[u8] = &[0x04, 0x22, 0x4d, 0x18];
/// Flag of an lz4 frame. Kafka's Java client cannot read linked blocks.
const LZ4_INDEPENDENT: u8 = 0x20;
const ZSTD: &[u8] = &[0x28, 0xb5, 0x2f, 0xfd];

/// Whether `records` start as `codec` requires (1 is gzip, 3 is lz4, 4 is zstd). Raw snappy has no
/// magic bytes, so it always passes.
pub(super) fn matches_codec(codec: u8, records: &[u8]) -> bool {
    match codec {
        1 => records.starts_with(GZIP),
        3 => {
            records.starts_with(LZ4)
                && records
                    .get(4)
                    .is_some_and(|flags| flags & LZ4_INDEPENDENT != 0)
        }
        // The second pattern is a skippable frame, which zstd decoders ignore.
        4 => records.starts_with(ZSTD) || matches!(records, [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..]),
        _ => true,
    }
}
