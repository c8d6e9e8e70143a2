//! The broker configs for retention and reserved disk space. Partitions share append-only *journal*
//! files, so a segment is only a range of offsets.

use super::{COUNT, Key, Kind, MILLIS, used};

const LOCAL_RETENTION: Kind = Kind::Int {
    min: -2,
    max: i64::MAX,
};

/// `used` declares a key that takes effect: its name, type, default and documentation.
pub(super) const KEYS: &[Key] = &[
    used(
        "archive",
        Kind::Text,
        "",
        "The bucket to which a PostgreSQL store moves its older records: `s3://BUCKET/PREFIX`. See \
         [the archive](archive.md). Specific to Fencepost.",
    ),
    used(
        "archive.delete.delay.ms",
        Kind::Int {
            min: 0,
            max: 1 << 40,
        },
        "86400000",
        "How long an object stays in the archive after its records were deleted. A backup must \
         finish within this time. Specific to Fencepost.",
    ),
    used(
        "log.local.retention.ms",
        LOCAL_RETENTION,
        "-2",
        "With an archive, how long records stay in the database after they were appended. -2 means \
         ten minutes, and -1 no limit.",
    ),
    used(
        "log.local.retention.bytes",
        LOCAL_RETENTION,
        "-2",
        "With an archive, the bytes of a partition that stay in the database. -2 and -1 mean no \
         limit.",
    ),
    used(
        "journal.pack.enable",
        Kind::Bool,
        "true",
        "Whether closed journal files are rewritten with each partition's batches together, if \
         their topics keep records for an hour or more. That writes them a second time, when the \
         disk has spare time, and makes reading a few of many partitions faster. Specific to \
         Fencepost.",
    ),
    used(
        "journal.reserved.bytes",
        Kind::Int {
            min: -1,
            max: 1 << 50,
        },
        "-1",
        "The disk space to keep free. Below it, Produce fails with the retriable \
         KAFKA_STORAGE_ERROR (56), while deletions, offset commits and transaction requests still \
         work. -1 reserves 1/16 of the file system, up to 256 MiB; 0 reserves nothing. Reserve at \
         least the size of one journal file, because reclaiming space in a file that several \
         partitions share requires copying it. The broker also allocates a reserve file of the \
         same size, up to 16 MiB (`__cluster/room-kaas-<id>`). If another process fills the disk, \
         the broker releases that file so that it can still delete records and topics. Specific to \
         Fencepost.",
    ),
    used(
        "log.retention.ms",
        Kind::Int {
            min: -1,
            max: i64::MAX,
        },
        "604800000",
        "How long a segment is kept, measured from its largest timestamp; -1 means no limit. If \
         not set, `log.retention.minutes` applies, and then `log.retention.hours`.",
    ),
    used(
        "log.retention.minutes",
        Kind::Int {
            min: -1,
            max: i32::MAX as i64,
        },
        "10080",
        "The retention time in minutes. Applies if `log.retention.ms` is not set.",
    ),
    used(
        "log.retention.hours",
        Kind::Int {
            min: -1,
            max: i32::MAX as i64,
        },
        "168",
        "The retention time in hours. Applies if neither `log.retention.ms` nor \
         `log.retention.minutes` is set.",
    ),
    used(
        "log.retention.bytes",
        Kind::Int {
            min: i64::MIN,
            max: i64::MAX,
        },
        "-1",
        "The stored size of a partition above which its oldest segments are deleted; -1 means no \
         limit.",
    ),
    used(
        "log.retention.check.interval.ms",
        MILLIS,
        "300000",
        "Interval between retention checks.",
    ),
    used(
        "log.initial.task.delay.ms",
        Kind::Int {
            min: 0,
            max: i64::MAX,
        },
        "30000",
        "Delay between startup and the first retention check.",
    ),
    used(
        "log.segment.bytes",
        Kind::Int {
            min: 1 << 20,
            max: i32::MAX as i64,
        },
        "1073741824",
        "The maximum size of a segment, the range of records that retention deletes as a unit. \
         Segments are not files; `journal.segment.bytes` sets the file size.",
    ),
    used(
        "log.roll.ms",
        MILLIS,
        "604800000",
        "The maximum time span of a segment, measured by record timestamps. If not set, \
         `log.roll.hours` applies.",
    ),
    used(
        "log.roll.hours",
        COUNT,
        "168",
        "The maximum time span of a segment in hours. Applies if `log.roll.ms` is not set.",
    ),
];
