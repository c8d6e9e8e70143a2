//! The broker configs for how compressed batches are validated, and in which codec batches are
//! stored. `used` defines a key that has an effect: its name, type, default and description.

use super::{Key, Kind, used};

pub(super) const KEYS: &[Key] = &[
    used(
        "validate",
        Kind::Choice(&["header", "full"]),
        "full",
        "How compressed batches are validated. `full` decompresses each batch, up to 64 MiB, and \
         checks its records as Kafka does. `header` saves that CPU time but trusts the timestamp \
         in the batch header: if a client writes a wrong timestamp, retention can delete new \
         records. Specific to Fencepost.",
    ),
    used(
        "compression.type",
        Kind::Choice(&["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]),
        "producer",
        "The compression codec of stored batches. Batches that use another codec are recompressed. \
         `producer` stores batches as they were sent.",
    ),
    used(
        "compression.gzip.level",
        Kind::Choice(&["-1", "1", "2", "3", "4", "5", "6", "7", "8", "9"]),
        "-1",
        "The compression level used to recompress with gzip; -1 selects level 6.",
    ),
    used(
        "compression.lz4.level",
        Kind::Int { min: 1, max: 17 },
        "9",
        "The compression level used to recompress with lz4. As in Kafka, 9 selects the fast \
         compressor.",
    ),
    used(
        "compression.zstd.level",
        Kind::Int {
            min: -131_072,
            max: 22,
        },
        "3",
        "The compression level used to recompress with zstd.",
    ),
];
