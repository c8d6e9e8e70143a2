//! How compressed batches are validated, and in which codec batches are stored.

use super::{Key, Kind, used};

pub(super) const KEYS: &[Key] = &[
    used(
        "validate",
        Kind::Choice(&["header", "full"]),
        "full",
        "`full` decompresses each batch, to at most 64 MiB, and checks its records as Kafka does. \
         `header` saves that CPU time, but trusts the timestamp in the batch header: with clients \
         that write a wrong one, retention can delete new records. Not a key of Kafka's.",
    ),
    used(
        "compression.type",
        Kind::Choice(&["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]),
        "producer",
        "The codec of stored batches; batches in another codec are recompressed. `producer` keeps \
         them as they were sent.",
    ),
    used(
        "compression.gzip.level",
        Kind::Choice(&["-1", "1", "2", "3", "4", "5", "6", "7", "8", "9"]),
        "-1",
        "The level when the broker recompresses with gzip; -1 is 6.",
    ),
    used(
        "compression.lz4.level",
        Kind::Int { min: 1, max: 17 },
        "9",
        "The level when the broker recompresses with lz4. As in Kafka, 9 selects the fast \
         compressor.",
    ),
    used(
        "compression.zstd.level",
        Kind::Int {
            min: -131_072,
            max: 22,
        },
        "3",
        "The level when the broker recompresses with zstd.",
    ),
];
